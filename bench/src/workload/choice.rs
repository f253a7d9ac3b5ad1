//! The choice of operations and keys.
//!
//! The YCSB workloads are those of B. Cooper et al., "Benchmarking Cloud Serving Systems with YCSB"
//! (SoCC 2010), with the parameters of the files `workloads/workloada` to `workloadf` in
//! <https://github.com/brianfrankcooper/YCSB>. A record is one value, and new keys come after all
//! others, as with YCSB's `insertorder=ordered`.

use clap::ValueEnum;

use super::key_ranges::KeyRanges;
use super::operation::OpKind;
use super::shape::{Distribution, LoadShape};
use crate::random::{Random, fraction, hash};

/// The skew of the zipfian distribution, as in YCSB.
const SKEW: f64 = 0.99;
/// Number of zipfian ranks that are hashed onto the keys, as in YCSB. So the shares of the most popular
/// keys do not depend on the number of keys.
const SCATTERED_RANKS: u64 = 10_000_000_000;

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
}

impl OpMix {
    /// Returns whether it reads, and so needs existing keys.
    pub(crate) fn reads(self) -> bool {
        self != Self::Put
    }

    /// Returns whether it reads keys in order.
    pub(crate) fn has_ranges(self) -> bool {
        matches!(
            self,
            Self::Range | Self::List | Self::YcsbE | Self::Mixgraph
        )
    }
}

impl Distribution {
    /// Returns the distribution that a load has unless another one is requested.
    fn of(mix: OpMix) -> Self {
        match mix {
            OpMix::Put | OpMix::Get | OpMix::Sget | OpMix::Mixed | OpMix::Range => Self::Uniform,
            OpMix::List | OpMix::Txn => Self::Uniform,
            OpMix::YcsbD => Self::Latest,
            OpMix::Mixgraph => Self::Ranges,
            OpMix::YcsbA | OpMix::YcsbB | OpMix::YcsbC | OpMix::YcsbE | OpMix::YcsbF => {
                Self::Zipfian
            }
        }
    }
}

/// An operation of a workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OpChoice {
    pub(crate) kind: OpKind,
    /// Whether the operation is a read-modify-write: a read followed by a write of the same key.
    pub(crate) then_writes: bool,
}

/// Returns the operations of a load with their shares in percent.
fn shares(mix: OpMix, shape: &LoadShape) -> Vec<(OpChoice, u8)> {
    let action = |kind| OpChoice {
        kind,
        then_writes: false,
    };
    let get = action(OpKind::Get {
        serializable: false,
    });
    let local_get = action(OpKind::Get { serializable: true });
    let put = action(OpKind::Put { is_new: false });
    let insert = action(OpKind::Put { is_new: true });
    let range = action(OpKind::Range {
        limit: shape.range_limit,
    });
    let modify = OpChoice {
        then_writes: true,
        ..get
    };
    match mix {
        OpMix::Put => vec![(put, 100)],
        OpMix::Get | OpMix::YcsbC => vec![(get, 100)],
        OpMix::Sget => vec![(local_get, 100)],
        OpMix::Mixed => vec![(get, shape.read_ratio), (put, 100 - shape.read_ratio)],
        OpMix::Range => vec![(range, 100)],
        OpMix::List => vec![(action(OpKind::Range { limit: shape.keys }), 100)],
        OpMix::Txn => vec![(action(OpKind::Update { expected: 0 }), 100)],
        OpMix::YcsbA => vec![(get, 50), (put, 50)],
        OpMix::YcsbB => vec![(get, 95), (put, 5)],
        OpMix::YcsbD => vec![(get, 95), (insert, 5)],
        OpMix::YcsbE => vec![(range, 95), (insert, 5)],
        OpMix::YcsbF => vec![(get, 50), (modify, 50)],
        OpMix::Mixgraph => vec![(get, 83), (put, 14), (range, 3)],
    }
}

/// The keys that a workload chooses from, by their numbers.
pub(crate) trait KnownKeys {
    /// Returns the number of keys before any insert.
    fn initial_keys(&self) -> u32;
    /// Returns the number above those of all keys.
    fn end(&self) -> u32;
    /// Returns whether a key is known to exist.
    fn has(&self, key: u32) -> bool;
    /// Returns the newest known revision of a key, or 0.
    fn known_revision(&self, _key: u32) -> i64 {
        0
    }
}

/// Chooses the operations of one generator thread.
#[derive(Debug, Clone)]
pub(crate) struct Workload {
    /// The 100 operations to draw from: one for each percent of the mix.
    actions: Vec<OpChoice>,
    distribution: Distribution,
    ranks: Ranks,
    key_ranges: KeyRanges,
    /// The size of the key space onto which zipfian ranks are hashed. It is twice the initial key count if
    /// the mix inserts, so some of these keys may not exist yet.
    scattered_keys: u64,
    mix: OpMix,
    /// The number of the next key that this thread inserts. The threads' numbers are interleaved, so that
    /// they never collide.
    new_key: u32,
    new_key_step: u32,
}

impl Workload {
    /// Returns the workload of thread number `thread`.
    pub(crate) fn new(mix: OpMix, shape: &LoadShape, keys: &impl KnownKeys, thread: usize) -> Self {
        let shares = shares(mix, shape).into_iter();
        let actions = shares.flat_map(|(action, percent)| vec![action; percent.into()]);
        let actions: Vec<OpChoice> = actions.collect();
        // Popular keys must stay the same while keys are inserted. So YCSB expects a number of new
        // ones, and chooses again if a key does not exist yet.
        let inserts = |action: &OpChoice| action.kind == (OpKind::Put { is_new: true });
        let growth = if actions.iter().any(inserts) { 2 } else { 1 };
        Self {
            actions,
            distribution: shape.distribution.unwrap_or(Distribution::of(mix)),
            ranks: Ranks::new(SCATTERED_RANKS),
            key_ranges: KeyRanges::new(keys.initial_keys()),
            scattered_keys: u64::from(keys.initial_keys()) * growth,
            mix,
            new_key: keys.end().saturating_add(thread as u32),
            new_key_step: shape.threads as u32,
        }
    }

    /// Chooses the next operation and its key.
    #[inline]
    pub(crate) fn choose(&mut self, random: &mut Random, keys: &impl KnownKeys) -> (OpChoice, u32) {
        let mut action = self.actions[random.below(100) as usize];
        match &mut action.kind {
            OpKind::Put { is_new: true } => {
                let next = self.new_key.saturating_add(self.new_key_step);
                return (action, std::mem::replace(&mut self.new_key, next));
            }
            OpKind::Range { limit } if matches!(self.mix, OpMix::YcsbE | OpMix::Mixgraph) => {
                *limit = 1 + random.below(*limit);
            }
            OpKind::Range { .. } if self.mix == OpMix::List => return (action, 0),
            OpKind::Update { expected } => {
                let key = self.existing_key(random, keys);
                *expected = keys.known_revision(key);
                return (action, key);
            }
            _ => {}
        }
        (action, self.existing_key(random, keys))
    }

    #[inline]
    fn existing_key(&mut self, random: &mut Random, keys: &impl KnownKeys) -> u32 {
        loop {
            let key = match self.distribution {
                Distribution::Uniform => random.below(keys.initial_keys()),
                Distribution::Zipfian => {
                    (hash(self.ranks.choose(random)) % self.scattered_keys) as u32
                }
                Distribution::Ranges => self.key_ranges.choose(random),
                Distribution::Latest => {
                    let count = u64::from(keys.end());
                    if self.ranks.count != count {
                        self.ranks = Ranks::new(count);
                    }
                    (count - 1 - self.ranks.choose(random)) as u32
                }
            };
            if keys.has(key) {
                return key;
            }
        }
    }
}

/// Ranks with a zipfian distribution: rank 0 is the most frequent. The method is that of J. Gray et
/// al., "Quickly Generating Billion-Record Synthetic Databases" (SIGMOD 1994), as in YCSB.
#[derive(Debug, Clone)]
struct Ranks {
    count: u64,
    zeta: f64,
    eta: f64,
}

impl Ranks {
    /// Returns the distribution of `count` ranks.
    fn new(count: u64) -> Self {
        let zeta = zeta(count);
        let others = 1.0 - (2.0 / count as f64).powf(1.0 - SKEW);
        Self {
            count,
            zeta,
            eta: others / (1.0 - self::zeta(2) / zeta),
        }
    }

    fn choose(&self, random: &mut Random) -> u64 {
        let chance = fraction(random.next_u64());
        let place = chance * self.zeta;
        if place < 1.0 {
            return 0;
        }
        if place < 1.0 + 0.5_f64.powf(SKEW) {
            return 1;
        }
        let share = (self.eta * chance - self.eta + 1.0).powf(1.0 / (1.0 - SKEW));
        ((self.count as f64 * share) as u64).min(self.count - 1)
    }
}

/// Returns the sum of `1 / rank^SKEW` for ranks from 1 to `count`. The first ranks are added, and the
/// others are integrated with the corrections of Euler and Maclaurin.
fn zeta(count: u64) -> f64 {
    const ADDED: u64 = 16;
    let added = (1..=count.min(ADDED)).map(|rank| (rank as f64).powf(-SKEW));
    let integral = |rank: u64| {
        let rank = rank as f64;
        let corrections = rank.powf(-SKEW) / 2.0 - SKEW / 12.0 * rank.powf(-SKEW - 1.0);
        rank.powf(1.0 - SKEW) / (1.0 - SKEW) + corrections
    };
    added.sum::<f64>() + integral(count.max(ADDED)) - integral(ADDED)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::workload::ledger::Ledger;

    #[test]
    fn the_most_popular_keys_have_the_shares_of_the_formula() {
        let ledger = Ledger::new(100_000);
        let mut workload = Workload::new(OpMix::YcsbC, &LoadShape::of("--keys 100000"), &ledger, 0);
        let mut random = Random::new(1);
        let mut reads: BTreeMap<u32, u32> = BTreeMap::new();
        for _ in 0..1_000_000 {
            let (_, key) = workload.choose(&mut random, &ledger);
            *reads.entry(key).or_default() += 1;
        }
        let mut popular: Vec<(u32, u32)> = reads.into_iter().map(|(key, n)| (n, key)).collect();
        popular.sort_unstable_by(|a, b| b.cmp(a));
        // YCSB's constant for ten billion ranks.
        let first = 1e6 / 26.469_028_201_783_02;
        for (place, share) in [(0, first), (1, first * 0.5_f64.powf(SKEW))] {
            let seen = f64::from(popular[place].0);
            assert!(
                (seen / share - 1.0).abs() < 0.03,
                "{seen} instead of {share}"
            );
        }
        let distance = popular[0].1.abs_diff(popular[1].1);
        assert!(distance > 100, "popular keys are scattered");
    }

    #[test]
    fn sums_of_ranks_are_exact() {
        for count in [1, 2, 15, 16, 17, 5_000] {
            let sum: f64 = (1..=count).map(|rank| (rank as f64).powf(-SKEW)).sum();
            assert!((zeta(count) - sum).abs() < 1e-6, "{count}");
        }
        assert!((zeta(SCATTERED_RANKS) - 26.469_028_201_783_02).abs() < 1e-6);
    }

    #[test]
    fn ycsb_d_reads_mostly_new_keys_that_exist() {
        let mut ledger = Ledger::new(1_000);
        let mut workload = Workload::new(OpMix::YcsbD, &LoadShape::of("--keys 1000"), &ledger, 0);
        let mut random = Random::new(1);
        let mut reads = 0;
        let mut new = 0;
        let mut inserted = 1_000;
        for revision in 1..=20_000 {
            let (action, key) = workload.choose(&mut random, &ledger);
            if action.kind == (OpKind::Put { is_new: true }) {
                assert_eq!(key, inserted, "new keys follow each other");
                inserted += 1;
                ledger.issued(key);
                // Every other insert is never acknowledged.
                if key.is_multiple_of(2) {
                    ledger.acknowledged(key, revision, 1).unwrap();
                }
                continue;
            }
            assert!(ledger.has(key));
            reads += 1;
            new += u32::from(key >= ledger.end() / 10 * 9);
        }
        assert!(
            (1_900..2_100).contains(&inserted),
            "5 % of 20,000 are inserts"
        );
        assert!(
            new * 2 > reads,
            "{new} of {reads} reads are of the newest tenth"
        );
    }

    #[test]
    fn operations_have_their_shares() {
        let ledger = Ledger::new(100);
        let shape = LoadShape::of("--keys 100 --threads 2 --conns 2 --range-limit 10");
        let mut random = Random::new(1);
        let mut count = |mix, is_counted: fn(OpChoice, u32) -> bool| {
            let mut workload = Workload::new(mix, &shape, &ledger, 1);
            let choices = (0..10_000).map(|_| workload.choose(&mut random, &ledger));
            choices
                .filter(|(action, key)| is_counted(*action, *key))
                .count()
                / 100
        };
        let writes = |action: OpChoice, _| matches!(action.kind, OpKind::Put { .. });
        assert!((49..=51).contains(&count(OpMix::YcsbA, writes)));
        assert!((4..=6).contains(&count(OpMix::YcsbB, writes)));
        assert_eq!(count(OpMix::YcsbC, writes), 0);
        assert!((49..=51).contains(&count(OpMix::YcsbF, |action, _| action.then_writes)));
        let short = |action: OpChoice, _| matches!(action.kind, OpKind::Range { limit: 1..=5 });
        assert!(
            (46..=49).contains(&count(OpMix::YcsbE, short)),
            "half of 95 %"
        );
        let odd = |_: OpChoice, key: u32| key > 100 && key % 2 == 1;
        assert!((4..=6).contains(&count(OpMix::YcsbE, odd)), "thread 1 of 2");
    }
}
