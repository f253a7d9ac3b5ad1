//! The state of a store: the roots of all trees.

use super::numbers::{PageNumber, StateNumber};
use crate::backend::{Applied, MAX_TREES, Sums};

/// The root of one tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Root {
    /// The root page, or `None` while the tree is empty.
    pub(crate) page: Option<PageNumber>,
    /// Entries and bytes of the whole tree.
    pub(crate) sums: Sums,
}

/// The whole store at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct StoreState {
    pub(crate) number: StateNumber,
    /// The last log entry that is applied.
    pub(crate) applied: Applied,
    pub(crate) roots: [Root; MAX_TREES],
    /// By how many bytes the sums of the roots exceed the stored bytes. `None` only if no cell has
    /// ever had a [`Count`](super::Count).
    pub(crate) saved_bytes: Option<i64>,
    /// Whether the values or pages below a discarded page are still allocated.
    pub(crate) has_leaks: bool,
    /// Whether a write to a damaged leaf was left out.
    pub(crate) has_outdated_leaves: bool,
    /// Whether the trees may have pages of format versions 2 to 4.
    pub(crate) has_old_pages: bool,
}
