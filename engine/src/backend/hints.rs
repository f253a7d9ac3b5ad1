//! The hints that an engine gets. It may ignore each of them.

use std::sync::Arc;

use super::types::{Headers, TreeId};

/// The argument of [`Backend::hint`](super::Backend::hint).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum StoreHint {
    /// The store is about to be closed. From now on, a long checkpoint may give up, and return the log
    /// position of the previous checkpoint.
    Closing,
    /// Read the store into memory, and keep the kernel from evicting it while it is open. For a large
    /// store, checkpoints and [truncation](super::Space::truncate_step) may do most of the work.
    LockInMemory,
    /// This many writes of random keys follow at once, as in crash recovery. If they will touch most
    /// of the store, the engine may read it in larger pieces. The hint holds until the next of its kind.
    RandomWrites(u64),
    /// The entries of this tree, which is small, should survive damage to any one page. This holds
    /// from the next checkpoint on, for values that were put with a [`Placement`].
    KeepTwice(TreeId),
    /// The same for the first entries of another tree.
    KeepFirstTwice {
        /// The tree of the entries.
        tree: TreeId,
        /// The key before which they end.
        until: &'static [u8],
    },
}

/// The argument of [`Batch::hint`](super::Batch::hint).
#[derive(Debug, Clone)]
#[non_exhaustive]
pub enum BatchHint<'h> {
    /// Load the leaves of some keys into the processor's cache.
    Prefetch {
        /// The tree of the keys.
        tree: TreeId,
        /// A few dozen keys that are needed next.
        keys: &'h [&'h [u8]],
    },
    /// Start reading the leaves of some keys from the disk.
    ReadAhead {
        /// The tree of the keys.
        tree: TreeId,
        /// Some hundred keys that are needed soon.
        keys: &'h [&'h [u8]],
        /// Whether values on pages of their own are needed too.
        whole: bool,
    },
    /// For the rest of the batch, store the header of each value beside its key. An engine that
    /// follows this must count each value with the length that its header names.
    Headers(Arc<dyn Headers>),
}

/// The place for a value: see [`Batch::put_placed`](super::Batch::put_placed).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Placement {
    /// Beside its key, unless it is long, because scans read it whenever they pass the key.
    Near,
    /// On pages of its own, because it must survive damage to other values.
    Apart,
}
