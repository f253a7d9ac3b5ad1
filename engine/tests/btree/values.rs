//! The value log: updates in place, and garbage collection.

use std::io::Read;
use std::ops::{Bound, ControlFlow};
use std::path::Path;
use std::time::Duration;

use varve_engine::backend::{
    Applied, Backend, Batch, Direction, Result, Scrub, Space, StoreHint, TreeId, VacuumExtent,
};
use varve_engine::btree::Btree;
use varve_engine::btree::inspect::{Inspector, Payload};
use varve_engine::conformance::{Model, Random, compare_all};
use varve_engine::disk::{Disk, OpenMode, SimDisk};

use crate::crash::{Acknowledged, visit};
use crate::{check, new_disk, open, path};

const TREE: TreeId = TreeId(1);

/// A store and its model.
struct Bench {
    disk: SimDisk,
    store: Btree,
    model: Model,
    random: Random,
    keys: usize,
}

fn key(number: usize) -> Vec<u8> {
    (number as u32).to_be_bytes().to_vec()
}

impl Bench {
    fn new(keys: usize, recording: bool) -> Self {
        let mut bench = Self::on(new_disk(recording), keys);
        for first in (0..keys).step_by(500) {
            bench.write(first..keys.min(first + 500), |_| ()).unwrap();
        }
        bench
    }

    /// Opens the store on `disk`, and takes its content as the model.
    fn on(disk: SimDisk, keys: usize) -> Self {
        let store = open(&disk).unwrap();
        let mut model = Model::default();
        let snapshot = store.snapshot().unwrap();
        model.applied = snapshot.applied();
        for (tree, entries) in (0..).map(TreeId).zip(&mut model.trees) {
            let note = &mut |key: &[u8], value: &[u8]| {
                entries.insert(key.to_vec(), value.to_vec());
                ControlFlow::Continue(())
            };
            let all = (Bound::Unbounded, Bound::Unbounded);
            snapshot.scan(tree, all, Direction::Forward, note).unwrap();
        }
        Self {
            disk,
            store,
            model,
            random: Random::new(1),
            keys,
        }
    }

    /// Puts values of 100 to 1,000 bytes. Calls `before_publish` while the batch is open.
    fn write(
        &mut self,
        keys: impl IntoIterator<Item = usize>,
        before_publish: impl FnOnce(&mut dyn Batch),
    ) -> Result<()> {
        let mut batch = self.store.begin()?;
        let mut written = Vec::new();
        for key in keys.into_iter().map(key) {
            let value = vec![self.random.number() as u8; 100 + self.random.below(900)];
            batch.put(TREE, &key, &value)?;
            assert_eq!(batch.get(TREE, &key)?.unwrap(), value);
            written.push((key, value));
        }
        before_publish(&mut *batch);
        let index = self.model.applied.index + 1;
        batch.publish(Applied { term: 1, index })?;
        self.model.applied = Applied { term: 1, index };
        self.model.tree(1).extend(written);
        Ok(())
    }

    fn some_keys(&mut self, count: usize) -> Vec<usize> {
        (0..count).map(|_| self.random.below(self.keys)).collect()
    }

    fn update(&mut self, count: usize) -> Result<()> {
        let keys = self.some_keys(count);
        self.write(keys, |_| ())
    }

    fn live_bytes(&self) -> u64 {
        let all = (Bound::Unbounded, Bound::Unbounded);
        self.store
            .snapshot()
            .unwrap()
            .sums(TREE, all)
            .unwrap()
            .bytes
    }

    fn vacuum(&self, extent: VacuumExtent) {
        self.store.start_vacuum(extent);
        while self.store.vacuums() {
            let mut batch = self.store.begin().unwrap();
            let more = batch.vacuum_step().unwrap();
            batch.publish(self.model.applied).unwrap();
            if !more {
                self.store.checkpoint().unwrap();
            }
        }
    }

    fn verify(&self) {
        compare_all(&*self.store.snapshot().unwrap(), &self.model).unwrap();
        check(&self.store);
    }
}

#[test]
fn after_a_checkpoint_a_leaf_is_copied_once_and_then_updated_in_place() {
    let mut bench = Bench::new(5000, false);
    let in_place = |bench: &mut Bench| {
        let before = bench.store.value_stats().updates_in_place;
        bench.write([7, 2007, 4007], |_| ()).unwrap();
        bench.store.value_stats().updates_in_place - before
    };
    assert_eq!(in_place(&mut bench), 3);
    bench.store.checkpoint().unwrap();
    assert_eq!([(); 3].map(|()| in_place(&mut bench)), [0, 3, 3]);
    bench.verify();
}

#[test]
fn snapshots_of_any_age_keep_their_values_and_subtree_sums() {
    let mut bench = Bench::new(2000, false);
    let mut held = Vec::new();
    for round in 0..80 {
        if round % 3 == 0 {
            held.push((bench.store.snapshot().unwrap(), bench.model.clone()));
        }
        bench.update(30).unwrap();
        let (snapshot, model) = &mut held[round / 4];
        let end = key(bench.random.below(2000));
        let before = model.tree(1).range(..end.clone());
        let bytes: usize = before.map(|(key, value)| key.len() + value.len()).sum();
        let sums = snapshot.sums(TREE, (Bound::Unbounded, Bound::Excluded(&end)));
        assert_eq!(sums.unwrap().bytes, bytes as u64);
    }
    assert!(bench.store.value_stats().updates_in_place > 500);
    for (snapshot, model) in &held {
        compare_all(&**snapshot, model).unwrap();
    }
    bench.verify();
}

#[test]
fn in_place_updates_survive_the_splits_and_merges_of_their_batch() {
    let mut bench = Bench::new(3000, false);
    let kept = (0..3000).filter(|number| number % 40 == 0);
    let inserted = |number| [key(1500), key(number)].concat();
    let deleted = (0..1000).filter(|number| number % 40 != 0).map(key);
    let start = key(2001);
    let end = key(2500);
    let change = |batch: &mut dyn Batch| {
        deleted
            .clone()
            .for_each(|key| assert!(batch.delete(TREE, &key).unwrap()));
        (0..900).for_each(|number| batch.put(TREE, &inserted(number), b"").unwrap());
        let range = (Bound::Included(&start[..]), Bound::Excluded(&end[..]));
        assert_eq!(batch.delete_range(TREE, range).unwrap(), 499);
    };
    bench.write(kept, change).unwrap();
    let tree = bench.model.tree(1);
    deleted
        .chain((2001..2500).map(key))
        .for_each(|key| drop(tree.remove(&key)));
    tree.extend((0..900).map(|number| (inserted(number), Vec::new())));
    bench.verify();
}

#[test]
fn a_dropped_batch_has_changed_nothing() {
    let mut bench = Bench::new(2000, false);
    let mut batch = bench.store.begin().unwrap();
    for number in (0..2000).step_by(20) {
        batch.put(TREE, &key(number), &[0; 900]).unwrap();
    }
    drop(batch);
    bench.update(10).unwrap();
    bench.verify();
}

/// Makes checkpoints between and inside batches, while garbage collection runs. Returns the first
/// crash state that matches no checkpoint. Tries one in every `stride` crash points.
fn crash_anywhere(stride: usize) -> std::result::Result<(), String> {
    let mut bench = Bench::new(600, true);
    let store = bench.store.clone();
    let disk = bench.disk.clone();
    let mut acknowledged = Vec::new();
    let mut checkpoint = |model: Model| {
        store.checkpoint().unwrap();
        let operations = disk.op_count();
        acknowledged.push(Acknowledged { operations, model });
    };
    checkpoint(bench.model.clone());
    for round in 0..12 {
        // A small update only extends the tail segment of the value log, which is far from the
        // leaves in the file.
        for _ in 0..[1, 12][round % 2] {
            let updated = bench.update([2, 30][round % 2]);
            updated.map_err(|error| error.to_string())?;
        }
        let model = bench.model.clone();
        let keys = bench.some_keys(8);
        bench.write(keys, |_| checkpoint(model)).unwrap();
    }
    assert!(bench.store.value_stats().moved_bytes > 0);
    let places = (acknowledged[0].operations..=disk.op_count()).step_by(stride);
    let mut states = places.flat_map(|place| (0..3).map(move |seed| (place, seed)));
    states.try_for_each(|(place, seed)| visit(&disk, &acknowledged, place, seed))
}

#[test]
#[ignore = "slow"]
fn a_crash_at_any_write_or_sync_recovers_to_a_checkpoint() {
    crash_anywhere(1).unwrap();
}

/// Returns a disk with a file of version 2, which has no value segments.
fn released_disk() -> SimDisk {
    let fixture = include_bytes!("../released/6837613.tar.gz");
    let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(&fixture[..]));
    let mut entries = archive.entries().unwrap().map(|entry| entry.unwrap());
    let tree = entries.find(|entry| entry.path().unwrap() == Path::new("db/tree.btree"));
    let mut bytes = Vec::new();
    tree.unwrap().read_to_end(&mut bytes).unwrap();
    assert_eq!(bytes[8], 2);
    let disk = new_disk(true);
    let file = disk.open(path(), OpenMode::Create).unwrap();
    file.write_at(&bytes, 0).unwrap();
    file.sync().unwrap();
    disk.sync_dir(path().parent().unwrap()).unwrap();
    disk
}

#[test]
fn a_format_2_file_survives_a_crash_while_its_first_value_segments_are_written() {
    let disk = released_disk();
    let start = disk.op_count();
    let mut bench = Bench::on(disk, 100);
    assert!(!bench.model.tree(1).is_empty());
    let mut acknowledged = vec![Acknowledged {
        operations: start,
        model: bench.model.clone(),
    }];
    // These checkpoints rewrite both meta pages in the new format.
    for _ in 0..3 {
        bench.update(80).unwrap();
        bench.store.checkpoint().unwrap();
        let operations = bench.disk.op_count();
        let model = bench.model.clone();
        acknowledged.push(Acknowledged { operations, model });
    }
    for place in start..=bench.disk.op_count() {
        for seed in 0..3 {
            visit(&bench.disk, &acknowledged, place, seed).unwrap();
        }
    }
}

/// Returns whether values that only extend the tail segment of the value log are durable. Tries
/// several sizes, so that in some no new page is near the tail.
fn is_tail_durable() -> bool {
    (6..=12).all(|thousands| {
        let mut bench = Bench::new(1000 * thousands, false);
        for _ in 0..4 {
            bench.update(1).unwrap();
            bench.store.checkpoint().unwrap();
        }
        open(&bench.disk.crash_now(0)).is_ok_and(|store| store.check().is_ok())
    })
}

#[test]
fn a_checkpoint_makes_the_tail_of_the_value_log_durable() {
    assert!(is_tail_durable());
}

#[cfg(feature = "mutations")]
#[test]
fn deliberate_bugs_in_leaf_sealing_and_value_log_writes_are_caught() {
    use varve_engine::mutations::{Mutation, switch_on};
    switch_on(Some(Mutation::SealIgnored));
    crash_anywhere(5).unwrap_err();
    switch_on(Some(Mutation::TailNotWritten));
    assert!(!is_tail_durable());
}

#[test]
fn overwrites_alone_keep_the_file_below_twice_its_content() {
    let mut bench = Bench::new(40_000, false);
    for round in 0..600 {
        bench.update(400).unwrap();
        if round % 10 == 0 {
            bench.store.checkpoint().unwrap();
        }
        let live = bench.live_bytes();
        let dead = bench.store.value_stats().dead_bytes;
        assert!(
            dead < live,
            "{dead} of {live} bytes are dead in round {round}"
        );
    }
    let live = bench.live_bytes();
    let file = bench.store.stats().file_bytes;
    let moved = bench.store.value_stats().moved_bytes;
    println!("{live} bytes live, {file} in the file, {moved} moved");
    // A small store also has its full-disk reserve, and grows in steps.
    assert!(file < 2 * live + (6 << 20));
    assert!(moved < 600 * 400 * 550 * 3 / 2);
    bench.verify();
}

#[test]
fn overwritten_values_in_the_value_log_do_not_count_as_used_bytes() {
    let mut bench = Bench::new(40_000, false);
    bench.update(10_000).unwrap();
    bench.store.checkpoint().unwrap();
    drop(bench.store.begin());
    let live = bench.live_bytes();
    let dead = bench.store.value_stats().dead_bytes;
    let used = bench.store.stats().used_bytes;
    assert!(dead > live / 6, "{dead} bytes are dead");
    assert!((live..live + live / 8).contains(&used), "{used} for {live}");
}

#[test]
fn a_damaged_leaf_does_not_stop_garbage_collection() {
    let mut bench = Bench::new(10_000, false);
    bench.store.checkpoint().unwrap();
    let inspector = Inspector::open(&bench.disk, path()).unwrap();
    let root = inspector.page(inspector.tree(1).unwrap().root).unwrap();
    let Payload::Child { page, .. } = root.slots[0].1 else {
        panic!("the root is a leaf");
    };
    bench.disk.corrupt(path(), page * 4096 + 4000, 1).unwrap();
    bench.store = open(&bench.disk).unwrap();
    for _ in 0..200 {
        let keys = bench.some_keys(200);
        bench
            .write(keys.into_iter().filter(|key| *key > 300), |_| ())
            .unwrap();
    }
    assert_eq!(bench.store.damage().places, 1);
    assert!(bench.store.value_stats().dead_bytes < bench.live_bytes());
}

#[test]
fn a_vacuum_reclaims_the_space_of_dead_values() {
    let mut bench = Bench::new(40_000, false);
    for _ in 0..200 {
        bench.update(400).unwrap();
    }
    bench.vacuum(VacuumExtent::All);
    let live = bench.live_bytes();
    let file = bench.store.stats().file_bytes;
    assert!(
        file < live + live / 10 + (3 << 20),
        "{file} bytes for {live}"
    );
    bench.verify();
}

#[test]
fn an_unfinished_garbage_collection_releases_its_space_once_writes_stop() {
    let mut bench = Bench::new(40_000, false);
    while bench.store.value_stats().moved_bytes == 0 {
        bench.update(100).unwrap();
    }
    let all = (Bound::Unbounded, Bound::Unbounded);
    let delete = |batch: &mut dyn Batch| assert_eq!(batch.delete_range(TREE, all).unwrap(), 40_000);
    bench.write([], delete).unwrap();
    bench.store.checkpoint().unwrap();
    for _ in 0..3 {
        if bench.store.wants_vacuum(true) {
            bench.vacuum(VacuumExtent::Spare { idle: true });
        }
    }
    let file = bench.store.stats().file_bytes;
    assert!(
        file < 2 << 20 && !bench.store.wants_vacuum(true),
        "{file} bytes"
    );
    check(&bench.store);
}

#[test]
fn writes_resume_on_a_full_disk_once_overwritten_values_are_reclaimed() {
    let mut bench = Bench::new(20_000, false);
    bench.store.checkpoint().unwrap();
    // The disk has less space than garbage collection would normally use.
    bench
        .disk
        .set_capacity(Some(bench.disk.used_bytes() + bench.live_bytes() / 5));
    let mut written = 0;
    let mut refused = 0;
    while written < 600 {
        match bench.update(100) {
            Ok(()) => written += 1,
            Err(error) => {
                assert!(
                    error.is_no_space() && refused < 3000,
                    "{written} batches: {error}"
                );
                refused += 1;
                bench.store.checkpoint().unwrap();
            }
        }
    }
    println!("{refused} refusals");
    assert!(refused > 0);
    bench.verify();
}

#[test]
fn a_store_that_is_shutting_down_abandons_only_a_long_checkpoint() {
    let disk = new_disk(false);
    let store = open(&disk).unwrap();
    store.hint(StoreHint::Closing);
    std::thread::sleep(Duration::from_millis(250));
    let put = |bytes, index| {
        let mut batch = store.begin().unwrap();
        batch.put(TREE, b"key", &vec![1; bytes]).unwrap();
        batch.publish(Applied { term: 1, index }).unwrap();
        store.checkpoint().unwrap().index
    };
    assert_eq!((put(1 << 20, 1), put(34 << 20, 2)), (1, 1));
    check(&store);
    drop(store);
    check(&open(&disk).unwrap());
}

#[test]
fn checkpoints_count_the_bytes_that_they_write() {
    let store = open(&new_disk(false)).unwrap();
    let checkpoint_of = |keys: u32| {
        let before = store.value_stats().checkpointed_bytes;
        let mut batch = store.begin().unwrap();
        for key in (0..keys).map(u32::to_be_bytes) {
            batch.put(TreeId(0), &key, &[7; 200]).unwrap();
        }
        batch.publish(Applied::default()).unwrap();
        assert_eq!(store.value_stats().checkpointed_bytes, before);
        store.checkpoint().unwrap();
        store.value_stats().checkpointed_bytes - before
    };
    let of_all = checkpoint_of(50_000);
    let used = store.stats().used_bytes;
    assert!(of_all.abs_diff(used) < used / 100, "{of_all} of {used}");
    let of_one = checkpoint_of(1);
    assert!((1..of_all / 20).contains(&of_one), "{of_one}");
}
