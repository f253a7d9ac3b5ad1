//! Look-ahead: loads the pages for the next commands.

use std::ops::Range;

use varve_types::{Command, opcode};

use super::LayeredBatch;
use crate::backend::{BatchHint, TreeId};

/// Number of commands whose keys are prefetched into the CPU cache at a time. It is about the number
/// of cache misses that a core can have outstanding.
pub(crate) const NEAR: usize = 16;
/// Number of upcoming commands whose pages are read ahead from the disk together. A disk is fastest with
/// many concurrent reads.
pub(crate) const FAR: usize = 512;

/// Reads commands ahead of the writer, and has the engine load the pages that they need:
/// from the disk for many commands ahead, from memory for a few.
#[derive(Debug)]
pub struct Lookahead<'a, I> {
    commands: I,
    /// The first key of each command in the read-ahead window of up to [`FAR`] commands. Empty for a
    /// command without a key.
    keys: Vec<&'a [u8]>,
    /// The position of the next command to apply within the read-ahead window.
    next: usize,
    /// The first key of each command in the read-ahead window that always needs the whole value: a
    /// deletion, or a compressed transaction.
    whole: Vec<&'a [u8]>,
}

impl<'a, I: Iterator<Item = (u8, &'a [u8])>> Lookahead<'a, I> {
    /// Starts before the first of `commands`, given as opcode and body.
    pub fn new(commands: I) -> Self {
        Self {
            commands,
            keys: Vec::new(),
            next: 0,
            whole: Vec::new(),
        }
    }

    /// Prefetches the entries of `tree` that upcoming commands need. Must be called before each
    /// command. With `whole`, also reads their whole values ahead.
    pub fn step(&mut self, batch: &mut LayeredBatch<'_>, tree: TreeId, whole: bool) {
        let next = self.advance();
        if next.start == 0 && !next.is_empty() {
            let keys = &self.keys;
            batch.hint(BatchHint::ReadAhead { tree, keys, whole });
            if !whole && !self.whole.is_empty() {
                let keys = &self.whole;
                batch.hint(BatchHint::ReadAhead {
                    tree,
                    keys,
                    whole: true,
                });
            }
        }
        if !next.is_empty() {
            let keys = &self.keys[next];
            batch.hint(BatchHint::Prefetch { tree, keys });
        }
    }

    /// Advances by one command. Returns the range of `keys` to load now, which is usually empty.
    /// The range starts at 0 if `keys` was refilled.
    fn advance(&mut self) -> Range<usize> {
        if self.next == self.keys.len() {
            self.keys.clear();
            self.whole.clear();
            for (opcode, body) in self.commands.by_ref().take(FAR) {
                let key = Command::first_key(opcode, body).unwrap_or_default();
                self.keys.push(key);
                if matches!(opcode, opcode::DELETE_RANGE | opcode::COMPRESSED_TXN) {
                    self.whole.push(key);
                }
            }
            self.next = 0;
        }
        let next = self.next;
        let end = self.keys.len();
        self.next = end.min(next + 1);
        if next.is_multiple_of(NEAR) {
            return next..end.min(next + NEAR);
        }
        next..next
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use varve_types::{Commands, PutRequest, push_command};

    #[test]
    fn every_key_is_prefetched_once_and_before_its_command() {
        let mut bytes = Vec::new();
        for number in 0..40u32 {
            let put = Command::Put(PutRequest {
                key: &number.to_be_bytes(),
                ..PutRequest::default()
            });
            let mut body = Vec::new();
            put.encode_body(&mut body);
            push_command(&mut bytes, put.opcode(), &body);
        }
        let mut ahead = Lookahead::new(Commands::new(&bytes).raw());
        let mut told = 0u32;
        for number in 0..40u32 {
            let next = ahead.advance();
            if !next.is_empty() {
                assert_eq!(told, number);
                assert_eq!(next.start == 0, number == 0, "all are asked for at once");
                assert_eq!(ahead.keys.len(), 40);
                for key in &ahead.keys[next] {
                    assert_eq!(*key, told.to_be_bytes());
                    told += 1;
                }
            }
            assert!(told > number);
        }
        assert!(ahead.advance().is_empty());
        assert_eq!(told, 40);
    }
}
