//! Compares a store with a model, with keys and values on both sides of every size threshold, on
//! kernels with large pages, on disks that fill up, and with flipped bits. The store keeps running
//! after each of these.
//!
//! The rule: a store gives the right answer or an error, and can always make room.
//!
//! `VARVE_HARDSHIP_SEEDS` sets the number of runs.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use varve_engine::backend::{Applied, Upkeep, VacuumExtent};
use varve_engine::btree::{Btree, Options};
use varve_engine::conformance::Random;
use varve_engine::disk::sim::{Fault, FaultOn};
use varve_engine::disk::{Disk, OpenMode, SimDisk};
use varve_engine::mvcc::{BatchOptions, MvccError, Store};
use varve_types::{Command, CompactionRequest, DeleteRangeRequest, PutRequest};

const PATH: &str = "/store";

/// Key lengths around the size thresholds: of an entry in a leaf, of a stored key, and of a chunk
/// of a long key.
const KEY_BYTES: [usize; 12] = [6, 9, 20, 60, 60, 250, 700, 1920, 1928, 1929, 3837, 9000];
/// Value lengths around the limits for a value in a leaf, for a value without a prefix copied into
/// the leaf, for half a page, and for a segment. A record adds about 10 to 30 bytes.
const VALUE_BYTES: [Range<usize>; 7] = [
    0..2,
    40..70,
    200..600,
    990..1030,
    1950..2050,
    16_340..16_400,
    30_000..70_000,
];
/// All values end with this byte, so that a run finds them in the file.
const FILLER: u8 = 0xa7;

/// The length of each value, and the number of the batch that wrote it.
type Model = BTreeMap<usize, (usize, u64)>;

/// The result of a step. An error describes how the store misbehaved.
type HardshipResult<T = ()> = Result<T, String>;

fn value_of((length, batch): (usize, u64)) -> Vec<u8> {
    let bytes = batch.to_le_bytes().into_iter();
    bytes
        .chain(std::iter::repeat(FILLER))
        .take(length)
        .collect()
}

fn is_full(error: &MvccError) -> bool {
    matches!(error, MvccError::Backend(error) if error.is_no_space())
}

fn open(disk: &SimDisk) -> Result<Store, MvccError> {
    let tree = Btree::open(disk, Path::new(PATH), Options { map_bytes: 1 << 28 })?;
    Store::open(Arc::new(tree))
}

struct Run {
    random: Random,
    disk: SimDisk,
    store: Store,
    key_bytes: usize,
    value_bytes: [Range<usize>; 2],
    /// The number of keys that puts choose from.
    keys: usize,
    model: Model,
    /// The model at the last checkpoint.
    durable: Model,
    batches: u64,
    is_damaged: bool,
}

impl Run {
    fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let disk = SimDisk::new();
        disk.set_kernel_page_bytes([4, 16, 64, 64][random.below(4)] << 10);
        let key_bytes = KEY_BYTES[random.below(KEY_BYTES.len())];
        let value_bytes = [(); 2].map(|()| VALUE_BYTES[random.below(VALUE_BYTES.len())].clone());
        let entry_bytes = 30 + key_bytes + (value_bytes[0].end + value_bytes[1].end) / 2;
        Self {
            store: open(&disk).unwrap(),
            keys: (2 << 20) / entry_bytes.max(200),
            random,
            disk,
            key_bytes,
            value_bytes,
            model: Model::new(),
            durable: Model::new(),
            batches: 0,
            is_damaged: false,
        }
    }

    fn key(&self, number: usize) -> Vec<u8> {
        let mut key = format!("k{number:05}").into_bytes();
        key.resize(self.key_bytes, b'x');
        key
    }

    /// Returns the value of an operation, or `None` for an allowed failure: on a full disk, or
    /// after a flipped bit. Any other failure is an error.
    fn allowed<T>(&self, result: Result<T, MvccError>) -> HardshipResult<Option<T>> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(error) if is_full(&error) || self.is_damaged => Ok(None),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Applies one batch. Returns whether it has taken effect.
    fn apply(&mut self, commands: &[Command<'_>], may_use_reserve: bool) -> HardshipResult<bool> {
        let applied = Applied {
            term: 1,
            index: self.batches + 1,
        };
        let published = self
            .store
            .begin(BatchOptions::default())
            .and_then(|mut txn| {
                if may_use_reserve {
                    txn.use_reserve();
                }
                for command in commands {
                    txn.apply_silent(command)?.result?;
                }
                txn.publish(applied)
            });
        let is_done = self.allowed(published)?.is_some();
        self.batches += u64::from(is_done);
        Ok(is_done)
    }

    /// Applies one batch. If the disk is full, runs maintenance and retries.
    fn apply_patiently(
        &mut self,
        commands: &[Command<'_>],
        may_use_reserve: bool,
    ) -> HardshipResult<bool> {
        for _ in 0..3 {
            if self.apply(commands, may_use_reserve)? {
                return Ok(true);
            }
            self.tidy()?;
        }
        Ok(false)
    }

    fn put(&mut self, numbers: impl Iterator<Item = usize>) -> HardshipResult<bool> {
        let mut changes = Model::new();
        for number in numbers {
            let lengths = &self.value_bytes[self.random.below(2)];
            let length = lengths.start + self.random.below(lengths.len());
            changes.insert(number, (length, self.batches));
        }
        let entry = |(number, value): (&usize, &_)| (self.key(*number), value_of(*value));
        let entries: Vec<_> = changes.iter().map(entry).collect();
        let puts = entries
            .iter()
            .map(|(key, value)| PutRequest::new(key, value));
        let is_done = self.apply_patiently(&Vec::from_iter(puts.map(Command::Put)), false)?;
        if is_done {
            self.model.append(&mut changes);
        }
        Ok(is_done)
    }

    fn put_some(&mut self) -> HardshipResult<bool> {
        let count = 1 + self.random.below(self.keys / 4);
        let numbers: Vec<_> = (0..count).map(|_| self.random.below(self.keys)).collect();
        self.put(numbers.into_iter())
    }

    fn delete(&mut self, numbers: Range<usize>) -> HardshipResult<bool> {
        let first = self.key(numbers.start);
        let until = self.key(numbers.end);
        let delete = Command::DeleteRange(DeleteRangeRequest::new(&first, &until));
        let is_done = self.apply_patiently(&[delete], true)?;
        if is_done {
            self.model.retain(|number, _| !numbers.contains(number));
        }
        Ok(is_done)
    }

    fn compact(&mut self) -> HardshipResult<bool> {
        let view = self.store.view();
        let request = CompactionRequest {
            revision: view.revision(),
            physical: false,
        };
        let is_compacted = view.compacted() == view.revision();
        drop(view);
        Ok(is_compacted || self.apply_patiently(&[Command::Compaction(request)], false)?)
    }

    fn checkpoint(&mut self) -> HardshipResult<bool> {
        let made = self.store.backend().checkpoint();
        let is_done = self.allowed(made.map_err(MvccError::from))?.is_some();
        if is_done {
            self.durable.clone_from(&self.model);
        }
        Ok(is_done)
    }

    /// Runs a node's background maintenance until no work is left that the free space allows.
    fn tidy(&mut self) -> HardshipResult {
        let mut idle_rounds = 0;
        while idle_rounds < 2 {
            let step = self
                .store
                .tidy(&mut Upkeep::default(), Instant::now(), false);
            if self.allowed(step)? == Some(true) {
                idle_rounds = 0;
            } else {
                self.checkpoint()?;
                idle_rounds += 1;
            }
        }
        Ok(())
    }

    fn vacuum(&mut self) -> HardshipResult {
        self.store.backend().start_vacuum(VacuumExtent::All);
        self.tidy()
    }

    fn compare(&self) -> HardshipResult {
        let view = self.store.view();
        for number in (0..self.keys).chain(self.model.range(self.keys..).map(|it| *it.0)) {
            let expected = self.model.get(&number).copied().map(value_of);
            match view.get(&self.key(number), |kv| kv.value.to_vec()) {
                Ok(found) if found == expected => {}
                Ok(_) => return Err(format!("key {number} has a wrong value")),
                Err(_) if self.is_damaged => {}
                Err(error) => return Err(error.to_string()),
            }
        }
        self.allowed(self.store.check()).map(drop)
    }

    /// Loses all that was not synced, and opens the store on a disk with room. Returns false if damage
    /// keeps it from opening.
    fn lose_power(&mut self) -> HardshipResult<bool> {
        self.disk = self.disk.crash_now(0);
        let Some(store) = self.allowed(open(&self.disk))? else {
            return Ok(false);
        };
        self.store = store;
        self.model.clone_from(&self.durable);
        self.compare().map(|()| true)
    }

    fn file(&self) -> Vec<u8> {
        let file = self.disk.open(Path::new(PATH), OpenMode::Existing).unwrap();
        let mut bytes = vec![0; file.len().unwrap() as usize];
        file.read_exact_at(&mut bytes, 0).unwrap();
        bytes
    }

    fn flip(&mut self, offset: usize) {
        let bit = 1 << self.random.below(8);
        let flipped = self.disk.corrupt(Path::new(PATH), offset as u64, bit);
        flipped.unwrap();
        self.is_damaged = true;
    }

    /// Flips a bit of a store that is closed, often in a meta page.
    fn flip_anywhere(&mut self) -> HardshipResult<bool> {
        if self.checkpoint()? {
            // Keeps all unsynced data, which includes the second meta page. The kernel writes that
            // page at an unspecified later time.
            self.disk = self.disk.crash_now(1);
            let offset = match self.random.below(4) {
                page @ 0..2 => page * 4096 + self.random.below(512),
                _ => self.random.below(self.file().len()),
            };
            self.flip(offset);
        }
        self.lose_power()
    }

    /// Flips bits in values that the open store has verified. Their next read must fail.
    fn flip_in_values(&mut self) -> HardshipResult<bool> {
        self.checkpoint()?;
        if !self.lose_power()? {
            return Ok(false);
        }
        let bytes = self.file();
        for _ in 0..4 {
            let from = self.random.below(bytes.len());
            if let Some(at) = bytes[from..].windows(24).position(|it| it == [FILLER; 24]) {
                self.flip(from + at + 12);
            }
        }
        Ok(true)
    }

    /// Fills the disk until not even one put fits. Deleting all keys and compacting must make room.
    fn fill_and_clear(&mut self) -> HardshipResult {
        self.disk.clear_faults();
        self.put(0..self.keys)?;
        self.compact()?;
        self.vacuum()?;
        self.disk.set_capacity(Some(self.disk.used_bytes()));
        let mut end = self.keys;
        for count in [self.keys / 8, self.keys / 64 + 1, 1] {
            while end + count < 99_999 && self.put(end..end + count)? {
                end += count;
            }
        }
        let last = [Command::Put(PutRequest::new(b"last", b""))];
        let has_room = self.delete(0..99_999)?
            && self.apply_patiently(&last, true)?
            && self.compact()?
            && self.tidy().and_then(|()| self.put(0..self.keys / 4))?;
        self.disk.set_capacity(None);
        if !has_room {
            return Err(format!("no room: {:?}", self.store.backend().stats()));
        }
        Ok(())
    }

    /// Runs one random step. Returns false if the run cannot continue.
    fn step(&mut self, may_damage: bool) -> HardshipResult<bool> {
        match self.random.below(20) {
            0 => {
                let first = self.random.below(self.keys);
                let count = 1 + self.random.below(self.keys);
                self.delete(first..first + count)?;
            }
            1 | 2 => drop(self.compact()?),
            3 => self.tidy()?,
            4 | 5 => self.vacuum()?,
            6 | 7 => drop(self.checkpoint()?),
            8 | 9 => return self.lose_power(),
            10 => self.disk.inject(Fault {
                on: FaultOn::Allocate,
                after: self.random.below(4) as u64,
                forever: true,
                path_contains: String::new(),
                errno: libc::ENOSPC,
            }),
            11 if !self.is_damaged => self.fill_and_clear()?,
            12 if may_damage => return self.flip_anywhere(),
            13 if may_damage => return self.flip_in_values(),
            _ => drop(self.put_some()?),
        }
        Ok(true)
    }

    fn run(mut self) -> HardshipResult {
        for step in 0..40 {
            let goes_on = self.step(step >= 15);
            if !goes_on.map_err(|what| format!("step {step}: {what}"))? {
                return Ok(());
            }
        }
        self.checkpoint()?;
        self.lose_power().map(drop)
    }
}

/// Returns the first violation in `seeds` runs.
fn first_violation(seeds: u64) -> Option<String> {
    (0..seeds).find_map(|seed| {
        let what = Run::new(seed).run().err()?;
        Some(format!("seed {seed}, {what}"))
    })
}

#[test]
fn under_random_disk_faults_a_store_returns_correct_data_or_an_error_and_can_always_free_space() {
    let seeds = crate::variable("VARVE_HARDSHIP_SEEDS", 16);
    assert_eq!(first_violation(seeds), None);
}

#[cfg(feature = "mutations")]
mod deliberate_bugs {
    use varve_engine::mutations::{Mutation, switch_on};

    #[test]
    #[ignore = "slow"]
    fn random_runs_with_disk_faults_catch_each_deliberate_bug() {
        for (bug, symptom) in [
            (Mutation::GrowsInsidePage, "is damaged"),
            (Mutation::OlderMetaTrusted, "wrong value"),
            (Mutation::ReadUnverified, "wrong value"),
            (Mutation::NoRoomToDelete, "no room"),
        ] {
            switch_on(Some(bug));
            let found = super::first_violation(200);
            println!("{bug:?}: {found:?}");
            assert!(found.is_some_and(|what| what.contains(symptom)), "{bug:?}");
        }
    }
}
