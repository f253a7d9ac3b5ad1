//! One trial of one engine, step by step. Every value that is read is checked.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use itertools::Itertools;
use varve_harness::machine::proc_bytes;
use varve_harness::{Error, Result};

use super::args::EnginesArgs;
use super::counters::DiskCounters;
use super::results::{Case, Rate, RowResults};
use super::workers::{Latencies, StepQueue};
use crate::engines::data::wrong_answer;
use crate::engines::data::{self, Key, Values, key, shuffle};
use crate::engines::identity::Identity;
use crate::engines::stores::{self, BenchStore, Change, Reads, Snapshot};
use crate::host::noise::{Neighbours, cpu_seconds};
use crate::host::size::Size;
use crate::random::hash;
use crate::runs::flame::profiled;

/// Number of entries that each measured range scan reads.
pub(super) const SCAN: usize = 100;
/// Sampling interval for get latency: one get in this many is timed. Reading the clock costs a tenth of a
/// fast get.
pub(super) const GETS_PER_SAMPLE: usize = 16;
/// The start key for a scan of the whole store. It is a zero byte because LMDB allows no empty key.
const FIRST: &[u8] = b"\0";

/// A trial in progress. Keys, values and orders are the same for all engines.
pub(super) struct TrialPlan<'a> {
    args: &'a EnginesArgs,
    case: &'a Case,
    folder: &'a Path,
    values: Values,
    /// The numbers from which the keys are generated, sorted by the resulting key.
    sorted: Vec<u32>,
    /// The numbers from which the keys are generated, in the order in which the current workload accesses
    /// them.
    order: Vec<u32>,
    /// For each key number, the update pass that wrote its current value. `None` means deleted.
    rounds: Vec<Option<u16>>,
    outcome: RowResults,
}

impl<'a> TrialPlan<'a> {
    /// Prepares a trial in `folder`. Allocates its memory now, so that a later memory limit does
    /// not count it.
    pub(super) fn new(args: &'a EnginesArgs, case: &'a Case, folder: &'a Path) -> Self {
        Self {
            args,
            case,
            folder,
            values: Values::new(args.data.value_size.most, args.data.compressible),
            sorted: data::sorted(case.keys).collect(),
            order: (0..case.keys).collect(),
            rounds: vec![Some(0); case.keys as usize],
            outcome: RowResults::default(),
        }
    }

    /// Measures all steps. Fails at the first wrong answer.
    pub(super) fn measure(mut self) -> Result<RowResults> {
        let neighbours = Neighbours::watch();
        let args = self.args;
        let is_full = !self.case.pipelined;
        if is_full && !args.bulk {
            let (mut store, _) = open_store(args, self.case, self.folder)?;
            self.bulk_load(&mut *store)?;
            store.close()?;
            std::fs::remove_dir_all(self.folder).map_err(Error::io("remove", self.folder))?;
        }
        let (mut store, engine) = open_store(args, self.case, self.folder)?;
        self.outcome.engine = engine;
        if args.bulk {
            self.bulk_load(&mut *store)?
        } else {
            self.write("load", &mut *store, [Some(0)], None)?
        }
        self.outcome.size_loaded = self.size()?;
        let has_revisions = store.mark_revision();
        if is_full {
            std::thread::sleep(Duration::from_secs(args.rest_seconds));
            self.outcome.size_rested = self.size()?;
        }
        self.write(
            "update",
            &mut *store,
            (1..=args.rounds).map(Some),
            args.step_time,
        )?;
        self.outcome.size_updated = self.size()?;
        if is_full {
            self.read(&*store, has_revisions)?;
            store = self.compact(store)?;
        }
        self.write("delete", &mut *store, [None], args.step_time)?;
        self.outcome.durability = store.durability().into();
        store.close()?;
        self.outcome.foreign_cores = neighbours.cores();
        Ok(self.outcome)
    }

    fn size(&self) -> Result<Option<Size>> {
        Size::of(self.folder).map(Some)
    }

    fn flame_file(&self, step: &str) -> Option<PathBuf> {
        self.args
            .step
            .flame_file(&self.args.output, self.case, step)
    }

    fn record(&mut self, step: &str, rate: Rate) {
        if rate.count > 0 {
            self.outcome.steps.insert(step.into(), rate);
        }
    }

    /// Measures a write benchmark and then the engine's deferred work, and verifies the store.
    /// `work` returns the number of written keys and the elapsed time.
    fn measure_writes(
        &mut self,
        step: &str,
        store: &mut dyn BenchStore,
        work: impl FnOnce(&mut Self, &mut dyn BenchStore, &mut Latencies) -> Result<(usize, Duration)>,
    ) -> Result<()> {
        let before = DiskCounters::settled(self.folder)?;
        let mut latencies = Latencies::default();
        let (rate, flushes, later, disk) = profiled(self.flame_file(step).as_deref(), || {
            let cpu_before = cpu_seconds();
            let (count, time) = work(self, store, &mut latencies)?;
            let flushes = DiskCounters::now(self.folder).since(before).flushes;
            let start = Instant::now();
            store.checkpoint()?;
            let disk = DiskCounters::settled(self.folder)?.since(before);
            Ok((
                rate(count, time, cpu_before, &latencies),
                flushes,
                start.elapsed(),
                disk,
            ))
        })?;
        let payload = rate.count as usize * (data::KEY_BYTES + self.values.size());
        let batches = latencies.count();
        let flushes = flushes.filter(|_| batches > 0);
        let rate = Rate {
            settled_per_second: Some(rate.count as f64 / (rate.seconds + later.as_secs_f64())),
            write_amplification: disk.bytes.map(|bytes| bytes as f64 / payload as f64),
            has_foreign_writes: disk.has_foreign_writes(batches),
            syncs_per_batch: flushes.map(|flushes| flushes as f64 / batches as f64),
            ..rate
        };
        self.record(step, rate);
        self.verify(step, store)
    }

    fn bulk_load(&mut self, store: &mut dyn BenchStore) -> Result<()> {
        touch_memory(self.args);
        self.measure_writes("bulk", store, |plan, store, _| {
            let start = Instant::now();
            store.load_sorted(&mut plan.sorted.iter().map(|it| plan.values.entry(*it)))?;
            Ok((plan.sorted.len(), start.elapsed()))
        })?;
        self.outcome.size_bulk = self.size()?;
        store.check()
    }

    /// Writes every key once per round, in a new order each time, until the time `limit` expires. A
    /// round of `None` deletes the keys.
    fn write(
        &mut self,
        step: &str,
        store: &mut dyn BenchStore,
        rounds: impl IntoIterator<Item = Option<u16>>,
        limit: Option<Duration>,
    ) -> Result<()> {
        touch_memory(self.args);
        self.measure_writes(step, store, |plan, store, latencies| {
            let mut count = 0;
            let mut time = Duration::ZERO;
            for round in rounds {
                shuffle(&mut plan.order, round.map_or(u64::MAX, u64::from));
                let left = limit.map(|limit| limit.saturating_sub(time));
                let queue = StepQueue::new(plan.order.len(), plan.args.data.batch, left);
                let start = Instant::now();
                plan.outcome.threads = plan.write_round(store, &queue, round, latencies)?;
                time += start.elapsed();
                count += queue.taken();
                for number in &plan.order[..queue.taken()] {
                    plan.rounds[*number as usize] = round;
                }
                if queue.taken() < plan.order.len() || limit.is_some_and(|limit| time >= limit) {
                    break;
                }
            }
            Ok((count, time))
        })
    }

    /// Writes the batches of `queue` at the concurrency of the benchmark case. Returns the number
    /// of writer threads.
    fn write_round(
        &self,
        store: &mut dyn BenchStore,
        queue: &StepQueue,
        round: Option<u16>,
        latencies: &mut Latencies,
    ) -> Result<usize> {
        let in_flight = self.case.in_flight;
        if !(self.case.pipelined && store.pipelines()) {
            let store = &*store;
            latencies.collect(in_flight, |latencies| {
                self.each_batch(queue, round, |changes| {
                    let start = Instant::now();
                    store.commit(changes).map(|()| latencies.record(start))
                })
            })?;
            return Ok(in_flight);
        }
        let mut starts = VecDeque::new();
        self.each_batch(queue, round, |changes| {
            starts.push_back(Instant::now());
            store.write(changes)?;
            // If the pipeline was full, `write` has waited for the oldest batch.
            let done = (starts.len() + 1).saturating_sub(in_flight);
            starts
                .drain(..done)
                .for_each(|start| latencies.record(start));
            Ok(())
        })?;
        store.finish()?;
        starts.into_iter().for_each(|start| latencies.record(start));
        Ok(1)
    }

    fn each_batch(
        &self,
        queue: &StepQueue,
        round: Option<u16>,
        mut write: impl FnMut(&[Change<'_>]) -> Result<()>,
    ) -> Result<()> {
        let mut bytes = Vec::new();
        while let Some(piece) = queue.take() {
            let numbers = &self.order[piece];
            write_batch(&self.values, numbers, round, &mut bytes, &mut write)?;
        }
        Ok(())
    }

    /// Measures gets and scans. The caches are warm from the full scan that verified the updates.
    fn read(&mut self, store: &dyn BenchStore, has_revisions: bool) -> Result<()> {
        shuffle(&mut self.order, u64::MAX - 1);
        let keys = self.order.len();
        // Looking up the update round that last wrote a key costs a CPU cache miss, so the lookup
        // is skipped if that round is the same for all keys.
        let common = self.rounds.iter().all_equal_value().ok().copied().flatten();
        let round_of =
            |plan: &Self, number: u32| common.or_else(|| plan.rounds[number as usize]).unwrap_or(0);
        let current = |reads: &mut Reads<'_>| store.read(reads);
        let gets = self.measure_reads("get", keys, 1, current, |snapshot, at| {
            let number = self.order[at];
            get(snapshot, &self.values, number, &[round_of(self, number)])
        })?;
        self.record("get", gets);
        let scans = self.args.scans as usize;
        let scan =
            |snapshot: &dyn Snapshot, at| self.scan(snapshot, at, |number| round_of(self, number));
        let scan = self.measure_reads("scan", scans, SCAN, current, scan)?;
        self.record("scan", scan);
        if has_revisions {
            shuffle(&mut self.order, u64::MAX - 2);
            let marked = |reads: &mut Reads<'_>| store.read_marked(reads);
            let gets = self.measure_reads("old_get", keys, 1, marked, |snapshot, at| {
                get(snapshot, &self.values, self.order[at], &[0])
            })?;
            self.record("old_get", gets);
        }
        Ok(())
    }

    /// Measures `total` read operations, each of which reads `entries` entries. Each thread gets
    /// its own snapshot from `open`.
    fn measure_reads(
        &self,
        step: &str,
        total: usize,
        entries: usize,
        open: impl Fn(&mut Reads<'_>) -> Result<()> + Sync,
        operation: impl Fn(&dyn Snapshot, usize) -> Result<()> + Sync,
    ) -> Result<Rate> {
        let sample = if entries == 1 { GETS_PER_SAMPLE } else { 1 };
        profiled(self.flame_file(step).as_deref(), || {
            let queue = StepQueue::new(total, sample * 16, self.args.step_time);
            let mut latencies = Latencies::default();
            let cpu_before = cpu_seconds();
            let start = Instant::now();
            latencies.collect(self.case.in_flight, |latencies| {
                open(&mut |snapshot| {
                    while let Some(piece) = queue.take() {
                        for at in piece.clone().step_by(sample) {
                            let start = Instant::now();
                            operation(snapshot, at)?;
                            latencies.record(start);
                            let mut untimed = at + 1..piece.end.min(at + sample);
                            untimed.try_for_each(|at| operation(snapshot, at))?;
                        }
                    }
                    Ok(())
                })
            })?;
            Ok(rate(
                queue.taken() * entries,
                start.elapsed(),
                cpu_before,
                &latencies,
            ))
        })
    }

    /// Scans [`SCAN`] entries from a random key, and reads all their bytes.
    fn scan(
        &self,
        snapshot: &dyn Snapshot,
        seed: usize,
        round_of: impl Fn(u32) -> u16,
    ) -> Result<()> {
        let start = hash(seed as u64) as usize % (self.sorted.len() - SCAN);
        let mut seen = 0;
        let mut is_right = true;
        snapshot.scan(&key(self.sorted[start]), SCAN, &mut |found, value| {
            is_right &= self.sorted.get(start + seen).is_some_and(|number| {
                found == key(*number) && self.values.is(*number, round_of(*number).into(), value)
            });
            seen += 1;
        })?;
        if is_right && seen == SCAN {
            Ok(())
        } else {
            Err(wrong_answer(format!(
                "a scan from sorted key {start} returned {seen} entries, or wrong ones"
            )))
        }
    }

    /// Compacts the store, and opens it again, because an engine may delete obsolete files only then.
    fn compact(&mut self, mut store: Box<dyn BenchStore>) -> Result<Box<dyn BenchStore>> {
        let start = Instant::now();
        if let Some(method) = store.compact()? {
            self.outcome.compaction_seconds = start.elapsed().as_secs_f64();
            self.outcome.compaction = Some(method.into());
            store.close()?;
            (store, _) = open_store(self.args, self.case, self.folder)?;
            self.outcome.size_compacted = self.size()?;
            self.verify("compaction", &*store)?;
        }
        store.check().map(|()| store)
    }

    /// Fails unless a full scan returns exactly the expected keys and values, in order.
    fn verify(&self, step: &str, store: &dyn BenchStore) -> Result<()> {
        store.read(&mut |snapshot| {
            let with_round = |number: &u32| Some((*number, self.rounds[*number as usize]?));
            let mut expected = self.sorted.iter().filter_map(with_round);
            let mut wrong = None;
            snapshot.scan(FIRST, usize::MAX, &mut |found, value| {
                let is_right = expected.next().is_some_and(|(number, round)| {
                    found == key(number) && self.values.is(number, round.into(), value)
                });
                if !is_right {
                    wrong.get_or_insert_with(|| found.escape_ascii().to_string());
                }
            })?;
            match (wrong, expected.count()) {
                (None, 0) => Ok(()),
                (wrong, missing) => Err(wrong_answer(format!(
                    "after the {step}: {missing} keys are missing, the first wrong key is {wrong:?}"
                ))),
            }
        })
    }
}

/// Opens the store for a benchmark case.
pub(super) fn open_store(
    args: &EnginesArgs,
    case: &Case,
    folder: &Path,
) -> Result<(Box<dyn BenchStore>, Identity)> {
    let mut settings = args.data.store.clone();
    if !case.pipelined {
        settings.in_flight = 1;
    }
    stores::open_engine(&case.row, folder, &settings, args.budget(case.keys))
}

/// Pre-faults memory and frees it again. A virtual machine may have returned free pages to its
/// host, which makes the first use of each page many times slower. That cost must not count against
/// an engine.
pub(super) fn touch_memory(args: &EnginesArgs) {
    const PAGE: usize = 4096;
    if args.memory_mib.is_some() {
        return;
    }
    let available = proc_bytes("/proc/meminfo", "MemAvailable").unwrap_or(0) as usize;
    let mut memory = vec![0u8; (args.touch_mib << 20).min(available / 2)];
    for page in memory.chunks_mut(PAGE) {
        page[0] = 1;
    }
    std::hint::black_box(&memory);
}

fn rate(count: usize, time: Duration, cpu_before: f64, latencies: &Latencies) -> Rate {
    Rate {
        count: count as u64,
        seconds: time.as_secs_f64(),
        per_second: count as f64 / time.as_secs_f64(),
        cpu_us: Some((cpu_seconds() - cpu_before) * 1e6 / count as f64),
        latency_us: latencies.percentiles_us(),
        ..Rate::default()
    }
}

/// Reads a key. Fails unless its value was written in one of the update `rounds`.
pub(super) fn get(from: &dyn Snapshot, values: &Values, number: u32, rounds: &[u16]) -> Result<()> {
    let mut is_right = false;
    from.get(&key(number), &mut |value| {
        let is_of = |round: u16| values.is(number, round.into(), value);
        is_right = rounds.iter().copied().any(is_of);
    })?;
    if is_right {
        Ok(())
    } else {
        Err(wrong_answer(format!(
            "key {number} has a wrong value, or none"
        )))
    }
}

/// Passes a batch to `write` that puts these keys with the values of an update round, or deletes
/// them if there is no round. `bytes` is a scratch buffer.
pub(super) fn write_batch(
    values: &Values,
    numbers: &[u32],
    round: Option<u16>,
    bytes: &mut Vec<u8>,
    write: impl FnOnce(&[Change<'_>]) -> Result<()>,
) -> Result<()> {
    let keys: Vec<Key> = numbers.iter().copied().map(key).collect();
    bytes.clear();
    if let Some(round) = round {
        for number in numbers {
            values.push(*number, round.into(), bytes);
        }
    }
    let mut values = bytes.chunks(values.size());
    let changes = keys.iter().map(|key| Change {
        key,
        value: values.next(),
    });
    write(&changes.collect::<Vec<_>>())
}
