//! Keeps a store in use after damage, if no other member can heal it.
//!
//! | damaged page of | result |
//! |---|---|
//! | META, the pieces of deletions | the engine has a second copy |
//! | DEAD, LEASED | its entries are [derived again](mend) from UNDO_LOG and LATEST |
//! | TIMES | its revisions get an unknown time |
//! | UNDO_LOG | [`LOST`] entries take its place, so new changes and compaction get past it |
//! | LATEST, LEASES | it stays. Reads of its entries fail, and so do commands that need them |
//!
//! Commands that cannot be refused take a [detour], and a deferred deletion gives up its stuck
//! [pieces]. A [rescue] copies all readable keys.
//!
//! Invariants:
//! - A read that needs a lost entry fails. It never returns an older version, or "not found".
//! - No snapshot or backup holds a [`LOST`] entry.
//! - A member of a cluster uses nothing of this, because it would differ from the others.

mod detour;
mod guesses;
mod marks;
mod mend;
mod pieces;
mod rescue;

use std::ops::ControlFlow;

use super::entries::{decode, has_metadata, peek_scan, whole_unless};
use super::error::{MvccError, Result};
use super::hash::known_hash;
use super::layers::StoredSnapshot;
use super::state::MvccState;
use super::view::View;
use super::{LATEST, UNDO_LOG, long_keys};
use crate::backend::{ALL_KEYS, Direction, TreeId};
use crate::layered::LayeredStore;

pub use self::detour::{Detour, Failures};
pub(super) use self::guesses::Guesses;
pub(super) use self::marks::{check_unmarked, has_marks, report_marks};

/// The value of an entry of LATEST or UNDO_LOG whose content is unknown. It decodes as neither a
/// record nor a change.
pub(super) const LOST: &[u8] = b"";

/// Fails if this entry of a revisioned store is lost.
pub(crate) fn check_not_lost(tree: TreeId, key: &[u8], value: &[u8]) -> Result<()> {
    if value == LOST && matches!(tree, LATEST | UNDO_LOG) {
        return Err(MvccError::damaged(tree, key, "lost to earlier damage"));
    }
    Ok(())
}

/// Turns an error that means damage into `None`.
pub(super) fn unless_damaged<T, E: Into<MvccError>>(
    result: std::result::Result<T, E>,
) -> Result<Option<T>> {
    match result.map_err(Into::into) {
        Err(error) if error.is_damage() => Ok(None),
        result => result.map(Some),
    }
}

/// Returns whether the page of the long keys is damaged, but had no live key: the other keys add up
/// to the state hash. Reads all records if that page is damaged.
pub(super) fn is_trie_vacant(backend: &LayeredStore, state: MvccState) -> Result<bool> {
    let stored = backend.snapshot()?;
    if !long_keys::is_damaged(&*stored)? {
        return Ok(false);
    }
    let view = View::new(StoredSnapshot::bare(stored), state);
    let read = view.read();
    let mut hash = 0_u128;
    let scanned = peek_scan(
        read,
        LATEST,
        ALL_KEYS,
        Direction::Forward,
        &mut |key, found| {
            let found = whole_unless(read, LATEST, key, found, has_metadata)?;
            hash = hash.wrapping_add(known_hash(key, &decode(LATEST, key, &found.bytes)?));
            Ok(ControlFlow::Continue(()))
        },
    );
    Ok(unless_damaged(scanned)?.is_some() && hash == state.hash)
}
