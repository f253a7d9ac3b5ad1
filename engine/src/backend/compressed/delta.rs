//! The difference between two similar byte strings: what to copy from a *base*, and what is new.
//!
//! ```text
//! delta    literal (copy literal)*
//! literal  length, bytes
//! copy     2 * length + is_moved, and if it is moved, its distance (zigzag)
//! ```
//!
//! Numbers are LEB128. If a copy is not moved, its offset in the base is the end of the previous
//! copy plus the length of the literal between them. That is the case when a field has only changed
//! its content.
//!
//! LZ4 and zstd can also compress against a base. They take two to three times as long for it
//! (`papers/engine.md`).

use std::ops::Range;

use crate::tuning::MAX_BASE_BYTES;
use crate::varint;

/// Length of a word: the bytes that are compared at once. A base is indexed at multiples of this
/// length.
pub(super) const WORD_BYTES: usize = 8;
/// The search takes longer steps after each run of this many bytes without a match.
const PATIENCE_BYTES: usize = 128;
/// The bits of a hash table slot that hold the index of a word in the base.
const NUMBER_MASK: u32 = (MAX_BASE_BYTES / WORD_BYTES).next_power_of_two() as u32 - 1;

/// Computes deltas, and reuses its hash table between them.
#[derive(Default)]
pub(super) struct Differ {
    /// A hash table of the base's words. A slot holds the word's index in its low bits, and part of
    /// the word's hash in its high bits. So most failed lookups need not read the base, which saves
    /// a tenth to a quarter of the time of a delta.
    slots: Vec<u32>,
}

pub(super) fn hash(word: u64) -> u64 {
    word.wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

fn short_hash(word: u64) -> u32 {
    (hash(word) >> 32) as u32
}

fn word_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

/// Returns the length of the common prefix of two byte strings.
fn common_length(one: &[u8], other: &[u8]) -> usize {
    let mut length = 0;
    let words = one.as_chunks().0.iter().zip(other.as_chunks().0);
    for (one, other) in words {
        let difference = u64::from_le_bytes(*one) ^ u64::from_le_bytes(*other);
        if difference != 0 {
            return length + difference.trailing_zeros() as usize / 8;
        }
        length += WORD_BYTES;
    }
    let rest = one[length..].iter().zip(&other[length..]);
    length + rest.take_while(|(one, other)| one == other).count()
}

impl Differ {
    /// Returns a delta from `base` to `value`, or `None` if the delta would be longer than `limit`.
    /// The first `head` bytes of `value` are stored as a literal.
    pub(super) fn diff(
        &mut self,
        base: &[u8],
        value: &[u8],
        head: usize,
        limit: usize,
    ) -> Option<Vec<u8>> {
        self.index(base);
        let mut out = Vec::with_capacity(limit.min(value.len() / 4));
        // The ends of the last copy, in the value and in the base.
        let mut done = 0;
        let mut source_done = 0;
        let mut from = head.min(value.len());
        while let Some(room) = limit.checked_sub(out.len()) {
            let rest = &value[from..];
            let reach = &rest[..rest.len().min(room.saturating_add(WORD_BYTES))];
            let unmoved = source_done + from - done;
            let Some((skipped, mut source)) = self.find(base, reach, unmoved) else {
                break;
            };
            let mut at = from + skipped;
            while at > from && source > 0 && base[source - 1] == value[at - 1] {
                at -= 1;
                source -= 1;
            }
            let length = common_length(&base[source..], &value[at..]);
            let distance = source as i64 - (source_done + at - done) as i64;
            put_literal(&mut out, &value[done..at]);
            put_copy(&mut out, length, distance);
            done = at + length;
            source_done = source + length;
            from = done;
        }
        if out.len() + value.len() - done > limit {
            return None;
        }
        put_literal(&mut out, &value[done..]);
        (out.len() <= limit).then_some(out)
    }

    fn index(&mut self, base: &[u8]) {
        let (words, _) = base.as_chunks::<WORD_BYTES>();
        let mask = (2 * words.len()).next_power_of_two() - 1;
        self.slots.clear();
        self.slots.resize(mask + 1, 0);
        let slots = &mut self.slots[..=mask];
        // Iterating in reverse keeps the first of equal words, which allows the longest match.
        for (number, word) in words.iter().enumerate().rev() {
            let hash = short_hash(u64::from_le_bytes(*word));
            slots[hash as usize & mask] = hash & !NUMBER_MASK | number as u32;
        }
    }

    /// Finds a word of `bytes` that matches the base. Returns its offset in `bytes` and its offset
    /// in the base. `unmoved` is the offset at which `bytes` begins in the base if nothing has
    /// moved.
    #[inline(never)] // As a separate function, the loop keeps all its variables in registers.
    fn find(&self, base: &[u8], bytes: &[u8], unmoved: usize) -> Option<(usize, usize)> {
        let mask = self.slots.len().checked_sub(1)?;
        let look_up = |word: u64| {
            let hash = short_hash(word);
            let slot = self.slots[hash as usize & mask];
            let source = (slot & NUMBER_MASK) as usize * WORD_BYTES;
            (slot ^ hash <= NUMBER_MASK && word_at(base, source) == Some(word)).then_some(source)
        };
        let mut at = 0;
        let in_place = base.get(unmoved..).unwrap_or_default();
        while at < PATIENCE_BYTES
            && let Some(known) = word_at(in_place, at)
        {
            let word = word_at(bytes, at)?;
            // A copy from the unmoved offset is so cheap that a match of half a word is enough.
            if word as u32 == known as u32 {
                return Some((at, unmoved + at));
            }
            if let Some(source) = look_up(word) {
                return Some((at, source));
            }
            at += 1;
        }
        loop {
            if let Some(source) = look_up(word_at(bytes, at)?) {
                return Some((at, source));
            }
            // The step is odd, so it reaches every alignment of the indexed words.
            at += 1 + 2 * (at / PATIENCE_BYTES);
        }
    }
}

/// Returns the delta from `value` to itself, whose first `head` bytes are a literal.
pub(super) fn identity(value: &[u8], head: usize) -> Vec<u8> {
    let mut out = Vec::new();
    put_literal(&mut out, &value[..head]);
    put_copy(&mut out, value.len() - head, 0);
    put_literal(&mut out, &[]);
    out
}

/// Converts a delta for `value[start..]` into a delta for the whole `value`. The result stores the
/// first `head` bytes as a literal.
pub(super) fn extend(mut delta: &[u8], value: &[u8], start: usize, head: usize) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(start + head + delta.len() + WORD_BYTES);
    let mut at = start;
    let mut source = 0;
    loop {
        let literal = take_literal(&mut delta)?.len();
        if delta.is_empty() {
            put_literal(&mut out, value);
            return Some(out);
        }
        at += literal;
        let copy = take_copy(&mut delta, source + literal)?;
        let in_head = head.saturating_sub(at);
        if in_head < copy.len() {
            put_literal(&mut out, &value[..at + in_head]);
            put_copy(
                &mut out,
                copy.len() - in_head,
                copy.start as i64 - at as i64,
            );
            out.extend_from_slice(delta);
            return Some(out);
        }
        at += copy.len();
        source = copy.end;
    }
}

#[inline]
fn put_literal(out: &mut Vec<u8>, bytes: &[u8]) {
    varint::put(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

#[inline]
fn put_copy(out: &mut Vec<u8>, length: usize, distance: i64) {
    varint::put(out, 2 * length as u64 + u64::from(distance != 0));
    if distance != 0 {
        varint::put(out, (distance << 1 ^ distance >> 63) as u64);
    }
}

#[inline]
fn take_literal<'d>(delta: &mut &'d [u8]) -> Option<&'d [u8]> {
    let length = varint::take_usize(delta)?;
    varint::take_bytes(delta, length)
}

/// Reads a copy instruction from `delta`, and returns the range of the base to copy. That range
/// begins at `unmoved`, plus the instruction's distance if it has one.
#[inline]
fn take_copy(delta: &mut &[u8], unmoved: usize) -> Option<Range<usize>> {
    let number = varint::take_usize(delta)?;
    let mut start = unmoved;
    if number % 2 == 1 {
        let zigzag = varint::take(delta)?;
        let distance = (zigzag >> 1) as i64 ^ -((zigzag & 1) as i64);
        start = start.checked_add_signed(distance.try_into().ok()?)?;
    }
    Some(start..start.checked_add(number / 2)?)
}

/// Applies `delta` to `base`, and appends the resulting value to `out`. Returns `None` if the delta
/// is invalid or the value does not have exactly `length` bytes. Never appends more than `length`
/// bytes.
pub(super) fn apply(base: &[u8], mut delta: &[u8], length: usize, out: &mut Vec<u8>) -> Option<()> {
    out.reserve(length);
    let mut left = length;
    let mut source = 0;
    loop {
        let literal = take_literal(&mut delta)?;
        left = left.checked_sub(literal.len())?;
        out.extend_from_slice(literal);
        if delta.is_empty() {
            return (left == 0).then_some(());
        }
        let range = take_copy(&mut delta, source + literal.len())?;
        source = range.end;
        let copy = base.get(range)?;
        left = left.checked_sub(copy.len())?;
        out.extend_from_slice(copy);
    }
}

/// Returns the value's first bytes, which `delta` holds as its first literal. Needs no base, and
/// accepts a truncated delta.
pub(super) fn head(mut delta: &[u8]) -> Option<&[u8]> {
    let length = varint::take_usize(&mut delta)?;
    Some(&delta[..length.min(delta.len())])
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn diff(base: &[u8], value: &[u8], head: usize) -> Vec<u8> {
        Differ::default()
            .diff(base, value, head, usize::MAX)
            .unwrap()
    }

    #[test]
    fn a_delta_with_a_changed_and_a_moved_field_has_its_golden_bytes() {
        let base = b"name: frontend-1, phase: Pending, image: example/frontend";
        let value = b"name: frontend-2, phase: Ready, image: example/frontend";
        let expected = b"\x04name\x16\x012\x12\x05Ready\x33\x04\x00";
        assert_eq!(diff(base, value, 4), expected);
        assert_eq!(head(expected), Some(&b"name"[..]));
        assert_eq!(head(&expected[..3]), Some(&b"na"[..]));
        assert_eq!(
            Differ::default().diff(base, value, 4, expected.len() - 1),
            None
        );
    }

    proptest! {
        #[test]
        fn an_edited_value_round_trips_through_a_short_delta(
            base in vec(any::<u8>(), 0..3000),
            edits in vec((0..3000_usize, 0..50_usize, vec(any::<u8>(), 0..20)), 0..5),
            head in 0..50_usize,
            header in vec(any::<u8>(), 0..60),
        ) {
            let mut value = base.clone();
            for (at, removed, added) in &edits {
                let at = value.len().min(*at);
                value.splice(at..value.len().min(at + removed), added.iter().copied());
            }
            let delta = diff(&base, &value, head);
            prop_assert!(delta.len() <= head + 100 * (edits.len() + 1));
            let mut out = Vec::new();
            prop_assert!(apply(&base, &delta, value.len(), &mut out).is_some());
            prop_assert_eq!(&out, &value);

            let record = [&header[..], &value].concat();
            let delta = extend(&diff(&base, &value, 0), &record, header.len(), head).unwrap();
            prop_assert!(super::head(&delta).unwrap().len() >= head.min(record.len()));
            out.clear();
            prop_assert!(apply(&base, &delta, record.len(), &mut out).is_some());
            prop_assert_eq!(out, record);
        }

        #[test]
        fn an_arbitrary_delta_never_decodes_to_more_than_the_declared_length(
            delta in vec(prop_oneof![0..8_u8, any::<u8>()], 0..40),
            length in 0..100_usize,
        ) {
            let mut out = Vec::new();
            let is_valid = apply(&[7; 50], &delta, length, &mut out).is_some();
            prop_assert!(out.len() <= length);
            prop_assert!(!is_valid || out.len() == length);
        }
    }
}
