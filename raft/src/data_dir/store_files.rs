//! The store files of a data directory.
//!
//! Each store file has a number, and the newest marker in the log names the one in use (see
//! [`crate::log::record`]). A snapshot from another member goes into a new file. The order is:
//!
//! 1. The new store is complete and durable.
//! 2. The marker that names it is durable.
//! 3. The member uses the new store.
//!
//! So after a crash at any moment, the log names a complete store. All other files are leftovers.
//! Each removal and truncation checks that its file is a leftover.
//!
//! A store of the engine `memory` has no file. In step 1 it gets a [`snapshot_copy`] instead.
//!
//! Removing a large file takes seconds, and nothing interrupts it. So such a file is truncated in
//! steps first. It keeps its name until the end, and the next start finds it if the node stops.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use varve_engine::btree;
use varve_engine::disk::{Disk, DiskError, OpenMode};
use varve_engine::engines::memory;
use varve_engine::layered::LayeredStore;
use varve_engine::mvcc::Store;
use varve_engine::wal::Anchors;

use crate::config::{Config, StoreOpener};
use crate::data_dir::snapshot_copy;
use crate::error::RaftError;
use crate::tuning::SMALL_STORE_BYTES;

/// The number of the store file that the first start creates.
pub(crate) const FIRST_STORE: u64 = 1;

/// The extension of a [`snapshot_copy`], which otherwise has the name of a store file.
const COPY_EXTENSION: &str = "snapshot";

/// A replaced store that is removed after its last reader has finished. A B+tree file is removed in
/// steps.
struct Retired {
    number: u64,
    /// The storage engine of the store that awaits deletion, or `None` once it is closed.
    backend: Option<LayeredStore>,
}

impl Retired {
    /// Whether the file may still be read. A read of a truncated page would crash the process.
    fn is_in_use(&self) -> bool {
        // Check the handles before the readers: once no other handle exists, no new reader can
        // start.
        let is_used = |it: &LayeredStore| it.is_shared() || it.stats().readers > 0;
        self.backend.as_ref().is_some_and(is_used)
    }
}

/// Opens and removes store files by their number.
#[derive(Clone)]
pub(crate) struct StoreFiles {
    directory: PathBuf,
    disk: Arc<dyn Disk>,
    opener: StoreOpener,
    retired: Arc<Mutex<Vec<Retired>>>,
    /// The number of the current store file, according to the log's newest durable marker record. 0
    /// before the log was read.
    named: Arc<AtomicU64>,
    /// Whether the engine keeps the file or directory of an open store. An engine from another crate
    /// may replace its file.
    keeps_its_file: Arc<AtomicBool>,
    /// The current store and the log's segments, which must keep their names.
    pub(crate) anchors: Arc<Anchors>,
}

impl StoreFiles {
    /// Creates the handle for the store files in `directory`, which must exist.
    pub(crate) fn new(directory: PathBuf, disk: Arc<dyn Disk>, opener: StoreOpener) -> Self {
        Self {
            directory,
            anchors: Arc::new(Anchors::new(disk.clone())),
            keeps_its_file: Arc::default(),
            disk,
            opener,
            retired: Arc::default(),
            named: Arc::default(),
        }
    }

    /// Returns the files of a member. Its data directory must exist.
    pub(crate) fn of(config: &Config) -> Self {
        let directory = config.data_dir.clone();
        let disk = config.disk.clone();
        Self::new(directory, disk, config.open_store.clone())
    }

    /// Records that the log durably names store `number` as the current one.
    pub(crate) fn set_named(&self, number: u64) {
        if self.keeps_its_file.load(Ordering::SeqCst) {
            self.anchors.set_store(&self.path(number));
        } else {
            self.anchors.set_store(&self.directory);
        }
        self.named.store(number, Ordering::SeqCst);
    }

    /// Checks that store `number` may be deleted. Fails if it is the current store, or if the store
    /// that replaces it is missing.
    fn check_leftover(&self, number: u64) -> Result<(), RaftError> {
        let named = self.named.load(Ordering::SeqCst);
        let why = if number == named {
            "the log names this store, so it stays; please report this bug".to_owned()
        } else if number < named && !self.exists(named)? {
            format!("its successor, store {named}, is missing, so it stays; replace this member")
        } else {
            return Ok(());
        };
        Err(DiskError::io("remove", &self.path(number), 0, io::Error::other(why)).into())
    }

    pub(crate) fn path(&self, number: u64) -> PathBuf {
        self.directory.join(format!("store-{number:06}.db"))
    }

    fn copy_path(&self, number: u64) -> PathBuf {
        self.path(number).with_extension(COPY_EXTENSION)
    }

    /// Fails if a build with another page size wrote the stores. Call this before the log is
    /// opened, because that changes the log's files.
    pub(crate) fn check_page_size(&self) -> Result<(), RaftError> {
        for number in self.numbers()? {
            btree::check_page_size(&*self.disk, &self.path(number))?;
        }
        Ok(())
    }

    /// Opens a store, or creates it.
    pub(crate) fn open(&self, number: u64) -> Result<LayeredStore, RaftError> {
        let path = self.path(number);
        let backend = (self.opener)(&path)?;
        let keeps = backend.name() == btree::NAME || path.is_dir();
        self.keeps_its_file.store(keeps, Ordering::SeqCst);
        self.disk.sync_dir(&self.directory)?;
        Ok(backend)
    }

    /// Opens the store that the log names, with all that [`Self::keep_received`] has saved.
    pub(crate) fn open_complete(&self, number: u64) -> Result<LayeredStore, RaftError> {
        let backend = self.open(number)?;
        let copy = self.copy_path(number);
        if backend.name() == memory::NAME && self.disk.exists(&copy)? {
            snapshot_copy::load(&*self.disk, &copy, &backend)?;
        }
        Ok(backend)
    }

    /// Makes a store that was loaded from a snapshot durable, if its checkpoint has not done so.
    pub(crate) fn keep_received(&self, number: u64, store: &Store) -> Result<(), RaftError> {
        if store.backend().name() == memory::NAME {
            snapshot_copy::save(&*self.disk, &self.copy_path(number), store)?;
            self.disk.sync_dir(&self.directory)?;
        }
        Ok(())
    }

    /// Returns whether a store has a file.
    pub(crate) fn exists(&self, number: u64) -> Result<bool, RaftError> {
        Ok(self.disk.exists(&self.path(number))? || self.disk.exists(&self.copy_path(number))?)
    }

    /// Removes the file of a store if it exists. Readers that have it open can continue.
    pub(crate) fn remove(&self, number: u64) -> Result<(), RaftError> {
        for path in [self.path(number), self.copy_path(number)] {
            if self.disk.exists(&path)? {
                self.check_leftover(number)?;
                self.disk.remove(&path)?;
                self.disk.sync_dir(&self.directory)?;
            }
        }
        Ok(())
    }

    /// Disposes of a replaced store. A small store is removed at once, and any other is queued for
    /// [`StoreFiles::remove_step`]. Readers that have the store open can continue.
    pub(crate) fn retire(&self, number: u64, backend: LayeredStore) -> Result<(), RaftError> {
        // Only a small B+tree or a memory store is removed at once. Other engines may open or
        // create files until their last reader has finished.
        let is_small = match backend.name() {
            btree::NAME => backend.stats().file_bytes <= SMALL_STORE_BYTES,
            name => name == memory::NAME,
        };
        if is_small {
            drop(backend);
            return self.remove(number);
        }
        let backend = Some(backend);
        self.retired.lock().push(Retired { number, backend });
        Ok(())
    }

    /// Removes up to `bytes` of a retired store that is no longer read. Returns false if there is
    /// none.
    pub(crate) fn remove_step(&self, bytes: u64) -> bool {
        let unused = self
            .retired
            .lock()
            .extract_if(.., |it| !it.is_in_use())
            .next();
        let Some(Retired { number, backend }) = unused else {
            return false;
        };
        // Truncate only B+tree files. Other engines may not count their readers, and may use
        // several files.
        let is_tree = backend.is_none_or(|it| it.name() == btree::NAME);
        // If the truncation fails, the removal may still work.
        if is_tree && self.shorten(number, bytes).unwrap_or(false) {
            let backend = None;
            self.retired.lock().push(Retired { number, backend });
        } else if let Err(error) = self.remove(number) {
            tracing::warn!("cannot remove store {number}: {error}");
        }
        true
    }

    /// Truncates the file of a store by `bytes`. Returns false if the file is too short for that.
    fn shorten(&self, number: u64, bytes: u64) -> Result<bool, RaftError> {
        self.check_leftover(number)?;
        let file = self.disk.open(&self.path(number), OpenMode::Existing)?;
        let rest = file.len()?.saturating_sub(bytes);
        if rest > 0 {
            file.truncate(rest)?;
        }
        Ok(rest > 0)
    }

    /// Returns the numbers of all stores that have a file, in ascending order.
    pub(crate) fn numbers(&self) -> Result<Vec<u64>, RaftError> {
        let names = self.disk.list(&self.directory)?;
        let numbers = BTreeSet::from_iter(names.iter().filter_map(|name| number_of(name)));
        Ok(numbers.into_iter().collect())
    }
}

fn number_of(name: &str) -> Option<u64> {
    match name.strip_prefix("store-")?.split_once('.')? {
        (number, "db" | COPY_EXTENSION) => number.parse().ok(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use varve_engine::layered::LayeredStore;

    use varve_engine::backend::{Applied, BackendError, Options, TreeId};
    use varve_engine::disk::SimDisk;
    use varve_engine::disk::psync::PsyncDisk;
    use varve_engine::engines::registry;
    use varve_testing::programs::c_engine;

    use super::*;
    use crate::test_stores::TestStores;

    #[test]
    fn a_large_replaced_store_file_is_truncated_in_steps_after_its_last_reader_closes() {
        const VALUE: &[u8] = &[7; 1 << 20];
        let disk = SimDisk::new();
        disk.create_dir(Path::new("/data")).unwrap();
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        let opener = move |path: &Path| -> Result<LayeredStore, BackendError> {
            let options = btree::Options { map_bytes: 1 << 26 };
            Ok(Arc::new(btree::Btree::open(&disk, path, options)?).into())
        };
        let files = StoreFiles::new(PathBuf::from("/data"), shared, Arc::new(opener));
        let small = files.open(1).unwrap();
        let large = files.open(2).unwrap();
        let mut batch = large.begin().unwrap();
        for key in 0..20 {
            batch.put(TreeId(0), &[key], VALUE).unwrap();
        }
        batch.publish(Applied::default()).unwrap();
        let bytes = large.stats().file_bytes;
        files.retire(1, small).unwrap();
        files.retire(2, large.clone()).unwrap();
        assert_eq!(files.numbers().unwrap(), [2]);
        assert!(!files.remove_step(1 << 20), "a handle can start a reader");
        let reader = large.snapshot().unwrap();
        drop(large);
        assert!(!files.remove_step(1 << 20));
        assert!(reader.get(TreeId(0), &[19]).unwrap().unwrap() == VALUE);
        drop(reader);
        let steps = (0..).take_while(|_| files.remove_step(1 << 20)).count();
        assert_eq!(steps as u64, bytes.div_ceil(1 << 20));
        assert_eq!(files.numbers().unwrap(), []);
    }

    #[test]
    fn a_replaced_store_of_a_plugin_engine_is_deleted_only_after_its_last_reader_closes() {
        let folder = tempfile::tempdir().unwrap();
        let text = include_str!("../../../engine/c/template.c");
        let engine = registry::load_library(&c_engine(folder.path(), "mine", text)).unwrap();
        let opener = move |path: &Path| {
            registry::open_store(engine, &PsyncDisk::new(), path, &Options::default())
        };
        let disk = Arc::new(PsyncDisk::new());
        let files = StoreFiles::new(folder.path().to_owned(), disk, Arc::new(opener));
        let store = files.open(1).unwrap();
        let reader = store.snapshot().unwrap();
        files.retire(1, store).unwrap();
        assert!(!files.remove_step(1));
        assert_eq!(files.numbers().unwrap(), [1]);
        drop(reader);
        assert!(files.remove_step(1));
        assert_eq!(files.numbers().unwrap(), []);
    }

    #[test]
    fn a_store_file_is_not_deleted_while_it_is_current_or_its_replacement_is_missing() {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
        disk.create_dir(Path::new("/data")).unwrap();
        let opener = TestStores::default().opener(disk.clone());
        let files = StoreFiles::new(PathBuf::from("/data"), disk.clone(), opener);
        let file = disk.open(&files.path(2), OpenMode::Create).unwrap();
        file.write_at(b"data", 0).unwrap();
        for named in [2, 3] {
            files.set_named(named);
            let refusal = files.remove(2).unwrap_err().to_string();
            assert!(refusal.contains("/data/store-000002.db"), "{refusal}");
            files.shorten(2, 1).unwrap_err();
            assert_eq!(files.numbers().unwrap(), [2]);
            assert_eq!(file.len().unwrap(), 4);
        }
        files.open(3).unwrap();
        files.remove(2).unwrap();
        assert_eq!(files.numbers().unwrap(), [3]);
    }

    #[test]
    fn the_store_number_is_parsed_only_from_valid_store_file_names() {
        assert_eq!(number_of("store-000001.db"), Some(1));
        assert_eq!(number_of("store-1234567.db"), Some(1_234_567));
        for other in ["store-.db", "store-000001", "wal", "store-x.db"] {
            assert_eq!(number_of(other), None);
        }
    }
}
