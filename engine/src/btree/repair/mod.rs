//! Computes the content of a damaged page from the rest of the last durable checkpoint.
//!
//! | damaged page | source |
//! |---|---|
//! | one that is kept twice | its [copy](copies) in the checkpoint |
//! | a branch with one flipped bit | the checksum [names the bit](flipped_bit), and the children confirm it |
//! | any other branch | the [orphans]: pages that are in use, and that no root reaches |
//! | a leaf with one flipped bit, in a read-only store | the checksum names the bit, and those of the entries confirm it |
//!
//! The caller writes the result over the damaged page. So the repair needs no free space and no
//! batch, all snapshots gain from it, and a crash leaves the page no worse than it was.
//!
//! Invariants:
//! - A repaired page has exactly the entry and byte counts that its parent names.
//! - The pages of the checkpoint are not reused during a repair, because the next checkpoint
//!   waits for the same lock before it frees them.

pub(super) mod copies;
mod flipped_bit;
mod orphans;
mod separators;
mod survey;

use std::sync::Arc;

use rustc_hash::FxHashSet;

use self::survey::Survey;
use super::page::{ChunkWords, PageNumber, StoreState};
use super::value_log::Segment;
use crate::backend::TreeId;
use crate::disk::File;

/// The parts of the last durable checkpoint that a repair needs.
#[derive(Debug, Default)]
pub(crate) struct Checkpointed {
    pub(crate) state: StoreState,
    /// The pages that the state uses. Empty while the free map is unknown.
    pub(crate) live: Vec<Arc<ChunkWords>>,
    pub(crate) segments: Arc<[Segment]>,
    pub(crate) copies: Arc<[u64]>,
}

/// The content of a repaired page or run.
pub(crate) struct Repaired {
    pub(crate) bytes: Vec<u8>,
    /// Whether it is a branch that may have other separators than before.
    pub(crate) has_new_separators: bool,
}

/// Repairs the pages of one store.
#[derive(Debug, Default)]
pub(crate) struct Repairer {
    checkpointed: Checkpointed,
    /// The tree whose pages each checkpoint copies.
    pub(crate) kept_twice: Option<TreeId>,
    /// Another tree, and the key before which each checkpoint copies its leaves.
    pub(crate) first_kept_twice: Option<(TreeId, &'static [u8])>,
    /// Whether a flipped bit is corrected in any leaf. That is for a rescue, whose file stays as it is.
    /// It must be off once a write to a damaged leaf was left out.
    pub(crate) corrects_leaves: bool,
    /// The pages that a repair may help, once the trees were walked. Repeated reads of a damaged leaf
    /// therefore cost no further walk.
    worth_a_try: Option<FxHashSet<PageNumber>>,
}

impl Repairer {
    pub(crate) fn follow(&mut self, checkpointed: Checkpointed) {
        self.checkpointed = checkpointed;
        self.worth_a_try = None;
    }

    pub(crate) fn has_copy(&self, number: PageNumber) -> bool {
        copies::find(&self.checkpointed.copies, number).is_some()
    }

    /// Returns the right content of page `number`, or `None` if that cannot be known.
    pub(crate) fn repair(&mut self, file: &dyn File, number: PageNumber) -> Option<Repaired> {
        let same = |bytes| Repaired {
            bytes,
            has_new_separators: false,
        };
        if let Some(bytes) = copies::find(&self.checkpointed.copies, number) {
            return Some(same(bytes));
        }
        if self.corrects_leaves
            && let Some(leaf) = flipped_bit::corrected_leaf(file, number)
            && leaf.birth() <= self.checkpointed.state.number
        {
            return Some(same(leaf.sealed_bytes()));
        }
        if (self.worth_a_try.as_ref()).is_some_and(|pages| !pages.contains(&number)) {
            return None;
        }
        let survey = Survey::of(file, &self.checkpointed, self.kept_twice);
        let worth_a_try = self.worth_a_try.get_or_insert_with(|| survey.inspected());
        let repaired = survey.readable(number).map(same).or_else(|| {
            Some(Repaired {
                bytes: orphans::rebuild(&survey, number)?,
                has_new_separators: true,
            })
        });
        if repaired.is_none() {
            worth_a_try.remove(&number);
        }
        repaired
    }
}
