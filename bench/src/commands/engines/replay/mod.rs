//! The command `replay`: plays the trace of a node or of a `cache` on storage engines.
//!
//! Each trial loads the trace's first entries into a new store, and then measures its calls. With `--keys`
//! or `--settle`, the store has copies of the trace's keys, each behind a prefix. The trace then runs on
//! one copy after the other.

mod cache;
mod playback;
mod player;
mod source;
mod upkeep;

use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, value_parser};
use itertools::Itertools;
use serde_json::{Value, json};
use varve_engine::backend::{self, Bounds, Options};
use varve_engine::disk::psync::PsyncDisk;
use varve_engine::engines::library;
use varve_engine::engines::registry;
use varve_engine::layered::LayeredStore;
use varve_engine::trace::{Call, MAX_VALUE_BYTES, Trace};
use varve_harness::files::temporary_folder;
use varve_harness::interrupt::unless_interrupted;
use varve_harness::{Error, Result};

use self::cache::{CachePlayer, Columns};
use self::playback::{Playback, Schedule};
use self::player::Player;
use self::upkeep::with_upkeep;
use super::args::StepArgs;
use super::results::{Case, RowResults};
use super::series::{PROBE, SeriesPlan};
use super::timeline::Timeline;
use super::workers::Latencies;
use crate::engines::c_engines;
use crate::engines::identity::Identity;
use crate::engines::stores::Budget;
use crate::host::noise::Neighbours;
use crate::output::results::OutputArgs;
use crate::output::table::grouped;
use crate::runs::child::{self, PartArgs};
use crate::runs::flame::profiled;
use crate::usage::require;

/// The workload name under which a trace replay appears in results and flame graphs.
const STEP: &str = "replay";

const ALL: Bounds<'static> = (Bound::Unbounded, Bound::Unbounded);

/// Arguments of `replay`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ReplayArgs {
    /// The file that `varve --engine-trace` wrote, or a CSV file in the format of Twitter's cache traces.
    /// With `-`, the CSV comes from standard input.
    trace: PathBuf,
    /// The engines: those of `varve --engine`, rocksdb, blobdb, wiredtiger, or paths of shared libraries. Settings may
    /// follow each, as in btree:gc_pace=3. Ratios refer to the first.
    #[arg(value_name = "ENGINE", default_value = "btree")]
    engines: Vec<String>,
    /// The columns of a CSV trace in another format, by their numbers from 1 or their names in the header:
    /// time=2,op=3,size=4,key=5. Only key and size are needed, and there are also key-size, ttl and count.
    #[arg(long, value_name = "FIELD=COLUMN,...")]
    columns: Option<Columns>,
    /// Make each call at its recorded time, instead of at full speed.
    #[arg(long, conflicts_with_all = ["keys", "settle"])]
    in_time: bool,
    /// Store sizes to measure, in keys, reached by copying the trace's keys under different prefixes. The
    /// trace is replayed once on each copy, or with --settle until the results are steady.
    #[arg(long, value_delimiter = ',', value_parser = value_parser!(u32).range(1..))]
    keys: Vec<u32>,
    /// MiB of puts between two checkpoints. A node's trace keeps its recorded checkpoints instead, unless it
    /// is replayed repeatedly (--keys or --settle).
    #[arg(long, value_name = "MIB", default_value_t = 64, value_parser = value_parser!(u32).range(1..))]
    checkpoint_mib: u32,
    /// Number of trials of each case, interleaved with the other cases. Six trials give confidence intervals
    /// at a level above 95 %.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u16).range(1..=1000))]
    repeats: u16,
    /// Limit each engine to this much memory with its page cache. Needs root.
    #[arg(long, value_name = "MIB", value_parser = value_parser!(u32).range(16..))]
    memory_mib: Option<u32>,
    /// Size of an engine's own cache in MiB [default: a third of the memory].
    #[arg(long, value_name = "MIB")]
    cache_mib: Option<u64>,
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

/// The summary of a node trace or cache trace that is needed to plan the trials.
struct TraceOverview {
    /// The trace's statistics, as a phrase for the printed description.
    contents: String,
    /// The fields of the JSON that identify the trace.
    parameters: Value,
    /// The estimated number of entries in a store that holds one copy of the trace's keys.
    entries: u64,
    /// An upper bound of the key and value bytes in a store that holds one copy of the trace's
    /// keys.
    bytes: u64,
}

/// The sizes of a node's trace.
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
    if let Some((case, store)) = args.child.given() {
        if let Some(row) = case.strip_prefix(PROBE) {
            return child::leave(store, json!(open(args, row, store)?.1));
        }
        let case = serde_json::from_str(case).map_err(|error| Error::failed("--part", error))?;
        return child::leave(store, json!(run_trial(args, &case, store)?));
    }
    // Check the names first, so that a typo is reported before a long trace is read. Two libraries
    // may have the same name or need different C++ runtimes, so none is loaded here.
    let is_library = |name: &str| {
        library::is_path(name) || c_engines::is_named(backend::Settings::split(name).0)
    };
    let mut names = args.engines.iter().filter(|it| !is_library(it));
    names.try_for_each(|it| c_engines::load(it).map(drop))?;
    let tapes = temporary_folder("varve-replay-", args.dir.as_deref())?;
    let mut child = args.child.clone();
    let trace = match unless_interrupted(prepare_csv(args, tapes.path())).await? {
        Some(trace) => {
            child.prepared = Some(tapes.path().into());
            trace
        }
        None => survey_node_trace(&args.trace)?,
    };
    let mut parameters = trace.parameters;
    parameters["trace"] = json!(args.trace.to_string_lossy());
    parameters["in_time"] = json!(args.in_time);
    parameters["checkpoint_mib"] = json!(args.checkpoint_mib);
    parameters["cache_mib"] = json!(args.cache_mib);
    parameters["memory_mib"] = json!(args.memory_mib);
    let most_keys = args.keys.iter().max().map_or(0, |keys| u64::from(*keys));
    let rule = "the trace leaves no keys to copy: leave out --keys";
    require(most_keys == 0 || trace.entries > 0, rule)?;
    let entry_bytes = (trace.bytes / trace.entries.max(1)).min(MAX_VALUE_BYTES as u64);
    let plan = SeriesPlan {
        cases: args.cases(),
        baseline: args.engines[0].clone(),
        repeats: args.repeats,
        settings: args.settings(&trace.contents, child.prepared.is_some()),
        parameters,
        most_bytes: 3 * trace.bytes.max(entry_bytes * most_keys)
            + (u64::from(args.checkpoint_mib) << 20),
        memory_mib: args.memory_mib,
        dir: args.dir.as_deref(),
        resume: args.resume,
        step: &args.step,
        output: &args.output,
        child: &child,
    };
    plan.run().await
}

/// Converts a CSV trace to tape files of engine calls in `folder`. Returns `None` if the trace was
/// recorded by a node.
async fn prepare_csv(args: &ReplayArgs, folder: &Path) -> Result<Option<TraceOverview>> {
    let trace = args.trace.clone();
    let columns = args.columns.clone();
    let folder = folder.to_owned();
    let prepare = move || {
        let input = source::open_csv(&trace)?;
        let rule = "this is the trace of a node: leave out --columns";
        require(input.is_some() || columns.is_none(), rule)?;
        input
            .map(|it| cache::prepare(&trace, it, columns, &folder))
            .transpose()
    };
    // Use a plain thread, because reading a pipe may block for ever, and after Ctrl-C tokio would
    // wait for a `spawn_blocking` thread.
    let (send, receive) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || send.send(prepare()).is_ok());
    receive
        .await
        .map_err(|error| Error::failed("prepare the trace", error))?
}

fn read_node_trace(path: &Path) -> Result<Trace> {
    Trace::read(path).map_err(|error| Error::Usage(error.to_string()))
}

fn survey_node_trace(path: &Path) -> Result<TraceOverview> {
    let extent = Extent::of(&read_node_trace(path)?);
    let rule = format!("{} has no writes: record a node under load", path.display());
    require(extent.batches > 0 && extent.entries > 0, &rule)?;
    Ok(TraceOverview {
        contents: format!(
            "{} calls in {} batches over {:.0} s",
            grouped(extent.calls as f64),
            grouped(extent.batches as f64),
            extent.time.as_secs_f64()
        ),
        parameters: json!({"calls": extent.calls}),
        entries: extent.entries,
        bytes: extent.bytes,
    })
}

impl ReplayArgs {
    /// Returns the cases to measure. A case with 0 keys uses the keys of the trace.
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

    /// Returns the bytes of puts between two checkpoints, or `None` if the trace's recorded
    /// checkpoints are replayed.
    fn checkpoint_bytes(&self, is_csv: bool) -> Option<u64> {
        (is_csv || self.has_copies()).then_some(u64::from(self.checkpoint_mib) << 20)
    }

    fn settings(&self, contents: &str, is_csv: bool) -> String {
        let mut pace = String::from(if self.in_time {
            "in time"
        } else {
            "at full speed"
        });
        if self.has_copies() {
            pace += " on copies of its keys";
        }
        if let Some(bytes) = self.checkpoint_bytes(is_csv) {
            pace += &format!(", with a checkpoint every {} MiB", bytes >> 20);
        }
        let name = self.trace.file_name().unwrap_or_default().display();
        format!("The trace {name}: {contents}, played {pace}, without a log.")
    }
}

/// A trace as the child process of a trial receives it.
enum TrialInput<'a> {
    Node(Trace),
    Tapes(&'a Path),
}

/// Opens a new store in `folder`, within the limit of memory.
fn open(args: &ReplayArgs, row: &str, folder: &Path) -> Result<(LayeredStore, Identity)> {
    let engine = c_engines::load_in(row, folder.parent().unwrap_or(folder))?;
    args.child.limit_memory()?;
    let limit = args.memory_mib.map(|mib| u64::from(mib) << 20);
    // The size of the store is not known yet, so assume that it exceeds the memory limit.
    let budget = Budget::new(args.cache_mib, limit, limit.map_or(0, |_| u64::MAX));
    let fitted = budget.fit(engine, |setting| registry::takes_setting(engine, setting));
    std::fs::create_dir_all(folder).map_err(Error::io("create", folder))?;
    let path = registry::path_in(folder, &fitted);
    let backend = registry::open_store(&fitted, &PsyncDisk::new(), &path, &Options::default());
    let backend = backend.map_err(|error| Error::failed(row, error))?;
    Ok((backend, Identity::of(row, &fitted, None, folder)))
}

/// Runs one trial on a new store in `folder`. Fails at the first wrong answer.
fn run_trial(args: &ReplayArgs, case: &Case, folder: &Path) -> Result<RowResults> {
    let input = match &args.child.prepared {
        Some(tapes) => TrialInput::Tapes(tapes),
        None => TrialInput::Node(read_node_trace(&args.trace)?),
    };
    let neighbours = Neighbours::watch();
    let (backend, engine) = open(args, &case.row, folder)?;
    let failed = |error| Error::failed(&case.row, error);
    let checkpoint_bytes = args.checkpoint_bytes(args.child.prepared.is_some());
    let mut outcome = with_upkeep(&backend, checkpoint_bytes, |upkeep| {
        let player: &mut dyn Playback = match &input {
            TrialInput::Node(trace) => &mut Player::new(trace, upkeep, Extent::of(trace).longest),
            TrialInput::Tapes(tapes) => &mut CachePlayer::new(tapes, upkeep)?,
        };
        measure(args, player, &backend, case, folder)
    })?;
    backend.check().map_err(failed)?;
    outcome.engine = engine;
    outcome.threads = 1;
    outcome.foreign_cores = neighbours.cores();
    Ok(outcome)
}

/// Fills the store, and measures one or more replays of the trace on it.
fn measure(
    args: &ReplayArgs,
    player: &mut dyn Playback,
    backend: &LayeredStore,
    case: &Case,
    folder: &Path,
) -> Result<RowResults> {
    let failed = |error| Error::failed(backend.name(), error);
    let copies = player.fill(args.has_copies().then_some(case.keys))?;
    backend.checkpoint().map_err(failed)?;
    let passes = args.step.settle.map_or(copies as usize, |_| usize::MAX);
    let mut schedule = Schedule::default();
    let mut latencies = Latencies::default();
    let end = args.step.end(player.live_bytes()?, None);
    let flame_file = args.step.flame_file(&args.output, case, STEP);
    let timeline = profiled(flame_file.as_deref(), || {
        Timeline::of(folder, end, |progress| {
            if args.in_time {
                schedule.start();
            }
            let order = (0..copies).cycle().take(passes);
            for copy in order.take_while(|_| !progress.is_over()) {
                player.pass(copy, progress, &mut schedule, &mut latencies)?;
            }
            if args.step.settle.is_none() {
                backend.checkpoint().map_err(failed)?;
            }
            Ok(())
        })
    })?;
    let mut outcome = RowResults {
        digest: player.finish()?,
        late_ms: schedule.most_late().map(|it| it.as_secs_f64() * 1e3),
        ..RowResults::default()
    };
    outcome.add(STEP, timeline, &latencies);
    Ok(outcome)
}
