//! The revisioned key-value store.
//!
//! [`Store`] has the single writer. It applies commands in a [`WriteTxn`] and publishes a
//! [`View`] of the new state, which any number of readers use. [`SnapshotSource`] and
//! [`SnapshotSink`] copy a view to another member.
//!
//! Every transaction that writes gets the next *main* revision. The changes within it are
//! numbered by *sub*, from 0. Seven trees hold everything:
//!
//! | tree | key | value |
//! |---|---|---|
//! | [`META`] | a short name | the store's own state, and records of the layers above |
//! | [`LATEST`] | user key | the live record, with its value |
//! | `DEAD` | user key | the tombstone of a deleted key, until it is compacted |
//! | [`UNDO_LOG`] | revision | the change: its key, hash and size of the store after it, and the record it replaced |
//! | `LEASES`, `LEASED` | | leases and their keys |
//! | `TIMES` | revision | the time at which it was written |
//!
//! Invariants:
//! - A user key is in at most one of LATEST and DEAD.
//! - The record of a key names the revision of its last change. UNDO_LOG holds that change as
//!   long as its main revision is not below the compacted one.
//! - Every value is stored once. While it is the newest, it is in LATEST. Afterwards it is
//!   in the UNDO_LOG entry of the change that replaced it.
//! - The state hash is the sum of the hashes of all records in LATEST.
//! - The effect and the reply of a command depend only on the commands before it. They never depend
//!   on stored lengths, or on the progress of maintenance (`tests/mvcc/agreement.rs`).
//!
//! A large deletion takes effect at once, but its entries are written later. Until then the store
//! reads its trees through a mask, and the invariants hold for the masked trees.
//!
//! A compaction takes effect at once for readers. The history below it is removed later, in
//! small steps, so members may store different amounts of it but answer alike. A member keeps
//! history as long as one of its readers needs it ([`Store::keep_from`]).

mod budget;
mod check;
mod checksum;
mod compaction;
mod damage;
mod deletion;
mod entries;
mod entry_rules;
mod error;
mod events;
mod hash;
mod headers;
mod history;
mod import;
mod keys;
mod layers;
mod lease;
mod long_keys;
mod node;
mod options;
mod quota;
mod range;
mod reader;
mod record;
mod reply;
mod snapshot;
mod space;
mod state;
mod store;
#[cfg(test)]
mod tests;
mod times;
mod txn;
mod upgrade;
mod usage;
mod validate;
mod verified;
mod versions;
mod view;
mod write;

use crate::backend::TreeId;

pub use crate::layered::Loss;
pub use check::MvccReport;
pub use checksum::entry_checksum;
pub(crate) use damage::check_not_lost;
pub use damage::{Detour, Failures};
pub use deletion::{DeletionLimits, announcement};
pub use error::{MvccError, Result};
pub use events::{EventBatch, LiveEvents};
pub use keys::Revision;
pub use lease::LeaseChange;
pub use options::{
    BatchOptions, CommandLimits, CompactBudget, EventLimits, EventsEnd, Limits, RangeEnd,
    RangeLimits,
};
pub use range::RangeCursor;
pub use reader::{BorrowedView, Reader};
pub use reply::reply_bytes;
#[doc(hidden)]
#[cfg(all(feature = "codecs", feature = "simulation"))]
pub use snapshot::fuzz;
pub use snapshot::{
    EntryVisitor, IncrementSink, SnapshotCheck, SnapshotInfo, SnapshotPosition, SnapshotSink,
    SnapshotSource,
};
#[cfg(feature = "codecs")]
pub use snapshot::{SnapshotFact, SnapshotFileError, SnapshotFileReader, SnapshotFileWriter};
pub use space::{SpaceLine, SpaceQuery};
pub use store::{CommandResponse, Published, Reply, Store, WriteTxn};
pub use txn::CompressedValues;
pub use upgrade::is_outdated;
pub use usage::{always_grows, may_grow};
pub(crate) use validate::has_long_key;
pub(crate) use validate::validate_read_txn;
pub use validate::{MAX_KEY_BYTES, validate, validate_range};
pub use versions::KeyVersionVisitor;
pub use view::{LiveSums, View};
pub use write::OperationCounts;

/// The tree with the store's own state record, and the metadata of the layers above.
pub const META: TreeId = TreeId(0);
/// The tree with the newest version of each live key.
pub const LATEST: TreeId = TreeId(1);
/// The tree with the tombstones of keys whose deletion is not compacted yet.
pub(crate) const DEAD: TreeId = TreeId(2);
/// The tree with all changes by revision, each with the record that it replaced.
pub const UNDO_LOG: TreeId = TreeId(3);
/// The tree with the leases, by id.
pub(crate) const LEASES: TreeId = TreeId(4);
/// The tree that indexes the keys of each lease.
pub(crate) const LEASED: TreeId = TreeId(5);
/// The tree with the timestamps of revisions. It differs between members.
pub(crate) const TIMES: TreeId = TreeId(6);
