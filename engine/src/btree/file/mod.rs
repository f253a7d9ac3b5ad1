//! The memory-mapped store file, and the versions of the store that readers and the writer see in
//! it.

mod cache_hints;
mod memory_lock;
mod misses;
mod old_entries;
mod other_page_size;
mod page_bits;
mod page_file;
mod published_states;
mod repairs;
mod residency;
mod values;
mod view;
mod zeroes;

pub(super) use self::cache_hints::{PAGE_LINES, SLOT_LINES, prefetch_cells};
pub(super) use self::memory_lock::MemoryLock;
pub(super) use self::other_page_size::check_page_size;
pub(super) use self::page_file::{
    BatchToken, Claim, FileCut, LENGTH_UNIT_PAGES, PageFile, damaged, disk_error,
};
pub(super) use self::published_states::{Pin, PublishedStates};
pub(super) use self::view::StateView;
