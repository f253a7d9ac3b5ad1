//! Truncation of the store's file, with which a vacuum gives space back.
//!
//! While the file is truncated, the first write to any page waits: ext4 holds the map's lock until
//! the disk has discarded the space. So nodes and embedded databases truncate in steps ([`step`]).
//! For all other callers, a checkpoint truncates the file at once.
//!
//! Invariants:
//! - Only free pages are cut off. The durable state does not reach them, so the new length need not
//!   be durable, and the truncation can be abandoned after any step. Each step checks this for
//!   itself.
//! - A step never runs during a checkpoint or after a failed one. The file may refer to pages that
//!   a failed checkpoint has released.

use super::sweep;
use crate::backend::Result;
use crate::btree::page::PAGE_BYTES;
use crate::btree::store::TreeStore;

/// Resumes the vacuum after a checkpoint. The caller holds the checkpoint lock.
pub(crate) fn after_checkpoint(store: &TreeStore) -> Result<()> {
    sweep::sync(store)?;
    let is_stepwise = {
        let mut space = store.space();
        space.checkpointed();
        space.is_cut_in_steps()
    };
    while !is_stepwise && cut(store, u64::MAX)? {}
    Ok(())
}

/// Truncates the file by up to `max_bytes`. Returns false if there was nothing to cut off.
pub(crate) fn step(store: &TreeStore, max_bytes: u64) -> Result<bool> {
    if !store.space().cut_in_steps() {
        return Ok(false);
    }
    let _last = store.last_checkpoint();
    store.check_writable()?;
    cut(store, (max_bytes / PAGE_BYTES as u64).max(1))
}

fn cut(store: &TreeStore, pages: u64) -> Result<bool> {
    // Releases the allocator's lock before the truncation, because batches need it to allocate
    // pages.
    let cut = store.space().cut(store.page_file(), pages);
    let Some(cut) = cut.map_err(|error| store.stop_writes(error))? else {
        return Ok(false);
    };
    let finished = cut.finish();
    finished.map_err(|error| store.stop_writes_unless_full(error))?;
    Ok(true)
}
