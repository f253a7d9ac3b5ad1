//! The second pass of a recovery whose replay has met a full disk or damage. It applies the
//! remaining batches one by one.
//!
//! | a batch meets | result |
//! |---|---|
//! | a full disk | maintenance and checkpoints free space, as in a running store. The open fails if they free nothing |
//! | damage | the rest of the batch is applied. Its keys in damaged pages stay unreadable |
//!
//! Invariant: the second pass begins after the first has made the log's last group commit durable.
//! So no checkpoint is ahead of the log.

use super::batch;
use super::batch_store::{BatchStore, Logged, Room};
use super::error::{DbError, Result};
use crate::threads;
use crate::wal::Lsn;

/// Minimum number of times that crash recovery tries to replay a batch on a full disk. The count restarts
/// whenever maintenance frees space.
const MIN_ATTEMPTS: u64 = 8;
/// Divisor that turns the store's size in bytes into extra attempts for crash recovery to replay a batch on a
/// full disk. Each attempt garbage-collects a few times this many bytes, and freeing any space may take a
/// full pass.
const BYTES_PER_ATTEMPT: u64 = 1 << 20;

pub(super) struct SecondPass<'s, S> {
    store: &'s mut S,
    /// The LSN of the last batch that crash recovery replayed before it met a full disk or corruption.
    applied: Lsn,
    has_met_damage: bool,
    pub(super) replayed: u64,
    pub(super) result: Result<()>,
}

impl<'s, S: BatchStore> SecondPass<'s, S> {
    pub(super) fn new(store: &'s mut S) -> Result<Self> {
        Ok(Self {
            applied: store.backend().snapshot()?.applied().index,
            store,
            has_met_damage: false,
            replayed: 0,
            result: Ok(()),
        })
    }

    /// Processes a record of the log. Keeps the first error.
    pub(super) fn visit(&mut self, lsn: Lsn, kind: u8, payload: &[u8]) {
        if lsn > self.applied && self.result.is_ok() {
            let batch = batch::of_record(lsn, kind, payload);
            self.result = batch.and_then(|batch| self.take(batch));
        }
    }

    fn take(&mut self, batch: Logged<'_>) -> Result<()> {
        self.replayed += 1;
        if self.has_met_damage && S::HAS_CONDITIONS {
            return self.store.replay_around_damage(batch);
        }
        match apply_with_maintenance(self.store, batch) {
            Err(error) if error.is_damage() => {
                self.has_met_damage = true;
                let lsn = batch.lsn;
                tracing::error!(
                    "the replay of the batch at lsn {lsn} leaves out lost keys: {error}"
                );
                self.store.replay_around_damage(batch)
            }
            applied => applied,
        }
    }
}

/// Applies one batch. On a full disk, retries as long as maintenance frees space, and finally
/// retries with the full-disk reserve.
fn apply_with_maintenance<S: BatchStore>(store: &mut S, batch: Logged<'_>) -> Result<()> {
    let mut least_used_bytes = u64::MAX;
    let mut attempts = 0;
    loop {
        let stats = store.backend().stats();
        if stats.used_bytes < least_used_bytes {
            least_used_bytes = stats.used_bytes;
            attempts = 0;
        }
        attempts += 1;
        let is_last = attempts > MIN_ATTEMPTS + stats.file_bytes / BYTES_PER_ATTEMPT;
        let room = if is_last { Room::Reserve } else { Room::Usual };
        match store.apply_and_mend(batch, room, &mut Vec::new()) {
            Err(error) if error.is_no_space() && !is_last => {}
            applied => return applied,
        }
        while unless_full(store.maintain(threads::now(), false))? {}
        unless_full(store.backend().checkpoint().map_err(DbError::from))?;
    }
}

/// Converts a disk-full error into the default value, and passes on all other results.
fn unless_full<T: Default>(result: Result<T>) -> Result<T> {
    match result {
        Err(error) if error.is_no_space() => Ok(T::default()),
        result => result,
    }
}
