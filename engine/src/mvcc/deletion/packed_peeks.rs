//! Copies of keys and of the beginnings of their values, in one buffer.

use std::borrow::Cow;

use crate::backend::{PackedEntries, Peek};

#[derive(Default)]
pub(in crate::mvcc) struct PackedPeeks {
    entries: PackedEntries,
    /// The whole length of each value.
    lengths: Vec<usize>,
    bytes: usize,
}

impl PackedPeeks {
    pub(super) fn clear(&mut self) {
        self.entries.clear();
        self.lengths.clear();
        self.bytes = 0;
    }

    pub(in crate::mvcc) fn push(&mut self, key: &[u8], found: &Peek<'_>) {
        self.entries.push(key, &found.bytes);
        self.lengths.push(found.length);
        self.bytes += key.len() + found.length;
    }

    pub(super) fn count(&self) -> usize {
        self.entries.count()
    }

    /// Returns the bytes of the keys and of the whole values.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(in crate::mvcc) fn iter(&self) -> impl Iterator<Item = (&[u8], Peek<'_>)> {
        let entries = self.entries.iter().zip(&self.lengths);
        entries.map(|((key, bytes), &length)| {
            let bytes = Cow::Borrowed(bytes);
            (key, Peek { bytes, length })
        })
    }

    /// Returns the first and the last key.
    pub(super) fn span(&self) -> Option<(&[u8], &[u8])> {
        let (first, _) = self.entries.iter().next()?;
        Some((first, self.entries.iter().next_back()?.0))
    }
}
