//! The description of a workload, in the terms of YCSB's `CoreWorkload`, and the built-in ones.
//!
//! YCSB is by B. Cooper et al., "Benchmarking Cloud Serving Systems with YCSB" (SoCC 2010). The names and
//! defaults of the properties are those of <https://github.com/brianfrankcooper/YCSB>. A record is one value.

use std::fmt::{self, Display, Formatter};
use std::ops::RangeInclusive;
use std::time::Duration;

use clap::ValueEnum;
use itertools::Itertools;
use varve_harness::duration::parse_duration;

use super::keys::{InsertOrder, KEY_SIZE};
use super::ranks::{LengthDistribution, SKEW};
use super::value::ValueSize;
use crate::usage::name_of;

/// An operation to measure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, ValueEnum)]
pub(crate) enum OpMix {
    /// Write one key.
    Put,
    /// Read one key, linearizable.
    Get,
    /// Read one key from the member's own state (serializable).
    Sget,
    /// Gets and puts, see --read-ratio.
    Mixed,
    /// Read keys in order from a random one on, linearizable, see --range-limit.
    Range,
    /// Read all keys in one answer, linearizable, as Kubernetes lists objects.
    List,
    /// Update one key as Kubernetes does: write it if its mod revision is the known one, or else
    /// read it. Over gRPC only.
    Txn,
    /// YCSB A: 50 % gets, 50 % puts, mostly of popular keys.
    YcsbA,
    /// YCSB B: 95 % gets, 5 % puts, mostly of popular keys.
    YcsbB,
    /// YCSB C: gets, mostly of popular keys.
    YcsbC,
    /// YCSB D: 95 % gets, mostly of the newest keys, and 5 % inserts.
    YcsbD,
    /// YCSB E: 95 % ranges of 1 to --range-limit keys, 5 % inserts.
    YcsbE,
    /// YCSB F: 50 % gets, 50 % reads of a key with a write of it afterwards.
    YcsbF,
    /// RocksDB's mixgraph: 83 % gets, 14 % puts, 3 % ranges of 1 to --range-limit keys, mostly in a few
    /// ranges of adjacent keys.
    Mixgraph,
    /// The workload of -P and -p, with YCSB's defaults for the rest.
    Workload,
}

impl OpMix {
    /// Returns the properties in which the mix differs from [`Description::default`].
    fn preset(self) -> &'static str {
        match self {
            Self::Put | Self::Txn => "updateproportion=1",
            Self::Get | Self::Sget => "readproportion=1",
            Self::Mixed => "readproportion=0.5 updateproportion=0.5",
            Self::Range | Self::List => "scanproportion=1 scanlengthdistribution=constant",
            Self::YcsbA => "readproportion=0.5 updateproportion=0.5 requestdistribution=zipfian",
            Self::YcsbB => "readproportion=0.95 updateproportion=0.05 requestdistribution=zipfian",
            Self::YcsbC => "readproportion=1 requestdistribution=zipfian",
            Self::YcsbD => "readproportion=0.95 insertproportion=0.05 requestdistribution=latest",
            Self::YcsbE => "scanproportion=0.95 insertproportion=0.05 requestdistribution=zipfian",
            Self::YcsbF => {
                "readproportion=0.5 readmodifywriteproportion=0.5 requestdistribution=zipfian"
            }
            Self::Mixgraph => {
                "readproportion=0.83 updateproportion=0.14 scanproportion=0.03 requestdistribution=ranges"
            }
            Self::Workload => "readproportion=0.95 updateproportion=0.05 maxscanlength=1000",
        }
    }
}

/// The choice of keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Distribution {
    /// All keys are equally popular.
    Uniform,
    /// Few keys get most operations. They are scattered over all keys.
    Zipfian,
    /// Like zipfian, but the newest keys are the most popular.
    Latest,
    /// Few ranges of adjacent keys get most operations, as in RocksDB's mixgraph.
    Ranges,
    /// A share of the keys gets a share of the operations: by default 20 % get 80 %.
    Hotspot,
    /// One key after the other, in the order of their insertion.
    Sequential,
    /// The popularity of a key falls exponentially with its age.
    Exponential,
}

/// The kinds of operations of a workload.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub(crate) enum Class {
    Read,
    Update,
    Insert,
    Scan,
    ReadModifyWrite,
    Delete,
}

impl Class {
    pub(crate) const ALL: [Self; 6] = [
        Self::Read,
        Self::Update,
        Self::Insert,
        Self::Scan,
        Self::ReadModifyWrite,
        Self::Delete,
    ];

    pub(crate) fn name(self) -> &'static str {
        [
            "read",
            "update",
            "insert",
            "scan",
            "read-modify-write",
            "delete",
        ][self as usize]
    }

    /// Returns the class of a property such as `readproportion`, if that ends with `suffix`.
    pub(crate) fn of_property(name: &str, suffix: &str) -> Option<Self> {
        let name = name.strip_suffix(suffix)?;
        let mut all = Self::ALL.into_iter();
        all.find(|class| class.name().replace('-', "") == name)
    }
}

/// The prefixes of YCSB's properties for its own reports, retries and tables. They mean nothing here.
const IGNORED: &[&str] = &[
    "columnfamily",
    "core_workload_insertion_retry",
    "dataintegrity",
    "discardscannedrecord",
    "export",
    "fieldnameprefix",
    "hdrhistogram.",
    "histogram.",
    "htrace.",
    "latencytrackederrors",
    "measurement",
    "readallfields",
    "reportlatencyforeacherror",
    "status",
    "table",
    "timeseries.",
    "writeallfields",
];

/// The rounding error that a sum of shares may have.
const SHARE_TOLERANCE: f64 = 1e-9;

/// The parameters of a YCSB-style workload. For each field that is `None`, a command-line flag
/// supplies the value.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Description {
    pub(crate) mix: OpMix,
    /// The weight of each [`Class`] of operations. The sum need not be 1.
    pub(super) weights: [f64; Class::ALL.len()],
    /// For each class, its fixed fraction of all operations, if one is set. It takes precedence
    /// over the class's weight.
    shares: [Option<f64>; Class::ALL.len()],
    /// The share of the reads that ask for a key that never exists.
    pub(super) absent_share: f64,
    pub(crate) distribution: Distribution,
    /// The exponent of the distributions `zipfian` and `latest`.
    pub(super) skew: f64,
    /// The share of the keys that are hot in the distribution `hotspot`.
    pub(super) hot_keys: f64,
    /// The share of the operations that go to hot keys in the distribution `hotspot`.
    pub(super) hot_operations: f64,
    /// The percentage of operations that go to recent keys in the distribution `exponential`.
    pub(super) recent_percent: f64,
    /// The share of the keys that are recent in the distribution `exponential`.
    pub(super) recent_keys: f64,
    pub(super) least_scan: u32,
    pub(crate) most_scan: u32,
    pub(super) scan_lengths: LengthDistribution,
    pub(crate) key_bytes: usize,
    pub(crate) insert_order: InsertOrder,
    fields: u32,
    least_field_bytes: u32,
    most_field_bytes: u32,
    field_lengths: LengthDistribution,
    pub(crate) keys: Option<u32>,
    pub(crate) operations: Option<u64>,
    pub(crate) time: Option<Duration>,
    pub(crate) threads: Option<usize>,
    /// The target rate in operations a second.
    pub(crate) rate: Option<f64>,
    pub(crate) seed: Option<u64>,
}

impl Default for Description {
    /// Returns YCSB's defaults, except that all operation weights are zero and scans are as in
    /// workload E.
    fn default() -> Self {
        Self {
            mix: OpMix::Workload,
            weights: [0.0; _],
            shares: [None; _],
            absent_share: 0.0,
            distribution: Distribution::Uniform,
            skew: SKEW,
            hot_keys: 0.2,
            hot_operations: 0.8,
            recent_percent: 95.0,
            recent_keys: 6.0 / 7.0,
            least_scan: 1,
            most_scan: 100,
            scan_lengths: LengthDistribution::Uniform,
            key_bytes: KEY_SIZE,
            insert_order: InsertOrder::Hashed,
            fields: 10,
            least_field_bytes: 1,
            most_field_bytes: 100,
            field_lengths: LengthDistribution::Constant,
            keys: None,
            operations: None,
            time: None,
            threads: None,
            rate: None,
            seed: None,
        }
    }
}

impl Description {
    /// Returns a built-in workload.
    pub(crate) fn of(mix: OpMix) -> Self {
        let mut description = Self {
            mix,
            ..Self::default()
        };
        for (name, value) in mix.preset().split(' ').filter_map(|it| it.split_once('=')) {
            assert_eq!(description.set(name, value), Ok(true));
        }
        description
    }

    /// Returns whether there is such a property.
    pub(crate) fn knows(name: &str) -> bool {
        Self::default().set(name, "") != Ok(false)
    }

    /// Sets a property, and returns whether it is known. If the value is invalid, the error
    /// describes the valid values.
    pub(super) fn set(&mut self, name: &str, value: &str) -> Result<bool, String> {
        let share = || number(value, 0.0..=1.0);
        // Lengths take no unit: `1k` could mean 1,000 or 1,024 bytes, and `100b` is not a count.
        let length = || match value.strip_suffix(char::is_alphabetic) {
            Some(_) => Err("expected a number without a unit".to_owned()),
            None => whole(value, 1..=1 << 24).map(|it| it as u32),
        };
        // YCSB takes 0 for "no limit".
        let limit = |most| whole(value, 0..=most).map(|it| (it > 0).then_some(it));
        if let Some(class) = Class::of_property(name, "proportion") {
            self.weights[class as usize] = number(value, 0.0..=100.0)?;
            self.shares[class as usize] = None;
            return Ok(true);
        }
        if let Some(class) = Class::of_property(name, "share") {
            self.shares[class as usize] = Some(share()?);
            return Ok(true);
        }
        match name {
            "absentreadfraction" => self.absent_share = share()?,
            "requestdistribution" => self.distribution = choice(value)?,
            "skew" | "zipfianconstant" => self.skew = number(value, 0.0..=3.0)?,
            "hotspotdatafraction" => self.hot_keys = share()?,
            "hotspotopnfraction" => self.hot_operations = share()?,
            "exponential.percentile" => self.recent_percent = number(value, 1.0..=99.9999)?,
            "exponential.frac" => self.recent_keys = number(value, 1e-9..=1.0)?,
            "minscanlength" => self.least_scan = length()?,
            "maxscanlength" => self.most_scan = length()?,
            "scanlengthdistribution" => self.scan_lengths = choice(value)?,
            "keylength" => self.key_bytes = whole(value, 4..=1024)? as usize,
            "insertorder" => self.insert_order = choice(value)?,
            "fieldcount" => self.fields = whole(value, 1..=1000)? as u32,
            "minfieldlength" => self.least_field_bytes = length()?,
            "fieldlength" => self.most_field_bytes = length()?,
            "fieldlengthdistribution" => self.field_lengths = choice(value)?,
            "recordcount" => self.keys = limit(1 << 31)?.map(|it| it as u32),
            "operationcount" => self.operations = limit(1 << 53)?,
            "maxexecutiontime" => self.time = Some(seconds(value)?).filter(|it| !it.is_zero()),
            "threadcount" => self.threads = Some(whole(value, 1..=1 << 20)? as usize),
            "target" => self.rate = limit(1_000_000_000)?.map(|it| it as f64),
            "seed" => self.seed = Some(whole(value, 0..=u64::MAX)?),
            "workload" if !is_core_workload(value) => {
                return Err("expected site.ycsb.workloads.CoreWorkload, or core".into());
            }
            "workload" => {}
            "insertstart" | "maxscanrate" | "scanoptimelimit" => return Ok(value == "0"),
            _ => return Ok(IGNORED.iter().any(|prefix| name.starts_with(prefix))),
        }
        Ok(true)
    }

    /// Returns the share of each class among all operations. The classes without a fixed share
    /// divide the rest by their weights. If none has a weight, the rest are updates, or reads if
    /// updates have a fixed share.
    fn all_shares(&self) -> [f64; Class::ALL.len()] {
        let is_free = |class: &Class| self.shares[*class as usize].is_none();
        let mut weights = Class::ALL.map(|it| self.weights[it as usize] * f64::from(is_free(&it)));
        if self.shares.iter().any(Option::is_some)
            && weights.iter().all(|weight| *weight == 0.0)
            && let Some(class) = [Class::Update, Class::Read].into_iter().find(is_free)
        {
            weights[class as usize] = 1.0;
        }
        let rest = 1.0 - self.shares.iter().flatten().sum::<f64>();
        let rest = if rest < SHARE_TOLERANCE { 0.0 } else { rest };
        let sum = weights.iter().sum::<f64>().max(f64::MIN_POSITIVE);
        Class::ALL.map(|it| self.shares[it as usize].unwrap_or(weights[it as usize] / sum * rest))
    }

    /// Fails if the properties contradict each other.
    pub(crate) fn check(&self) -> Result<(), &'static str> {
        let sum: f64 = self.all_shares().iter().sum();
        if sum == 0.0 {
            Err("all proportions of the workload are 0: raise one, such as readproportion")
        } else if (sum - 1.0).abs() > SHARE_TOLERANCE {
            Err(
                "the shares of the operations do not add up to 1: leave one out, which then gets the rest",
            )
        } else if self.least_scan > self.most_scan {
            Err("minscanlength must be at most maxscanlength")
        } else if self.least_field_bytes > self.most_field_bytes {
            Err("minfieldlength must be at most fieldlength")
        } else {
            Ok(())
        }
    }

    /// Returns the share of a class among all operations.
    pub(super) fn share(&self, class: Class) -> f64 {
        self.all_shares()[class as usize]
    }

    pub(crate) fn has(&self, class: Class) -> bool {
        self.share(class) > 0.0
    }

    /// Returns whether each operation is a put, or a transaction with one.
    pub(crate) fn only_writes(&self) -> bool {
        let is_put = |class| matches!(class, Class::Update | Class::Insert);
        self.mix == OpMix::Txn || Class::ALL.into_iter().all(|it| is_put(it) || !self.has(it))
    }

    /// Returns whether the keys must exist beforehand.
    pub(crate) fn needs_keys(&self) -> bool {
        self.mix != OpMix::Put || self.share(Class::Update) < 1.0
    }

    /// Returns a fingerprint of the properties that have an effect and that no flag covers.
    pub(crate) fn fingerprint(&self) -> String {
        format!(
            "{self} {} {:?} {:?}",
            self.key_bytes, self.insert_order, self.operations
        )
    }

    /// Returns the size of all fields together. Fails if that is too small or too large for a
    /// value.
    pub(super) fn record_size(&self) -> Result<ValueSize, String> {
        ValueSize::of_fields(
            self.fields,
            self.field_lengths,
            self.least_field_bytes..=self.most_field_bytes,
        )
    }
}

impl Display for Description {
    /// Writes the operations and the choice of their keys, for a caption.
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let percent = |share: f64| format!("{} %", (share * 1e5).round() / 1e3);
        let classes = Class::ALL.into_iter().filter(|class| self.has(*class));
        let mut shares = classes.map(|it| format!("{} {}", percent(self.share(it)), it.name()));
        write!(
            f,
            "{}: {}; {} keys",
            name_of(self.mix),
            shares.join(", "),
            name_of(self.distribution)
        )?;
        match self.distribution {
            Distribution::Zipfian | Distribution::Latest => write!(f, " with skew {}", self.skew)?,
            Distribution::Hotspot => write!(
                f,
                ", of which {} get {}",
                percent(self.hot_keys),
                percent(self.hot_operations)
            )?,
            Distribution::Exponential => write!(
                f,
                ", of which the newest {} get {} %",
                percent(self.recent_keys),
                self.recent_percent
            )?,
            _ => {}
        }
        if self.absent_share > 0.0 && self.has(Class::Read) {
            write!(
                f,
                "; {} of the reads find no key",
                percent(self.absent_share)
            )?;
        }
        if self.has(Class::Scan) && self.scan_lengths == LengthDistribution::Constant {
            write!(f, "; scans of {} keys", self.most_scan)?;
        } else if self.has(Class::Scan) {
            write!(
                f,
                "; scans of {} to {} keys, {}",
                self.least_scan,
                self.most_scan,
                name_of(self.scan_lengths)
            )?;
        }
        if self.has(Class::Insert) {
            write!(f, "; {} inserts", name_of(self.insert_order))?;
        }
        Ok(())
    }
}

fn number(text: &str, range: RangeInclusive<f64>) -> Result<f64, String> {
    let number = text.parse().ok().filter(|it| range.contains(it));
    number.ok_or_else(|| {
        format!(
            "expected a number from {} to {}",
            range.start(),
            range.end()
        )
    })
}

/// Parses seconds, or a duration with its unit. Here `10m` means ten minutes, not ten million.
fn seconds(text: &str) -> Result<Duration, String> {
    let time = parse_duration(&text.replace('_', "")).ok();
    let time = time.filter(|it| it.as_secs() <= 1 << 31);
    time.ok_or_else(|| "expected seconds, or a time such as 10m".into())
}

/// Returns whether this is a name of `CoreWorkload` in YCSB, go-ycsb or another port.
fn is_core_workload(name: &str) -> bool {
    let class = name.rsplit('.').next().unwrap_or_default().to_lowercase();
    ["coreworkload", "core", "ycsb"].contains(&&*class)
}

/// Reads a whole number, which may be written as `1_000`, `1e3` or `1k`.
fn whole(text: &str, range: RangeInclusive<u64>) -> Result<u64, String> {
    let mut text = text.replace('_', "").to_lowercase();
    for (letter, exponent) in [('k', "e3"), ('m', "e6"), ('g', "e9"), ('b', "e9")] {
        if let Some(digits) = text.strip_suffix(letter) {
            text = format!("{}{exponent}", digits.trim_end());
        }
    }
    let exact = number(&text, 0.0..=9e15)
        .ok()
        .filter(|it| it.fract() == 0.0);
    let number = text.parse().ok().or(exact.map(|it| it as u64));
    let number = number.filter(|it| range.contains(it));
    number.ok_or_else(|| {
        format!(
            "expected a whole number from {} to {}",
            range.start(),
            range.end()
        )
    })
}

fn choice<T: ValueEnum>(text: &str) -> Result<T, String> {
    let mut names = T::value_variants().iter().cloned().map(name_of);
    T::from_str(text, true).map_err(|_| format!("expected one of {}", names.join(", ")))
}
