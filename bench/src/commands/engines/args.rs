//! The command lines of `engines` and `big`, and the flags that `replay` shares.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, value_parser};
use itertools::Itertools;
use varve_engine::backend::Settings;
use varve_engine::compression::compressed::DELTAS;
use varve_harness::duration::parse_duration;
use varve_harness::{Error, Result};

use super::results::Case;
use super::timeline::StepEnd;
use crate::engines::data::KEY_BYTES;
use crate::engines::stores::MAX_BATCH_BYTES;
use crate::engines::stores::{self, Budget, MAX_THREADS, StoreArgs};
use crate::output::results::OutputArgs;
use crate::runs::child::PartArgs;
use crate::runs::flame;
use crate::usage::{IsGiven, name_of, require, some, some_time};
use crate::workload::description::{Description, Distribution, OpMix};
use crate::workload::keys::KeySpace;
use crate::workload::properties::{Properties, WorkloadArgs};
use crate::workload::value::ValueSize;

/// The ids of the `engines` flags that have no effect on an operation mix (`--op`).
const USUAL_STEP_FLAGS: [&str; 4] = ["rounds", "scans", "rest_seconds", "in_flight"];

/// Options for each measured step.
#[derive(Debug, Clone, Args)]
pub(crate) struct StepArgs {
    /// Run each workload until its throughput, write amplification and disk usage are steady, but at most
    /// this long, such as 10m. The figures then leave out its first third.
    #[arg(long, value_name = "DURATION", value_parser = some_time)]
    pub(super) settle: Option<Duration>,
    /// Write a flame graph of each workload into the folder of --plots, or into varve-profiles. Needs perf,
    /// and slows the workloads down.
    #[arg(long)]
    profile: bool,
}

impl StepArgs {
    /// Fails if flame graphs are wanted but cannot be made.
    pub(super) fn prepare(&self, output: &OutputArgs) -> Result<()> {
        if self.profile {
            flame::prepare(output.plots.as_deref())?;
        }
        Ok(())
    }

    /// Returns the stop condition of a step on a store with `live_bytes` of keys and values.
    /// Without `--settle`, the step runs for `time`.
    pub(super) fn end(&self, live_bytes: u64, time: Option<Duration>) -> StepEnd {
        match self.settle {
            Some(most) => StepEnd::Steady { live_bytes, most },
            None => time.map_or(StepEnd::Done, StepEnd::After),
        }
    }

    pub(super) fn flame_folder<'o>(&self, output: &'o OutputArgs) -> Option<&'o Path> {
        self.profile.then(|| flame::folder(output.plots.as_deref()))
    }

    /// Returns the file for the flame graph of a step, if one is wanted.
    pub(super) fn flame_file(
        &self,
        output: &OutputArgs,
        case: &Case,
        step: &str,
    ) -> Option<PathBuf> {
        let words = case.row.split(|it: char| !it.is_alphanumeric());
        let engine = words.filter(|it| !it.is_empty()).join("-");
        let name = format!("flame-{}-{engine}.svg", case.file_name(step));
        Some(self.flame_folder(output)?.join(name))
    }
}

/// Options for the data, the same for every engine.
#[derive(Debug, Clone, Args)]
pub(crate) struct DataArgs {
    /// Size of each value in bytes. Operation mixes (--op) also accept a range such as 100-10000, for a
    /// random size per write. Or real values: `objects` for generated ones like those of Kubernetes, or a
    /// file with the output of `etcdctl watch` or `etcdctl get` with `-w json`. Then Varve stores deltas, RocksDB uses
    /// LZ4 and zstd, and WiredTiger uses Snappy, unless their settings say otherwise.
    #[arg(
        long,
        visible_alias = "values",
        value_name = "BYTES",
        default_value = "256"
    )]
    pub(crate) value_size: ValueSize,
    /// Number of operations per committed batch. In a mixed workload, reads count toward it as well as
    /// writes.
    #[arg(long, default_value_t = 1000, value_parser = some::<usize>)]
    pub(crate) batch: usize,
    /// Use text values that compress to about a third, instead of random bytes.
    #[arg(long)]
    pub(crate) compressible: bool,
    /// Folder for temporary files, on the disk to measure [default: the system's].
    #[arg(long, value_name = "PATH")]
    pub(crate) dir: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) store: StoreArgs,
}

impl DataArgs {
    /// Rejects invalid flag values.
    pub(crate) fn check(&self) -> Result<()> {
        require(self.store.in_flight > 0, "--in-flight must be at least 1")?;
        require(
            self.value_size.most <= 1 << 20,
            "--value-size must be at most 1 MiB",
        )
    }

    /// Rejects the value sizes that only an operation mix (`--op`) supports. Only a mix closes a
    /// batch early if the batch gets too large.
    pub(super) fn require_one_size(&self) -> Result<()> {
        let bytes = self.batch.saturating_mul(self.value_size.least + 64);
        let rule = "--batch times --value-size must be below 4 MiB";
        require(bytes <= MAX_BATCH_BYTES, rule)?;
        let rule = "a range or real values as --value-size needs `engines --op`";
        require(self.value_size.least == self.value_size.most, rule)
    }
}

/// Arguments of `engines`.
#[derive(Debug, Clone, Args)]
#[command(mut_group("WorkloadArgs", |it| it.conflicts_with_all(USUAL_STEP_FLAGS)))]
pub(crate) struct EnginesArgs {
    /// The store sizes to measure, as numbers of keys. A key has 19 bytes, unless the property keylength says otherwise.
    #[arg(long, value_delimiter = ',', default_value = "1000000")]
    pub(crate) keys: Vec<u32>,
    /// Measure these operation mixes one after the other on a loaded store, instead of the default updates,
    /// gets, scans and deletes. With -P the default is workload, and with -p, --settle or --distribution put.
    /// sget, list and txn need a node, so only `load` and `compare` have them.
    #[arg(long, value_enum, value_delimiter = ',', conflicts_with_all = USUAL_STEP_FLAGS)]
    op: Vec<OpMix>,
    /// The distribution from which an operation mix picks its keys [default: that of YCSB or mixgraph, or
    /// uniform].
    #[arg(long, value_enum)]
    pub(crate) distribution: Option<Distribution>,
    #[command(flatten)]
    workload: WorkloadArgs,
    /// The properties of the workload, as the flags have overridden them.
    #[arg(skip)]
    pub(super) properties: Properties,
    #[command(flatten)]
    pub(crate) step: StepArgs,
    /// The numbers of worker threads to measure with. Each thread has one batch in flight.
    #[arg(long, value_delimiter = ',', default_value = "1")]
    pub(crate) threads: Vec<usize>,
    /// Number of measurements of each table row, interleaved with the other rows. Six give intervals of
    /// more than 95 % confidence.
    #[arg(long, default_value_t = 6, value_parser = value_parser!(u16).range(1..=1000))]
    pub(crate) repeats: u16,
    /// Time limit for each workload after the initial load, such as 2s [default: 10s for an operation mix,
    /// else none].
    #[arg(long = "duration", conflicts_with = "settle", value_name = "DURATION", value_parser = parse_duration)]
    pub(crate) step_time: Option<Duration>,
    /// Fill the store with the engine's bulk load only, which is much faster for large sizes.
    #[arg(long)]
    pub(crate) bulk: bool,
    /// Memory limit for each engine in MiB, including the OS page cache. The engine's own cache gets at most a
    /// third of it. Needs root.
    #[arg(long, value_name = "MIB", value_parser = value_parser!(u32).range(16..))]
    pub(crate) memory_mib: Option<u32>,
    /// The engine against which the others' results are shown as ratios [default: the first].
    #[arg(long, value_name = "NAME")]
    pub(crate) baseline: Option<String>,
    /// Number of times that every key is updated, each time in another random order.
    #[arg(long, default_value_t = 2)]
    pub(crate) rounds: u16,
    /// Number of scans, of 100 entries each.
    #[arg(long, default_value_t = 100_000)]
    pub(crate) scans: u32,
    /// MiB of memory to pre-fault before each write workload, capped at half of the available memory. In a
    /// virtual machine, this keeps the cost of getting pages back from the host out of the measurement.
    #[arg(long, default_value_t = 3072)]
    pub(crate) touch_mib: usize,
    /// Seconds for which the store idles after the initial load, before its size on disk is measured again.
    #[arg(long, default_value_t = 5)]
    pub(crate) rest_seconds: u64,
    /// The engines to measure, or paths of shared libraries. Settings may follow each, as in
    /// btree:gc_pace=3 or rocksdb:options_file=OPTIONS [default: all that are built in].
    #[arg(value_name = "ENGINE")]
    pub(crate) engines: Vec<String>,
    /// Also measure Varve's MVCC store on top of these engines, as `varve-NAME`.
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub(crate) engine: Vec<String>,
    #[command(flatten)]
    pub(crate) data: DataArgs,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
    /// Resume an interrupted run: keep the results in its JSON output file (--json), and run only the missing
    /// trials.
    #[arg(long, requires = "json")]
    pub(crate) resume: bool,
    #[command(flatten)]
    pub(crate) child: PartArgs,
}

impl EnginesArgs {
    /// Uses the workload's properties as defaults for the flags that are not given. Returns
    /// warnings.
    pub(crate) fn adopt_properties(&mut self, is_given: IsGiven<'_>) -> Result<Vec<String>> {
        let mut properties = self.workload.properties();
        if let Some(distribution) = self.distribution {
            properties.push("requestdistribution", name_of(distribution));
        }
        if (self.step_time.is_some() || self.step.settle.is_some()) && !properties.is_empty() {
            properties.push("operationcount", 0);
        }
        if !is_given("value_size") {
            self.data.value_size = properties.value_size()?.unwrap_or(self.data.value_size);
        }
        let own = properties.common();
        self.step_time = self.step_time.or(own.time);
        if let Some(keys) = own.keys.filter(|_| !is_given("keys")) {
            self.keys = vec![keys];
        }
        if let Some(threads) = own.threads.filter(|_| !is_given("threads")) {
            self.threads = vec![threads];
        }
        self.properties = properties;
        let mut warnings = self.properties.warnings(&self.mixes());
        if own.rate.is_some() {
            warnings.push("the property target has no effect: engines run at full speed".into());
        }
        if let Some(count) = own
            .operations
            .filter(|it| *it / 10 < self.data.batch as u64)
        {
            warnings.push(format!(
                "operationcount={count} is under 10 batches: raise it, or add --duration"
            ));
        }
        warnings.extend(self.overridden_flags(is_given));
        Ok(warnings)
    }

    /// Returns a warning for each given flag whose value is overridden.
    fn overridden_flags(&self, is_given: IsGiven<'_>) -> Vec<String> {
        let mut warnings = Vec::new();
        let batch = self.batch();
        if is_given("batch") && batch < self.data.batch {
            warnings.push(format!(
                "--batch is cut to {batch}, because a batch has at most 4 MiB"
            ));
        }
        let cache_mib = self.budget(0).cache_mib;
        if is_given("cache_mib") && cache_mib < self.data.store.cache_mib {
            warnings.push(format!(
                "--cache-mib is cut to {cache_mib}, a third of --memory-mib"
            ));
        }
        warnings
    }

    /// Returns the number of operations in a batch.
    pub(super) fn batch(&self) -> usize {
        let most = MAX_BATCH_BYTES.div_ceil(self.data_bytes(1) as usize);
        self.data.batch.min(most)
    }

    /// Rejects invalid flag values, and engines that this program does not have.
    pub(crate) fn check(&self) -> Result<()> {
        let mut threads = self.threads.iter().chain([&self.data.store.in_flight]);
        let rule = format!("--threads and --in-flight must be from 1 to {MAX_THREADS}");
        let allowed = 1..=MAX_THREADS as usize;
        require(threads.all(|count| allowed.contains(count)), &rule)?;
        self.data.check()?;
        let mixes = self.mixes();
        if mixes.is_empty() {
            let rule = "--keys must be at least 1,000";
            require(self.keys.iter().all(|keys| *keys >= 1000), rule)?;
            self.data.require_one_size()?;
        } else {
            require(!self.keys.contains(&0), "--keys must be at least 1")?;
            self.keys
                .iter()
                .try_for_each(|keys| self.key_space(*keys).map(drop))?;
        }
        for description in mixes {
            description
                .check()
                .map_err(|why| Error::Usage(why.into()))?;
            let mix = description.mix;
            let rule = format!("--op {} needs a node: use `varve-bench load`", name_of(mix));
            require(
                ![OpMix::Sget, OpMix::List, OpMix::Txn].contains(&mix),
                &rule,
            )?;
        }
        self.names()
            .iter()
            .try_for_each(|name| stores::check_name(name))
    }

    /// Returns the operation mixes to measure. An empty list selects the default sequence of
    /// benchmarks.
    pub(super) fn mixes(&self) -> Vec<Description> {
        let needs_mix = self.step.settle.is_some()
            || !self.properties.is_empty()
            || self.data.value_size.corpus.is_some();
        let usual = if self.properties.have_operations() {
            OpMix::Workload
        } else {
            OpMix::Put
        };
        let mixes = self
            .op
            .iter()
            .copied()
            .unique()
            .pad_using(needs_mix.into(), |_| usual);
        mixes
            .map(|mix| self.properties.applied_to(Description::of(mix)))
            .collect()
    }

    /// Returns a fingerprint of the workload, which changes with each property that has an effect.
    pub(crate) fn fingerprint(&self) -> String {
        let mixes: Vec<_> = self
            .mixes()
            .iter()
            .map(|it| (it.fingerprint(), it.seed))
            .collect();
        format!(
            "{:?}",
            (
                mixes,
                &self.keys,
                &self.threads,
                self.step_time,
                self.data.value_size
            )
        )
    }

    /// Returns the key space of the operation mixes. Fails if the key length is too short for
    /// `keys` distinct keys.
    pub(super) fn key_space(&self, keys: u32) -> Result<KeySpace> {
        let own = self.properties.common();
        KeySpace::new(b"", own.key_bytes, keys, own.insert_order).map_err(Error::Usage)
    }

    /// Returns the bytes of `keys` keys with their values.
    pub(super) fn data_bytes(&self, keys: u32) -> u64 {
        u64::from(keys)
            * (self.properties.common().key_bytes as u64 + self.data.value_size.mean() as u64)
    }

    /// Returns the engines to measure. The baseline is always one of them.
    pub(super) fn names(&self) -> Vec<String> {
        let mut names = self.engines.clone();
        if names.is_empty() {
            names = stores::names();
        }
        names.extend(self.engine.iter().map(|engine| format!("varve-{engine}")));
        names.extend(self.baseline.clone());
        names
            .iter()
            .map(|name| self.compressing(name))
            .unique()
            .collect()
    }

    /// Returns the engine name with its usual compression setting appended, if the values come from
    /// a corpus and the name sets no compression.
    fn compressing(&self, name: &str) -> String {
        let (engine, mut settings) = Settings::split(name);
        let usual: &[(&str, &str)] = match engine {
            "btree" | "varve-btree" => &[(DELTAS, "true")],
            "rocksdb" => &[
                ("compression", "kLZ4Compression"),
                ("bottommost_compression", "kZSTD"),
            ],
            "blobdb" => &[
                ("compression", "kLZ4Compression"),
                ("blob_compression_type", "kLZ4Compression"),
            ],
            "wiredtiger" => &[("compression", "snappy")],
            _ => &[],
        };
        let is_set = |(name, _): (&str, &str)| {
            [DELTAS, "options_file"].contains(&name) || name.contains("compression")
        };
        if self.data.value_size.corpus.is_none() || settings.iter().any(is_set) {
            return name.to_owned();
        }
        usual
            .iter()
            .for_each(|(name, value)| settings.set(name, value));
        format!("{engine}{settings}")
    }

    pub(super) fn baseline(&self) -> String {
        let named = self.baseline.as_deref().map(|name| self.compressing(name));
        named.unwrap_or_else(|| self.names().remove(0))
    }

    /// Returns the benchmark cases, one per table row. Cases that are compared with each other are
    /// adjacent.
    pub(super) fn cases(&self) -> Vec<Case> {
        let plain = self.threads.iter().map(|threads| (*threads, false));
        let pipelined = Some((self.data.store.in_flight, true));
        let pipelined = pipelined.filter(|(count, _)| *count > 1 && self.mixes().is_empty());
        let mut cases = Vec::new();
        for keys in self.keys.iter().copied() {
            for (in_flight, pipelined) in plain.clone().chain(pipelined) {
                let case = |row| Case {
                    row,
                    keys,
                    in_flight,
                    pipelined,
                };
                cases.extend(self.names().into_iter().map(case));
            }
        }
        cases.into_iter().unique().collect()
    }

    /// Returns the memory budget of an engine with `keys` keys.
    pub(super) fn budget(&self, keys: u32) -> Budget {
        let limit = self.memory_mib.map(|mib| u64::from(mib) << 20);
        Budget::new(
            Some(self.data.store.cache_mib),
            limit,
            self.data_bytes(keys),
        )
    }
}

/// Arguments of `big`.
#[derive(Debug, Clone, Args)]
pub(crate) struct BigArgs {
    /// Number of keys.
    #[arg(long, default_value_t = 20_000_000)]
    pub(crate) keys: u32,
    /// The storage engine to measure, by the name that the `engines` subcommand prints.
    #[arg(default_value = "btree")]
    pub(super) engine: String,
    /// Memory limit of the process with its page cache, in MiB [default: a quarter of the data].
    #[arg(long, value_name = "MIB")]
    pub(crate) memory_mib: Option<u64>,
    /// How long to measure random gets, and then random updates.
    #[arg(long, default_value = "20s", value_parser = parse_duration)]
    pub(crate) duration: Duration,
    /// Make one key in this many a hot key, send half of the gets to hot keys, and print how often gets
    /// read the disk.
    #[arg(long, value_name = "KEYS", value_parser = value_parser!(u32).range(1..))]
    pub(crate) popular: Option<u32>,
    /// Load sorted keys with the engine's bulk load, which is much faster and fills pages entirely.
    #[arg(long)]
    pub(crate) bulk: bool,
    /// Skip the comparison without a memory limit.
    #[arg(long)]
    pub(crate) no_unlimited: bool,
    #[command(flatten)]
    pub(crate) data: DataArgs,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
    #[command(flatten)]
    pub(crate) child: PartArgs,
}

impl BigArgs {
    pub(super) fn data_bytes(&self) -> u64 {
        u64::from(self.keys) * (KEY_BYTES + self.data.value_size.most) as u64
    }

    pub(super) fn limit_bytes(&self) -> u64 {
        self.memory_mib
            .map_or(self.data_bytes() / 4, |mib| mib << 20)
    }

    /// Returns the memory budget of the engine in this process.
    pub(super) fn budget(&self) -> Budget {
        let limit = self.child.is_limited().then(|| self.limit_bytes());
        Budget::new(Some(self.data.store.cache_mib), limit, self.data_bytes())
    }
}
