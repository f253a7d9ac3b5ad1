//! Tests how many disk read requests a cloud volume gets for 1 MB values that are not in the page
//! cache.

use std::fs::{self, File};
use std::ops::{Bound, ControlFlow};
use std::path::PathBuf;

use rustix::fs::{Advice, fadvise};
use varve_engine::backend::{Applied, Backend, Direction, Scrub, StoreHint, TreeId};
use varve_engine::btree::{Btree, Options};
use varve_engine::disk::psync::PsyncDisk;

use crate::loop_disk::LoopDisk;

const TREE: TreeId = TreeId(0);
const VALUES: u8 = 6;
const VALUE_BYTES: usize = 1_000_000;
const REQUEST_KIB: usize = 256;

/// A disk with the I/O limits of a cloud volume. Loop devices keep their limits, so the original
/// limits are restored afterwards.
struct Volume {
    disk: LoopDisk,
    read_ahead_kib: String,
}

impl Volume {
    fn new() -> Option<Self> {
        let disk = LoopDisk::mount("ext4", &["-b", "4096", "-E", "lazy_itable_init=0"], 512)?;
        let read_ahead = disk.attribute("queue/read_ahead_kb");
        let read_ahead_kib = fs::read_to_string(&read_ahead).unwrap();
        let request = disk.attribute("queue/max_sectors_kb");
        fs::write(request, REQUEST_KIB.to_string()).unwrap();
        fs::write(read_ahead, "128").unwrap();
        Some(Self {
            disk,
            read_ahead_kib,
        })
    }

    fn path(&self) -> PathBuf {
        self.disk.root().join("store")
    }

    /// Opens the store without a warm-up.
    fn open(&self) -> Btree {
        let store = Btree::open(&PsyncDisk::new(), &self.path(), Options::default());
        store.unwrap().with_memory(1 << 20)
    }

    /// Evicts the unmapped pages from the page cache.
    fn evict(&self) {
        let file = File::open(self.path()).unwrap();
        file.sync_all().unwrap();
        fadvise(&file, 0, None, Advice::DontNeed).unwrap();
    }

    /// Fails unless `work` reads `values` values in requests of the volume's size, and little else.
    fn assert_reads(&self, name: &str, values: u8, work: impl FnOnce()) {
        let before = self.disk.reads();
        work();
        let after = self.disk.reads();
        let requests = (after.0 - before.0) as usize;
        let bytes = (after.1 - before.1) as usize;
        let values = usize::from(values);
        println!("{name}: {requests} requests, {bytes} bytes");
        // A value may lie in two extents of the file system.
        let most = values * (VALUE_BYTES.div_ceil(REQUEST_KIB << 10) + 1) + 8;
        assert!(requests <= most, "{name}: {requests} requests");
        // The open may have read the beginning of the first value, together with the meta pages.
        let read_values = (bytes + VALUE_BYTES / 20) / VALUE_BYTES;
        assert_eq!(read_values, values, "{name}: {bytes} bytes");
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        let _ = fs::write(self.disk.attribute("queue/max_sectors_kb"), "0");
        let read_ahead = self.disk.attribute("queue/read_ahead_kb");
        let _ = fs::write(read_ahead, &self.read_ahead_kib);
    }
}

fn fill(store: &Btree) {
    let mut batch = store.begin().unwrap();
    for key in 0..VALUES {
        batch.put(TREE, &[key], &vec![key; VALUE_BYTES]).unwrap();
    }
    batch.publish(Applied::default()).unwrap();
    store.checkpoint().unwrap();
}

fn get(store: &Btree) {
    let snapshot = store.snapshot().unwrap();
    assert!(*snapshot.get(TREE, &[3]).unwrap().unwrap() == *vec![3; VALUE_BYTES]);
}

fn update(store: &Btree) {
    let mut batch = store.begin().unwrap();
    let old = batch.get(TREE, &[3]).unwrap().unwrap().into_owned();
    batch.put(TREE, &[3], &old).unwrap();
}

fn list(store: &Btree, mut count: u8) {
    let visit = &mut |key: &[u8], value: &[u8]| {
        assert!(*value == *vec![key[0]; VALUE_BYTES]);
        count -= 1;
        if count == 0 {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    };
    let all = (Bound::Unbounded, Bound::Unbounded);
    let snapshot = store.snapshot().unwrap();
    snapshot.scan(TREE, all, Direction::Forward, visit).unwrap();
}

/// The name of a way to read a store, the number of values that it needs, and its code.
type Reader = (&'static str, u8, fn(&Btree));

const READERS: [Reader; 7] = [
    ("get", 1, get),
    ("update", 1, update),
    ("short list", 2, |store| list(store, 2)),
    ("list", VALUES, |store| list(store, VALUES)),
    ("check", VALUES, |store| assert!(store.check().is_ok())),
    ("scrub", VALUES, |store| {
        assert!(store.scrub_step(&mut Vec::new(), u64::MAX).is_finished);
    }),
    ("mlock", VALUES, |store| {
        assert!(store.hint(StoreHint::LockInMemory))
    }),
];

#[test]
#[ignore = "needs root and loop devices"]
fn an_uncached_value_is_read_in_the_largest_requests_that_the_volume_allows() {
    let Some(volume) = Volume::new() else {
        return;
    };
    for (name, values, read) in READERS {
        // The store stays open after writing its values, so it neither verifies them nor expects a
        // page-cache miss.
        let store = volume.open();
        fill(&store);
        volume.evict();
        let evicted = format!("{name} after an eviction");
        volume.assert_reads(&evicted, values, || read(&store));
        drop(store);

        volume.evict();
        let store = volume.open();
        let started = format!("{name} after a start");
        volume.assert_reads(&started, values, || read(&store));
        drop(store);
        fs::remove_file(volume.path()).unwrap();
    }
}
