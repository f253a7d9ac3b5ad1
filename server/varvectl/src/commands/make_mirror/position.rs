//! How far a mirror has come, and how the source looked then.

use std::fmt;

use varve_client::KeyValue;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The last word of a position whose destination has a part of the later changes.
const PARTIAL: &str = "partial";
/// The start of the word with the id of the source's data.
const DATA_ID: &str = "id=";

/// The sums of the hashes of a set of keys. The order in which keys are added does not matter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Digest {
    /// Covers each key with its create revision, so an update does not change it.
    pub(super) names: u64,
    /// Covers each key with its mod revision and its value.
    contents: u64,
}

impl Digest {
    fn of(kv: &KeyValue) -> Self {
        let names = xxh3_64_with_seed(&kv.key, kv.create_revision.cast_unsigned());
        let contents = xxh3_64_with_seed(&kv.value, names ^ kv.mod_revision.cast_unsigned());
        Self { names, contents }
    }

    pub(super) fn add(&mut self, kv: &KeyValue) {
        let one = Self::of(kv);
        self.names = self.names.wrapping_add(one.names);
        self.contents = self.contents.wrapping_add(one.contents);
    }

    pub(super) fn remove(&mut self, kv: &KeyValue) {
        let one = Self::of(kv);
        self.names = self.names.wrapping_sub(one.names);
        self.contents = self.contents.wrapping_sub(one.contents);
    }
}

/// The value of a mirror's marker: `REVISION [NAMES CONTENTS] [id=DATA_ID] [partial]`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Position {
    /// The source's revision up to which changes have been mirrored. It is 0 during the first copy.
    pub(super) revision: i64,
    /// The digest of the source's mirrored keys at `revision`, unless the source had compacted that
    /// state. Releases up to 0.5.0 stored none.
    pub(super) digest: Option<Digest>,
    /// The id of the source's data, if the mirror has ever learned it.
    pub(super) data_id: Option<u64>,
    /// Whether the destination may have some of the changes after `revision`.
    pub(super) is_partial: bool,
}

impl Position {
    /// Returns the position at which all changes of the same source up to `revision` are mirrored.
    pub(super) fn advanced(self, revision: i64, digest: Option<Digest>) -> Self {
        Self {
            revision,
            digest,
            data_id: self.data_id,
            is_partial: false,
        }
    }

    /// Returns `None` if the text is no position.
    pub(super) fn parse(text: &[u8]) -> Option<Self> {
        let mut words = Vec::from_iter(std::str::from_utf8(text).ok()?.split(' '));
        let is_partial = words.pop_if(|word| *word == PARTIAL).is_some();
        let hex = |word| u64::from_str_radix(word, 16).ok();
        let data_id = match words.pop_if(|word| word.starts_with(DATA_ID)) {
            Some(word) => Some(hex(&word[DATA_ID.len()..])?),
            None => None,
        };
        let digest = match words[..] {
            [_] => None,
            [_, names, contents] => Some(Digest {
                names: hex(names)?,
                contents: hex(contents)?,
            }),
            _ => return None,
        };
        Some(Self {
            revision: words[0].parse().ok().filter(|it| *it >= 0)?,
            digest,
            data_id,
            is_partial,
        })
    }
}

impl fmt::Display for Position {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.revision)?;
        if let Some(Digest { names, contents }) = self.digest {
            write!(out, " {names:x} {contents:x}")?;
        }
        if let Some(id) = self.data_id {
            write!(out, " {DATA_ID}{id:x}")?;
        }
        if self.is_partial {
            write!(out, " {PARTIAL}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_random_position_is_read_back_and_a_damaged_one_causes_no_panic() {
        for seed in 0..2000 {
            let random = |part: &str| xxh3_64_with_seed(part.as_bytes(), seed);
            let digest = Digest {
                names: random("names"),
                contents: random("contents") >> (seed % 64),
            };
            let position = Position {
                revision: (random("revision") >> (1 + seed % 63)).cast_signed(),
                digest: (seed % 3 > 0).then_some(digest),
                data_id: (seed % 5 > 0).then_some(random("id")),
                is_partial: seed % 2 == 0,
            };
            let mut text = position.to_string().into_bytes();
            assert_eq!(Position::parse(&text), Some(position), "seed {seed}");
            let at = random("at") as usize % text.len();
            text[at] = random("byte") as u8;
            Position::parse(&text);
            Position::parse(&text[..at]);
        }
    }

    #[test]
    fn a_revision_alone_is_a_position() {
        let position = Position::parse(b"17").unwrap();
        assert_eq!((position.revision, position.digest), (17, None));
    }
}
