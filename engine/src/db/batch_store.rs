//! The interface between the embedded databases and their store: with revisions or without.

use std::time::Instant;

use super::error::{DbError, Result};
use crate::backend::Applied;
use crate::btree;
use crate::layered::LayeredStore;
use crate::wal::Lsn;

/// A batch that is durable in the log.
#[derive(Debug, Clone, Copy)]
pub(super) struct Logged<'a> {
    pub(super) lsn: Lsn,
    pub(super) payload: &'a [u8],
    /// Whether the writer wants the replies to its commands.
    pub(super) wants_replies: bool,
}

impl Logged<'_> {
    /// Returns the error for an intact record that is not a valid batch.
    pub(super) fn invalid(&self, what: impl Into<String>) -> DbError {
        DbError::Record {
            lsn: self.lsn,
            what: what.into(),
        }
    }
}

/// Returns the applied position of the store after the batch at `lsn`. Without Raft there are no
/// terms.
pub(super) fn applied(lsn: Lsn) -> Applied {
    Applied {
        term: 0,
        index: lsn,
    }
}

/// Whether a batch may use the disk space that is reserved for a full disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Room {
    Usual,
    /// The batch may also use [the engine's reserve](crate::backend::BatchUpkeep::use_reserve).
    Reserve,
}

/// A store that applies batches.
pub(super) trait BatchStore: Send + 'static {
    /// The answer to the writer of a batch.
    type Output: Send + 'static;

    /// Whether every change of this store goes through the WAL, or some become durable only by a checkpoint.
    const LOGGED: btree::LogCoverage;

    /// Returns the storage engine.
    fn backend(&self) -> &LayeredStore;

    /// Applies the batches, publishes them together, and appends an output for each. Fails if a
    /// batch is invalid or the storage engine fails. After a failure, nothing has changed.
    fn apply(
        &mut self,
        batches: &[Logged<'_>],
        room: Room,
        outputs: &mut Vec<Self::Output>,
    ) -> Result<()>;

    /// Replaces the damaged pages that the store can do without.
    fn mend(&mut self) -> Result<()> {
        Ok(())
    }

    /// Applies one batch. If it meets damage, tries again for as long as that finds further damaged
    /// pages, because each may have been repaired or replaced.
    fn apply_and_mend(
        &mut self,
        batch: Logged<'_>,
        room: Room,
        outputs: &mut Vec<Self::Output>,
    ) -> Result<()> {
        let mut known_places = None;
        loop {
            let applied = self.apply(&[batch], room, outputs);
            let places = Some(self.backend().damage().places);
            if !applied.as_ref().is_err_and(DbError::is_damage) || known_places == places {
                return applied;
            }
            known_places = places;
            outputs.clear();
            self.mend()?;
        }
    }

    /// Replays a batch that needs lost entries. It may have been acknowledged, so each of its keys
    /// gets its new value or becomes unreadable.
    fn replay_around_damage(&mut self, batch: Logged<'_>) -> Result<()>;

    /// Whether a batch's result can depend on a batch that was replayed around damage. All later batches
    /// must then be replayed that way.
    const HAS_CONDITIONS: bool;

    /// Runs one step of maintenance. Returns whether there is more to do. `is_idle` means that no
    /// batch arrived for a while.
    fn maintain(&mut self, now: Instant, is_idle: bool) -> Result<bool>;
}
