//! The command `replay`: plays a node's trace on storage engines.
//!
//! Each trial loads the trace's first entries into a new store, and then measures its calls. With `--keys`
//! or `--settle`, the store has copies of the trace's keys, each behind a prefix. The trace then runs on
//! one copy after the other.

mod player;
mod upkeep;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, value_parser};
use itertools::Itertools;
use serde_json::json;
use varve_engine::backend::{self, Backend, Options};
use varve_engine::disk::psync::PsyncDisk;
use varve_engine::trace::{Call, Trace};
use varve_harness::{Error, Result};

use self::player::{Pace, Player};
use self::upkeep::with_upkeep;
use super::args::StepArgs;
use super::c_engines;
use super::flame::profiled;
use super::results::{Case, Outcome};
use super::series::SeriesPlan;
use super::timeline::{Progress, Timeline};
use super::workers::Latencies;
use super::wrong_answer;
use crate::child::{self, PartArgs};
use crate::noise::Neighbours;
use crate::results::OutputArgs;
use crate::table::grouped;
use crate::usage::require;

/// The workload name under which a trace replay appears in results and flame graphs.
const STEP: &str = "replay";

/// Arguments of `replay`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ReplayArgs {
    /// The file that `varve --engine-trace` wrote.
    trace: PathBuf,
    /// The engines: those of `varve --engine`, rocksdb, blobdb, or paths of shared libraries. Ratios refer
    /// to the first.
    #[arg(value_name = "ENGINE", default_value = "btree")]
    engines: Vec<String>,
    /// Make each call at its recorded time, instead of at full speed.
    #[arg(long, conflicts_with_all = ["keys", "settle"])]
    in_time: bool,
    /// Store sizes to measure, in keys, reached by copying the trace's keys under different prefixes. The
    /// trace is replayed once on each copy, or with --settle until the results are steady.
    #[arg(long, value_delimiter = ',', value_parser = value_parser!(u32).range(1..))]
    keys: Vec<u32>,
    /// MiB of puts between two checkpoints. It replaces the trace's recorded checkpoints when the trace is
    /// replayed repeatedly (--keys or --settle).
    #[arg(long, value_name = "MIB", default_value_t = 64, value_parser = value_parser!(u32).range(1..))]
    checkpoint_mib: u32,
    /// Number of trials of each case, interleaved with the other cases. Six trials give confidence intervals
    /// at a level above 95 %.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u16).range(1..=1000))]
    repeats: u16,
    /// Limit each engine to this much memory with its page cache. Needs root.
    #[arg(long, value_name = "MIB", value_parser = value_parser!(u32).range(16..))]
    memory_mib: Option<u32>,
    /// Folder for temporary files, on the disk to measure [default: the system's].
    #[arg(long, value_name = "PATH")]
    dir: Option<PathBuf>,
    #[command(flatten)]
    step: StepArgs,
    #[command(flatten)]
    output: OutputArgs,
    /// Resume an interrupted run: keep the results in the --json file, and run only the missing trials.
    #[arg(long, requires = "json")]
    resume: bool,
    #[command(flatten)]
    child: PartArgs,
}

/// The sizes of a trace.
#[derive(Default)]
struct Extent {
    calls: u64,
    batches: u64,
    /// The number of key-value pairs in the trace: the store's initial content plus all recorded puts.
    entries: u64,
    /// The total bytes of keys and values in the trace: the store's initial content plus all recorded puts.
    bytes: u64,
    /// The length in bytes of the longest value in the trace's initial content and puts.
    longest: usize,
    time: Duration,
}

impl Extent {
    fn of(trace: &Trace) -> Self {
        let mut extent = Self::default();
        for call in trace.calls() {
            match call {
                Call::Time(micros) => extent.time = Duration::from_micros(micros),
                Call::Publish => extent.batches += 1,
                Call::Stored { key, length, .. } | Call::Put { key, length, .. } => {
                    extent.add(key, length)
                }
                Call::PutAndKeep {
                    key,
                    length,
                    keep_key,
                    head_length,
                    ..
                } => {
                    extent.add(key, length);
                    extent.add(keep_key, head_length);
                }
                _ => {}
            }
            extent.calls += u64::from(!matches!(call, Call::Time(_) | Call::Stored { .. }));
        }
        extent
    }

    fn add(&mut self, key: &[u8], length: usize) {
        self.entries += 1;
        self.bytes += (key.len() + length) as u64;
        self.longest = self.longest.max(length);
    }
}

/// Measures all trials and prints the results.
pub(crate) async fn run(args: &ReplayArgs) -> Result<bool> {
    let trace = Trace::read(&args.trace).map_err(|error| Error::Usage(error.to_string()))?;
    let extent = Extent::of(&trace);
    if let Some((case, store)) = args.child.given() {
        let case = serde_json::from_str(case).map_err(|error| Error::failed("--part", error))?;
        return child::leave(store, json!(measure(args, &trace, &extent, &case, store)?));
    }
    let rule = format!(
        "{} has no writes: record a node under load",
        args.trace.display()
    );
    require(extent.batches > 0 && extent.entries > 0, &rule)?;
    drop(trace);
    args.engines
        .iter()
        .try_for_each(|it| c_engines::load(it).map(drop))?;
    let most_keys = args.keys.iter().max().map_or(0, |keys| u64::from(*keys));
    let plan = SeriesPlan {
        cases: args.cases(),
        baseline: args.engines[0].clone(),
        repeats: args.repeats,
        settings: args.settings(&extent),
        parameters: json!({
            "trace": args.trace,
            "calls": extent.calls,
            "in_time": args.in_time,
            "checkpoint_mib": args.checkpoint_mib,
            "memory_mib": args.memory_mib,
        }),
        most_bytes: 3 * extent.bytes.max(extent.bytes / extent.entries * most_keys),
        memory_mib: args.memory_mib,
        dir: args.dir.as_deref(),
        resume: args.resume,
        step: &args.step,
        output: &args.output,
        child: &args.child,
    };
    plan.run().await
}

impl ReplayArgs {
    /// A case with 0 keys has those of the trace.
    fn cases(&self) -> Vec<Case> {
        let sizes = self.keys.iter().copied().pad_using(1, |_| 0);
        let cases = sizes
            .cartesian_product(&self.engines)
            .map(|(keys, row)| Case {
                row: row.clone(),
                keys,
                in_flight: 1,
                pipelined: false,
            });
        cases.unique().collect()
    }

    fn has_copies(&self) -> bool {
        !self.keys.is_empty() || self.step.settle.is_some()
    }

    fn pace(&self) -> Pace {
        if self.has_copies() {
            Pace::CheckpointEvery(u64::from(self.checkpoint_mib) << 20)
        } else if self.in_time {
            Pace::InTime
        } else {
            Pace::FullSpeed
        }
    }

    fn settings(&self, extent: &Extent) -> String {
        let pace = match self.pace() {
            Pace::InTime => "in time".into(),
            Pace::FullSpeed => "at full speed".into(),
            Pace::CheckpointEvery(bytes) => format!(
                "at full speed on copies of its keys, with a checkpoint every {} MiB",
                bytes >> 20
            ),
        };
        format!(
            "The trace {}: {} calls in {} batches over {:.0} s, played {pace}, without a log.",
            self.trace.file_name().unwrap_or_default().display(),
            grouped(extent.calls as f64),
            grouped(extent.batches as f64),
            extent.time.as_secs_f64()
        )
    }
}

/// Makes one trial on a new store in `folder`. Fails at the first wrong answer.
fn measure(
    args: &ReplayArgs,
    trace: &Trace,
    extent: &Extent,
    case: &Case,
    folder: &Path,
) -> Result<Outcome> {
    let neighbours = Neighbours::watch();
    let engine = c_engines::load_in(&case.row, folder.parent().unwrap_or(folder))?;
    let failed = |error| Error::failed(engine, error);
    args.child.limit_memory()?;
    std::fs::create_dir_all(folder).map_err(Error::io("create", folder))?;
    let backend = backend::open(engine, &PsyncDisk::new(), folder, &Options::default());
    let backend: &dyn Backend = &*backend.map_err(failed)?;
    let mut outcome = with_upkeep(backend, |upkeep| {
        let mut player = Player::new(trace, upkeep, extent.longest, args.pace());
        let filled = if args.has_copies() {
            Some(fill(&mut player, case.keys)?)
        } else {
            player.reset(None, &Progress::default())?;
            None
        };
        backend.checkpoint().map_err(failed)?;
        let mut outcome = Outcome {
            digest: filled.map(|(_, digest)| digest),
            ..Outcome::default()
        };
        let mut latencies = Latencies::new();
        let end = args.step.end(player.live_bytes()?, None);
        let flame_file = args.step.flame_file(&args.output, case, STEP);
        let timeline = profiled(flame_file.as_deref(), || {
            Timeline::of(folder, end, |progress| {
                match filled {
                    Some((copies, digest)) => {
                        let passes = args.step.settle.map_or(copies as usize, |_| usize::MAX);
                        let order = (0..copies).cycle().take(passes);
                        play_copies(&mut player, order, digest, progress, &mut latencies)?;
                    }
                    None => outcome.digest = Some(player.play(progress, &mut latencies)?),
                }
                if args.step.settle.is_none() {
                    backend.checkpoint().map_err(failed)?;
                }
                Ok(())
            })
        })?;
        outcome.add(STEP, timeline, &latencies);
        outcome.late_ms = args.in_time.then(|| player.most_late().as_secs_f64() * 1e3);
        Ok(outcome)
    })?;
    backend.check().map_err(failed)?;
    outcome.threads = 1;
    outcome.foreign_cores = neighbours.cores();
    Ok(outcome)
}

/// Plays the trace on the first copy, and adds further ones until the store has `keys`. Returns the number
/// of copies, and the digest of the answers.
fn fill(player: &mut Player<'_, '_>, keys: u32) -> Result<(u32, u64)> {
    let unmeasured = &Progress::default();
    player.reset(Some(0), unmeasured)?;
    let digest = player.play(unmeasured, &mut Latencies::new())?;
    let entries = player.entries()?;
    let copies = keys.div_ceil(entries.len().max(1) as u32).max(1);
    for copy in 1..copies {
        player.add_copy(copy, &entries)?;
    }
    Ok((copies, digest))
}

fn play_copies(
    player: &mut Player<'_, '_>,
    copies: impl Iterator<Item = u32>,
    digest: u64,
    progress: &Progress,
    latencies: &mut Latencies,
) -> Result<()> {
    for copy in copies.take_while(|_| !progress.is_over()) {
        player.reset(Some(copy), progress)?;
        if player.play(progress, latencies)? != digest && !progress.is_over() {
            return Err(wrong_answer(format!(
                "copy {copy} has read other bytes than the first"
            )));
        }
    }
    Ok(())
}
