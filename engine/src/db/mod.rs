//! Embedded databases: the storage engine for one process, without Raft.
//!
//! - [`Db`] is a key-value store with revisions, like a node's. A [`Watch`] waits for its changes.
//! - [`Kv`] is an ordered map without revisions. It has named tables, and a [`Transaction`]
//!   that reads its own writes.
//! - A [`WriteBatch`] holds changes that become durable and visible together.
//! - [`Keys`] are a range of keys: `a..b`, or a prefix.
//! - [`Options`] choose the storage engine and the limits.
//!
//! Both databases have a write-ahead log in front of a
//! [storage engine](crate::backend). A write returns when it is durable in the log. Checkpoints
//! make the store durable from time to time. A lone writer logs and applies its write on its own
//! thread, which needs 64 KiB of stack.
//!
//! ```
//! use varve_engine::db::{Db, Options, WriteBatch};
//! use varve_engine::types::{KeyRange, RangeRequest};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let directory = tempfile::tempdir()?;
//! # let path = directory.path().join("store");
//! let db = Db::open(&path, Options::default())?;
//!
//! // Durable when the call returns. Threads that write at the same time share a sync.
//! let first = db.put(b"name", b"varve")?;
//! db.put(b"name", b"Varve")?;
//!
//! // A batch needs one write and one sync, and becomes visible as a whole.
//! let mut batch = WriteBatch::new();
//! for number in 0..1000 {
//!     batch.put(format!("key/{number:04}"), "value")?;
//! }
//! db.write(&batch)?;
//!
//! // Every revision can be read until it is compacted.
//! assert_eq!(db.get(b"name")?.unwrap().value, b"Varve");
//! assert_eq!(db.get_at(b"name", first)?.unwrap().value, b"varve");
//! let range = db.range(&RangeRequest {
//!     key: b"key/",
//!     range_end: &KeyRange::prefix_end(b"key/"),
//!     limit: 10,
//!     ..RangeRequest::default()
//! })?;
//! assert_eq!((range.kvs.len(), range.count), (10, 1000));
//! for entry in db.iter("key/0990".., 0).take(5) {
//!     assert!(entry?.key.starts_with(b"key/099"));
//! }
//! db.compact(db.revision())?;
//! assert!(db.get_at(b"name", first).is_err());
//! db.close()?;
//!
//! let db = Db::open(&path, Options::default())?;
//! assert_eq!(db.get(b"name")?.unwrap().version, 2);
//! # Ok(())
//! # }
//! ```
//!
//! [`Options::engine`] selects another engine than the B+tree.
//!
//! # A full disk
//! A batch waits while the log or the store has no room for it, and later batches wait behind it.
//! Deletions and compactions may use reserved space. If one of them has found no room for 10 s, or is
//! held up by a batch that has found none, that batch fails with [`DbError::DiskFull`].
//!
//! The reserve suffices for about 100 scattered deletions at a time, or fewer in a small store.
//! So free space with ranges or with short batches of deletions. If the process is killed while a logged
//! batch waits, the next open must apply it, and fails until there is room. A read-only open works.
//!
//! # Bulk loading
//! [`Kv::load_sorted`] fills a map with sorted data. It writes each byte once, into full pages,
//! and does not log.
//!
//! A [`Db`] has a revision for each change, so it is loaded with normal batches. For the best
//! speed, call [`Db::submit`] with a few thousand ascending keys each, and keep several batches
//! in flight.
//!
//! ```
//! use varve_engine::db::{Kv, Options};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let directory = tempfile::tempdir()?;
//! let map = Kv::open(directory.path().join("map"), Options::default())?;
//! let sorted = (0..1000_u32).map(|number| (number.to_be_bytes(), "value"));
//! assert_eq!(map.load_sorted(sorted)?, 1000);
//! assert_eq!(map.get(&7_u32.to_be_bytes())?.unwrap(), b"value");
//! # Ok(())
//! # }
//! ```
//!
//! # Invariants
//! 1. Batches are applied in the order of the log, and only after they are durable in it. So
//!    readers never see a change that a crash could undo, except after
//!    [`Transaction::commit_unsynced`].
//! 2. The store contains the lsn of the last applied batch. The log is released only up to the last
//!    batch that the last checkpoint contains, and keeps that batch itself. So the next open can
//!    check that log and store belong together.
//! 3. [`Options::max_log_bytes`] bounds the log, and [`Options::max_in_flight_bytes`] the
//!    batches in flight. Writers wait at either limit.
//! 4. After an error of log or store, all writes fail with [`DbError::Stopped`], and reads
//!    continue. The next open recovers every acknowledged write.
//! 5. A batch that hits a damaged page, or makes way on a full disk, fails without affecting other batches.
//!    If it is in the log, its writer gets the error only after a checkpoint has advanced past it.
//!    So no later open applies it.
//!    [`Db::rescue`] and [`Kv::rescue`] copy the readable keys of a damaged store.
//! 6. The directory stays locked until the database and the last of its readers are dropped.
//! 7. A write that bypasses the log, which is a load or a large transaction, takes effect after all
//!    batches that were submitted before it.

mod applier;
mod backup;
mod batch;
mod batch_store;
mod direct;
mod directory;
mod entries;
mod error;
mod gate;
mod identity;
#[cfg(feature = "revisions")]
mod iter;
mod keys;
mod kv;
mod load;
mod open_store;
mod options;
mod pending;
mod recovery;
mod rescue;
#[cfg(feature = "revisions")]
mod revisioned;
mod second_pass;
mod settings;
mod space_wait;
mod table;
mod tag;
mod transaction;
mod turn;
mod unsynced;
mod upkeep;
#[cfg(feature = "revisions")]
mod watch;

pub use batch::WriteBatch;
pub use entries::Entries;
pub use error::{DbError, Result};
#[cfg(feature = "revisions")]
pub use iter::Iter;
pub use keys::Keys;
pub use kv::{Kv, KvSnapshot};
pub use options::Options;
pub use pending::Pending;
#[cfg(feature = "revisions")]
pub use revisioned::{Db, Written};
#[doc(hidden)]
pub use settings::split_engine;
pub use transaction::{Table, Transaction};
#[cfg(feature = "revisions")]
pub use watch::Watch;

// The types of hidden modules that the methods and options above take or return.
#[doc(inline)]
pub use crate::btree::Options as BtreeOptions;
#[doc(inline)]
pub use crate::layered::Loss;
#[cfg(feature = "revisions")]
#[doc(inline)]
pub use crate::mvcc::{CommandResponse, Limits, MvccError, MvccReport, View};
#[doc(inline)]
pub use crate::wal::{Histogram, WalConfig, WalError, WalStats};
