//! Real values: the versions of objects, from a [`recording`] or from the generator of [`objects`].
//!
//! All versions lie on a *tape*, object after object. Each key starts at another place, and each of its writes takes
//! the next version. So each recorded change is written equally often, and as many writes begin a new object as in the
//! recording.
//!
//! A load has more keys and writes than the tape. Repeating the tape's bytes would let a store
//! deduplicate them. So each further *copy* of the tape gets one of millions of byte substitutions.
//! That is harder to compress than one large cluster, whose objects all resemble each other.

mod objects;
mod recording;
mod short_strings;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};

use parking_lot::Mutex;

pub(crate) use self::recording::copies_of_pipes;
use crate::random::hash;

/// The name of the generated corpus.
const OBJECTS: &str = "objects";
/// The number of per-key write counters. Keys whose numbers differ by a multiple of this share a
/// counter.
const COUNTED_KEYS: usize = 1 << 20;

/// The versions of each key, oldest first.
type History = BTreeMap<Vec<u8>, Vec<Vec<u8>>>;

/// Counts the writes to each key.
pub(crate) struct WriteCounts(Vec<AtomicU32>);

impl Default for WriteCounts {
    fn default() -> Self {
        Self(Vec::from_iter((0..COUNTED_KEYS).map(|_| AtomicU32::new(0))))
    }
}

impl WriteCounts {
    /// Returns the number of the next write to `key`, counted from 0.
    pub(crate) fn next(&self, key: u32) -> u32 {
        self.0[key as usize % COUNTED_KEYS].fetch_add(1, Ordering::Relaxed)
    }
}

/// A source of realistic values: the successive versions of a set of objects.
pub(crate) struct Corpus {
    /// The command-line argument that named the corpus.
    pub(crate) name: String,
    /// The key of each object.
    keys: Vec<Vec<u8>>,
    /// The versions of all objects, object after object, each with its index among its object's
    /// versions, and the index of the object.
    tape: Vec<(Vec<u8>, u32, u64)>,
    /// The distance on `tape` between the starting positions of consecutive keys. It gives each
    /// copy of the tape about as many keys as there are objects.
    stride: u64,
    writes: WriteCounts,
}

impl std::fmt::Debug for Corpus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.name)
    }
}

impl PartialEq for Corpus {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

/// One version of an object, with the byte substitution that makes each copy of the corpus unique.
#[derive(Clone, Copy)]
pub(crate) struct Version<'c> {
    bytes: &'c [u8],
    mask: u8,
    /// The multiplier for each byte. It is odd, so that distinct bytes stay distinct.
    factor: u8,
    shift: u8,
}

impl Version<'_> {
    pub(crate) fn len(self) -> usize {
        self.bytes.len()
    }

    fn bytes(self) -> impl Iterator<Item = u8> {
        let exchanged = move |byte: &u8| {
            (byte ^ self.mask)
                .wrapping_mul(self.factor)
                .wrapping_add(self.shift)
        };
        self.bytes.iter().map(exchanged)
    }

    pub(crate) fn push_to(self, out: &mut Vec<u8>) {
        out.extend(self.bytes());
    }

    pub(crate) fn is(self, value: &[u8]) -> bool {
        // The fold has no early exit, so that the compiler can vectorize the comparison.
        let pairs = self.bytes().zip(value);
        value.len() == self.len() && pairs.fold(0, |found, (one, other)| found | (one ^ other)) == 0
    }
}

impl Corpus {
    /// Returns the generated corpus, or that of a file. A process reads each file once.
    pub(crate) fn named(name: &str) -> Result<&'static Self, String> {
        static LOADED: Mutex<Vec<&Corpus>> = Mutex::new(Vec::new());
        let mut loaded = LOADED.lock();
        if let Some(corpus) = loaded.iter().find(|it| it.name == name) {
            return Ok(corpus);
        }
        let history = match name {
            OBJECTS => objects::generate(),
            path => recording::read_file(path)?,
        };
        let corpus = Box::leak(Box::new(Self::of(name, history)?));
        loaded.push(corpus);
        Ok(corpus)
    }

    /// Returns whether `text` is meant as the name of a corpus.
    pub(crate) fn is_name(text: &str) -> bool {
        let is_file = Path::new(text).metadata().is_ok_and(|it| !it.is_dir());
        [OBJECTS, "-"].contains(&text) || text.contains(['/', '.']) || is_file
    }

    fn of(name: &str, history: History) -> Result<Self, String> {
        let mut tape = Vec::new();
        let mut keys = Vec::new();
        for (object, (key, versions)) in (0..).zip(history) {
            keys.push(key);
            tape.extend(
                (0..)
                    .zip(versions)
                    .map(|(number, bytes)| (bytes, number, object)),
            );
        }
        if tape.is_empty() {
            return Err(format!("{name} has no put"));
        }
        Ok(Self {
            name: name.to_owned(),
            stride: tape.len().div_ceil(keys.len()) as u64,
            keys,
            tape,
            writes: WriteCounts::default(),
        })
    }

    /// Returns the objects whose keys contain `part`. Fails if there are none.
    pub(crate) fn with_keys(&self, part: &str) -> Result<Self, String> {
        let has_part = |key: &[u8]| key.windows(part.len()).any(|it| it == part.as_bytes());
        let mut history = History::new();
        for (bytes, _, object) in &self.tape {
            let key = &self.keys[*object as usize];
            if has_part(key) {
                history.entry(key.clone()).or_default().push(bytes.clone());
            }
        }
        Self::of(&format!("{} under {part}", self.name), history)
    }

    /// Returns the number of the next write to `key`, counted from 0.
    pub(crate) fn next_write(&self, key: u32) -> u32 {
        self.writes.next(key)
    }

    /// Begins again with the first write to each key, so that the next store gets the same values.
    pub(crate) fn rewind(&self) {
        for count in &self.writes.0 {
            count.store(0, Ordering::Relaxed);
        }
    }

    /// Returns the value for write number `write` to `key`.
    pub(crate) fn version(&self, key: u32, write: u32) -> Version<'_> {
        let length = self.tape.len() as u64;
        let start = u64::from(key) * self.stride;
        let (bytes, number, object) = &self.tape[((start + u64::from(write)) % length) as usize];
        // Each key passes through each object in turn. The next key that reaches an object must get
        // a different copy of it.
        let began = i64::from(write) - i64::from(*number);
        let round = began.div_euclid(self.stride as i64);
        // Neighbours on the tape are similar, but a creation has no former value to resemble.
        let copy = 2 * (start / length) + object % 2;
        let [mask, factor, shift, ..] = hash(hash(copy) ^ round as u64).to_le_bytes();
        Version {
            bytes,
            mask,
            factor: factor | 1,
            shift,
        }
    }

    /// Returns the length of each version.
    pub(crate) fn lengths(&self) -> impl ExactSizeIterator<Item = usize> {
        self.tape.iter().map(|(bytes, ..)| bytes.len())
    }

    pub(crate) fn mean_length(&self) -> f64 {
        self.lengths().sum::<usize>() as f64 / self.tape.len() as f64
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    fn value(corpus: &Corpus, key: u32, write: u32) -> Vec<u8> {
        Vec::from_iter(corpus.version(key, write).bytes())
    }

    #[test]
    fn values_written_to_a_key_are_successive_versions_of_one_corpus_object_and_never_repeat() {
        let versions = |object: u8| {
            (0..=object)
                .map(|it| vec![0, 1, 2, 3, 200, object, it])
                .collect()
        };
        let history = (0..7)
            .map(|object| (vec![object], versions(object)))
            .collect();
        let corpus = Corpus::of("test", history).unwrap();
        // The third object's versions begin at index 3 of the tape.
        let values = [3, 4, 5].map(|write| value(&corpus, 0, write));
        assert!(values.iter().all(|it| it[..6] == values[0][..6]));
        assert!(values[0] != values[1] && corpus.version(0, 3).is(&values[0]));
        assert!(!corpus.version(0, 3).is(&values[1]) && !corpus.version(0, 3).is(&values[0][..6]));
        for first in [1, 3, 6, 10, 15, 21] {
            assert_ne!(
                value(&corpus, 0, first)[..5],
                value(&corpus, 0, first - 1)[..5]
            );
        }
        let all = (0..21).flat_map(|key| (0..12).map(move |write| (key, write)));
        let different: HashSet<_> = all.map(|(key, write)| value(&corpus, key, write)).collect();
        assert_eq!(different.len(), 21 * 12);
    }

    #[test]
    fn a_corpus_filtered_by_key_has_only_the_matching_objects() {
        let corpus = Corpus::named(OBJECTS).unwrap();
        let leases = corpus.with_keys("/leases/").unwrap();
        assert!(leases.lengths().all(|length| length < 1000));
        let refusal = corpus.with_keys("/none/").unwrap_err();
        assert_eq!(refusal, "objects under /none/ has no put");
    }
}
