//! The progress of a pass over all trees. A garbage collection runs a pass to move values, and a
//! vacuum runs passes to pack leaves and to move pages. `write/vacuum.rs` takes its steps.

use std::sync::Arc;

use crate::btree::page::{Bitmap, PageNumber};

/// The purpose of a vacuum or GC pass.
#[derive(Debug, Clone)]
pub(crate) enum Goal {
    /// Moves the live values out of the segments that are marked here.
    EmptySegments(Arc<[bool]>),
    /// Rewrites the leaves and branches of older formats.
    Upgrade,
    /// Puts the entries of sparse leaves into fewer leaves.
    PackLeaves,
    /// Moves the tree pages and short runs from this page on into the holes before it, so that their
    /// groups can take value segments.
    GatherPages(PageNumber),
    /// Moves all pages and values from this page on, the *cut*, to free pages before it.
    EmptyEnd(PageNumber),
}

/// The progress of a vacuum or GC pass.
#[derive(Debug, Clone)]
pub(crate) struct VacuumPass {
    pub(crate) goal: Goal,
    /// The value-log segments that this pass has read, which it does before moving their first value.
    pub(crate) read_segments: Bitmap,
    pub(crate) tree: usize,
    /// The key at which the vacuum or GC pass resumes in the current tree.
    pub(crate) key: Vec<u8>,
    /// Number of leaves that the pass has upgraded, or saved by packing.
    pub(crate) gained_leaves: u64,
    /// Whether an upgrade has left entries without a checksum.
    pub(crate) has_left_entries: bool,
    /// Whether the pass has skipped a damaged page.
    pub(crate) has_met_damage: bool,
}

/// The reason why a step of a vacuum or GC pass has stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StepEnd {
    BudgetSpent,
    /// There is no free space to move the next page to.
    NoRoom,
    Complete,
}

impl VacuumPass {
    pub(crate) fn new(goal: Goal) -> Self {
        Self {
            goal,
            read_segments: Bitmap::default(),
            tree: 0,
            key: Vec::new(),
            gained_leaves: 0,
            has_left_entries: false,
            has_met_damage: false,
        }
    }

    pub(crate) fn is_gc(&self) -> bool {
        matches!(self.goal, Goal::EmptySegments(_))
    }

    /// Returns whether this pass moves all values out of a segment.
    pub(crate) fn empties(&self, segment: usize) -> bool {
        matches!(&self.goal, Goal::EmptySegments(victims) if victims.get(segment) == Some(&true))
    }

    pub(crate) fn cut(&self) -> Option<PageNumber> {
        match self.goal {
            Goal::GatherPages(cut) | Goal::EmptyEnd(cut) => Some(cut),
            _ => None,
        }
    }
}
