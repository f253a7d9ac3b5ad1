//! The types in the signatures of the traits: trees, bounds, values and statistics.

use std::borrow::Cow;
use std::ops::{Bound, ControlFlow};

use varve_types::fields::Field;
use varve_types::{DecodeError, Reader};

use super::{BackendError, Result};

/// The number of a tree, below [`MAX_TREES`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TreeId(pub u8);

/// Number of trees in a store.
pub const MAX_TREES: usize = 8;

impl TreeId {
    /// Returns the number as an index into an array of [`MAX_TREES`] trees.
    ///
    /// # Errors
    ///
    /// `UnknownTree` if the number is too high.
    pub fn index(self) -> Result<usize> {
        let index = usize::from(self.0);
        if index < MAX_TREES {
            Ok(index)
        } else {
            Err(BackendError::UnknownTree { tree: self.0 })
        }
    }
}

/// The last log entry whose effect a state includes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Hash)]
pub struct Applied {
    /// The Raft term of the last applied log entry.
    pub term: u64,
    /// The Raft index of the last applied log entry.
    pub index: u64,
}

impl Field<'_> for Applied {
    const LEAST_SIZE: usize = 16;

    fn encode_field(&self, out: &mut Vec<u8>) {
        self.term.encode_field(out);
        self.index.encode_field(out);
    }

    fn decode_field(reader: &mut Reader<'_>, _: &str) -> std::result::Result<Self, DecodeError> {
        let term = reader.u64("term")?;
        let index = reader.u64("index")?;
        Ok(Self { term, index })
    }
}

/// A key and its value.
pub type Entry<'e> = (&'e [u8], &'e [u8]);

/// Copies of entries in one buffer.
#[derive(Debug, Default)]
pub(crate) struct PackedEntries {
    bytes: Vec<u8>,
    /// For each entry, three offsets into the buffer: start of the key, start of the value, end of the
    /// value.
    offsets: Vec<[usize; 3]>,
}

impl PackedEntries {
    pub(crate) fn count(&self) -> usize {
        self.offsets.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        self.offsets.clear();
    }

    pub(crate) fn push(&mut self, key: &[u8], value: &[u8]) {
        let start = self.bytes();
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
        self.offsets.push([start, start + key.len(), self.bytes()]);
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = Entry<'_>> {
        let offsets = self.offsets.iter();
        offsets.map(|&[key, value, end]| (&self.bytes[key..value], &self.bytes[value..end]))
    }
}

/// The bounds of a scan.
pub type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

pub(crate) const ALL_KEYS: Bounds<'static> = (Bound::Unbounded, Bound::Unbounded);

/// Whether no key can lie within `bounds`, for example because they are inverted.
pub fn is_empty(bounds: Bounds<'_>) -> bool {
    match bounds {
        (Bound::Included(start), Bound::Included(end)) => start > end,
        (Bound::Included(start), Bound::Excluded(end))
        | (Bound::Excluded(start), Bound::Included(end) | Bound::Excluded(end)) => start >= end,
        (Bound::Unbounded, Bound::Excluded(end)) => end.is_empty(),
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
    }
}

/// Returns the first possible key after `key`.
pub(crate) fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// The keys from `start` up to, but without, `end`. The default has all keys.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct KeySpan {
    /// The lowest key.
    pub start: Vec<u8>,
    /// The key after the highest one, or `None` if there is no highest one.
    pub end: Option<Vec<u8>>,
}

impl KeySpan {
    /// Returns whether `key` is among these keys.
    pub fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && self.end.as_deref().is_none_or(|end| key < end)
    }
}

/// A finding of [`Scrub::list_keys`](super::Scrub::list_keys).
#[derive(Debug, Clone, Copy)]
pub enum Listed<'l> {
    /// A key of the tree.
    Key(&'l [u8]),
    /// The keys that a damaged page may have held.
    Lost(&'l KeySpan),
}

/// Called with each finding of a listing, until it returns `Break`.
pub type ListVisitor<'v> = dyn FnMut(Listed<'_>) -> ControlFlow<()> + 'v;

/// The order of a scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// Smallest key first.
    Forward,
    /// Largest key first.
    Backward,
}

/// Called with key and value of each entry, until it returns `Break`.
pub type Visitor<'v> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'v;

/// Returns `Break` if `is_done`, and `Continue` otherwise.
#[inline]
pub(crate) fn break_if(is_done: bool) -> ControlFlow<()> {
    if is_done {
        return ControlFlow::Break(());
    }
    ControlFlow::Continue(())
}

/// Stops a scan if its visitor has failed, and stores the error in `failed`.
#[inline]
pub(crate) fn break_on_error<E>(
    flow: std::result::Result<ControlFlow<()>, E>,
    failed: &mut std::result::Result<(), E>,
) -> ControlFlow<()> {
    flow.unwrap_or_else(|error| {
        *failed = Err(error);
        ControlFlow::Break(())
    })
}

/// Number and size of the entries in a range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Sums {
    /// Number of entries.
    pub entries: u64,
    /// Total bytes of the entries' keys and values.
    pub bytes: u64,
}

/// A value, or its first bytes: see [`Read::peek`](super::Read::peek).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peek<'r> {
    /// The first bytes of the value, or all.
    pub bytes: Cow<'r, [u8]>,
    /// Length of the whole value.
    pub length: usize,
}

impl<'r> Peek<'r> {
    /// Wraps a whole value.
    pub fn whole(value: impl Into<Cow<'r, [u8]>>) -> Self {
        let bytes = value.into();
        Self {
            length: bytes.len(),
            bytes,
        }
    }

    /// Returns whether the peeked bytes are the whole value.
    pub fn is_whole(&self) -> bool {
        self.bytes.len() == self.length
    }
}

/// Called with key and [`Peek`] of each entry, until it returns `Break`.
pub type PeekVisitor<'v> = dyn FnMut(&[u8], Peek<'_>) -> ControlFlow<()> + 'v;

/// The place at which [`Batch::put_and_keep`](super::Batch::put_and_keep) stores the old
/// value.
#[derive(Debug, Clone, Copy)]
pub struct Keep<'k> {
    /// The tree (keyspace) in which a put saves the value that it overwrites.
    pub tree: TreeId,
    /// The key under which a put saves the value that it overwrites. It must differ from the key being put.
    pub key: &'k [u8],
    /// The prefix that a put prepends to the overwritten value when it saves that value under another key.
    pub head: &'k [u8],
}

impl Keep<'_> {
    /// Returns the value to store for the `old` one.
    pub(crate) fn value(&self, old: Option<Cow<'_, [u8]>>) -> Vec<u8> {
        [self.head, &old.unwrap_or_default()].concat()
    }
}

/// Tells an engine how the values of a layer above it begin: see
/// [`BatchHint::Headers`](super::BatchHint::Headers).
pub trait Headers: Send + Sync + std::fmt::Debug {
    /// Returns the header of the value `stored`, or `None` if it has none.
    fn header(&self, tree: TreeId, key: &[u8], stored: &[u8]) -> Option<Header>;

    /// Describes the value with this `beginning`, if it is a version of a key. No engine needs that.
    #[doc(hidden)]
    fn version(&self, _tree: TreeId, _beginning: &[u8]) -> Option<Version> {
        None
    }
}

/// A value that holds a version of a key. Only the layer of
/// [compression](crate::compression::compressed) can read it.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
pub struct Version {
    /// The number of bytes before the user's value.
    pub(crate) fields_bytes: usize,
    /// The entry that holds the version before, if the store still has it.
    pub(crate) predecessor: (TreeId, [u8; 12]),
}

/// The part of a value that an engine keeps beside its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Header {
    /// The number of leading bytes that a [peek](super::Read::peek) should return.
    pub bytes: usize,
    /// The length with which the value counts in [`Sums`], if not with its stored length.
    pub plain_length: Option<u32>,
}

/// How much space a vacuum gives back to the file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VacuumExtent {
    /// All free space, also that inside sparse pages. The B+tree also erases the values that were removed
    /// before, or says [why not](ValueStats::unerased).
    All,
    /// Free space that recent batches did not need.
    Spare {
        /// Whether the store has had no writes for a while, so that the vacuum need not keep free space for
        /// them.
        idle: bool,
    },
}

/// Sizes of a store, for metrics and `endpoint status`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Stats {
    /// Size of the store's files.
    pub file_bytes: u64,
    /// Bytes of the store's files that hold data, as opposed to free space within them.
    pub used_bytes: u64,
    /// Number of snapshots that readers hold.
    pub readers: u64,
    /// Age of the oldest snapshot that a reader holds, in batches committed since. 0 if the engine does not
    /// know.
    pub oldest_reader_states: u64,
    /// Bytes that become free when readers drop old snapshots.
    pub pinned_bytes: u64,
    /// Bytes of replaced pages, which become free at the next checkpoint.
    pub checkpoint_bytes: u64,
}

/// Statistics of an engine that stores values apart from their keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct ValueStats {
    /// Bytes of replaced and deleted values that are not reusable yet.
    pub dead_bytes: u64,
    /// Bytes of values that garbage collection and vacuum have rewritten since the store was opened.
    pub moved_bytes: u64,
    /// Bytes of pages and value segments that checkpoints have written since the store was opened.
    /// They include the moved values.
    pub checkpointed_bytes: u64,
    /// Number of puts since the store was opened that updated a leaf in place instead of copying it.
    pub updates_in_place: u64,
    /// Whether new values are stored as [deltas](crate::compression::compressed).
    pub stores_deltas: bool,
    /// Number of values since the store was opened that were stored as deltas.
    pub deltas: u64,
    /// Number of deltas that were composed from a delta in the log, without reading a base.
    pub composed_deltas: u64,
    /// Number of values since the store was opened that were compressed alone, and may become bases.
    pub packed_values: u64,
    /// Number of such values that took their frame from the log.
    pub adopted_frames: u64,
    /// Number of values that became the base of their successor, without a copy.
    pub promoted_values: u64,
    /// Number of values that a vacuum has encoded again, because their base was a removed version.
    pub rebased_values: u64,
    /// Stored bytes of the bases of all deltas.
    pub base_bytes: u64,
    /// An estimate of the part of `base_bytes` that no value needs any more.
    pub dead_base_bytes: u64,
    /// Number of bases since the store was opened that were removed, because no value needed them.
    pub removed_bases: u64,
    /// Why the last vacuum of [all free space](VacuumExtent::All) has not erased all removed values.
    pub unerased: Option<Unerased>,
}

/// The reason why a vacuum has left bytes of removed values in the store's file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Unerased {
    /// A reader has held an old state for too long.
    #[error(
        "removed values may remain in the file, because a reader holds an old state; try again when it has finished"
    )]
    Reader,
    /// The disk has no room for the live data that must move first.
    #[error(
        "removed values may remain in the file, because the disk is full; free some space and try again"
    )]
    NoRoom,
    /// They lie in damaged pages, or beside values that such pages refer to.
    #[error(
        "removed values may remain in the file, because the store has damaged pages; open it anew and try again, and restore or rescue it if that fails too"
    )]
    Damage,
}

/// The result of an integrity check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct CheckReport {
    /// Number of pages. 0 if the engine has no pages.
    pub pages: u64,
    /// Number of entries in all trees.
    pub entries: u64,
}
