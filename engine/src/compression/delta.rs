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

use std::cell::RefCell;
use std::ops::Range;

use super::scratch::with_scratch;
use crate::tuning::MAX_BASE_BYTES;
use crate::varint;

/// Length of a word: the bytes that are compared at once. A base is indexed at multiples of this
/// length.
const WORD_BYTES: usize = 8;
/// The search takes longer steps after each run of this many bytes without a match.
const PATIENCE_BYTES: usize = 128;
/// The bits of a hash table slot that hold the index of a word in the base.
const NUMBER_MASK: u32 = (MAX_BASE_BYTES / WORD_BYTES).next_power_of_two() as u32 - 1;

thread_local! {
    static DIFFER: RefCell<Differ> = RefCell::default();
}

/// Returns a delta from `base` to `value`, or `None` if it would be longer than `limit`, or `base`
/// is longer than [`MAX_BASE_BYTES`]. The first `head` bytes of `value` are stored as a literal.
pub(crate) fn diff(base: &[u8], value: &[u8], head: usize, limit: usize) -> Option<Vec<u8>> {
    if base.len() > MAX_BASE_BYTES {
        return None;
    }
    with_scratch(&DIFFER, |differ| differ.diff(base, value, head, limit))
}

/// Computes deltas, and reuses its hash table between them.
#[derive(Default)]
struct Differ {
    /// A hash table of the base's words. A slot holds the word's index in its low bits, and part of
    /// the word's hash in its high bits. So most failed lookups need not read the base, which saves
    /// a tenth to a quarter of the time of a delta.
    slots: Vec<u32>,
}

fn hash(word: u64) -> u64 {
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
    // The compiler compares each block with vector instructions.
    const BLOCK_BYTES: usize = 32;
    let blocks = (one.as_chunks::<BLOCK_BYTES>().0.iter()).zip(other.as_chunks::<BLOCK_BYTES>().0);
    let mut length = BLOCK_BYTES * blocks.take_while(|(one, other)| one == other).count();
    let words = (one[length..].as_chunks().0.iter()).zip(other[length..].as_chunks().0);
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
    fn diff(&mut self, base: &[u8], value: &[u8], head: usize, limit: usize) -> Option<Vec<u8>> {
        self.index(base);
        let mut writer = Writer::new(value, limit.min(value.len() / 4));
        let mut from = head.min(value.len());
        while let Some(room) = limit.checked_sub(writer.out.len()) {
            let rest = &value[from..];
            let reach = &rest[..rest.len().min(room.saturating_add(WORD_BYTES))];
            let Some((skipped, mut source)) = self.find(base, reach, writer.unmoved(from)) else {
                break;
            };
            let mut at = from + skipped;
            while at > from && source > 0 && base[source - 1] == value[at - 1] {
                at -= 1;
                source -= 1;
            }
            let length = common_length(&base[source..], &value[at..]);
            writer.copy(at, source, length);
            from = at + length;
        }
        if writer.out.len() + value.len() - writer.done > limit {
            return None;
        }
        Some(writer.finish()).filter(|delta| delta.len() <= limit)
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

/// Writes the delta of a value from its copies, in their order. The other bytes become literals.
struct Writer<'v> {
    value: &'v [u8],
    out: Vec<u8>,
    /// The ends of the last copy, in the value and in the base.
    done: usize,
    source_done: usize,
}

impl<'v> Writer<'v> {
    fn new(value: &'v [u8], capacity: usize) -> Self {
        Self {
            value,
            out: Vec::with_capacity(capacity),
            done: 0,
            source_done: 0,
        }
    }

    /// Returns the offset in the base of the value's byte `at`, if nothing has moved since the last
    /// copy.
    fn unmoved(&self, at: usize) -> usize {
        self.source_done + at - self.done
    }

    #[inline]
    fn copy(&mut self, at: usize, source: usize, length: usize) {
        let distance = source as i64 - self.unmoved(at) as i64;
        put_literal(&mut self.out, &self.value[self.done..at]);
        put_copy(&mut self.out, length, distance);
        self.done = at + length;
        self.source_done = source + length;
    }

    fn finish(mut self) -> Vec<u8> {
        put_literal(&mut self.out, &self.value[self.done..]);
        self.out
    }
}

/// Returns the delta to the value that is `range` of the base.
pub(crate) fn of_range(range: Range<usize>) -> Vec<u8> {
    let mut out = Vec::with_capacity(2 * WORD_BYTES);
    put_literal(&mut out, &[]);
    put_copy(&mut out, range.len(), range.start as i64);
    put_literal(&mut out, &[]);
    out
}

/// A literal of a delta, and the range of the base that is copied after it. The range is empty after
/// the last literal.
type Step<'d> = (&'d [u8], Range<usize>);

/// Calls `visit` with each step of `delta` and the bytes after it. Returns `None` if `delta` is invalid
/// or `visit` fails.
#[inline(always)]
fn for_each_step<'d>(
    mut delta: &'d [u8],
    mut visit: impl FnMut(Step<'d>, &[u8]) -> Option<()>,
) -> Option<()> {
    let mut source = 0_usize;
    loop {
        let literal = take_literal(&mut delta)?;
        if delta.is_empty() {
            return visit((literal, 0..0), delta);
        }
        let range = take_copy(&mut delta, source.checked_add(literal.len())?)?;
        source = range.end;
        visit((literal, range), delta)?;
    }
}

/// Returns whether [`apply`] accepts `delta` for a base of `base_length` bytes.
pub(crate) fn is_valid(delta: &[u8], base_length: usize, length: usize) -> bool {
    let mut left = length;
    let walked = for_each_step(delta, |(literal, range), _| {
        left = left.checked_sub(literal.len())?.checked_sub(range.len())?;
        (range.end <= base_length).then_some(())
    });
    walked.is_some() && left == 0
}

/// A [`Step`], with the offsets at which it ends in the value and in the delta.
struct PlacedStep<'d> {
    literal: &'d [u8],
    range: Range<usize>,
    end: usize,
    encoded_end: usize,
}

fn placed_steps(delta: &[u8]) -> Option<Vec<PlacedStep<'_>>> {
    let mut steps = Vec::with_capacity(delta.len() / WORD_BYTES);
    let mut end = 0_usize;
    for_each_step(delta, |(literal, range), rest| {
        end = end.checked_add(literal.len())?.checked_add(range.len())?;
        let encoded_end = delta.len() - rest.len();
        steps.push(PlacedStep {
            literal,
            range,
            end,
            encoded_end,
        });
        Some(())
    })?;
    Some(steps)
}

/// Joins two deltas. `first` turns a base into a former value, and `second` turns that value, from
/// its offset `former_start` on, into a new one. Returns the delta from the base to the new value.
/// Both deltas must be [valid](is_valid).
///
/// The time depends only on the lengths of the deltas.
pub(crate) fn compose(first: &[u8], former_start: usize, second: &[u8]) -> Option<Vec<u8>> {
    let steps = placed_steps(first)?;
    let most = first.len() + second.len();
    let mut out = Vec::with_capacity(most);
    let mut pending = Vec::with_capacity(most);
    let mut source_done = 0;
    for_each_step(second, |(literal, wanted), _| {
        pending.extend_from_slice(literal);
        let mut at = former_start.checked_add(wanted.start)?;
        let wanted_end = former_start.checked_add(wanted.end)?;
        let mut later = &steps[steps.partition_point(|step| step.end <= at)..];
        while at < wanted_end {
            let step = later.split_off_first()?;
            let PlacedStep {
                end,
                literal,
                range,
                ..
            } = step;
            let copy_start = end - range.len();
            if at < copy_start {
                let rest = &literal[literal.len() - (copy_start - at)..];
                let taken = rest.len().min(wanted_end - at);
                pending.extend_from_slice(&rest[..taken]);
                at += taken;
            }
            let length = wanted_end.min(*end) - at;
            if length > 0 {
                let source = range.start + at - copy_start;
                put_literal(&mut out, &pending);
                put_copy(
                    &mut out,
                    length,
                    source as i64 - (source_done + pending.len()) as i64,
                );
                pending.clear();
                source_done = source + length;
                at += length;
                // A step refers only to the one before it, so whole steps keep their bytes.
                let is_whole = |it: &&PlacedStep<'_>| it.end < wanted_end && !it.range.is_empty();
                let count = later.iter().take_while(is_whole).count();
                if let Some(last) = later.split_off(..count)?.last() {
                    out.extend_from_slice(&first[step.encoded_end..last.encoded_end]);
                    source_done = last.range.end;
                    at = last.end;
                }
            }
        }
        Some(())
    })?;
    put_literal(&mut out, &pending);
    Some(out)
}

#[inline(always)]
fn put_literal(out: &mut Vec<u8>, bytes: &[u8]) {
    varint::put(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

#[inline(always)]
fn put_copy(out: &mut Vec<u8>, length: usize, distance: i64) {
    varint::put(out, 2 * length as u64 + u64::from(distance != 0));
    if distance != 0 {
        varint::put(out, (distance << 1 ^ distance >> 63) as u64);
    }
}

#[inline(always)]
fn take_literal<'d>(delta: &mut &'d [u8]) -> Option<&'d [u8]> {
    let length = varint::take_usize(delta)?;
    varint::take_bytes(delta, length)
}

/// Reads a copy instruction from `delta`, and returns the range of the base to copy. That range
/// begins at `unmoved`, plus the instruction's distance if it has one.
#[inline(always)]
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
pub(crate) fn apply(base: &[u8], delta: &[u8], length: usize, out: &mut Vec<u8>) -> Option<()> {
    out.reserve(length);
    let mut left = length;
    for_each_step(delta, |(literal, range), _| {
        let copy = base.get(range)?;
        left = left.checked_sub(literal.len() + copy.len())?;
        out.extend_from_slice(literal);
        out.extend_from_slice(copy);
        Some(())
    })?;
    (left == 0).then_some(())
}

/// Returns the value's first bytes, which `delta` holds as its first literal. Needs no base, and
/// accepts a truncated delta.
pub(crate) fn head(mut delta: &[u8]) -> Option<&[u8]> {
    let length = varint::take_usize(&mut delta)?;
    Some(&delta[..length.min(delta.len())])
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn diff(base: &[u8], value: &[u8], head: usize) -> Vec<u8> {
        super::diff(base, value, head, usize::MAX).unwrap()
    }

    #[test]
    fn a_delta_with_a_changed_and_a_moved_field_has_its_golden_bytes() {
        let base = b"name: frontend-1, phase: Pending, image: example/frontend";
        let value = b"name: frontend-2, phase: Ready, image: example/frontend";
        let expected = b"\x04name\x16\x012\x12\x05Ready\x33\x04\x00";
        assert_eq!(diff(base, value, 4), expected);
        assert_eq!(head(expected), Some(&b"name"[..]));
        assert_eq!(head(&expected[..3]), Some(&b"na"[..]));
        assert_eq!(super::diff(base, value, 4, expected.len() - 1), None);
    }

    /// The offset of an edit, the number of bytes that it removes, and the bytes that it adds.
    type Edit = (usize, usize, Vec<u8>);

    fn edits() -> impl Strategy<Value = Vec<Edit>> {
        vec((0..3000_usize, 0..50_usize, vec(any::<u8>(), 0..20)), 0..5)
    }

    fn edited(former: &[u8], edits: &[Edit]) -> Vec<u8> {
        let mut value = former.to_vec();
        for (at, removed, added) in edits {
            let at = value.len().min(*at);
            value.splice(at..value.len().min(at + removed), added.iter().copied());
        }
        value
    }

    fn applied(base: &[u8], delta: &[u8], length: usize) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        apply(base, delta, length, &mut out).map(|()| out)
    }

    proptest! {
        #[test]
        fn an_edited_value_round_trips_through_a_short_delta(
            base in vec(any::<u8>(), 0..3000),
            edits in edits(),
            head in 0..50_usize,
        ) {
            let value = edited(&base, &edits);
            let delta = diff(&base, &value, head);
            prop_assert!(delta.len() <= head + 100 * (edits.len() + 1));
            prop_assert!(super::head(&delta).unwrap().len() >= head.min(value.len()));
            prop_assert_eq!(applied(&base, &delta, value.len()), Some(value));
        }

        #[test]
        fn composed_deltas_stay_short_and_give_each_version_from_the_first_base(
            base in vec(any::<u8>(), 100..3000),
            versions in vec((edits(), 0..3000_usize), 1..6),
            start in 0..60_usize,
            head in 0..50_usize,
        ) {
            let mut former = base[start..].to_vec();
            let mut former_start = start / 2;
            let mut delta = of_range(start - former_start..base.len());
            for (edits, turn) in versions {
                let mut value = edited(&former, &edits);
                let turn = turn % (value.len() + 1);
                value.rotate_left(turn);
                let second = diff(&former, &value, head);
                prop_assert!(is_valid(&second, former.len(), value.len()));
                let most = head + 2 * (delta.len() + second.len()) + 20;
                delta = compose(&delta, former_start, &second).unwrap();
                prop_assert!(delta.len() <= most);
                prop_assert!(super::head(&delta).unwrap().len() >= head.min(value.len()));
                prop_assert_eq!(applied(&base, &delta, value.len()), Some(value.clone()));
                former = value;
                former_start = 0;
            }
        }

        #[test]
        fn an_arbitrary_delta_never_decodes_to_more_than_the_declared_length(
            delta in vec(prop_oneof![0..8_u8, any::<u8>()], 0..40),
            length in 0..100_usize,
        ) {
            let mut out = Vec::new();
            let is_valid = apply(&[7; 50], &delta, length, &mut out).is_some();
            prop_assert_eq!(is_valid, super::is_valid(&delta, 50, length));
            prop_assert!(out.len() <= length);
            prop_assert!(!is_valid || out.len() == length);
        }
    }
}
