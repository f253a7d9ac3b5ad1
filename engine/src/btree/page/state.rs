//! The state of a store: the roots of all trees.

use crate::backend::{Applied, MAX_TREES, Sums};

/// The root of one tree.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Root {
    /// Page number of the root; 0 while the tree is empty.
    pub(crate) page: u64,
    /// Entries and bytes of the whole tree.
    pub(crate) sums: Sums,
}

/// The whole store at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct StoreState {
    /// The sequence number of this version of the store: the number of write batches committed so far.
    pub(crate) number: u64,
    /// The last log entry that is applied.
    pub(crate) applied: Applied,
    pub(crate) roots: [Root; MAX_TREES],
}
