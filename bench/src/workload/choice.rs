//! The choice of operations and keys, as YCSB's `CoreWorkload` makes it.

use super::description::{Class, Description, Distribution, OpMix};
use super::key_ranges::KeyRanges;
use super::keys::KeySpace;
use super::operation::OpKind;
use super::ranks::{Lengths, Ranks};
use crate::random::{Random, fraction, hash};

/// Number of zipfian ranks that are hashed onto the keys, as in YCSB. So the shares of the most popular
/// keys do not depend on the number of keys.
const SCATTERED_RANKS: u64 = 10_000_000_000;
/// Maximum number of random draws that may hit keys that do not exist yet. After that, the
/// operation uses any preloaded key.
const MAX_DRAWS: u32 = 1000;

/// An operation of a workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OpChoice {
    pub(crate) class: Class,
    /// The operation's first request. A read-modify-write has a put after it.
    pub(crate) kind: OpKind,
    /// Whether the operation reads a nonexistent key, which sorts right after the chosen key.
    pub(crate) is_absent: bool,
}

impl From<OpKind> for OpChoice {
    fn from(kind: OpKind) -> Self {
        let class = match kind {
            OpKind::Get { .. } => Class::Read,
            OpKind::Put { is_new: true } => Class::Insert,
            OpKind::Put { .. } | OpKind::Update { .. } | OpKind::Scripted => Class::Update,
            OpKind::Range { .. } => Class::Scan,
            OpKind::Delete => Class::Delete,
        };
        Self {
            class,
            kind,
            is_absent: false,
        }
    }
}

/// The keys that a workload chooses from, by their numbers.
pub(crate) trait KnownKeys {
    fn space(&self) -> &KeySpace;
    /// Returns one more than the highest key number.
    fn end(&self) -> u32;
    /// Returns one more than the number of the newest key whose insert was acknowledged.
    fn acknowledged_end(&self) -> u32;
    /// Returns whether a key was preloaded or is known to be inserted. It may have been deleted
    /// since.
    fn has(&self, key: u32) -> bool;
    /// Returns the newest known revision of a key, or 0.
    fn known_revision(&self, _key: u32) -> i64 {
        0
    }
}

/// Returns the random seed of one thread in one benchmark step. Each step has its own key sequence,
/// because the keys of an earlier step would be cached.
pub(crate) fn seed_of(seed: u64, step: u64, thread: usize) -> u64 {
    hash(hash(seed) ^ step) ^ thread as u64
}

/// Maps a zipfian rank to one of `end` keys, of which `initial` existed at the start.
///
/// A rank maps to each key with equal probability, and an inserted key takes over only its own
/// share of the ranks. So popular keys stay popular. This is jump consistent hashing (J. Lamping
/// and E. Veach, 2014), begun at the initial keys.
fn scattered(rank: u64, initial: u32, end: u32) -> u32 {
    let mut bits = hash(rank);
    let mut key = (bits % u64::from(initial)) as u32;
    let mut count = initial;
    while count < end {
        bits = hash(bits);
        let next = (f64::from(count) / (1.0 - fraction(bits))) as u32;
        if next >= end {
            break;
        }
        key = next;
        count = next + 1;
    }
    key
}

/// Chooses the operations of one thread. All threads have the same popular keys.
#[derive(Debug, Clone)]
pub(crate) struct Workload {
    description: Description,
    /// Each class of the workload's operations, with the sum of the shares up to and including its own.
    classes: Vec<(Class, f64)>,
    has_inserts: bool,
    scan_lengths: Lengths,
    ranks: Ranks,
    key_ranges: KeyRanges,
    /// The number of the next key that this thread inserts. The threads' numbers are interleaved, so that
    /// they never collide.
    new_key: u32,
    /// The number of the next record that this thread accesses under the distribution `sequential`.
    /// It is taken modulo the number of initial keys.
    next_record: u64,
    threads: u32,
}

impl Workload {
    /// Returns the workload of thread number `thread`.
    pub(crate) fn new(
        description: &Description,
        keys: &impl KnownKeys,
        thread: usize,
        threads: usize,
    ) -> Self {
        let initial_keys = keys.space().initial_keys;
        let classes = Class::ALL.into_iter().filter(|it| description.has(*it));
        let classes = classes.scan(0.0, |sum, class| {
            *sum += description.share(class);
            Some((class, *sum))
        });
        Self {
            description: description.clone(),
            classes: classes.collect(),
            has_inserts: description.has(Class::Insert),
            scan_lengths: Lengths::new(
                description.scan_lengths,
                description.least_scan..=description.most_scan,
            ),
            ranks: Ranks::new(SCATTERED_RANKS, description.skew),
            key_ranges: KeyRanges::new(initial_keys),
            new_key: keys.end().saturating_add(thread as u32),
            next_record: thread as u64,
            threads: threads as u32,
        }
    }

    #[inline]
    pub(crate) fn choose_class(&self, random: &mut Random) -> Class {
        let chance = fraction(random.next_u64());
        let found = self.classes.iter().find(|(_, sum)| chance < *sum);
        found.unwrap_or(&self.classes[0]).0
    }

    /// Chooses the next operation and its key.
    #[inline]
    pub(crate) fn choose(&mut self, random: &mut Random, keys: &impl KnownKeys) -> (OpChoice, u32) {
        let mix = self.description.mix;
        let class = self.choose_class(random);
        let key = match class {
            Class::Insert => {
                let next = self.new_key.saturating_add(self.threads);
                std::mem::replace(&mut self.new_key, next)
            }
            Class::Scan if mix == OpMix::List => 0,
            _ => self.existing_key(random, keys),
        };
        let kind = match class {
            Class::Read | Class::ReadModifyWrite => OpKind::Get {
                serializable: mix == OpMix::Sget,
            },
            Class::Update if mix == OpMix::Txn => OpKind::Update {
                expected: keys.known_revision(key),
            },
            Class::Update | Class::Insert => OpKind::Put {
                is_new: class == Class::Insert,
            },
            Class::Scan => OpKind::Range {
                limit: self.scan_lengths.of(random.next_u64()),
            },
            Class::Delete => OpKind::Delete,
        };
        let is_absent =
            class == Class::Read && fraction(random.next_u64()) < self.description.absent_share;
        (
            OpChoice {
                class,
                kind,
                is_absent,
            },
            key,
        )
    }

    #[inline]
    fn existing_key(&mut self, random: &mut Random, keys: &impl KnownKeys) -> u32 {
        let drawn =
            (0..MAX_DRAWS).find_map(|_| self.draw(random, keys).filter(|key| keys.has(*key)));
        drawn.unwrap_or_else(|| random.below(keys.space().initial_keys))
    }

    /// Draws a key from the request distribution. The key may not exist.
    #[inline]
    fn draw(&mut self, random: &mut Random, keys: &impl KnownKeys) -> Option<u32> {
        let description = &self.description;
        let count = keys.space().initial_keys;
        let record = match description.distribution {
            Distribution::Uniform => return Some(random.below(count)),
            Distribution::Ranges => return Some(self.key_ranges.choose(random)),
            Distribution::Zipfian => {
                let rank = self.ranks.of(random.next_u64());
                let end = if self.has_inserts {
                    keys.acknowledged_end()
                } else {
                    count
                };
                return Some(scattered(rank, count, end));
            }
            Distribution::Latest => {
                let end = keys.acknowledged_end();
                if self.ranks.count != u64::from(end) {
                    self.ranks = Ranks::new(end.into(), description.skew);
                }
                end - 1 - self.ranks.of(random.next_u64()) as u32
            }
            Distribution::Hotspot => {
                let hot = ((f64::from(count) * description.hot_keys) as u32).max(1);
                if hot == count || fraction(random.next_u64()) < description.hot_operations {
                    random.below(hot)
                } else {
                    hot + random.below(count - hot)
                }
            }
            Distribution::Sequential => {
                let next = self.next_record + u64::from(self.threads);
                (std::mem::replace(&mut self.next_record, next) % u64::from(count)) as u32
            }
            Distribution::Exponential => {
                let older_share = 1.0 - description.recent_percent / 100.0;
                let recent_keys = f64::from(count) * description.recent_keys;
                let age = fraction(random.next_u64()).log(older_share) * recent_keys;
                (keys.acknowledged_end() - 1).checked_sub(age as u32)?
            }
        };
        Some(keys.space().of_record(record))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::workload::ledger::Ledger;
    use crate::workload::shape::LoadShape;

    #[test]
    fn the_most_popular_keys_are_read_with_their_zipfian_probabilities() {
        let ledger = Ledger::new(100_000);
        let mut workload = Workload::new(&Description::of(OpMix::YcsbC), &ledger, 0, 1);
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
        for (place, share) in [(0, first), (1, first * 0.5_f64.powf(0.99))] {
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
    fn zipfian_ranks_hash_evenly_to_keys_and_an_insert_remaps_ranks_only_to_the_new_key() {
        let mut counts = [0; 10];
        for rank in 0..100_000 {
            let key = scattered(rank, 2, 10);
            counts[key as usize] += 1;
            assert!(key == 9 || key == scattered(rank, 2, 9));
        }
        assert!(
            counts.iter().all(|it| (9_600..10_400).contains(it)),
            "{counts:?}"
        );
    }

    #[test]
    fn operationcount_does_not_change_the_sequence_of_chosen_keys() {
        let ledger = Ledger::new(1_000);
        let keys = |operations| {
            let mut description = Description::of(OpMix::YcsbE);
            description.operations = operations;
            let mut workload = Workload::new(&description, &ledger, 0, 1);
            let mut random = Random::new(1);
            Vec::from_iter((0..100).map(|_| workload.choose(&mut random, &ledger).1))
        };
        assert_eq!(keys(Some(i32::MAX as u64)), keys(None));
    }

    #[test]
    fn ycsb_d_reads_only_existing_keys_and_mostly_the_newest_ones() {
        let mut ledger = Ledger::new(1_000);
        let mut workload = Workload::new(&Description::of(OpMix::YcsbD), &ledger, 0, 1);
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
    fn operations_are_chosen_in_the_proportions_of_their_mix() {
        let ledger = Ledger::new(100);
        let shape = LoadShape::of("--keys 100 --threads 2 --conns 2 --range-limit 10");
        let mut random = Random::new(1);
        let mut count = |mix, is_counted: fn(OpChoice, u32) -> bool| {
            let mut workload = Workload::new(&shape.describe(mix), &ledger, 1, 2);
            let choices = (0..100_000).map(|_| workload.choose(&mut random, &ledger));
            choices
                .filter(|(action, key)| is_counted(*action, *key))
                .count()
                / 1000
        };
        let writes = |action: OpChoice, _| matches!(action.kind, OpKind::Put { .. });
        assert!((49..=51).contains(&count(OpMix::YcsbA, writes)));
        assert!((4..=6).contains(&count(OpMix::YcsbB, writes)));
        assert_eq!(count(OpMix::YcsbC, writes), 0);
        assert!(
            (49..=51).contains(&count(OpMix::YcsbF, |action, _| action.class
                == Class::ReadModifyWrite))
        );
        let short = |action: OpChoice, _| matches!(action.kind, OpKind::Range { limit: 1..=5 });
        assert!(
            (46..=49).contains(&count(OpMix::YcsbE, short)),
            "half of 95 %"
        );
        let odd = |_: OpChoice, key: u32| key > 100 && key % 2 == 1;
        assert!((4..=6).contains(&count(OpMix::YcsbE, odd)), "thread 1 of 2");
    }

    #[test]
    fn ycsb_properties_set_the_operation_mix_and_the_key_distribution() {
        let ledger = Ledger::new(1000);
        let records = |range: std::ops::Range<u32>| -> std::collections::BTreeSet<_> {
            range.map(|it| ledger.space().of_record(it)).collect()
        };
        let percent = |properties: &str, is_counted: &dyn Fn(OpKind, u32) -> bool| {
            let mut description = Description::of(OpMix::Get);
            for (name, value) in properties.split(' ').filter_map(|it| it.split_once('=')) {
                assert_eq!(description.set(name, value), Ok(true));
            }
            let mut workload = Workload::new(&description, &ledger, 0, 1);
            let mut random = Random::new(1);
            let choices = (0..100_000).map(|_| workload.choose(&mut random, &ledger));
            (choices
                .filter(|(it, key)| is_counted(it.kind, *key))
                .count()
                + 500)
                / 1000
        };
        let oldest = records(0..100);
        let is_old = |_, key| oldest.contains(&key);
        assert_eq!(
            percent(
                "requestdistribution=hotspot hotspotdatafraction=0.1",
                &is_old
            ),
            80
        );
        assert_eq!(percent("requestdistribution=sequential", &is_old), 10);
        let newest = records(900..1000);
        let is_new = |_, key| newest.contains(&key);
        assert_eq!(
            percent(
                "requestdistribution=exponential exponential.frac=0.1",
                &is_new
            ),
            95
        );
        assert_eq!(
            percent("deleteproportion=3", &|kind, _| kind == OpKind::Delete),
            75
        );
        let is_short = |kind, _| matches!(kind, OpKind::Range { limit: 91..=92 });
        assert_eq!(percent("scanproportion=1 minscanlength=91", &is_short), 10);
    }
}
