//! Decides which bytes of a new value its leaf holds, and stores the others.

use super::batch_pages::BatchPages;
use crate::backend::{Header, Result};
use crate::btree::page::{
    COPIED_BYTES, COUNT_BYTES, Count, LongValue, MAX_INLINE_ENTRY_BYTES, NewCell,
    OVERFLOW_REF_BYTES, POSITION_BYTES, is_position_only,
};

/// A value stays in its leaf if at most this many bytes follow its header.
const MAX_INLINE_REST_BYTES: usize = 32;

/// A value that is about to be put.
#[derive(Clone, Copy)]
pub(crate) struct NewValue<'v> {
    pub(crate) bytes: &'v [u8],
    pub(crate) header: Option<Header>,
}

impl NewValue<'_> {
    fn plain_length(&self) -> Option<u32> {
        self.header?.plain_length
    }

    /// Returns the length with which the value counts in the sums.
    pub(crate) fn counted_length(&self) -> usize {
        self.plain_length()
            .map_or(self.bytes.len(), |length| length as usize)
    }
}

impl BatchPages<'_> {
    /// Returns the leaf cell for an entry, whose payload may lie in `buffer`. Stores the value outside
    /// the leaf, unless the value is short or only the leaf has room for it.
    #[inline]
    pub(crate) fn cell<'c>(
        &mut self,
        key: &'c [u8],
        value: NewValue<'c>,
        buffer: &'c mut Vec<u8>,
    ) -> Result<NewCell<'c>> {
        let bytes = value.bytes;
        let counted = value.plain_length();
        let room = MAX_INLINE_ENTRY_BYTES - key.len() - counted.map_or(0, |_| COUNT_BYTES);
        let header_bytes = value.header.map(|header| header.bytes);
        let is_short = self.is_short(key, bytes)
            || header_bytes.is_some_and(|header| bytes.len() <= header + MAX_INLINE_REST_BYTES);
        let is_inline = bytes.len() <= room && (is_short || self.must_inline(bytes)?);
        buffer.clear();
        if let Some(length) = counted {
            buffer.extend_from_slice(&Count { length, is_inline }.encode());
            self.add_saved_bytes(i64::from(length) - bytes.len() as i64);
        } else if is_inline {
            return Ok(NewCell {
                key,
                payload: bytes,
                overflow: false,
            });
        }
        if is_inline {
            buffer.extend_from_slice(bytes);
        } else if let Some(header_bytes) = header_bytes {
            let (header, rest) = bytes.split_at(header_bytes.min(room - OVERFLOW_REF_BYTES));
            LongValue::new(self.store_outside(rest)?, &[]).append_to(header, buffer);
        } else if is_position_only(bytes) {
            buffer.resize(POSITION_BYTES, 0);
            self.store_outside(bytes)?.encode(buffer);
        } else {
            let copied = &bytes[..COPIED_BYTES];
            LongValue::new(self.store_outside(bytes)?, copied).append_to(&[], buffer);
        }
        Ok(NewCell {
            key,
            payload: buffer,
            overflow: true,
        })
    }
}
