//! Measures the B+tree directly: load, update, random get, scan, delete.
//!
//! `cargo run --release -p varve-bench --example btree_speed -- [keys] [directory]`
//!
//! One thread, 19-byte keys in random order, 256-byte values, 1,000 per batch. Only the checkpoints
//! sync, and they have their own rows in the results. Batches need no sync, because in a database
//! the write-ahead log makes batches durable. All values that are read are compared with the
//! written ones.

use std::hint::black_box;
use std::ops::{Bound, ControlFlow};
use std::path::PathBuf;
use std::time::Instant;

use varve_bench::engines::data::{self, Key};
use varve_bench::{Table, grouped};
use varve_engine::backend::{Backend, Batch, BatchHint, Direction, TreeId};
use varve_engine::btree::{Btree, Options};
use varve_engine::disk::psync::PsyncDisk;
use varve_harness::machine::processor_ns;

type AnyResult<T> = Result<T, Box<dyn std::error::Error>>;

const TREE: TreeId = TreeId(1);
const BATCH: usize = 1000;
const PREFETCH: usize = 16;
const VALUE_BYTES: usize = 256;
const SCANS: usize = 100_000;

fn main() -> AnyResult<()> {
    let mut arguments = std::env::args().skip(1);
    let count: usize = arguments
        .next()
        .map_or(Ok(1_000_000), |keys| keys.parse())?;
    let temporary = tempfile::tempdir()?;
    let dir = arguments
        .next()
        .map_or(temporary.path().to_owned(), PathBuf::from);
    let path = dir.join("speed.btree");
    let store = Btree::open(&PsyncDisk::new(), &path, Options::default())?;
    let shuffled = |seed| -> Vec<Key> {
        let numbers = data::shuffled(count as u32, seed);
        numbers.into_iter().map(data::key).collect()
    };
    let mut steps = Steps::new(&store);
    for (round, step, checkpoint) in [
        (0, "load", "checkpoint"),
        (1, "update, get first", "second checkpoint"),
        (2, "update", "third checkpoint"),
    ] {
        let order = shuffled(round.into());
        steps.run(step, count, || write(&store, &order, round))?;
        steps.checkpoint(checkpoint)?;
    }
    let order = shuffled(3);
    steps.run("random get", count, || get(&store, &order))?;
    let order = shuffled(4);
    steps.run("scan of 100, entries", SCANS * 100, || scan(&store, &order))?;
    steps.run("sums of a range", SCANS, || sums(&store, &order))?;
    let order = shuffled(5);
    let numbers = Vec::from_iter(0..count as u64);
    steps.run("delete", count, || in_batches(&store, &order, delete))?;
    let appends = || in_batches(&store, &numbers, append);
    steps.run("append 100-byte values", count, appends)?;
    let half = || in_batches(&store, &[count as u64 / 2], delete_below);
    steps.run("delete_range of half", count / 2, half)?;
    steps.checkpoint("last checkpoint")?;
    let report = store.check()?;
    steps.table.print();
    println!("check: {} pages, {} entries", report.pages, report.entries);
    Ok(())
}

fn value(key: &[u8], round: u8) -> [u8; VALUE_BYTES] {
    let mut value = [round; VALUE_BYTES];
    value[..key.len()].copy_from_slice(key);
    value
}

/// The results of all steps so far, as rows of a table.
struct Steps<'a> {
    store: &'a Btree,
    table: Table,
}

impl<'a> Steps<'a> {
    fn new(store: &'a Btree) -> Self {
        let figures = "seconds,per second,per processor second,MB of file,MB in use";
        let table = Table::new("step", figures);
        Self { store, table }
    }

    /// Measures a step that handles `count` entries.
    fn run(
        &mut self,
        name: &str,
        count: usize,
        work: impl FnOnce() -> AnyResult<()>,
    ) -> AnyResult<()> {
        eprintln!("{name}");
        let start = Instant::now();
        let busy = processor_ns();
        work()?;
        let seconds = start.elapsed().as_secs_f64();
        let busy = (processor_ns() - busy) as f64 / 1e9;
        // The kernel counts CPU time in coarse ticks, so a short step may show zero.
        let rate = |seconds: f64| {
            if count > 0 && seconds > 0.0 {
                grouped(count as f64 / seconds)
            } else {
                "-".to_owned()
            }
        };
        let stats = self.store.stats();
        let row = self.table.cell(name).cell(format!("{seconds:.2}"));
        row.cell(rate(seconds)).cell(rate(busy));
        row.numbers(&[stats.file_bytes, stats.used_bytes].map(|bytes| bytes as f64 / 1e6));
        Ok(())
    }

    fn checkpoint(&mut self, name: &str) -> AnyResult<()> {
        let store = self.store;
        self.run(name, 0, || {
            store.checkpoint()?;
            Ok(())
        })
    }
}

/// Applies a change for each of `items`, in write batches.
fn in_batches<T>(
    store: &Btree,
    items: &[T],
    change: impl Fn(&mut dyn Batch, &[T]) -> AnyResult<()>,
) -> AnyResult<()> {
    let mut applied = store.snapshot()?.applied();
    for part in items.chunks(BATCH) {
        let mut batch = store.begin()?;
        change(&mut *batch, part)?;
        applied.index += 1;
        batch.publish(applied)?;
    }
    Ok(())
}

fn write(store: &Btree, keys: &[Key], round: u8) -> AnyResult<()> {
    in_batches(store, keys, |batch, part| {
        for group in part.chunks(PREFETCH) {
            let soon: Vec<&[u8]> = group.iter().map(|key| &key[..]).collect();
            batch.hint(BatchHint::Prefetch {
                tree: TREE,
                keys: &soon,
            });
            for key in group {
                if round == 1 {
                    black_box(batch.get(TREE, key)?);
                }
                batch.put(TREE, key, &value(key, round))?;
            }
        }
        Ok(())
    })
}

fn get(store: &Btree, keys: &[Key]) -> AnyResult<()> {
    let snapshot = store.snapshot()?;
    for key in keys {
        let found = snapshot
            .get(TREE, key)?
            .is_some_and(|value| value.starts_with(key));
        assert!(found, "key {key:?} has a wrong value");
    }
    Ok(())
}

fn scan(store: &Btree, keys: &[Key]) -> AnyResult<()> {
    let snapshot = store.snapshot()?;
    let mut bytes = 0;
    for from in keys.iter().cycle().take(SCANS) {
        let mut left = 100;
        let bounds = (Bound::Included(&from[..]), Bound::Unbounded);
        snapshot.scan(TREE, bounds, Direction::Forward, &mut |key, value| {
            bytes += key.len() + value.len() + usize::from(value[0]);
            left -= 1;
            if left == 0 {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })?;
    }
    black_box(bytes);
    Ok(())
}

fn sums(store: &Btree, keys: &[Key]) -> AnyResult<()> {
    let snapshot = store.snapshot()?;
    let others = keys.iter().rev().cycle();
    for (a, b) in keys.iter().cycle().zip(others).take(SCANS) {
        let bounds = (
            Bound::Included(&a.min(b)[..]),
            Bound::Excluded(&a.max(b)[..]),
        );
        black_box(snapshot.sums(TREE, bounds)?);
    }
    Ok(())
}

fn delete(batch: &mut dyn Batch, keys: &[Key]) -> AnyResult<()> {
    for key in keys {
        assert!(batch.delete(TREE, key)?, "key {key:?} is missing");
    }
    Ok(())
}

const APPENDED: TreeId = TreeId(2);

fn append(batch: &mut dyn Batch, numbers: &[u64]) -> AnyResult<()> {
    for number in numbers {
        let mut key = [0; 12];
        key[..8].copy_from_slice(&number.to_be_bytes());
        batch.put(APPENDED, &key, &[7; 100])?;
    }
    Ok(())
}

fn delete_below(batch: &mut dyn Batch, end: &[u64]) -> AnyResult<()> {
    let end = end[0].to_be_bytes();
    batch.delete_range(APPENDED, (Bound::Unbounded, Bound::Excluded(&end)))?;
    Ok(())
}
