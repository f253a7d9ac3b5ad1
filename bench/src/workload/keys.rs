//! The bytes and the order of numbered keys.
//!
//! The initial keys are their numbers in decimal, so they are in the order of their numbers. An inserted
//! key is an initial key, its *anchor*, with a suffix. So inserts can be scattered as by YCSB's hash, and
//! the checks still know the successor of each key without a table.

use std::fmt::{self, Display, Formatter};
use std::str::FromStr;

use clap::ValueEnum;
use varve_types::KeyRange;

/// The prefix of the load generator's keys, unless `--prefix` names another.
pub(crate) const KEY_PREFIX: &[u8] = b"bench/";
/// Maximum digits of the number in a key. A longer key is padded with trailing zeroes.
const MAX_DIGITS: usize = 13;
/// Default length of a key in bytes.
pub(crate) const KEY_SIZE: usize = KEY_PREFIX.len() + MAX_DIGITS;
/// The last byte of a key that is never written.
pub(crate) const ABSENT_SUFFIX: u8 = b'-';

/// The prefix of a generator's keys. It ends with a slash, and the rest of a key has none.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct KeyPrefix(pub(crate) &'static [u8]);

impl FromStr for KeyPrefix {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let name = text.strip_suffix('/').unwrap_or(text);
        let is_plain = |it: char| it.is_ascii_alphanumeric() || "/-_".contains(it);
        if name.is_empty() || !name.chars().all(is_plain) {
            return Err("expected letters, digits, '-', '_' and '/', such as host1/");
        }
        Ok(Self(format!("{name}/").leak().as_bytes()))
    }
}

impl Display for KeyPrefix {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        self.0.escape_ascii().fmt(f)
    }
}

/// Returns the exclusive end of the range with all keys that have the [`KeyPrefix`] of `key`.
pub(crate) fn keys_end(key: &[u8]) -> Vec<u8> {
    let slash = key.iter().rposition(|byte| *byte == b'/');
    KeyRange::prefix_end(&key[..slash.map_or(0, |at| at + 1)])
}

/// The place of a record among the keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum InsertOrder {
    /// Far from the record before it.
    Hashed,
    /// Right behind the record before it.
    Ordered,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct KeySpace {
    pub(crate) prefix: &'static [u8],
    digits: usize,
    /// The length of an initial key in bytes.
    length: usize,
    pub(crate) initial_keys: u32,
    order: InsertOrder,
    /// The distance in key order between two successively inserted records. It is coprime with
    /// `initial_keys`.
    stride: u64,
    /// The multiplicative inverse of `stride`, modulo `initial_keys`.
    inverse: u64,
}

impl KeySpace {
    /// Returns a key space. Fails if keys of `length` bytes, including `prefix`, are too short to
    /// be distinct.
    pub(crate) fn new(
        prefix: &'static [u8],
        length: usize,
        initial_keys: u32,
        order: InsertOrder,
    ) -> Result<Self, String> {
        let count = u64::from(initial_keys.max(1));
        let needed = prefix.len() + digits_of(count as u32 - 1);
        if length < needed {
            return Err(format!(
                "{initial_keys} keys need a keylength of at least {needed}"
            ));
        }
        // A stride near the golden ratio of the key count spreads the records most evenly.
        let mut strides = match order {
            InsertOrder::Hashed => (count as f64 * 0.618_033_988_749_895) as u64..count,
            InsertOrder::Ordered => 1..count,
        };
        let found = strides.find_map(|stride| Some((stride, inverse(stride, count)?)));
        let (stride, inverse) = found.unwrap_or((1, 1));
        let digits = MAX_DIGITS.min(length - prefix.len());
        Ok(Self {
            prefix,
            digits,
            length,
            initial_keys,
            order,
            stride,
            inverse,
        })
    }

    /// Returns the load generator's keys if no property changes them.
    pub(crate) fn usual(initial_keys: u32) -> Self {
        Self::new(KEY_PREFIX, KEY_SIZE, initial_keys, InsertOrder::Hashed).expect("any number fits")
    }

    fn times(&self, number: u32, factor: u64) -> u32 {
        (u64::from(number) * factor % u64::from(self.initial_keys)) as u32
    }

    /// Returns the key of a record. Records are numbered in the order of their insertion.
    pub(crate) fn of_record(&self, record: u32) -> u32 {
        if record < self.initial_keys {
            self.times(record, self.stride)
        } else {
            record
        }
    }

    /// Returns the sort position of a key: the initial key that it extends (its anchor), and its
    /// rank after that anchor.
    pub(crate) fn place(&self, key: u32) -> (u32, u32) {
        let count = self.initial_keys;
        match self.order {
            _ if key < count || count == 0 => (key, 0),
            InsertOrder::Hashed => (self.times(key, self.stride), key / count),
            InsertOrder::Ordered => (count - 1, key - (count - 1)),
        }
    }

    fn key_at(&self, anchor: u32, rank: u32) -> Option<u32> {
        let count = self.initial_keys;
        match self.order {
            _ if anchor >= count => None,
            _ if rank == 0 => Some(anchor),
            InsertOrder::Hashed => rank
                .checked_mul(count)?
                .checked_add(self.times(anchor, self.inverse)),
            InsertOrder::Ordered => anchor.checked_add(rank).filter(|_| anchor == count - 1),
        }
    }

    /// Returns the key that follows `key` among those with a number below `end`.
    #[inline]
    pub(crate) fn after(&self, key: u32, end: u32) -> Option<u32> {
        let (anchor, rank) = self.place(key);
        let has_inserts = end > self.initial_keys;
        let inserted = has_inserts.then(|| self.key_at(anchor, rank.checked_add(1)?));
        let inserted = inserted.flatten().filter(|next| *next < end);
        inserted.or_else(|| self.key_at(anchor + 1, 0))
    }

    /// Returns the keys below `end` in their order, from `first` to just before `last`, or to the end.
    pub(crate) fn between(
        &self,
        first: Option<u32>,
        last: Option<u32>,
        end: u32,
    ) -> impl Iterator<Item = u32> {
        let keys = std::iter::successors(first, move |key| self.after(*key, end));
        keys.take_while(move |key| last.is_none_or(|last| self.place(*key) < self.place(last)))
    }

    /// Appends the bytes of a key.
    #[inline]
    pub(crate) fn push(&self, key: u32, out: &mut Vec<u8>) {
        let (anchor, rank) = self.place(key);
        let end = out.len() + self.length;
        out.extend_from_slice(self.prefix);
        push_decimal(anchor, self.digits, out);
        out.resize(end, b'0');
        if rank > 0 {
            // The letter encodes the digit count, so that longer numbers sort after shorter ones.
            out.push(letter_for(rank));
            push_decimal(rank, digits_of(rank), out);
        }
    }

    pub(crate) fn bytes(&self, key: u32) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.length);
        self.push(key, &mut bytes);
        bytes
    }

    /// Parses a key's number. Returns `None` if the key does not belong to this key space.
    pub(crate) fn number(&self, key: &[u8]) -> Option<u32> {
        let (anchor, suffix) = key.split_at_checked(self.length)?;
        let (digits, filler) = anchor.strip_prefix(self.prefix)?.split_at(self.digits);
        let rank = match suffix {
            [] => 0,
            [letter, digits @ ..] => decimal(digits)
                .filter(|rank| digits.first() > Some(&b'0') && *letter == letter_for(*rank))?,
        };
        self.key_at(decimal(digits)?, rank)
            .filter(|_| filler.iter().all(|it| *it == b'0'))
    }
}

fn digits_of(number: u32) -> usize {
    number.checked_ilog10().unwrap_or(0) as usize + 1
}

fn letter_for(rank: u32) -> u8 {
    b'a' + digits_of(rank) as u8 - 1
}

fn push_decimal(mut number: u32, digits: usize, out: &mut Vec<u8>) {
    out.resize(out.len() + digits, b'0');
    for digit in out.iter_mut().rev() {
        if number == 0 {
            break;
        }
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
}

fn decimal(digits: &[u8]) -> Option<u32> {
    digits.iter().try_fold(0_u32, |number, digit| {
        number
            .checked_mul(10)?
            .checked_add(char::from(*digit).to_digit(10)?)
    })
}

/// Returns the inverse of `number` modulo `count` if there is one, by Euclid's extended algorithm.
fn inverse(number: u64, count: u64) -> Option<u64> {
    let mut rests = [count as i64, number as i64];
    let mut factors = [0, 1];
    while rests[1] != 0 {
        let times = rests[0] / rests[1];
        rests = [rests[1], rests[0] - times * rests[1]];
        factors = [factors[1], factors[0] - times * factors[1]];
    }
    (rests[0] == 1).then(|| factors[0].rem_euclid(count as i64) as u64)
}

#[cfg(test)]
mod tests {
    use itertools::{Itertools, iproduct};

    use super::*;

    #[test]
    fn key_numbers_round_trip_through_their_keys_and_are_iterated_in_the_keys_byte_order() {
        let orders = [InsertOrder::Hashed, InsertOrder::Ordered];
        for (count, length, order, inserts) in
            iproduct!([1, 2, 30, 100], [8, 19, 40], orders, [0, 7, 400])
        {
            let keys = KeySpace::new(KEY_PREFIX, length, count, order).unwrap();
            let end = count + inserts;
            let sorted = (0..end).sorted_by_cached_key(|key| keys.bytes(*key));
            assert!(keys.between(Some(0), None, end).eq(sorted), "{keys:?}");
            assert!((0..end).map(|it| keys.of_record(it)).sorted().eq(0..end));
            for key in (0..end).chain([u32::MAX]) {
                let mut bytes = keys.bytes(key);
                assert_eq!(bytes.len() == length, key < count);
                assert_eq!(keys.number(&bytes), Some(key));
                bytes.push(ABSENT_SUFFIX);
                assert_eq!(keys.number(&bytes), None);
            }
        }
        assert!(KeySpace::new(KEY_PREFIX, 8, 101, orders[0]).is_err());
        assert_eq!(KeySpace::usual(50).bytes(42), b"bench/0000000000042");
    }

    #[test]
    fn a_range_of_one_generator_ends_before_the_keys_of_another() {
        let key = |prefix: &str| {
            let KeyPrefix(prefix) = prefix.parse().unwrap();
            KeySpace::new(prefix, 12, 50, InsertOrder::Hashed)
                .unwrap()
                .bytes(42)
        };
        assert_eq!(key("a/host1"), b"a/host1/0042");
        assert_eq!(keys_end(&key("a/host1/")), b"a/host10");
        assert!(keys_end(&key("host1")) < key("host10"));
        for invalid in ["", "/", "a b", "a.*"] {
            assert!(invalid.parse::<KeyPrefix>().is_err(), "{invalid}");
        }
    }

    #[test]
    fn hashed_inserts_spread_evenly_over_the_key_space() {
        let keys = KeySpace::usual(100_000);
        let tenths = (100_000..100_100).counts_by(|key| keys.place(key).0 / 10_000);
        assert!(
            tenths.values().all(|count| (8..=12).contains(count)),
            "{tenths:?}"
        );
    }
}
