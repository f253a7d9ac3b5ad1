//! Writes a new bbolt file sequentially. Only one unfinished page of each tree level is in memory.

use std::fs::File;
use std::io::{self, BufWriter, Seek, Write};

use super::{
    BRANCH, BUCKET_BYTES, ELEMENT_BYTES, FREE_LIST, HEADER_BYTES, IS_BUCKET, LEAF, META, Meta,
    u64_at,
};
use crate::paced::Paced;

const PAGE_BYTES: usize = 4096;
/// Page number of the free list, which is empty and follows the two meta pages.
const FREE_LIST_PAGE: u64 = 2;
/// Minimum number of children of a branch other than the root. bbolt panics when it rebalances a
/// page whose parent has fewer children.
const MIN_CHILDREN: usize = 2;
/// A finished leaf has at least this many bytes of content for each byte of padding.
const PADDING_DIVISOR: usize = 12;

/// The header of an entry of a leaf, or of a child of a branch.
type Element = [u8; ELEMENT_BYTES];

/// Writes buckets one after another.
#[derive(Debug)]
pub(crate) struct BoltWriter {
    output: BufWriter<Paced<File>>,
    /// The number of pages written.
    pages: u64,
    /// Name and root page of each bucket.
    buckets: Vec<(Vec<u8>, u64)>,
}

impl BoltWriter {
    /// Starts a file, which must be empty.
    pub(crate) fn new(file: File) -> io::Result<Self> {
        let mut output = BufWriter::with_capacity(256 << 10, Paced::cached(file));
        // Reserve the two meta pages, which are written last.
        output.write_all(&[0; 2 * PAGE_BYTES])?;
        let mut writer = Self {
            output,
            pages: FREE_LIST_PAGE,
            buckets: Vec::new(),
        };
        writer.page(FREE_LIST, &[], &[])?;
        Ok(writer)
    }

    /// Starts a bucket.
    pub(crate) fn bucket(&mut self, name: &[u8]) -> BucketWriter<'_> {
        BucketWriter {
            writer: self,
            name: name.to_vec(),
            levels: vec![Level::default()],
        }
    }

    /// Appends a page and returns its id.
    fn page(&mut self, kind: u16, elements: &[Element], data: &[u8]) -> io::Result<u64> {
        let id = self.pages;
        let used = HEADER_BYTES + size_of_val(elements) + data.len();
        let places = used.div_ceil(PAGE_BYTES);
        let header = header(id, kind, elements.len(), places);
        self.output.write_all(&header)?;
        self.output.write_all(elements.as_flattened())?;
        self.output.write_all(data)?;
        let padding = places * PAGE_BYTES - used;
        self.output.write_all(&[0; PAGE_BYTES][..padding])?;
        self.pages += places as u64;
        Ok(id)
    }

    /// Writes the list of buckets and the meta records. Returns the file and its length.
    pub(crate) fn finish(mut self) -> io::Result<(File, u64)> {
        let mut buckets = std::mem::take(&mut self.buckets);
        buckets.sort_unstable();
        let mut list = Level::default();
        for (name, root) in buckets {
            let mut bucket = [0; BUCKET_BYTES];
            bucket[..8].copy_from_slice(&root.to_le_bytes());
            list.push(&name, ElementBody::Value(IS_BUCKET, &bucket));
        }
        let root = list.write(&mut self)?;
        let mut file = self.output.into_inner()?.into_file();
        file.rewind()?;
        for transaction in 0..2 {
            let meta = Meta {
                page_bytes: PAGE_BYTES as u32,
                root,
                free_list: FREE_LIST_PAGE,
                pages: self.pages,
                transaction,
            };
            let mut page = header(transaction, META, 0, 1).to_vec();
            page.extend_from_slice(&meta.encode());
            page.resize(PAGE_BYTES, 0);
            file.write_all(&page)?;
        }
        Ok((file, self.pages * PAGE_BYTES as u64))
    }
}

fn header(id: u64, kind: u16, count: usize, places: usize) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[..8].copy_from_slice(&id.to_le_bytes());
    header[8..10].copy_from_slice(&kind.to_le_bytes());
    // The count fits into 16 bits. Even in a page with overflow pages, only the first
    // `PADDING_DIVISOR` physical pages and the last one hold many elements, at most 255 each.
    header[10..12].copy_from_slice(&(count as u16).to_le_bytes());
    header[12..].copy_from_slice(&(places as u32 - 1).to_le_bytes());
    header
}

/// The part of an element that follows its key.
#[derive(Clone, Copy)]
enum ElementBody<'a> {
    /// In a leaf: the flags and the value.
    Value(u32, &'a [u8]),
    /// In a branch: the page below.
    Child(u64),
}

/// The unfinished page of a level.
#[derive(Debug, Default)]
struct Level {
    is_branch: bool,
    /// The element headers of the unfinished page, each with the offset of its key in `data`. A header's own
    /// offset field is filled in when the page is written.
    elements: Vec<(Element, usize)>,
    data: Vec<u8>,
    first_key: Vec<u8>,
}

impl Level {
    /// Returns whether the page has room for one more element of this size. A leaf grows by
    /// overflow pages until its padding is small, because values of 2 KiB would otherwise double
    /// the file.
    fn takes(&self, bytes: usize) -> bool {
        let used = HEADER_BYTES + self.elements.len() * ELEMENT_BYTES + self.data.len();
        let padding = used.next_multiple_of(PAGE_BYTES) - used;
        let is_too_empty = if self.is_branch {
            self.elements.len() <= MIN_CHILDREN
        } else {
            padding > used / PADDING_DIVISOR
        };
        is_too_empty || ELEMENT_BYTES + bytes <= padding
    }

    /// Takes the last child out of a branch.
    fn pop_child(&mut self) -> Option<(Vec<u8>, u64)> {
        let (fields, place) = self.elements.pop_if(|_| self.is_branch)?;
        Some((self.data.split_off(place), u64_at(&fields, 8)?))
    }

    fn push(&mut self, key: &[u8], payload: ElementBody<'_>) {
        if self.elements.is_empty() {
            self.first_key = key.to_vec();
        }
        let mut fields = [0; ELEMENT_BYTES];
        let place = self.data.len();
        self.data.extend_from_slice(key);
        let length = (key.len() as u32).to_le_bytes();
        match payload {
            ElementBody::Value(flags, value) => {
                fields[..4].copy_from_slice(&flags.to_le_bytes());
                fields[8..12].copy_from_slice(&length);
                fields[12..].copy_from_slice(&(value.len() as u32).to_le_bytes());
                self.data.extend_from_slice(value);
            }
            ElementBody::Child(id) => {
                self.is_branch = true;
                fields[4..8].copy_from_slice(&length);
                fields[8..].copy_from_slice(&id.to_le_bytes());
            }
        }
        self.elements.push((fields, place));
    }

    /// Writes the page, empties it, and returns its id.
    fn write(&mut self, writer: &mut BoltWriter) -> io::Result<u64> {
        let count = self.elements.len();
        let mut elements = Vec::with_capacity(count);
        for (number, (mut fields, place)) in self.elements.drain(..).enumerate() {
            // The position is relative to the element.
            let position = ((count - number) * ELEMENT_BYTES + place) as u32;
            let at = if self.is_branch { 0 } else { 4 };
            fields[at..at + 4].copy_from_slice(&position.to_le_bytes());
            elements.push(fields);
        }
        let kind = if self.is_branch { BRANCH } else { LEAF };
        let id = writer.page(kind, &elements, &self.data)?;
        self.data.clear();
        Ok(id)
    }
}

/// Writes the entries of a bucket, which must come in order.
#[derive(Debug)]
pub(crate) struct BucketWriter<'w> {
    writer: &'w mut BoltWriter,
    name: Vec<u8>,
    /// The unfinished page of each level of the tree, the leaf first.
    levels: Vec<Level>,
}

impl BucketWriter<'_> {
    /// Appends an entry.
    pub(crate) fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.push(0, key, ElementBody::Value(0, value))
    }

    fn push(&mut self, number: usize, key: &[u8], payload: ElementBody<'_>) -> io::Result<()> {
        if number == self.levels.len() {
            self.levels.push(Level::default());
        }
        let length = match payload {
            ElementBody::Value(_, value) => key.len() + value.len(),
            ElementBody::Child(_) => key.len(),
        };
        if !self.levels[number].takes(length) {
            // Move a branch's last child to the next page. That page may be the last of its level,
            // and would otherwise have too few children.
            let child = self.levels[number].pop_child();
            self.complete(number)?;
            if let Some((key, id)) = child {
                self.levels[number].push(&key, ElementBody::Child(id));
            }
        }
        self.levels[number].push(key, payload);
        Ok(())
    }

    /// Writes the page of a level and adds it to the level above.
    fn complete(&mut self, number: usize) -> io::Result<()> {
        let level = &mut self.levels[number];
        let id = level.write(self.writer)?;
        let first_key = std::mem::take(&mut level.first_key);
        self.push(number + 1, &first_key, ElementBody::Child(id))
    }

    /// Writes the unfinished pages.
    pub(crate) fn finish(mut self) -> io::Result<()> {
        let mut number = 0;
        while number + 1 < self.levels.len() {
            self.complete(number)?;
            number += 1;
        }
        let root = self.levels[number].write(self.writer)?;
        self.writer.buckets.push((self.name, root));
        Ok(())
    }
}
