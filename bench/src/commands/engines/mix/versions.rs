//! The expected version of each key, for threads that write the same keys without waiting for each other.
//!
//! Each batch takes a *ticket*: a sequence number that is also the version of its values. Before
//! the batch commits, it records the ticket in the state of each key that it writes. A read has
//! exactly one right answer, except in two cases:
//!
//! - The key's last batch had not ended when the snapshot was taken. Any intact value is right.
//! - The key's last batch overlapped with other batches that wrote the key. The engine chooses
//!   their order, so the value of any of them is right.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};

use parking_lot::Mutex;

use crate::workload::choice::KnownKeys;
use crate::workload::keys::KeySpace;

/// Number of keys whose states are allocated together.
const CHUNK_KEYS: usize = 1 << 16;
/// The bit in a key's state that says that its last write was a deletion.
const DELETED: u64 = 1 << 63;
/// The bits in a key's state that hold the batch number (ticket) of its last write. They are 0 if
/// the key had no write.
const TICKET: u64 = (1 << SLACK_SHIFT) - 1;
/// The bit offset of the *slack* in a key's state. The slack is the number of earlier batches that
/// may have overlapped with the key's last write and overwritten it.
const SLACK_SHIFT: u32 = 40;
const MAX_SLACK: u64 = (DELETED >> SLACK_SHIFT) - 1;

pub(super) struct Versions {
    pub(super) space: KeySpace,
    states: Vec<OnceLock<Box<[AtomicU64]>>>,
    /// One more than the highest key number whose insert has begun.
    end: AtomicU32,
    has_deletions: AtomicBool,
    tickets: Mutex<Tickets>,
}

#[derive(Default)]
struct Tickets {
    last: u64,
    /// The tickets of the batches that have not finished, each with the number of its first new
    /// key.
    open: BTreeMap<u64, u32>,
}

impl Tickets {
    /// Returns the batch number (ticket) below which all batches have finished.
    fn horizon(&self) -> u64 {
        self.open.keys().next().copied().unwrap_or(self.last + 1)
    }
}

/// A batch in flight. It counts as finished when the ticket is dropped.
pub(super) struct Ticket<'v> {
    versions: &'v Versions,
    number: u64,
    /// The numbers for the keys that the batch inserts.
    pub(super) new_keys: Range<u32>,
    /// The batch number (ticket) below which all batches had finished when this batch began.
    horizon: u64,
}

/// The key versions that reads may return from a snapshot, if the snapshot is taken after this
/// struct was created.
pub(super) struct Expected<'v> {
    versions: &'v Versions,
    /// The batch number (ticket) below which all batches are visible in the snapshot.
    horizon: u64,
    /// The key number below which all inserted keys are visible in the snapshot.
    acknowledged: u32,
}

impl Versions {
    /// Allocates the memory for the initial keys now, so that a later memory limit does not count
    /// it.
    pub(super) fn new(space: KeySpace) -> Self {
        let versions = Self {
            space,
            states: (0..=u32::MAX as usize / CHUNK_KEYS)
                .map(|_| OnceLock::new())
                .collect(),
            end: space.initial_keys.into(),
            has_deletions: false.into(),
            tickets: Mutex::default(),
        };
        (0..space.initial_keys).for_each(|key| versions.state(key).store(0, SeqCst));
        versions
    }

    fn state(&self, key: u32) -> &AtomicU64 {
        let new = || (0..CHUNK_KEYS).map(|_| AtomicU64::new(0)).collect();
        &self.states[key as usize / CHUNK_KEYS].get_or_init(new)[key as usize % CHUNK_KEYS]
    }

    pub(super) fn begin(&self, inserts: u32) -> Ticket<'_> {
        let tickets = &mut *self.tickets.lock();
        tickets.last += 1;
        let first = self.end.fetch_add(inserts, SeqCst);
        tickets.open.insert(tickets.last, first);
        Ticket {
            new_keys: first..first + inserts,
            versions: self,
            number: tickets.last,
            horizon: tickets.horizon(),
        }
    }

    pub(super) fn expected(&self) -> Expected<'_> {
        let tickets = self.tickets.lock();
        let first_open = tickets.open.values().next().copied();
        Expected {
            versions: self,
            horizon: tickets.horizon(),
            acknowledged: first_open.unwrap_or(self.end.load(SeqCst)),
        }
    }
}

impl Ticket<'_> {
    pub(super) fn version(&self) -> u32 {
        self.number as u32
    }

    /// Notes that the batch puts or deletes `key`.
    pub(super) fn note(&self, key: u32, is_deletion: bool) {
        let versions = self.versions;
        if is_deletion {
            versions.has_deletions.store(true, SeqCst);
        }
        let own = self.number | if is_deletion { DELETED } else { 0 };
        let next = |state: u64| match state & TICKET {
            last if last < self.horizon => own,
            last if last == self.number => own | state & !DELETED,
            last => {
                let newest = last.max(self.number);
                newest | MAX_SLACK.min(newest - self.horizon) << SLACK_SHIFT
            }
        };
        let state = versions.state(key);
        let mut old = state.load(SeqCst);
        while let Err(newer) = state.compare_exchange(old, next(old), SeqCst, SeqCst) {
            old = newer;
        }
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        self.versions.tickets.lock().open.remove(&self.number);
    }
}

impl Expected<'_> {
    /// Returns whether a read of `key` may return `version`. `None` stands for an absent key.
    pub(super) fn allows(&self, key: u32, version: Option<u32>) -> bool {
        let state = self.versions.state(key).load(SeqCst);
        let is_initial = key < self.space().initial_keys;
        let slack = match state >> SLACK_SHIFT & MAX_SLACK {
            slack @ ..MAX_SLACK if state & TICKET < self.horizon => slack as u32,
            _ => u32::MAX,
        };
        if slack > 0 {
            let may_be_absent =
                key >= self.acknowledged || self.versions.has_deletions.load(SeqCst);
            return version.map_or(may_be_absent, |it| (state as u32).wrapping_sub(it) <= slack);
        }
        let exists = state & DELETED == 0 && (is_initial || state != 0);
        version == exists.then_some(state as u32)
    }
}

impl KnownKeys for Expected<'_> {
    fn space(&self) -> &KeySpace {
        &self.versions.space
    }

    fn end(&self) -> u32 {
        self.versions.end.load(SeqCst)
    }

    fn acknowledged_end(&self) -> u32 {
        self.acknowledged
    }

    fn has(&self, key: u32) -> bool {
        key < self.acknowledged
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_read_check_allows_several_versions_of_a_key_only_if_write_batches_overlap() {
        let versions = Versions::new(KeySpace::usual(1));
        let allowed = |expected: Expected<'_>| {
            Vec::from_iter((0..5).filter(|it| expected.allows(0, Some(*it))))
        };
        let early = versions.expected();
        versions.begin(0).note(0, false);
        assert_eq!(allowed(versions.expected()), [1]);
        assert!(early.allows(0, Some(0)) && !early.allows(0, None));
        let slow = versions.begin(0);
        versions.begin(0).note(0, false);
        slow.note(0, false);
        drop(slow);
        assert_eq!(allowed(versions.expected()), [2, 3]);
        versions.begin(0).note(0, false);
        assert_eq!(allowed(versions.expected()), [4]);
        versions.begin(0).note(0, true);
        assert!(versions.expected().allows(0, None) && allowed(versions.expected()).is_empty());
    }
}
