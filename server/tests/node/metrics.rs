//! Requests count under etcd's names, and slow ones appear in the log.

use serde_json::Value;

use crate::common::{Cluster, Member, get, http, put, run_varvectl, wait_until};

fn post(member: &Member, path: &str, body: &str) -> u16 {
    let json = ("application/json", body);
    let answer = http::send_as(member.client_port, "POST", path, json);
    let status = answer.status;
    answer.text();
    status
}

/// Waits until exactly `count` requests of a method have finished with a code. Most codes have no
/// sample before their first request.
fn wait_for_handled(member: &Member, method: &str, code: &str, count: u32) {
    let (service, method) = method.split_once('/').unwrap();
    let sample = format!(
        "grpc_server_handled_total{{grpc_code=\"{code}\",grpc_method=\"{method}\",\
         grpc_service=\"{service}\",grpc_type=\"unary\"}} {count}\n"
    );
    wait_until(&sample, || member.get("/metrics").1.contains(&sample));
}

#[tokio::test(flavor = "multi_thread")]
async fn binary_and_json_requests_are_counted_in_the_grpc_metrics() {
    let cluster = Cluster::start(1, &["--metrics", "extensive"]);
    let member = &cluster.members[0];
    let client = member.client();
    for number in 0..3 {
        put(&client, "key", &number.to_string()).await.unwrap();
    }
    get(&client, "key").await.unwrap();
    assert_eq!(post(member, "/v3/kv/put", r#"{"key":"aw=="}"#), 200);
    assert_eq!(post(member, "/v3/kv/put", "{}"), 400);
    let endpoint = member.endpoint();
    run_varvectl(&["--endpoints", &endpoint, "lease", "grant", "60"]);
    run_varvectl(&["--endpoints", &endpoint, "put", "", "x"]);
    wait_for_handled(member, "etcdserverpb.Lease/LeaseGrant", "OK", 1);
    let put = "etcdserverpb.KV/Put";
    wait_for_handled(member, put, "OK", 4);
    wait_for_handled(member, put, "InvalidArgument", 2);
    wait_for_handled(member, "etcdserverpb.KV/Range", "OK", 1);
    let times = "grpc_server_handling_seconds_count{grpc_method=\"Put\",\
                 grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"}";
    member.wait_for_metric(times, 4.0..);
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_requests_are_logged_with_the_duration_of_each_stage() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("node.log");
    let outputs = format!("default,{}", file.display());
    let flags = [
        "--warning-unary-request-duration",
        "1ns",
        "--log-format",
        "json",
        "--log-outputs",
        &outputs,
    ];
    let cluster = Cluster::start(1, &flags);
    let member = &cluster.members[0];
    let client = member.client();
    let slow = |method: &str| {
        let text = std::fs::read_to_string(&file).unwrap();
        // The last line may be incomplete.
        let text = &text[..text.rfind('\n').unwrap_or(0)];
        let lines = text.lines().map(|line| {
            let line: Value = serde_json::from_str(line).unwrap();
            assert!(
                line["ts"].is_string() && line["caller"].is_string(),
                "{line}"
            );
            line
        });
        let mut lines = lines.filter(|line| line["msg"] == "slow request");
        lines.find(|line| line["method"] == format!("/etcdserverpb.KV/{method}"))
    };
    // The slow log is rate-limited, so each request is repeated until it is logged.
    let mut line = None;
    let value = "v".repeat(1000);
    while line.is_none() {
        put(&client, "key", &value).await.unwrap();
        line = slow("Put");
    }
    let line = line.unwrap();
    assert_eq!(
        (&line["level"], &line["key"]),
        (&"warn".into(), &"key".into())
    );
    assert!(line["request_bytes"].as_u64().unwrap() > 1000);
    for field in [
        "took",
        "queue",
        "log",
        "replicate",
        "apply",
        "send",
        "remote",
    ] {
        assert!(line[field].is_string(), "no {field} in {line}");
    }
    while slow("Range").is_none() {
        get(&client, "key").await.unwrap();
    }
    while slow("Txn").is_none() {
        let compare = r#"{"compare":[{"key":"aw==","result":"EQUAL","target":"VERSION"}]}"#;
        assert_eq!(post(member, "/v3/kv/txn", compare), 200);
    }
    member.wait_for_metric("varve_slow_requests_total", 3.0..);
    member.wait_for_log("\"msg\":\"slow request\"");
}

/// The expected counts are those of etcd 3.5.30 for the same requests.
#[test]
fn each_member_counts_the_operations_inside_transactions() {
    let cluster = Cluster::start(3, &[]);
    let asked = &cluster.members[0];
    let names = ["put", "delete", "txn", "range"].map(|it| format!("etcd_mvcc_{it}_total"));
    let before = asked.metric(&names[3]);
    let compare = r#""compare":[{"key":"YQ==","target":"MOD","result":"LESS","mod_revision":99}]"#;
    let [put_a, put_b] =
        ["YQ==", "Yg=="].map(|key| format!(r#"{{"request_put":{{"key":"{key}"}}}}"#));
    let delete = r#"{"request_delete_range":{"key":"YQ==","range_end":"eg=="}}"#;
    let read = r#"{"request_range":{"key":"YQ=="}}"#;
    for success in [&put_a, &format!("{put_a},{put_b}"), delete, read] {
        let txn = format!(r#"{{{compare},"success":[{success}]}}"#);
        assert_eq!(post(asked, "/v3/kv/txn", &txn), 200);
    }
    for member in &cluster.members {
        for (name, count) in names.iter().zip([3.0, 1.0, 1.0]) {
            member.wait_for_metric(name, count..=count);
        }
    }
    asked.wait_for_metric(&names[3], before + 5.0..=before + 5.0);
}

#[test]
fn an_expired_lease_counts_as_revoked_at_each_member_and_as_expired_at_one() {
    let cluster = Cluster::start(3, &[]);
    assert_eq!(
        post(&cluster.members[0], "/v3/lease/grant", r#"{"TTL":1}"#),
        200
    );
    let expired = |member: &Member| {
        member.wait_for_metric("etcd_debugging_lease_revoked_total", 1.0..=1.0);
        member.metric("etcd_debugging_server_lease_expired_total") as u64
    };
    wait_until("the leader has counted it", || {
        cluster.members.iter().map(expired).sum::<u64>() == 1
    });
}
