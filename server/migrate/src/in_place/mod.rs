//! Replaces a member of etcd by one of Varve, inside its data directory.
//!
//! | directory | content |
//! |---|---|
//! | `member` | the member of etcd, and after the takeover that of Varve |
//! | `member.move` | the [`LiveCopy`], until the takeover |
//! | `member.etcd` | the member of etcd, after the takeover |
//! | `member.undo` | the member of Varve, from an undo until etcd takes writes again |
//! | `member.trial` | the files of a trial, for a moment |
//!
//! `varve-etcd move` fills the copy, and seals it while etcd is [fenced](Signal). The node then
//! [takes over](EtcdDir::take_over) at its start. It makes the copy itself if `etcdutl snapshot restore` has
//! just written the directory.
//!
//! Invariants:
//! - A host runs etcd or Varve, and both clusters have the same members. So at most one cluster has
//!   a quorum.
//! - A node takes over only if the log of its stopped etcd has no entry that lifts the write fence,
//!   committed or not. A quorum has each committed entry, so Varve gets no quorum if etcd has
//!   accepted a write since the seal.
//! - An undo has a similar rule: a member that has a write accepted by Varve does not
//!   [return to etcd](EtcdDir::give_way). Lifting the fence commits the undo. Until then each host
//!   can return to Varve with all its files.
//! - The new cluster's id depends on the whole copy, so members with different copies reject each
//!   other.
//! - Each step depends only on the files on disk, so the next run continues after a crash.

mod copy;
mod directory;
mod log_review;
mod record;
mod rename;
mod room;
mod takeover;
mod trial;
mod undo;

pub use self::copy::{FencedState, LiveCopy};
pub use self::directory::{EtcdDir, SealState};
pub use self::log_review::LogReview;
pub use self::room::RESERVE_BYTES;
pub use self::trial::Usage;
pub use self::undo::GivenWay;
pub use crate::etcd::signal::Signal;
pub use crate::etcd::wal::EtcdIdentity;
pub use crate::import::leases::Leases;
