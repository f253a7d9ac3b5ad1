//! Opens the disk and the storage engine that the settings name.

use std::sync::Arc;

use varve_engine::backend::{Compression, Options, StoreHint};
use varve_engine::disk::psync::PsyncDisk;
use varve_engine::disk::unsynced::UnsyncedDisk;
use varve_engine::disk::uring::UringDisk;
use varve_engine::engines::registry;
use varve_engine::layered::LayeredStore;
use varve_engine::trace::{Recorder, TraceOptions};
use varve_raft::StoreOpener;

use crate::config::{Config, Disk, Engine};

/// The recorder of storage engine calls (`--engine-trace`). It is static so that it survives when a damaged
/// node restarts within the process.
pub(crate) static RECORDER: Recorder = Recorder::new();

/// The disk in use.
pub struct Storage {
    /// The disk I/O backend in use, such as `io_uring` or psync.
    pub disk: Arc<dyn varve_engine::disk::Disk>,
    /// The reason why the I/O backend differs from the one requested with `--disk`, if it does.
    pub fallback: Option<String>,
}

impl Storage {
    /// Opens the disk of the settings. Falls back to `psync` if the system forbids io_uring.
    pub fn open(config: &Config) -> Self {
        let psync = || Arc::new(PsyncDisk::new());
        let (disk, fallback): (Arc<dyn varve_engine::disk::Disk>, _) = match config.disk {
            _ if config.unsafe_no_fsync => {
                tracing::warn!("--unsafe-no-fsync: a power loss destroys the data of this member");
                (Arc::new(UnsyncedDisk), None)
            }
            Disk::Psync => (psync(), None),
            Disk::Uring => match UringDisk::probe() {
                Ok(disk) if config.disk_auto => (Arc::new(disk.with_short_writes_plain()), None),
                Ok(disk) => (Arc::new(disk), None),
                Err(reason) => (psync(), Some(reason.to_string())),
            },
        };
        match &fallback {
            None => tracing::info!("disk: {}", disk.name()),
            Some(reason) => tracing::warn!(
                "disk: using {} because the system does not allow io_uring: {reason}",
                disk.name()
            ),
        }
        Self { disk, fallback }
    }

    /// Returns a function that opens stores of `engine`, and records the calls of the first store
    /// if there is a `trace`.
    pub(super) fn recording_opener(
        &self,
        engine: Engine,
        compression: Compression,
        trace: Option<TraceOptions>,
    ) -> StoreOpener {
        let disk = Arc::clone(&self.disk);
        Arc::new(move |path| {
            let mut store = registry::open_uncompressed(
                engine.with_settings(),
                &*disk,
                path,
                &Options::default(),
            )?;
            if let Some(trace) = &trace {
                store = RECORDER.record(store, trace);
            }
            LayeredStore::new(store, compression)
        })
    }
}

/// Implements `--memory-mlock`.
pub(super) fn lock_in_memory(store: &LayeredStore) {
    if !store.hint(StoreHint::LockInMemory) {
        tracing::warn!("engine {} cannot lock its store in memory", store.name());
    }
}
