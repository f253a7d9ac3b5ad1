//! The scrub: reads every page of the last durable checkpoint from the disk and verifies it, in
//! small steps.
//!
//! It does not read through the memory map, because the page cache would hide damage on the disk.
//! But it compares the pages that are in memory with those on the disk, because readers verify a
//! page only once. It walks down from the roots instead of reading page after page. Only the parent
//! tells which version of a page belongs there (a write that the disk lost leaves an older page,
//! which is valid in itself), and which pages are inside a run and have no header.
//!
//! A pass begins with a checkpoint. So it covers every page that was published before.
//!
//! Invariants:
//! - No checkpoint runs during a step, so the pages of the last checkpoint are not reused.
//! - Checkpoints may run between two steps. A pass therefore continues at a key, not at a page,
//!   and visits every page that was there all the time.
//! - Each step visits at least one page of the lowest level or one long value, whatever its budget.
//!   In each tree, the pass stops at the key that was the largest when the pass entered that tree.
//!   So a pass finishes even while the undo log keeps growing.
//! - A damaged page is repaired if that is possible. A pass does not visit the pages below a branch
//!   that it finds damaged, and continues after them.

use std::fmt::Display;

use crate::backend::{MAX_TREES, ScrubStep, TreeId};
use crate::btree::file::{PageFile, disk_error};
use crate::btree::operations::checkpoint;
use crate::btree::page::{
    self, CRC_BYTES, Extent, HEADER_BYTES, Kind, MAX_DEPTH, Meta, OverflowRef, PAGE_BYTES,
    PageLink, PageNumber, Place, StateNumber, TreePage, extent_of, joined,
};
use crate::btree::scrub_position::ScrubPosition;
use crate::btree::store::{LastCheckpoint, TreeStore};
use crate::btree::value_log::Segment;
use crate::disk::AlignedBuf;
use crate::page_size::pages_for;

/// Maximum number of a value's overflow pages that the scrubber reads at a time.
const RUN_PART_PAGES: u64 = pages_for(256 << 10);

const CHANGED_IN_MEMORY: &str =
    "is intact on the disk, but has changed in memory: test the memory of this machine";

type LastKey<'k> = &'k dyn Fn(TreeId) -> Option<Vec<u8>>;

/// Continues the scrub pass until `budget` bytes are read or the pass is complete. `last_key`
/// returns the largest key of a tree in the newest store state.
pub(crate) fn step(
    store: &TreeStore,
    position: &mut ScrubPosition,
    budget: u64,
    last_key: LastKey<'_>,
) -> ScrubStep {
    if *position == ScrubPosition::Start {
        // If the checkpoint fails, the scrub pass covers the previous one. The next batch or
        // checkpoint reports the error.
        let _ = checkpoint(store);
    }
    let last = store.last_checkpoint();
    let mut walk = Scrubber {
        page_file: store.page_file(),
        last_checkpoint: &last,
        last_key,
        budget,
        step: ScrubStep::default(),
        buffer: AlignedBuf::new(),
    };
    while walk.has_budget() {
        let next = walk.part(std::mem::take(position));
        walk.step.is_finished = next == ScrubPosition::Start;
        *position = next;
        if walk.step.is_finished {
            break;
        }
    }
    walk.step
}

struct Scrubber<'s> {
    page_file: &'s PageFile,
    last_checkpoint: &'s LastCheckpoint,
    last_key: LastKey<'s>,
    budget: u64,
    step: ScrubStep,
    buffer: AlignedBuf,
}

impl Scrubber<'_> {
    fn has_budget(&self) -> bool {
        self.step.read_bytes < self.budget
    }

    /// Does one part of the scrub pass. Returns the next position.
    fn part(&mut self, position: ScrubPosition) -> ScrubPosition {
        let LastCheckpoint { meta, free_map } = self.last_checkpoint;
        match position {
            ScrubPosition::Start => {
                self.meta_page(meta);
                self.start_of(0)
            }
            ScrubPosition::Tree { tree, from, until } => {
                let root = meta.state.roots.get(usize::from(tree));
                let link = root.and_then(|root| PageLink::root(root, meta.state.number));
                let next = link.and_then(|link| self.subtree(link, &from));
                match next.filter(|key| until.as_ref().is_none_or(|last| key <= last)) {
                    Some(from) => ScrubPosition::Tree { tree, from, until },
                    None => self.start_of(tree.saturating_add(1)),
                }
            }
            ScrubPosition::FreeMap(index) => {
                let Some(number) = free_map.pages().nth(index) else {
                    return ScrubPosition::Segment(0);
                };
                let kind = if index < free_map.chains().count() {
                    Kind::Directory
                } else {
                    Kind::Bitmap
                };
                let read = self.page(number, meta.state.number);
                if read.is_some_and(|page| page.kind() != Some(kind)) {
                    self.damaged(number, "is not a page of the free map");
                }
                ScrubPosition::FreeMap(index + 1)
            }
            ScrubPosition::Segment(from) => {
                let mut segments = free_map.segments.iter().enumerate().skip(from);
                let Some((index, segment)) = segments.find(|(_, it)| it.exists()) else {
                    return ScrubPosition::Start;
                };
                self.segment(extent_of(index).page, *segment);
                ScrubPosition::Segment(index + 1)
            }
        }
    }

    /// Returns the scrub position at the start of a tree, or of the free map after the last tree.
    fn start_of(&self, tree: u8) -> ScrubPosition {
        if usize::from(tree) >= MAX_TREES {
            return ScrubPosition::FreeMap(0);
        }
        ScrubPosition::Tree {
            tree,
            from: Vec::new(),
            until: (self.last_key)(TreeId(tree)),
        }
    }

    fn segment(&mut self, first: PageNumber, segment: Segment) {
        let length = usize::from(segment.length);
        if !self.read(first, length.div_ceil(PAGE_BYTES) as u64) {
            return;
        }
        let on_disk = &self.buffer[..length];
        let error = match segment.check(on_disk) {
            Ok(()) if self.page_file.shows(first, on_disk) => return,
            Ok(()) => self.page_file.damaged(first, CHANGED_IN_MEMORY),
            Err(what) => self.page_file.damaged(first, what),
        };
        self.step.damage.push(error);
    }

    /// Verifies the meta page of the last checkpoint, but not the other meta page.
    fn meta_page(&mut self, meta: &Meta) {
        let number = meta.page();
        if self.read(number, 1) && self.buffer[..] != meta.encode() {
            self.damaged(
                number,
                "is not the meta page written by the last checkpoint",
            );
        }
    }

    /// Visits the subtree from the key `from` on. Returns the key to continue at if the budget
    /// is used up before the end.
    fn subtree(&mut self, link: PageLink, from: &[u8]) -> Option<Vec<u8>> {
        let page = self.tree_page(link)?;
        if page.is_leaf() {
            return self.long_values(&page, from);
        }
        let first = page.child_for(from);
        for index in first..page.count() {
            let from = if index == first { from } else { &[] };
            if let Some(stop) = self.subtree(link.child(&page, index), from) {
                return Some(stop);
            }
            if !self.has_budget() && index + 1 < page.count() {
                return Some(joined(page.key_parts(index + 1)));
            }
        }
        None
    }

    /// Reads a leaf or a branch. Returns `None` if it is damaged or not the page that belongs
    /// there.
    fn tree_page(&mut self, link: PageLink) -> Option<TreePage> {
        let page = self.page(link.page, link.birth)?;
        let what = if link.depth == MAX_DEPTH {
            format!("lies more than {MAX_DEPTH} levels deep")
        } else if !link.fits(&page) {
            format!("is of level {}, which does not belong there", page.level())
        } else if let Some(what) = link.wrong_sums(page.own_sums()) {
            format!("{what}: a later write was lost")
        } else {
            return Some(page);
        };
        self.damaged(link.page, what);
        None
    }

    /// Verifies the overflow runs of a leaf, from the key `from` on. Returns the key to continue at
    /// if the budget is used up.
    fn long_values(&mut self, page: &TreePage, from: &[u8]) -> Option<Vec<u8>> {
        let start = page.find(from).unwrap_or_else(|index| index);
        for index in start..page.count() {
            let Some(Place::Run(run)) = page.value(index).place() else {
                continue;
            };
            self.run(run);
            if !self.has_budget() && index + 1 < page.count() {
                return Some(joined(page.key_parts(index + 1)));
            }
        }
        None
    }

    fn run(&mut self, overflow: OverflowRef) {
        let first = overflow.page;
        let pages = overflow.pages();
        let mut left = HEADER_BYTES + overflow.length as usize;
        let mut stored = 0;
        let mut actual = 0;
        let mut is_shown = true;
        let mut done = 0;
        while done < pages {
            let part = (pages - done).min(RUN_PART_PAGES);
            if !self.read(first + done, part) {
                return;
            }
            let mut bytes = &self.buffer[..left.min(self.buffer.len())];
            left -= bytes.len();
            is_shown &= self.page_file.shows(first + done, bytes);
            if done == 0 {
                let head = TreePage::parse(&self.buffer);
                stored = page::stored_checksum(bytes);
                bytes = &bytes[CRC_BYTES..];
                if let Err(what) = overflow.check_start(&head) {
                    return self.damaged(first, what);
                }
            }
            actual = crc32c::crc32c_append(actual, bytes);
            done += part;
        }
        if stored != actual {
            let what = format!("starts a run whose checksum is {actual:08x}, it says {stored:08x}");
            self.damaged(first, what);
        } else if !is_shown {
            self.damaged(first, CHANGED_IN_MEMORY);
        }
    }

    /// Reads and verifies a single page.
    fn page(&mut self, number: PageNumber, parent_birth: StateNumber) -> Option<TreePage> {
        if !self.read(number, 1) {
            return None;
        }
        let page = TreePage::parse(&self.buffer);
        if let Err(what) = page::verify(&self.buffer, number) {
            self.damaged(number, what);
            return None;
        }
        if page.birth() > parent_birth {
            self.damaged(number, "is younger than the page that refers to it");
            return None;
        }
        if !self.page_file.shows(number, &self.buffer) {
            self.damaged(number, CHANGED_IN_MEMORY);
        }
        Some(page)
    }

    /// Reads pages into the buffer. Returns false if that fails.
    fn read(&mut self, number: PageNumber, pages: u64) -> bool {
        if !self.page_file.contains(Extent {
            page: number,
            pages,
        }) {
            self.damaged(
                number,
                "is referred to, but lies beyond the end of the file",
            );
            return false;
        }
        self.buffer.resize(pages as usize * PAGE_BYTES);
        self.step.read_bytes += self.buffer.len() as u64;
        let offset = number.offset();
        let file = self.page_file.file();
        match file.read_direct_at(&mut self.buffer, offset) {
            Ok(read) if read == self.buffer.len() => return true,
            Ok(_) => self.damaged(number, "is cut off: the file ends within it"),
            Err(error) => {
                let error = disk_error(error);
                self.page_file.damage_log().note(number.0, &error);
                self.step.damage.push(error);
            }
        }
        false
    }

    fn damaged(&mut self, number: PageNumber, what: impl Display) {
        let error = self.page_file.damaged(number, what);
        self.page_file.condemn(number);
        self.step.damage.push(error);
    }
}
