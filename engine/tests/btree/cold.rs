//! Tests of stores that are mostly absent from the page cache.
#![allow(unsafe_code)] // to evict a file from the page cache

use std::fs::File;
use std::ops::{Bound, ControlFlow};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tempfile::TempDir;
use varve_engine::backend::{Applied, Backend, BatchHint, Direction, Space, StoreHint, TreeId};
use varve_engine::btree::page::PAGE_BYTES;
use varve_engine::btree::{Btree, Options};
use varve_engine::disk::{self, OpenMode};
use varve_engine::mvcc::Store;
use varve_types::{Command, CompactionRequest, PutRequest};

use super::check;

const TREE: TreeId = TreeId(0);
const KEYS: u32 = 6000;

/// A store of a few hundred leaves on a real disk.
struct Cold {
    path: PathBuf,
    _dir: TempDir,
}

fn key(number: u32) -> [u8; 8] {
    // Scatters the keys, so that the insertion order differs from the key order.
    u64::from(number)
        .wrapping_mul(0x9e37_79b9_7f4a_7c15)
        .to_be_bytes()
}

fn value(number: u32, round: u8) -> Vec<u8> {
    let mut value = vec![round; 256];
    value[..4].copy_from_slice(&number.to_be_bytes());
    value
}

/// Opens a store that is larger than its memory, and so gets no warm-up.
fn open(path: &Path) -> Btree {
    let options = Options { map_bytes: 1 << 28 };
    Btree::open(&*disk::open_default().disk, path, options)
        .unwrap()
        .with_memory(1 << 20)
}

fn applied(index: u64) -> Applied {
    Applied { term: 1, index }
}

/// Evicts a file from the page cache, as far as the kernel allows.
fn evict(path: &Path) {
    let file = File::open(path).unwrap();
    file.sync_all().unwrap();
    // SAFETY: this only advises the page cache, about an open file.
    let done = unsafe { libc::posix_fadvise(file.as_raw_fd(), 0, 0, libc::POSIX_FADV_DONTNEED) };
    assert_eq!(done, 0);
}

impl Cold {
    /// Creates a checkpointed store without any page in memory.
    fn new() -> Self {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let path = dir.path().join("store");
        let store = open(&path);
        let mut batch = store.begin().unwrap();
        for number in 0..KEYS {
            batch.put(TREE, &key(number), &value(number, 0)).unwrap();
        }
        batch.publish(applied(1)).unwrap();
        store.checkpoint().unwrap();
        drop(store);
        evict(&path);
        Self { path, _dir: dir }
    }

    /// Returns the number of pages in memory, and of all pages.
    fn resident(&self) -> (usize, usize) {
        let disk = disk::open_default().disk;
        let file = disk.open(&self.path, OpenMode::Existing).unwrap();
        let pages = file.len().unwrap() as usize / PAGE_BYTES;
        let map = file.map(pages * PAGE_BYTES).unwrap();
        let resident = (0..pages).filter(|page| map.is_resident(page * PAGE_BYTES));
        (resident.count(), pages)
    }

    /// Like [`Cold::resident`], but returns `None` if the eviction has failed because the file
    /// system keeps all pages in memory. There is nothing to test then.
    fn evicted(&self) -> Option<(usize, usize)> {
        let (resident, pages) = self.resident();
        if resident > pages / 2 {
            varve_testing::skip::unsupported("the file system keeps all pages in memory");
            return None;
        }
        Some((resident, pages))
    }

    /// Waits until at least `pages` pages are in memory.
    fn wait_for(&self, pages: usize) -> bool {
        let start = Instant::now();
        while start.elapsed() < Duration::from_secs(20) {
            if self.resident().0 >= pages {
                return true;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        false
    }
}

#[test]
#[ignore = "needs temporary files on a disk"]
fn read_ahead_loads_the_pages_for_the_keys_of_a_batch_into_the_page_cache() {
    let cold = Cold::new();
    let store = open(&cold.path);
    let Some((_, pages)) = cold.evicted() else {
        return;
    };
    let keys: Vec<_> = (0..KEYS).map(key).collect();
    let keys: Vec<_> = keys.iter().map(|key| &key[..]).collect();
    let mut batch = store.begin().unwrap();
    batch.hint(BatchHint::ReadAhead {
        tree: TREE,
        keys: &keys,
        whole: true,
    });
    assert!(
        cold.wait_for(pages.min(KEYS as usize / 16)),
        "{:?}",
        cold.resident()
    );
    drop(batch);
}

#[test]
fn a_cold_store_requests_a_checkpoint_before_dirty_pages_cause_memory_pressure() {
    let wants = |is_cold: bool, memory_mib: u64| {
        let cold = Cold::new();
        let store = open(&cold.path).with_memory(memory_mib << 20);
        if !is_cold {
            store.check().unwrap(); // reads all of it
        } else if cold.resident().0 > KEYS as usize / 16 {
            return memory_mib == 640;
        }
        for round in 1..=30 {
            let keys: Vec<_> = (0..KEYS).map(key).collect();
            let keys: Vec<_> = keys.iter().map(|key| &key[..]).collect();
            let mut batch = store.begin().unwrap();
            batch.hint(BatchHint::ReadAhead {
                tree: TREE,
                keys: &keys,
                whole: true,
            });
            for number in 0..KEYS {
                batch
                    .put(TREE, &key(number), &value(number, round))
                    .unwrap();
            }
            // Each round puts a new key here, for 45 MiB of dirty pages in total. The dirty pages
            // of the puts above do not accumulate, because each round overwrites the same keys.
            batch.put(TreeId(1), &[round], &vec![0; 3 << 19]).unwrap();
            batch.publish(applied(u64::from(round) + 1)).unwrap();
        }
        let wants = store.checkpoint_reason(false).is_some();
        store.checkpoint().unwrap();
        assert!(store.checkpoint_reason(false).is_none());
        check(&store);
        let snapshot = store.snapshot().unwrap();
        for number in 0..KEYS {
            let found = snapshot.get(TREE, &key(number)).unwrap();
            assert_eq!(found.unwrap()[..], value(number, 30));
        }
        wants
    };
    assert!(wants(true, 640));
    assert!(!wants(true, 1280));
    assert!(!wants(false, 640));
}

#[test]
#[ignore = "needs temporary files on a disk"]
fn a_long_scan_reads_ahead_and_a_short_one_does_not() {
    let cold = Cold::new();
    let store = open(&cold.path);
    let Some((before, _)) = cold.evicted() else {
        return;
    };
    let scan = |most: usize, direction| {
        let mut count = 0;
        let all = (Bound::Unbounded, Bound::Unbounded);
        let snapshot = store.snapshot().unwrap();
        let visit = &mut |_: &[u8], _: &[u8]| {
            count += 1;
            if count < most {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        };
        snapshot.scan(TREE, all, direction, visit).unwrap();
    };
    // The first read of a value may verify its segment, which has 16 pages.
    scan(2, Direction::Backward);
    let (short, _) = cold.resident();
    assert!(short <= before + 40, "{before} pages, then {short}");
    // This scan covers less than half of the leaves.
    scan(2500, Direction::Forward);
    assert!(
        cold.wait_for((KEYS as usize * (256 + 20)) / PAGE_BYTES),
        "{:?}",
        cold.resident()
    );
}

#[test]
#[ignore = "needs temporary files on a disk"]
fn a_cold_get_reads_only_its_pages() {
    let pages_read = |expected_writes| {
        let cold = Cold::new();
        let store = open(&cold.path);
        store.hint(StoreHint::RandomWrites(expected_writes));
        let (before, _) = cold.evicted()?;
        let snapshot = store.snapshot().unwrap();
        let found = snapshot.get(TREE, &key(1000)).unwrap();
        assert_eq!(found.unwrap()[..], value(1000, 0));
        Some(cold.resident().0 - before)
    };
    if let Some(sparse) = pages_read(0)
        && rustix::param::page_size() == PAGE_BYTES
    {
        // The get reads a branch, a leaf and the value's pages.
        assert!(sparse <= 4, "{sparse} pages");
        assert!(pages_read(KEYS.into()) >= Some(16));
    }
}

#[test]
#[ignore = "needs a high `ulimit -l`"]
fn a_store_locked_in_memory_stays_resident_as_it_grows() {
    let cold = Cold::new();
    let store = open(&cold.path);
    store.hint(StoreHint::LockInMemory);
    let (_, before) = cold.resident();
    let mut batch = store.begin().unwrap();
    for number in KEYS..KEYS * 3 / 2 {
        batch.put(TREE, &key(number), &value(number, 0)).unwrap();
    }
    batch.publish(applied(2)).unwrap();
    store.checkpoint().unwrap();
    store.checkpoint().unwrap();
    evict(&cold.path);
    let (resident, pages) = cold.resident();
    assert!(pages > before);
    let limit = rustix::process::getrlimit(rustix::process::Resource::Memlock).current;
    if resident < pages && limit.is_some_and(|limit| limit < (pages * PAGE_BYTES) as u64) {
        return varve_testing::skip::unsupported("`ulimit -l` is too low");
    }
    assert_eq!(resident, pages);
    check(&store);
}

#[test]
#[ignore = "needs temporary files on a disk"]
fn a_reader_detects_an_uncached_page_without_blocking_on_it() {
    let cold = Cold::new();
    let snapshot = open(&cold.path).snapshot().unwrap();
    if cold.evicted().is_none() {
        return;
    }
    let may_wait = |number| snapshot.may_wait(Some((TREE, &key(number))));
    assert!(!snapshot.may_wait(None));
    assert!((0..KEYS).any(may_wait) && snapshot.may_wait(None));
    assert!((0..KEYS).filter(|it| may_wait(*it)).count() > KEYS as usize / 2);
    let is_warm_after_a_get = |number| {
        snapshot.get(TREE, &key(number % KEYS)).unwrap();
        !may_wait(number % KEYS) && !snapshot.may_wait(None)
    };
    assert!((0..100 * KEYS).any(is_warm_after_a_get));
}

#[test]
#[ignore = "needs temporary files on a disk"]
fn many_cache_misses_trigger_a_warm_up_if_the_store_fits_in_memory() {
    let value_pages = KEYS as usize * 256 / PAGE_BYTES;
    for (memory_bytes, looks, is_warmed) in [
        (1 << 40, 10_000, true),
        (1 << 20, 10_000, false),
        (1 << 40, 3, false),
    ] {
        let cold = Cold::new();
        let store = open(&cold.path).with_memory(memory_bytes);
        if cold.evicted().is_none() {
            return;
        }
        let snapshot = store.snapshot().unwrap();
        // The residency check itself reads no pages.
        // This key's value is far from the start of the file, which the open has read.
        let misses = (0..10_000).filter(|_| snapshot.may_wait(Some((TREE, &key(KEYS / 2)))));
        assert!(misses.take(looks).count() > 0);
        if is_warmed {
            assert!(cold.wait_for(value_pages), "{:?}", cold.resident());
        } else {
            std::thread::sleep(Duration::from_millis(200));
            assert!(cold.resident().0 < value_pages / 2);
        }
    }
}

#[test]
fn compacting_the_history_of_new_keys_leaves_no_garbage_in_the_value_log() {
    let dir = tempfile::tempdir().unwrap();
    let tree = open(&dir.path().join("store"));
    let mut store = Store::open(Arc::new(tree.clone())).unwrap();
    let mut txn = store.begin(Default::default()).unwrap();
    for number in 0..200 {
        let key = &[number; 200];
        let value = &[0; 4000];
        let put = PutRequest::new(key, value);
        txn.apply(&Command::Put(put)).unwrap();
    }
    txn.publish(applied(1)).unwrap();
    let before = tree.value_stats().dead_bytes;
    let mut txn = store.begin(Default::default()).unwrap();
    let revision = txn.revision();
    let physical = false;
    txn.apply(&Command::Compaction(CompactionRequest {
        revision,
        physical,
    }))
    .unwrap();
    while txn.compact_step(Default::default()).unwrap() {}
    txn.publish(applied(2)).unwrap();
    assert!(tree.value_stats().dead_bytes < before + 1000);
}
