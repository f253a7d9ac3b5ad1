//! The flags that describe a load.

use std::sync::LazyLock;
use std::time::Duration;

use clap::{Args, FromArgMatches, ValueEnum};
use varve_harness::duration::parse_duration;
use varve_harness::{Error, Result};

use super::description::{Class, Description, Distribution, OpMix};
use super::keys::{KeyPrefix, KeySpace};
use super::properties::Properties;
use super::value::ValueSize;
use crate::tuning::MAX_COUNTED_TIME;
use crate::usage::{IsGiven, require, some, some_time, within};

/// The protocol of the measured operations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Protocol {
    /// The system's own: Varve's binary protocol, or gRPC.
    Own,
    /// The v3 JSON API over HTTP. Each client has a connection.
    Json,
}

/// The members that get connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Spread {
    /// All endpoints, evenly.
    All,
    /// Only the leader at the start of the run.
    Leader,
}

/// The load, which is the same for both systems of a comparison.
#[derive(Debug, Clone, Args)]
pub(crate) struct LoadShape {
    /// Clients; each has one outstanding operation.
    #[arg(long, default_value_t = 1000, value_parser = some::<usize>)]
    pub(crate) clients: usize,
    /// Connections that the clients share evenly.
    #[arg(long, default_value_t = 100, value_parser = some::<usize>)]
    pub(crate) conns: usize,
    /// Bytes of each random value, or a range such as 100-10000. Sizes in a range are log-uniform: here, those up
    /// to 1000 are as frequent as those above. Or real values: `objects` for generated ones like those of Kubernetes, or a
    /// file with the output of `etcdctl watch` or `etcdctl get` with `-w json`.
    #[arg(
        long,
        visible_alias = "values",
        value_name = "BYTES",
        default_value = "256"
    )]
    pub(crate) value_size: ValueSize,
    /// The protocol of the measured operations.
    #[arg(long, value_enum, default_value_t = Protocol::Own)]
    pub(crate) protocol: Protocol,
    /// Number of keys.
    #[arg(long, default_value_t = 100_000, value_parser = some::<u32>)]
    pub(crate) keys: u32,
    /// The prefix of the keys. Give each generator its own if several load one cluster, and let none
    /// begin with another.
    #[arg(long, default_value = "bench/")]
    pub(crate) prefix: KeyPrefix,
    /// The popularity of the keys [default: that of YCSB or mixgraph, or uniform].
    #[arg(long, value_enum)]
    pub(crate) distribution: Option<Distribution>,
    /// Most keys in the answer to a range.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) range_limit: u32,
    /// How long to measure each kind of operation: 10s, 1m30s, 500ms, or seconds.
    #[arg(long, default_value = "10s", value_parser = some_time)]
    pub(crate) duration: Duration,
    /// Time of load before each measurement.
    #[arg(long, default_value = "1s", value_parser = parse_duration)]
    pub(crate) warmup: Duration,
    /// Percent of gets in a mixed load.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u8).range(0..=100))]
    pub(crate) read_ratio: u8,
    /// Threads of the load generator. They share the connections evenly. The default is half of the
    /// cores that it may use, and at most --conns.
    #[arg(long, value_parser = some::<usize>)]
    pub(crate) threads: Option<usize>,
    /// The cluster members that the clients connect to.
    #[arg(long, value_enum, default_value_t = Spread::All)]
    pub(crate) to: Spread,
    /// How long to wait for outstanding operations after the end.
    #[arg(long, default_value = "10s", value_parser = parse_duration)]
    pub(crate) patience: Duration,
    /// Seed for the choice of keys.
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// Do not write every key before the first operation that reads.
    #[arg(long, conflicts_with = "prefill")]
    pub(crate) no_prefill: bool,
    /// Write every key once before the load starts, even if the load has no reads.
    #[arg(long)]
    pub(crate) prefill: bool,
    /// Send this many operations a second, on time even if answers are slow. Latency then counts
    /// from the time an operation was due. 0: each client sends after each answer.
    #[arg(long, default_value_t = 0.0)]
    pub(crate) rate: f64,
    /// Search for the highest sustainable rate, multiplying the rate by this factor at each step from --rate
    /// (or 1,000 a second). A rate fails if a tenth of the operations is a second late in three tries.
    #[arg(long, value_name = "FACTOR", value_parser = within(1.01, 100.0))]
    pub(crate) sweep: Option<f64>,
    /// With --sweep: a rate also fails if its 99th percentile is longer than this.
    #[arg(long, value_name = "DURATION", value_parser = some_time, requires = "sweep")]
    pub(crate) p99_limit: Option<Duration>,
    /// Compact up to the current revision at this interval during the measurement.
    #[arg(long, value_name = "DURATION", value_parser = some_time)]
    pub(crate) compact_every: Option<Duration>,
    /// Do not read every key back at the end.
    #[arg(long)]
    pub(crate) no_verify: bool,
    /// The properties of `-P` and `-p`, in a command that has these flags.
    #[arg(skip)]
    pub(crate) properties: Properties,
}

impl LoadShape {
    /// Returns the load that these flags describe. They must be valid.
    pub(crate) fn of(flags: &str) -> Self {
        let command = Self::augment_args(clap::Command::new("load").no_binary_name(true));
        let matches = command.get_matches_from(flags.split_whitespace());
        Self::from_arg_matches(&matches).expect("the flags are those of a load")
    }

    /// Uses the properties as defaults for the flags that are not given. Returns warnings.
    pub(crate) fn adopt(
        &mut self,
        mut properties: Properties,
        mixes: &mut Vec<OpMix>,
        is_given: IsGiven<'_>,
    ) -> Result<Vec<String>> {
        if properties.have_operations() && !is_given("op") {
            *mixes = vec![OpMix::Workload];
        }
        if is_given("range_limit") && !properties.is_empty() {
            properties.push("maxscanlength", self.range_limit.min(1 << 24));
        }
        if (is_given("duration") || is_given("sweep")) && !properties.is_empty() {
            properties.push("operationcount", 0);
        }
        if !is_given("value_size") {
            self.value_size = properties.value_size()?.unwrap_or(self.value_size);
        }
        let own = properties.common();
        let time = own.time.or(own.operations.map(|_| MAX_COUNTED_TIME));
        self.duration = time
            .filter(|_| !is_given("duration"))
            .unwrap_or(self.duration);
        self.keys = own.keys.filter(|_| !is_given("keys")).unwrap_or(self.keys);
        self.rate = own.rate.filter(|_| !is_given("rate")).unwrap_or(self.rate);
        self.seed = own.seed.filter(|_| !is_given("seed")).unwrap_or(self.seed);
        self.clients = own
            .threads
            .filter(|_| !is_given("clients"))
            .unwrap_or(self.clients);
        if !is_given("conns") {
            self.conns = self.conns.min(self.clients);
        }
        if own.operations.is_some() && !is_given("warmup") {
            self.warmup = Duration::ZERO;
        }
        self.properties = properties;
        let mixes: Vec<_> = mixes.iter().map(|mix| self.describe(*mix)).collect();
        let mut warnings = self.properties.warnings(&mixes);
        if let Some(count) = own.operations.filter(|it| *it / 10 < self.clients as u64) {
            warnings.push(format!(
                "operationcount={count} is under 10 for each client: raise it, or add --duration"
            ));
        }
        Ok(warnings)
    }

    /// Returns the description of an operation mix, with the flags and the properties applied.
    pub(crate) fn describe(&self, mix: OpMix) -> Description {
        let mut preset = Description::of(mix);
        match mix {
            OpMix::Workload => {}
            OpMix::List => preset.most_scan = self.keys,
            _ => preset.most_scan = self.range_limit,
        }
        if mix == OpMix::Mixed {
            preset.weights[Class::Read as usize] = f64::from(self.read_ratio) / 100.0;
            preset.weights[Class::Update as usize] = f64::from(100 - self.read_ratio) / 100.0;
        }
        let mut description = self.properties.applied_to(preset);
        description.distribution = self.distribution.unwrap_or(description.distribution);
        description
    }

    /// Returns a fingerprint of the workload, which changes with each property that has an effect.
    pub(crate) fn fingerprint(&self, mixes: &[OpMix]) -> String {
        let mixes: Vec<_> = mixes
            .iter()
            .map(|mix| self.describe(*mix).fingerprint())
            .collect();
        let flags = Self {
            properties: Properties::default(),
            ..self.clone()
        };
        format!("{mixes:?} {flags:?}")
    }

    /// Returns the load of several generators that each have this one.
    pub(crate) fn times(&self, generators: usize) -> Self {
        Self {
            clients: self.clients * generators,
            conns: self.conns * generators,
            keys: self.keys.saturating_mul(generators as u32),
            rate: self.rate * generators as f64,
            ..self.clone()
        }
    }

    /// Returns the key space of the load. Fails if the key length is too short for the number of
    /// keys.
    pub(crate) fn key_space(&self) -> Result<KeySpace> {
        let own = self.properties.common();
        KeySpace::new(self.prefix.0, own.key_bytes, self.keys, own.insert_order)
            .map_err(Error::Usage)
    }

    /// Returns the number of threads of the load generator.
    pub(crate) fn threads(&self) -> usize {
        static CORES: LazyLock<usize> =
            LazyLock::new(|| std::thread::available_parallelism().map_or(1, usize::from));
        self.threads
            .unwrap_or_else(|| (*CORES / 2).min(self.conns).max(1))
    }

    /// Rejects conflicting flag values.
    pub(crate) fn check(&self) -> Result<()> {
        self.key_space()?;
        let clients = self.clients;
        let conns = self.conns;
        let threads = self.threads();
        let idle = "some connections would have no client";
        let rule = format!("--conns {conns} is more than --clients {clients}: {idle}");
        require(conns <= clients, &rule)?;
        let rule = format!("--threads {threads} is more than --conns {conns}");
        require(threads <= conns, &rule)?;
        let rule = "--rate must be 0 or from 0.001 to 1000000000";
        require(self.rate == 0.0 || (1e-3..=1e9).contains(&self.rate), rule)?;
        let is_paced = self.rate > 0.0 || self.sweep.is_some();
        let rule = "--rate and --sweep need --protocol own";
        require(!is_paced || self.protocol == Protocol::Own, rule)
    }
}
