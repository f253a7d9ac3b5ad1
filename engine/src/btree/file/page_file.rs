//! Access to the pages of the mapped file.
//!
//! All `unsafe` code in this module rests on these invariants:
//! - While a published state is pinned, its pages do not change, except for checksums and value-log
//!   positions, which are atomic, and for the unused end of a value segment. A [`Pin`] proves that
//!   a reader has pinned its state, and a [`BatchToken`] proves that the writer holds its lock.
//! - No published state reaches a page that the open batch made, and only the writer knows that
//!   page's number.
//! - Pages below `end` lie inside the file. When `end` decreases, only free pages are cut off, and
//!   nobody reads those.
//! - Pages below `end` lie inside the newest map. A file that outgrows its map gets a larger
//!   one. Older maps show the same pages and stay, because readers may point into them.
//! - A page that was in the file when it was opened is verified before its first use. Its bit
//!   in `verified` is set after that. New pages get their bit at once. A page that is found
//!   damaged later loses its bit, so that further reads fail.
#![allow(unsafe_code)] // pages are shared memory; the protocol above guards them

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicPtr, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use rustc_hash::FxHashSet;

use super::misses::Misses;
use super::page_bits::PageBits;
use super::published_states::Pin;
use super::repairs::Repairs;
use super::view::{StateView, ViewSource};
use crate::activity::Activity;
use crate::backend::{BackendError, DamageLog, Result, TreeId};
use crate::btree::page::{
    self, Extent, Kind, META_PAGES, PAGE_BYTES, PageDamage, PageNumber, SEGMENT_BYTES, StateNumber,
    TreePage, extent_of, run_pages,
};
use crate::btree::value_log::{Appender, Segment, Updates};
use crate::disk::{BLOCK_BYTES, Disk, DiskError, File, Map};
use crate::mutations::{Mutation, is_on};
use crate::page_size::pages_for;
use crate::threads::{Mutex, MutexGuard, lock};
use crate::tuning::{LOG_ROOM_DIVISOR, MAX_LOG_ROOM_BYTES, MIN_LOG_ROOM_BYTES};

/// Minimum address space to reserve for a store.
const MIN_MAP_BYTES: usize = 4 << 20;
/// Maximum size of a store's mapping, and so of its file: the address space of a process.
const MAX_MAP_BYTES: usize = 1 << 47;
/// Granularity of the file's length, in pages: 64 KiB, the largest OS page size.
pub(crate) const LENGTH_UNIT_PAGES: u64 = pages_for(64 << 10);

/// The mapped file.
#[derive(Debug)]
pub(crate) struct PageFile {
    file: Arc<dyn File>,
    /// The newest memory mapping of the file.
    pub(super) map: ArcSwap<Map>,
    /// The address of the first page in the newest mapping.
    base: AtomicPtr<u8>,
    /// Maximum size of the file, in pages.
    capacity: u64,
    /// Pages in the file.
    end: AtomicU64,
    /// The lock that serializes changes of the file's length. It also keeps the superseded memory mappings
    /// alive, because readers may point into them.
    length: Mutex<Vec<Arc<Map>>>,
    /// Memory mappings that were replaced as the file grew, and still count toward the process's RSS.
    /// Releasing their pages takes some 100 ms per GiB, so the next checkpoint does it instead of the writer.
    outgrown: Mutex<Vec<Arc<Map>>>,
    /// One bit per page outside the value log, set if the page has been verified or was written since the
    /// store was opened.
    verified: PageBits,
    /// One bit per page, set if the overflow run or segment that starts there was read as a whole since
    /// the store was opened, and so is probably in memory.
    was_read: PageBits,
    /// Whether most values are about to be read, so that reading whole segments ahead is cheaper.
    pub(super) is_dense: AtomicBool,
    /// The number of the state at which the store was opened. A page that predates the open but has
    /// a later birth (creating state) is corrupt.
    opened: StateNumber,
    /// The disk that the file shares with a growing WAL, for which it must leave free space. `None` if it
    /// need not leave any.
    pub(crate) shared_disk: Option<Arc<dyn Disk>>,
    /// The table of value-log segments as it was when the store was opened.
    pub(crate) opened_segments: Arc<[Segment]>,
    /// The [groups](PageNumber::group) of pages for which the kernel was asked to split its large
    /// page-cache folio since the last checkpoint. This avoids asking twice.
    split_groups: Mutex<FxHashSet<usize>>,
    /// Numbers of the pages that were found corrupt after their first use. Reading one fails until it is
    /// rewritten.
    pub(super) condemned: Mutex<BTreeSet<PageNumber>>,
    /// Damaged pages found so far.
    damage: DamageLog,
    pub(super) repairs: Repairs,
    pub(crate) misses: Misses,
}

/// A pending truncation: the file is logically shorter, but not yet truncated on disk. The file
/// cannot grow meanwhile.
#[must_use]
pub(crate) struct FileCut<'p> {
    page_file: &'p PageFile,
    _length: MutexGuard<'p, Vec<Arc<Map>>>,
}

impl FileCut<'_> {
    /// Truncates the file.
    pub(crate) fn finish(self) -> Result<()> {
        let end = self.page_file.end() * PAGE_BYTES as u64;
        self.page_file.file.truncate(end).map_err(disk_error)
    }
}

/// A token that permits its holder to create and change pages. The open batch has one, and a
/// checkpoint has one for the pages of its free map.
#[derive(Debug, Default)]
pub(crate) struct BatchToken {
    /// The number of the state that the batch creates. Each new page records it as its birth.
    birth: StateNumber,
    /// The page after the one that was created last, to detect sequential page allocation.
    next_page: PageNumber,
    /// The tree that new pages belong to.
    pub(crate) tree: Option<TreeId>,
    pub(crate) updates: Updates,
    pub(crate) appender: Appender,
}

impl BatchToken {
    /// Creates a write token. The caller must ensure that no two tokens are used for the same page.
    pub(crate) fn new(birth: StateNumber) -> Self {
        Self {
            birth,
            ..Self::default()
        }
    }

    pub(crate) fn birth(&self) -> StateNumber {
        self.birth
    }
}

pub(crate) fn disk_error(error: DiskError) -> BackendError {
    let (action, path, offset, source) = error.into_parts();
    BackendError::Io {
        action,
        path,
        offset,
        source,
    }
}

impl PageFile {
    /// Takes over `file`, which may grow to `most_bytes`.
    pub(crate) fn new(file: Arc<dyn File>, most_bytes: usize, opened: StateNumber) -> Result<Self> {
        let capacity = (most_bytes.min(MAX_MAP_BYTES) / PAGE_BYTES) as u64;
        let end = (file.len().map_err(disk_error)? / PAGE_BYTES as u64).min(capacity);
        let map = reserve(&*file, end, capacity)?;
        Ok(Self {
            file,
            base: AtomicPtr::new(map.base()),
            map: ArcSwap::from_pointee(map),
            capacity,
            end: AtomicU64::new(end),
            length: Mutex::default(),
            outgrown: Mutex::default(),
            verified: PageBits::new(capacity),
            was_read: PageBits::new(capacity),
            is_dense: AtomicBool::new(false),
            opened,
            shared_disk: None,
            opened_segments: Arc::default(),
            split_groups: Mutex::default(),
            condemned: Mutex::default(),
            damage: DamageLog::default(),
            repairs: Repairs::default(),
            misses: Misses::default(),
        })
    }

    pub(crate) fn file(&self) -> &dyn File {
        &*self.file
    }

    /// Returns a second mapping of the file, with the same length as the newest mapping.
    pub(crate) fn map_again(&self) -> Result<Map> {
        let map = self.file.map(self.map.load().reserved_bytes());
        map.inspect(Map::expect_random_access).map_err(disk_error)
    }

    pub(crate) fn path(&self) -> &Path {
        self.file.path()
    }

    /// Returns the number of pages in the file.
    pub(crate) fn end(&self) -> u64 {
        self.end.load(Ordering::Acquire)
    }

    /// Returns whether the file has all of these pages.
    #[inline]
    pub(crate) fn contains(&self, extent: Extent) -> bool {
        extent.end().0 <= self.end()
    }

    /// Fails if the disk may lack the free space for writes through the mapping.
    pub(crate) fn check_room(&self) -> Result<()> {
        self.file.check_room().map_err(disk_error)
    }

    /// Returns the bytes by which the file can grow on its disk.
    pub(crate) fn free_bytes(&self) -> u64 {
        self.file.free_bytes()
    }

    /// Grows the file by at least `pages` pages. Fails if the disk, the address space or the file is full.
    pub(crate) fn grow(&self, pages: u64, claim: Claim) -> Result<()> {
        let _busy = Activity::FileGrowth.begin();
        // Taking this lock waits for a truncation that may still be running.
        let mut older_maps = lock(&self.length);
        let end = self.end();
        let bytes = PAGE_BYTES as u64;
        if pages > self.capacity - end {
            let most = (self.capacity * bytes) >> 20;
            let why = format!("the store has reached {most} MiB, its limit until it is reopened");
            return Err(no_room(&*self.file, why));
        }
        let mut new_end = end + pages;
        if !is_on(Mutation::GrowsInsidePage) {
            new_end = self
                .capacity
                .min(new_end.next_multiple_of(LENGTH_UNIT_PAGES));
        }
        self.check_room_for_log((new_end - end) * bytes, claim)?;
        if new_end * bytes > self.map.load().reserved_bytes() as u64 {
            let map = reserve(&*self.file, new_end, self.capacity)?;
            self.base.store(map.base(), Ordering::Release);
            let old = self.map.swap(Arc::new(map));
            lock(&self.outgrown).push(Arc::clone(&old));
            older_maps.push(old);
        }
        self.file
            .allocate(end * bytes, (new_end - end) * bytes)
            .map_err(disk_error)?;
        // If an earlier release wrote the file, or the disk was full, the file may end in the
        // middle of an OS page. Before Linux 6.13, ext4 loses writes to the new part of that page
        // unless they cause a page fault, so the page is unmapped. With large tree pages, the file
        // may also have a part of page `end`.
        let may_end_inside = !end.is_multiple_of(LENGTH_UNIT_PAGES) || PAGE_BYTES > BLOCK_BYTES;
        if may_end_inside && !is_on(Mutation::GrowsInsidePage) {
            let last_page = ((end - 1) * bytes) as usize;
            self.map
                .load()
                .unmap_for_write_back(last_page, 2 * PAGE_BYTES);
        }
        self.end.store(new_end, Ordering::Release);
        Ok(())
    }

    /// Fails if growing the file would use up the free space on a disk that it shares with a log.
    /// The log could then not even record a deletion.
    fn check_room_for_log(&self, growth: u64, claim: Claim) -> Result<()> {
        let Some(disk) = &self.shared_disk else {
            return Ok(());
        };
        let share = self.end() * PAGE_BYTES as u64 / LOG_ROOM_DIVISOR;
        let kept = match claim {
            Claim::Reserve => MIN_LOG_ROOM_BYTES / 2,
            _ => MAX_LOG_ROOM_BYTES.min(MIN_LOG_ROOM_BYTES + share),
        };
        let directory = self.path().parent().unwrap_or(self.path());
        if disk.free_bytes(directory) < growth + kept {
            let why = format!(
                "the disk is full, but for {} KiB that the log needs",
                kept >> 10
            );
            return Err(no_room(&*self.file, why));
        }
        Ok(())
    }

    /// Moves the logical end of the file to page `end`, for the allocator and for readers. No
    /// pinned or durable state may refer to the pages from `end` on. [`FileCut::finish`] then
    /// truncates the file, which takes milliseconds.
    pub(crate) fn cut(&self, end: PageNumber) -> FileCut<'_> {
        let length = lock(&self.length);
        self.end.store(end.0, Ordering::Release);
        FileCut {
            page_file: self,
            _length: length,
        }
    }

    /// Writes these pages back to the disk, skipping any beyond the end of the file: see
    /// [`File::write_back`].
    pub(crate) fn write_back(&self, extents: &[Extent]) -> Result<()> {
        let outgrown = std::mem::take(&mut *lock(&self.outgrown));
        for map in outgrown {
            map.unmap_for_write_back(0, map.reserved_bytes());
        }
        let end = self.end();
        let inside = extents.iter().filter(|it| it.page.0 < end);
        let mut ranges = inside.map(|it| {
            [it.page.0, it.pages.min(end - it.page.0)].map(|pages| pages * PAGE_BYTES as u64)
        });
        for [offset, length] in ranges.clone() {
            self.map
                .load()
                .unmap_for_write_back(offset as usize, length as usize);
            if extents.len() > 1 {
                self.file
                    .start_write_back(offset, length)
                    .map_err(disk_error)?;
            }
        }
        ranges.try_for_each(|[offset, length]| {
            self.file.write_back(offset, length).map_err(disk_error)
        })
    }

    /// Makes all pages that were written back to the disk durable.
    pub(crate) fn sync_written_back(&self) -> Result<()> {
        lock(&self.split_groups).clear();
        let synced = self.file.sync_written_back(&self.map.load_full());
        synced.map_err(disk_error)
    }

    /// Gives access to the store state that `pin` holds.
    pub(crate) fn pinned<'v>(&'v self, pin: &'v Pin) -> StateView<'v> {
        StateView {
            page_file: self,
            reader: ViewSource::Snapshot(pin),
        }
    }

    /// Gives access to the store state that the open batch works on.
    pub(crate) fn working<'v>(&'v self, token: &'v BatchToken) -> StateView<'v> {
        StateView {
            page_file: self,
            reader: ViewSource::Batch(token),
        }
    }

    /// Returns mutable access to a page that was created with `token`. Panics for any other page.
    pub(crate) fn page_mut<'v>(
        &'v self,
        token: &'v mut BatchToken,
        number: PageNumber,
    ) -> &'v mut TreePage {
        assert!(number.0 < self.end(), "page {number} is beyond the file");
        // SAFETY: the page is inside the file, only the holder of the token knows it, and the
        // token is borrowed as long as the page is.
        let page = unsafe { &mut *self.address(number) };
        assert!(
            page.birth() == token.birth,
            "page {number} is of an earlier state"
        );
        page
    }

    /// Claims the free page `number` so that the holder of `token` may change it.
    pub(crate) fn adopt<'v>(
        &'v self,
        token: &'v mut BatchToken,
        number: PageNumber,
    ) -> &'v mut TreePage {
        assert!(number.0 < self.end(), "page {number} is beyond the file");
        // Splits the page's large page-cache folio, because a write dirties a whole folio. Reads by
        // other programs, such as `cp`, create such folios. Sequentially allocated pages are
        // exempt, because they dirty most of their folio anyway.
        let is_in_a_row = number == std::mem::replace(&mut token.next_page, number + 1);
        if !is_in_a_row && lock(&self.split_groups).insert(number.group()) {
            // SAFETY: the page is inside the file, and nobody else uses it.
            unsafe { self.map.load().split_folio(number.offset() as usize) };
        }
        // SAFETY: the page is inside the file, and nobody reads free pages.
        let page = unsafe { &mut *self.address(number) };
        page.identify(token.birth, number);
        page.set_tree(token.tree);
        self.set_verified(number);
        page
    }

    /// Copies page `from` to the free page `to`, which becomes one of the token's pages.
    pub(crate) fn copy(&self, token: &mut BatchToken, from: PageNumber, to: PageNumber) {
        assert!(
            from != to && from.0 < self.end(),
            "page {from} is copied to {to}"
        );
        // SAFETY: the page is inside the file. It belongs to the state that the holder of the
        // token works on, so it does not change, and `to` is another page.
        let from = unsafe { &*self.address(from) };
        self.adopt(token, to).copy_content(from);
    }

    /// Calls [`Updates::store`] for page `to` of the file.
    pub(crate) fn store_updates(&self, updates: &Updates, leaf: PageNumber, to: PageNumber) {
        assert!(to.0 < self.end(), "page {to} is beyond the file");
        // SAFETY: the page is inside the file, and positions are atomic.
        updates.store(leaf, unsafe { &*self.address(to) });
    }

    /// Writes to the unused end of a value segment.
    pub(crate) fn write_values(&self, offset: u64, bytes: &[u8]) -> Result<()> {
        self.file.write_at(bytes, offset).map_err(disk_error)
    }

    /// Writes `value` and its checksum to the free run of pages at `number`. Uses file writes
    /// of whole pages: through the map each page would fault, and the kernel would read or
    /// clear it first. The run gets a wrong checksum unless it `is_intact`, so that the scrub
    /// keeps reporting it.
    pub(crate) fn write_run(
        &self,
        token: &BatchToken,
        number: PageNumber,
        value: &[u8],
        is_intact: bool,
    ) -> Result<()> {
        let pages = run_pages(value.len());
        assert!(
            self.contains(Extent {
                page: number,
                pages
            }),
            "run {number} ends beyond the file"
        );
        let mut head = page::run_head(token.birth, number, value);
        head[0] ^= u8::from(!is_intact);
        let mut part = Vec::with_capacity(RUN_PART_BYTES.min(pages as usize * PAGE_BYTES));
        part.extend_from_slice(&head);
        let mut rest = value;
        let mut offset = number.offset();
        loop {
            let taken = rest.len().min(RUN_PART_BYTES - part.len());
            part.extend_from_slice(&rest[..taken]);
            rest = &rest[taken..];
            part.resize(part.len().next_multiple_of(PAGE_BYTES), 0);
            self.file.write_at(&part, offset).map_err(disk_error)?;
            if rest.is_empty() {
                break;
            }
            offset += part.len() as u64;
            part.clear();
        }
        self.set_verified(number);
        self.was_read.insert(Extent::one(number));
        Ok(())
    }

    /// Returns whether this is the first read of the overflow run or segment at page `number`.
    pub(super) fn is_first_read(&self, number: PageNumber) -> bool {
        let is_first = number.0 < self.end() && !self.was_read.contains(Extent::one(number));
        if is_first {
            self.was_read.insert(Extent::one(number));
        }
        is_first
    }

    /// Writes zeroes to the free page `number` if it is not in memory. Otherwise the first write
    /// through the mapping would wait until the page's obsolete content is read from the disk.
    pub(crate) fn zero_if_absent(&self, number: PageNumber) -> Result<()> {
        const EMPTY: [u8; PAGE_BYTES] = [0; PAGE_BYTES];
        if self.is_resident(number) {
            return Ok(());
        }
        let written = self.file.write_at(&EMPTY, number.offset());
        written.map_err(disk_error)
    }

    pub(super) fn is_resident(&self, number: PageNumber) -> bool {
        number.0 >= self.end() || self.absent_bytes(Extent::one(number)) == 0
    }

    #[inline]
    pub(super) fn address(&self, number: PageNumber) -> *mut TreePage {
        let base = self.base.load(Ordering::Acquire);
        base.cast::<TreePage>().wrapping_add(number.0 as usize)
    }

    #[inline]
    pub(super) fn is_verified(&self, number: PageNumber) -> bool {
        self.verified.contains(Extent::one(number))
    }

    pub(super) fn set_verified(&self, number: PageNumber) {
        self.verified.insert(Extent::one(number));
    }

    /// Verifies a page before its first use.
    #[cold]
    pub(super) fn verify(&self, number: PageNumber) -> Result<()> {
        let kind = self.checked(number)?.kind();
        if matches!(kind, Some(Kind::Bitmap | Kind::Directory)) {
            // A page of the free map must not be marked as verified: it has no slot array, and tree
            // readers trust the slot array of any verified page.
            return Err(self.damaged(number, PageDamage::WrongKind { kind }));
        }
        self.set_verified(number);
        Ok(())
    }

    /// Returns a page that already existed when the store was opened. Fails if the page is corrupt
    /// beyond repair.
    pub(super) fn checked(&self, number: PageNumber) -> Result<&TreePage> {
        match self.checked_as_it_is(number) {
            Err(error) if self.repair(number) => self.check(number, false).map_err(|_| error),
            checked => checked,
        }
    }

    fn checked_as_it_is(&self, number: PageNumber) -> Result<&TreePage> {
        self.check_condemned(number)?;
        // A page fault reads only one of the kernel's pages, and the checksum needs all of them.
        if PAGE_BYTES > BLOCK_BYTES && number.0 < self.end() {
            self.request(Extent::one(number));
        }
        let page = self.check(number, false);
        let page = page.map_err(|what| self.damaged(number, what))?;
        if page.birth() > self.opened {
            let what = format!(
                "is from state {}, but the store is at state {}: it was overwritten",
                page.birth(),
                self.opened
            );
            return Err(self.damaged(number, what));
        }
        Ok(page)
    }

    fn check_condemned(&self, number: PageNumber) -> Result<()> {
        if lock(&self.condemned).contains(&number) {
            Err(self.damaged(number, "was found damaged before"))
        } else {
            Ok(())
        }
    }

    /// Returns `length` bytes of values at a file offset. They must be published values of the
    /// caller's store state, or the trailer of a segment that was full when the store was opened.
    /// Fails if they lie beyond the end of the file.
    #[inline]
    pub(super) fn values(&self, offset: u64, length: usize) -> Result<&[u8]> {
        if offset + length as u64 > self.end() * PAGE_BYTES as u64 {
            let segment = extent_of((offset / SEGMENT_BYTES) as usize);
            return Err(self.damaged(segment.page, PageDamage::Missing));
        }
        let start = self
            .address(PageNumber(0))
            .cast::<u8>()
            .wrapping_add(offset as usize);
        // SAFETY: the bytes are inside the file. Published values do not change while a state has
        // them, and no value is appended to a segment that was full when the store was opened.
        Ok(unsafe { std::slice::from_raw_parts(start, length) })
    }

    /// Returns all values of a segment of a pinned state.
    pub(super) fn content(&self, index: usize, segment: Segment) -> Result<&[u8]> {
        self.values(index as u64 * SEGMENT_BYTES, segment.length.into())
    }

    /// Fails if a value segment of a pinned state does not match its checksum.
    pub(crate) fn check_segment(&self, index: usize, segment: Segment) -> Result<()> {
        let first = extent_of(index).page;
        let bytes = self.content(index, segment)?;
        let map = self.map.load();
        map.will_need(first.offset() as usize, bytes.len());
        segment
            .check(bytes)
            .map_err(|what| self.damaged(first, what))
    }

    /// Validates the content of a page whose checksum is filled in. If `run` is set, the page must
    /// be the start of an overflow run.
    pub(super) fn check(
        &self,
        number: PageNumber,
        run: bool,
    ) -> std::result::Result<&TreePage, PageDamage> {
        if !(META_PAGES..self.end()).contains(&number.0) {
            return Err(PageDamage::Missing);
        }
        // SAFETY: inside the file; see `StateView::page`.
        let page = unsafe { &*self.address(number) };
        let pages = match (run, page.kind()) {
            (false, Some(Kind::Leaf | Kind::Branch | Kind::Bitmap | Kind::Directory)) => 1,
            (true, Some(Kind::Overflow)) => run_pages(page.run_length()),
            (_, kind) => return Err(PageDamage::WrongKind { kind }),
        };
        if !self.contains(Extent {
            page: number,
            pages,
        }) {
            return Err(PageDamage::RunBeyondFile);
        }
        // SAFETY: the bytes are inside the file, and pages with a checksum do not change while
        // they are read.
        let bytes = unsafe {
            let start = self.address(number).cast::<u8>();
            std::slice::from_raw_parts(start, pages as usize * PAGE_BYTES)
        };
        page::verify(bytes, number).map(|()| page)
    }

    /// Returns whether the mapped content, starting at page `number`, equals `bytes`. Skips pages
    /// that are not in memory. The caller must ensure that the pages are inside the file and have
    /// their checksums filled in.
    pub(crate) fn shows(&self, number: PageNumber, bytes: &[u8]) -> bool {
        bytes.chunks(PAGE_BYTES).zip(0..).all(|(bytes, index)| {
            let page = number + index;
            // SAFETY: as in `check`.
            let shown =
                || unsafe { std::slice::from_raw_parts(self.address(page).cast(), bytes.len()) };
            !self.is_resident(page) || bytes == shown()
        })
    }

    /// Marks a page as corrupt, on disk or in memory, so that all later reads of it fail. The mark
    /// is cleared only by a repair, or when a batch rewrites the page.
    /// Reads of values ignore the mark: they verify their bytes.
    pub(crate) fn condemn(&self, number: PageNumber) {
        lock(&self.condemned).insert(number);
        self.verified.remove(Extent::one(number));
        self.repair(number);
    }

    /// Fills in the checksum of a new page. An overflow run gets its checksum when it is written.
    pub(crate) fn fill_checksum(&self, view: StateView<'_>, number: PageNumber) -> Result<()> {
        if !self.is_verified(number) {
            return Err(self.damaged(number, "should be new, but was never written"));
        }
        let page = view.page(number)?;
        if page.kind() != Some(Kind::Overflow) {
            page.set_checksum(page.checksum());
        }
        Ok(())
    }

    /// Returns an error that names the page, and adds the page to the damage log.
    #[cold]
    pub(crate) fn damaged(&self, page: PageNumber, what: impl Display) -> BackendError {
        let error = damaged(self.file(), page, what);
        self.damage.note(page.0, &error);
        error
    }

    pub(crate) fn damage_log(&self) -> &DamageLog {
        &self.damage
    }
}

/// Maps `file` with address space for four times its `pages`. If the system refuses, falls back to
/// a smaller mapping.
fn reserve(file: &dyn File, pages: u64, capacity: u64) -> Result<Map> {
    let bytes = pages as usize * PAGE_BYTES;
    let most = capacity as usize * PAGE_BYTES;
    for size in [4 * bytes, 2 * bytes, bytes + bytes / 8] {
        match file.map(size.max(MIN_MAP_BYTES).min(most)) {
            Err(error) if error.kind() == ErrorKind::OutOfMemory => {}
            map => return map.inspect(Map::expect_random_access).map_err(disk_error),
        }
    }
    let why = "no address space is left; raise the limit (`ulimit -v`) and restart";
    Err(no_room(file, why.to_owned()))
}

/// Returns an error that callers treat as a disk-full error.
fn no_room(file: &dyn File, why: String) -> BackendError {
    let source = io::Error::new(ErrorKind::StorageFull, why);
    disk_error(DiskError::io("grow", file.path(), 0, source))
}

/// Returns an error that names a page of `file`.
pub(crate) fn damaged(file: &dyn File, page: PageNumber, what: impl Display) -> BackendError {
    BackendError::Damaged {
        path: file.path().to_owned(),
        page: page.0,
        what: what.to_string(),
    }
}

/// Bytes of a large value that are written to its overflow pages at a time.
const RUN_PART_BYTES: usize = 1 << 18;

/// The purpose of a page allocation. It decides how much of the full-disk reserve the allocation
/// must leave free (`reserve.rs`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Claim {
    Entries,
    /// Space for a checkpoint, or for entries that fit nowhere else and may use the reserve.
    Reserve,
    Maintenance,
}
