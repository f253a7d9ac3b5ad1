//! The payload of a leaf's cell: a value, or a reference to one.
//!
//! | value | lies in | payload |
//! |---|---|---|
//! | up to 64 bytes | the leaf | the value |
//! | below 1 KiB | a segment | its [`ValuePlace`], which an update replaces in place |
//! | up to 16 KiB | a segment | its position, and its beginning |
//! | longer | a run of pages | the run's first page (8 bytes), birth (8) and bytes (4), and its beginning |
//!
//! A value over 64 bytes lies in the leaf if format version 2 put it there, or if the disk was too
//! full for a segment.
//!
//! A *beginning* has three parts: the count of the value's leading bytes that are stored only in
//! the leaf (2 bytes), those bytes, and a copy of the first bytes in the segment or run. So a long
//! value need not be read to see how it begins. And another entry can take over a value and prepend
//! bytes to it, without rewriting its segment or run.
//!
//! A value with a [`Header`](crate::backend::Header) has that header as its beginning, whatever its
//! length. If the header names a plain length, the payload starts with a [`Count`].
//!
//! A beginning is followed by the checksum of the bytes in the segment or run. Each payload ends with
//! the checksum of its cell (`entry.rs`). Format versions 2 to 4 wrote neither.

use std::ops::Range;

use super::entry::{CHECKSUM_BYTES, CheckedPlace, LeafEntry, checksum_of};
use super::extent::Extent;
use super::fault::PageDamage;
use super::header::{Kind, MAX_INLINE_ENTRY_BYTES, MAX_KEY_BYTES, TreePage, run_pages};
use super::numbers::{PageNumber, StateNumber};
use super::position::{MAX_SEGMENT_VALUE_BYTES, ValuePlace};
use super::slotted::Shape;
use crate::backend::Sums;

/// Maximum length in bytes of a value that an ordinary put stores inline in its leaf.
pub(crate) const MAX_SHORT_BYTES: usize = 64;
/// Minimum length in bytes of an out-of-line value whose first [`COPIED_BYTES`] bytes are also copied into
/// its leaf.
const LONG_BYTES: usize = 1024;
pub(crate) const COPIED_BYTES: usize = 64;
pub(crate) const POSITION_BYTES: usize = 8;
pub(crate) const COUNT_BYTES: usize = 8;
/// Size in bytes of a leaf's reference to an overflow run.
const RUN_BYTES: usize = 20;
/// Bytes that the payload of a [`LongValue`] has beside its place and its beginning.
const FRAME_BYTES: usize = 2 + 2 * CHECKSUM_BYTES;
/// Maximum bytes of the payload of a [`LongValue`], without its count and its beginning.
pub(crate) const MAX_REFERENCE_BYTES: usize = RUN_BYTES + FRAME_BYTES;

const _: () = assert!(MAX_KEY_BYTES + MAX_REFERENCE_BYTES + COPIED_BYTES <= MAX_INLINE_ENTRY_BYTES);

/// The length with which a value counts in the sums. It is encoded like the position of an empty
/// value: the length in the low 32 bits, and then a bit for `is_inline`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Count {
    pub(crate) length: u32,
    /// Whether the value itself follows, instead of a reference to it.
    pub(crate) is_inline: bool,
}

impl Count {
    pub(crate) fn encode(self) -> [u8; COUNT_BYTES] {
        let fields = u64::from(self.is_inline) << u32::BITS | u64::from(self.length);
        (ValuePlace::MARK | fields).to_le_bytes()
    }

    /// Splits a payload that is marked as a reference into its count, if it has one, and the rest.
    #[inline]
    pub(crate) fn split(payload: &[u8]) -> (Option<Self>, &[u8]) {
        let Some((word, rest @ [_, ..])) = payload.split_first_chunk() else {
            return (None, payload);
        };
        let fields = u64::from_le_bytes(*word) ^ ValuePlace::MARK;
        if fields >> u32::BITS > 1 {
            return (None, payload);
        }
        let count = Self {
            length: fields as u32,
            is_inline: fields >> u32::BITS == 1,
        };
        (Some(count), rest)
    }
}

/// A reference to an overflow run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OverflowRef {
    pub(crate) page: PageNumber,
    pub(crate) birth: StateNumber,
    /// Number of value bytes in the overflow pages.
    pub(crate) length: u32,
}

/// The location of value bytes that are stored outside the leaf.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Place {
    Segment(ValuePlace),
    Run(OverflowRef),
}

/// A value that is stored outside its leaf. The leaf may hold its first bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LongValue<'p> {
    pub(crate) place: Place,
    /// Number of leading bytes of the value that are stored only in the leaf, ahead of its out-of-line
    /// bytes.
    before: u16,
    /// The value's prefix in the leaf: the bytes stored only there, then a copy of the first out-of-line
    /// bytes.
    pub(crate) beginning: &'p [u8],
    /// The checksum of the bytes at `place`, unless an older format wrote the cell.
    pub(crate) checksum: Option<u32>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Value<'p> {
    Inline(&'p [u8]),
    Separated(ValuePlace),
    Long(LongValue<'p>),
}

/// Returns whether the payload of a new value is only its value-log position.
pub(crate) fn is_position_only(value: &[u8]) -> bool {
    (MAX_SHORT_BYTES + 1..LONG_BYTES).contains(&value.len())
}

/// Returns the length of the payload of a new value.
pub(crate) fn payload_len(value: &[u8]) -> usize {
    match value.len() {
        ..=MAX_SHORT_BYTES => value.len() + CHECKSUM_BYTES,
        _ if is_position_only(value) => POSITION_BYTES + CHECKSUM_BYTES,
        LONG_BYTES..=MAX_SEGMENT_VALUE_BYTES => POSITION_BYTES + FRAME_BYTES + COPIED_BYTES,
        _ => MAX_REFERENCE_BYTES + COPIED_BYTES,
    }
}

impl OverflowRef {
    /// Returns how many pages the overflow run takes.
    pub(crate) fn pages(self) -> u64 {
        run_pages(self.length as usize)
    }

    /// Fails if `page` is not the first page of this run.
    pub(crate) fn check_start(self, page: &TreePage) -> Result<(), PageDamage> {
        let is_it = page.kind() == Some(Kind::Overflow)
            && page.number() == self.page
            && page.birth() == self.birth
            && page.run_length() == self.length as usize;
        if is_it {
            Ok(())
        } else {
            Err(PageDamage::WrongRun {
                length: self.length,
                birth: self.birth,
            })
        }
    }
}

impl Place {
    pub(crate) fn len(self) -> usize {
        match self {
            Self::Segment(position) => position.value_len(),
            Self::Run(run) => run.length as usize,
        }
    }

    /// Returns the pages that hold the bytes.
    pub(crate) fn pages(self) -> Extent {
        match self {
            Self::Segment(position) => position.pages(),
            Self::Run(run) => Extent {
                page: run.page,
                pages: run.pages(),
            },
        }
    }

    fn encoded_len(self) -> usize {
        match self {
            Self::Segment(_) => POSITION_BYTES,
            Self::Run(_) => RUN_BYTES,
        }
    }

    /// Encodes this location at the start of `payload`, and returns the rest of `payload`.
    pub(crate) fn encode(self, payload: &mut [u8]) -> &mut [u8] {
        let (own, rest) = payload.split_at_mut(self.encoded_len());
        match self {
            Self::Segment(position) => own.copy_from_slice(&position.0.to_le_bytes()),
            Self::Run(run) => {
                own[..8].copy_from_slice(&run.page.0.to_le_bytes());
                own[8..16].copy_from_slice(&run.birth.0.to_le_bytes());
                own[16..].copy_from_slice(&run.length.to_le_bytes());
            }
        }
        rest
    }
}

impl<'p> LongValue<'p> {
    /// Describes a value that is stored entirely at `place`.
    pub(crate) fn new(place: Place, copied: &'p [u8], checksum: Option<u32>) -> Self {
        Self {
            place,
            before: 0,
            beginning: copied,
            checksum,
        }
    }

    /// Returns the length of this value's payload if `head` is prepended to the value, without the
    /// checksum of the cell.
    pub(crate) fn encoded_len(&self, head: &[u8]) -> usize {
        let checksum = self.checksum.map_or(0, |_| CHECKSUM_BYTES);
        self.place.encoded_len() + 2 + head.len() + self.beginning.len() + checksum
    }

    /// Encodes this value, with `head` prepended, into `payload`, whose length must be
    /// `encoded_len`.
    pub(crate) fn encode(&self, head: &[u8], payload: &mut [u8]) {
        let (before, rest) = self.place.encode(payload).split_at_mut(2);
        before.copy_from_slice(&(self.before + head.len() as u16).to_le_bytes());
        rest[..head.len()].copy_from_slice(head);
        let (beginning, end) = rest[head.len()..].split_at_mut(self.beginning.len());
        beginning.copy_from_slice(self.beginning);
        if let Some(checksum) = self.checksum {
            end.copy_from_slice(&checksum.to_le_bytes());
        }
    }

    /// Appends this value's payload, with `head` prepended to the value.
    pub(crate) fn append_to(&self, head: &[u8], payload: &mut Vec<u8>) {
        let start = payload.len();
        payload.resize(start + self.encoded_len(head), 0);
        self.encode(head, &mut payload[start..]);
    }

    /// Returns `None` if the payload is too short, or its lengths contradict each other.
    #[inline]
    pub(crate) fn decode(mut payload: &'p [u8], has_checksum: bool) -> Option<Self> {
        let mut checksum = None;
        if has_checksum {
            let (rest, last) = payload.split_last_chunk()?;
            checksum = Some(u32::from_le_bytes(*last));
            payload = rest;
        }
        let (first, mut rest) = payload.split_first_chunk()?;
        let page = u64::from_le_bytes(*first);
        let place = if ValuePlace(page).is_valid() {
            Place::Segment(ValuePlace(page))
        } else {
            let (birth, after) = rest
                .split_first_chunk()
                .filter(|_| page < ValuePlace::MARK)?;
            let (length, after) = after.split_first_chunk()?;
            rest = after;
            let birth = StateNumber(u64::from_le_bytes(*birth));
            let length = u32::from_le_bytes(*length);
            Place::Run(OverflowRef {
                page: PageNumber(page),
                birth,
                length,
            })
        };
        let (before, beginning) = rest.split_first_chunk()?;
        let before = u16::from_le_bytes(*before);
        let copied = beginning.len().checked_sub(before.into())?;
        (copied <= place.len()).then_some(Self {
            place,
            before,
            beginning,
            checksum,
        })
    }

    /// Returns the length of the whole value.
    pub(crate) fn len(&self) -> usize {
        usize::from(self.before) + self.place.len()
    }

    /// Returns the leading bytes of the value, which precede its out-of-line bytes.
    pub(crate) fn before(&self) -> &'p [u8] {
        &self.beginning[..usize::from(self.before)]
    }

    /// Returns the leaf's copy of the first out-of-line bytes.
    pub(crate) fn copied(&self) -> &'p [u8] {
        &self.beginning[usize::from(self.before)..]
    }
}

impl<'p> Value<'p> {
    pub(crate) fn len(&self) -> usize {
        match self {
            Value::Inline(bytes) => bytes.len(),
            Value::Separated(position) => position.value_len(),
            Value::Long(long) => long.len(),
        }
    }

    pub(crate) fn inline(self) -> Option<&'p [u8]> {
        match self {
            Value::Inline(bytes) => Some(bytes),
            _ => None,
        }
    }

    /// Returns a description of the out-of-line value, or `None` if the value is stored in the
    /// leaf. Only [`LeafEntry::outside`] has the checksum of a [`Value::Separated`].
    #[inline]
    pub(crate) fn outside(self) -> Option<LongValue<'p>> {
        match self {
            Value::Inline(_) => None,
            Value::Separated(position) => Some(LongValue::new(Place::Segment(position), &[], None)),
            Value::Long(long) => Some(long),
        }
    }

    #[inline]
    pub(crate) fn place(self) -> Option<Place> {
        self.outside().map(|long| long.place)
    }
}

/// Accessors that read a leaf as it is now. If the leaf may have been updated in place since a
/// state was published, readers of that state use
/// `StateView::entry`.
impl TreePage {
    /// Returns the entry in a slot. If damage has made its cell unreadable since the page was
    /// validated, it is an empty value that contradicts its checksum.
    #[inline(always)]
    pub(crate) fn entry(&self, slot: usize) -> LeafEntry<'_> {
        self.decode_entry(slot).unwrap_or(LeafEntry {
            leaf: self,
            slot,
            value: Value::Inline(&[]),
            content: &[],
            overflow: false,
            checksum: Some(1),
        })
    }

    #[inline(always)]
    fn decode_entry(&self, slot: usize) -> Option<LeafEntry<'_>> {
        let shape = self.shape(slot)?;
        let checksum = || u32::from_le_bytes(self.load_from_cell(shape.content.end));
        let checksum = shape.has_checksum.then(checksum);
        let (value, content) = self.decode_value(&shape)?;
        Some(LeafEntry {
            leaf: self,
            slot,
            value,
            content,
            overflow: shape.overflow,
            checksum,
        })
    }

    /// Returns a value, and its payload unless that is a position.
    #[inline(always)]
    fn decode_value(&self, shape: &Shape) -> Option<(Value<'_>, &[u8])> {
        if shape.overflow && shape.content.len() == POSITION_BYTES {
            let position = u64::from_le_bytes(self.load_from_cell(shape.content.start));
            return Some((Value::Separated(ValuePlace(position)), &[]));
        }
        let content = self.span(shape.content.clone());
        if !shape.overflow {
            return Some((Value::Inline(content), content));
        }
        let value = match Count::split(content) {
            (Some(count), value) if count.is_inline => Value::Inline(value),
            (_, rest) => Value::Long(LongValue::decode(rest, shape.has_checksum)?),
        };
        Some((value, content))
    }

    /// Reads bytes that an update may replace in place. It cannot once the page has its checksum, and
    /// then one load is enough.
    #[inline(always)]
    fn load_from_cell<const N: usize>(&self, at: usize) -> [u8; N] {
        if self.stored_checksum() == 0 {
            return self.load(at);
        }
        let mut bytes = [0; N];
        bytes.copy_from_slice(self.span(at..at + N));
        bytes
    }

    /// Returns the value of [`TreePage::entry`].
    #[inline(always)]
    pub(crate) fn value(&self, index: usize) -> Value<'_> {
        let value = self.shape(index).and_then(|it| self.decode_value(&it));
        value.map_or(Value::Inline(&[]), |(value, _)| value)
    }

    /// Returns the length with which a value counts in the sums, if its cell names one.
    #[inline]
    pub(crate) fn counted_length(&self, index: usize) -> Option<usize> {
        let Shape {
            content, overflow, ..
        } = self.shape(index)?;
        // The payload of a position may change while it is read.
        if !overflow || content.len() == POSITION_BYTES {
            return None;
        }
        let (count, _) = Count::split(self.span(content));
        Some(count?.length as usize)
    }

    /// Returns by how many bytes the sums of a range of a leaf's entries exceed the stored bytes.
    pub(crate) fn saved_bytes(&self, range: Range<usize>) -> i64 {
        let saved =
            |index| Some(self.counted_length(index)? as i64 - self.value(index).len() as i64);
        range.filter_map(saved).sum()
    }

    /// Replaces the place of a value that lies outside the leaf by one of the same kind. A damaged
    /// cell stays damaged.
    pub(crate) fn set_place(&mut self, index: usize, place: Place) {
        let covers_place = self.has_checksum(index) && matches!(self.value(index), Value::Long(_));
        let old = covers_place.then(|| checksum_of(self.content(index)));
        let start = self.counted_length(index).map_or(0, |_| COUNT_BYTES);
        place.encode(&mut self.payload_mut(index)[start..]);
        if let Some(old) = old
            && let Some((content, checksum)) = self.payload_mut(index).split_last_chunk_mut()
        {
            *checksum = (u32::from_le_bytes(*checksum) ^ old ^ checksum_of(content)).to_le_bytes();
        }
    }

    /// Replaces the position and the checksum of a cell that has these and nothing else.
    pub(crate) fn set_position(&self, index: usize, new: CheckedPlace) {
        let start = self.payload_range(index).start;
        self.store(start, new.place.0.to_le_bytes());
        self.store(start + POSITION_BYTES, new.checksum.to_le_bytes());
    }

    /// Returns the entry and byte counts over a range of a leaf's entries, using `value` to look up
    /// each value.
    pub(crate) fn sums_of<'p>(
        &self,
        range: Range<usize>,
        value: impl Fn(usize) -> Value<'p>,
    ) -> Sums {
        let bytes = |index| {
            let length = self.counted_length(index);
            let length = length.unwrap_or_else(|| value(index).len());
            (self.prefix_len() + self.suffix_len(index) + length) as u64
        };
        Sums {
            entries: range.len() as u64,
            bytes: range.map(bytes).sum(),
        }
    }

    pub(crate) fn leaf_sums(&self, range: Range<usize>) -> Sums {
        self.sums_of(range, |index| self.value(index))
    }

    /// Returns the slots of a leaf whose values lie outside it.
    pub(crate) fn long_values(&self) -> impl Iterator<Item = (usize, LongValue<'_>)> {
        // The flag avoids scanning the cells of a leaf that has no out-of-line values.
        let count = if self.has_overflow() { self.count() } else { 0 };
        (0..count).filter_map(|index| Some((index, self.value(index).outside()?)))
    }
}
