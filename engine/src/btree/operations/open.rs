//! Opening a store: choosing the newest checkpoint and finding the free pages.
//!
//! | meta pages | result |
//! |---|---|
//! | both blank, nothing after them | a new store is created |
//! | both blank, but pages after them | error: damaged |
//! | written by a build with another page size | error: page size |
//! | one written by another version | error: version |
//! | at least one valid | the one with the higher sequence number counts |
//! | none valid, at least one damaged | error: damaged |
//! | none valid, written by another program | error: foreign |
//!
//! A checkpoint writes its state to both meta pages, so damage to one of them loses nothing. But an
//! earlier release wrote only one, and a crash may come between the two writes. Opening then writes
//! the second meta page. If one meta page is damaged, opening looks for the pages of a later
//! checkpoint:
//!
//! | later checkpoint | result |
//! |---|---|
//! | none | the valid meta page counts, and replaces the damaged one |
//! | found, and the caller's log has all its changes | the same. The caller checks that its log reaches back. If pages were reused since, their birth shows it |
//! | found otherwise | error: damaged |
//!
//! A damaged free map is [rebuilt](super::recount) from the trees.

use std::path::Path;
use std::sync::Arc;

use super::batch::WriteBatch;
use super::checkpoint::copy_meta;
use super::recount::Recount;
use crate::backend::{BackendError, Result};
use crate::btree::file::{BatchToken, PageFile, check_page_size, damaged, disk_error};
use crate::btree::page::{
    self, ChunkWords, FoundMeta, META_PAGES, Meta, PAGE_BYTES, PageNumber, is_in,
};
use crate::btree::repair::Checkpointed;
use crate::btree::space::{FreeMap, Space};
use crate::btree::store::{LastCheckpoint, TreeStore};
use crate::btree::thresholds::Thresholds;
use crate::disk::{self, AlignedBuf, Disk, File, OpenMode};
use crate::mutations::{Mutation, is_on};
use crate::page_size::pages_for;

/// Initial size of a new store's file, in pages.
const NEW_PAGES: u64 = pages_for(256 << 10);

/// Options for opening a store.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// Maximum size in bytes of the memory-mapped store file, raised on opening to at least twice the file's
    /// size. Address space is taken only as the file grows.
    pub map_bytes: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self { map_bytes: 1 << 40 }
    }
}

/// Which changes the owner of a store can replay from its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LogCoverage {
    /// The log has all changes, once the store has applied an entry. Before that, the store may be
    /// filled from a backup.
    Complete,
    /// Some changes bypass the log, and only checkpoints make them durable.
    Partial,
}

/// Opens the store, or creates it.
pub(crate) fn open(
    disk: &dyn Disk,
    path: &Path,
    options: Options,
    thresholds: Thresholds,
    coverage: LogCoverage,
) -> Result<TreeStore> {
    let file = disk.open(path, OpenMode::Create).map_err(disk_error)?;
    let found = [
        read_meta(&*file, PageNumber(0))?,
        read_meta(&*file, PageNumber(1))?,
    ];
    let chosen = choose(&*file, &found)?;
    let meta = match chosen {
        Some(meta) => write_meta_again(&*file, meta).map_err(disk_error)?,
        None => create(disk, &*file)?,
    };
    let bytes = file.len().map_err(disk_error)?;
    let most_bytes = options.map_bytes.max(2 * bytes as usize);
    let mut page_file = PageFile::new(file, most_bytes, meta.state.number)?;
    if chosen.is_some() {
        page_file.sync_written_back()?;
    }
    page_file.repairer().corrects_leaves = disk.is_frozen() && !meta.state.has_outdated_leaves;
    let (last, recounted) = load_checkpoint(&page_file, meta)?;
    let other = &found[other_page(&meta).0 as usize];
    let may_replace_other = check_other_meta(&page_file, &last, other, coverage)?;
    let free_map = &last.free_map;
    let is_recounted = recounted.is_some();
    if is_recounted && !may_replace_other && other.valid().is_none() {
        // A later checkpoint may have reused the pages, so they would only seem damaged.
        let what = "is not the newest meta page, and its free map is lost: restore a backup";
        return Err(page_file.damaged(meta.page(), what));
    }
    page_file.opened_segments = Arc::clone(&free_map.segments);
    let live = recounted.clone().unwrap_or_else(|| free_map.live());
    let used = recounted.unwrap_or_else(|| free_map.used());
    allow_repairs(&page_file, &meta, free_map, live.clone());
    // Pages added to the file after the checkpoint are in no bitmap. They are free.
    let mut space = Space::new(
        page_file.end(),
        PageNumber(META_PAGES),
        live,
        &free_map.segments,
        |page| is_in(&used, page),
    );
    space.thresholds = thresholds;
    space.durable = used;
    let store = TreeStore::new(page_file, space, last);
    if may_replace_other {
        store.last_checkpoint().meta = copy_meta(&store, meta)?;
    }
    if is_recounted {
        WriteBatch::publish_recount(&store)?;
    }
    Ok(store)
}

/// The pages that a state uses, as a bitmap.
type LivePages = Vec<Arc<ChunkWords>>;

/// Reads the free map of `meta`. If it is damaged or has leaks, returns a map without pages of its
/// own, and the pages that the state was found to use.
fn load_checkpoint(
    page_file: &PageFile,
    meta: Meta,
) -> Result<(LastCheckpoint, Option<LivePages>)> {
    let token = BatchToken::new(meta.state.number);
    let view = page_file.working(&token);
    let loaded = match FreeMap::load(view, &meta) {
        Ok(free_map) => {
            check_length(page_file, &meta, |page| free_map.is_used(page))?;
            Some(free_map)
        }
        Err(BackendError::Damaged { page, .. }) => {
            check_length(page_file, &meta, |missing| missing.0 == page)?;
            None
        }
        Err(error) => return Err(error),
    };
    if loaded.is_some() && !meta.state.has_leaks {
        let free_map = loaded.unwrap_or_default();
        return Ok((LastCheckpoint { meta, free_map }, None));
    }
    let mut free_map = FreeMap::remains(view, &meta);
    let live = loaded.as_ref().map(FreeMap::live).unwrap_or_default();
    allow_repairs(page_file, &meta, &free_map, live);
    match Recount::of(page_file, view, &meta.state, &free_map.segments) {
        Ok(recount) => {
            let path = page_file.path().display();
            tracing::warn!("{path}: rebuilt the free map from the trees after damage");
            free_map.segments = recount.segments.into();
            Ok((LastCheckpoint { meta, free_map }, Some(recount.live)))
        }
        Err(error) => {
            let free_map = loaded.ok_or(error)?;
            Ok((LastCheckpoint { meta, free_map }, None))
        }
    }
}

/// Fails if a page that the checkpoint uses lies beyond the end of the file. A vacuum may have
/// truncated free pages after the checkpoint.
fn check_length(
    page_file: &PageFile,
    meta: &Meta,
    is_used: impl Fn(PageNumber) -> bool,
) -> Result<()> {
    let end = page_file.end();
    let Some(page) = (end..meta.end).map(PageNumber).find(|page| is_used(*page)) else {
        return Ok(());
    };
    let what = format!(
        "is missing: the store has {} pages, its file only {end}",
        meta.end
    );
    Err(page_file.damaged(page, what))
}

fn allow_repairs(page_file: &PageFile, meta: &Meta, free_map: &FreeMap, live: LivePages) {
    page_file.repairer().follow(Checkpointed {
        state: meta.state,
        live,
        segments: Arc::clone(&free_map.segments),
        copies: Arc::clone(&free_map.copies),
    });
}

fn other_page(meta: &Meta) -> PageNumber {
    PageNumber(META_PAGES - 1 - meta.page().0)
}

/// Fails if the `other` meta page is corrupt and may have recorded changes that are now lost.
/// Returns whether that page should be overwritten with the state of the `last` checkpoint.
fn check_other_meta(
    page_file: &PageFile,
    last: &LastCheckpoint,
    other: &FoundMeta,
    coverage: LogCoverage,
) -> Result<bool> {
    let LastCheckpoint { meta, free_map } = last;
    let what = match other {
        FoundMeta::Valid(other) => return Ok(other.state != meta.state),
        FoundMeta::Blank if meta.sequence == 0 => return Ok(true),
        FoundMeta::Blank => "is blank",
        FoundMeta::Invalid(what) | FoundMeta::Foreign(what) | FoundMeta::Version(what) => what,
    };
    let page = other_page(meta);
    let is_older = has_later_checkpoint(page_file, meta, free_map)?;
    let is_in_log = coverage == LogCoverage::Complete && meta.state.applied.index > 0;
    if is_older && !is_in_log {
        let what = format!(
            "{what}; the other meta page is that of an older checkpoint, and no log proves that \
             nothing is missing there: restore a backup"
        );
        return Err(page_file.damaged(page, what));
    }
    tracing::warn!(
        "{}: page {page} is damaged: {what}; using the checkpoint in the other meta page",
        page_file.path().display()
    );
    Ok(!is_older)
}

/// Returns whether a later checkpoint than that of `meta` was started. The evidence is a page that
/// is free in `free_map`, but has a later birth and a valid checksum. Each checkpoint writes its
/// free map to such pages, and only a checkpoint fills in the checksum of a single page.
fn has_later_checkpoint(page_file: &PageFile, meta: &Meta, free_map: &FreeMap) -> Result<bool> {
    if is_on(Mutation::OlderMetaTrusted) {
        return Ok(false);
    }
    let mut bytes = [0; PAGE_BYTES];
    let pages = (META_PAGES..page_file.end()).map(PageNumber);
    for number in pages.filter(|page| !free_map.is_used(*page)) {
        let read = page_file.file().read_exact_at(&mut bytes, number.offset());
        read.map_err(disk_error)?;
        let is_later = page::TreePage::parse(&bytes).birth() > meta.state.number;
        if is_later && page::verify(&bytes, number).is_ok() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Writes `meta` to the disk again, because after a failed sync the page cache may hold a meta page
/// that never reached the disk. Does not write back the other dirty pages that a killed process
/// left, since they can be gigabytes.
fn write_meta_again(file: &dyn File, meta: Meta) -> disk::Result<Meta> {
    let mut page = AlignedBuf::new();
    let offset = meta.page().offset();
    page.extend_from_slice(&meta.encode());
    let written = file.write_at(&page, offset);
    match written.and_then(|()| file.write_back(offset, PAGE_BYTES as u64)) {
        Err(error) if error.is_no_space() => disk::write_again(file, &page, offset)?,
        written => written?,
    }
    Ok(meta)
}

fn read_meta(file: &dyn File, page: PageNumber) -> Result<FoundMeta> {
    let mut bytes = [0; PAGE_BYTES];
    file.read_at(&mut bytes, page.offset())
        .map_err(disk_error)?;
    Ok(Meta::decode(&bytes, page))
}

/// Returns the meta page to open the store from, or `None` if a new store must be created.
fn choose(file: &dyn File, found: &[FoundMeta; 2]) -> Result<Option<Meta>> {
    if FoundMeta::newest(found).is_none() {
        check_page_size(file)?;
    }
    for found in found {
        // A meta page of another format version fails the open even if the other page is valid,
        // because the valid page may be outdated.
        if let FoundMeta::Version(what) = found {
            return Err(BackendError::Version {
                path: file.path().to_owned(),
                what: what.clone(),
            });
        }
    }
    if let Some(meta) = FoundMeta::newest(found) {
        return Ok(Some(meta));
    }
    for (page, found) in found.iter().enumerate() {
        if let FoundMeta::Invalid(what) = found {
            return Err(damaged(file, PageNumber(page as u64), what.clone()));
        }
    }
    for found in found {
        if let FoundMeta::Foreign(what) = found {
            return Err(BackendError::Foreign {
                path: file.path().to_owned(),
                what: what.clone(),
            });
        }
    }
    if has_data(file)? {
        return Err(damaged(
            file,
            PageNumber(0),
            "is blank, but the file has data",
        ));
    }
    Ok(None)
}

/// Whether a file with blank meta pages has data after them. An interrupted creation leaves
/// none.
fn has_data(file: &dyn File) -> Result<bool> {
    let mut bytes = [0; PAGE_BYTES];
    for page in META_PAGES..NEW_PAGES {
        let read = file.read_at(&mut bytes, page * PAGE_BYTES as u64);
        let read = read.map_err(disk_error)?;
        if bytes[..read].iter().any(|byte| *byte != 0) {
            return Ok(true);
        }
    }
    Ok(false)
}

fn create(disk: &dyn Disk, file: &dyn File) -> Result<Meta> {
    let meta = Meta {
        end: NEW_PAGES,
        ..Meta::default()
    };
    file.allocate(0, NEW_PAGES * PAGE_BYTES as u64)
        .map_err(disk_error)?;
    // The length must be durable before the meta page, which contains it.
    file.sync().map_err(disk_error)?;
    file.write_at(&meta.encode(), 0).map_err(disk_error)?;
    file.sync().map_err(disk_error)?;
    let directory = match file.path().parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    disk.sync_dir(directory).map_err(disk_error)?;
    Ok(meta)
}
