//! The commands of etcd 2, against a server that gives prepared answers.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::{Arc, Mutex};

use tokio::net::TcpSocket;

/// A server that notes each request and answers it with the next prepared reply. It lists
/// itself as the only member.
struct Server {
    url: String,
    requests: Arc<Mutex<Vec<String>>>,
}

impl Server {
    fn start(replies: &'static [(u16, &'static str)]) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let requests = Arc::<Mutex<Vec<String>>>::default();
        let own_url = url.clone();
        let noted = Arc::clone(&requests);
        std::thread::spawn(move || {
            let mut replies = replies.iter();
            for stream in listener.incoming() {
                let mut stream = stream.unwrap();
                let request = read_request(&stream);
                let members = format!(
                    r#"{{"members":[{{"id":"1f","name":"a","peerURLs":["http://p:1"],"clientURLs":["{own_url}"]}}]}}"#
                );
                let (status, body) = match request.as_str() {
                    "GET /v2/members" => (200, members.as_str()),
                    "GET /v2/members/leader" => (200, r#"{"id":"1f"}"#),
                    "GET /health" => (200, r#"{"health":"true"}"#),
                    _ => {
                        noted.lock().unwrap().push(request);
                        *replies.next().unwrap()
                    }
                };
                let length = body.len();
                let head =
                    format!("HTTP/1.1 {status} X\r\nX-Etcd-Index: 9\r\nContent-Length: {length}");
                write!(stream, "{head}\r\n\r\n{body}").unwrap();
            }
        });
        Self { url, requests }
    }

    /// Runs a command. Returns output, errors and exit code.
    fn run(&self, arguments: &[&str]) -> (String, String, Option<i32>) {
        // These commands also exist in the v3 API, so v2 must be selected.
        let is_selected = arguments
            .iter()
            .any(|word| ["auth", "user", "role"].contains(word));
        let output = Command::new(env!("CARGO_BIN_EXE_varvectl"))
            .env("VARVECTL_API", if is_selected { "2" } else { "" })
            .env_remove("ETCDCTL_API")
            .args(["--endpoints", &self.url])
            .args(arguments)
            .output()
            .unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        (
            text(output.stdout),
            text(output.stderr),
            output.status.code(),
        )
    }
}

/// Returns method and path, and the body if there is one.
fn read_request(stream: &TcpStream) -> String {
    let mut reader = BufReader::new(stream);
    let mut line = String::new();
    reader.read_line(&mut line).unwrap();
    let mut request = line.rsplit_once(' ').unwrap().0.to_owned();
    let mut length = 0;
    while line != "\r\n" {
        line.clear();
        reader.read_line(&mut line).unwrap();
        if let Some(value) = line.to_lowercase().strip_prefix("content-length:") {
            length = value.trim().parse().unwrap();
        }
    }
    let mut body = vec![0; length];
    reader.read_exact(&mut body).unwrap();
    if length > 0 {
        request = format!("{request} {}", String::from_utf8(body).unwrap());
    }
    request
}

#[test]
fn set_get_and_ls_print_what_etcdctl_prints() {
    let server = Server::start(&[
        (
            201,
            r#"{"action":"set","node":{"key":"/a b","value":"x&y"}}"#,
        ),
        (200, r#"{"action":"get","node":{"key":"/dir","dir":true}}"#),
        (
            200,
            r#"{"action":"get","node":{"dir":true,"nodes":[{"key":"/dir","dir":true,"nodes":[{"key":"/dir/a"}]},{"key":"/z"}]}}"#,
        ),
        (
            404,
            r#"{"errorCode":100,"message":"Key not found","cause":"/k","index":12}"#,
        ),
        (
            200,
            r#"{"action":"delete","node":{"key":"/k"},"prevNode":{"key":"/k","value":"old"}}"#,
        ),
    ]);
    let ran = |arguments: &[&str]| server.run(arguments);
    assert_eq!(ran(&["set", "--ttl", "10", "a b", "x&y"]).0, "x&y\n");
    assert_eq!(
        ran(&["mkdir", "dir"]),
        (String::new(), String::new(), Some(0))
    );
    assert_eq!(ran(&["ls", "-r", "-p"]).0, "/dir/\n/dir/a\n/z\n");
    let missing = "Error:  100: Key not found (/k) [12]\n".to_owned();
    assert_eq!(ran(&["rm", "k"]), (String::new(), missing, Some(4)));
    assert_eq!(
        ran(&["rm", "--with-value", "old", "k"]).0,
        "PrevNode.Value: old\n"
    );
    assert_eq!(
        *server.requests.lock().unwrap(),
        [
            "PUT /v2/keys/a%20b ttl=10&value=x%26y",
            "PUT /v2/keys/dir?dir=true&prevExist=false",
            "GET /v2/keys/?quorum=false&recursive=true&sorted=false",
            "DELETE /v2/keys/k",
            "DELETE /v2/keys/k?prevValue=old",
        ]
    );
}

#[test]
fn exec_watch_passes_the_change_to_its_command_in_environment_variables() {
    let server = Server::start(&[
        // An empty reply: the server ends the long poll without a change.
        (200, ""),
        (
            200,
            r#"{"action":"set","node":{"key":"/k","value":"v","modifiedIndex":7}}"#,
        ),
        (
            400,
            r#"{"errorCode":401,"message":"The event in requested index is outdated and cleared","cause":"x","index":9}"#,
        ),
    ]);
    let script =
        "echo $ETCD_WATCH_ACTION $ETCD_WATCH_KEY $ETCD_WATCH_VALUE $ETCD_WATCH_MODIFIED_INDEX";
    let (output, errors, code) = server.run(&[
        "exec-watch",
        "--after-index",
        "5",
        "k",
        "--",
        "sh",
        "-c",
        script,
    ]);
    assert_eq!(
        (output.as_str(), code),
        ("set /k v 7\n", Some(4)),
        "{errors}"
    );
    let wait = "GET /v2/keys/k?recursive=false&wait=true&waitIndex=";
    let indexes = ["6", "6", "8"].map(|index| format!("{wait}{index}"));
    assert_eq!(*server.requests.lock().unwrap(), indexes);
}

#[test]
fn v2_user_and_role_commands_send_the_same_requests_and_print_the_same_text_as_etcdctl() {
    let server = Server::start(&[
        (404, r#"{"message":"auth: User joe does not exist."}"#),
        (201, r#"{"user":"joe","roles":[]}"#),
        (200, r#"{"user":"joe","roles":["r"]}"#),
        (200, r#"{"user":"joe","roles":[{"role":"r"},{"role":"s"}]}"#),
        (
            200,
            r#"{"role":"r","permissions":{"kv":{"read":["/a/*"],"write":[]}}}"#,
        ),
        (
            400,
            r#"{"message":"auth: No root user available, please create one"}"#,
        ),
    ]);
    let ran = |line: &str| {
        let (output, errors, code) = server.run(&line.split(' ').collect::<Vec<_>>());
        (output + &errors, code.unwrap())
    };
    let said = |text: &str, code| (text.to_owned(), code);
    assert_eq!(ran("user add joe:a:b"), said("User joe created\n", 0));
    assert_eq!(
        ran("user grant --roles r joe"),
        said("User joe updated\n", 0)
    );
    assert_eq!(ran("user get joe"), said("User: joe\nRoles: r s\n", 0));
    assert_eq!(
        ran("-u root:pw role grant --path /a/* --read r"),
        said("Role r updated\n", 0)
    );
    let no_root = "auth: No root user available, please create one\n";
    assert_eq!(ran("auth enable"), said(no_root, 1));
    let wrong = "Not canonical path; please use `--path=/a/b/`\n";
    assert_eq!(ran("role grant --path a//b/ --read r"), said(wrong, 1));
    assert_eq!(
        *server.requests.lock().unwrap(),
        [
            "GET /v2/auth/users/joe",
            r#"PUT /v2/auth/users/joe {"password":"a:b","user":"joe"}"#,
            r#"PUT /v2/auth/users/joe {"grant":["r"],"user":"joe"}"#,
            "GET /v2/auth/users/joe",
            r#"PUT /v2/auth/roles/r {"grant":{"kv":{"read":["/a/*"],"write":[]}},"role":"r"}"#,
            "PUT /v2/auth/enable",
        ]
    );
}

#[test]
fn cluster_health_prints_each_members_health_and_an_unreachable_cluster_is_an_error() {
    let server = Server::start(&[]);
    let url = &server.url;
    let healthy =
        format!("member 1f is healthy: got healthy result from {url}\ncluster is healthy\n");
    assert_eq!(server.run(&["cluster-health"]).0, healthy);
    // Nothing listens on this socket.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let refusing = format!("http://{}", socket.local_addr().unwrap());
    let (_, errors, code) = server.run(&["--endpoints", &refusing, "ls"]);
    assert_eq!(code, Some(2));
    assert!(errors.starts_with("Error:  client: etcd cluster is unavailable or misconfigured"));
}
