//! The expected content of a store. Each caller has keys of its own, so its states form one sequence.

use std::collections::BTreeMap;

use varve_engine::db::{Keys, WriteBatch};
use varve_engine::disk::sim::Rng;

/// Number of keys that each caller chooses from.
const KEYS: u64 = 600;

pub(crate) type Entry = (Vec<u8>, Vec<u8>);

/// The keys of one caller, each with the length of its value and the number that the value repeats.
#[derive(Debug, Clone, Default)]
pub(crate) struct State(BTreeMap<u64, (usize, u64)>);

/// A change of one caller's keys, which takes effect as a whole.
#[derive(Debug)]
pub(crate) enum Change {
    /// Puts these ascending keys, with values of this length.
    Put(Vec<u64>, usize),
    Delete(Vec<u64>),
    DeleteRange(u64, u64),
}

/// Returns a key. Its tail is long, so that a few hundred keys fill many leaves.
pub(crate) fn key(caller: usize, number: u64) -> Vec<u8> {
    format!("{caller}/{number:04}/{:-<100}", "").into_bytes()
}

pub(crate) fn keys_of(caller: usize) -> Keys {
    Keys::prefix(format!("{caller}/"))
}

fn value(length: usize, number: u64) -> Vec<u8> {
    let mut value = number.to_le_bytes().repeat(length.div_ceil(8));
    value.truncate(length);
    value
}

impl Change {
    pub(crate) fn random(random: &mut Rng) -> Self {
        let first = random.below(KEYS);
        let percent = 10 + random.below(91);
        let kind = random.below(10);
        let length = 1 + random.below(8) as usize;
        let mut some = |count| -> Vec<u64> {
            let range = first..KEYS.min(first + count);
            range.filter(|_| random.chance(percent)).collect()
        };
        // Depending on its length, a value is stored in its leaf, in a value segment, in a value
        // segment with a prefix in the leaf, or in an overflow run.
        match kind {
            0 => Self::Put(some(KEYS), 8 * length),
            1..=3 => Self::Put(some(200), 100 * length),
            4 => Self::Put(some(30), 2_000 * length),
            5 => Self::Put(some(5), 10_000 + 7_000 * length),
            6..=8 => Self::Delete(some(KEYS)),
            _ => Self::DeleteRange(first / 2, first + percent),
        }
    }

    /// Returns the entries that this change puts, as change `number` of `caller`.
    pub(crate) fn entries(&self, caller: usize, number: u64) -> Vec<Entry> {
        let Self::Put(keys, length) = self else {
            return Vec::new();
        };
        let entry = |it: &u64| (key(caller, *it), value(*length, number << 16 | it));
        keys.iter().map(entry).collect()
    }

    /// Returns the keys that this change deletes.
    pub(crate) fn deleted(&self) -> Vec<u64> {
        match self {
            Self::Put(..) => Vec::new(),
            Self::Delete(keys) => keys.clone(),
            Self::DeleteRange(from, to) => (*from..*to).collect(),
        }
    }

    pub(crate) fn batch(&self, caller: usize, number: u64) -> WriteBatch {
        let mut batch = WriteBatch::new();
        if let Self::DeleteRange(from, to) = self {
            let range = key(caller, *from)..key(caller, *to);
            batch.delete_range(range).unwrap();
            return batch;
        }
        for (key, value) in self.entries(caller, number) {
            batch.put(&key, &value).unwrap();
        }
        for number in self.deleted() {
            batch.delete(&key(caller, number)).unwrap();
        }
        batch
    }
}

impl State {
    pub(crate) fn after(&self, change: &Change, number: u64) -> Self {
        let mut map = self.0.clone();
        if let Change::Put(keys, length) = change {
            map.extend(keys.iter().map(|it| (*it, (*length, number << 16 | it))));
        }
        for deleted in change.deleted() {
            map.remove(&deleted);
        }
        Self(map)
    }

    pub(crate) fn is(&self, caller: usize, found: &[Entry]) -> bool {
        let entry = |(it, (length, number)): (&u64, &(usize, u64))| {
            (key(caller, *it), value(*length, *number))
        };
        self.0.len() == found.len() && self.0.iter().map(entry).zip(found).all(|(a, b)| a == *b)
    }
}
