//! The payload of a branch's cell: one child.
//!
//! It has the child's page number (u64, the top bit set if leaves below may refer to values outside them), then
//! the number of entries below the child and their bytes (u64 each).

use super::header::{BODY_BYTES, MAX_KEY_BYTES, SLOT_BYTES, TreePage};
use super::numbers::PageNumber;
use super::slotted::joined;
use crate::backend::{KeySpan, Sums};

pub(crate) const CHILD_BYTES: usize = 24;

const OVERFLOW_BIT: u64 = 1 << 63;

// A branch must have room for three children, of which the first has no key.
const _: () = assert!(3 * (SLOT_BYTES + 2 + CHILD_BYTES) + 2 * MAX_KEY_BYTES <= BODY_BYTES);

/// A branch's entry for one child: its page number, its entry and byte counts, and its overflow
/// flag.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Child {
    pub(crate) page: PageNumber,
    pub(crate) has_overflow: bool,
    pub(crate) sums: Sums,
}

/// A change of the entry and byte counts of a subtree.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Delta {
    pub(crate) entries: i64,
    pub(crate) bytes: i64,
}

impl Delta {
    pub(crate) fn added(sums: Sums) -> Self {
        Self {
            entries: sums.entries as i64,
            bytes: sums.bytes as i64,
        }
    }

    pub(crate) fn removed(sums: Sums) -> Self {
        Self::between(sums, Sums::default())
    }

    pub(crate) fn between(before: Sums, after: Sums) -> Self {
        Self::added(minus(after, before))
    }

    /// Returns `sums` with this change.
    pub(crate) fn applied_to(self, sums: Sums) -> Sums {
        Sums {
            entries: sums.entries.wrapping_add_signed(self.entries),
            bytes: sums.bytes.wrapping_add_signed(self.bytes),
        }
    }
}

pub(crate) fn plus(left: Sums, right: Sums) -> Sums {
    Sums {
        entries: left.entries.wrapping_add(right.entries),
        bytes: left.bytes.wrapping_add(right.bytes),
    }
}

pub(crate) fn minus(left: Sums, right: Sums) -> Sums {
    Sums {
        entries: left.entries.wrapping_sub(right.entries),
        bytes: left.bytes.wrapping_sub(right.bytes),
    }
}

impl Child {
    pub(crate) fn encode(self) -> [u8; CHILD_BYTES] {
        let mut bytes = [0; CHILD_BYTES];
        let page = self.page.0 | if self.has_overflow { OVERFLOW_BIT } else { 0 };
        bytes[..8].copy_from_slice(&page.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.sums.entries.to_le_bytes());
        bytes[16..].copy_from_slice(&self.sums.bytes.to_le_bytes());
        bytes
    }
}

impl KeySpan {
    /// Returns the possible keys of a child of `branch`, whose own possible keys are these.
    pub(crate) fn of_child(&self, branch: &TreePage, index: usize) -> Self {
        let has_key = |index| (1..branch.count()).contains(&index);
        let key = |index| has_key(index).then(|| joined(branch.key_parts(index)));
        Self {
            start: key(index).unwrap_or_else(|| self.start.clone()),
            end: key(index + 1).or_else(|| self.end.clone()),
        }
    }
}

impl TreePage {
    pub(crate) fn child_page(&self, index: usize) -> PageNumber {
        PageNumber(self.u64_at(self.payload_range(index).start) & !OVERFLOW_BIT)
    }

    pub(crate) fn child(&self, index: usize) -> Child {
        let at = self.payload_range(index).start;
        let page = self.u64_at(at);
        Child {
            page: PageNumber(page & !OVERFLOW_BIT),
            has_overflow: page & OVERFLOW_BIT != 0,
            sums: Sums {
                entries: self.u64_at(at + 8),
                bytes: self.u64_at(at + 16),
            },
        }
    }

    /// Returns the entry that a parent branch stores for this page, whose number is `page`.
    pub(crate) fn as_child(&self, page: PageNumber) -> Child {
        Child {
            page,
            has_overflow: self.has_overflow(),
            sums: self.own_sums(),
        }
    }

    pub(crate) fn set_child(&mut self, index: usize, child: Child) {
        self.payload_mut(index).copy_from_slice(&child.encode());
        if child.has_overflow {
            self.set_has_overflow();
        }
    }

    /// Changes a child's page number and keeps its entry and byte counts and its flag.
    pub(crate) fn set_child_page(&mut self, index: usize, page: PageNumber) {
        let at = self.payload_range(index).start;
        let flag = self.u64_at(at) & OVERFLOW_BIT;
        self.set_u64(at, page.0 | flag);
    }

    pub(crate) fn set_child_overflow(&mut self, index: usize) {
        let at = self.payload_range(index).start;
        let page = self.u64_at(at);
        self.set_u64(at, page | OVERFLOW_BIT);
        self.set_has_overflow();
    }

    pub(crate) fn add_child_sums(&mut self, index: usize, delta: Delta) {
        let at = self.payload_range(index).start;
        let entries = self.u64_at(at + 8).wrapping_add_signed(delta.entries);
        let bytes = self.u64_at(at + 16).wrapping_add_signed(delta.bytes);
        self.set_u64(at + 8, entries);
        self.set_u64(at + 16, bytes);
    }

    /// Sets the overflow flag of a branch if one of its children has it.
    pub(crate) fn note_overflow_below(&mut self) {
        if self.is_branch() && (0..self.count()).any(|index| self.child(index).has_overflow) {
            self.set_has_overflow();
        }
    }

    /// Returns the entry and byte counts over a range of a branch's children.
    pub(crate) fn branch_sums(&self, range: std::ops::Range<usize>) -> Sums {
        range.fold(Sums::default(), |sums, index| {
            plus(sums, self.child(index).sums)
        })
    }

    /// Returns the entry and byte counts over all entries in and below this page.
    pub(crate) fn own_sums(&self) -> Sums {
        let all = 0..self.count();
        if self.is_branch() {
            self.branch_sums(all)
        } else {
            self.leaf_sums(all)
        }
    }
}
