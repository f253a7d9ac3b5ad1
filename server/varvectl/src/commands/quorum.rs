//! Diagnoses whether a command has failed because the cluster has no leader, or because the
//! endpoint is etcd.

use tokio::time::timeout;
use varve_client::http::{HttpReply, Method, is_etcd};
use varve_types::ApiError;

use super::load::{self, ClusterLoad};
use crate::failure::CtlError;
use crate::tuning::QUORUM_PROBE_TIMEOUT;

/// If an endpoint has no leader, adds a hint to `failure` that lists which members answer. The
/// original error is kept, because it says whether a write may still take effect. `send` sends a
/// request to an endpoint.
pub(crate) async fn explain(
    mut failure: CtlError,
    endpoints: &[String],
    send: impl AsyncFn(&str, (Method, &str)) -> Option<HttpReply>,
) -> CtlError {
    let ask = async |endpoint: &str, request: (Method, &str)| {
        timeout(QUORUM_PROBE_TIMEOUT, send(endpoint, request))
            .await
            .ok()?
    };
    let mut lines = Vec::new();
    let mut leaderless = None;
    for endpoint in endpoints {
        let Some(health) = ask(endpoint, (Method::GET, "/health")).await else {
            lines.push(format!("{endpoint} does not answer"));
            continue;
        };
        lines.push(format!("{endpoint} answers"));
        if String::from_utf8_lossy(&health.body).contains("RAFT NO LEADER") {
            leaderless = Some(endpoint);
        }
    }
    let Some(endpoint) = leaderless else {
        return failure;
    };
    // With authentication enabled, the request for load statistics needs a login, and so a leader.
    // If the request fails, the hint lists only the endpoints instead of all members.
    if let Some(reply) = ask(endpoint, load::REQUEST).await
        && reply.status == 200
        && let Ok(load) = ClusterLoad::parse(&reply.body)
    {
        lines = load.members.iter().map(load::presence).collect();
    }
    let cause = failure.hint.map(|cause| cause + "\n").unwrap_or_default();
    failure.hint = Some(format!(
        "{cause}{}: more than half of the members must run and reach each other\n  {}",
        ApiError::NoLeader,
        lines.join("\n  ")
    ));
    failure
}

/// Returns advice if the first endpoint that answers is etcd, which ignores the binary protocol.
pub(super) async fn find_etcd(
    endpoints: &[String],
    send: impl AsyncFn(&str, (Method, &str)) -> Option<HttpReply>,
) -> Option<String> {
    let search = async {
        for endpoint in endpoints {
            if let Some(metrics) = send(endpoint, (Method::GET, "/metrics")).await {
                return is_etcd(&metrics)?.then_some(endpoint);
            }
        }
        None
    };
    let endpoint = timeout(QUORUM_PROBE_TIMEOUT, search).await.ok()??;
    Some(format!(
        "{endpoint} is etcd, and this program speaks only Varve's protocol: use etcd's own etcdctl, or \
         move the cluster with `varve-etcd move`"
    ))
}
