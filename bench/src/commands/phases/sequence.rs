//! The phases in their order, their data, and the calls that they need from an engine.

use std::ops::Range;
use std::path::Path;
use std::time::Instant;

use serde::{Deserialize, Serialize};

use crate::host::size::Size;
use crate::random::Random;

pub(super) type AnyResult<T = ()> = Result<T, Box<dyn std::error::Error + Send + Sync>>;
pub(super) type Key = [u8; 24];
pub(super) type Value = [u8; 150];

/// Entries that a short range reads.
pub(super) const RANGE_ENTRIES: usize = 10;
/// The cache of an engine that has one. It holds the whole store, as the page cache does for the others.
#[cfg(feature = "engines")]
pub(super) const CACHE_BYTES: usize = 4 << 30;
const BATCHES: u64 = 100;
const READING_THREADS: u64 = 4;

/// An engine. Each write is one atomic commit, which is synced unless its name says otherwise. Each read
/// uses one snapshot, and passes the values to `see`.
pub(super) trait Contender: Sized + Sync {
    /// Whether the engine can take its first and last entry repeatedly, without slowing down.
    const POPS: bool = true;

    fn open(folder: &Path) -> AnyResult<Self>;
    fn insert(&self, entries: impl Iterator<Item = (Key, Value)>) -> AnyResult;
    /// Inserts up to some thousand entries.
    fn insert_few(&self, entries: impl Iterator<Item = (Key, Value)>) -> AnyResult {
        self.insert(entries)
    }
    /// Commits each entry alone and without a sync. It must be readable at once.
    fn insert_unsynced(&self, entries: impl Iterator<Item = (Key, Value)>) -> AnyResult;
    /// Inserts ascending keys that are above all others. This need not be atomic.
    fn append(&self, entries: impl Iterator<Item = (Key, Value)>) -> AnyResult;
    fn len(&self) -> AnyResult<u64>;
    fn get(&self, keys: impl Iterator<Item = Key>, see: impl FnMut(&[u8])) -> AnyResult;
    /// Reads [`RANGE_ENTRIES`] entries from each of `starts` on.
    fn ranges(&self, starts: impl Iterator<Item = Key>, see: impl FnMut(&[u8])) -> AnyResult;
    fn remove(&self, keys: impl Iterator<Item = Key>) -> AnyResult;
    /// Calls `keep` once for each entry in order, and removes those for which it returns false.
    fn retain(&self, keep: impl FnMut() -> bool) -> AnyResult;
    /// Removes `count` entries from each end.
    fn pop(&self, count: u64) -> AnyResult;
    /// Returns free space to the file system.
    fn compact(self) -> AnyResult<Self>;
    /// Closes the store cleanly.
    fn close(self) -> AnyResult {
        Ok(())
    }
    /// Runs after each phase that writes, and is not timed. redb's benchmark does nothing here.
    fn settle(&self) -> AnyResult {
        Ok(())
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Figure {
    pub(super) phase: String,
    pub(super) unit: String,
    pub(super) value: f64,
}

/// The result of one run.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Outcome {
    pub(super) figures: Vec<Figure>,
    /// A digest of each read, which must be the same for all engines.
    pub(super) answers: Vec<u64>,
}

impl Outcome {
    fn add(&mut self, phase: &str, unit: &str, value: f64) {
        self.figures.push(Figure {
            phase: phase.to_owned(),
            unit: unit.to_owned(),
            value,
        });
    }

    fn time(&mut self, phase: &str, work: impl FnOnce() -> AnyResult) -> AnyResult {
        let started = Instant::now();
        work()?;
        self.add(phase, "ms", started.elapsed().as_secs_f64() * 1e3);
        Ok(())
    }

    fn time_write(
        &mut self,
        phase: &str,
        store: &impl Contender,
        write: impl FnOnce() -> AnyResult,
    ) -> AnyResult {
        self.time(phase, write)?;
        store.settle()
    }

    /// Times a read twice, because the first pass may fill a cache.
    fn time_read(&mut self, phase: &str, read: impl Fn() -> AnyResult<u64>) -> AnyResult {
        for _ in 0..2 {
            let mut answer = 0;
            self.time(phase, || read().map(|it| answer = it))?;
            self.answers.push(answer);
        }
        Ok(())
    }

    /// Opens the store again before it measures, because an engine may delete obsolete files only then.
    fn add_size<C: Contender>(&mut self, phase: &str, store: C, folder: &Path) -> AnyResult<C> {
        store.close()?;
        let store = C::open(folder)?;
        self.add(phase, "MB", Size::of(folder)?.allocated as f64 / 1e6);
        Ok(store)
    }
}

fn random_bytes<const N: usize>(seed: u64) -> [u8; N] {
    let mut random = Random::new(seed);
    let mut bytes = [0; N];
    for part in bytes.chunks_mut(8) {
        part.copy_from_slice(&random.next_u64().to_le_bytes()[..part.len()]);
    }
    bytes
}

fn keys(numbers: Range<u64>) -> impl Iterator<Item = Key> {
    numbers.map(random_bytes)
}

fn entries(numbers: Range<u64>) -> impl Iterator<Item = (Key, Value)> {
    numbers.map(|number| (random_bytes(number), random_bytes(!number)))
}

fn sorted_entries(numbers: Range<u64>) -> impl Iterator<Item = (Key, Value)> {
    numbers.map(|number| {
        let mut key = [u8::MAX; 24];
        key[16..].copy_from_slice(&number.to_be_bytes());
        (key, random_bytes(number))
    })
}

/// Returns the sum of the first bytes of the values of these keys.
fn gets(store: &impl Contender, numbers: Range<u64>) -> AnyResult<u64> {
    let mut sum = 0;
    store.get(keys(numbers), |value| sum += u64::from(value[0]))?;
    Ok(sum)
}

/// Returns the same sum for the short ranges that begin at these keys.
fn ranges(store: &impl Contender, numbers: Range<u64>) -> AnyResult<u64> {
    let mut sum = 0;
    store.ranges(keys(numbers), |value| sum += u64::from(value[0]))?;
    Ok(sum)
}

fn threaded_gets(store: &impl Contender, count: u64) -> AnyResult<u64> {
    let start = |thread| count * thread / READING_THREADS;
    std::thread::scope(|scope| {
        let spawn = |thread| scope.spawn(move || gets(store, start(thread)..start(thread + 1)));
        let threads = Vec::from_iter((0..READING_THREADS).map(spawn));
        let sums = threads.into_iter().map(|thread| thread.join());
        sums.map(|sum| sum.map_err(|_| "a reader has panicked")?)
            .sum()
    })
}

/// Runs all phases on a new store in `folder`, which begins with `count` keys.
pub(super) fn run<C: Contender>(folder: &Path, count: u64) -> AnyResult<Outcome> {
    std::fs::create_dir_all(folder)?;
    let store = C::open(folder)?;
    let mut outcome = Outcome::default();
    let mut used = 0;
    let mut new = |count| {
        used += count;
        entries(used - count..used)
    };
    let few = count / 1000;
    outcome.time_write("bulk load", &store, || store.insert(new(count)))?;
    outcome.time_write("single writes", &store, || {
        (0..few).try_for_each(|_| store.insert_few(new(1)))
    })?;
    outcome.time_write("batch writes", &store, || {
        (0..BATCHES).try_for_each(|_| store.insert_few(new(few)))
    })?;
    outcome.time_write("unsynced writes", &store, || {
        store.insert_unsynced(new(count / 100))
    })?;

    let all = store.len()?;
    outcome.time_read("len", || store.len())?;
    outcome.time_read("random reads", || gets(&store, 0..count / 5))?;
    outcome.time_read("range reads", || ranges(&store, 0..count / 20))?;
    outcome.time_read("threaded reads", || threaded_gets(&store, all))?;

    outcome.time_write("removals", &store, || store.remove(keys(0..all / 2)))?;
    let mut is_kept = true;
    let every_second = || {
        is_kept = !is_kept;
        is_kept
    };
    outcome.time_write("retain", &store, || store.retain(every_second))?;
    store.insert(new(all / 4))?;
    store.settle()?;
    if C::POPS {
        outcome.time_write("pop", &store, || store.pop(count / 40))?;
    } else {
        store.pop(count / 40)?;
    }
    store.insert(new(count / 20))?;
    store.settle()?;

    let store = outcome.add_size("size", store, folder)?;
    let store = outcome.add_size("compacted size", store.compact()?, folder)?;
    outcome.time_write("sorted load", &store, || {
        store.append(sorted_entries(0..count / 5))
    })?;
    outcome
        .answers
        .extend([store.len()?, ranges(&store, 0..few)?]);
    Ok(outcome)
}
