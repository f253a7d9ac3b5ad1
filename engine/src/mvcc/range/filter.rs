//! The revisions that the keys of a range request must have.

use varve_types::RangeRequest;

use crate::mvcc::record::VersionRecord;

/// The lowest and the highest revision of a key's last change, and of its creation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::mvcc) struct Filter {
    pub(super) modified: (i64, i64),
    pub(super) created: (i64, i64),
}

impl Filter {
    /// The filter that each key passes.
    pub(in crate::mvcc) const NONE: Self = Self {
        modified: (i64::MIN, i64::MAX),
        created: (i64::MIN, i64::MAX),
    };

    /// Returns the filter of `request`, in which 0 means no bound.
    pub(super) fn of(request: &RangeRequest<'_>) -> Self {
        let or = |bound, none| if bound == 0 { none } else { bound };
        let bounds = |least, most| (or(least, i64::MIN), or(most, i64::MAX));
        Self {
            modified: bounds(request.min_mod_revision, request.max_mod_revision),
            created: bounds(request.min_create_revision, request.max_create_revision),
        }
    }

    /// Returns this filter without the versions that were written after `revision`.
    pub(in crate::mvcc) fn up_to(mut self, revision: i64) -> Self {
        self.modified.1 = self.modified.1.min(revision);
        self
    }

    #[inline]
    pub(in crate::mvcc) fn passes(&self, record: &VersionRecord<'_>) -> bool {
        let within = |revision, (least, most)| least <= revision && revision <= most;
        within(record.modified.main, self.modified) && within(record.create, self.created)
    }
}
