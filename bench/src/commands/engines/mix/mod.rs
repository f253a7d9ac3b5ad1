//! One trial of `engines --op`: the load generator's workloads on an engine without a node.
//!
//! A thread works in *rounds* of `--batch` operations, as a node serves that many clients: the reads share a
//! snapshot, and the writes are one durable batch after them. All threads use all keys, as in YCSB.

mod versions;

use std::path::Path;
use std::time::Instant;

use parking_lot::Mutex;
use varve_harness::Result;

use self::versions::{Expected, Versions};
use super::args::{EnginesArgs, MAX_BATCH_BYTES};
use super::data::Values;
use super::flame::profiled;
use super::measure::{open_store, touch_memory};
use super::results::{Case, Outcome};
use super::stores::{BenchStore, Change, Snapshot, fitting};
use super::timeline::{Progress, Timeline};
use super::workers::{Latencies, StepQueue};
use super::wrong_answer;
use crate::noise::Neighbours;
use crate::random::Random;
use crate::tuning::MIX_TIME;
use crate::usage::name_of;
use crate::workload::choice::{KnownKeys, OpChoice, Workload, seed_of};
use crate::workload::description::Class;
use crate::workload::keys::ABSENT_SUFFIX;
use crate::workload::operation::OpKind;

/// Loads a store in `folder`, and measures each mix on it. Fails at the first wrong answer.
pub(super) fn measure(args: &EnginesArgs, case: &Case, folder: &Path) -> Result<Outcome> {
    let neighbours = Neighbours::watch();
    let values = Values::of_sizes(args.data.value_size, args.data.compressible);
    let versions = Versions::new(args.key_space(case.keys)?);
    args.child.limit_memory()?;
    let (mut store, engine) = open_store(args, case, folder)?;
    store.bulk_load(
        &mut (0..case.keys).map(|key| (versions.space.bytes(key), values.entry(key).1)),
    )?;
    store.checkpoint()?;
    let read_all = |store: &dyn BenchStore| {
        let mut reader = Reader::new(&values, &versions);
        store.read(&mut |snapshot| reader.scan(snapshot, 0, usize::MAX))
    };
    // Some bulk loads leave nothing in memory, so the first step would be cold for their engines alone.
    read_all(&*store)?;
    let threads = case.in_flight;
    let mut outcome = Outcome {
        durability: store.durability().into(),
        engine,
        threads,
        ..Outcome::default()
    };
    let batch = args
        .data
        .batch
        .min(MAX_BATCH_BYTES.div_ceil(args.data_bytes(1) as usize));
    for (step, mix) in (0..).zip(args.mixes()) {
        let name = name_of(mix.mix);
        let time = args
            .step_time
            .or(mix.operations.is_none().then_some(MIX_TIME));
        let end = args.step.end(args.data_bytes(case.keys), time);
        let queue = StepQueue::new(
            mix.operations.map_or(usize::MAX, |it| it as usize),
            batch,
            None,
        );
        let client = |thread| Client {
            values: &values,
            versions: &versions,
            workload: Workload::new(&mix, &versions.expected(), thread, threads),
            random: Random::new(seed_of(mix.seed.unwrap_or(1), step, thread)),
        };
        let clients = Mutex::new(Vec::from_iter((0..threads).map(client)));
        let mut latencies = Latencies::new();
        touch_memory(args);
        let flame_file = args.step.flame_file(&args.output, case, &name);
        let timeline = profiled(flame_file.as_deref(), || {
            Timeline::of(folder, end, |progress| {
                latencies.collect(threads, |latencies| {
                    let client = clients.lock().pop();
                    client.map_or(Ok(()), |it| it.run(&*store, &queue, progress, latencies))
                })?;
                // In a steady state, the work for later is as much at the start as at the end.
                if args.step.settle.is_none() {
                    store.checkpoint()?;
                }
                Ok(())
            })
        })?;
        outcome.add(&name, timeline, &latencies);
        read_all(&*store)?;
    }
    store.close()?;
    outcome.foreign_cores = neighbours.cores();
    Ok(outcome)
}

/// One thread of a step.
struct Client<'v> {
    values: &'v Values,
    versions: &'v Versions,
    workload: Workload,
    random: Random,
}

impl Client<'_> {
    /// Makes rounds until the step is over, or has no operations left.
    fn run(
        mut self,
        store: &dyn BenchStore,
        queue: &StepQueue,
        progress: &Progress,
        latencies: &mut Latencies,
    ) -> Result<()> {
        let mut buffer = Vec::new();
        while let Some(operations) = queue.take() {
            let started = Instant::now();
            let mut writes = Vec::new();
            let mut reader = Reader::new(self.values, self.versions);
            store.read(&mut |snapshot| {
                for _ in operations.clone() {
                    let (choice, key) = self.workload.choose(&mut self.random, &reader.expected);
                    reader.read(snapshot, choice, key)?;
                    if !matches!(choice.class, Class::Read | Class::Scan) {
                        writes.push((key, choice.class));
                    }
                }
                Ok(())
            })?;
            buffer.clear();
            if !writes.is_empty() {
                self.commit(store, &writes, &mut buffer)?;
            }
            latencies.record(started);
            progress.add(operations.len() as u64, buffer.len() as u64);
            if progress.is_over() {
                break;
            }
        }
        Ok(())
    }

    /// Puts or deletes these keys in one batch. Leaves its keys and values in `buffer`.
    fn commit(
        &self,
        store: &dyn BenchStore,
        writes: &[(u32, Class)],
        buffer: &mut Vec<u8>,
    ) -> Result<()> {
        let inserts = writes.iter().filter(|(_, class)| *class == Class::Insert);
        let mut ticket = self.versions.begin(inserts.count() as u32);
        let mut bounds = Vec::with_capacity(writes.len());
        for &(mut key, class) in writes {
            if class == Class::Insert {
                // All threads share one sequence of new keys.
                key = ticket.new_keys.next().unwrap_or(key);
            }
            let is_deletion = class == Class::Delete;
            ticket.note(key, is_deletion);
            let start = buffer.len();
            self.versions.space.push(key, buffer);
            let middle = buffer.len();
            if !is_deletion {
                self.values.push(key, ticket.version(), buffer);
            }
            bounds.push([start, middle, buffer.len()]);
        }
        let changes = bounds.into_iter().map(|[start, middle, end]| Change {
            key: &buffer[start..middle],
            value: (middle < end).then(|| &buffer[middle..end]),
        });
        fitting(&changes.collect::<Vec<_>>()).try_for_each(|part| store.commit(part))
    }
}

/// Makes and checks the reads of one snapshot. It must be older than the snapshot.
struct Reader<'v> {
    values: &'v Values,
    expected: Expected<'v>,
    key: Vec<u8>,
}

impl<'v> Reader<'v> {
    fn new(values: &'v Values, versions: &'v Versions) -> Self {
        Self {
            values,
            expected: versions.expected(),
            key: Vec::new(),
        }
    }

    fn bytes_of(&mut self, key: u32) -> &[u8] {
        self.key.clear();
        self.expected.space().push(key, &mut self.key);
        &self.key
    }

    fn is_right(&self, key: u32, value: &[u8]) -> bool {
        Values::parse(value).is_some_and(|(_, version)| {
            self.expected.allows(key, Some(version)) && self.values.is(key, version, value)
        })
    }

    /// Makes the read of an operation, if it has one.
    fn read(&mut self, snapshot: &dyn Snapshot, choice: OpChoice, key: u32) -> Result<()> {
        match choice.kind {
            OpKind::Get { .. } => self.get(snapshot, key, choice.is_absent),
            OpKind::Range { limit } => self.scan(snapshot, key, limit as usize),
            _ => Ok(()),
        }
    }

    fn get(&mut self, snapshot: &dyn Snapshot, key: u32, is_absent: bool) -> Result<()> {
        self.bytes_of(key);
        self.key.extend(is_absent.then_some(ABSENT_SUFFIX));
        let mut verdict = None;
        snapshot.get(&self.key, &mut |value| {
            verdict = Some(!is_absent && self.is_right(key, value))
        })?;
        let is_right = verdict.unwrap_or_else(|| is_absent || self.expected.allows(key, None));
        let wrong = || {
            wrong_answer(format!(
                "{} has a wrong value, or none",
                self.key.escape_ascii()
            ))
        };
        is_right.then_some(()).ok_or_else(wrong)
    }

    fn scan(&mut self, snapshot: &dyn Snapshot, from: u32, limit: usize) -> Result<()> {
        let space = *self.expected.space();
        let start = space.bytes(from);
        let mut next = Some(from);
        let mut seen = 0;
        let mut is_right = true;
        snapshot.scan(&start, limit, &mut |found, value| {
            let claimed = Values::parse(value).map(|(key, _)| key);
            let key = self.skip_absent(next, claimed);
            is_right &=
                key.is_some_and(|key| found == self.bytes_of(key) && self.is_right(key, value));
            next = key.and_then(|key| space.after(key, self.expected.end()));
            seen += 1;
        })?;
        let is_whole = seen == limit || seen < limit && self.skip_absent(next, None).is_none();
        let wrong = || {
            wrong_answer(format!(
                "a scan from {} has wrong entries",
                start.escape_ascii()
            ))
        };
        (is_right && is_whole).then_some(()).ok_or_else(wrong)
    }

    /// Returns the first key from `next` on that is `found`, or that must exist.
    fn skip_absent(&self, mut next: Option<u32>, found: Option<u32>) -> Option<u32> {
        let expected = &self.expected;
        while let Some(key) = next.filter(|key| next != found && expected.allows(*key, None)) {
            next = expected.space().after(key, expected.end());
        }
        next
    }
}
