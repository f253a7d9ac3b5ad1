//! The two meta pages at the start of the file, which point to the roots of the trees.
//!
//! Each checkpoint writes one of the pages 0 and 1, and then the same state to the other. The valid
//! page with the higher sequence number is the current one. All fields lie in the first 512 bytes:
//! a sector, which disks write completely or not at all. Each checkpoint writes format
//! version 5. Version 4 lacks the checksums of entries, and version 3 also lacks counts. Version 2 is
//! version 3 without value segments. A file of version 2 may have a second such sector in the older page,
//! which is ignored.
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 8 | magic |
//! | 8 | 4 | format version |
//! | 12 | 4 | bytes of a page |
//! | 16 | 8 | sequence number; its parity says which of the two pages it is |
//! | 24 | 8 | number of the state |
//! | 32 | 16 | applied term, applied index |
//! | 48 | 8 | pages of the file |
//! | 56 | 8 | first page of the free-space directory, 0 for none |
//! | 64 | 192 | per tree: root page, entries, bytes |
//! | 256 | 8 | first page of the table of segments, 0 for none |
//! | 264 | 8 | the bytes by which the sums exceed the stored bytes |
//! | 488 | 8 | first page of the second copies, 0 for none |
//! | 496 | 1 | 1 if space has leaked, so that the next open must count it |
//! | 497 | 1 | 1 if a write to a damaged leaf was left out |
//! | 504 | 1 | 1 if the trees may have pages of older versions |
//! | 508 | 4 | crc32c of the bytes before |

use super::header::PAGE_BYTES;
use super::numbers::{PageNumber, StateNumber};
use super::state::StoreState;
use crate::backend::{Applied, MAX_TREES};

/// Number of meta pages at the start of the file. The allocator does not manage them.
pub(crate) const META_PAGES: u64 = 2;

pub(crate) const MAGIC: [u8; 8] = *b"VARVEBT\0";
const VERSION: u32 = 5;
const VERSION_WITH_COUNTS: u32 = 4;
const OLDEST_VERSION: u32 = 2;
pub(crate) const SECTOR_BYTES: usize = 512;
const ROOTS: usize = 64;
const ROOT_BYTES: usize = 24;
const COPIES: usize = 488;
const HAS_LEAKS: usize = 496;
const HAS_OUTDATED_LEAVES: usize = 497;
const HAS_OLD_PAGES: usize = 504;
const CRC: usize = SECTOR_BYTES - 4;

const _: () = assert!(ROOTS + MAX_TREES * ROOT_BYTES + 16 <= COPIES);

/// The fields of a meta page.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Meta {
    pub(crate) sequence: u64,
    pub(crate) state: StoreState,
    /// Pages in the file.
    pub(crate) end: u64,
    /// Page number of the head of the linked list that locates the pages of the free-space bitmap.
    pub(crate) directory: Option<PageNumber>,
    /// Page number at which the table of value-log segments begins.
    pub(crate) segments: Option<PageNumber>,
    /// Page number at which the copies of the tree that is kept twice begin.
    pub(crate) copies: Option<PageNumber>,
    /// The format version of this meta page, if it is an older one. The first checkpoint upgrades the file.
    pub(crate) older_version: Option<u32>,
}

/// The result of reading a meta page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum FoundMeta {
    Valid(Box<Meta>),
    /// Never written by a checkpoint.
    Blank,
    /// Corrupt. The string describes the problem.
    Invalid(String),
    /// Written by another program. The string describes the content.
    Foreign(String),
    /// Intact, but written by another version. The string describes the content.
    Version(String),
}

impl FoundMeta {
    /// Returns the current meta page, which is the valid one with the higher sequence number.
    pub(crate) fn newest(found: &[Self; 2]) -> Option<Meta> {
        let valid = found.iter().filter_map(Self::valid);
        valid.max_by_key(|meta| meta.sequence)
    }

    pub(crate) fn valid(&self) -> Option<Meta> {
        match self {
            Self::Valid(meta) => Some(**meta),
            _ => None,
        }
    }
}

impl Meta {
    /// Returns the number of the page that this meta page is written to.
    pub(crate) fn page(&self) -> PageNumber {
        PageNumber(self.sequence % META_PAGES)
    }

    pub(crate) fn encode(&self) -> [u8; PAGE_BYTES] {
        let mut bytes = [0; PAGE_BYTES];
        bytes[..8].copy_from_slice(&MAGIC);
        let version = self.older_version.unwrap_or(VERSION);
        bytes[8..12].copy_from_slice(&version.to_le_bytes());
        bytes[12..16].copy_from_slice(&(PAGE_BYTES as u32).to_le_bytes());
        let state = &self.state;
        let fixed = [
            self.sequence,
            state.number.0,
            state.applied.term,
            state.applied.index,
            self.end,
            PageNumber::encode(self.directory),
        ];
        let roots = state.roots.iter().flat_map(|root| {
            [
                PageNumber::encode(root.page),
                root.sums.entries,
                root.sums.bytes,
            ]
        });
        let values = fixed
            .into_iter()
            .chain(roots)
            .chain([PageNumber::encode(self.segments)])
            .chain(state.saved_bytes.map(i64::cast_unsigned));
        for (field, value) in bytes[16..].as_chunks_mut().0.iter_mut().zip(values) {
            *field = value.to_le_bytes();
        }
        bytes[COPIES..HAS_LEAKS].copy_from_slice(&PageNumber::encode(self.copies).to_le_bytes());
        bytes[HAS_LEAKS] = state.has_leaks.into();
        bytes[HAS_OUTDATED_LEAVES] = state.has_outdated_leaves.into();
        bytes[HAS_OLD_PAGES] = u8::from(state.has_old_pages && version == VERSION);
        let crc = crc32c::crc32c(&bytes[..CRC]);
        bytes[CRC..SECTOR_BYTES].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Returns the page size that the first sector of a meta page records, or `None` unless the
    /// sector is intact and of a known version.
    pub(crate) fn recorded_page_bytes(sector: &[u8; SECTOR_BYTES]) -> Option<usize> {
        let u32_at = |at: usize| u32::from_le_bytes(sector.as_chunks().0[at / 4]);
        let is_known = sector.starts_with(&MAGIC)
            && u32_at(CRC) == crc32c::crc32c(&sector[..CRC])
            && (OLDEST_VERSION..=VERSION).contains(&u32_at(8));
        is_known.then(|| u32_at(12) as usize)
    }

    pub(crate) fn decode(bytes: &[u8; PAGE_BYTES], page: PageNumber) -> FoundMeta {
        let has_second_sector = bytes[SECTOR_BYTES..].starts_with(&MAGIC);
        let own = if has_second_sector {
            SECTOR_BYTES
        } else {
            PAGE_BYTES
        };
        if bytes[..own].iter().all(|byte| *byte == 0) {
            return FoundMeta::Blank;
        }
        let u32_at = |at: usize| u32::from_le_bytes(bytes.as_chunks().0[at / 4]);
        // A file without the magic number belongs to another program, and is not reported as
        // corrupt.
        if bytes[..8] != MAGIC {
            return FoundMeta::Foreign(
                "it does not start with this engine's magic number".to_owned(),
            );
        }
        let crc = crc32c::crc32c(&bytes[..CRC]);
        let stored = u32_at(CRC);
        if crc != stored {
            return FoundMeta::Invalid(format!(
                "checksum is {crc:08x}, the page says {stored:08x}"
            ));
        }
        if !(OLDEST_VERSION..=VERSION).contains(&u32_at(8)) {
            return FoundMeta::Version(format!(
                "it has format version {}, this program reads versions {OLDEST_VERSION} to {VERSION}",
                u32_at(8)
            ));
        }
        if u32_at(12) as usize != PAGE_BYTES {
            return FoundMeta::Version(format!(
                "it has pages of {} bytes, this program reads pages of {PAGE_BYTES}",
                u32_at(12)
            ));
        }
        let mut words = bytes[16..CRC].as_chunks().0.iter();
        let mut next = || words.next().map_or(0, |word| u64::from_le_bytes(*word));
        let mut meta = Meta {
            sequence: next(),
            state: StoreState {
                number: StateNumber(next()),
                applied: Applied {
                    term: next(),
                    index: next(),
                },
                has_outdated_leaves: bytes[HAS_OUTDATED_LEAVES] != 0,
                has_leaks: bytes[HAS_LEAKS] != 0,
                ..StoreState::default()
            },
            end: next(),
            directory: PageNumber::decode(next()),
            segments: None,
            copies: PageNumber::decode(u64::from_le_bytes(bytes.as_chunks().0[COPIES / 8])),
            older_version: Some(u32_at(8)).filter(|version| *version < VERSION),
        };
        for root in &mut meta.state.roots {
            root.page = PageNumber::decode(next());
            root.sums.entries = next();
            root.sums.bytes = next();
        }
        meta.segments = PageNumber::decode(next());
        meta.state.saved_bytes = (u32_at(8) >= VERSION_WITH_COUNTS).then(|| next().cast_signed());
        meta.state.has_old_pages = meta.older_version.is_some() || bytes[HAS_OLD_PAGES] != 0;
        if meta.page() == page {
            FoundMeta::Valid(Box::new(meta))
        } else {
            FoundMeta::Invalid(format!(
                "has sequence number {}, which is the other page's",
                meta.sequence
            ))
        }
    }
}
