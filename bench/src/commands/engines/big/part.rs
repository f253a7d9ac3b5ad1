//! The parts of `big` that run in processes of their own: loading a store, and reading and
//! updating it.

use std::path::Path;
use std::time::Instant;

use serde::{Deserialize, Serialize};
use varve_harness::Result;
use varve_harness::machine::proc_bytes;

use crate::commands::engines::args::BigArgs;
use crate::commands::engines::measure::{get, write_batch};
use crate::engines::data::wrong_answer;
use crate::engines::data::{Values, sorted};
use crate::engines::identity::Identity;
use crate::engines::stores;
use crate::host::noise::major_faults;
use crate::output::table::grouped;
use crate::random::Random;

/// Number of equal intervals, by key count, into which the initial load is divided. The rate of each is
/// printed.
const STEPS: u32 = 20;

/// The measurements of the initial load.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Loaded {
    pub(super) engine: Identity,
    /// Keys written per second in each successive interval of the initial load.
    rates: Vec<f64>,
    /// Keys per second of the whole load.
    pub(super) per_second: f64,
    /// The peak heap size in bytes, sampled at intervals during the initial load.
    pub(super) heap: u64,
}

/// The measurements of the read and update phases.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Worked {
    pub(super) open_ms: f64,
    pub(super) first_get_ms: f64,
    /// Milliseconds that counting all keys took. `None` if the engine cannot count them without reading them.
    pub(super) count_ms: Option<f64>,
    pub(super) heap_after_open: u64,
    pub(super) gets_per_second: f64,
    /// Major page faults per 100 gets: first for hot keys, then for uniformly random keys. `None` without
    /// `--popular`.
    pub(super) disk_reads: Option<[f64; 2]>,
    pub(super) updates_per_second: f64,
    pub(super) heap: u64,
}

/// Number of gets that the read benchmark does in a row before it samples the page fault counter again.
const ROUND_GETS: u64 = 32;

/// Returns the anonymous memory of this process.
fn heap() -> u64 {
    proc_bytes("/proc/self/status", "RssAnon").unwrap_or(0)
}

/// Loads all keys into a new store in `folder`.
pub(super) fn load(args: &BigArgs, folder: &Path) -> Result<Loaded> {
    let (mut store, engine) =
        stores::open_engine(&args.engine, folder, &args.data.store, args.budget())?;
    let values = Values::new(args.data.value_size.most, args.data.compressible);
    let start = Instant::now();
    let step = args.keys.div_ceil(STEPS);
    let mut result = Loaded {
        engine,
        ..Loaded::default()
    };
    let mut loaded = 0;
    let mut last = (0, start);
    // Counts loaded keys, and prints the rate at the end of a step.
    let mut count = |keys: u32| {
        loaded += keys;
        if loaded - last.0 >= step {
            let rate = f64::from(loaded - last.0) / last.1.elapsed().as_secs_f64();
            let heap = heap();
            last = (loaded, Instant::now());
            result.rates.push(rate);
            result.heap = result.heap.max(heap);
            let [keys, rate] = [loaded.into(), rate.round()].map(grouped);
            let mb = heap / 1_000_000;
            println!("loaded {keys:>12}: {rate:>10} keys/s, heap {mb} MB");
        }
    };
    if args.bulk {
        let numbers = sorted(args.keys).inspect(|_| count(1));
        store.load_sorted(&mut numbers.map(|number| values.entry(number)))?;
    } else {
        let mut bytes = Vec::new();
        for first in (0..args.keys).step_by(args.data.batch) {
            let numbers: Vec<_> = (first..args.keys).take(args.data.batch).collect();
            write_batch(&values, &numbers, Some(0), &mut bytes, |it| store.write(it))?;
            count(numbers.len() as u32);
        }
        store.finish()?;
    }
    result.per_second = f64::from(args.keys) / start.elapsed().as_secs_f64();
    store.close().map(|()| result)
}

/// Opens the store in `folder`, then gets and updates random keys for `--duration` each.
pub(super) fn work(args: &BigArgs, folder: &Path) -> Result<Worked> {
    let values = Values::new(args.data.value_size.most, args.data.compressible);
    let limit = args.duration;
    let mut result = Worked::default();
    let start = Instant::now();
    let (mut store, _) =
        stores::open_fitted(&args.engine, folder, &args.data.store, args.budget())?;
    result.open_ms = start.elapsed().as_secs_f64() * 1e3;
    // Each process reads different keys, because those of an earlier process may be in the page
    // cache.
    let mut random = Random::new(u64::from(std::process::id()));
    result.heap_after_open = heap();
    store.read(&mut |snapshot| {
        let first = Instant::now();
        get(snapshot, &values, random.below(args.keys), &[0, 1])?;
        result.first_get_ms = first.elapsed().as_secs_f64() * 1e3;
        let start = Instant::now();
        if let Some(count) = snapshot.count()? {
            result.count_ms = Some(start.elapsed().as_secs_f64() * 1e3);
            if count != u64::from(args.keys) {
                return Err(wrong_answer(format!("a count of {count}")));
            }
        }
        let start = Instant::now();
        let mut rounds = 0u64;
        let steps = [args.popular.unwrap_or(1), 1];
        let mut faults = [0; 2];
        while start.elapsed() < limit {
            for (step, faults) in steps.iter().zip(&mut faults) {
                let before = args.popular.map_or(0, |_| major_faults());
                for _ in 0..ROUND_GETS {
                    let number = random.below(args.keys.div_ceil(*step)) * step;
                    get(snapshot, &values, number, &[0, 1])?;
                }
                *faults += args.popular.map_or(0, |_| major_faults()) - before;
            }
            rounds += 1;
        }
        let gets = (rounds * ROUND_GETS) as f64;
        result.gets_per_second = 2.0 * gets / start.elapsed().as_secs_f64();
        let per_hundred = |faults: u64| 100.0 * faults as f64 / gets;
        result.disk_reads = args.popular.map(|_| faults.map(per_hundred));
        Ok(())
    })?;
    result.heap = result.heap_after_open.max(heap());
    let start = Instant::now();
    let mut count = 0u64;
    let mut bytes = Vec::new();
    while start.elapsed() < limit {
        let numbers = (0..args.data.batch).map(|_| random.below(args.keys));
        let numbers: Vec<_> = numbers.collect();
        write_batch(&values, &numbers, Some(1), &mut bytes, |it| store.write(it))?;
        count += args.data.batch as u64;
        result.heap = result.heap.max(heap());
    }
    store.finish()?;
    result.updates_per_second = count as f64 / start.elapsed().as_secs_f64();
    store.close()?;
    Ok(result)
}
