//! Commands of `varvectl` say what is wrong, and scripts can rely on their exit codes.

use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};

use varve_types::MAX_LONG_KEY_BYTES;

use crate::common::http::send;
use crate::common::{Cluster, Member, run_varvectl, varvectl, wait_until};

/// Runs a command at a member. Returns its output, its errors and its exit code.
fn run(member: &Member, command: &str) -> (String, String, Option<i32>) {
    let endpoint = member.endpoint();
    let words = ["--endpoints", &endpoint].into_iter();
    run_varvectl(&words.chain(command.split(' ')).collect::<Vec<_>>())
}

/// Runs a command that must succeed, and returns its output.
fn output(member: &Member, command: &str) -> String {
    let (output, errors, code) = run(member, command);
    assert_eq!(code, Some(0), "{command}: {errors}");
    output
}

/// Grants a lease and returns its id.
fn grant(member: &Member) -> String {
    let granted = output(member, "lease grant 600");
    granted.split(' ').nth(1).unwrap().to_owned()
}

#[test]
fn without_a_quorum_command_errors_list_which_members_answer() {
    let mut cluster = Cluster::start(3, &["--election-timeout=500"]);
    cluster.members[1].kill();
    cluster.members[2].kill();
    let member = &cluster.members[0];
    std::thread::scope(|scope| {
        for command in [
            "put a 1",
            "get a",
            "lease grant 9",
            "endpoint health",
            "--no-sync set a 1",
        ] {
            scope.spawn(move || {
                let (_, errors, code) = run(member, command);
                assert_ne!(code, Some(0), "{command}");
                for part in ["no leader", "n1 answers", "n2 does not", "n3 does not"] {
                    assert!(errors.contains(part), "{command}: {errors}");
                }
                // The node times out before the client does.
                let own = ["no leader", "request timed out"];
                let is_own = own
                    .iter()
                    .any(|it| errors.contains(&format!("Error: etcdserver: {it}")));
                assert!(is_own || command != "put a 1", "{errors}");
            });
        }
    });
}

#[test]
fn without_a_quorum_a_login_error_lists_which_endpoints_answer() {
    let mut cluster = Cluster::start(2, &["--election-timeout=500", "--bcrypt-cost=4"]);
    output(&cluster.members[0], "user add root:pw");
    output(&cluster.members[0], "auth enable");
    cluster.members[1].kill();
    let member = &cluster.members[0];
    wait_until("the leader is lost", || {
        member.get("/health").1.contains("NO LEADER")
    });
    let [up, down] = [0, 1].map(|at| cluster.members[at].endpoint());
    let put = format!("--endpoints={down} --user=root:pw --command-timeout=1s put a 1");
    let (_, errors, _) = run(member, &put);
    let list = format!("each other\n  {up} answers\n  {down} does not answer\nError: ");
    assert!(
        errors.contains("no leader") && errors.contains(&list),
        "{errors}"
    );
}

#[test]
fn keep_alive_once_fails_for_a_missing_lease() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    let (said, errors, code) = run(member, "lease keep-alive --once 12");
    let lost = "Error: etcdserver: requested lease not found\n";
    assert_eq!((&*said, &*errors, code), ("", lost, Some(2)));
    let ended = "lease 0000000000000012 expired or revoked.\n";
    assert_eq!(output(member, "lease keep-alive 12"), ended);
}

#[test]
fn a_user_lists_the_leases_whose_keys_it_may_read() {
    let cluster = Cluster::start(1, &["--bcrypt-cost=4"]);
    let member = &cluster.members[0];
    let [own, mixed, foreign] = [(); 3].map(|()| grant(member));
    for (key, lease) in [
        ("a1", &own),
        ("a2", &mixed),
        ("b1", &mixed),
        ("b2", &foreign),
    ] {
        output(member, &format!("put {key} v --lease {lease}"));
    }
    for command in [
        "user add root:pw",
        "user add joe:pw",
        "role add r",
        "role grant-permission r read a --prefix",
        "user grant-role joe r",
        "auth enable",
    ] {
        output(member, command);
    }
    let listed = output(member, "--user=joe:pw lease list");
    assert_eq!(listed, format!("found 1 leases\n{own}\n"));
    assert!(output(member, "--user=root:pw lease list").starts_with("found 3 "));
    assert_eq!(run(member, "lease list").2, Some(2));
    let screen = output(member, "--user=joe:pw top --once --interval=1s");
    assert!(screen.contains("\n1 lease\n"), "{screen}");
}

#[test]
fn commands_with_an_oversized_key_say_that_it_is_too_long() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    let key = "k".repeat(MAX_LONG_KEY_BYTES + 1);
    output(member, "role add r");
    for (command, reason) in [
        (
            "put KEY v",
            "the key is too long, it may have at most 16384 bytes",
        ),
        ("role grant-permission r read KEY", "the key is too long"),
        ("lock KEY true", "the name is too long"),
    ] {
        let (_, errors, code) = run(member, &command.replace("KEY", &key));
        assert!(errors.contains(reason), "{command}: {errors}");
        assert_eq!(code, Some(1), "{command}");
    }
    let old = send(member.client_port, "GET", &format!("/v2/keys/{key}"), "").text();
    assert!(old.contains("the key is too long"), "{old}");
}

#[test]
fn the_space_command_without_a_prefix_counts_the_whole_store() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    for key in ["/a/1", "/a/2", "b"] {
        output(member, &format!("put {key} v"));
    }
    let all = output(member, "space");
    assert!(
        all.starts_with("/, 2, ") && all.contains("\nb, 1, "),
        "{all}"
    );
}

#[test]
fn protobuf_output_works_for_get_and_is_refused_for_endpoint_status() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    output(member, "put a 1");
    let mut get = varvectl();
    get.args(["--endpoints", &member.endpoint(), "get", "a", "-w=protobuf"]);
    let bytes = get.output().unwrap().stdout;
    let found = b"\x12\x0c\x0a\x01a\x10\x02\x18\x02\x20\x01\x2a\x011\x20\x01";
    assert!(bytes.ends_with(found), "{bytes:x?}");
    let (_, errors, code) = run(member, "endpoint status -w=protobuf");
    let refusal = "Error: protobuf not supported as output format\n";
    assert_eq!((&*errors, code), (refusal, Some(4)));
    // As with etcdctl, the change is made although the format cannot show it.
    let add = "member add b --learner --peer-urls=http://127.0.0.1:1 -w=table";
    assert_eq!(run(member, add).2, Some(4));
    assert_eq!(output(member, "member list").lines().count(), 2);
}

#[test]
#[ignore = "needs `script`"]
fn the_top_command_shortens_long_keys_and_exits_on_q() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    output(member, &format!("put {} v", "k".repeat(1900)));
    let screen = output(member, "top --once --interval=1s");
    let fits = |line: &str| line.chars().count() <= 100;
    assert!(
        screen.contains("k…k") && screen.lines().all(fits),
        "{screen}"
    );

    // `script` gives the command a terminal. `stty` then shows the settings in which the command
    // left the terminal.
    let top = format!(
        "\"$CTL\" --endpoints {} top --interval=1s",
        member.endpoint()
    );
    let started = Command::new("script")
        .args(["-qec", &format!("{top} && stty -a"), "/dev/null"])
        .env("CTL", varvectl().get_program())
        .env("SHELL", "/bin/sh")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn();
    let Ok(mut terminal) = started else {
        return varve_testing::skip::missing("`script` of util-linux");
    };
    let shown = BufReader::new(terminal.stdout.take().unwrap());
    let mut lines = shown.lines().map(Result::unwrap);
    assert!(lines.any(|line| line.contains("members 1")));
    terminal.stdin.as_mut().unwrap().write_all(b"q").unwrap();
    wait_until("top ends", || terminal.try_wait().unwrap().is_some());
    assert!(terminal.wait().unwrap().success());
    assert!(lines.any(|line| line.contains(" icanon ") && line.contains(" echo ")));
}
