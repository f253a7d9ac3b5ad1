//! The file format of the B+tree: the layout of each kind of page, and the types that address pages
//! and values. Nothing here reads or writes a file.

mod bitmap;
mod branch;
mod cells;
mod entry;
mod extent;
mod fault;
mod header;
mod leaf;
mod link;
mod meta;
mod numbers;
mod position;
mod search;
mod short_crc;
mod slotted;
mod state;
mod validate;

pub(super) use self::bitmap::{
    Bitmap, CHUNK_PAGES, CHUNK_WORDS, ChunkWords, WHOLE_GROUP, bits_of, has, is_in, set_used,
};
pub(super) use self::branch::{Child, Delta, minus, plus};
pub(super) use self::cells::Cells;
pub(super) use self::entry::{
    CHECKSUM_BYTES, CheckedPlace, LeafEntry, append_checksum, cell_checksum, checksum_of,
};
pub(super) use self::extent::{Extent, Freed};
pub(super) use self::fault::PageDamage;
pub(crate) use self::header::{BODY_BYTES, SLOT_BYTES};
pub(super) use self::header::{
    CRC_BYTES, TreePage, checked_bytes, checksum, run_head, run_pages, stored_checksum,
};
pub use self::header::{
    HEADER_BYTES, Kind, MAX_INLINE_ENTRY_BYTES, MAX_KEY_BYTES, MAX_VALUE_BYTES, PAGE_BYTES,
};
pub(super) use self::leaf::{
    COPIED_BYTES, COUNT_BYTES, Count, LongValue, MAX_REFERENCE_BYTES, MAX_SHORT_BYTES, OverflowRef,
    Place, Value, is_position_only, payload_len,
};
pub(super) use self::link::{MAX_DEPTH, PageLink, PathStep};
pub(super) use self::meta::{FoundMeta, Meta, SECTOR_BYTES};
pub(crate) use self::meta::{MAGIC, META_PAGES};
pub(super) use self::numbers::{PageNumber, StateNumber};
pub(super) use self::position::{
    MAX_SEGMENT_VALUE_BYTES, SEGMENT_BYTES, SEGMENT_CAPACITY, SEGMENT_PAGES, ValuePlace, extent_of,
};
pub(crate) use self::slotted::common_bytes;
pub(super) use self::slotted::{NewCell, common_prefix, joined};
pub(super) use self::state::{Root, StoreState};
pub use self::validate::decode;
pub(super) use self::validate::{validate, verify};
