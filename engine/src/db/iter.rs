//! [`Iter`]: streams a range of keys at one revision.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::Arc;

use varve_types::{KeyRange, KeyValue};

use super::error::Result;
use super::keys::Keys;
use crate::backend::{Direction, successor};
use crate::mvcc::View;

/// The most keys that are read ahead.
pub(super) const CHUNK_KEYS: usize = 256;
/// The bytes of keys and values after which no more are read ahead.
pub(super) const CHUNK_BYTES: usize = 64 << 10;

/// The keys of a range at one revision, in order.
///
/// Later writes do not change the result. While the iterator exists, space that they free
/// cannot be reused. The iterator's memory does not grow with the range.
pub struct Iter {
    view: Arc<View>,
    /// The revision to read at, or 0 for the newest of `view`.
    revision: i64,
    direction: Direction,
    /// The range that is not read yet: its first key, and the key after its last one if it has
    /// an end.
    rest: Option<(Vec<u8>, Option<Vec<u8>>)>,
    chunk: VecDeque<KeyValue>,
}

debug!(Iter);

impl Iter {
    pub(super) fn new(view: Arc<View>, range: &Keys, revision: i64, direction: Direction) -> Self {
        let rest = match range.as_range() {
            KeyRange::One(key) => (key.to_vec(), Some(successor(key))),
            KeyRange::From(key) => (key.to_vec(), None),
            KeyRange::Between(key, end) => (key.to_vec(), Some(end.to_vec())),
        };
        Self {
            view,
            revision,
            direction,
            rest: Some(rest),
            chunk: VecDeque::new(),
        }
    }

    /// Returns the state that the iterator reads.
    pub fn view(&self) -> &Arc<View> {
        &self.view
    }

    /// Reads the next keys of the range.
    fn fill(&mut self) -> Result<()> {
        let Some((from, to)) = self.rest.take() else {
            return Ok(());
        };
        let range = match &to {
            Some(to) => KeyRange::Between(&from, to),
            None => KeyRange::From(&from),
        };
        let (chunk, mut bytes) = (&mut self.chunk, 0);
        let mut is_full = false;
        let visit = &mut |kv: varve_types::KeyValueRef<'_>| {
            bytes += kv.encoded_len();
            chunk.push_back(kv.to_owned());
            is_full = chunk.len() >= CHUNK_KEYS || bytes >= CHUNK_BYTES;
            match is_full {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        };
        self.view
            .scan(range, self.revision, self.direction, visit)?;
        if is_full && let Some(last) = self.chunk.back() {
            self.rest = Some(match self.direction {
                Direction::Forward => (successor(&last.key), to),
                Direction::Backward => (from, Some(last.key.clone())),
            });
        }
        Ok(())
    }
}

impl Iterator for Iter {
    type Item = Result<KeyValue>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.chunk.is_empty()
            && let Err(error) = self.fill()
        {
            return Some(Err(error));
        }
        self.chunk.pop_front().map(Ok)
    }
}
