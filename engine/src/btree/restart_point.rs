//! Restart points: states that a store resumes from if only its process has ended.
//!
//! A checkpoint of a large store writes a gigabyte, so checkpoints are rare, and applying the log
//! since the last one takes long. But the kernel keeps the pages of a process that was killed. A
//! restart point names a newer state and its pages, and syncs nothing.
//!
//! Invariants:
//! - Durability never depends on a restart point. The last checkpoint and the log after it stay.
//! - The pages of a restart point are not reused before the next one is written.
//! - Opening takes nothing on trust. Each page that the checkpoint lacks must have its checksum, and
//!   all of them together the recorded digest. So a lost write shows, even if it leaves an older page.
//! - Opening writes these pages again, because after a failed sync the kernel may show pages that
//!   it will never write.

use std::sync::Arc;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::bitmap::{CHUNK_PAGES, CHUNK_WORDS, ChunkWords, bits_of};
use super::meta::{META_PAGES, Meta, SECTOR_BYTES};
use super::page::{self, BODY_BYTES, HEADER_BYTES, PAGE_BYTES};
use super::page_file::{BatchToken, PageFile, disk_error, run_pages};
use super::published_states::Pin;
use super::space::{Extent, STRETCH_PAGES, Space, is_in};
use super::state::StoreState;
use super::store::{LastCheckpoint, Store};
use crate::backend::Result;
use crate::disk::File;

const DIGEST_BYTES: usize = 8;

/// The newest restart point of an open store.
#[derive(Debug)]
pub(super) struct RestartPoint {
    pub(super) pin: Pin,
    pub(super) pages: PointPages,
}

/// The pages of a restart point.
#[derive(Debug)]
pub(super) struct PointPages {
    /// The pages of its state. All have their checksums.
    pub(super) live: Vec<Arc<ChunkWords>>,
    /// The fingerprints of those that the last checkpoint lacks, combined by XOR.
    digest: u64,
    /// The run that holds `digest` and `live` in the file.
    pub(super) record: Extent,
}

/// Makes the newest published state the restart point. Does nothing during a vacuum, because the
/// record could keep the file from shrinking, or if the disk is full.
pub(super) fn mark(store: &Store, last: &mut LastCheckpoint) -> Result<()> {
    match try_mark(store, last) {
        Err(error) if error.is_no_space() => Ok(()),
        marked => marked,
    }
}

fn try_mark(store: &Store, last: &mut LastCheckpoint) -> Result<()> {
    let page_file = store.page_file();
    let before = last.restart_point.as_ref();
    let marked = before.map_or(last.meta.state.number, |point| point.pin.number);
    page_file.check_room()?;
    // Publishing holds the same lock, so the state and its pages match.
    let mut space = store.space();
    store.check_writable()?;
    let pin = store.published().pin();
    if pin.number == marked || space.vacuums() {
        return Ok(());
    }
    let (live, end) = (space.live(), space.end());
    let record = space.allocate(page_file, run_pages(record_bytes(end)));
    let record = record.map_err(|error| store.stop_writes_unless_full(error))?;
    drop(space);

    let meta = Meta {
        sequence: last.meta.sequence + 1,
        state: *pin,
        end,
        directory: record.page,
    };
    let written = seal(page_file, &pin, &live, last)
        .and_then(|digest| write(page_file, &meta, digest, &live).map(|()| digest));
    let digest = written.map_err(|error| {
        store.space().release(record);
        store.stop_writes_unless_full(error)
    })?;
    let pages = PointPages {
        live,
        digest,
        record,
    };
    store.set_restart_point(last, Some(RestartPoint { pin, pages }));
    store.recycle();
    Ok(())
}

/// Fills in the checksums of the pages that are new since the last restart point. Returns the digest
/// of `live`. Both states are pinned, so no page has changed its content between them.
fn seal(
    page_file: &PageFile,
    pin: &Pin,
    live: &[Arc<ChunkWords>],
    last: &LastCheckpoint,
) -> Result<u64> {
    let (view, durable) = (page_file.pinned(pin), last.free_map.live());
    let (before, mut digest) = match &last.restart_point {
        Some(point) => (&point.pages.live, point.pages.digest),
        None => (&durable, 0),
    };
    let added = without(live, before);
    let mut dropped = without(before, live);
    clear(&mut dropped, &durable);
    for (words, is_new) in [(added, true), (dropped, false)] {
        let mut next = 0;
        for number in bits_of(&words) {
            if number < next {
                continue; // inside a run
            }
            if is_new {
                page_file.fill_checksum(view, number)?;
            }
            let header = view.header(number);
            digest ^= xxh3_64_with_seed(&header, number);
            next = number + page::checked_bytes(&header).div_ceil(PAGE_BYTES) as u64;
        }
    }
    Ok(digest)
}

/// Writes the record, and then the sector that names it.
fn write(page_file: &PageFile, meta: &Meta, digest: u64, live: &[Arc<ChunkWords>]) -> Result<()> {
    let sector = &meta.encode()[..SECTOR_BYTES];
    let words = live.iter().flat_map(|chunk| chunk.iter().copied());
    let words = std::iter::once(digest ^ xxh3_64(sector)).chain(words);
    let mut record: Vec<u8> = words.flat_map(u64::to_le_bytes).collect();
    record.truncate(record_bytes(meta.end));
    page_file.write_run(&BatchToken::new(meta.state.number), meta.directory, &record)?;
    let written = page_file.file().write_at(sector, offset_of(meta.sequence));
    written.map_err(disk_error)
}

/// Returns the state of the restart point after `last` and its pages, if the file has all of them.
pub(super) fn find(
    page_file: &PageFile,
    last: &LastCheckpoint,
) -> Option<(StoreState, PointPages)> {
    let (file, sequence) = (page_file.file(), last.meta.sequence + 1);
    let mut bytes = [0; PAGE_BYTES];
    file.read_at(&mut bytes[..SECTOR_BYTES], offset_of(sequence))
        .ok()?;
    let meta = Meta::decode(&bytes, sequence % META_PAGES).valid()?;
    let is_next = meta.sequence == sequence && meta.state.number > last.meta.state.number;
    let pages = (is_next && meta.end <= page_file.end())
        .then(|| read_record(file, &meta))
        .flatten()
        .filter(|pages| {
            let new = without(&pages.live, &last.free_map.live());
            write_again(file, &new) == Some(pages.digest)
        });
    if pages.is_none() {
        tracing::info!(
            "{}: starting from the last checkpoint, because later pages are incomplete",
            file.path().display()
        );
        // If this fails, the next start finds them incomplete again.
        let _ = file.write_at(&[0; SECTOR_BYTES], offset_of(sequence));
    }
    let (pages, path) = (pages?, file.path().display());
    tracing::info!("{path}: starting from a restart point");
    Some((meta.state, pages))
}

fn read_record(file: &dyn File, meta: &Meta) -> Option<PointPages> {
    let length = record_bytes(meta.end);
    let record = Extent {
        page: meta.directory,
        pages: run_pages(length),
    };
    let mut bytes = Vec::new();
    read_more(file, record, &mut bytes)?;
    page::decode(&bytes, record.page).ok()?;
    let (words, _) = bytes[HEADER_BYTES..][..length].as_chunks::<8>();
    let chunk = |words: &[[u8; 8]]| std::array::from_fn(|at| u64::from_le_bytes(words[at]));
    let chunks = words[1..].chunks(CHUNK_WORDS);
    let pages = PointPages {
        live: chunks.map(|words| Arc::new(chunk(words))).collect(),
        digest: u64::from_le_bytes(words[0]) ^ xxh3_64(&meta.encode()[..SECTOR_BYTES]),
        record,
    };
    (page::checked_bytes(&bytes) == HEADER_BYTES + length).then_some(pages)
}

/// Verifies the pages `new`, writes them again, and returns their digest. Returns `None` if one is
/// incomplete, or after an error of the disk.
fn write_again(file: &dyn File, new: &[u64]) -> Option<u64> {
    let (mut digest, mut bytes) = (0, Vec::new());
    let mut numbers = bits_of(new).peekable();
    while let Some(page) = numbers.next() {
        // Takes the following pages too, up to `most`, and returns the extent of all.
        let mut pages = 1;
        let mut extend = |most: u64| {
            while pages < most && numbers.next_if_eq(&(page + pages)).is_some() {
                pages += 1;
            }
            Extent { page, pages }
        };
        bytes.clear();
        read_more(file, extend(STRETCH_PAGES), &mut bytes)?;
        let mut at = 0;
        while at < bytes.len() {
            let end = at + page::checked_bytes(&bytes[at..]);
            if end > bytes.len() {
                read_more(file, extend(end.div_ceil(PAGE_BYTES) as u64), &mut bytes)?;
            }
            let checked = bytes.get(at..end)?;
            if page::checksum(checked) != page::stored_checksum(checked) {
                return None;
            }
            digest ^= xxh3_64_with_seed(&checked[..HEADER_BYTES], page + (at / PAGE_BYTES) as u64);
            at = end.next_multiple_of(PAGE_BYTES);
        }
        file.write_at(&bytes, page * PAGE_BYTES as u64).ok()?;
    }
    Some(digest)
}

/// Reads the part of `extent` that `bytes` does not have yet.
fn read_more(file: &dyn File, extent: Extent, bytes: &mut Vec<u8>) -> Option<()> {
    let have = bytes.len();
    bytes.resize(extent.pages as usize * PAGE_BYTES, 0);
    let offset = extent.page.checked_mul(PAGE_BYTES as u64)? + have as u64;
    file.read_exact_at(&mut bytes[have..], offset).ok()
}

impl PointPages {
    /// Returns the space of a file with `end` pages that resumes from these, in state `number`.
    pub(super) fn space(&self, end: u64, number: u64, last: &LastCheckpoint) -> Space {
        let (durable, record) = (last.free_map.live(), self.record);
        let is_used = |page| {
            last.free_map.is_used(page)
                || is_in(&self.live, page)
                || (record.page..record.page + record.pages).contains(&page)
        };
        let mut space = Space::new(end, META_PAGES, self.live.clone(), is_used);
        let (new, replaced) = (without(&self.live, &durable), without(&durable, &self.live));
        space.resume(number, bits_of(&new), bits_of(&replaced));
        space
    }
}

/// Returns one bit for each page of `these` that `others` lack.
fn without(these: &[Arc<ChunkWords>], others: &[Arc<ChunkWords>]) -> Vec<u64> {
    let mut words: Vec<u64> = these.iter().flat_map(|chunk| **chunk).collect();
    clear(&mut words, others);
    words
}

/// Clears the bits of `pages` in `words`.
pub(super) fn clear(words: &mut [u64], pages: &[Arc<ChunkWords>]) {
    let pages = pages.iter().flat_map(|chunk| chunk.iter());
    for (word, pages) in words.iter_mut().zip(pages) {
        *word &= !pages;
    }
}

/// Returns the length of the record in a file of `end` pages.
fn record_bytes(end: u64) -> usize {
    DIGEST_BYTES + end.div_ceil(CHUNK_PAGES) as usize * BODY_BYTES
}

/// Returns the place of the restart point that precedes checkpoint `sequence`: the second sector
/// of the meta page that this checkpoint will overwrite.
fn offset_of(sequence: u64) -> u64 {
    sequence % META_PAGES * PAGE_BYTES as u64 + SECTOR_BYTES as u64
}
