//! The end of a run: compares the members, and judges the history of the clients.

use std::time::Instant;

use varve_raft::simulation::history::{self, Ledger, Operation, Outcome, Version};
use varve_raft::simulation::requests::all_keys;
use varve_raft::simulation::single_key;

use crate::cluster::Cluster;
use crate::record::RunRecord;
use crate::tuning::{AGREE_POLL_INTERVAL, AGREE_TIMEOUT, HASH_REQUEST_TIMEOUT};
use crate::watchers::Watchers;

/// The judgement of a run. The field names are those of the JSON.
#[derive(Debug, serde::Serialize)]
pub(crate) struct RunVerdict {
    #[serde(skip)]
    pub(crate) operations: Vec<Operation>,
    pub(crate) events_watched: u64,
    /// A description of each violation of the store's guarantees that the run found.
    pub(crate) violations: Vec<String>,
    pub(crate) linearizable: bool,
    /// The number of keys whose history was too long for the linearizability check.
    pub(crate) keys_given_up: u64,
    pub(crate) writes_acknowledged: u64,
    pub(crate) writes_lost: u64,
    pub(crate) revision: i64,
    pub(crate) hashes_equal: bool,
}

/// Checks the run for violations. `outcome` is the result of the fault injection.
pub(crate) async fn judge(
    cluster: &Cluster,
    record: &RunRecord,
    watchers: Watchers,
    outcome: Result<(), String>,
) -> RunVerdict {
    let mut violations = Vec::new();
    violations.extend(outcome.err());
    let agreed = agreed_revision(cluster).await;
    let hashes_equal = agreed.is_ok();
    let revision = agreed.unwrap_or_else(|what| {
        violations.push(what);
        record.ledger.lock().last()
    });
    let (watched, events_watched) = watchers.end(revision).await;
    violations.extend(watched.err());
    let operations = record.take_operations();
    for operation in &operations {
        if let Outcome::Failed(what) = &operation.outcome {
            violations.push(format!("{:?}: {what}", operation.action));
        }
    }
    let expected = record.ledger.lock().all_at(revision);
    violations.extend(check_contents(cluster, &expected, revision).await.err());
    let ledger = record.ledger.lock();
    let (writes_acknowledged, writes_lost) = count_lost(&ledger, &operations);
    let by_revision = history::judge(&ledger, &operations);
    let by_key = single_key::judge(&operations);
    let linearizable = by_revision.is_ok() && by_key.is_ok();
    let keys_given_up = *by_key.as_ref().unwrap_or(&0);
    violations.extend(by_revision.err());
    violations.extend(by_key.err());
    RunVerdict {
        events_watched,
        violations,
        linearizable,
        keys_given_up,
        writes_acknowledged,
        writes_lost,
        revision,
        hashes_equal,
        operations,
    }
}

/// Waits until all members have the same revision and hash, and returns the revision.
async fn agreed_revision(cluster: &Cluster) -> Result<i64, String> {
    let deadline = Instant::now() + AGREE_TIMEOUT;
    let client = cluster.client(0, HASH_REQUEST_TIMEOUT);
    loop {
        let mut states = Vec::new();
        for member in &cluster.local.members {
            let answer = client.hash_kv(&member.addresses.endpoint(), 0).await;
            states.push(answer.map(|answer| (answer.body.hash_revision, answer.body.hash)));
        }
        if let Some(Ok(first)) = states.first()
            && states
                .iter()
                .all(|state| state.as_ref().ok() == Some(first))
        {
            return Ok(first.0);
        }
        if Instant::now() >= deadline {
            return Err(format!("the members' hashes differ: {states:x?}"));
        }
        tokio::time::sleep(AGREE_POLL_INTERVAL).await;
    }
}

/// Fails unless each member holds exactly the keys and values that result from the watched events.
async fn check_contents(
    cluster: &Cluster,
    expected: &[(Vec<u8>, Version)],
    last: i64,
) -> Result<(), String> {
    for member in &cluster.local.members {
        let name = &member.name;
        let client = varve_client::Client::new(&[&member.addresses.endpoint()], Default::default());
        let client = client.map_err(|error| format!("{name}: {error}"))?;
        let request = varve_types::RangeRequest {
            serializable: true,
            ..all_keys(0)
        };
        let answer = client.range(&request).await;
        let answer = answer.map_err(|error| format!("{name}: {error}"))?;
        let kvs = answer.body.kvs.iter();
        let found: Vec<_> = kvs.map(|kv| (kv.key.clone(), Version::of(kv))).collect();
        if (answer.header.revision, &found[..]) != (last, expected) {
            return Err(format!(
                "{name} holds {} keys at revision {}; the events make {} at {last}, or other values",
                found.len(),
                answer.header.revision,
                expected.len()
            ));
        }
    }
    Ok(())
}

/// Returns the number of acknowledged writes, and how many of them have no watch event.
fn count_lost(ledger: &Ledger, operations: &[Operation]) -> (u64, u64) {
    let mut acknowledged = 0;
    let mut lost = 0;
    for operation in operations {
        let (keys, revision) = match (&operation.action, &operation.outcome) {
            (history::Action::Put { key, .. }, Outcome::Put(revision, _)) => {
                (std::slice::from_ref(key), *revision)
            }
            (history::Action::Txn { keys, .. }, Outcome::Swapped(revision, _)) => {
                (&keys[..], *revision)
            }
            (history::Action::Delete { key }, Outcome::Deleted(revision, former))
                if !former.is_empty() =>
            {
                (std::slice::from_ref(key), *revision)
            }
            (_, Outcome::Played(revision, _)) => {
                let writes = operation.steps().filter(|(step, _)| step.is_write());
                let changes: i64 = writes.map(|(_, found)| found.count).sum();
                let events = ledger
                    .from(*revision)
                    .take_while(|it| it.revision == *revision);
                acknowledged += u64::from(changes > 0);
                lost += u64::from(changes > 0 && events.count() as i64 != changes);
                continue;
            }
            _ => continue,
        };
        acknowledged += 1;
        let is_there = keys.iter().all(|key| {
            let version = ledger.at(key, revision);
            match operation.value() {
                Some(value) => version.is_some_and(|v| v.value == value && v.modified == revision),
                None => version.is_none(),
            }
        });
        lost += u64::from(!is_there);
    }
    (acknowledged, lost)
}

#[cfg(test)]
mod tests {
    use varve_raft::simulation::history::{Action, Event};

    use super::*;

    fn value(number: u64) -> Vec<u8> {
        number.to_be_bytes().to_vec()
    }

    fn put(number: u64, revision: i64, former: Option<Version>, time: [u64; 2]) -> Operation {
        Operation {
            action: Action::Put {
                key: b"k".to_vec(),
                value: value(number),
            },
            invoked: time[0],
            returned: Some(time[1]),
            outcome: Outcome::Put(revision, former),
        }
    }

    fn get(revision: i64, found: Option<Version>, time: [u64; 2]) -> Operation {
        Operation {
            action: Action::Get {
                key: b"k".to_vec(),
                serializable: false,
                revision: 0,
            },
            invoked: time[0],
            returned: Some(time[1]),
            outcome: Outcome::Read(revision, found),
        }
    }

    fn version(number: u64, modified: i64) -> Version {
        Version {
            value: value(number),
            create: 2,
            modified,
            version: modified - 1,
        }
    }

    fn ledger(puts: &[(u64, i64)]) -> Ledger {
        let mut ledger = Ledger::default();
        for (number, revision) in puts {
            let event = Event {
                key: b"k".to_vec(),
                put: Some(version(*number, *revision)),
                revision: *revision,
                replaced: (*revision > 2).then_some(revision - 1),
            };
            ledger.take(&[event]).unwrap();
        }
        ledger
    }

    #[test]
    fn the_verdict_reports_a_lost_write_and_a_stale_read() {
        let both = ledger(&[(0, 2), (1, 3)]);
        let writes = || {
            vec![
                put(0, 2, None, [1, 2]),
                put(1, 3, Some(version(0, 2)), [3, 4]),
            ]
        };
        let judged = |ledger: &Ledger, operations: &[Operation]| {
            let lost = count_lost(ledger, operations).1;
            let is_right = history::judge(ledger, operations).is_ok();
            (lost, is_right, single_key::judge(operations).is_ok())
        };
        let mut operations = writes();
        operations.push(get(3, Some(version(1, 3)), [5, 6]));
        assert_eq!(judged(&both, &operations), (0, true, true));
        assert_eq!(count_lost(&both, &operations).0, 2);
        // The second write is acknowledged, but no watcher saw it.
        assert_eq!(judged(&ledger(&[(0, 2)]), &writes()), (1, false, true));
        // A read that began after the second write returns the first.
        let mut operations = writes();
        operations.push(get(2, Some(version(0, 2)), [5, 6]));
        assert_eq!(judged(&both, &operations), (0, false, false));
        // A write that timed out may or may not have taken effect.
        let mut operations = writes();
        operations[1].outcome = Outcome::Unknown;
        operations.push(get(2, Some(version(0, 2)), [5, 6]));
        assert_eq!(judged(&both, &operations), (0, true, true));
    }
}
