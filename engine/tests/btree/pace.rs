//! A checkpoint adapts its steps to a concurrent writer, and stays consistent at any pace.

use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};

use varve_engine::backend::{Applied, Backend, Space, TreeId};
use varve_engine::btree::{Btree, Options};

use crate::hooked::HookedDisk;
use crate::{check, new_disk, open, path};

const MIB: u64 = 1 << 20;
const STORE_MIB: u64 = 12;
/// The least time that the disk takes for a write-back step.
const STEP_TIME: Duration = Duration::from_millis(10);

/// Writes `bytes` of 4 KiB values to the lowest keys, in one batch with the log index `index`.
fn write(store: &Btree, index: u64, bytes: u64) {
    let mut batch = store.begin().expect("a batch");
    for key in 0..bytes / 4096 {
        let put = batch.put(TreeId(1), &key.to_be_bytes(), &[index as u8; 4096]);
        put.expect("put");
    }
    batch.publish(Applied { term: 1, index }).expect("publish");
}

/// Makes a checkpoint while `bytes` are written during each write-back step, and then loses power.
/// Returns the length of each step, and the pause before it.
fn steps_beside_a_writer(bytes: u64) -> Vec<(u64, Duration)> {
    let disk = new_disk(false);
    let mut hooked = HookedDisk::new(disk.clone(), "store");
    let (started, starts) = mpsc::channel();
    let (end, ended) = mpsc::channel();
    let ended = Mutex::new(ended);
    hooked.write_back = Arc::new(move |length| {
        // Write-backs below 1 MiB are ignored: they cover a meta page, or the end of the file.
        if length >= MIB {
            started.send(length).expect("the test listens");
            ended.lock().unwrap().recv().expect("the test answers");
        }
    });
    let store = Btree::open(&hooked, path(), Options { map_bytes: 1 << 28 }).expect("a new store");
    write(&store, 1, STORE_MIB * MIB);
    let mut steps = Vec::new();
    std::thread::scope(|scope| {
        let checkpoint = scope.spawn(|| store.checkpoint().expect("a checkpoint"));
        let end = end;
        let mut last_end = Instant::now();
        while !checkpoint.is_finished() {
            let Ok(length) = starts.recv_timeout(STEP_TIME) else {
                continue;
            };
            steps.push((length, last_end.elapsed()));
            write(&store, 1 + steps.len() as u64, bytes);
            std::thread::sleep(STEP_TIME);
            last_end = Instant::now();
            end.send(()).expect("the step waits");
        }
    });
    for seed in 0..3 {
        let store = open(&disk.crash_now(seed)).expect("opens after the crash");
        check(&store);
        let snapshot = store.snapshot().expect("a snapshot");
        for key in 0..STORE_MIB * MIB / 4096 {
            let value = snapshot.get(TreeId(1), &key.to_be_bytes()).expect("get");
            assert!(value.as_deref() == Some(&[1; 4096]), "key {key}");
        }
    }
    steps
}

#[test]
fn with_a_slow_writer_a_checkpoint_writes_1_mib_at_a_time_and_pauses_in_between() {
    let steps = steps_beside_a_writer(4096);
    assert!(steps.len() as u64 >= STORE_MIB, "{steps:?}");
    assert!(steps.iter().all(|it| it.0 == MIB), "{steps:?}");
    // The writer is noticed after the first write-back step.
    let pauses = steps[2..].iter().map(|it| it.1);
    assert!(pauses.min() >= Some(3 * STEP_TIME), "{steps:?}");
}

#[test]
fn checkpoint_steps_get_longer_to_keep_ahead_of_a_fast_writer() {
    let steps = steps_beside_a_writer(2 * MIB);
    assert!(steps[0].0 == MIB && steps[1].0 >= 4 * MIB, "{steps:?}");
}

#[test]
fn a_checkpoint_does_not_write_pages_that_were_already_freed() {
    let disk = new_disk(false);
    let mut hooked = HookedDisk::new(disk.clone(), "store");
    let (written, lengths) = mpsc::channel();
    hooked.write_back = Arc::new(move |length| written.send(length).expect("the test listens"));
    let store = Btree::open(&hooked, path(), Options { map_bytes: 1 << 28 }).expect("a new store");
    write(&store, 1, 4 * MIB);
    write(&store, 2, 4 * MIB);
    store.checkpoint().expect("a checkpoint");
    assert!((4 * MIB..5 * MIB).contains(&lengths.try_iter().sum()));
    check(&open(&disk.crash_now(1)).expect("opens after the crash"));
}

#[test]
fn steady_updates_trigger_garbage_collection_but_no_vacuum() {
    let store =
        Btree::open(&new_disk(false), path(), Options { map_bytes: 1 << 28 }).expect("a new store");
    write(&store, 1, 48 * MIB);
    let mut state = 1;
    for index in 2..50 {
        let mut batch = store.begin().expect("a batch");
        for _ in 0..256 {
            let key = varve_engine::random::next(&mut state) % (48 * 256);
            batch
                .put(TreeId(1), &key.to_be_bytes(), &[2; 4096])
                .expect("put");
        }
        batch.publish(Applied { term: 1, index }).expect("publish");
        store.checkpoint().expect("a checkpoint");
        assert!(!store.wants_vacuum(false), "after batch {index}");
    }
    assert!(store.value_stats().moved_bytes > 0);
}
