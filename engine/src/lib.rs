//! Varve's storage engine: a revisioned key-value store on a write-ahead log.
//!
//! To use it in a program of your own, start with [`Db`]. It keeps every revision of every
//! key until you compact them. [`Kv`] is a plain ordered map without revisions.
//! `examples/embedded.rs` shows the whole API.
//!
//! Each layer uses only those below it:
//!
//! | layer | main types | purpose |
//! |---|---|---|
//! | [`db`] | [`Db`], [`Kv`] | the embedded database: writes go to the log, then to the store |
//! | [`mvcc`] | [`Store`](mvcc::Store), [`View`](mvcc::View) | revisions, transactions, watch events, compaction, snapshots |
//! | [`pipeline`] | [`Task`](pipeline::Task), [`Applier`](pipeline::Applier) | the loops around log and store: log, apply, publish, checkpoint |
//! | [`backend`] | [`Backend`](backend::Backend) | the trait of storage engines, and the engines |
//! | [`btree`] | [`Btree`](btree::Btree) | the default engine: a copy-on-write B+tree in one file |
//! | [`wal`] | [`Wal`](wal::Wal), [`LogWriter`](wal::LogWriter) | the write-ahead log, with group commit |
//! | [`disk`] | [`Disk`](disk::Disk) | file I/O: io_uring, plain system calls, or a simulated disk |
//!
//! A Varve node uses the same layers, with Raft in place of [`db`]. This crate knows nothing
//! of Raft, of sockets, or of the time of day.
//!
//! `FORMAT.md` describes the files, and `ENGINES.md` how to write a storage engine.

pub mod backend;
pub mod btree;
pub mod db;
pub mod disk;
#[doc(hidden)]
pub mod mutations;
pub mod mvcc;
pub mod pipeline;
pub mod random;
mod sync;
pub mod wal;

pub use db::{Db, Kv};
/// Requests, responses and errors, as the methods of this crate take and return them.
pub use varve_types as types;
pub use varve_types::{ApiError, Event, EventKind, KeyRange, KeyValue};
