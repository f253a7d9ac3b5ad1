//! Continuous backups: a directory that [`follow`] writes, and from which any [`moment`] is restored.
//!
//! A *chain* is a full snapshot, and the incremental ones that continue it. A *history* is a series
//! of chains that continue each other. A new history begins when the cluster is restored, loses its
//! data, or is replaced by another cluster.
//!
//! ```text
//! 000007/00000000-20261224T180000Z-f00a9cd7.51c2e0b4.9e8f7a6b-5120.snap
//! 000007/00000001-20261224T180001Z-f00a9cd7.51c2e0b4.9e8f7a6b-5188.snap
//!        number   time             cluster  history  chain    revision
//! ```
//!
//! A file after which the cluster was idle may have an [idle note](name::idle_note) beside it.
//!
//! Invariants:
//! - A file or folder is not part of the backup if its name ends with `.part`. Others never change.
//! - No two chains have files with the same name, even if they were written on different hosts.
//! - A file has no change that was made after the second in its name, by the backup's clock.
//! - A restore yields the state at the requested moment, or tells the user that it does not.

mod chain;
mod directory;
pub(crate) mod follow;
pub(crate) mod moment;
mod name;
mod timeline;

pub(crate) use self::directory::Backup;
pub(crate) use self::name::HistoryId;
