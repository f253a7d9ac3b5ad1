//! The HTTP replies of a node on standby; see [`crate::lifecycle::standby`].

use hyper::StatusCode;
use hyper::header::HeaderValue;
use varve_protocol::ETCD_VERSION;

use super::{JSON, PLAIN, Reply, not_found, reply, version};
use crate::config::Port;
use crate::members::StandbyNotice;
use crate::metrics::text::{CONTENT_TYPE, Page};

/// Returns the reply to a GET.
pub(super) fn answer(notice: &StandbyNotice, port: Port, path: &str) -> Reply {
    match (port, path) {
        (_, "/version") => version(),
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
            let mut answer = reply(StatusCode::SERVICE_UNAVAILABLE, JSON, body.to_string());
            if let Ok(id) = HeaderValue::from_str(&format!("{:x}", notice.cluster_id)) {
                answer.headers_mut().insert("x-etcd-cluster-id", id);
            }
            answer
        }
        (Port::Peer, _) => not_found(),
        (_, "/health") => {
            let body = serde_json::json!({ "health": "false", "reason": notice.reason() });
            reply(StatusCode::SERVICE_UNAVAILABLE, JSON, body.to_string())
        }
        // The node is alive but not ready: a restart would not help, and clients should
        // not use it.
        (_, "/livez") => reply(StatusCode::OK, PLAIN, "ok\n"),
        (_, "/readyz") => {
            let what = match notice.damaged_id() {
                Some(_) => "healing",
                None => "start",
            };
            let text = format!("[-]{what} failed: {}\n", notice.reason());
            reply(StatusCode::SERVICE_UNAVAILABLE, PLAIN, text)
        }
        (_, "/metrics") => reply(StatusCode::OK, CONTENT_TYPE, metrics(notice)),
        _ => not_found(),
    }
}

fn metrics(notice: &StandbyNotice) -> String {
    let mut page = Page::default();
    let version = "Which version is running. 1 for 'server_version' label with current version.";
    page.metric("etcd_server_version", "gauge", version);
    let label = format!("server_version=\"{ETCD_VERSION}\"");
    page.sample("etcd_server_version", &label, 1);
    page.gauge(
        "etcd_server_has_leader",
        "Whether or not a leader exists. 1 is existence, 0 is not.",
        0,
    );
    healing(&mut page, notice.damaged_id(), "replacement");
    page.finish()
}

/// Adds the metric for a member that heals.
pub(super) fn healing(page: &mut Page, damaged: Option<u64>, waits_for: &str) {
    let name = "varve_healing";
    page.metric(
        name,
        "gauge",
        "1 if this member replaces a damaged one and has no vote yet. The label damaged_id names \
         the damaged member. waits_for is 'replacement' until the cluster has replaced it, then \
         'catch-up'.",
    );
    match damaged {
        Some(id) => {
            let labels = format!("damaged_id=\"{id:x}\",waits_for=\"{waits_for}\"");
            page.sample(name, &labels, 1);
        }
        None => page.sample(name, "", 0),
    }
}
