//! The progress of a pass over all trees. A garbage collection makes one to move values, and a vacuum
//! to move pages too. `write/vacuum.rs` takes its steps.

use std::sync::Arc;

use crate::btree::page::Bitmap;

/// The progress of a pass.
#[derive(Debug, Clone)]
pub(crate) struct VacuumPass {
    /// The target end of the file: pages at or after this page number are moved before it.
    pub(crate) cut: u64,
    /// For each value-log segment, whether this garbage collection moves its live values out.
    pub(crate) victims: Arc<[bool]>,
    /// The value-log segments whose checksums this pass has verified, which it does before moving their
    /// first value.
    pub(crate) verified: Bitmap,
    pub(crate) tree: usize,
    /// The key at which the vacuum resumes in the current tree.
    pub(crate) key: Vec<u8>,
}

impl VacuumPass {
    /// Starts a pass that empties the file from page `cut` on.
    pub(crate) fn new(cut: u64) -> Self {
        Self {
            cut,
            victims: Arc::default(),
            verified: Bitmap::default(),
            tree: 0,
            key: Vec::new(),
        }
    }

    /// Starts a pass that empties some segments.
    pub(crate) fn of_segments(victims: Arc<[bool]>) -> Self {
        Self {
            victims,
            ..Self::new(u64::MAX)
        }
    }

    pub(crate) fn is_gc(&self) -> bool {
        self.cut == u64::MAX
    }
}
