//! [`Entries`]: the iterator of a [`super::Kv`]'s tables.
//!
//! An engine only calls a visitor, so the iterator copies entries into a buffer. Most ranges are
//! abandoned after a few entries, so it reads further ahead only while the caller goes on.

use std::ops::{ControlFlow, Deref};

use super::error::Result;
use super::table::{OwnedEntry, Span};
use crate::backend::{Direction, Read};
use crate::tuning::{FIRST_READ_AHEAD_KEYS, MAX_READ_AHEAD_KEYS, READ_AHEAD_BYTES_PER_KEY};

/// The number of keys that an iterator reads next.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReadAhead(usize);

impl Default for ReadAhead {
    fn default() -> Self {
        Self(FIRST_READ_AHEAD_KEYS)
    }
}

impl ReadAhead {
    /// Returns whether a read ends after this many keys, and bytes of keys and values.
    pub(super) fn is_reached(self, keys: usize, bytes: usize) -> bool {
        keys >= self.0 || bytes >= self.bytes()
    }

    pub(super) fn grow(&mut self) {
        self.0 = (4 * self.0).min(MAX_READ_AHEAD_KEYS);
    }

    fn bytes(self) -> usize {
        self.0 * READ_AHEAD_BYTES_PER_KEY
    }
}

/// Entries that were read ahead at one end of a range, the outermost first.
#[derive(Default)]
struct Buffer {
    bytes: Vec<u8>,
    /// For each entry, the offsets in `bytes` at which its key and its value end.
    ends: Vec<(usize, usize)>,
    /// The number of entries that this end has yielded.
    taken: usize,
    ahead: ReadAhead,
}

impl Buffer {
    fn is_empty(&self) -> bool {
        self.taken == self.ends.len()
    }

    fn clear(&mut self) {
        self.bytes.clear();
        self.ends.clear();
        self.taken = 0;
    }

    /// Reads the first entries of `span`. Returns the rest of it, if there may be more.
    fn fill(
        &mut self,
        state: &(impl Read + ?Sized),
        span: Span,
        direction: Direction,
    ) -> Result<Option<Span>> {
        self.clear();
        self.bytes.reserve(self.ahead.bytes());
        self.ends.reserve(self.ahead.0);
        let mut is_full = false;
        let visit = &mut |key: &[u8], value: &[u8]| {
            self.bytes.extend_from_slice(key);
            let key_end = self.bytes.len();
            self.bytes.extend_from_slice(value);
            self.ends.push((key_end, self.bytes.len()));
            is_full = self.ahead.is_reached(self.ends.len(), self.bytes.len());
            if is_full {
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        };
        state.scan(span.tree, span.bounds(), direction, visit)?;
        self.ahead.grow();
        Ok(is_full.then(|| span.after(self.entry(self.ends.len() - 1).0, direction)))
    }

    fn entry(&self, index: usize) -> (&[u8], &[u8]) {
        let start = index.checked_sub(1).map_or(0, |it| self.ends[it].1);
        let (key_end, end) = self.ends[index];
        (&self.bytes[start..key_end], &self.bytes[key_end..end])
    }

    fn take_outermost(&mut self) -> (&[u8], &[u8]) {
        self.taken += 1;
        self.entry(self.taken - 1)
    }

    fn take_innermost(&mut self) -> Option<(&[u8], &[u8])> {
        if self.is_empty() {
            return None;
        }
        let (key_end, end) = self.ends.pop()?;
        let start = self.ends.last().map_or(0, |it| it.1);
        Some((&self.bytes[start..key_end], &self.bytes[key_end..end]))
    }
}

/// An iterator over keys and values in order, from either end. It ends after an error.
pub struct Entries<S> {
    state: S,
    prefix_bytes: usize,
    /// The key range that the iterator has not yet fetched from the store. `None` once it has fetched all.
    rest: Option<Span>,
    front: Buffer,
    back: Buffer,
}

impl<S> Entries<S> {
    pub(super) fn new(state: S, span: Span) -> Self {
        Self {
            state,
            prefix_bytes: span.prefix_bytes,
            rest: Some(span),
            front: Buffer::default(),
            back: Buffer::default(),
        }
    }
}

impl<S: Deref<Target: Read>> Entries<S> {
    /// Moves one end of the range inwards, like a cursor, and lends its entry until the next call.
    /// Unlike [`Iterator::next`], this allocates nothing for the entry.
    ///
    /// ```
    /// # use varve_engine::backend::Direction;
    /// # use varve_engine::db::*;
    /// # let dir = tempfile::tempdir()?;
    /// # let kv = Kv::open(&dir, Options::default())?;
    /// kv.load_sorted([("a", "1"), ("b", "22")])?;
    /// let mut cursor = kv.range(..)?;
    /// let mut bytes = 0;
    /// while let Some((_key, value)) = cursor.step(Direction::Forward)? {
    ///     bytes += value.len();
    /// }
    /// assert_eq!(bytes, 3);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// Those [of reads](super::DbError#errors-of-reads).
    pub fn step(&mut self, direction: Direction) -> Result<Option<(&[u8], &[u8])>> {
        let (near, far) = match direction {
            Direction::Forward => (&mut self.front, &mut self.back),
            Direction::Backward => (&mut self.back, &mut self.front),
        };
        if near.is_empty()
            && let Some(rest) = self.rest.take()
        {
            self.rest = near.fill(&*self.state, rest, direction).inspect_err(|_| {
                near.clear();
                far.clear();
            })?;
        }
        let entry = if near.is_empty() {
            far.take_innermost()
        } else {
            Some(near.take_outermost())
        };
        Ok(entry.map(|(key, value)| (&key[self.prefix_bytes..], value)))
    }

    pub(super) fn copy_next(&mut self, direction: Direction) -> Option<Result<OwnedEntry>> {
        let entry = self.step(direction).transpose()?;
        Some(entry.map(|(key, value)| (key.to_vec(), value.to_vec())))
    }
}

impl<S: Deref<Target: Read>> Iterator for Entries<S> {
    type Item = Result<OwnedEntry>;

    fn next(&mut self) -> Option<Self::Item> {
        self.copy_next(Direction::Forward)
    }
}

impl<S: Deref<Target: Read>> DoubleEndedIterator for Entries<S> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.copy_next(Direction::Backward)
    }
}

#[cfg(test)]
mod tests {
    use std::borrow::Cow;
    use std::cell::Cell;

    use super::*;
    use crate::backend::{self, Bounds, TreeId, Visitor};

    /// An endless tree that counts the entries that are read.
    struct Endless {
        value: Vec<u8>,
        visited: Cell<usize>,
    }

    impl Read for Endless {
        fn get(&self, _: TreeId, _: &[u8]) -> backend::Result<Option<Cow<'_, [u8]>>> {
            Ok(None)
        }

        fn scan(
            &self,
            _: TreeId,
            _: Bounds<'_>,
            _: Direction,
            visit: &mut Visitor<'_>,
        ) -> backend::Result<()> {
            loop {
                self.visited.set(self.visited.get() + 1);
                if visit(b"key", &self.value).is_break() {
                    return Ok(());
                }
            }
        }
    }

    #[test]
    fn an_iterator_reads_little_more_than_its_caller_takes() {
        for (value_bytes, taken, visited) in [(8, 10, 10), (8, 11, 50), (8, 600, 722), (9000, 1, 1)]
        {
            let state = Endless {
                value: vec![0; value_bytes],
                visited: Cell::new(0),
            };
            assert_eq!(
                Span::whole(TreeId(0)).entries(&state).take(taken).count(),
                taken
            );
            assert_eq!(state.visited.get(), visited);
        }
    }
}
