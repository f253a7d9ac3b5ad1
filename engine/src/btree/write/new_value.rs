//! Decides which bytes of a new value its leaf holds, and stores the others.

use super::batch_pages::BatchPages;
use crate::backend::{Header, Result};
use crate::btree::page::{
    CHECKSUM_BYTES, COPIED_BYTES, COUNT_BYTES, Count, LongValue, MAX_INLINE_ENTRY_BYTES,
    MAX_REFERENCE_BYTES, NewCell, append_checksum, cell_checksum, checksum_of, is_position_only,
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

/// Appends the checksum to `payload`, and returns its cell.
#[inline]
pub(super) fn checked_cell<'c>(
    key: &'c [u8],
    payload: &'c mut Vec<u8>,
    overflow: bool,
) -> NewCell<'c> {
    append_checksum(key, payload, overflow);
    NewCell {
        key,
        payload,
        overflow,
        has_checksum: true,
    }
}

/// Returns how many bytes of a value outside its leaf fit into the cell of `key`, after `payload`.
pub(super) fn room_for_beginning(key: &[u8], payload: &[u8]) -> usize {
    MAX_INLINE_ENTRY_BYTES - key.len() - payload.len() - MAX_REFERENCE_BYTES
}

impl BatchPages<'_> {
    /// Returns the leaf cell for an entry, whose payload lies in `buffer`. Stores the value outside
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
        let own_bytes = key.len() + counted.map_or(0, |_| COUNT_BYTES) + CHECKSUM_BYTES;
        let header_bytes = value.header.map(|header| header.bytes);
        let is_short = self.is_short(key, bytes)
            || header_bytes.is_some_and(|header| bytes.len() <= header + MAX_INLINE_REST_BYTES);
        let is_inline = own_bytes + bytes.len() <= MAX_INLINE_ENTRY_BYTES
            && (is_short || self.must_inline(bytes)?);
        buffer.clear();
        if let Some(length) = counted {
            buffer.extend_from_slice(&Count { length, is_inline }.encode());
            self.add_saved_bytes(i64::from(length) - bytes.len() as i64);
        }
        if is_inline {
            buffer.extend_from_slice(bytes);
        } else if let Some(header_bytes) = header_bytes {
            let (header, rest) = bytes.split_at(header_bytes.min(room_for_beginning(key, buffer)));
            let checksum = Some(checksum_of(rest));
            LongValue::new(self.store_outside(rest)?, &[], checksum).append_to(header, buffer);
        } else if is_position_only(bytes) {
            return self.position_cell(key, bytes, buffer);
        } else {
            let copied = &bytes[..COPIED_BYTES];
            let checksum = Some(checksum_of(bytes));
            LongValue::new(self.store_outside(bytes)?, copied, checksum).append_to(&[], buffer);
        }
        Ok(checked_cell(key, buffer, !is_inline || counted.is_some()))
    }

    #[inline]
    fn position_cell<'c>(
        &mut self,
        key: &'c [u8],
        value: &[u8],
        buffer: &'c mut Vec<u8>,
    ) -> Result<NewCell<'c>> {
        buffer.extend_from_slice(&self.append(value)?.0.to_le_bytes());
        buffer.extend_from_slice(&cell_checksum(key, value).to_le_bytes());
        Ok(NewCell {
            key,
            payload: buffer,
            overflow: true,
            has_checksum: true,
        })
    }

    /// Appends the payload for a value that consists of the intact `head` and the damaged `rest`.
    /// A peek returns the head, and any other read fails.
    pub(super) fn append_damaged(
        &mut self,
        key: &[u8],
        head: &[u8],
        rest: &[u8],
        payload: &mut Vec<u8>,
    ) -> Result<usize> {
        let (head, surplus) = head.split_at(head.len().min(room_for_beginning(key, payload)));
        let mut outside = [surplus, rest].concat();
        // A place cannot be empty.
        outside.resize(outside.len().max(1), 0);
        let place = self.store_damaged(&outside)?;
        LongValue::new(place, &[], Some(!checksum_of(&outside))).append_to(head, payload);
        Ok(head.len() + outside.len())
    }
}
