//! The options of an embedded database.

use std::path::PathBuf;
use std::time::Duration;

use crate::backend;
use crate::compression::compressed::Compression;
use crate::engines;
#[cfg(feature = "revisions")]
use crate::mvcc::Limits;
use crate::wal::WalConfig;

/// The options of a [`super::Db`] or a [`super::Kv`].
#[derive(Debug, Clone)]
pub struct Options {
    /// The storage engine, one of [`backend::names`], and perhaps its [`backend::Settings`]. `memory` keeps
    /// its data only in the log, which therefore grows without end, and is replayed completely at each open.
    ///
    /// `btree:deltas=true` compresses each value, and stores an update as its difference from an
    /// earlier version. Deleting a range then scans it.
    ///
    /// With any engine, these settings tune the log and the checkpoints, as in
    /// `btree:wal_group_window_us=200:disk=psync`:
    ///
    /// | setting | default | meaning |
    /// |---|---|---|
    /// | `wal_group_window_us` | 0 | How long a write waits for others that share its sync. |
    /// | `wal_group_kib` | 4096 | The largest group commit. |
    /// | `wal_segment_mib` | `wal.segment_bytes` | The largest log segment. |
    /// | `disk` | `auto` | `uring`, `psync`, or `auto`, which uses io_uring for long writes if it is allowed. |
    /// | `checkpoint_interval_s` | none | The longest time for which changes wait for a checkpoint. |
    pub engine: String,
    /// The options of the storage engine. Compression concerns only new values, and may differ at
    /// each open. Once a store has LZ4 values, the sums of a range
    /// ([`Kv`](super::KvSnapshot::sums), [`Db`](crate::mvcc::View::live_sums)) take a scan.
    /// Releases up to 0.3.0 cannot read a `Kv` that has had compression, or a `Db` that has had
    /// deltas. A backup that is made without compression has none of these restrictions.
    pub backend: engines::Options,
    /// The directory of the log. The default is `wal` in the store's directory. A relative path is
    /// resolved against the working directory when the store is opened.
    pub wal_dir: Option<PathBuf>,
    /// The options of the log.
    pub wal: WalConfig,
    /// The number of logged bytes after which a checkpoint is made. On a small disk the checkpoint
    /// comes sooner: after a sixteenth of the free space. `max_log_bytes` and `max_in_flight_bytes`
    /// shrink likewise.
    pub checkpoint_log_bytes: u64,
    /// The length of the log above which writers wait for a checkpoint. Batches already in flight
    /// may push the log beyond this limit. On the disk, the log takes up to two segments more.
    pub max_log_bytes: u64,
    /// The bytes of submitted, but not yet applied batches above which writers wait. A single
    /// larger batch is allowed.
    pub max_in_flight_bytes: usize,
    /// The time in which the scrub reads and verifies store and log once.
    /// Zero turns it off.
    pub scrub_interval: Duration,
    /// The limit on the number of compares and operations in a transaction.
    #[cfg(feature = "revisions")]
    pub limits: Limits,
}

impl Options {
    /// Fails if this program lacks the engine or the compression, or if a setting is invalid.
    pub(super) fn check(&self) -> backend::Result<()> {
        engines::registry::named(&self.engine)?;
        self.compression().map(drop)
    }

    /// Returns how new values are stored. Fails if the engine's setting for that is invalid.
    pub(super) fn compression(&self) -> backend::Result<Compression> {
        self.backend.compression.for_engine(&self.engine)
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            engine: crate::btree::NAME.to_owned(),
            backend: engines::Options::default(),
            wal_dir: None,
            wal: WalConfig::default(),
            checkpoint_log_bytes: 256 << 20,
            max_log_bytes: 1 << 30,
            max_in_flight_bytes: 16 << 20,
            scrub_interval: Duration::from_secs(24 * 60 * 60),
            #[cfg(feature = "revisions")]
            limits: Limits::default(),
        }
    }
}
