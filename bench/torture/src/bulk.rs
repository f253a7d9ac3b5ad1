//! Large requests: thousands of keys that are deleted just before a fault.

use std::sync::Arc;

use tokio::sync::watch;
use varve_client::Client;
use varve_engine::disk::sim::Rng;
use varve_raft::simulation::history::Action;
use varve_raft::simulation::script::Step;
use varve_types::DEFAULT_MAX_TXN_OPS;

use crate::clients::perform;
use crate::record::RunRecord;
use crate::tuning::BULK_ROUND_INTERVAL;

/// Number of keys above which a range read or deletion counts as large in the coverage report. A node has a
/// separate code path for large deletions, which defers most of the per-key work.
pub(crate) const LARGE: i64 = 4000;
/// Number of keys that the range-deletion client puts before each of its large deletions.
const KEYS: usize = 5000;

/// Repeatedly puts many keys, deletes their range just before a fault, and reads the range at the
/// revision before the deletion. Stops when `stopped` changes.
pub(crate) async fn delete_ranges(
    client: Client,
    record: Arc<RunRecord>,
    mut rng: Rng,
    mut stopped: watch::Receiver<bool>,
) {
    let run = async |steps: Vec<Step>| {
        let script = |number: u64| Action::Script {
            steps,
            value: number.to_be_bytes().to_vec(),
        };
        perform(&client, &record, script).await;
    };
    let key = |number: usize| format!("u/{number:04}").into_bytes();
    let puts: Vec<Step> = (0..KEYS).map(|at| Step::Put { key: key(at) }).collect();
    loop {
        for some in puts.chunks(DEFAULT_MAX_TXN_OPS) {
            run(some.to_vec()).await;
        }
        tokio::select! {
            () = record.fault_is_near.notified() => {}
            _ = stopped.changed() => return,
        }
        let delete = Step::Delete {
            key: key(rng.below(500) as usize),
            end: key(KEYS),
            prev_kv: rng.chance(50),
        };
        let read = Step::Read {
            key: key(0),
            end: key(KEYS),
            revision: record.ledger.lock().last(),
            limit: [0, 10][rng.below(2) as usize],
        };
        if rng.chance(50) {
            run(vec![delete, read]).await;
        } else {
            run(vec![delete]).await;
            // Put one of the deleted keys again. It may lie in a part of the range deletion that
            // the node has not written to its store yet.
            run(vec![puts[rng.below(KEYS as u64) as usize].clone(), read]).await;
        }
        if tokio::time::timeout(BULK_ROUND_INTERVAL, stopped.changed())
            .await
            .is_ok()
        {
            return;
        }
    }
}
