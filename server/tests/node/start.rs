//! Starting and stopping: flags, environment, config file, and the errors of nodes that
//! cannot start.

use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::time::Duration;

use varve::lifecycle::systemd;

use crate::common::damage::files;
use crate::common::{self, Cluster, free_port, get, put, run_to_end, wait_until};

#[test]
fn startup_errors_name_the_invalid_flag() {
    let directory = tempfile::tempdir().unwrap();
    for (arguments, code, text) in [
        (
            &["--nosuch"][..],
            2,
            "flag provided but not defined: -nosuch",
        ),
        (
            &["--max-txn-ops"],
            2,
            "flag needs an argument: -max-txn-ops",
        ),
        (
            &["--heartbeat-interval", "abc"],
            2,
            "invalid value \"abc\" for flag -heartbeat-interval",
        ),
        (
            &["-snapshot-count=-1"],
            2,
            "invalid value \"-1\" for flag -snapshot-count",
        ),
        (
            &["--engine", "lsm"],
            2,
            "invalid value \"lsm\" for flag -engine",
        ),
        (
            &["--disk", "floppy"],
            2,
            "invalid value \"floppy\" for flag -disk",
        ),
        (
            &["--election-timeout", "100"],
            1,
            "--election-timeout[100ms] should be at least as 5 times as --heartbeat-interval[100ms]",
        ),
        (
            &["--listen-client-urls", "http://127.0.0.1:1"],
            1,
            "--advertise-client-urls is required when --listen-client-urls is set explicitly",
        ),
        (
            &["--listen-peer-urls", "http://example.com:2380"],
            1,
            "expected IP in URL for binding (http://example.com:2380)",
        ),
        (
            &["--client-cert-auth", "--trusted-ca-file", "ca.pem"],
            1,
            "http://localhost:2379 would admit everybody in spite of --client-cert-auth",
        ),
        (
            &["--config-file", "/no/such/file"],
            1,
            "config file /no/such/file",
        ),
    ] {
        let (status, said) = run_to_end(arguments, directory.path());
        assert_eq!(status, Some(code), "{arguments:?}: {said}");
        assert!(said.contains(text), "{arguments:?}: {said}");
    }
    let left: Vec<_> = std::fs::read_dir(directory.path()).unwrap().collect();
    assert!(left.is_empty(), "a refused start leaves nothing behind");
}

#[test]
fn a_guessable_signing_key_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("secret"), "\n").unwrap();
    let token = "--auth-token=jwt,priv-key=secret,sign-method=HS256";
    let (status, said) = run_to_end(&[token], directory.path());
    assert_eq!(status, Some(1), "{said}");
    let text = "--auth-token: secret: anybody could guess this secret";
    assert!(said.contains(text), "{said}");
}

#[test]
fn help_and_version_are_printed_with_exit_code_0() {
    let directory = tempfile::tempdir().unwrap();
    let (status, said) = run_to_end(&["--version"], directory.path());
    assert_eq!(status, Some(0));
    assert!(said.starts_with("varve Version: "), "{said}");
    for flag in ["-h", "--help", "-help"] {
        let (status, said) = run_to_end(&[flag], directory.path());
        assert_eq!(status, Some(0));
        assert!(
            said.contains("--initial-cluster-token 'etcd-cluster'"),
            "{said}"
        );
    }
}

#[test]
fn startup_fails_if_the_initial_cluster_lacks_this_member() {
    let directory = tempfile::tempdir().unwrap();
    let client = free_port();
    let peer = free_port();
    let client = format!("http://127.0.0.1:{client}");
    let peer = format!("http://127.0.0.1:{peer}");
    let ports = [
        "--listen-client-urls",
        &client,
        "--advertise-client-urls",
        &client,
        "--listen-peer-urls",
        &peer,
        "--initial-advertise-peer-urls",
        &peer,
    ];
    for (cluster, text) in [
        (
            "other=http://127.0.0.1:1",
            "couldn't find local name \"n1\" in the initial cluster configuration",
        ),
        (
            "n1=http://127.0.0.1:1",
            "--initial-cluster has n1=http://127.0.0.1:1 but missing from \
             --initial-advertise-peer-urls",
        ),
    ] {
        let mut arguments = vec!["--name", "n1", "--initial-cluster", cluster];
        arguments.extend(ports);
        let (status, said) = run_to_end(&arguments, directory.path());
        assert_eq!(status, Some(1), "{said}");
        assert!(said.contains(text), "{said}");
    }
}

#[test]
fn startup_fails_on_an_unusable_data_directory() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("file");
    std::fs::write(&file, "").unwrap();
    let below = file.join("data");
    for path in [
        file.to_str().unwrap(),
        below.to_str().unwrap(),
        "/proc/varve",
    ] {
        let (status, said) = run_to_end(&["--data-dir", path], directory.path());
        assert_eq!(status, Some(1), "{said}");
        assert!(
            said.contains("cannot use data directory") && said.contains(path),
            "{said}"
        );
    }
}

#[test]
#[ignore = "slow"]
fn startup_fails_if_the_port_or_the_data_directory_is_in_use() {
    let cluster = Cluster::start(1, &[]);
    let directory = tempfile::tempdir().unwrap();
    let port = cluster.members[0].client_port;
    let url = format!("http://127.0.0.1:{port}");
    let (status, said) = run_to_end(
        &[
            "--listen-client-urls",
            &url,
            "--advertise-client-urls",
            &url,
        ],
        directory.path(),
    );
    assert_eq!(status, Some(1), "{said}");
    let text = format!("cannot listen for clients on {url}: Address already in use");
    assert!(said.contains(&text), "{said}");

    let data_dir = cluster.members[0].data_dir.to_str().unwrap();
    let (status, said) = run_to_end(&["--data-dir", data_dir], directory.path());
    assert_eq!(status, Some(1), "{said}");
    assert!(said.contains("is in use by another process"), "{said}");
}

#[tokio::test]
async fn bootstrap_flags_are_ignored_after_the_first_start() {
    let mut cluster = Cluster::start(1, &[]);
    put(&cluster.client(), "k", "v").await.unwrap();
    let moved = format!("http://127.0.0.1:{}", free_port());
    for (flags, warning) in [
        (
            "--initial-cluster-token=other".to_owned(),
            "It was created with other members or another token".to_owned(),
        ),
        (
            format!("--initial-advertise-peer-urls={moved} --initial-cluster=n1={moved}"),
            format!("Its peer URL stays {}", cluster.members[0].peer_url()),
        ),
    ] {
        assert!(cluster.members[0].signal("TERM").success());
        cluster.members[0].extra = flags.split(' ').map(str::to_owned).collect();
        cluster.spawn(0);
        cluster.wait_healthy();
        assert_eq!(get(&cluster.client(), "k").await.as_deref(), Some("v"));
        cluster.members[0].wait_for_log(&warning);
    }
}

#[test]
fn startup_fails_on_the_data_directory_of_another_member() {
    let mut cluster = Cluster::start(2, &[]);
    for member in &mut cluster.members {
        member.kill();
    }
    let mut arguments = cluster.arguments(1);
    arguments.push(format!(
        "--data-dir={}",
        cluster.members[0].data_dir.display()
    ));
    let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
    let (status, said) = run_to_end(&arguments, cluster.path());
    assert_eq!(status, Some(1), "{said}");
    assert!(said.contains("but the flags describe member"), "{said}");
}

#[tokio::test]
async fn a_member_restarts_without_the_bootstrap_flags() {
    let mut cluster = Cluster::start(1, &[]);
    put(&cluster.client(), "k", "v").await.unwrap();
    cluster.members[0].kill();
    let path = cluster.path().join("config.yaml");
    let member = &cluster.members[0];
    let client = member.client_port;
    let peer = member.peer_port;
    let text = format!(
        "data-dir: {}\nlisten-client-urls: http://127.0.0.1:{client}\n\
         advertise-client-urls: http://127.0.0.1:{client}\n\
         listen-peer-urls: http://127.0.0.1:{peer}\n",
        member.data_dir.display()
    );
    std::fs::write(&path, text).unwrap();
    let mut node = std::process::Command::new(env!("CARGO_BIN_EXE_varve"))
        .env("VARVE_CONFIG_FILE", &path)
        .stderr(std::process::Stdio::null())
        .spawn()
        .unwrap();
    let found = get(&cluster.client(), "k").await;
    node.kill().unwrap();
    node.wait().unwrap();
    assert_eq!(found.as_deref(), Some("v"));
}

#[test]
fn sigterm_and_sigint_stop_a_node_gracefully() {
    let mut cluster = Cluster::start(1, &["--election-timeout", "500"]);
    for signal in ["TERM", "INT"] {
        assert!(cluster.members[0].signal(signal).success());
        let log = cluster.members[0].log();
        assert!(
            log.contains(&format!("received SIG{signal}, shutting down")),
            "{log}"
        );
        assert!(log.contains("stopped"), "{log}");
        cluster.spawn(0);
        cluster.wait_healthy();
    }
}

#[test]
fn sigterm_and_sigint_stop_a_node_that_waits_for_a_quorum_at_startup() {
    let mut cluster = Cluster::prepare(3, &[]);
    for signal in ["TERM", "INT"] {
        cluster.spawn(0);
        wait_until("it waits for others", || {
            let (_, health) = cluster.members[0].get("/health");
            health.contains("is new; it waits for a quorum")
        });
        assert!(cluster.members[0].signal(signal).success());
        let log = cluster.members[0].log();
        assert!(
            log.contains(&format!(
                "received SIG{signal} before the node was ready, stopping"
            )),
            "{log}"
        );
    }
}

/// Starts a node that reports its state to `NOTIFY_SOCKET`, with the other members in `others`.
/// Returns the first reported state, and the node's diagnostic log. After that report, and before
/// killing the node, calls `look` with the node's directory and client port.
fn first_notice(others: &str, look: impl FnOnce(&Path, u16)) -> (String, String) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket
        .set_read_timeout(Some(Duration::from_secs(30)))
        .unwrap();
    let client = free_port();
    let peer = free_port();
    let url = |port| format!("http://127.0.0.1:{port}");
    let mut node = std::process::Command::new(env!("CARGO_BIN_EXE_varve"))
        .current_dir(directory.path())
        .env("NOTIFY_SOCKET", &path)
        .env("VARVE_LISTEN_CLIENT_URLS", url(client))
        .env("VARVE_ADVERTISE_CLIENT_URLS", url(client))
        .env("VARVE_LISTEN_PEER_URLS", url(peer))
        .env("VARVE_INITIAL_ADVERTISE_PEER_URLS", url(peer))
        .env(
            "VARVE_INITIAL_CLUSTER",
            format!("default={}{others}", url(peer)),
        )
        .env("VARVE_NO_SUCH_THING", "1")
        .stderr(std::process::Stdio::piped())
        .spawn()
        .unwrap();
    let mut buffer = [0; 64];
    let read = socket.recv(&mut buffer);
    look(directory.path(), client);
    node.kill().unwrap();
    let output = node.wait_with_output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    let notice = read.map(|length| String::from_utf8_lossy(&buffer[..length]).into_owned());
    (
        notice.unwrap_or_else(|error| panic!("{error}: {said}")),
        said,
    )
}

#[test]
fn systemd_is_notified_when_the_node_is_ready() {
    let (notice, said) = first_notice("", |directory, client| {
        let health = common::http_get(client, "/health").0;
        assert!(health.contains(" 200 "), "{health}");
        assert!(directory.join("default.varve").is_dir());
    });
    assert_eq!(notice, systemd::READY, "{said}");
    assert!(
        said.contains("unrecognized environment variable VARVE_NO_SUCH_THING"),
        "{said}"
    );
    assert!(
        said.contains("listening for clients on 127.0.0.1:"),
        "{said}"
    );
    assert!(said.contains("disk: "), "{said}");
}

#[test]
#[ignore = "slow"]
fn systemd_is_notified_even_without_a_quorum() {
    let others = format!(
        ",b=http://127.0.0.1:{},c=http://127.0.0.1:{}",
        free_port(),
        free_port()
    );
    let (notice, said) = first_notice(&others, |_, _| {});
    assert_eq!(notice, systemd::WAITING, "{said}");
}

#[tokio::test]
async fn wal_dir_puts_the_log_in_a_separate_private_directory() {
    let mut cluster = Cluster::prepare(1, &[]);
    let wal_dir = cluster.path().join("logs/wal");
    cluster.flags = vec!["--wal-dir".to_owned(), wal_dir.display().to_string()];
    cluster.spawn(0);
    cluster.wait_healthy();
    put(&cluster.client(), "k", "v").await.unwrap();
    cluster.members[0].kill();
    let files = std::fs::read_dir(&wal_dir).unwrap();
    let mut paths: Vec<_> = files.map(|file| file.unwrap().path()).collect();
    assert!(!paths.is_empty());
    // The log contains all writes, so only its owner may read it.
    paths.push(wal_dir);
    for path in paths {
        let mode = std::fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0, "{}", path.display());
    }
    assert!(!cluster.members[0].files().join("wal").exists());
    cluster.spawn(0);
    cluster.wait_healthy();
    assert_eq!(get(&cluster.client(), "k").await.as_deref(), Some("v"));
}

#[tokio::test]
async fn the_log_segment_size_can_change_between_restarts() {
    let mut cluster = Cluster::prepare(1, &[]);
    let value = "v".repeat(1 << 20);
    let mut keys: Vec<String> = Vec::new();
    for mib in [8, 4, 6] {
        cluster.members[0].extra = vec![format!("--wal-segment-mib={mib}")];
        cluster.spawn(0);
        cluster.wait_healthy();
        let client = cluster.client();
        for key in &keys {
            assert!(get(&client, key).await.as_ref() == Some(&value), "{key}");
        }
        // Write more than one log segment, and continue until a segment of the new size exists.
        let least = keys.len() + 9;
        let folder = cluster.members[0].files().join("wal");
        let has_size = |path: &Path| path.metadata().is_ok_and(|file| file.len() >> 20 == mib);
        while keys.len() < least || !files(&folder, ".wal").iter().any(|path| has_size(path)) {
            assert!(keys.len() < 100, "no segment has {mib} MiB");
            let key = keys.len().to_string();
            put(&client, &key, &value).await.unwrap();
            keys.push(key);
        }
        cluster.members[0].kill();
    }
}
