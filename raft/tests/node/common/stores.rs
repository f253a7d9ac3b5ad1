//! A storage engine for tests. Its stores outlive the node, in the state of their last checkpoint.

use std::collections::HashMap;
use std::ops::{Bound, ControlFlow};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use varve_engine::backend::{
    Applied, Backend, BackendError, Batch, CheckReport, Direction, MAX_TREES, Snapshot, Stats,
    TreeId,
};
use varve_engine::disk::{Disk, OpenMode};
use varve_engine::engines::memory::Memory;
use varve_engine::layered::LayeredStore;

type Opener = Arc<dyn Fn(&Path) -> Result<LayeredStore, BackendError> + Send + Sync>;
type Checkpoint = Arc<Mutex<Option<Arc<dyn Snapshot>>>>;

/// The stores of one member.
#[derive(Clone, Default)]
pub struct TestStores {
    by_path: Arc<Mutex<HashMap<PathBuf, Checkpoint>>>,
    is_full: Arc<AtomicBool>,
}

struct TestStore {
    memory: Memory,
    checkpoint: Checkpoint,
    is_full: Arc<AtomicBool>,
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl TestStores {
    /// Returns the function with which a node opens its stores.
    pub fn opener(&self, disk: Arc<dyn Disk>) -> Opener {
        let stores = self.clone();
        Arc::new(move |path: &Path| {
            // Create an empty placeholder file, so that the node can list and remove the store.
            disk.open(path, OpenMode::Create)
                .map_err(|error| BackendError::Other {
                    engine: "test",
                    message: error.to_string(),
                })?;
            let slot = stores
                .by_path
                .lock()
                .unwrap()
                .entry(path.to_owned())
                .or_default()
                .clone();
            let memory = Memory::new();
            if let Some(snapshot) = &*lock(&slot) {
                copy(&**snapshot, &memory)?;
            }
            Ok(Arc::new(TestStore {
                memory,
                checkpoint: slot,
                is_full: stores.is_full.clone(),
            })
            .into())
        })
    }

    /// Sets whether batches fail for lack of space.
    pub fn set_full(&self, is_full: bool) {
        self.is_full.store(is_full, Ordering::Relaxed);
    }

    /// Returns a copy of the stores as of their checkpoints, which a node that is still running
    /// cannot modify.
    pub fn after_power_loss(&self) -> Self {
        let stores = lock(&self.by_path);
        let copy = |slot: &Checkpoint| Arc::new(Mutex::new(lock(slot).clone()));
        let copies = stores.iter().map(|(path, slot)| (path.clone(), copy(slot)));
        Self {
            by_path: Arc::new(Mutex::new(copies.collect())),
            is_full: Arc::default(),
        }
    }
}

fn copy(from: &dyn Snapshot, to: &Memory) -> Result<(), BackendError> {
    let mut batch = to.begin()?;
    for tree in 0..MAX_TREES as u8 {
        let mut failed = None;
        from.scan(
            TreeId(tree),
            (Bound::Unbounded, Bound::Unbounded),
            Direction::Forward,
            &mut |key, value| {
                failed = batch.put(TreeId(tree), key, value).err();
                ControlFlow::Continue(())
            },
        )?;
        if let Some(error) = failed {
            return Err(error);
        }
    }
    batch.publish(from.applied())
}

impl Backend for TestStore {
    fn name(&self) -> &'static str {
        "test"
    }
    fn snapshot(&self) -> Result<Arc<dyn Snapshot>, BackendError> {
        self.memory.snapshot()
    }
    fn begin(&self) -> Result<Box<dyn Batch + '_>, BackendError> {
        if self.is_full.load(Ordering::Relaxed) {
            return Err(BackendError::Io {
                action: "grow",
                path: "store".into(),
                offset: 0,
                source: std::io::ErrorKind::StorageFull.into(),
            });
        }
        self.memory.begin()
    }
    fn checkpoint(&self) -> Result<Applied, BackendError> {
        let snapshot = self.memory.snapshot()?;
        let applied = snapshot.applied();
        *lock(&self.checkpoint) = Some(snapshot);
        Ok(applied)
    }
    fn durable(&self) -> Applied {
        self.checkpoint
            .lock()
            .unwrap()
            .as_ref()
            .map_or(Applied::default(), |s| s.applied())
    }
    fn stats(&self) -> Stats {
        self.memory.stats()
    }
    fn check(&self) -> Result<CheckReport, BackendError> {
        self.memory.check()
    }
}
