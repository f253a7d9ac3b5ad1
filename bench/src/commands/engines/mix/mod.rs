//! One trial of `engines --op`: the load generator's workloads on an engine without a node.
//!
//! Each thread has keys of its own, so it knows the one right answer to each read. It works in *rounds* of
//! `--batch` operations, as a node serves that many clients: the reads share a snapshot, and the writes
//! are one durable batch after them.

use std::path::Path;
use std::sync::Mutex;
use std::time::Instant;

use varve_harness::Result;

use super::args::{EnginesArgs, MAX_BATCH_BYTES};
use super::data::{KEY_BYTES, Key, Values};
use super::flame::profiled;
use super::measure::{open_store, touch_memory};
use super::results::{Case, Outcome};
use super::stores::{BenchStore, Change, Snapshot};
use super::timeline::{Progress, Timeline};
use super::workers::Latencies;
use super::wrong_answer;
use crate::noise::Neighbours;
use crate::random::Random;
use crate::tuning::MIX_TIME;
use crate::usage::name_of;
use crate::workload::choice::{KnownKeys, OpChoice, OpMix, Workload};
use crate::workload::operation::OpKind;
use crate::workload::shape::LoadShape;
use crate::workload::value::key_bytes;

/// Loads a store in `folder`, and measures each mix on it. Fails at the first wrong answer.
pub(super) fn measure(args: &EnginesArgs, case: &Case, folder: &Path) -> Result<Outcome> {
    let neighbours = Neighbours::watch();
    let values = Values::of_sizes(args.data.value_size, args.data.compressible);
    let threads = case.in_flight as u32;
    let share = |thread| Share::new(&values, thread, threads, case.keys);
    let mut shares: Vec<_> = (0..threads).map(share).collect();
    args.child.limit_memory()?;
    let mut store = open_store(args, case, folder)?;
    store.load_sorted(&mut shares.iter().flat_map(Share::entries))?;
    store.checkpoint()?;
    let mut outcome = Outcome {
        durability: store.durability().into(),
        library: store.library(),
        threads: case.in_flight,
        ..Outcome::default()
    };
    let live_bytes = f64::from(case.keys) * (KEY_BYTES as f64 + args.data.value_size.mean());
    let end = args
        .step
        .end(live_bytes as u64, args.step_time.or(Some(MIX_TIME)));
    for mix in args.mixes() {
        let name = name_of(mix);
        let mut latencies = Latencies::new();
        touch_memory(args);
        let flame_file = args.step.flame_file(&args.output, case, &name);
        let timeline = profiled(flame_file.as_deref(), || {
            Timeline::of(folder, end, |progress| {
                let waiting = Mutex::new(shares.iter_mut());
                latencies.collect(case.in_flight, |latencies| {
                    let share = waiting.lock().expect("`next` does not panic").next();
                    share.map_or(Ok(()), |it| it.run(args, mix, &*store, progress, latencies))
                })?;
                // In a steady state, the work for later is as much at the start as at the end.
                if args.step.settle.is_none() {
                    store.checkpoint()?;
                }
                Ok(())
            })
        })?;
        outcome.add(&name, timeline, &latencies);
        store.read(&mut |snapshot| {
            let mut all = shares.iter();
            all.try_for_each(|share| share.scan(snapshot, 0, share.end()))
        })?;
    }
    store.close()?;
    outcome.foreign_cores = neighbours.cores();
    Ok(outcome)
}

/// The keys of one thread, which it numbers from 0.
struct Share<'v> {
    values: &'v Values,
    /// The start of the range of key numbers that this benchmark thread owns. Keys are generated from these
    /// numbers.
    first: u32,
    initial_keys: u32,
    /// The expected version of each of this thread's keys, for verifying reads. It is the sequence number of
    /// the key's last write, or 0 for the initial load.
    versions: Vec<u32>,
    writes: u32,
}

/// The writes of a round.
#[derive(Default)]
struct Round {
    /// The writes of one batch: the key number, the version, and the end offset of the value in the batch's
    /// value buffer.
    writes: Vec<(u32, u32, usize)>,
    values: Vec<u8>,
}

impl KnownKeys for Share<'_> {
    fn initial_keys(&self) -> u32 {
        self.initial_keys
    }

    fn end(&self) -> u32 {
        self.versions.len() as u32
    }

    fn has(&self, key: u32) -> bool {
        key < self.end()
    }
}

impl<'v> Share<'v> {
    fn new(values: &'v Values, thread: u32, threads: u32, keys: u32) -> Self {
        let initial_keys = keys / threads + u32::from(thread < keys % threads);
        Self {
            values,
            first: u32::MAX / threads * thread,
            initial_keys,
            // Zeroes would take their memory only later, under the limit of the engine.
            versions: (0..initial_keys).map(|_| std::hint::black_box(0)).collect(),
            writes: 0,
        }
    }

    fn key(&self, key: u32) -> Key {
        key_bytes(self.first + key)
    }

    fn entries(&self) -> impl Iterator<Item = (Key, Vec<u8>)> {
        (0..self.initial_keys).map(|key| {
            let mut value = Vec::new();
            self.values.push(self.first + key, 0, &mut value);
            (self.key(key), value)
        })
    }

    fn is_newest(&self, key: u32, value: &[u8]) -> bool {
        let version = self.versions.get(key as usize);
        version.is_some_and(|version| self.values.is(self.first + key, *version, value))
    }

    /// Makes at least one round, and more until the step is over.
    fn run(
        &mut self,
        args: &EnginesArgs,
        mix: OpMix,
        store: &dyn BenchStore,
        progress: &Progress,
        latencies: &mut Latencies,
    ) -> Result<()> {
        let shape = LoadShape {
            distribution: args.distribution,
            ..LoadShape::of("")
        };
        let mut workload = Workload::new(mix, &shape, self, 0);
        let mut random = Random::new(u64::from(self.first) << 32 | u64::from(self.writes));
        loop {
            let started = Instant::now();
            let mut round = Round::default();
            let mut operations = 0;
            store.read(&mut |snapshot| {
                while operations < args.data.batch && round.values.len() < MAX_BATCH_BYTES {
                    let (choice, key) = workload.choose(&mut random, self);
                    self.operate(choice, key, snapshot, &mut round)?;
                    operations += 1;
                }
                Ok(())
            })?;
            self.commit(store, &round)?;
            latencies.record(started);
            let put_bytes = round.writes.len() * KEY_BYTES + round.values.len();
            progress.add(operations as u64, put_bytes as u64);
            if progress.is_over() {
                return Ok(());
            }
        }
    }

    /// Makes the read of an operation, and adds its write to the round.
    fn operate(
        &mut self,
        choice: OpChoice,
        key: u32,
        snapshot: &dyn Snapshot,
        round: &mut Round,
    ) -> Result<()> {
        match choice.kind {
            OpKind::Get { .. } => self.get(snapshot, key)?,
            OpKind::Range { limit } => self.scan(snapshot, key, limit.min(self.end() - key))?,
            _ => {}
        }
        if choice.then_writes || matches!(choice.kind, OpKind::Put { .. }) {
            self.writes = self.writes.wrapping_add(1);
            self.values
                .push(self.first + key, self.writes, &mut round.values);
            round.writes.push((key, self.writes, round.values.len()));
        }
        Ok(())
    }

    fn get(&self, snapshot: &dyn Snapshot, key: u32) -> Result<()> {
        let mut is_right = false;
        snapshot.get(&self.key(key), &mut |value| {
            is_right = self.is_newest(key, value)
        })?;
        let wrong = || wrong_answer(format!("{} has a wrong value, or none", self.name(key)));
        is_right.then_some(()).ok_or_else(wrong)
    }

    fn scan(&self, snapshot: &dyn Snapshot, from: u32, count: u32) -> Result<()> {
        let mut next = from;
        let mut is_right = true;
        snapshot.scan(&self.key(from), count as usize, &mut |key, value| {
            is_right &= key == self.key(next) && self.is_newest(next, value);
            next += 1;
        })?;
        let wrong = || wrong_answer(format!("a scan from {} has wrong entries", self.name(from)));
        (is_right && next == from + count)
            .then_some(())
            .ok_or_else(wrong)
    }

    fn name(&self, key: u32) -> String {
        self.key(key).escape_ascii().to_string()
    }

    fn commit(&mut self, store: &dyn BenchStore, round: &Round) -> Result<()> {
        if round.writes.is_empty() {
            return Ok(());
        }
        let keys: Vec<Key> = round
            .writes
            .iter()
            .map(|(key, ..)| self.key(*key))
            .collect();
        let mut start = 0;
        let changes = keys
            .iter()
            .zip(&round.writes)
            .map(|(key, (.., end))| Change {
                key,
                value: Some(&round.values[std::mem::replace(&mut start, *end)..*end]),
            });
        store.commit(&changes.collect::<Vec<_>>())?;
        for (key, version, _) in &round.writes {
            match self.versions.get_mut(*key as usize) {
                Some(known) => *known = *version,
                None => self.versions.push(*version), // New keys follow each other.
            }
        }
        Ok(())
    }
}
