//! Upgrades a store in place, when it is opened for the first time.
//!
//! The work is done in steps. Each step is a batch that rewrites some entries of UNDO_LOG and stores the
//! progress in place of the state record, so other versions refuse the store meanwhile. After a
//! crash, the store is as of one of these batches, and the next start continues from there. The last
//! batch writes the new state record.
//!
//! | record of the progress | bytes |
//! |---|---|
//! | 0 | 1 |
//! | key of the last entry of UNDO_LOG that is upgraded | 12 |
//! | history up to there | `u64` |
//! | the old state record | 33 |

use std::ops::{Bound, ControlFlow};
use std::time::Instant;

use varve_types::Reader;

use super::Upgrade;
use crate::backend::{Direction, Read};
use crate::layered::{LayeredBatch, LayeredStore};
use crate::mvcc::entries::{decode, has_metadata, peek_scan, scan, whole_unless};
use crate::mvcc::error::Result;
use crate::mvcc::keys::{LOADING, LOG_KEY_BYTES, STATE};
use crate::mvcc::{LATEST, META, UNDO_LOG};

/// The value that replaces the format version in the store's state record while a format upgrade is
/// unfinished. No real format has this number.
const IN_PROGRESS: u8 = 0;

/// Bytes of history entries that a format upgrade rewrites in one batch.
const STEP_BYTES: usize = 4 << 20;
/// Number of batches of a format upgrade between two checkpoints, which free the pages of the old entries.
const STEPS_PER_CHECKPOINT: u64 = 16;

/// The progress of upgrading a store of format 1: its state, and how far UNDO_LOG is rewritten.
#[derive(Debug, PartialEq, Eq)]
struct Progress {
    upgrade: Upgrade,
    old_state: Vec<u8>,
    last: Vec<u8>,
}

impl Progress {
    /// Loads the progress of the upgrade. Returns `None` if there is nothing to upgrade.
    fn load(read: &dyn Read) -> Result<Option<Self>> {
        if read.get(META, LOADING)?.is_some() {
            return Ok(None);
        }
        let record = read.get(META, STATE)?;
        Ok(record.and_then(|record| Self::decode(&record)))
    }

    fn decode(record: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(record);
        let mut last = Vec::new();
        let mut history = 0;
        if record.first() == Some(&IN_PROGRESS) {
            reader.u8("mark").ok()?;
            last = reader.take(LOG_KEY_BYTES, "last key").ok()?.to_vec();
            history = reader.u64("history").ok()?;
        }
        let old_state = reader.take(reader.remaining(), "state").ok()?;
        let mut upgrade = Upgrade::of_state(old_state)?;
        upgrade.state.usage.history = history;
        Some(Self {
            upgrade,
            old_state: old_state.to_vec(),
            last,
        })
    }

    fn encode(&self) -> Vec<u8> {
        let history = self.upgrade.state.usage.history.to_le_bytes();
        [&[IN_PROGRESS], &self.last[..], &history, &self.old_state].concat()
    }

    /// Rewrites about `bytes` of UNDO_LOG. Returns whether there is more.
    fn step(&mut self, batch: &mut LayeredBatch<'_>, bytes: usize) -> Result<bool> {
        let mut new = Vec::new();
        let mut rewritten = 0;
        let rest = (Bound::Excluded(&self.last[..]), Bound::Unbounded);
        scan(
            &**batch,
            UNDO_LOG,
            rest,
            Direction::Forward,
            &mut |key, old| {
                if rewritten >= bytes {
                    return Ok(ControlFlow::Break(()));
                }
                rewritten += old.len();
                new.push((key.to_vec(), self.upgrade.change(key, old)?));
                Ok(ControlFlow::Continue(()))
            },
        )?;
        for (key, change) in &new {
            batch.put(UNDO_LOG, key, change)?;
        }
        let Some((last, _)) = new.pop() else {
            return Ok(false);
        };
        self.last = last;
        batch.put(META, STATE, &self.encode())?;
        Ok(true)
    }

    /// Writes the new state record.
    fn finish(mut self, batch: &mut LayeredBatch<'_>) -> Result<()> {
        let read = &**batch;
        let all = (Bound::Unbounded, Bound::Unbounded);
        peek_scan(read, LATEST, all, Direction::Forward, &mut |key, found| {
            let found = whole_unless(read, LATEST, key, found, has_metadata)?;
            let record = decode(LATEST, key, &found.bytes)?;
            let value_bytes = found.length - found.bytes.len() + record.value.len();
            self.upgrade.count_key(key, value_bytes);
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(batch.put(META, STATE, &self.upgrade.state.encode())?)
    }
}

/// Returns whether the next [`Store::open`](crate::mvcc::Store::open) upgrades the store in
/// `backend`, because an earlier release wrote it.
///
/// # Errors
/// `Backend` if the storage engine fails.
pub fn is_outdated(backend: &LayeredStore) -> Result<bool> {
    Ok(Progress::load(&*backend.snapshot()?)?.is_some())
}

/// Upgrades the store in `backend` if it has format 1. Returns after the result is durable.
pub(in crate::mvcc) fn upgrade(backend: &LayeredStore) -> Result<()> {
    upgrade_by(backend, STEP_BYTES)
}

pub(super) fn upgrade_by(backend: &LayeredStore, step_bytes: usize) -> Result<()> {
    let snapshot = backend.snapshot()?;
    let applied = snapshot.applied();
    let Some(mut progress) = Progress::load(&*snapshot)? else {
        return Ok(());
    };
    drop(snapshot);
    let started = Instant::now();
    tracing::info!(
        "upgrading the store from an earlier release, at revision {}; this happens once",
        progress.upgrade.state.revision
    );
    for steps in 1.. {
        let mut batch = backend.begin()?;
        if !progress.step(&mut batch, step_bytes)? {
            progress.finish(&mut batch)?;
            batch.publish(applied)?;
            break;
        }
        batch.publish(applied)?;
        if steps % STEPS_PER_CHECKPOINT == 0 {
            backend.checkpoint()?;
            let done = (steps * step_bytes as u64) >> 20;
            tracing::info!("upgrading the store: {done} MiB of its history are done");
        }
    }
    backend.checkpoint()?;
    tracing::info!("upgraded the store in {:.1?}", started.elapsed());
    Ok(())
}
