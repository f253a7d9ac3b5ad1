//! Moves data between etcd and Varve: `varve import` and `varve export`. A program fills in an [`Import`] or
//! an [`Export`], and runs it.
//!
//! | module | subject |
//! |---|---|
//! | `cli` | the two commands |
//! | `import` | from a data directory or snapshot of etcd to a new data directory |
//! | `export` | from a data directory, snapshot or node of Varve to a snapshot of etcd |
//! | `in_place` | a copy inside etcd's data directory, which takes the place of etcd's member |
//! | `etcd` | etcd's buckets, messages and log |
//! | `bbolt` | the file format of etcd's database |
//! | `connection` | the settings with which all tools connect to a cluster |
//! | `flags` | Go's boolean flags, and errors about a command line that repeat no password |
//! | `new_member` | a data directory that appears completely or not at all; `varvectl snapshot restore` uses it, too |
//! | `output` | a file that appears completely or not at all, or a pipe |
//! | `paced` | writes a large file without delaying a node on the same disk |
//! | `mistaken` | recognizes files that users mistake for a snapshot |
//! | `service` | the unit of systemd that runs the node, for a move and for `varvectl bundle` |
//! | `inquiry` | asks that unit and its node for the settings of the next start |
//! | `gift` | gives a node's directories to the user of that unit |
//! | `location` | finds the data directory of a node |
//!
//! Both directions keep revisions, so clients can resume their watches. Memory use does not grow
//! with the data.
//!
//! This crate serves only Varve's own programs, so its items may change in any release.

mod bbolt;
#[doc(hidden)]
pub mod cli;
#[doc(hidden)]
pub mod connection;
mod error;
mod etcd;
mod export;
#[doc(hidden)]
pub mod flags;
#[doc(hidden)]
pub mod gift;
mod import;
#[doc(hidden)]
pub mod in_place;
#[doc(hidden)]
pub mod inquiry;
#[doc(hidden)]
pub mod location;
#[doc(hidden)]
pub mod mistaken;
#[doc(hidden)]
pub mod new_member;
#[doc(hidden)]
pub mod output;
#[doc(hidden)]
pub mod paced;
#[doc(hidden)]
pub mod progress;
#[doc(hidden)]
pub mod service;

pub use error::MigrateError;
pub use etcd::snapshot::{EtcdSnapshotStatus, SummedDatabase};
pub use export::{Export, Exported, Source, export_view};
#[doc(hidden)]
pub use import::import_into_memory;
pub use import::{Import, Imported};
