//! The audit log has a line for each change, whichever API the request used.

use serde_json::Value;
use varve_protocol::{Empty, Request};
use varve_types::PutRequest;

use crate::common::{Cluster, http, run_varvectl, wait_until};
use crate::node::protocol::Raw;

#[test]
fn each_change_has_an_audit_line_with_its_outcome() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("audit.log");
    let path = file.display().to_string();
    let flags = [
        "--bcrypt-cost",
        "4",
        "--audit-log-writes",
        "--audit-log",
        &path,
    ];
    let cluster = Cluster::start(1, &flags);
    let member = &cluster.members[0];
    let endpoint = member.endpoint();
    for command in [
        "get k",
        "user add root:pw",
        "user add joe:pw",
        "auth enable",
        "--user joe:wrong put k v",
        "--user joe:pw put k v",
        "--user joe:pw user get joe",
        "--user root:pw put k v",
        "--user root:pw compact 2",
    ] {
        let arguments = ["--endpoints", &endpoint].into_iter();
        run_varvectl(&arguments.chain(command.split(' ')).collect::<Vec<_>>());
    }
    let json = ("application/json", r#"{"key":"aw=="}"#);
    http::send_as(member.client_port, "POST", "/v3/kv/put", json).text();
    http::send(member.client_port, "PUT", "/v2/keys/a?value=1", "").text();
    // This client does not wait for the reply.
    let mut raw = Raw::connect(member.client_port);
    let put = PutRequest {
        key: b"left",
        ..PutRequest::default()
    };
    raw.request(1, &Request::Put(put));
    raw.request(2, &Request::Ping(Empty));
    drop(raw);

    let lines = || {
        let text = std::fs::read_to_string(&file).unwrap();
        let lines = text.lines().map(|line| {
            let line: Value = serde_json::from_str(line).unwrap();
            let request = &line["request"];
            let subject = ["name", "key", "path", "revision"].map(|field| &request[field]);
            let subject = subject.into_iter().find(|value| !value.is_null());
            assert!(line["address"].as_str().unwrap().starts_with("127.0.0.1:"));
            let words = [
                &line["user"],
                &request["type"],
                subject.unwrap_or(&Value::Null),
            ];
            format!("{} {} {} {}", words[0], words[1], words[2], line["result"])
        });
        lines.collect::<Vec<_>>()
    };
    wait_until("all lines are there", || lines().len() == 17);
    let mut lines = lines();
    // Either outcome may be logged for the abandoned put, because the node may have answered before
    // it noticed that the client was gone.
    let left = lines.pop().unwrap();
    assert!(left.starts_with(r#""" "put" "left" "#), "{left}");
    assert_eq!(
        lines,
        [
            r#""" "user_add" "root" "ok""#,
            r#""" "user_add" "joe" "ok""#,
            r#""" "auth_enable" null "etcdserver: root user does not have root role""#,
            r#""" "role_add" "root" "ok""#,
            r#""" "user_grant_role" "root" "ok""#,
            r#""" "auth_enable" null "ok""#,
            r#""" "authenticate" "joe" "etcdserver: authentication failed, invalid user ID or password""#,
            r#""joe" "authenticate" "joe" "ok""#,
            r#""joe" "put" "k" "etcdserver: permission denied""#,
            r#""joe" "authenticate" "joe" "ok""#,
            r#""root" "authenticate" "root" "ok""#,
            r#""root" "put" "k" "ok""#,
            r#""root" "authenticate" "root" "ok""#,
            r#""root" "compaction" 2 "ok""#,
            r#""" "put" "k" "etcdserver: user name is empty""#,
            r#""" "v2" "/v2/keys/a" "401 Unauthorized""#,
        ]
    );
}
