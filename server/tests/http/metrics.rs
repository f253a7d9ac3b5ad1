//! Tests of the request latency metrics that have etcd's names.

use super::v3::post;
use crate::common::{Cluster, get, put};

const DURATIONS: &str = "etcd_server_request_duration_seconds";

#[tokio::test(flavor = "multi_thread")]
async fn request_duration_histograms_have_etcds_buckets_and_type_and_success_labels() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    put(&member.client(), "a", "1").await.unwrap();
    get(&member.client(), "a").await.unwrap();
    for (path, body) in [
        ("kv/put", r#"{"key":'a'}"#),
        ("kv/range", r#"{"key":'a',"serializable":true}"#),
        ("kv/range", r#"{"key":'a',"revision":99}"#),
        ("kv/txn", r#"{"success":[{"request_range":{"key":'a'}}]}"#),
        ("kv/txn", r#"{"success":[{"request_put":{"key":'a'}}]}"#),
        ("kv/deleterange", r#"{"key":'a'}"#),
        ("kv/compaction", r#"{"revision":2}"#),
        ("lease/grant", r#"{"TTL":60}"#),
        ("auth/role/add", r#"{"name":"r"}"#),
    ] {
        post(member, path, body);
    }
    for (name, success, count) in [
        ("Put", true, 2.0),
        ("Range", true, 2.0),
        ("Range", false, 1.0),
        ("ReadonlyTxn", true, 1.0),
        ("Txn", true, 1.0),
        ("DeleteRange", true, 1.0),
        ("Compaction", true, 1.0),
        ("LeaseGrant", true, 1.0),
        ("AuthRoleAdd", true, 1.0),
    ] {
        let series = format!(r#"{DURATIONS}_count{{success="{success}",type="{name}"}}"#);
        member.wait_for_metric(&series, count..=count);
    }
    let page = member.get("/metrics").1;
    let bucket = format!(r#"{DURATIONS}_bucket{{success="true",type="Put",le=""#);
    let bounds = page
        .lines()
        .filter_map(|line| line.strip_prefix(&bucket)?.split('"').next());
    assert_eq!(
        Vec::from_iter(bounds).join(" "),
        "0.001 0.002 0.004 0.008 0.016 0.032 0.064 0.128 0.256 0.512 1.024 2.048 4.096 8.192 +Inf"
    );
    assert!(page.contains(r#"grpc_server_started_total{grpc_method="RangeStream""#));
}
