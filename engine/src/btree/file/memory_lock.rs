//! Keeps the pages of a store in memory, on hosts that would evict them.
//!
//! The lock is on a second map of the file, which nothing reads or writes. The store's own map must
//! stay unlocked, because a checkpoint unmaps pages before it writes them back. Background
//! maintenance extends the lock as the file grows, so the writer never waits for it.

use std::sync::Mutex;

use super::page_file::PageFile;
use crate::btree::page::PAGE_BYTES;
use crate::disk::Map;
use crate::sync::lock;

/// Bytes of the store's file that are read ahead together and then locked into memory (`mlock`).
const STEP_BYTES: usize = 1 << 20;
/// Maximum bytes locked into memory per call. Later calls lock the rest, so that neither startup
/// nor a checkpoint waits until a large store has been read.
const TURN_BYTES: usize = 256 << 20;

/// A second mapping of the file, if there is one, and the number of its bytes that are locked in
/// memory.
#[derive(Debug, Default)]
pub(crate) struct MemoryLock(Mutex<Option<(Map, usize)>>);

impl MemoryLock {
    /// Begins to read the file into memory and to lock it.
    pub(crate) fn begin(&self, page_file: &PageFile) {
        let map = page_file.map_again();
        let map =
            map.inspect_err(|error| tracing::warn!("cannot lock the store in memory: {error}"));
        *lock(&self.0) = map.ok().map(|map| (map, 0));
        self.follow(page_file);
    }

    /// Locks further pages of the file into memory, at most `TURN_BYTES` per call. If the system
    /// refuses, logs a warning and unlocks all pages.
    pub(crate) fn follow(&self, page_file: &PageFile) {
        let mut state = lock(&self.0);
        let Some((map, locked)) = &mut *state else {
            return;
        };
        let end = page_file.end() as usize * PAGE_BYTES;
        if end > map.reserved_bytes() {
            drop(state);
            return self.begin(page_file);
        }
        let until = end.min(*locked + TURN_BYTES);
        let refusal = (*locked..until).step_by(STEP_BYTES).find_map(|offset| {
            let length = STEP_BYTES.min(until - offset);
            map.will_need(offset, length);
            map.lock(offset, length).err()
        });
        *locked = until;
        if let Some(error) = refusal {
            tracing::warn!(
                "{}: cannot lock {} MiB in memory, continuing without the lock: {error}; raise the \
                 limit of the process (`ulimit -l`, or LimitMEMLOCK of systemd) and restart it",
                page_file.path().display(),
                end.div_ceil(1 << 20)
            );
            *state = None;
        }
    }
}
