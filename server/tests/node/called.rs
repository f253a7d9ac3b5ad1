//! Tests of the programs when they are started as `etcd` and `etcdctl`.

use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use varve_protocol::ETCD_VERSION;

use crate::common::{
    Cluster, free_port, get, http_get, put, run_to_end, send_signal, varvectl, wait_until,
};

/// The programs as a package of etcd installs them.
struct Installed {
    directory: tempfile::TempDir,
    client: u16,
    peer: u16,
}

impl Installed {
    fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let link = |program: &Path, name| symlink(program, directory.path().join(name)).unwrap();
        link(Path::new(env!("CARGO_BIN_EXE_varve")), "etcd");
        let varvectl = PathBuf::from(varvectl().get_program());
        link(&varvectl, "etcdctl");
        link(&varvectl, "etcdutl");
        Self {
            directory,
            client: free_port(),
            peer: free_port(),
        }
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.directory.path().join(program));
        command.current_dir(self.directory.path());
        command
    }

    /// Runs a program, which must succeed, and returns what it prints.
    fn output(&self, program: &str, arguments: &[&str]) -> String {
        let mut command = self.command(program);
        command.env("ETCDCTL_ENDPOINTS", format!(":{}", self.client));
        let output = command.args(arguments).output().unwrap();
        let errors = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(0), "{arguments:?}: {errors}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Starts a node as CentOS's unit file does: with the environment variables of
    /// `/etc/etcd/etcd.conf`, and some of them as flags too.
    fn start(&self) -> Child {
        let client = self.client;
        let peer = self.peer;
        let client = format!("http://127.0.0.1:{client}");
        let peer = format!("http://127.0.0.1:{peer}");
        let mut command = self.command("etcd");
        command
            .env("ETCD_NAME", "default")
            .env("ETCD_LISTEN_PEER_URLS", &peer)
            .env("ETCD_LISTEN_CLIENT_URLS", &client)
            .env("ETCD_INITIAL_ADVERTISE_PEER_URLS", &peer)
            .env("ETCD_ADVERTISE_CLIENT_URLS", &client)
            .env("ETCD_INITIAL_CLUSTER", format!("default={peer}"))
            .env("ETCD_MAX_WALS", "5")
            .args(["--name=default", "--listen-client-urls", &client])
            .stderr(Stdio::null());
        let node = command.spawn().unwrap();
        wait_until("the node serves", || {
            http_get(self.client, "/health").0.contains(" 200 ")
        });
        node
    }
}

#[test]
fn a_node_started_as_etcd_has_etcds_file_paths_and_http_endpoints() {
    let installed = Installed::new();
    let url = |scheme, port| format!("{scheme}://127.0.0.1:{port}");
    let https = url("https", free_port());
    let http = url("http", installed.client);
    let mut etcd = installed.command("etcd");
    etcd.args([
        "--auto-tls",
        "--listen-client-urls",
        &format!("{https},{http}"),
    ])
    .args(["--advertise-client-urls", &https])
    .args(["--listen-peer-urls", &url("http", installed.peer)]);
    let mut node = etcd.stderr(Stdio::null()).spawn().unwrap();
    wait_until("the node serves", || {
        http_get(installed.client, "/health").0.contains(" 200 ")
    });
    let (_, variables) = http_get(installed.client, "/debug/vars");
    let mut health = installed.command("etcdctl");
    health
        .args(["--endpoints", &https, "--insecure-skip-tls-verify"])
        .arg("--cert=default.etcd/fixtures/client/cert.pem")
        .arg("--key=default.etcd/fixtures/client/key.pem");
    let health = health.args(["endpoint", "health"]).output().unwrap();
    let mut save = installed.command("etcdctl");
    let save = save
        .args(["--endpoints=a:1,b:2", "snapshot", "save", "x"])
        .output()
        .unwrap();
    node.kill().and_then(|()| node.wait()).unwrap();
    assert!(health.status.success(), "{health:?}");
    assert!(
        variables.contains(r#""raftState": "StateLeader""#),
        "{variables}"
    );
    let refusal =
        b"Error: snapshot must be requested to one selected node, not multiple [a:1 b:2]\n";
    assert_eq!(
        (&save.stderr[..], save.status.code()),
        (&refusal[..], Some(5))
    );
    let mut help = installed.command("etcdctl");
    let help = help.env("ETCDCTL_API", "2").arg("--help").output().unwrap();
    assert!(
        String::from_utf8(help.stdout)
            .unwrap()
            .contains("--version")
    );
}

#[test]
fn a_node_started_as_etcd_reports_versions_and_exits_on_signals_like_etcd() {
    let installed = Installed::new();
    let version = installed.output("etcd", &["--version"]);
    let lines: Vec<_> = version.lines().collect();
    assert!(lines[0].starts_with("etcd Version: 3.6."), "{version}");
    assert!(lines[1].starts_with("Git SHA: "), "{version}");
    assert!(lines[2].starts_with("Go Version: "), "{version}");
    assert!(lines[3].starts_with("Go OS/Arch: linux/"), "{version}");
    for signal in ["TERM", "INT"] {
        let mut node = installed.start();
        assert!(installed.directory.path().join("default.etcd").is_dir());
        let (_, version) = http_get(installed.client, "/version");
        assert!(send_signal(&node, signal));
        let expected = if signal == "TERM" { 15 } else { 2 };
        assert_eq!(node.wait().unwrap().signal(), Some(expected));
        // Strict clients fail on an unknown field.
        assert!(version.starts_with(r#"{"etcdserver":"3.6."#), "{version}");
        assert!(
            version.ends_with(r#"","etcdcluster":"3.6.0","storage":"3.6.0"}"#),
            "{version}"
        );
    }
}

#[test]
fn nodes_and_tools_find_the_data_of_the_other_program_name_and_refuse_two_candidates() {
    let installed = Installed::new();
    let top = installed.directory.path();
    let mut node = installed.start();
    installed.output("etcdctl", &["put", "a", "1"]);
    installed.output("etcdctl", &["snapshot", "save", "snapshot"]);
    node.kill().unwrap();
    node.wait().unwrap();
    std::fs::rename(top.join("default.etcd"), top.join("default.varve")).unwrap();
    let mut node = installed.start();
    let found = installed.output("etcdctl", &["get", "a"]);
    node.kill().unwrap();
    node.wait().unwrap();
    assert_eq!(found, "a\n1\n");

    let mut restore = installed.command("etcdutl");
    let refused = restore.args(["snapshot", "restore", "snapshot"]).output();
    let said = String::from_utf8(refused.unwrap().stderr).unwrap();
    assert!(said.contains("\"default.varve\" not empty"), "{said}");
    installed.output(
        "etcdutl",
        &["snapshot", "restore", "snapshot", "--data-dir=default.etcd"],
    );
    for (flags, why) in [
        (&[][..], "both default.varve and default.etcd have data"),
        (&["--data-dir=default.varve"], "default.etcd has a restore"),
    ] {
        let (code, said) = run_to_end(flags, top);
        assert!(code == Some(1) && said.contains(why), "{said}");
    }
}

#[test]
fn a_closed_folder_counts_as_data_only_if_a_program_has_it_as_its_default() {
    const NOBODY: u32 = 65534;
    let top = tempfile::tempdir().unwrap();
    let top = top.path();
    std::fs::set_permissions(top, PermissionsExt::from_mode(0o777)).unwrap();
    // The folder of the build may be closed to another user.
    let copied = Command::new("cp")
        .arg(env!("CARGO_BIN_EXE_varve"))
        .arg(top)
        .status();
    assert!(copied.unwrap().success());
    for (closed, chosen) in [("n1", "/n1.varve\""), ("n1.etcd", "/n1.etcd\"")] {
        std::fs::create_dir(top.join(closed)).unwrap();
        std::fs::set_permissions(top.join(closed), PermissionsExt::from_mode(0o000)).unwrap();
        let mut node = Command::new(top.join("varve"));
        node.current_dir(top)
            .arg("--name=n1")
            .env("VARVE_INQUIRY", "1");
        if top.metadata().unwrap().uid() == 0 {
            node.uid(NOBODY).gid(NOBODY);
        }
        let said = String::from_utf8(node.output().unwrap().stdout).unwrap();
        assert!(said.contains(chosen), "{said}");
        std::fs::remove_dir(top.join(closed)).unwrap();
    }
}

#[test]
fn varvectl_started_as_etcdctl_or_etcdutl_has_their_flags_and_output() {
    let installed = Installed::new();
    for flag in ["version", "--version"] {
        let version = installed.output("etcdctl", &[flag]);
        assert!(version.starts_with("etcdctl version: 3.6."), "{version}");
        assert!(version.contains("\nAPI version: 3.6\n"), "{version}");
    }
    assert!(
        installed
            .output("etcdutl", &["version"])
            .starts_with("etcdutl version: 3.6.")
    );
    let mut node = installed.start();
    assert_eq!(installed.output("etcdctl", &["put", "a", "1"]), "OK\n");
    let status = installed.output("etcdctl", &["endpoint", "status"]);
    let hash = installed.output("etcdctl", &["endpoint", "hashkv"]);
    let metrics = http_get(installed.client, "/metrics").1;
    let found = installed.output("etcdctl", &["--debug", "get", "--stream", "a"]);
    let added = installed.output(
        "etcdctl",
        &["member", "add", "b", "--peer-urls=http://127.0.0.1:9"],
    );
    installed.output("etcdctl", &["snapshot", "save", "snapshot"]);
    node.kill().unwrap();
    node.wait().unwrap();
    assert_eq!(found, "a\n1\n");
    let columns: Vec<_> = status.split(", ").collect();
    assert_eq!(
        (columns.len(), columns[2], columns[3], columns[7]),
        (16, ETCD_VERSION, "3.6.0", "2.1 GB")
    );
    assert!(hash.ends_with(", 2\n"), "{hash}");
    let saved = installed.output(
        "etcdutl",
        &["--timeout=5s", "snapshot", "status", "snapshot"],
    );
    assert!(saved.ends_with(", 3.6.0\n"), "{saved}");
    let version = format!("etcd_server_version{{server_version=\"{ETCD_VERSION}\"}} 1");
    assert!(metrics.contains(&version), "{metrics}");
    assert!(
        added.contains("\nETCD_NAME=\"b\"\nETCD_INITIAL_CLUSTER=\""),
        "{added}"
    );
    let list = "--initial-cluster=c=http://localhost:2380";
    let size = "--initial-memory-map-size=4294967296";
    let restore = ["snapshot", "restore", "snapshot", "--name=c", list, size];
    installed.output("etcdutl", &restore);
    assert!(installed.directory.path().join("c.etcd").is_dir());
    let failed = installed
        .command("etcdctl")
        .arg("nonsense")
        .output()
        .unwrap();
    let error = String::from_utf8(failed.stderr).unwrap();
    assert!(error.contains("\"nonsense\" for \"etcdctl\""), "{error}");
}

/// Returns the status line of a reply to a request for a host.
fn status(port: u16, host: &str, path: &str) -> String {
    use std::io::{Read, Write};
    let mut stream = std::net::TcpStream::connect(("127.0.0.1", port)).unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let mut reply = Vec::new();
    let _ = stream.read_to_end(&mut reply);
    let reply = String::from_utf8_lossy(&reply);
    reply.lines().next().unwrap_or_default().to_owned()
}

#[tokio::test]
async fn etcds_http_and_fsync_flags_take_effect() {
    let port = free_port();
    let url = format!("http://127.0.0.1:{port}");
    let mut cluster = Cluster::prepare(
        1,
        &[
            "--listen-client-http-urls",
            &url,
            "--enable-grpc-gateway=false",
            "--enable-v2",
            "--host-whitelist=localhost",
            "--unsafe-no-fsync",
            "--grpc-keepalive-interval=2h",
            "--socket-reuse-port",
        ],
    );
    cluster.spawn(0);
    wait_until("the node serves", || {
        http_get(port, "/health").0 != "refused"
            && status(port, "localhost", "/health").contains(" 200 ")
    });
    assert!(http_get(port, "/health").0.contains(" 421 "));
    assert!(status(port, "localhost:1", "/v2/keys").contains(" 200 "));
    assert!(status(port, "localhost", "/v3/kv/range").contains(" 404 "));
    let binary = cluster.members[0].client_port;
    assert!(!status(binary, "localhost", "/health").contains("HTTP"));
    put(&cluster.client(), "k", "v").await.unwrap();
    cluster.members[0].kill();
    cluster.spawn(0);
    assert_eq!(get(&cluster.client(), "k").await.as_deref(), Some("v"));
}

#[test]
fn etcdctl_lists_its_commands_in_help_and_shell_completions() {
    let installed = Installed::new();
    for shell in ["bash", "zsh", "fish", "powershell"] {
        let script = installed.output("etcdctl", &["completion", shell]);
        for word in ["etcdctl", "keep-alive", "write-out"] {
            assert!(script.contains(word), "{shell}: {word}");
        }
    }
    let old = installed
        .command("etcdctl")
        .env("ETCDCTL_API", "2")
        .output();
    let help = String::from_utf8(old.unwrap().stdout).unwrap();
    let (commands, options) = help.split_once("GLOBAL OPTIONS:").unwrap();
    assert!(commands.contains("cluster-health"), "{help}");
    assert!(options.contains("--no-sync"), "{help}");
}

#[test]
fn etcdctl_prints_the_columns_of_the_emulated_etcd_version() {
    let cluster = Cluster::start(1, &["--emulated-etcd-version=3.5.24"]);
    let installed = Installed {
        client: cluster.members[0].client_port,
        ..Installed::new()
    };
    let status = installed.output("etcdctl", &["endpoint", "status"]);
    let columns: Vec<_> = status.split(", ").collect();
    assert_eq!((columns.len(), columns[2]), (10, "3.5.24"));
    let hash = installed.output("etcdctl", &["endpoint", "hashkv"]);
    assert_eq!(hash.split(", ").count(), 2, "{hash}");
}

#[test]
fn the_help_of_etcdctl_lists_subcommands_by_their_full_names() {
    let installed = Installed::new();
    for arguments in [&["--help"][..], &["-h"], &["help"], &[]] {
        let help = installed.output("etcdctl", arguments);
        for line in [
            "\n  alarm disarm  ",
            "\n  member add  ",
            "\n  get  ",
            "--endpoints",
        ] {
            assert!(help.contains(line), "{help}");
        }
    }
    assert!(
        installed
            .output("etcdctl", &["options"])
            .contains("--endpoints")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn etcdctl_authenticates_with_a_token() {
    let keys = Path::new(&std::env::var_os("CARGO_MANIFEST_DIR").unwrap()).join("testdata/keys");
    let keys = keys.display();
    let jwt = format!("--auth-token=jwt,priv-key={keys}/p256.pem,sign-method=ES256");
    let cluster = Cluster::start(1, &["--bcrypt-cost=4", &jwt]);
    let installed = Installed {
        client: cluster.members[0].client_port,
        ..Installed::new()
    };
    installed.output("etcdctl", &["user", "add", "root:secret"]);
    installed.output("etcdctl", &["auth", "enable"]);
    let status = installed.output("etcdctl", &["auth", "status"]);
    assert!(
        status.starts_with("Authentication Status: true"),
        "{status}"
    );
    let login = cluster.client().authenticate("root", "secret").await;
    let token = format!("--auth-jwt-token={}", login.unwrap().body.token);
    assert_eq!(
        installed.output("etcdctl", &[&token, "put", "a", "1"]),
        "OK\n"
    );
    for command in [["get", "a"], ["auth", "status"]] {
        let mut etcdctl = installed.command("etcdctl");
        etcdctl.env("ETCDCTL_AUTH_JWT_TOKEN", "a.b.c");
        etcdctl.env("ETCDCTL_ENDPOINTS", cluster.members[0].endpoint());
        let error = String::from_utf8(etcdctl.args(command).output().unwrap().stderr).unwrap();
        assert!(error.contains("invalid auth token"), "{error}");
    }
}
