//! The command `big`: a store that is larger than its memory.
//!
//! The program starts itself for each [`part`]: loading the store, then reading and updating it
//! under a memory limit, then the same without a limit. So each part opens the store cold, and the
//! limit covers everything the part does, including its page cache.

mod disk_reads;
mod part;

use std::fs::File;
use std::io::Read as _;
use std::path::Path;

use rustix::fs::Advice;
use serde_json::json;
use varve_harness::cgroup::Cgroup;
use varve_harness::files::temporary_folder;
use varve_harness::interrupt::unless_interrupted;
use varve_harness::machine::commit;
use varve_harness::{Error, Result};

use self::part::{Loaded, Worked};
use super::args::BigArgs;
use crate::engines::data::KEY_BYTES;
use crate::host::size::need_space;
use crate::host::size::{self, Size};
use crate::output::table::{Table, grouped};
use crate::runs::child;
use crate::runs::cluster::SpawnArgs;
use crate::runs::runner::Runner;

/// Runs all phases of `big` and prints the results. In a child process, runs only the phase that
/// the parent assigned.
pub(crate) async fn run(args: &BigArgs) -> Result<bool> {
    args.data.check()?;
    args.data.require_one_size()?;
    crate::engines::stores::check_name(&args.engine)?;
    args.child.limit_memory()?;
    match args.child.given() {
        None => unless_interrupted(measure(args)).await,
        Some(("load", store)) => child::leave(store, json!(part::load(args, store)?)),
        Some((_, store)) => child::leave(store, json!(part::work(args, store)?)),
    }
}

async fn measure(args: &BigArgs) -> Result<bool> {
    let payload = args.data_bytes();
    let limit = args.limit_bytes();
    let base = temporary_folder("varve-engines-", args.data.dir.as_deref())?;
    // Estimate the space amplification, in tenths. A bulk load fills its pages. Otherwise pages are
    // partly empty, and replaced pages are freed only after a checkpoint.
    let tenths = if args.bulk { 13 } else { 25 };
    let log = (args.data.store.checkpoint_log_mib).saturating_mul(4 << 20);
    need_space(base.path(), log.saturating_add(payload * tenths / 10))?;
    let place = SpawnArgs {
        dir: args.data.dir.clone(),
        profile: args.child.disk(),
        ..SpawnArgs::default()
    };
    let mut runner = Runner::new(Some(&place), &args.output, json!({}))?;
    println!(
        "{}: {} keys of {KEY_BYTES} bytes, values of {}, {} MB; limit {} MB, page cache included",
        args.engine,
        grouped(f64::from(args.keys)),
        args.data.value_size.most,
        payload / 1_000_000,
        limit / 1_000_000
    );
    let store = base.path().join("store");
    let cgroup = Cgroup::make(limit)?;
    let loaded: Loaded =
        child::run_part(&args.child, "part load", "load", &store, Some(&cgroup)).await?;
    println!("{}: {}", args.engine, loaded.engine.description);
    runner.warnings.extend(loaded.engine.warnings.clone());
    let size = Size::of(&store)?;
    println!(
        "load: {} keys/s; heap {} MB; files {} MB, of which log {} MB",
        grouped(loaded.per_second.round()),
        loaded.heap / 1_000_000,
        size.allocated / 1_000_000,
        size.log / 1_000_000
    );
    evict(&store)?;
    let reads = disk_reads::measure(&store)?;
    println!(
        "the disk alone, random pages of 4 KiB of the same files: {}/s one at a time, \
         {}/s with {} at a time",
        grouped(reads.one.round()),
        grouped(reads.many.round()),
        disk_reads::MANY
    );
    let limited: Worked =
        child::run_part(&args.child, "part work", "work", &store, Some(&cgroup)).await?;
    if let Some([popular, any]) = limited.disk_reads {
        println!(
            "100 gets read {popular:.1} pages from the disk if their keys are popular, else {any:.1}"
        );
    }
    let figures = "load/s,open ms,first get ms,get/s,update/s,heap MB,disk reads/s";
    let mut table = Table::new("keys,value size,memory", figures);
    let mut row = |memory: &str, it: &Worked| {
        table.numbers(&[args.keys.into(), args.data.value_size.most as f64]);
        table.cell(memory).numbers(&[loaded.per_second, it.open_ms]);
        table.numbers(&[it.first_get_ms, it.gets_per_second, it.updates_per_second]);
        table.numbers(&[it.heap as f64 / 1e6, reads.one]);
    };
    row(&format!("{} MB", grouped(limit as f64 / 1e6)), &limited);
    drop(cgroup);
    let mut unlimited = None;
    if !args.no_unlimited {
        cache(&store)?;
        let worked = child::run_part(&args.child, "part work", "work", &store, None).await?;
        row("all cached", unlimited.insert(worked));
    }
    runner.publish(&table)?;
    runner.document = json!({
        "machine": runner.document["machine"],
        "commit": commit(),
        "row": args.engine,
        "keys": args.keys,
        "value_size": args.data.value_size.most,
        "batch": args.data.batch,
        "in_flight": args.data.store.in_flight,
        "limit_bytes": limit,
        "bulk": args.bulk,
        "disk_reads": reads,
        "size": size,
        "load": loaded,
        "larger_than_memory": limited,
        "unlimited": unlimited,
    });
    runner.finish()
}

/// Calls `visit` with every file below `folder`.
fn visit_files(folder: &Path, visit: &mut dyn FnMut(File) -> std::io::Result<()>) -> Result<()> {
    for (path, _) in size::files(folder)? {
        let visited = File::open(&path).and_then(&mut *visit);
        visited.map_err(Error::io("read", &path))?;
    }
    Ok(())
}

/// Removes the files below `folder` from the page cache.
fn evict(folder: &Path) -> Result<()> {
    visit_files(folder, &mut |file| {
        file.sync_all()?;
        Ok(rustix::fs::fadvise(&file, 0, None, Advice::DontNeed)?)
    })
}

/// Reads the files below `folder` into the page cache, as far as there is memory.
fn cache(folder: &Path) -> Result<()> {
    let mut buffer = vec![0; 1 << 20];
    visit_files(folder, &mut |mut file| {
        while file.read(&mut buffer)? > 0 {}
        Ok(())
    })
}
