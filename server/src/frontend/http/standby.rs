//! The HTTP replies of a node on standby; see [`crate::lifecycle::standby`].

use hyper::StatusCode;

use super::metrics_page::render_standby;
use super::response::{JSON, PLAIN, Reply, not_found, of_cluster, ok, reply};
use super::version::version;
use crate::config::Port;
use crate::members::StandbyNotice;
use crate::telemetry::metrics::text::CONTENT_TYPE;

/// Returns the reply to a GET.
pub(super) fn answer(notice: &StandbyNotice, port: Port, path: &str) -> Reply {
    match (port, path) {
        (_, "/version") => version(*notice.etcd_version.lock()),
        (Port::Peer, "/members" | "/members/replace" | "/members/join") => {
            let id = format!("{:x}", notice.member_id);
            let message = notice.reason();
            let body = match (notice.damaged_id(), notice.as_candidate()) {
                (Some(_), _) => serde_json::json!({ "message": message, "freshId": id }),
                (None, None) => serde_json::json!({ "message": message, "newId": id }),
                (None, Some(node)) => serde_json::json!({
                    "message": message,
                    "newId": format!("{:x}", node.id),
                    "name": node.name,
                    "promisedTo": node.promised_to.map(|id| format!("{id:x}")),
                    "wasMember": node.was_member,
                }),
            };
            let answer = reply(StatusCode::SERVICE_UNAVAILABLE, JSON, body.to_string());
            of_cluster(notice.cluster_id, answer)
        }
        (Port::Peer, _) => not_found(),
        (_, "/health") => {
            let body = serde_json::json!({ "health": "false", "reason": notice.reason() });
            reply(StatusCode::SERVICE_UNAVAILABLE, JSON, body.to_string())
        }
        // The node is alive but not ready: a restart would not help, and clients should
        // not use it.
        (_, "/livez") => ok(PLAIN, "ok\n"),
        (_, "/readyz") => {
            let what = match notice.damaged_id() {
                Some(_) => "healing",
                None => "start",
            };
            let text = format!("[-]{what} failed: {}\n", notice.reason());
            reply(StatusCode::SERVICE_UNAVAILABLE, PLAIN, text)
        }
        (_, "/metrics") => ok(CONTENT_TYPE, render_standby(notice)),
        _ => not_found(),
    }
}
