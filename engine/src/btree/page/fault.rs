//! The kinds of page corruption. Each message continues a sentence that names the page.

use super::header::Kind;
use super::numbers::{PageNumber, StateNumber};

/// Why a page from the file cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PageDamage {
    #[error("has {length} bytes only")]
    Short { length: usize },
    #[error("starts a run of {length} bytes, {found} are there")]
    ShortRun { length: usize, found: usize },
    #[error("checksum is {actual:08x}, the page says {stored:08x}")]
    Checksum { actual: u32, stored: u32 },
    #[error("has the number of page {found}")]
    WrongNumber { found: PageNumber },
    #[error("is referred to, but does not exist in the file")]
    Missing,
    #[error("has kind {kind:?}, which is wrong here")]
    WrongKind { kind: Option<Kind> },
    #[error("starts a run that ends beyond the file")]
    RunBeyondFile,
    #[error("does not start a run of {length} bytes from state {birth}")]
    WrongRun { length: u32, birth: StateNumber },
    #[error("is referred to as a segment of values, but is none")]
    NoSegment,
    #[error(
        "starts a segment of values whose checksum is {actual:08x}, the table says {stored:08x}"
    )]
    SegmentChecksum { actual: u32, stored: u32 },
    #[error("has a wrong checksum: it has changed since it was first read")]
    Changed,
    #[error("has an entry with a wrong checksum in slot {slot}")]
    Entry { slot: usize },
    #[error("leads to a value with a wrong checksum: {length} bytes at offset {offset}")]
    Value { offset: u64, length: usize },
    #[error(transparent)]
    Layout(#[from] LayoutFault),
}

/// Why the fields and cells of a page are inconsistent.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LayoutFault {
    #[error("has level {level}")]
    Level { level: u8 },
    #[error("has unknown kind {kind}")]
    UnknownKind { kind: u8 },
    #[error("has {count} slots, heap at {heap}, prefix of {prefix_len}")]
    Header {
        count: usize,
        heap: usize,
        prefix_len: usize,
    },
    #[error("is a branch without children")]
    Empty,
    #[error("has slot {index} pointing outside, at {offset}")]
    SlotOutside { index: usize, offset: usize },
    #[error("has slot {index} reaching outside, {cell} bytes at {offset}")]
    CellOutside {
        index: usize,
        cell: usize,
        offset: usize,
    },
    #[error("has a key of {length} bytes")]
    LongKey { length: usize },
    #[error("has a key head at slot {index} that is not its key's")]
    KeyHead { index: usize },
    #[error("has a malformed child {index}")]
    Child { index: usize },
    #[error("has a malformed reference at slot {index}")]
    Reference { index: usize },
    #[error("lacks the checksum of slot {index}")]
    NoChecksum { index: usize },
    #[error("has keys out of order at slot {index}")]
    KeyOrder { index: usize },
    #[error("has {used} bytes of cells and {garbage} of garbage")]
    HeapSize { used: usize, garbage: usize },
}
