//! Varve's storage engine: a revisioned key-value store on a write-ahead log.
//!
//! To use it in a program of your own, start with [`Kv`], an ordered map of byte strings:
//!
//! ```
//! use varve_engine::db::{Kv, Options};
//!
//! fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let dir = tempfile::tempdir()?;
//!     let kv = Kv::open(dir.path().join("store"), Options::default())?;
//!
//!     let transaction = kv.begin_write()?;
//!     let mut born = transaction.open_table("born")?;
//!     born.put("ada", "1815")?;
//!     born.put("grace", "1906")?;
//!     assert_eq!(born.get("ada")?.unwrap(), b"1815");
//!     transaction.commit()?; // durable from here on
//!
//!     for entry in kv.snapshot()?.open_table("born")?.iter() {
//!         let (name, year) = entry?;
//!         println!("{}: {}", name.escape_ascii(), year.escape_ascii());
//!     }
//!     kv.backup(dir.path().join("backup"))?;
//!     Ok(kv.close()?)
//! }
//! ```
//!
//! [`Db`] keeps every revision of every key until you compact them, as a node does. [`db`] has an
//! example of it.
//!
//! # Limits
//!
//! | | [`Kv`] | [`Db`] |
//! |---|---|---|
//! | key | 1 to 1,920 bytes, the name of its table included | 1 to 1,920 bytes |
//! | value | 1 GiB; in a batch or a bulk load 4 MiB | 4 MiB, less its key and some bytes |
//! | [`WriteBatch`](db::WriteBatch) | 4 MiB, for any tables | 4 MiB |
//! | transaction | any size, one at a time; above 4 MiB its commit is a checkpoint | one request with comparisons and two branches ([`Db::txn`]) |
//! | named tables | any number | none: use prefixes |
//!
//! Neither has typed keys, other orders than that of bytes, several values for a key, savepoints,
//! nested transactions, or encryption. Only a `Kv` can [commit without a
//! sync](db::Transaction::commit_unsynced). A store is open for one writing
//! process, or for any number that [only read](Db::open_read_only). The crate runs on Linux only.
//!
//! # Features
//!
//! [`Kv`] needs no feature. With `default-features = false` the crate builds sooner, and without a
//! compiler for C. An open that needs one of these features fails with its name, and changes no data.
//!
//! | default feature | adds |
//! |---|---|
//! | `revisions` | [`Db`] |
//! | `codecs` | [compressed](backend::Compression) values |
//! | `libraries` | engines in C |
//! | `conformance` | the test suite for engines |
//! | `simulation`, `traces` | a simulated disk and recordings of an engine's calls, for Varve's own tests and benchmarks |
//!
//! # A failing disk raises SIGBUS
//!
//! The default engine maps its file into memory. So the kernel reports some failures with the
//! signal SIGBUS and not with an error, and that signal kills the process. Call
//! [`disk::sigbus::install`] once at startup:
//!
//! | event | without the handler | with it |
//! |---|---|---|
//! | the disk cannot read a page, or another program truncates the file | the process dies without a message | it names the file and the page, and exits with status 74 |
//! | the disk is full, and its file system needs new space to overwrite a page, as btrfs does | the process dies without a message | the write waits for space |
//!
//! For the store, such an exit is a crash like any other. A page that can be read, but has a wrong
//! checksum, is an ordinary error.
//!
//! # Entry points
//!
//! | to | use |
//! |---|---|
//! | open a store | [`Kv`] or [`Db`], with [`Options`](db::Options) |
//! | change several keys at once | [`WriteBatch`](db::WriteBatch) or [`Transaction`](db::Transaction) |
//! | write a storage engine | [`Database`](backend::Database), or all of [`Backend`](backend::Backend) |
//! | test that engine | the [conformance suite](backend::conformance) |
//!
//! Items that these docs hide serve Varve's other crates, and may change in any release.
//! `ARCHITECTURE.md` describes their layers.
//!
//! A Varve node uses the same log and engines, with Raft in place of [`db`]. This crate knows nothing
//! of Raft or of sockets. It reads the wall clock only to schedule the scrub and to report the
//! status of background jobs. The result of a command never depends on that clock.
//!
//! `FORMAT.md` describes the files, and `ENGINES.md` how to write a storage engine.
#![warn(clippy::missing_errors_doc)]
// Some helpers and limits serve only the code behind a feature.
#![cfg_attr(
    not(all(
        feature = "revisions",
        feature = "codecs",
        feature = "conformance",
        feature = "libraries",
        feature = "simulation",
        feature = "traces"
    )),
    allow(dead_code, unused_imports)
)]

/// Implements `Debug` with the name of a type, and the values of some of its methods.
macro_rules! debug {
    ($name:ident $(<$lifetime:lifetime>)? $(, $method:ident)*) => {
        impl std::fmt::Debug for $name$(<$lifetime>)? {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_struct(stringify!($name))
                    $(.field(stringify!($method), &self.$method()))*
                    .finish_non_exhaustive()
            }
        }
    };
}

#[doc(hidden)]
pub mod activity;
pub mod backend;
#[doc(hidden)]
pub mod btree;
#[doc(hidden)]
pub mod buckets;
#[doc(hidden)]
pub mod compression;
#[cfg(feature = "conformance")]
#[doc(hidden)]
pub mod conformance;
pub mod db;
pub mod disk;
#[doc(hidden)]
pub mod engines;
mod forward;
#[doc(hidden)]
pub mod job;
#[doc(hidden)]
pub mod layered;
#[doc(hidden)]
pub mod mutations;
#[cfg(feature = "revisions")]
#[doc(hidden)]
pub mod mvcc;
mod page_size;
#[doc(hidden)]
pub mod pipeline;
#[doc(hidden)]
pub mod random;
mod sync;
mod task;
mod threads;
#[cfg(feature = "traces")]
#[doc(hidden)]
pub mod trace;
mod tuning;
mod varint;
#[doc(hidden)]
pub mod wal;

#[cfg(feature = "revisions")]
pub use db::Db;
pub use db::Kv;
/// Requests, responses and errors, as the methods of this crate take and return them.
pub use varve_types as types;
pub use varve_types::{ApiError, Event, EventKind, KeyRange, KeyValue};
