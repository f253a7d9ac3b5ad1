//! The members' load statistics from `/v3/varve/load`, and the difference between two samples.

use std::iter::Sum;

use serde_json::Value;
use varve_client::http::Method;
use varve_etcd_api::json;
use varve_etcd_api::own::{LoadResponse, MemberLoad};

use crate::failure::{CtlResult, bail, failed};

/// HTTP method and path of the request for the members' load statistics.
pub(super) const REQUEST: (Method, &str) = (Method::POST, "/v3/varve/load");
/// The request kinds in the load statistics that count as writes.
pub(super) const WRITES: &[&str] = &["put", "delete_range", "txn"];
/// The request kinds in the load statistics that count as reads.
pub(super) const READS: &[&str] = &["range", "serializable_range"];

/// Returns a member's name.
pub(super) fn name(member: &MemberLoad) -> &str {
    match &*member.name {
        "" => "(not started)",
        name => name,
    }
}

/// Returns a sentence that says whether a member answers.
pub(super) fn presence(member: &MemberLoad) -> String {
    match &*member.unreachable {
        "" => format!("{} answers", name(member)),
        why => format!("{} does not answer: {why}", name(member)),
    }
}

/// Returns the message of a refused request.
pub(super) fn error_in(body: &[u8]) -> Option<String> {
    let error: Value = serde_json::from_slice(body).ok()?;
    error["message"].as_str().map(str::to_owned)
}

/// The load of all members at one time.
#[derive(Debug)]
pub(super) struct ClusterLoad {
    pub(super) members: Vec<MemberLoad>,
    /// The upper bounds of the latency histogram's buckets, in microseconds.
    bounds_us: Vec<u64>,
}

impl ClusterLoad {
    pub(super) fn parse(body: &[u8]) -> CtlResult<Self> {
        let Some(reply) = json::read_all::<LoadResponse>(body).next() else {
            bail!("/v3/varve/load: the reply is empty");
        };
        let reply = reply.map_err(|error| failed(format!("/v3/varve/load: {error}")))?;
        let mut members = reply.members;
        let bounds_us = reply.bounds_us;
        members.sort_by(|one, other| name(one).cmp(name(other)));
        Ok(Self { members, bounds_us })
    }

    /// Returns the highest value of a field among all members.
    pub(super) fn highest<T: Ord + Default>(&self, field: fn(&MemberLoad) -> T) -> T {
        self.members.iter().map(field).max().unwrap_or_default()
    }

    /// Returns the leader, as reported by the member with the highest Raft term.
    pub(super) fn leader(&self) -> Option<&MemberLoad> {
        let newest = self.members.iter().max_by_key(|it| it.raft_term)?;
        self.members.iter().find(|it| it.id == newest.leader)
    }

    /// Returns the rate and the latencies of the requests of these `kinds` that a member has
    /// answered between this sample and `after`, the member's newer sample.
    pub(super) fn traffic(&self, after: &MemberLoad, kinds: &[&str]) -> Traffic {
        let Some(before) = self.members.iter().find(|it| it.id == after.id) else {
            return Traffic::default();
        };
        let Some(millis @ 1..) = after.uptime_ms.checked_sub(before.uptime_ms) else {
            // The member was restarted.
            return Traffic::default();
        };
        let requests = |member: &MemberLoad, kind: &str| {
            let found = member.requests.iter().find(|it| it.kind == kind);
            found.cloned().unwrap_or_default()
        };
        let of_kind = |kind: &&str| {
            let old = requests(before, kind);
            let new = requests(after, kind);
            let count = new.count.saturating_sub(old.count);
            let old = old.latency.into_iter().chain(std::iter::repeat(0));
            let counts = new.latency.into_iter().zip(old);
            Traffic {
                per_second: count as f64 * 1000.0 / millis as f64,
                counts: counts.map(|(new, old)| new.saturating_sub(old)).collect(),
            }
        };
        kinds.iter().map(of_kind).sum()
    }

    /// Returns the latency in microseconds at the quantile `part`.
    pub(super) fn quantile(&self, traffic: &Traffic, part: f64) -> Option<f64> {
        let total: u64 = traffic.counts.iter().sum();
        let mut left = total as f64 * part;
        for (at, count) in traffic.counts.iter().enumerate() {
            let count = *count as f64;
            if count > 0.0 && left <= count {
                let from = at.checked_sub(1).map_or(0, |below| self.bounds_us[below]);
                let to = self.bounds_us.get(at).copied().unwrap_or(2 * from);
                return Some(from as f64 + (to - from) as f64 * left / count);
            }
            left -= count;
        }
        None
    }

    /// Returns the cluster's problems, each with its remedy.
    pub(super) fn problems(&self) -> Vec<(String, String)> {
        let voters = self.members.iter().filter(|it| !it.is_learner);
        let (left, lost): (Vec<_>, Vec<_>) = voters.partition(|it| it.unreachable.is_empty());
        let mut problems = Vec::new();
        let has_quorum = left.len() > lost.len();
        for member in &self.members {
            if !member.unreachable.is_empty() {
                let remedy = if has_quorum {
                    format!("varvectl member remove {:x}", member.id)
                } else {
                    "the others have no quorum, so see \"A lost quorum\" in recovery.md".to_owned()
                };
                let remedy =
                    format!("wait if it restarts, or start it; if it is lost for good: {remedy}");
                problems.push((presence(member), remedy));
            }
            for error in &member.errors {
                let error = error.trim().to_owned();
                let remedy = self.remedy(&error);
                // Skip duplicates, because every member reports the same cluster-wide alarms.
                if !problems.iter().any(|(known, _)| *known == error) {
                    problems.push((error, remedy));
                }
            }
        }
        problems
    }

    fn remedy(&self, error: &str) -> String {
        if error.ends_with("alarm:NOSPACE") {
            let revision = self.highest(|it| it.revision);
            return format!(
                "varvectl compaction {revision}, or delete keys, or raise --quota-backend-bytes"
            );
        }
        let remedy = if error.ends_with("alarm:CORRUPT") {
            "the member heals by itself; compare with: varvectl endpoint hashkv --cluster"
        } else if error.ends_with("no leader") {
            "start the missing members; find them with: varvectl endpoint health --cluster"
        } else {
            ""
        };
        remedy.to_owned()
    }
}

/// The rate and the latencies of the requests in a time interval.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Traffic {
    pub(super) per_second: f64,
    /// The number of requests in each latency bucket of [`ClusterLoad::bounds_us`].
    counts: Vec<u64>,
}

impl Sum for Traffic {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::default(), |mut total, part| {
            total.per_second += part.per_second;
            let length = total.counts.len().max(part.counts.len());
            total.counts.resize(length, 0);
            for (sum, count) in total.counts.iter_mut().zip(part.counts) {
                *sum += count;
            }
            total
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(uptime: u64, puts: [u64; 4]) -> ClusterLoad {
        let counts = puts.map(|count| count.to_string());
        let total: u64 = puts.iter().sum();
        let reply = serde_json::json!({
            "bounds_us": ["100", "200", "1000"],
            "members": [
                { "ID": "7", "name": "a", "uptime_ms": uptime.to_string(), "leader": "7", "raftTerm": "1",
                  "requests": [{ "kind": "put", "count": total.to_string(), "latency": counts }],
                  "errors": ["memberID:7 alarm:NOSPACE "], "revision": "9" },
                { "ID": "8", "name": "b", "unreachable": "refused" },
            ],
        });
        ClusterLoad::parse(reply.to_string().as_bytes()).unwrap()
    }

    #[test]
    fn rates_and_latencies_are_computed_from_the_difference_between_two_load_samples() {
        let before = load(1000, [5, 0, 0, 0]);
        let after = load(3000, [5, 98, 1, 1]);
        let traffic = before.traffic(&after.members[0], WRITES);
        assert_eq!(traffic.per_second, 50.0);
        assert_eq!(after.quantile(&traffic, 0.49), Some(150.0));
        assert_eq!(after.quantile(&traffic, 0.99), Some(1000.0));
        assert_eq!(after.quantile(&traffic, 1.0), Some(2000.0));
        assert_eq!(before.traffic(&after.members[0], READS).per_second, 0.0);
        let restarted = after.traffic(&before.members[0], WRITES);
        assert_eq!(
            (after.quantile(&restarted, 0.5), restarted),
            (None, Traffic::default())
        );
        assert_eq!(after.leader().map(name), Some("a"));
    }

    #[test]
    fn each_reported_problem_comes_with_a_remedy() {
        let mut load = load(1, [0; 4]);
        assert!(load.problems()[1].1.ends_with("in recovery.md"));
        load.members.push(MemberLoad {
            id: 9,
            ..MemberLoad::default()
        });
        let problems = load.problems();
        assert_eq!(problems[0].0, "memberID:7 alarm:NOSPACE");
        assert!(problems[0].1.starts_with("varvectl compaction 9"));
        assert!(problems[1].1.ends_with("varvectl member remove 8"));
    }
}
