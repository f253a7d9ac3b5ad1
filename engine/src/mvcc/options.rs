//! Limits and options of the store's calls, and the types that report where a bounded read stopped.

use varve_types::{DEFAULT_MAX_TXN_OPS, MAX_REPLY_BYTES, MAX_TXN_KEYS, MAX_TXN_VALUE_BYTES};

use super::keys::Revision;

/// Limits that a node checks before it proposes a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of compares, and separately of operations, in a transaction
    /// (`--max-txn-ops`). The limit applies along each chain of nested transactions. It also
    /// applies to the compares or operations on key ranges, summed over all nested transactions
    /// that can run.
    pub max_txn_ops: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_txn_ops: DEFAULT_MAX_TXN_OPS,
        }
    }
}

/// Limits on how much a command may read and return. They are fixed, so that all members refuse the
/// same commands. Only tests lower them.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommandLimits {
    /// Maximum number of keys that a transaction's compares may visit. Its range reads have a separate budget
    /// of the same size. See [`MAX_TXN_KEYS`].
    pub keys: usize,
    /// Maximum bytes of values that a transaction's compares may read. Its range reads have a separate budget
    /// of the same size. See [`MAX_TXN_VALUE_BYTES`].
    pub value_bytes: usize,
    /// Maximum bytes of keys and values in the reply to one write. See [`MAX_REPLY_BYTES`].
    pub reply_bytes: usize,
}

impl Default for CommandLimits {
    fn default() -> Self {
        Self {
            keys: MAX_TXN_KEYS,
            value_bytes: MAX_TXN_VALUE_BYTES,
            reply_bytes: MAX_REPLY_BYTES,
        }
    }
}

/// Options of a batch of commands. They do not affect the state that members share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchOptions {
    /// Collect the events of the batch for live watchers.
    pub collect_events: bool,
    /// Maximum bytes of collected events. Above it they are dropped, and watchers read them from the store.
    pub max_event_bytes: usize,
    /// Maximum bytes of keys and values in a transaction's reply. A range read that reaches it is cut short,
    /// and sets `more` in its response.
    pub max_reply_bytes: usize,
    /// The time by this member's clock, in seconds since 1970. Without it, the time of the
    /// new revisions is not stored.
    pub time: Option<i64>,
}

impl Default for BatchOptions {
    fn default() -> Self {
        Self {
            collect_events: false,
            max_event_bytes: 8 << 20,
            max_reply_bytes: MAX_REPLY_BYTES,
            time: None,
        }
    }
}

/// Maximum number of entries that one step of compaction removes.
const MAX_STEP_ENTRIES: usize = 1 << 16;
/// Assumed size in bytes of a small history entry. Newly written bytes are divided by it to estimate how many
/// old entries compaction must remove to keep up.
const SHORT_ENTRY_BYTES: usize = 64;

/// How much history one step of compaction may read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CompactBudget {
    /// Maximum number of entries that a step of compaction removes.
    pub entries: usize,
    /// Bytes of history entries that one step of compaction processes before it stops.
    pub bytes: usize,
}

impl CompactBudget {
    pub(super) const NONE: Self = Self {
        entries: 0,
        bytes: 0,
    };

    /// The small budget with which a compaction step is retried on a full disk.
    pub(super) const MIN: Self = Self {
        entries: 16,
        bytes: 1 << 20,
    };

    pub(super) fn add_entry(&mut self, bytes: usize) {
        self.entries += 1;
        self.bytes += bytes;
    }

    /// Treats `self` as the amount of newly written history, and returns how many old entries
    /// compaction may have to remove to offset it. Old entries can be far shorter than new ones.
    fn displaced(self) -> usize {
        self.entries.max(self.bytes / SHORT_ENTRY_BYTES)
    }

    /// Returns whether the newly written history that `self` counts is so large that a compaction
    /// step must run now, while one step can still remove more than was added.
    pub(super) fn is_large(self) -> bool {
        self.displaced() >= MAX_STEP_ENTRIES / 4
    }

    /// Returns a budget that removes twice as much history as this one counts. The result is at
    /// least the default, and is capped so that a step does not delay commands for long.
    pub(super) fn doubled(self) -> Self {
        let usual = Self::default();
        Self {
            entries: (2 * self.displaced()).clamp(usual.entries, MAX_STEP_ENTRIES),
            bytes: (2 * self.bytes).clamp(usual.bytes, 1 << 28),
        }
    }
}

impl Default for CompactBudget {
    fn default() -> Self {
        Self {
            entries: 1000,
            bytes: 1 << 20,
        }
    }
}

/// Limits of a replay of events. It may stop within a revision, and always makes progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EventLimits {
    /// Maximum number of watch events that one call replays.
    pub events: usize,
    /// Bytes of encoded watch events after which one call stops replaying history.
    pub bytes: usize,
    /// Maximum number of history entries that one call reads, including those outside the watched key range.
    pub scanned: usize,
    /// Maximum number of history entries in a row that one call reads outside the watched key range.
    pub gap: usize,
}

impl Default for EventLimits {
    fn default() -> Self {
        Self {
            events: 1000,
            bytes: 1 << 20,
            scanned: 100_000,
            gap: usize::MAX,
        }
    }
}

/// The position at which a replay of watch events stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EventsEnd {
    /// The revision at which the replay of watch events resumes. All earlier matching events were replayed.
    pub next: Revision,
    /// Whether the replay of watch events has caught up with the newest revision in the snapshot that it
    /// reads.
    pub done: bool,
    /// Number of watch events that the call replayed.
    pub events: usize,
    /// Number of history entries that the call read.
    pub scanned: usize,
    /// Number of history entries outside the watched key range that the call read after its last event.
    pub gap: usize,
}

/// How much one step of a range may read ([`super::View::range_step`]). Every step reads at least
/// one entry, so the read always makes progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RangeLimits {
    /// Maximum number of keys or history entries that one step of a range read examines, including those that
    /// it does not return.
    pub scanned: usize,
    /// Bytes of keys and values that one step of a range read examines before it stops.
    pub bytes: usize,
}

impl Default for RangeLimits {
    fn default() -> Self {
        Self {
            scanned: 4000,
            bytes: 1 << 20,
        }
    }
}

/// The summary of a completed range read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RangeEnd {
    /// Whether matching keys were left out, because the request's limit was reached or the caller's callback
    /// stopped the read.
    pub more: bool,
    /// Number of keys in the range, regardless of the limit and the revision filters.
    pub count: i64,
}
