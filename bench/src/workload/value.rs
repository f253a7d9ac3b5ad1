//! Keys, and values that prove which write they belong to.
//!
//! A value is `sequence u64 | tag u64 | filler`, little-endian. The sequence is unique to one
//! write, the tag is a hash of key and sequence, and the filler follows from the tag. So a value
//! alone shows its key and its write, and any changed bit is found. The sequence also determines the
//! length.

use std::fmt::{self, Display, Formatter};
use std::str::FromStr;

use serde::{Serialize, Serializer};

use crate::random::{fraction, hash};

/// Minimum bytes of a generated value: room for the sequence number and checksum by which reads are verified.
pub(crate) const MIN_VALUE_SIZE: usize = 16;

/// The prefix of every key that the load generator uses.
pub(crate) const KEY_PREFIX: &[u8] = b"bench/";
/// The exclusive end of the key range that contains all of the load generator's keys.
pub(crate) const KEYS_END: &[u8] = b"bench0";
const KEY_DIGITS: usize = 13;

/// Bytes of a key.
pub(crate) const KEY_SIZE: usize = KEY_PREFIX.len() + KEY_DIGITS;

/// The sizes of values: one size, or a range of them. In a range the logarithms are uniform, so that
/// 100 to 1,000 bytes are as frequent as 1,000 to 10,000.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ValueSize {
    pub(crate) least: usize,
    pub(crate) most: usize,
}

impl ValueSize {
    /// Returns the size of the value of one write.
    pub(crate) fn of(self, sequence: u64) -> usize {
        let Self { least, most } = self;
        if least == most {
            return least;
        }
        let growth = (most + 1) as f64 / least as f64;
        let size = least as f64 * growth.powf(fraction(hash(sequence)));
        (size as usize).clamp(least, most)
    }

    /// Returns the mean size of many writes.
    pub(crate) fn mean(self) -> f64 {
        const WRITES: u64 = 10_000;
        (0..WRITES).map(|write| self.of(write)).sum::<usize>() as f64 / WRITES as f64
    }
}

impl From<usize> for ValueSize {
    fn from(size: usize) -> Self {
        Self {
            least: size,
            most: size,
        }
    }
}

impl FromStr for ValueSize {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (least, most) = text.split_once('-').unwrap_or((text, text));
        match (least.parse(), most.parse()) {
            (Ok(least), Ok(most)) if (MIN_VALUE_SIZE..=most).contains(&least) => {
                Ok(Self { least, most })
            }
            (Ok(_), Ok(_)) => Err(format!(
                "the smallest size must be at least {MIN_VALUE_SIZE}, because each value has a sequence number and a checksum, and at most the largest"
            )),
            _ => Err("expected bytes such as 256, or a range such as 100-10000".to_owned()),
        }
    }
}

impl Display for ValueSize {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        if self.least == self.most {
            write!(f, "{}", self.least)
        } else {
            write!(f, "{}-{}", self.least, self.most)
        }
    }
}

impl Serialize for ValueSize {
    /// Writes one size as a number, and a range as text.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.least == self.most {
            serializer.serialize_u64(self.least as u64)
        } else {
            serializer.collect_str(self)
        }
    }
}

fn tag(key: u32, sequence: u64) -> u64 {
    hash(hash(u64::from(key)) ^ sequence)
}

/// Returns word `index` of the filler. It does not compress.
fn filler(tag: u64, index: usize) -> [u8; 8] {
    hash(tag.wrapping_add(index as u64)).to_le_bytes()
}

/// Returns the bytes of a key.
pub(crate) fn key_bytes(key: u32) -> [u8; KEY_SIZE] {
    let mut out = [b'0'; KEY_SIZE];
    out[..KEY_PREFIX.len()].copy_from_slice(KEY_PREFIX);
    let mut rest = key;
    for digit in out[KEY_PREFIX.len()..].iter_mut().rev() {
        if rest == 0 {
            break;
        }
        *digit = b'0' + (rest % 10) as u8;
        rest /= 10;
    }
    out
}

/// Returns the number of a key, or `None` if this program did not write it.
pub(crate) fn key_number(key: &[u8]) -> Option<u32> {
    let digits = key.strip_prefix(KEY_PREFIX)?;
    if digits.len() != KEY_DIGITS || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// Writes the value of one write into `out`.
pub(crate) fn fill(out: &mut Vec<u8>, size: usize, key: u32, sequence: u64) {
    let tag = tag(key, sequence);
    out.clear();
    out.extend_from_slice(&sequence.to_le_bytes());
    out.extend_from_slice(&tag.to_le_bytes());
    let mut index = 0;
    while out.len() + 8 <= size {
        out.extend_from_slice(&filler(tag, index));
        index += 1;
    }
    let left = size.saturating_sub(out.len());
    out.extend_from_slice(&filler(tag, index)[..left]);
}

/// Returns the sequence in `value`. Fails unless every byte is as this program wrote it to `key`.
pub(crate) fn check(value: &[u8], sizes: ValueSize, key: u32) -> Result<u64, String> {
    if value.len() < MIN_VALUE_SIZE {
        return Err(format!("only {} bytes", value.len()));
    }
    let word = |at: usize| -> [u8; 8] {
        let mut word = [0; 8];
        word.copy_from_slice(&value[at..at + 8]);
        word
    };
    let sequence = u64::from_le_bytes(word(0));
    let size = sizes.of(sequence);
    if value.len() != size {
        return Err(format!("{} bytes instead of {size}", value.len()));
    }
    let tag = tag(key, sequence);
    if word(8) != tag.to_le_bytes() {
        return Err(format!(
            "the value of no write to this key (sequence {sequence})"
        ));
    }
    let (words, rest) = value[MIN_VALUE_SIZE..].as_chunks::<8>();
    let whole = words.iter().enumerate().all(|(i, w)| *w == filler(tag, i))
        && *rest == filler(tag, words.len())[..rest.len()];
    if whole {
        Ok(sequence)
    } else {
        Err(format!("damaged bytes after the tag (sequence {sequence})"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_round_trip_and_sort() {
        for key in [0, 1, 9, 10, 99_999, u32::MAX] {
            assert_eq!(key_number(&key_bytes(key)), Some(key));
        }
        assert!(key_bytes(9) < key_bytes(10));
        assert_eq!(varve_types::KeyRange::prefix_end(KEY_PREFIX), KEYS_END);
        assert_eq!(&key_bytes(42), b"bench/0000000000042");
        assert_eq!(key_number(b"bench/42"), None);
        assert_eq!(key_number(b"other"), None);
    }

    #[test]
    fn any_changed_bit_shows() {
        for sizes in ["16", "17", "24", "31", "256", "16-300"] {
            let sizes: ValueSize = sizes.parse().unwrap();
            let mut value = Vec::new();
            fill(&mut value, sizes.of(1234), 7, 1234);
            assert!((sizes.least..=sizes.most).contains(&value.len()));
            assert_eq!(check(&value, sizes, 7), Ok(1234));
            assert!(check(&value, sizes, 8).is_err(), "another key's value");
            assert!(check(&value[1..], sizes, 7).is_err());
            assert!(check(&value[..value.len() - 1], sizes, 7).is_err());
            for bit in 0..value.len() * 8 {
                value[bit / 8] ^= 1 << (bit % 8);
                assert!(check(&value, sizes, 7).is_err(), "bit {bit} of {sizes}");
                value[bit / 8] ^= 1 << (bit % 8);
            }
        }
    }

    #[test]
    fn each_decade_of_mixed_sizes_is_as_frequent() {
        let sizes: ValueSize = "100-10000".parse().unwrap();
        let mut small = 0;
        let mut ends = 0;
        for sequence in 0..100_000 {
            let size = sizes.of(sequence);
            assert!((100..=10_000).contains(&size));
            small += u32::from(size < 1_000);
            ends += u32::from(size == 100 || size == 10_000);
        }
        assert!((49_000..51_000).contains(&small), "{small}");
        assert!(ends > 0);
        assert_eq!(sizes.to_string(), "100-10000");
        for wrong in ["", "15", "10-100", "200-100", "100-", "1k"] {
            assert!(wrong.parse::<ValueSize>().is_err(), "{wrong}");
        }
    }
}
