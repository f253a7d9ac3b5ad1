//! Keys and values. Both are derived from a number, so that every engine gets the same data and
//! every answer can be checked.

use varve_harness::Error;

use crate::random::{Random, hash};
use crate::workload::corpus::WriteCounts;
use crate::workload::value::ValueSize;

/// Bytes of a key.
pub(crate) const KEY_BYTES: usize = 19;

/// Minimum bytes of a value: the size of its header, which identifies the key and the version of the value.
pub(crate) const MIN_VALUE_SIZE: usize = 8;

/// A key.
pub type Key = [u8; KEY_BYTES];

/// Size in bytes of the pregenerated data from which values are sliced at random offsets. The buffer is about
/// one value longer, so that every slice fits.
const POOL_BYTES: usize = 4 << 20;

/// Returns the key with this number. Different numbers have different keys.
pub fn key(number: u32) -> Key {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let mut key = *b"key0000000000000000";
    let mut bits = hash(u64::from(number));
    for digit in key[3..].iter_mut().rev() {
        *digit = DIGITS[(bits & 15) as usize];
        bits >>= 4;
    }
    key
}

/// Returns the key numbers below `count`, in the byte order of their keys. Sorts one range of keys
/// at a time, so that memory does not grow with `count`.
pub fn sorted(count: u32) -> impl Iterator<Item = u32> {
    const AT_A_TIME: u32 = 1 << 20;
    let ranges = u128::from(count.div_ceil(AT_A_TIME)).max(1);
    (0..ranges).flat_map(move |range| {
        let is_within = |bits: &u64| (u128::from(*bits) * ranges) >> 64 == range;
        let keys = (0..count).map(|number| (hash(u64::from(number)), number));
        let mut keys: Vec<_> = keys.filter(|(bits, _)| is_within(bits)).collect();
        keys.sort_unstable();
        keys.into_iter().map(|(_, number)| number)
    })
}

pub(crate) fn shuffle(order: &mut [u32], seed: u64) {
    let mut random = Random::new(seed);
    for at in (1..order.len()).rev() {
        order.swap(at, random.below(at as u32 + 1) as usize);
    }
}

/// Makes and checks values.
pub(crate) struct Values {
    pool: Vec<u8>,
    sizes: ValueSize,
    /// The updates of each key so far, if the values are real.
    updates: Option<WriteCounts>,
}

impl Values {
    /// Prepares values of `size` bytes, random or made of text.
    pub(crate) fn new(size: usize, compressible: bool) -> Self {
        Self::of_sizes(size.into(), compressible)
    }

    /// Prepares values whose size changes with each update of their key.
    pub(crate) fn of_sizes(sizes: ValueSize, compressible: bool) -> Self {
        let size = sizes.most;
        let words = [
            "layer ",
            "sediment ",
            "spring ",
            "clay ",
            "silt ",
            "lake ",
            "year ",
            "ice ",
        ];
        let mut pool = Vec::with_capacity(POOL_BYTES + size + 8);
        let mut number = 0;
        while pool.len() < POOL_BYTES + size {
            number += 1;
            let bits = hash(number);
            if compressible {
                pool.extend_from_slice(words[(bits & 7) as usize].as_bytes());
            } else {
                pool.extend_from_slice(&bits.to_le_bytes());
            }
        }
        Self {
            pool,
            sizes,
            updates: sizes.corpus.map(|_| WriteCounts::default()),
        }
    }

    /// Returns the bytes of the longest value.
    pub(crate) fn size(&self) -> usize {
        self.sizes.most
    }

    fn rest(&self, number: u32, round: u32) -> &[u8] {
        let bits = hash(u64::from(number) << 32 | u64::from(round));
        let start = bits as usize % POOL_BYTES;
        &self.pool[start..start + self.sizes.of(bits) - MIN_VALUE_SIZE]
    }

    fn head(number: u32, round: u32) -> [u8; MIN_VALUE_SIZE] {
        let mut head = [0; MIN_VALUE_SIZE];
        head[..4].copy_from_slice(&number.to_le_bytes());
        head[4..8].copy_from_slice(&round.to_le_bytes());
        head
    }

    /// Appends the value of key `number` after update `round`. Round 0 is the initial load.
    pub(crate) fn push(&self, number: u32, round: u32, out: &mut Vec<u8>) {
        self.push_version(number, round, round, out);
    }

    /// Appends a value of key `number` for a `round` that updates only some keys. A real value is
    /// the next version of the key's object.
    pub(crate) fn push_next(&self, number: u32, round: u32, out: &mut Vec<u8>) {
        let version = self.updates.as_ref().map_or(0, |it| it.next(number) + 1);
        self.push_version(number, round, version, out);
    }

    fn push_version(&self, number: u32, round: u32, version: u32, out: &mut Vec<u8>) {
        out.extend_from_slice(&Self::head(number, round));
        match self.sizes.corpus {
            Some(corpus) => {
                out.extend_from_slice(&version.to_le_bytes());
                corpus.version(number, version).push_to(out);
            }
            None => out.extend_from_slice(self.rest(number, round)),
        }
    }

    /// Returns key `number` with the value that the initial load gives it.
    pub(crate) fn entry(&self, number: u32) -> (Key, Vec<u8>) {
        let mut value = Vec::with_capacity(self.sizes.least);
        self.push(number, 0, &mut value);
        (key(number), value)
    }

    /// Returns whether `value` is the value of key `number` after update `round`.
    pub(crate) fn is(&self, number: u32, round: u32, value: &[u8]) -> bool {
        let is_rest = |rest: &[u8]| match self.sizes.corpus {
            Some(corpus) => rest.split_first_chunk().is_some_and(|(version, object)| {
                (corpus.version(number, u32::from_le_bytes(*version))).is(object)
            }),
            None => rest == self.rest(number, round),
        };
        value
            .strip_prefix(&Self::head(number, round))
            .is_some_and(is_rest)
    }

    /// Returns the key number and the update round from the header of `value`.
    pub(crate) fn parse(value: &[u8]) -> Option<(u32, u32)> {
        let (number, rest) = value.split_first_chunk::<4>()?;
        let (round, _) = rest.split_first_chunk::<4>()?;
        Some((u32::from_le_bytes(*number), u32::from_le_bytes(*round)))
    }
}

pub(crate) fn wrong_answer(what: impl std::fmt::Display) -> Error {
    Error::failed("wrong answer", what)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_keys_are_distinct_and_deterministic() {
        let mut keys: Vec<_> = (0..10_000).map(key).collect();
        assert_eq!(&keys[0], b"keye220a8397b1dcdaf");
        keys.sort_unstable();
        keys.dedup();
        assert_eq!(keys.len(), 10_000);
    }

    #[test]
    #[ignore = "slow"]
    fn sorting_yields_each_key_number_once_in_the_byte_order_of_the_keys() {
        let count = 3 << 20;
        let mut seen = vec![false; count as usize];
        let mut last = [0; KEY_BYTES];
        for number in sorted(count) {
            assert!(key(number) > last);
            last = key(number);
            assert!(!std::mem::replace(&mut seen[number as usize], true));
        }
        assert!(seen.into_iter().all(|seen| seen));
        assert_eq!(sorted(0).count(), 0);
    }

    #[test]
    fn a_key_gets_the_successive_versions_of_its_object_whichever_rounds_update_it() {
        let values = Values::of_sizes("objects".parse().unwrap(), false);
        for (version, round) in [(1, 40), (2, 41), (3, 900)] {
            let mut updated = Vec::new();
            values.push_next(7, round, &mut updated);
            assert!(values.is(7, round, &updated) && !values.is(7, version, &updated));
            let mut expected = Vec::new();
            values.push(7, version, &mut expected);
            assert!(updated[MIN_VALUE_SIZE..] == expected[MIN_VALUE_SIZE..]);
        }
    }

    #[test]
    fn a_shuffle_is_a_permutation() {
        let shuffled = |seed| {
            let mut order = Vec::from_iter(0..1000);
            shuffle(&mut order, seed);
            order
        };
        let mut order = shuffled(7);
        assert_ne!(order, shuffled(8));
        assert_ne!(order[..10], [0, 1, 2, 3, 4, 5, 6, 7, 8, 9]);
        order.sort_unstable();
        assert!(order.into_iter().eq(0..1000));
    }

    #[test]
    fn the_value_check_accepts_a_value_only_for_its_own_key_and_update_round() {
        for compressible in [false, true] {
            for size in [8, 17, 256, 1 << 20] {
                let values = Values::new(size, compressible);
                let mut value = Vec::new();
                values.push(7, 3, &mut value);
                assert_eq!(value.len(), size);
                assert!(values.is(7, 3, &value));
                assert_eq!(Values::parse(&value), Some((7, 3)));
                assert!(!values.is(7, 2, &value) && !values.is(8, 3, &value));
                assert!(!values.is(7, 3, &value[1..]) && !values.is(7, 3, &value[..size - 1]));
                *value.last_mut().unwrap() ^= 1;
                assert!(!values.is(7, 3, &value));
            }
        }
    }
}
