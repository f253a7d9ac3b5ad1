//! Works around the damaged pages of a tree.

use std::collections::BTreeSet;
use std::ops::{Bound, ControlFlow, RangeBounds};

use super::LayeredStore;
use crate::backend::{Bounds, Direction, KeySpan, Listed, Read, Result, TreeId};

/// Returns the possible keys of each damaged page of `tree`, in order. Reads all its leaves.
pub(crate) fn lost_spans(backend: &LayeredStore, tree: TreeId) -> Result<Vec<KeySpan>> {
    let mut spans = Vec::new();
    backend.list_keys(tree, &mut |listed| {
        if let Listed::Lost(span) = listed {
            spans.push(span.clone());
        }
        ControlFlow::Continue(())
    })?;
    Ok(spans)
}

/// Returns the keys within `bounds` in an open `batch` of `backend`, except for those of damaged
/// pages. Reads all leaves of `tree`.
pub(crate) fn keys_around(
    backend: &LayeredStore,
    batch: &(impl Read + ?Sized),
    tree: TreeId,
    bounds: Bounds<'_>,
) -> Result<Vec<Vec<u8>>> {
    let mut keys = BTreeSet::new();
    // A scan stops at a damaged page or value, and a listing lacks the keys of the batch.
    let mut starts = vec![bounds.0.map(<[u8]>::to_vec)];
    let is_within = |key: &[u8]| RangeBounds::<[u8]>::contains(&bounds, key);
    backend.list_keys(tree, &mut |listed| {
        match listed {
            Listed::Key(key) => keys.extend(is_within(key).then(|| key.to_vec())),
            Listed::Lost(span) => {
                let end = span.end.clone().filter(|end| is_within(end));
                starts.extend(end.map(Bound::Included));
            }
        }
        ControlFlow::Continue(())
    })?;
    for start in &starts {
        let rest = (start.as_ref().map(Vec::as_slice), bounds.1);
        let scanned = batch.peek_scan(tree, rest, Direction::Forward, &mut |key, _| {
            keys.insert(key.to_vec());
            ControlFlow::Continue(())
        });
        scanned.or_else(|error| error.is_damage().then_some(()).ok_or(error))?;
    }
    Ok(keys.into_iter().collect())
}
