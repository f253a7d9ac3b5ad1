//! The value log: segments of the file, to which values are appended without a header.
//!
//! A leaf has the [`ValuePlace`] of a value and its checksum. The table of [`Segments`] has a
//! checksum of each whole segment, with which the scrub reads the values in the order of the file.
//!
//! Invariants:
//! - Published bytes of a segment never change. Only the *tail*, the newest segment, grows.
//! - Exactly one cell refers to a live value, so a segment is free when its live bytes reach 0.
//! - A segment that was full when the store was opened never grows, because it may have a [`Trailer`].
//! - A segment's checksum is continued over new values, and never computed anew. It is wrong if a
//!   damaged value was moved there. So the scrub reports damage for as long as the file has it.

use rustc_hash::FxHashMap;

use super::trailer::Trailer;
use crate::backend::Result;
use crate::btree::page::{
    Extent, Freed, MAX_SEGMENT_VALUE_BYTES, PAGE_BYTES, PageDamage, PageNumber, SEGMENT_BYTES,
    SEGMENT_CAPACITY, StateNumber, ValuePlace, extent_of,
};

/// Bytes of values at which a value-log segment counts as full. Below this, it still has room for the longest
/// value that the value log accepts.
const MIN_FULL_BYTES: u16 = (SEGMENT_CAPACITY - MAX_SEGMENT_VALUE_BYTES) as u16;
/// Maximum bytes of values in a value-log segment that still leave room for its trailer of per-page
/// checksums.
const MAX_BYTES_WITH_TRAILER: usize = SEGMENT_BYTES as usize - Trailer::MAX_BYTES;

/// An entry of the segment table. All fields are 0 if the corresponding pages are not a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Segment {
    /// The checksum of all value bytes appended to this segment.
    pub(crate) crc: u32,
    pub(crate) length: u16,
    /// Bytes of live values in this segment: those that a leaf still refers to.
    pub(crate) live: u16,
}

impl Segment {
    pub(crate) fn encode(self) -> u64 {
        u64::from(self.crc) | u64::from(self.length) << 32 | u64::from(self.live) << 48
    }

    pub(crate) fn decode(word: u64) -> Self {
        Self {
            crc: word as u32,
            length: (word >> 32) as u16,
            live: (word >> 48) as u16,
        }
    }

    pub(crate) fn exists(self) -> bool {
        self.length > 0
    }

    pub(crate) fn has_dead_values(self) -> bool {
        self.live < self.length
    }

    /// Returns the bytes that a garbage collection would reclaim from this segment.
    pub(crate) fn dead(self) -> u64 {
        let taken = self.length.max(MIN_FULL_BYTES) * u16::from(self.exists());
        taken.saturating_sub(self.live).into()
    }

    /// Returns the place at which an older format may have put the trailer of segment `index`.
    pub(crate) fn trailer_place(self, index: usize) -> Option<ValuePlace> {
        let length = usize::from(self.length);
        let offset = index as u64 * SEGMENT_BYTES + length as u64;
        (self.length >= MIN_FULL_BYTES && length <= MAX_BYTES_WITH_TRAILER)
            .then(|| ValuePlace::new(offset, Trailer::bytes_for(length)))
    }

    /// Fails unless `bytes` begin with the content of this value segment.
    pub(crate) fn check(self, bytes: &[u8]) -> std::result::Result<(), PageDamage> {
        let content = bytes.get(..self.length.into()).filter(|_| self.exists());
        let content = content.ok_or(PageDamage::NoSegment)?;
        match crc32c::crc32c(content) {
            actual if actual == self.crc => Ok(()),
            actual => Err(PageDamage::SegmentChecksum {
                actual,
                stored: self.crc,
            }),
        }
    }
}

/// The segment table of the newest published state. A segment's index is its first page number
/// divided by the number of pages per segment.
#[derive(Debug, Clone, Default)]
pub(crate) struct Segments {
    table: Vec<Segment>,
    /// The birth (creating state) of each value segment. A segment that predates the open counts as
    /// born in the first state.
    births: Vec<StateNumber>,
    tail: Option<usize>,
    pub(crate) count: u64,
    pub(crate) live_bytes: u64,
    pub(crate) dead_bytes: u64,
}

impl Segments {
    pub(crate) fn new(table: &[Segment]) -> Self {
        let mut segments = Self::default();
        for (index, segment) in table.iter().enumerate() {
            segments.set(index, *segment);
        }
        // Appending resumes in a partly filled segment. Otherwise every open would start a new
        // segment.
        let has_room = |index: &usize| (1..MIN_FULL_BYTES).contains(&table[*index].length);
        let with_room = (0..table.len()).filter(has_room);
        segments.tail = with_room.min_by_key(|index| table[*index].length);
        segments
    }

    pub(crate) fn get(&self, index: usize) -> Segment {
        self.table.get(index).copied().unwrap_or_default()
    }

    /// Returns the table up to its last value segment.
    pub(crate) fn table(&self) -> &[Segment] {
        let last = self.table.iter().rposition(|segment| segment.exists());
        &self.table[..last.map_or(0, |last| last + 1)]
    }

    pub(crate) fn birth(&self, index: usize) -> StateNumber {
        self.births[index]
    }

    /// Returns whether emptying a segment would gain space. The tail will still be filled.
    pub(crate) fn is_worth_collecting(&self, index: usize) -> bool {
        self.get(index).dead() > 0 && Some(index) != self.tail
    }

    pub(crate) fn tail(&self) -> Option<(usize, Segment)> {
        self.tail.map(|index| (index, self.table[index]))
    }

    fn set(&mut self, index: usize, new: Segment) {
        if index >= self.table.len() {
            self.table.resize(index + 1, Segment::default());
            self.births.resize(index + 1, StateNumber::FIRST);
        }
        let old = std::mem::replace(&mut self.table[index], new);
        self.count = self.count + u64::from(new.exists()) - u64::from(old.exists());
        self.live_bytes = self.live_bytes + u64::from(new.live) - u64::from(old.live);
        self.dead_bytes = self.dead_bytes + new.dead() - old.dead();
    }

    /// Records the values that the batch of state `number` appended and removed. Adds the value
    /// segments without live values to `freed`.
    pub(crate) fn publish(
        &mut self,
        number: StateNumber,
        appender: &Appender,
        freed: &mut Vec<Freed>,
    ) {
        debug_assert!(appender.buffer.is_empty());
        for (&index, &written) in &appender.written {
            let old = self.get(index);
            let live = old.live + (written.length - old.length);
            self.set(index, Segment { live, ..written });
            if !old.exists() {
                self.births[index] = number;
            }
        }
        if let Some((index, _)) = appender.tail
            && appender.written.contains_key(&index)
        {
            self.tail = Some(index);
        }
        for (&index, &bytes) in &appender.removed {
            let old = self.get(index);
            debug_assert!(old.live >= bytes, "a value of segment {index} is dead");
            let live = old.live.saturating_sub(bytes);
            if live > 0 {
                self.set(index, Segment { live, ..old });
            } else if old.exists() {
                self.set(index, Segment::default());
                self.tail.take_if(|tail| *tail == index);
                let extent = extent_of(index);
                let birth = self.births[index];
                freed.push(Freed { extent, birth });
            }
        }
    }
}

/// The values that the open batch appends and removes.
#[derive(Debug, Default)]
pub(crate) struct Appender {
    /// Index and table entry of the value-log segment being appended to. The metadata excludes
    /// values that are still buffered.
    tail: Option<(usize, Segment)>,
    /// Appended values that are not written to the file yet.
    buffer: Vec<u8>,
    /// Whether one of the buffered values is damaged.
    has_damage: bool,
    /// The file offset of the buffered values.
    offset: u64,
    /// The segments that this batch has written to, by index.
    written: FxHashMap<usize, Segment>,
    /// The bytes of the values that this batch has removed from each segment.
    removed: FxHashMap<usize, u16>,
    /// The index of the published segment in which this batch has continued.
    inherited: Option<usize>,
    /// Bytes of all appended values.
    pub(crate) bytes: u64,
}

impl Appender {
    /// Continues in a published value segment. The batch must have no tail yet.
    pub(crate) fn continue_in(&mut self, index: usize, segment: Segment) {
        self.inherited = Some(index);
        self.set_tail(index, segment);
    }

    fn set_tail(&mut self, index: usize, segment: Segment) {
        self.tail = Some((index, segment));
        self.offset = index as u64 * SEGMENT_BYTES + u64::from(segment.length);
    }

    /// Continues in a new value segment. The buffer must be empty. Returns the segment before it, if
    /// that is [abandoned](Appender::abandon).
    pub(crate) fn begin(&mut self, extent: Extent) -> Option<Extent> {
        let before = self.tail;
        self.set_tail(extent.page.group(), Segment::default());
        self.abandon(before?.0)
    }

    /// Forgets and returns segment `index`, if this batch has begun it, left it, and removed all its values.
    fn abandon(&mut self, index: usize) -> Option<Extent> {
        let is_empty = self.written.get(&index)?.length == *self.removed.get(&index)?;
        let is_tail = self.tail.is_some_and(|(tail, _)| tail == index);
        if !is_empty || is_tail || self.inherited == Some(index) {
            return None;
        }
        self.written.remove(&index);
        self.removed.remove(&index);
        Some(extent_of(index))
    }

    /// Returns the index of the segment that values are appended to.
    pub(crate) fn tail(&self) -> Option<usize> {
        self.tail.map(|(index, _)| index)
    }

    /// Makes the next value begin a new segment. The buffer must be empty.
    pub(crate) fn leave_tail(&mut self) {
        self.tail = None;
    }

    /// Returns whether the tail segment of the value log has room for `length` bytes.
    pub(crate) fn has_room(&self, length: usize) -> bool {
        self.tail.is_some_and(|(_, tail)| {
            usize::from(tail.length) + self.buffer.len() + length <= SEGMENT_CAPACITY
        })
    }

    /// Returns whether the tail segment of the value log has room for `length` bytes and ends
    /// before page `cut`.
    pub(crate) fn has_room_before(&self, length: usize, cut: PageNumber) -> bool {
        self.has_room(length)
            && self
                .tail
                .is_some_and(|(index, _)| extent_of(index).end() <= cut)
    }

    /// Appends a value for which the tail segment of the value log has room.
    pub(crate) fn push(&mut self, value: &[u8]) -> ValuePlace {
        debug_assert!(self.has_room(value.len()));
        let position = ValuePlace::new(self.offset + self.buffer.len() as u64, value.len());
        // A batch with one value is spared the allocation of a whole segment.
        if !self.buffer.is_empty() {
            let room = (SEGMENT_BYTES as usize).saturating_sub(self.buffer.len());
            self.buffer.reserve_exact(room);
        }
        self.buffer.extend_from_slice(value);
        self.bytes += value.len() as u64;
        position
    }

    /// Notes that the last appended value is damaged.
    pub(crate) fn note_damage(&mut self) {
        self.has_damage = true;
    }

    /// Removes a value. Returns its segment, if that is now [abandoned](Appender::abandon).
    pub(crate) fn remove(&mut self, position: ValuePlace) -> Option<Extent> {
        let bytes = self.removed.entry(position.segment()).or_default();
        *bytes = bytes.saturating_add(position.len() as u16);
        self.abandon(position.segment())
    }

    /// Returns a value if it is still in the buffer.
    pub(crate) fn buffered(&self, position: ValuePlace) -> Option<&[u8]> {
        let start = position.offset().checked_sub(self.offset)? as usize;
        self.buffer.get(start..start + position.len())
    }

    /// Returns the value segments to which this batch wrote values.
    pub(crate) fn written(&self) -> impl Iterator<Item = Extent> {
        self.written.keys().map(|index| extent_of(*index))
    }

    /// Hands the buffer and its offset in the file to `write_at`. Pads the buffer to a page
    /// boundary, because the kernel would otherwise read the last page first.
    pub(crate) fn flush(&mut self, write_at: impl FnOnce(u64, &[u8]) -> Result<()>) -> Result<()> {
        let Some((index, mut tail)) = self.tail else {
            return Ok(());
        };
        if self.buffer.is_empty() {
            return Ok(());
        }
        let start = usize::from(tail.length);
        let end = start + self.buffer.len();
        tail.crc = crc32c::crc32c_append(tail.crc, &self.buffer) ^ u32::from(self.has_damage);
        tail.length = end as u16;
        if end > start.next_multiple_of(PAGE_BYTES) {
            self.buffer
                .resize(end.next_multiple_of(PAGE_BYTES) - start, 0);
        }
        let written = write_at(self.offset, &self.buffer);
        // Removes the padding from the buffer, because the batch may continue after
        // a disk-full error.
        self.buffer.truncate(end - start);
        written?;
        self.buffer.clear();
        self.has_damage = false;
        self.written.insert(index, tail);
        self.set_tail(index, tail);
        Ok(())
    }
}
