//! The engines that the tests run on.

use std::path::Path;
use std::sync::Arc;

use tempfile::TempDir;

use crate::backend::Backend;
use crate::btree;
use crate::disk::{Disk, SimDisk};
use crate::engines::registry;

/// An engine with the disk that it keeps its files on.
pub(super) struct Engine {
    name: &'static str,
    disk: SimDisk,
    /// Directory for the engines from other crates, which do not use `Disk`.
    folder: TempDir,
    backend: Arc<dyn Backend>,
}

impl Engine {
    /// Creates an empty store on each storage engine.
    pub(super) fn all() -> Vec<Self> {
        registry::names().into_iter().map(Self::new).collect()
    }

    /// Creates an empty store.
    pub(super) fn new(name: &'static str) -> Self {
        let disk = SimDisk::new();
        let folder = tempfile::tempdir().unwrap();
        let backend = open(name, &disk, folder.path());
        Self {
            name,
            disk,
            folder,
            backend,
        }
    }

    pub(super) fn backend(&self) -> Arc<dyn Backend> {
        self.backend.clone()
    }

    /// Makes a checkpoint, and reopens the store from its disk if it has one.
    pub(super) fn reopen(self) -> Self {
        let Self {
            name,
            disk,
            folder,
            backend,
        } = self;
        backend.checkpoint().unwrap();
        if name == crate::engines::memory::NAME {
            return Self {
                name,
                disk,
                folder,
                backend,
            };
        }
        assert_eq!(Arc::strong_count(&backend), 1, "still in use");
        drop(backend);
        let backend = open(name, &disk, folder.path());
        Self {
            name,
            disk,
            folder,
            backend,
        }
    }
}

fn open(name: &str, disk: &SimDisk, dir: &Path) -> Arc<dyn Backend> {
    let options = registry::Options {
        btree: btree::Options { map_bytes: 1 << 28 },
        ..registry::Options::default()
    };
    disk.create_dir(dir).unwrap();
    registry::open(name, disk, dir, &options).unwrap()
}
