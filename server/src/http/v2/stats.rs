//! `/v2/stats`: counters of this member, and the leader's view of its followers.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, UNIX_EPOCH};

use hyper::StatusCode;
use serde::Serialize;

use super::json::utc;
use super::{json_reply, message};
use crate::http::{JSON, Reply, reply};
use crate::metrics::{NodeRequest, get};
use crate::service::Service;

/// Answers `/v2/stats/store`: the requests to `/v2/keys` that this member has answered.
pub(super) fn store(service: &Service) -> Reply {
    let mut body = String::from("{");
    for (kind, name) in NodeRequest::ALL {
        let [successes, failures] = service.metrics.nodes.get(kind);
        body += &format!("\"{name}Success\":{successes},\"{name}Fail\":{failures},");
    }
    let expired = service
        .node
        .metrics()
        .leases_expired
        .load(Ordering::Relaxed);
    let waits = get(&service.metrics.nodes.waits);
    body += &format!("\"expireCount\":{expired},\"watchers\":{waits}}}");
    reply(StatusCode::OK, JSON, body)
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Own<'a> {
    name: &'a str,
    id: String,
    state: &'a str,
    start_time: String,
    leader_info: LeaderInfo,
    recv_append_request_cnt: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    recv_pkg_rate: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    recv_bandwidth_rate: Option<f64>,
    send_append_request_cnt: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    send_pkg_rate: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    send_bandwidth_rate: Option<f64>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct LeaderInfo {
    leader: String,
    uptime: String,
    start_time: String,
}

/// Formats a time as Go does, such as `1m32.3s`.
fn uptime(time: Duration) -> String {
    let millis = time.as_millis();
    let seconds = (millis % 60_000) as f64 / 1000.0;
    match (millis / 3_600_000, millis / 60_000 % 60) {
        (0, 0) => format!("{seconds}s"),
        (0, minutes) => format!("{minutes}m{seconds}s"),
        (hours, minutes) => format!("{hours}h{minutes}m{seconds}s"),
    }
}

/// Answers `/v2/stats/self`. As in etcd, a leader has rates of sending and a follower of receiving.
pub(super) fn own(service: &Service) -> Reply {
    let leader = service.node.status().leader;
    let since = service
        .node
        .metrics()
        .leader_since_ms
        .load(Ordering::Relaxed);
    let since = UNIX_EPOCH + Duration::from_millis(since);
    let (metrics, leads) = (&service.metrics, leader == service.member_id);
    let counters = [
        get(&metrics.peer_received_frames),
        metrics.peers.total(|peer| &peer.received_bytes),
        get(&metrics.peer_sent_frames),
        metrics.peers.total(|peer| &peer.sent_bytes),
    ];
    let rates = metrics.peer_rates.of(counters, Instant::now());
    json_reply(&Own {
        name: &service.name,
        id: format!("{:x}", service.member_id),
        state: match leads {
            true => "StateLeader",
            false => "StateFollower",
        },
        start_time: utc(service.started_at),
        leader_info: LeaderInfo {
            leader: format!("{leader:x}"),
            uptime: uptime(since.elapsed().unwrap_or_default()),
            start_time: utc(since),
        },
        recv_append_request_cnt: counters[0],
        recv_pkg_rate: (!leads).then_some(rates[0]),
        recv_bandwidth_rate: (!leads).then_some(rates[1]),
        send_append_request_cnt: counters[2],
        send_pkg_rate: leads.then_some(rates[2]),
        send_bandwidth_rate: leads.then_some(rates[3]),
    })
}

#[derive(Serialize)]
struct Leader {
    leader: String,
    followers: BTreeMap<String, Follower>,
}

#[derive(Serialize)]
struct Follower {
    latency: Latency,
    counts: Counts,
}

/// In milliseconds, as in etcd.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Latency {
    current: f64,
    average: f64,
    standard_deviation: f64,
    minimum: f64,
    maximum: f64,
}

#[derive(Serialize)]
struct Counts {
    fail: u64,
    success: u64,
}

/// Answers `/v2/stats/leader`, which only the leader can.
pub(super) fn leader(service: &Service) -> Reply {
    if service.node.status().leader != service.member_id {
        return message(StatusCode::FORBIDDEN, "not current leader");
    }
    let members = service.node.members();
    let others = members
        .members()
        .filter(|member| member.id != service.member_id);
    let followers = others.map(|member| {
        let times = service.metrics.peer_times.get(member.id);
        let (average, standard_deviation) = times.average();
        let latency = Latency {
            current: times.current,
            average,
            standard_deviation,
            minimum: times.minimum,
            maximum: times.maximum,
        };
        let counts = Counts {
            fail: times.failures,
            success: times.successes,
        };
        (format!("{:x}", member.id), Follower { latency, counts })
    });
    json_reply(&Leader {
        leader: format!("{:x}", service.member_id),
        followers: followers.collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uptimes_read_as_in_go() {
        let times = [2_000, 92_300, 3_600_001].map(Duration::from_millis);
        assert_eq!(times.map(uptime), ["2s", "1m32.3s", "1h0m0.001s"]);
    }
}
