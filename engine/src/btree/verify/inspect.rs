//! Reading a store's file without opening the store, for `varvectl inspect`. Writes nothing,
//! verifies everything before using it, and never panics on any input.

use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;

use crate::backend::{Applied, BackendError, MAX_TREES, Result, Sums};
use crate::btree::file::{check_page_size, damaged, disk_error};
use crate::btree::page::{
    self, BODY_BYTES, Bitmap, CHUNK_PAGES, FoundMeta, Kind, MAX_DEPTH, META_PAGES, Meta,
    OverflowRef, PAGE_BYTES, PageLink, PageNumber, Place, SEGMENT_PAGES, TreePage, extent_of,
    joined, plus, run_pages, validate,
};
use crate::btree::space::{is_bit_set, read_chain};
use crate::btree::value_log::Segment;
use crate::disk::{Disk, File, OpenMode};

/// Maximum number of faults that [`TreeView::faults`] lists.
pub(crate) const MAX_FAULTS: usize = 100;

/// A read-only handle for inspecting the file of a closed store.
#[derive(Debug)]
pub struct Inspector {
    file: Arc<dyn File>,
    pages: u64,
}

/// The result of reading a meta page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MetaPage {
    /// A valid meta page.
    Valid(Box<MetaFields>),
    /// Only zeroes: never written.
    Blank,
    /// Corrupt or truncated. The string describes the problem.
    Invalid(String),
    /// Written by another program or version. The string describes the content.
    Foreign(String),
}

/// The fields of a meta page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MetaFields {
    /// The sequence number of the checkpoint. Of the two meta pages, the valid one with the higher number
    /// is current.
    pub sequence: u64,
    /// Number of batches committed up to this checkpoint.
    pub state: u64,
    /// The last log entry that is applied.
    pub applied: Applied,
    /// Pages in the file.
    pub end: u64,
    /// Page number of the head of the linked list that locates the pages of the free-space bitmap, or 0.
    pub directory: u64,
    /// For each tree, the root page (0 if the tree is empty), and the number and total bytes of its
    /// entries.
    pub roots: [(u64, Sums); MAX_TREES],
}

/// The header of a page.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PageHeader {
    /// `leaf`, `branch`, `overflow`, `values`, `bitmap` or `directory`, or `None` if the kind is unknown.
    pub kind: Option<&'static str>,
    /// Height above the leaves.
    pub level: u8,
    /// Number of entries in the page: key-value pairs in a leaf, children in a branch.
    pub count: usize,
    /// Byte offset in the page at which the cells (the stored entries) begin. They grow down from the page's
    /// end.
    pub heap: usize,
    /// Bytes within the page that deleted cells still occupy.
    pub garbage: usize,
    /// The common prefix of all keys. Empty if the page is damaged.
    pub prefix: Vec<u8>,
    /// Whether the page's subtree may have values that are stored outside their leaves.
    pub has_overflow: bool,
    /// The number of the state that made the page.
    pub birth: u64,
    /// The page number in the header.
    pub number: u64,
    /// The checksum in the header, and the computed one.
    pub checksums: (u32, u32),
    /// Bytes of value data in the overflow pages that start here, or in the value-log segment that contains
    /// this page.
    pub run_length: usize,
}

/// The content of a slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Payload {
    /// A value in the page.
    Inline(Vec<u8>),
    /// A value that is stored, entirely or except for its first bytes, in an overflow run or a
    /// segment.
    Run {
        /// The page in which the out-of-line bytes of the value begin.
        page: u64,
        /// Number of out-of-line bytes.
        length: u32,
        /// The leading bytes of the value, which are stored in the leaf. The out-of-line bytes follow them.
        before: Vec<u8>,
    },
    /// A child of a branch.
    Child {
        /// The child's page number.
        page: u64,
        /// Number and size of the entries below the child.
        sums: Sums,
        /// Whether the child's subtree may have values that are stored outside their leaves.
        has_overflow: bool,
    },
}

/// The decoded content of a page, as far as it can be decoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PageView {
    /// The decoded header of the page.
    pub header: PageHeader,
    /// A description of the first integrity error found in the page, if any.
    pub fault: Option<String>,
    /// Whether the last checkpoint's free map has the page in use. `None` if the map cannot be
    /// read.
    pub is_used: Option<bool>,
    /// The page's entries: each key with its value or child pointer. Empty unless the page is an intact leaf
    /// or branch.
    pub slots: Vec<(Vec<u8>, Payload)>,
}

/// Statistics of one tree.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TreeView {
    /// The root page, 0 if the tree is empty.
    pub root: u64,
    /// Number of levels.
    pub depth: usize,
    /// Number of leaves.
    pub leaves: u64,
    /// Number of branches.
    pub branches: u64,
    /// Number of values outside the leaves.
    pub runs: u64,
    /// Number of pages that the tree's out-of-line values take up, in overflow pages and value-log segments.
    pub run_pages: u64,
    /// Bytes in use in all leaves, without headers.
    pub leaf_bytes: u64,
    /// Bytes in use in all branches, without headers.
    pub branch_bytes: u64,
    /// The tree's entry count and total bytes, as recorded in the meta page.
    pub booked: Sums,
    /// The tree's entry count and total bytes, as counted by walking it.
    pub found: Sums,
    /// Number of integrity errors found in the tree.
    pub fault_count: u64,
    /// Descriptions of the first `MAX_FAULTS` integrity errors.
    pub faults: Vec<String>,
}

impl TreeView {
    /// Returns how full the leaves are, from 0 to 1.
    pub fn leaf_fill(&self) -> f64 {
        fill(self.leaf_bytes, self.leaves)
    }

    /// Returns how full the branches are, from 0 to 1.
    pub fn branch_fill(&self) -> f64 {
        fill(self.branch_bytes, self.branches)
    }
}

fn fill(bytes: u64, pages: u64) -> f64 {
    bytes as f64 / (pages * BODY_BYTES as u64).max(1) as f64
}

impl Inspector {
    /// Opens an existing file. The disk may be read-only:
    /// [`FrozenDisk`](crate::disk::frozen::FrozenDisk).
    ///
    /// # Errors
    /// `Io` if the file cannot be read, and `PageSize` if a build with other pages wrote it.
    pub fn open(disk: &dyn Disk, path: &Path) -> Result<Self> {
        let file = disk.open(path, OpenMode::Existing).map_err(disk_error)?;
        check_page_size(&*file)?;
        let pages = file.len().map_err(disk_error)? / PAGE_BYTES as u64;
        Ok(Self { file, pages })
    }

    /// Returns the number of whole pages in the file.
    pub fn pages(&self) -> u64 {
        self.pages
    }

    /// Reads both meta pages.
    ///
    /// # Errors
    /// `Io` if the file cannot be read.
    pub fn meta(&self) -> Result<[MetaPage; 2]> {
        let found = self.found()?;
        Ok(found.map(|found| match found {
            FoundMeta::Valid(meta) => MetaPage::Valid(Box::new(MetaFields {
                sequence: meta.sequence,
                state: meta.state.number.0,
                applied: meta.state.applied,
                end: meta.end,
                directory: PageNumber::encode(meta.directory),
                roots: meta
                    .state
                    .roots
                    .map(|root| (PageNumber::encode(root.page), root.sums)),
            })),
            FoundMeta::Blank => MetaPage::Blank,
            FoundMeta::Invalid(what) => MetaPage::Invalid(what),
            FoundMeta::Foreign(what) | FoundMeta::Version(what) => MetaPage::Foreign(what),
        }))
    }

    fn found(&self) -> Result<[FoundMeta; 2]> {
        let read = |page: PageNumber| -> Result<FoundMeta> {
            let mut bytes = [0; PAGE_BYTES];
            let read = self.file.read_at(&mut bytes, page.offset());
            Ok(match read.map_err(disk_error)? {
                0 => FoundMeta::Invalid("the file ends before it".to_owned()),
                _ => Meta::decode(&bytes, page),
            })
        };
        Ok([read(PageNumber(0))?, read(PageNumber(1))?])
    }

    /// Returns the meta page that a store would be opened with.
    fn newest(&self) -> Result<Meta> {
        let newest = FoundMeta::newest(&self.found()?);
        newest.ok_or_else(|| self.damaged(PageNumber(0), "and page 1 are not valid meta pages"))
    }

    fn damaged(&self, page: PageNumber, what: impl Display) -> BackendError {
        damaged(&*self.file, page, what)
    }

    fn read(&self, number: PageNumber, pages: u64) -> Result<Vec<u8>> {
        if (number + pages).0 > self.pages {
            let what = format!(
                "lies beyond the end of the file, which has {} pages",
                self.pages
            );
            return Err(self.damaged(number, what));
        }
        let mut bytes = vec![0; pages as usize * PAGE_BYTES];
        let read = self.file.read_exact_at(&mut bytes, number.offset());
        read.map_err(disk_error)?;
        Ok(bytes)
    }

    /// Reads a page, or a run of `pages` pages, and returns the first page. Fails if the data is
    /// corrupt.
    fn valid(&self, number: PageNumber, pages: u64) -> Result<TreePage> {
        let bytes = self.read(number, pages)?;
        page::verify(&bytes, number).map_err(|what| self.damaged(number, what))?;
        Ok(TreePage::parse(&bytes))
    }

    /// Reads a page that is not a meta page.
    ///
    /// # Errors
    /// `Io` if the file cannot be read, and `Damaged` for a meta page or a page beyond its end.
    pub fn page(&self, number: u64) -> Result<PageView> {
        let number = PageNumber(number);
        if number.0 < META_PAGES {
            return Err(self.damaged(number, "is a meta page"));
        }
        let mut bytes = self.read(number, 1)?;
        let index = number.group();
        let segments = self.segments().unwrap_or_default();
        if let Some(segment) = segments.get(index).filter(|it| it.exists()) {
            let content = self.read(extent_of(index).page, SEGMENT_PAGES)?;
            let actual = crc32c::crc32c(&content[..segment.length.into()]);
            return Ok(PageView {
                header: PageHeader {
                    kind: Some("values"),
                    number: number.0,
                    checksums: (segment.crc, actual),
                    run_length: segment.length.into(),
                    ..PageHeader::default()
                },
                fault: segment.check(&content).err().map(|it| it.to_string()),
                is_used: self.is_used(number).ok(),
                slots: Vec::new(),
            });
        }
        let page = TreePage::parse(&bytes);
        // The length in a damaged page may be anything.
        if page.kind() == Some(Kind::Overflow) && page.run_length() <= page::MAX_VALUE_BYTES {
            let pages = run_pages(page.run_length());
            bytes = self.read(number, pages).unwrap_or(bytes);
        }
        let fault = page::decode(&bytes, number.0).err();
        let is_slotted = validate(&page).is_ok() && (page.is_leaf() || page.is_branch());
        let prefix = if is_slotted { page.prefix() } else { &[] };
        let checked = &bytes[..page::checked_bytes(&bytes).min(bytes.len())];
        Ok(PageView {
            header: PageHeader {
                kind: page.kind().map(name_of),
                level: page.level(),
                count: page.count(),
                heap: page.heap(),
                garbage: page.garbage(),
                prefix: prefix.to_vec(),
                has_overflow: page.has_overflow(),
                birth: page.birth().0,
                number: page.number().0,
                checksums: (page::stored_checksum(checked), page::checksum(checked)),
                run_length: page.run_length(),
            },
            fault,
            is_used: self.is_used(number).ok(),
            slots: if is_slotted { slots(&page) } else { Vec::new() },
        })
    }

    /// Whether the last checkpoint's free map has the page in use.
    fn is_used(&self, number: PageNumber) -> Result<bool> {
        let mut used = None;
        self.bitmaps(&mut |first, bitmap| {
            if (first..first + CHUNK_PAGES).contains(&number.0) {
                used = Some(is_bit_set(bitmap, number.0 - first));
            }
        })?;
        Ok(used.unwrap_or(false))
    }

    /// Visits the bitmap pages of the free map, each with the first page that it describes.
    fn bitmaps(&self, visit: &mut dyn FnMut(u64, &TreePage)) -> Result<()> {
        let meta = self.newest()?;
        let bitmaps = self.chain(meta.directory, meta.end.div_ceil(CHUNK_PAGES))?;
        for (index, bitmap) in (0..).zip(bitmaps) {
            visit(
                index * CHUNK_PAGES,
                &self.whole(PageNumber(bitmap), Kind::Bitmap)?,
            );
        }
        Ok(())
    }

    fn chain(&self, first: Option<PageNumber>, most: u64) -> Result<Vec<u64>> {
        let read = |number| self.whole(number, Kind::Directory);
        // A corrupt meta page must not cause an endless chain to be followed.
        let chain = read_chain(first, most.min(self.pages), read, |page, what| {
            self.damaged(page, what)
        });
        chain.map(|(_, entries)| entries)
    }

    fn segments(&self) -> Result<Vec<Segment>> {
        let words = self.chain(self.newest()?.segments, u64::MAX)?;
        Ok(words.into_iter().map(Segment::decode).collect())
    }

    fn check_segment(&self, index: usize, segment: Segment) -> Result<()> {
        let extent = extent_of(index);
        let checked = segment.check(&self.read(extent.page, extent.pages)?);
        checked.map_err(|what| self.damaged(extent.page, what))
    }

    fn whole(&self, number: PageNumber, kind: Kind) -> Result<TreePage> {
        let page = self.valid(number, 1)?;
        if page.kind() != Some(kind) {
            return Err(self.damaged(number, format!("is not a {} page", name_of(kind))));
        }
        Ok(page)
    }

    /// Returns how many pages the last checkpoint does not use, without the meta pages.
    ///
    /// # Errors
    /// `Io` if the file cannot be read, and `Damaged` if both meta pages or the free map are
    /// corrupt.
    pub fn free_pages(&self) -> Result<u64> {
        let mut used = 0;
        self.bitmaps(&mut |first, bitmap| {
            let pages = CHUNK_PAGES.min(self.pages.saturating_sub(first));
            used += (META_PAGES.saturating_sub(first)..pages)
                .filter(|page| is_bit_set(bitmap, *page))
                .count() as u64;
        })?;
        Ok(self.pages.saturating_sub(META_PAGES).saturating_sub(used))
    }

    /// Walks over a tree as of the last checkpoint. Lists damaged pages, and skips what lies
    /// below them.
    ///
    /// # Errors
    /// `Io` if the file cannot be read, `Damaged` if both meta pages are corrupt, and `UnknownTree`
    /// if `tree` is out of range.
    pub fn tree(&self, tree: usize) -> Result<TreeView> {
        let meta = self.newest()?;
        let Some(root) = meta.state.roots.get(tree) else {
            return Err(BackendError::UnknownTree { tree: tree as u8 });
        };
        let mut walk = TreeWalk {
            inspector: self,
            segments: Vec::new(),
            segment_bytes: 0,
            seen: Bitmap::default(),
            view: TreeView {
                root: PageNumber::encode(root.page),
                booked: root.sums,
                ..TreeView::default()
            },
        };
        walk.seen.grow(self.pages);
        match self.segments() {
            Ok(segments) => walk.segments = segments.into_iter().map(Some).collect(),
            Err(error) => walk.fault(error.to_string()),
        }
        if let Some(link) = PageLink::root(root, meta.state.number) {
            walk.view.found = walk.subtree(link);
        }
        if walk.view.found != root.sums && walk.view.faults.is_empty() {
            let found = walk.view.found;
            let booked = root.sums;
            let what = format!("the tree holds {found:?}, the meta page says {booked:?}");
            walk.fault(what);
        }
        walk.view.run_pages += walk.segment_bytes.div_ceil(PAGE_BYTES as u64);
        Ok(walk.view)
    }
}

fn name_of(kind: Kind) -> &'static str {
    match kind {
        Kind::Leaf => "leaf",
        Kind::Branch => "branch",
        Kind::Overflow => "overflow",
        Kind::Bitmap => "bitmap",
        Kind::Directory => "directory",
    }
}

fn slots(page: &TreePage) -> Vec<(Vec<u8>, Payload)> {
    let payload = |index| {
        if page.is_branch() {
            let child = page.child(index);
            Payload::Child {
                page: child.page.0,
                sums: child.sums,
                has_overflow: child.has_overflow,
            }
        } else {
            match page.value(index).outside() {
                None => Payload::Inline(page.value(index).inline().unwrap_or_default().to_vec()),
                Some(long) => Payload::Run {
                    page: long.place.pages().page.0,
                    length: long.place.len() as u32,
                    before: long.before().to_vec(),
                },
            }
        }
    };
    (0..page.count())
        .map(|index| (joined(page.key_parts(index)), payload(index)))
        .collect()
}

struct TreeWalk<'i> {
    inspector: &'i Inspector,
    /// One bit per visited page. A page that is referred to twice is visited once.
    seen: Bitmap,
    /// The value-log segments by index. An element becomes `None` once the walk has checked that segment.
    segments: Vec<Option<Segment>>,
    /// Total bytes of the values visited so far that are stored in value-log segments instead of leaves.
    segment_bytes: u64,
    view: TreeView,
}

impl TreeWalk<'_> {
    fn fault(&mut self, what: String) {
        self.view.fault_count += 1;
        if self.view.faults.len() < MAX_FAULTS {
            self.view.faults.push(what);
        }
    }

    /// Marks a page as visited. Returns false if it was marked already.
    fn mark(&mut self, number: PageNumber) -> bool {
        // A page beyond the end of the file is not marked. Reading it will report the fault.
        number.0 >= self.inspector.pages || self.seen.set(number.0, true)
    }

    fn subtree(&mut self, link: PageLink) -> Sums {
        self.view.depth = self.view.depth.max(link.depth + 1);
        let page = match self.tree_page(link) {
            Ok(page) => page,
            Err(error) => {
                self.fault(error.to_string());
                return Sums::default();
            }
        };
        let used = page.used() as u64;
        if page.is_leaf() {
            self.view.leaves += 1;
            self.view.leaf_bytes += used;
            page.long_values()
                .for_each(|(_, long)| self.value(long.place));
            return page.own_sums();
        }
        self.view.branches += 1;
        self.view.branch_bytes += used;
        let mut sums = Sums::default();
        for index in 0..page.count() {
            let child = link.child(&page, index);
            let faults = self.view.fault_count;
            let found = self.subtree(child);
            if faults == self.view.fault_count
                && let Some(what) = child.wrong_sums(found)
            {
                self.fault(self.inspector.damaged(child.page, what).to_string());
            }
            sums = plus(sums, found);
        }
        sums
    }

    fn tree_page(&mut self, link: PageLink) -> Result<TreePage> {
        let inspector = self.inspector;
        let number = link.page;
        let damaged = |what: &str| Err(inspector.damaged(number, what));
        if link.depth == MAX_DEPTH {
            return damaged("lies too deep");
        }
        if !self.mark(number) {
            return damaged("is referred to twice");
        }
        let page = inspector.valid(number, 1)?;
        if !link.fits(&page) {
            return damaged("is not a tree page of that level");
        }
        if page.birth() > link.birth {
            return damaged("is younger than the page that refers to it");
        }
        Ok(page)
    }

    fn value(&mut self, place: Place) {
        self.view.runs += 1;
        let position = match place {
            Place::Segment(position) => position,
            Place::Run(run) => return self.run(run),
        };
        self.segment_bytes += position.len() as u64;
        let index = position.segment();
        let unchecked = self.segments.get_mut(index);
        if let Some(segment) = unchecked.map_or(Some(Segment::default()), Option::take)
            && let Err(error) = self.inspector.check_segment(index, segment)
        {
            self.fault(error.to_string());
        }
    }

    fn run(&mut self, run: OverflowRef) {
        let number = run.page;
        let pages = run.pages();
        self.view.run_pages += pages;
        let inspector = self.inspector;
        let checked = inspector.valid(number, pages).and_then(|page| {
            let checked = run.check_start(&page);
            checked.map_err(|what| inspector.damaged(number, what))
        });
        if let Err(error) = checked {
            self.fault(error.to_string());
        } else if !self.mark(number) {
            let error = inspector.damaged(number, "is referred to twice");
            self.fault(error.to_string());
        }
    }
}
