//! Values that prove which write they belong to.
//!
//! A value is `sequence u64 | tag u64 | filler`, little-endian. The sequence is unique to one
//! write, the tag is a hash of key and sequence, and the filler follows from the tag. So a value
//! alone shows its key and its write, and any changed bit is found. The sequence also determines the
//! length. A value below 16 bytes has 5 bytes of the sequence and 3 of the tag.
//!
//! A real value is `sequence u64 | tag u64 | number of the write to its key u32 | version`, with a version from a
//! [`Corpus`]. Its tag covers that number too.

use std::fmt::{self, Display, Formatter};
use std::ops::RangeInclusive;
use std::str::FromStr;

use serde::{Serialize, Serializer};

use super::corpus::Corpus;
use super::ranks::{LengthDistribution, Lengths};
use crate::random::{fraction, hash};

/// Minimum bytes of a generated value: room for the sequence number and checksum by which reads are verified.
pub(crate) const MIN_VALUE_SIZE: usize = 8;
/// Maximum bytes of a value that YCSB's properties describe.
const MAX_RECORD_SIZE: usize = 16 << 20;
/// Minimum bytes of a value that has all bits of its sequence number and checksum.
const FULL_HEAD_BYTES: usize = 16;
/// Bytes of the header that precedes the corpus data in a realistic value.
const REAL_HEAD_BYTES: usize = FULL_HEAD_BYTES + size_of::<u32>();
/// Number of bits of the sequence number in a value below [`FULL_HEAD_BYTES`].
const SHORT_SEQUENCE_BITS: u32 = 40;

/// The sizes of values: one size, or a range of them. In a range the logarithms are uniform, so that
/// 100 to 1,000 bytes are as frequent as 1,000 to 10,000. Real values have the sizes of their corpus.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct ValueSize {
    pub(crate) least: usize,
    pub(crate) most: usize,
    /// The number of fields and their lengths, if the size is their sum instead of log-uniform.
    fields: Option<(u32, Lengths)>,
    /// The source of real values. Without it, they are random.
    pub(crate) corpus: Option<&'static Corpus>,
}

impl ValueSize {
    /// Returns the sizes of YCSB's records. Fails if they are too short or too long for values.
    pub(super) fn of_fields(
        count: u32,
        distribution: LengthDistribution,
        lengths: RangeInclusive<u32>,
    ) -> Result<Self, String> {
        let [least, most] =
            [lengths.start(), lengths.end()].map(|it| *it as usize * count as usize);
        if !(MIN_VALUE_SIZE..=MAX_RECORD_SIZE).contains(&most) {
            return Err(format!(
                "fieldcount times fieldlength is {most}: make it {MIN_VALUE_SIZE} bytes to 16 MiB"
            ));
        }
        Ok(match distribution {
            LengthDistribution::Constant => most.into(),
            _ => Self {
                least: least.clamp(MIN_VALUE_SIZE, most),
                most,
                fields: Some((count, Lengths::new(distribution, lengths))),
                corpus: None,
            },
        })
    }

    /// Returns `wanted` as the first sequence number, or a smaller number if short values have too
    /// few bits for it.
    pub(crate) fn first_sequence(self, wanted: u64) -> u64 {
        match self.least {
            FULL_HEAD_BYTES.. => wanted,
            _ => wanted % (1 << (SHORT_SEQUENCE_BITS - 1)),
        }
    }

    /// Returns the value sizes of a corpus.
    pub(crate) fn of_corpus(corpus: &'static Corpus) -> Self {
        Self {
            // The minimum is only the header, because compression in the write-ahead log may remove
            // all other bytes.
            least: FULL_HEAD_BYTES,
            most: REAL_HEAD_BYTES + corpus.lengths().max().unwrap_or(0),
            fields: None,
            corpus: Some(corpus),
        }
    }

    /// Describes the values for a heading.
    pub(crate) fn describe(self) -> String {
        match self.corpus {
            Some(corpus) => format!(
                "real values of {:.0} bytes on average ({})",
                self.mean(),
                corpus.name
            ),
            None => format!("{self}-byte values"),
        }
    }

    /// Replaces `out` by the value of the next write to `key`.
    pub(crate) fn fill(&self, out: &mut Vec<u8>, key: u32, sequence: u64) {
        let Some(corpus) = self.corpus else {
            return fill(out, self.of(sequence), key, sequence);
        };
        let write = corpus.next_write(key);
        out.clear();
        out.extend_from_slice(&real_head(key, sequence, write));
        corpus.version(key, write).push_to(out);
    }

    /// Returns the size of the random value of one write.
    pub(crate) fn of(&self, sequence: u64) -> usize {
        let Self { least, most, .. } = *self;
        if least == most {
            return least;
        }
        if let Some((count, lengths)) = &self.fields {
            let length = |field| lengths.of(hash(hash(sequence) ^ u64::from(field))) as usize;
            return (0..*count).map(length).sum::<usize>().clamp(least, most);
        }
        let growth = (most + 1) as f64 / least as f64;
        let size = least as f64 * growth.powf(fraction(hash(sequence)));
        (size as usize).clamp(least, most)
    }

    /// Returns the mean size of many writes.
    pub(crate) fn mean(self) -> f64 {
        const WRITES: u64 = 10_000;
        if let Some(corpus) = self.corpus {
            return REAL_HEAD_BYTES as f64 + corpus.mean_length();
        }
        (0..WRITES).map(|write| self.of(write)).sum::<usize>() as f64 / WRITES as f64
    }
}

impl From<usize> for ValueSize {
    fn from(size: usize) -> Self {
        Self {
            least: size,
            most: size,
            fields: None,
            corpus: None,
        }
    }
}

impl FromStr for ValueSize {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if Corpus::is_name(text) {
            return Corpus::named(text).map(Self::of_corpus);
        }
        let (least, most) = text.split_once('-').unwrap_or((text, text));
        match (least.parse(), most.parse()) {
            (Ok(least), Ok(most)) if (MIN_VALUE_SIZE..=most).contains(&least) => Ok(Self {
                least,
                most,
                fields: None,
                corpus: None,
            }),
            (Ok(_), Ok(_)) => Err(format!(
                "the smallest size must be at least {MIN_VALUE_SIZE}, because each value has a sequence number and a checksum, and at most the largest"
            )),
            _ => Err("expected bytes such as 256, a range such as 100-10000, `objects`, or the path of a recording".to_owned()),
        }
    }
}

impl Display for ValueSize {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        if let Some(corpus) = self.corpus {
            f.write_str(&corpus.name)
        } else if self.least == self.most {
            write!(f, "{}", self.least)
        } else {
            write!(f, "{}-{}", self.least, self.most)
        }
    }
}

impl Serialize for ValueSize {
    /// Writes one size as a number, and a range or a corpus as text.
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

fn real_head(key: u32, sequence: u64, write: u32) -> [u8; REAL_HEAD_BYTES] {
    let mut head = [0; REAL_HEAD_BYTES];
    head[..8].copy_from_slice(&sequence.to_le_bytes());
    head[8..16].copy_from_slice(&hash(tag(key, sequence) ^ u64::from(write)).to_le_bytes());
    head[16..].copy_from_slice(&write.to_le_bytes());
    head
}

/// Returns whether `value` is a value that the corpus yields for a write to `key`.
fn is_real(value: &[u8], corpus: &Corpus, key: u32, sequence: u64) -> Option<bool> {
    let (head, version) = value.split_first_chunk::<REAL_HEAD_BYTES>()?;
    let write = u32::from_le_bytes(*head.last_chunk()?);
    Some(*head == real_head(key, sequence, write) && corpus.version(key, write).is(version))
}

/// Returns word `index` of the filler. It does not compress.
fn filler(tag: u64, index: usize) -> [u8; 8] {
    hash(tag.wrapping_add(index as u64)).to_le_bytes()
}

/// Writes the value of one write into `out`.
pub(crate) fn fill(out: &mut Vec<u8>, size: usize, key: u32, sequence: u64) {
    let tag = tag(key, sequence);
    out.clear();
    if size < FULL_HEAD_BYTES {
        out.extend_from_slice(&(tag << SHORT_SEQUENCE_BITS | sequence).to_le_bytes());
    } else {
        out.extend_from_slice(&sequence.to_le_bytes());
        out.extend_from_slice(&tag.to_le_bytes());
    }
    let mut index = 0;
    while out.len() + 8 <= size {
        out.extend_from_slice(&filler(tag, index));
        index += 1;
    }
    let left = size.saturating_sub(out.len());
    out.extend_from_slice(&filler(tag, index)[..left]);
}

/// Returns the sequence number in `value` without verifying it, or `None` if `value` is too short.
pub(super) fn sequence_of(value: &[u8]) -> Option<u64> {
    let word = u64::from_le_bytes(*value.first_chunk()?);
    Some(match value.len() {
        FULL_HEAD_BYTES.. => word,
        _ => word % (1 << SHORT_SEQUENCE_BITS),
    })
}

/// Returns the sequence in `value`. Fails unless every byte is as this program wrote it to `key`.
pub(crate) fn check(value: &[u8], sizes: ValueSize, key: u32) -> Result<u64, String> {
    let sequence = sequence_of(value).ok_or_else(|| format!("only {} bytes", value.len()))?;
    if let Some(corpus) = sizes.corpus {
        let is_right = is_real(value, corpus, key, sequence) == Some(true);
        let wrong = || format!("the value of no write to this key (sequence {sequence})");
        return is_right.then_some(sequence).ok_or_else(wrong);
    }
    let size = sizes.of(sequence);
    if value.len() != size {
        return Err(format!("{} bytes instead of {size}", value.len()));
    }
    let tag = tag(key, sequence);
    let (tag_at, tagged) = if size < FULL_HEAD_BYTES {
        (0, tag << SHORT_SEQUENCE_BITS | sequence)
    } else {
        (8, tag)
    };
    if value[tag_at..tag_at + 8] != tagged.to_le_bytes() {
        return Err(format!(
            "the value of no write to this key (sequence {sequence})"
        ));
    }
    let (words, rest) = value[tag_at + 8..].as_chunks::<8>();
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
    fn the_value_check_detects_any_flipped_bit() {
        for sizes in [
            "8", "15", "16", "17", "24", "31", "256", "16-300", "objects",
        ] {
            let sizes: ValueSize = sizes.parse().unwrap();
            let mut value = Vec::new();
            sizes.fill(&mut value, 7, 1234);
            assert!((sizes.least..=sizes.most).contains(&value.len()));
            assert_eq!(check(&value, sizes, 7), Ok(1234));
            assert!(check(&value, sizes, 8).is_err(), "another key's value");
            assert!(check(&value[1..], sizes, 7).is_err());
            assert!(check(&value[..value.len() - 1], sizes, 7).is_err());
            let bits = value.len() * 8;
            // Checking a real value is slow, so only a sample of its inner bits is flipped.
            let is_tried = |bit: &usize| {
                sizes.corpus.is_none() || !(256..bits - 8).contains(bit) || bit.is_multiple_of(199)
            };
            for bit in (0..bits).filter(is_tried) {
                value[bit / 8] ^= 1 << (bit % 8);
                assert!(check(&value, sizes, 7).is_err(), "bit {bit} of {sizes}");
                value[bit / 8] ^= 1 << (bit % 8);
            }
        }
    }

    #[test]
    fn value_sizes_in_a_range_are_distributed_log_uniformly() {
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
        for wrong in ["", "7", "7-100", "200-100", "100-", "1k"] {
            assert!(wrong.parse::<ValueSize>().is_err(), "{wrong}");
        }
    }
}
