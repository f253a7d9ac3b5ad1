//! No program repeats a password in an error, or sends it in plain text in spite of TLS settings.

use std::io::Read;
use std::net::TcpListener;
use std::process::{Command, Stdio};

use tokio::net::TcpSocket;

use crate::common::certificates::Authority;
use crate::common::{NODE, NodeProcess, PATIENCE, varvectl};

const PASSWORDS: [&str; 4] = [
    "hunter2",
    "1234/hunter2",
    "hunter/hunter,hunter",
    "hunter@hunter#\"hunter",
];

/// Adds the words of a line to a command. Leading words `NAME=VALUE` are variables.
fn add_words(command: &mut Command, line: &str) {
    for word in line.split(' ') {
        match word
            .split_once('=')
            .filter(|_| word.starts_with(char::is_uppercase))
        {
            Some((name, value)) => command.env(name, value),
            None => command.arg(word),
        };
    }
}

/// Runs each line with each password for `SECRET`. The program must fail, and not show the password.
fn assert_hidden(program: impl Fn() -> Command, lines: &[&str]) {
    let directory = tempfile::tempdir().unwrap();
    // This socket refuses connections, because it does not listen.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap().to_string();
    for password in PASSWORDS {
        for (name, text) in [
            ("syntax", "discovery-password: SECRET\n name: [\n"),
            ("value", "listen-peer-urls: http://ada:SECRET@host:1\n"),
            ("indented", "max-txn-ops: 5\n  discovery-password SECRET\n"),
        ] {
            let text = text.replace("SECRET", password);
            std::fs::write(directory.path().join(name), text).unwrap();
        }
        for line in lines {
            let line = line.replace("URL ", "http://ada:SECRET@HOST ");
            let line = line.replace("HOST", &address);
            let mut command = program();
            add_words(&mut command, &line.replace("SECRET", password));
            let output = command.current_dir(&directory).output().unwrap();
            let shown = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
            let is_hidden = !output.status.success() && !shown.contains("hunter");
            assert!(is_hidden, "{line}: {shown}");
        }
    }
}

#[test]
fn the_errors_of_the_node_repeat_no_password() {
    let lines = [
        "--listen-client-urls URL --name a",
        "--advertise-client-urls ada:SECRET@HOST",
        "--initial-cluster default=URL --name a",
        "--join URL --name a",
        "--max-txn-ops URL --name a",
        "ETCD_LISTEN_PEER_URLS=URL --name a",
        "ETCD_AUTH_TOKEN=SECRET --name a",
        "--auth-token jwt,SECRET",
        "--auth-token jwt,key=SECRET",
        "--discovery-user ada SECRET",
        "--max-txn-ops --discovery-password=SECRET",
        "--name --discovery-password SECRET",
        "---discovery-password=SECRET",
        "ada:SECRET",
        "--config-file syntax",
        "--config-file value",
        "--config-file indented",
        "gateway start --endpoints URL --retry-delay 1s",
        "gateway URL --retry-delay 1s",
        "export --endpoints URL --to file",
        "export --to file ada:SECRET",
        "import --from none --bump-revision URL --name a",
    ];
    assert_hidden(|| NodeProcess::command(NODE), &lines);
}

#[test]
fn the_errors_of_varvectl_repeat_no_password() {
    let lines = [
        "--endpoints URL get a",
        "--endpoints ada:SECRET@HOST endpoint health",
        "VARVECTL_ENDPOINTS=URL get a",
        "VARVECTL_HEX=URL get a",
        "--endpoints URL --debug ls",
        "--endpoints HOST make-mirror URL --prefix a",
        "--user= ada:SECRET get a",
        "--endpoints HOST --user ada SECRET get a",
        "--endpoints HOST --user=ada SECRET get a",
        "--dial-timeout --password=SECRET get a",
        "--endpoints HOST --no-sync --debug VARVECTL_API=2 user add ada:SECRET",
    ];
    assert_hidden(varvectl, &lines);
}

#[test]
fn each_tool_uses_tls_for_an_endpoint_without_a_scheme_if_a_variable_names_an_authority() {
    let directory = tempfile::tempdir().unwrap();
    let authority = Authority::new(directory.path(), "ca");
    for prefix in ["VARVECTL", "ETCDCTL"] {
        for (mut command, line) in [
            (NodeProcess::command(NODE), "export --to file"),
            (varvectl(), "get a"),
            (varvectl(), "ls"),
        ] {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let address = listener.local_addr().unwrap();
            add_words(
                &mut command,
                &format!("{line} {prefix}_ENDPOINTS={address}"),
            );
            command.env(format!("{prefix}_CACERT"), &authority.file);
            command.env(format!("{prefix}_USER"), "root:hunter2");
            command.current_dir(&directory).stderr(Stdio::null());
            let mut child = command.spawn().unwrap();
            let (mut socket, _) = listener.accept().unwrap();
            socket.set_read_timeout(Some(PATIENCE)).unwrap();
            let mut first = [0; 2];
            socket.read_exact(&mut first).unwrap();
            child.kill().unwrap();
            child.wait().unwrap();
            assert_eq!(first, [22, 3], "{line} begins no TLS handshake");
        }
    }
}
