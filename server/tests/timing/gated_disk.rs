//! A disk that hangs, is slow or is full on command. Each durable write and each sync waits at a
//! gate before it reaches the real disk.
#![allow(missing_docs, unreachable_pub)]

use std::path::Path;
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;

use varve_engine::disk::psync::PsyncDisk;
use varve_engine::disk::{Disk, DiskError, File, Map, OpenMode, Result};

#[derive(Debug, Default)]
struct State {
    is_shut: bool,
    is_store_full: bool,
    has_little_room: bool,
    /// Delay of the next write only.
    spike: Duration,
    /// Delay of each write.
    delay: Duration,
}

/// The gate at which writes wait.
#[derive(Debug, Default)]
pub struct Gate {
    state: Mutex<State>,
    changed: Condvar,
}

impl Gate {
    /// Blocks all writes until the gate is opened.
    pub fn shut(&self) {
        self.state.lock().unwrap().is_shut = true;
    }

    pub fn open(&self) {
        self.state.lock().unwrap().is_shut = false;
        self.changed.notify_all();
    }

    /// Delays the next write.
    pub fn spike(&self, spike: Duration) {
        self.state.lock().unwrap().spike = spike;
    }

    /// Returns whether the last spike has delayed a write.
    pub fn has_spiked(&self) -> bool {
        self.state.lock().unwrap().spike.is_zero()
    }

    /// Delays every write.
    pub fn delay(&self, delay: Duration) {
        self.state.lock().unwrap().delay = delay;
    }

    /// Sets whether attempts to grow the store's file fail, as on a full disk. The log can still
    /// grow.
    pub fn set_store_full(&self, is_full: bool) {
        self.state.lock().unwrap().is_store_full = is_full;
    }

    /// Makes the disk report only 10 MiB as free.
    pub fn report_little_room(&self) {
        self.state.lock().unwrap().has_little_room = true;
    }

    fn pass(&self) {
        let mut state = self.state.lock().unwrap();
        while state.is_shut {
            state = self.changed.wait(state).unwrap();
        }
        let time = std::mem::take(&mut state.spike) + state.delay;
        drop(state);
        std::thread::sleep(time);
    }
}

/// A disk behind a gate.
#[derive(Debug)]
pub struct GatedDisk {
    gate: Arc<Gate>,
    inner: PsyncDisk,
}

impl GatedDisk {
    pub fn new(gate: Arc<Gate>) -> Self {
        Self {
            gate,
            inner: PsyncDisk::new(),
        }
    }

    fn gated(&self, inner: Arc<dyn File>) -> Arc<dyn File> {
        Arc::new(GatedFile {
            gate: self.gate.clone(),
            inner,
        })
    }
}

impl Disk for GatedDisk {
    fn name(&self) -> &'static str {
        self.inner.name()
    }
    fn open(&self, path: &Path, mode: OpenMode) -> Result<Arc<dyn File>> {
        Ok(self.gated(self.inner.open(path, mode)?))
    }
    fn open_log(&self, path: &Path, mode: OpenMode) -> Result<Arc<dyn File>> {
        Ok(self.gated(self.inner.open_log(path, mode)?))
    }
    fn exists(&self, path: &Path) -> Result<bool> {
        self.inner.exists(path)
    }
    fn list(&self, dir: &Path) -> Result<Vec<String>> {
        self.inner.list(dir)
    }
    fn create_dir(&self, dir: &Path) -> Result<()> {
        self.inner.create_dir(dir)
    }
    fn rename(&self, from: &Path, to: &Path) -> Result<()> {
        self.inner.rename(from, to)
    }
    fn remove(&self, path: &Path) -> Result<()> {
        self.inner.remove(path)
    }
    fn sync_dir(&self, dir: &Path) -> Result<()> {
        self.gate.pass();
        self.inner.sync_dir(dir)
    }
}

#[derive(Debug)]
struct GatedFile {
    gate: Arc<Gate>,
    inner: Arc<dyn File>,
}

impl File for GatedFile {
    fn path(&self) -> &Path {
        self.inner.path()
    }
    fn len(&self) -> Result<u64> {
        self.inner.len()
    }
    fn read_at(&self, buf: &mut [u8], offset: u64) -> Result<usize> {
        self.inner.read_at(buf, offset)
    }
    fn write_at(&self, buf: &[u8], offset: u64) -> Result<()> {
        self.inner.write_at(buf, offset)
    }
    fn sync(&self) -> Result<()> {
        self.gate.pass();
        self.inner.sync()
    }
    fn write_back(&self, offset: u64, length: u64) -> Result<()> {
        self.inner.write_back(offset, length)
    }
    fn write_durable(&self, buf: &[u8], offset: u64) -> Result<()> {
        self.gate.pass();
        self.inner.write_durable(buf, offset)
    }
    fn allocate(&self, offset: u64, length: u64) -> Result<()> {
        let is_store = self.path().extension().is_some_and(|it| it == "db");
        if is_store && self.gate.state.lock().unwrap().is_store_full {
            let full = std::io::ErrorKind::StorageFull.into();
            return Err(DiskError::io("allocate", self.path(), offset, full));
        }
        self.inner.allocate(offset, length)
    }
    fn free_bytes(&self) -> u64 {
        if self.gate.state.lock().unwrap().has_little_room {
            return 10 << 20;
        }
        u64::MAX
    }
    fn truncate(&self, length: u64) -> Result<()> {
        self.inner.truncate(length)
    }
    fn map(&self, reserve_bytes: usize) -> Result<Map> {
        self.inner.map(reserve_bytes)
    }
}
