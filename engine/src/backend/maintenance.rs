//! The traits for an engine that takes part in the maintenance of its store. All their methods are
//! optional.

use std::sync::Arc;

use super::damage::Damage;
use super::error::{BackendError, Result};
use super::traits::{Backend, Batch, Snapshot};
use super::types::{ListVisitor, TreeId, VacuumExtent, ValueStats};

/// The disk space of an engine: see [`Backend::space`].
pub trait Space {
    /// Whether the disk is full, and only [the reserve](BatchUpkeep::use_reserve) has free space. The
    /// node or embedded database should then admit only writes that free space.
    fn lacks_room(&self) -> bool {
        false
    }

    /// Returns the free bytes of the store's disk, or `u64::MAX` if they are unknown. Optional work
    /// that needs much space waits until it fits.
    fn free_bytes(&self) -> u64 {
        u64::MAX
    }

    /// Returns why the engine needs a checkpoint, if it does, for example to free pages. `has_time` says
    /// that a checkpoint would not slow down writers now.
    fn checkpoint_reason(&self, _has_time: bool) -> Option<CheckpointReason> {
        None
    }

    /// Whether the next [`Backend::begin`] would first collect garbage, which earlier batches have made
    /// due. Without further writes, this must become false after some calls of it.
    fn is_collection_due(&self) -> bool {
        false
    }

    /// Whether a vacuum would free much disk space. `idle` says that nothing was written for a
    /// while.
    fn wants_vacuum(&self, _idle: bool) -> bool {
        false
    }

    /// Asks for a vacuum, which gives space back to the file system. Any thread may call this at any time,
    /// also during a step of another vacuum. [`BatchUpkeep::vacuum_step`] and checkpoints do the work, until
    /// [`Space::vacuums`] is false.
    fn start_vacuum(&self, _extent: VacuumExtent) {}

    /// Whether a vacuum is running.
    fn vacuums(&self) -> bool {
        false
    }

    /// Gives up to `max_bytes` that a vacuum has emptied back to the file system. Returns false if
    /// there was nothing to give back.
    ///
    /// From the first call on, checkpoints leave this work to the caller, which must therefore
    /// call it regularly. Until then, a checkpoint gives everything back at once.
    ///
    /// # Errors
    /// Returns the errors of [`Backend::checkpoint`].
    fn truncate_step(&self, _max_bytes: u64) -> Result<bool> {
        Ok(false)
    }

    /// Returns the length above which values lie apart from their keys, so that
    /// [`Batch::put_and_keep`] is faster than two puts. It must not change while the store is open.
    fn inline_bytes(&self) -> usize {
        usize::MAX
    }

    /// Returns statistics of the value log, if the engine has one.
    fn value_stats(&self) -> ValueStats {
        ValueStats::default()
    }
}

/// The ways in which an engine finds damage: see [`Backend::scrub`].
pub trait Scrub {
    /// Reads about `budget_bytes` of the durable state from the disk, verifies them, and advances
    /// `position`. That has no bytes at the start and at the end of a pass, and may be from before the
    /// store was opened. A checkpoint waits for the step.
    ///
    /// The default ends a pass without reading. The scrub then reads all entries.
    fn scrub_step(&self, _position: &mut Vec<u8>, _budget_bytes: u64) -> ScrubStep {
        ScrubStep {
            is_finished: true,
            ..ScrubStep::default()
        }
    }

    /// Returns the newest published state for a scrub that reads all entries, unless any snapshot
    /// will do. These reads should not fill a cache, which would hide damage in the files from the
    /// next scrub pass.
    ///
    /// # Errors
    /// Returns the errors of [`Backend::snapshot`].
    fn scrub_snapshot(&self) -> Result<Option<Arc<dyn Snapshot>>> {
        Ok(None)
    }

    /// Returns the damage found since the store was opened.
    fn damage(&self) -> Damage {
        Damage::default()
    }

    /// Lists the keys of `tree` in the newest state in order, until `visit` returns `Break`. Reads no
    /// value, and goes on after a damaged page. Returns false if the engine can do no better than a scan.
    ///
    /// # Errors
    /// Returns the errors of [`Read::get`](super::Read::get), if the engine cannot go on.
    fn list_keys(&self, _tree: TreeId, _visit: &mut ListVisitor<'_>) -> Result<bool> {
        Ok(false)
    }
}

/// The maintenance that needs the writer: see [`Batch::upkeep`].
pub trait BatchUpkeep {
    /// Makes sure that about `bytes` more can be stored. Changes no entry. Background work calls
    /// this first, so that the last free space is left for client commands.
    ///
    /// # Errors
    /// `Io` if the disk is full. The batch stays usable.
    fn reserve(&mut self, _bytes: usize) -> Result<()> {
        Ok(())
    }

    /// Lets the rest of the batch use the space that the engine reserves for a full disk. This is
    /// for changes that free space, and for changes that can no longer be rejected.
    fn use_reserve(&mut self) {}

    /// Does one step of a vacuum, a few MiB. Returns whether there is more to do. Changes
    /// no entry.
    ///
    /// # Errors
    /// Those [of changes](Batch#errors-of-changes).
    fn vacuum_step(&mut self) -> Result<bool> {
        Ok(false)
    }

    /// Removes the entries of the [lost](super::Listed::Lost) page that would hold `key`, so that its keys
    /// can be written again. Does nothing if that page is readable.
    ///
    /// # Errors
    /// Those [of changes](Batch#errors-of-changes).
    fn discard_lost(&mut self, _tree: TreeId, _key: &[u8]) -> Result<()> {
        Ok(())
    }

    /// Notes that the batch leaves out writes to lost pages. Their entries are outdated then, so the
    /// engine must not bring them back.
    fn outdate_lost(&mut self) {}
}

/// The maintenance of an engine that needs none.
pub(super) struct NoMaintenance;

impl Space for NoMaintenance {}
impl Scrub for NoMaintenance {}
impl BatchUpkeep for NoMaintenance {}

/// Shorthands for programs that drive an engine themselves.
impl dyn Backend + '_ {
    /// Calls [`Space::start_vacuum`].
    pub fn start_vacuum(&self, extent: VacuumExtent) {
        self.space().start_vacuum(extent);
    }

    /// Calls [`Space::value_stats`].
    pub fn value_stats(&self) -> ValueStats {
        self.space().value_stats()
    }

    /// Returns the [snapshot for a scrub](Scrub::scrub_snapshot), or else an ordinary one.
    ///
    /// # Errors
    /// Returns the errors of [`Backend::snapshot`].
    pub fn scrub_snapshot(&self) -> Result<Arc<dyn Snapshot>> {
        let own = self.scrub().scrub_snapshot()?;
        own.map_or_else(|| self.snapshot(), Ok)
    }
}

impl dyn Batch + '_ {
    /// Calls [`BatchUpkeep::vacuum_step`].
    ///
    /// # Errors
    /// Those [of changes](Batch#errors-of-changes).
    pub fn vacuum_step(&mut self) -> Result<bool> {
        self.upkeep().vacuum_step()
    }
}

/// The reason why a checkpoint is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum CheckpointReason {
    /// The WAL is long, and larger than the pages that the checkpoint would rewrite.
    LongLog,
    /// The WAL has reached its size limit.
    FullLog,
    /// The checkpoint interval has elapsed.
    Time,
    /// A vacuum can only continue after a checkpoint.
    Vacuum,
    /// Background maintenance has dirtied many pages, which the size of the log does not reflect.
    UnloggedPages,
    /// Many replaced pages or emptied segments become free with a checkpoint.
    HeldPages,
    /// Dirty pages cause memory pressure in a store that is larger than the memory.
    DirtyPages,
    /// The storage engine requests a checkpoint without giving a reason.
    Engine,
    /// The next start would depend on bytes that may be damaged: a log record, a page of the free
    /// map, or a value that later writes have replaced.
    Damage,
}

/// The result of one scrub step.
#[derive(Debug, Default)]
pub struct ScrubStep {
    /// Bytes read.
    pub read_bytes: u64,
    /// Whether the scrub has reached the end of the store. The next call then starts a new pass.
    pub is_finished: bool,
    /// One error for each corruption or failed read that this scrub step found.
    pub damage: Vec<BackendError>,
}
