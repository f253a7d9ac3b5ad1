//! A limit refuses an input before its cost is paid, and nothing is cut off in silence.

use std::fs::File;

use varve::config;
use varve_types::{Access, AuthChange, Permission};

use crate::common::http::send;
use crate::common::{Cluster, put, run_to_end, varvectl};
use crate::http::post;

#[test]
fn each_request_of_a_json_stream_is_answered_or_the_stream_is_refused() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    let (status, replies) = post(member, "lease/keepalive", &"{}".repeat(50_010));
    assert_eq!((status, replies.lines().count()), (200, 50_010));
    for (path, body) in [
        ("lease/keepalive", r#"{"ID":1}{"ID":"x"}{"ID":2}"#),
        ("lease/keepalive", r#"{"ID":1}{"ID":2"#),
        (
            "watch",
            r#"{"create_request":{"key":'a'}}{"create_request":{"key":"?"}}"#,
        ),
    ] {
        let (status, reply) = post(member, path, body);
        assert!(status != 200 && reply.contains("column"), "{body}: {reply}");
    }
}

#[test]
fn text_after_the_last_request_of_a_json_stream_is_ignored() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    for tail in ["}", " }\n", " // a {comment}", "&a={b}", ","] {
        let body = format!(r#"{{"ID":1}} {{"ID":2}}{tail}"#);
        let (status, replies) = post(member, "lease/keepalive", &body);
        assert_eq!((status, replies.lines().count()), (200, 2), "{body}");
    }
    for body in ["text", "{}\n {b}"] {
        assert_ne!(post(member, "lease/keepalive", body).0, 200, "{body}");
    }
}

#[test]
fn a_config_file_may_have_many_aliases_of_one_anchor() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let text = format!("name: &n one\nlabels:\n{}", "- *n\n".repeat(200));
    std::fs::write(file.path(), text).unwrap();
    let arguments = [format!("--config-file={}", file.path().display())];
    config::load(&arguments, std::iter::empty()).unwrap();
}

#[test]
fn a_v2_path_with_too_many_new_directories_is_refused_before_it_is_planned() {
    for flags in [&[][..], &["--max-txn-ops=100000"]] {
        let cluster = Cluster::start(1, flags);
        let member = &cluster.members[0];
        let set = |depth| {
            let path = format!("/v2/keys{}/k", "/d".repeat(depth));
            send(member.client_port, "PUT", &path, "value=1")
        };
        assert_eq!((set(127).status, set(254).status), (201, 201));
        let before = member.process_status("VmHWM:");
        let refusal = set(8000).text();
        assert!(refusal.contains("create some of them first"), "{refusal}");
        assert!(member.process_status("VmHWM:") < before + (16 << 10));
    }
}

#[tokio::test]
async fn the_error_for_a_missing_v2_path_names_its_first_missing_part_at_any_depth() {
    let cluster = Cluster::start(1, &["--experimental-enable-v2v3=/"]);
    put(&cluster.client(), &"/d".repeat(50), "file")
        .await
        .unwrap();
    for depth in 0..=50 {
        let part = "/d".repeat(depth);
        let path = format!("/v2/keys{part}/x/y/z");
        let text = send(cluster.members[0].client_port, "GET", &path, "").text();
        let expected = match depth {
            50 => format!(r#""Not a directory","cause":"{part}""#),
            _ => format!(r#""Key not found","cause":"{part}/x""#),
        };
        assert!(text.contains(&expected), "{text}");
    }
}

#[tokio::test]
async fn a_v2_list_of_users_is_refused_if_it_repeats_a_large_role_too_often() {
    let cluster = Cluster::start(1, &["--client-memory-mib=4"]);
    let client = cluster.client();
    let role = || "r".to_owned();
    let mut changes = vec![AuthChange::AddRole { name: role() }];
    changes.extend((0..10).map(|number| AuthChange::GrantPermission {
        role: role(),
        permission: Permission {
            access: Access::Read,
            key: vec![number; 16_000],
            range_end: Vec::new(),
        },
    }));
    for user in (0..10).map(|number| format!("u{number}")) {
        changes.push(AuthChange::AddUser {
            name: user.clone(),
            password: String::new(),
        });
        changes.push(AuthChange::GrantRole { user, role: role() });
    }
    for change in changes {
        client.change_auth(change).await.unwrap();
    }
    let text = send(cluster.members[0].client_port, "GET", "/v2/auth/users", "").text();
    assert!(text.contains("too large for one reply"), "{text}");
}

#[tokio::test]
async fn a_lock_is_refused_if_the_keys_under_its_name_do_not_fit_into_memory() {
    let cluster = Cluster::start(1, &["--client-memory-mib=2"]);
    let client = cluster.client();
    let name = "n".repeat(16_000);
    for number in 0..70 {
        put(&client, &format!("{name}/{number}"), "").await.unwrap();
    }
    let request = format!(r#"{{"name":'{name}'}}"#);
    let (_, reply) = post(&cluster.members[0], "lock/lock", &request);
    assert!(reply.contains("more than 64 keys start with"), "{reply}");
}

#[test]
fn a_node_refuses_an_endless_file_and_aliases_that_multiply() {
    let directory = tempfile::tempdir().unwrap();
    let mut aliases = "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n".to_owned();
    for level in 1..5 {
        let list = vec![format!("*a{}", level - 1); 10].join(", ");
        aliases += &format!("a{level}: &a{level} [{list}]\n");
    }
    std::fs::write(directory.path().join("aliases"), aliases).unwrap();
    let endless = "is longer than the limit of";
    let tls = [
        "--listen-client-urls=https://127.0.0.1:0",
        "--advertise-client-urls=https://127.0.0.1:1",
        "--cert-file=/dev/zero",
        "--key-file=/dev/zero",
    ];
    for (arguments, text) in [
        (&["--config-file=/dev/zero"][..], endless),
        (&["--config-file=aliases"], "with its aliases expanded"),
        (
            &["--auth-token=jwt,priv-key=/dev/zero,sign-method=HS256"],
            endless,
        ),
        (&tls, endless),
    ] {
        let (status, said) = run_to_end(arguments, directory.path());
        assert!(
            status == Some(1) && said.contains(text),
            "{arguments:?}: {said}"
        );
    }
}

#[test]
fn varvectl_refuses_an_endless_input() {
    let cluster = Cluster::start(1, &[]);
    for arguments in [
        &["put", "k"][..],
        &["txn"],
        &["watch", "--interactive"],
        &["user", "add", "u", "--interactive=false"],
        &["--cacert=/dev/zero", "get", "k"],
    ] {
        let mut command = varvectl();
        command.args(["--endpoints", &cluster.members[0].endpoint()]);
        command
            .args(arguments)
            .stdin(File::open("/dev/zero").unwrap());
        let said = String::from_utf8(command.output().unwrap().stderr).unwrap();
        assert!(
            said.contains("is longer than the limit of"),
            "{arguments:?}: {said}"
        );
    }
}
