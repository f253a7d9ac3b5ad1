//! The second copy of a `Kv`'s compression tag. No value can be read without the tag, and its
//! first copy shares a page with entries of the named tables.

use crate::backend::{ALL_KEYS, Backend, Direction, Result, TreeId, first_key};
use crate::compression::compressed::Tag;

/// A tree that a `Kv` has no other use for. Its only key is the tag.
const TREE: TreeId = TreeId(1);

/// Returns the copy, if there is a readable one.
pub(super) fn read_copy(backend: &dyn Backend) -> Option<Tag> {
    let key = first_key(
        &*backend.snapshot().ok()?,
        TREE,
        ALL_KEYS,
        Direction::Forward,
    );
    key.ok()??.try_into().ok()
}

/// Stores the copy, unless it is there. On a full disk, that is left to the next open.
pub(super) fn keep_copy(backend: &dyn Backend, tag: Tag) -> Result<()> {
    if read_copy(backend) == Some(tag) {
        return Ok(());
    }
    let applied = backend.snapshot()?.applied();
    let mut batch = backend.begin()?;
    let stored = (batch.upkeep().discard_lost(TREE, &tag))
        .and_then(|()| batch.put(TREE, &tag, &[]))
        .and_then(|()| batch.publish(applied));
    match stored {
        Err(error) if error.is_no_space() => Ok(()),
        stored => stored,
    }
}
