//! One trial of `engines --op`: the load generator's workloads on an engine without a node.
//!
//! A thread works in *rounds* of `--batch` operations, as a node serves that many clients: the reads share a
//! snapshot, and the writes are one durable batch after them. All threads use all keys, as in YCSB.
//!
//! The generator chooses all operations of a round first, and makes its values before the commit. So its time can be
//! kept out of the engine's latencies and CPU time.

mod latencies;
mod versions;

use std::path::Path;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use varve_harness::Result;

use self::latencies::StepLatencies;
use self::versions::{Expected, Ticket, Versions};
use super::args::EnginesArgs;
use super::measure::{GETS_PER_SAMPLE, open_store, touch_memory};
use super::results::{Case, RowResults};
use super::timeline::{Progress, Timeline};
use super::workers::{StepQueue, on_threads};
use crate::engines::data::Values;
use crate::engines::data::wrong_answer;
use crate::engines::stores::{BenchStore, Change, Snapshot, fitting};
use crate::host::noise::Neighbours;
use crate::random::{Random, hash};
use crate::runs::flame::profiled;
use crate::tuning::MIX_TIME;
use crate::usage::name_of;
use crate::workload::choice::{KnownKeys, OpChoice, Workload, seed_of};
use crate::workload::description::Class;
use crate::workload::keys::ABSENT_SUFFIX;
use crate::workload::operation::OpKind;

/// Minimum operations per round for get latencies to be sampled. In a smaller round every get is
/// timed, because the round's overhead outweighs that of the clock.
const MIN_SAMPLED_ROUND: usize = 100;

/// Loads a store in `folder`, and measures each mix on it. Fails at the first wrong answer.
pub(super) fn measure(args: &EnginesArgs, case: &Case, folder: &Path) -> Result<RowResults> {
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
    // Warm the caches. Some engines' bulk loads cache nothing, so only those engines would start
    // cold.
    read_all(&*store)?;
    let threads = case.in_flight;
    let mut outcome = RowResults {
        durability: store.durability().into(),
        engine,
        threads,
        ..RowResults::default()
    };
    for (step, mix) in (0..).zip(args.mixes()) {
        let name = name_of(mix.mix);
        let time = args
            .step_time
            .or(mix.operations.is_none().then_some(MIX_TIME));
        let end = args.step.end(args.data_bytes(case.keys), time);
        let queue = StepQueue::new(
            mix.operations.map_or(usize::MAX, |it| it as usize),
            args.batch(),
            None,
        );
        let client = |thread| Client {
            values: &values,
            versions: &versions,
            workload: Workload::new(&mix, &versions.expected(), thread, threads),
            random: Random::new(seed_of(mix.seed.unwrap_or(1), step, thread)),
            latencies: StepLatencies::default(),
            gets: 0,
        };
        let clients = Mutex::new(Vec::from_iter((0..threads).map(client)));
        let mut latencies = StepLatencies::default();
        touch_memory(args);
        let flame_file = args.step.flame_file(&args.output, case, &name);
        let timeline = profiled(flame_file.as_deref(), || {
            Timeline::of(folder, end, |progress| {
                let all = on_threads(threads, || {
                    let client = clients.lock().pop().expect("each thread has one");
                    client.run(&*store, &queue, progress)
                });
                all?.into_iter().for_each(|own| latencies.merge(own));
                // Include the deferred work in the measurement, except with `--settle`: in a steady
                // state, the engine has as much deferred work at the start as at the end.
                if args.step.settle.is_none() {
                    store.checkpoint()?;
                }
                Ok(())
            })
        })?;
        let rate = outcome.add(&name, timeline, &latencies.rounds);
        rate.leave_out_generator(latencies.generator_us());
        let has_same_keys = versions.expected().end() == case.keys && !mix.has(Class::Delete);
        let space_mb = rate.space_mb.filter(|_| has_same_keys);
        rate.space_amplification = space_mb.map(|mb| mb * 1e6 / args.data_bytes(case.keys) as f64);
        outcome.operations.insert(name, latencies.operations());
        read_all(&*store)?;
    }
    store.close()?;
    outcome.foreign_cores = neighbours.cores();
    Ok(outcome)
}

/// Runs `work`, and returns its result and its CPU time. The time is zero unless `is_sampled`.
fn sample<T>(is_sampled: bool, work: impl FnOnce() -> T) -> (T, Duration) {
    if is_sampled {
        crate::host::noise::with_cpu_time(work)
    } else {
        (work(), Duration::ZERO)
    }
}

/// The state of one thread that runs an operation mix.
struct Client<'v> {
    values: &'v Values,
    versions: &'v Versions,
    workload: Workload,
    random: Random,
    latencies: StepLatencies,
    /// The number of gets so far. It selects the gets whose latency is sampled.
    gets: u64,
}

/// A write that is queued for the batch at the end of the current round.
struct PendingWrite {
    key: u32,
    class: Class,
    /// The latency of the preceding read, if the write is part of a read-modify-write.
    read_time: Duration,
}

impl<'v> Client<'v> {
    /// Runs rounds of reads and writes until the workload reaches its stop condition or its
    /// operation count.
    fn run(
        mut self,
        store: &dyn BenchStore,
        queue: &StepQueue,
        progress: &Progress,
    ) -> Result<StepLatencies> {
        let mut buffer = Vec::new();
        let mut choices = Vec::new();
        for (round, operations) in (0..).zip(std::iter::from_fn(|| queue.take())) {
            // In short rounds, reading the CPU clock each time would cost more than the generator.
            let is_sampled = operations.len() >= MIN_SAMPLED_ROUND
                || hash(round).is_multiple_of(GETS_PER_SAMPLE as u64);
            let (reader, mut generator) = sample(is_sampled, || {
                let reader = Reader::new(self.values, self.versions);
                let choose = |_| self.workload.choose(&mut self.random, &reader.expected);
                choices.clear();
                choices.extend(operations.map(choose));
                reader
            });
            let began = Instant::now();
            let writes = self.read(store, reader, &choices)?;
            let mut engine = began.elapsed();
            buffer.clear();
            if !writes.is_empty() {
                let buffer = &mut buffer;
                let ((_ticket, changes), time) =
                    sample(is_sampled, || self.changes(&writes, buffer));
                generator += time;
                engine += self.commit(store, &writes, &changes)?;
            }
            self.latencies.rounds.add(engine);
            if is_sampled {
                self.latencies.generator_time += generator;
                self.latencies.generator_operations += choices.len() as u64;
            }
            progress.add(choices.len() as u64, buffer.len() as u64);
            if progress.is_over() {
                break;
            }
        }
        Ok(self.latencies)
    }

    /// Performs the reads of a round on one snapshot, and returns its writes.
    fn read(
        &mut self,
        store: &dyn BenchStore,
        mut reader: Reader<'_>,
        choices: &[(OpChoice, u32)],
    ) -> Result<Vec<PendingWrite>> {
        let mut writes = Vec::new();
        let mut counts = [0; Class::ALL.len()];
        store.read(&mut |snapshot| {
            for &(choice, key) in choices {
                let class = choice.class;
                counts[class as usize] += 1;
                let started = self.times_read(class, choices.len()).then(Instant::now);
                reader.read(snapshot, choice, key)?;
                let time = started.map(|it| it.elapsed());
                match (class, time) {
                    (Class::Read | Class::Scan, Some(time)) => self.latencies.record(class, time),
                    (Class::Read | Class::Scan, None) => {}
                    _ => writes.push(PendingWrite {
                        key,
                        class,
                        read_time: time.unwrap_or_default(),
                    }),
                }
            }
            Ok(())
        })?;
        for (class, count) in Class::ALL.into_iter().zip(counts).filter(|it| it.1 > 0) {
            self.latencies.count(class, count);
        }
        Ok(writes)
    }

    /// Returns whether the read of the next operation is timed, in a round of `round` operations.
    fn times_read(&mut self, class: Class, round: usize) -> bool {
        match class {
            Class::Read => {
                self.gets += 1;
                round < MIN_SAMPLED_ROUND || hash(self.gets).is_multiple_of(GETS_PER_SAMPLE as u64)
            }
            Class::Scan | Class::ReadModifyWrite => true,
            Class::Update | Class::Insert | Class::Delete => false,
        }
    }

    /// Returns the batch that puts or deletes these keys, with its data in `buffer`. The caller
    /// must keep the ticket until the batch has committed.
    fn changes<'b>(
        &self,
        writes: &[PendingWrite],
        buffer: &'b mut Vec<u8>,
    ) -> (Ticket<'v>, Vec<Change<'b>>) {
        let inserts = writes.iter().filter(|it| it.class == Class::Insert);
        let mut ticket = self.versions.begin(inserts.count() as u32);
        let mut bounds = Vec::with_capacity(writes.len());
        for &PendingWrite { mut key, class, .. } in writes {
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
                self.values.push_next(key, ticket.version(), buffer);
            }
            bounds.push([start, middle, buffer.len()]);
        }
        let changes = bounds.into_iter().map(|[start, middle, end]| Change {
            key: &buffer[start..middle],
            value: (middle < end).then(|| &buffer[middle..end]),
        });
        (ticket, changes.collect())
    }

    /// Commits the writes of a round, and returns the time until they were durable.
    fn commit(
        &mut self,
        store: &dyn BenchStore,
        writes: &[PendingWrite],
        changes: &[Change<'_>],
    ) -> Result<Duration> {
        let started = Instant::now();
        fitting(changes).try_for_each(|part| store.commit(part))?;
        let time = started.elapsed();
        for write in writes {
            self.latencies.record(write.class, write.read_time + time);
        }
        Ok(time)
    }
}

/// Performs and checks the reads of one snapshot. The reader must be created before the snapshot.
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

    /// Performs the read of an operation, if it has one.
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

    /// Skips keys that may be absent: returns the first key from `next` on that equals `found` or
    /// must exist.
    fn skip_absent(&self, mut next: Option<u32>, found: Option<u32>) -> Option<u32> {
        let expected = &self.expected;
        while let Some(key) = next.filter(|key| next != found && expected.allows(*key, None)) {
            next = expected.space().after(key, expected.end());
        }
        next
    }
}
