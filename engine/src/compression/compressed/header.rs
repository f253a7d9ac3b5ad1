//! The part of a stored value that the engine keeps beside its key.
//!
//! It holds the form, the plain length, the base and the fields of the record. So compaction,
//! sweeps, sizes, lists of keys and deletions read leaves only.

use std::sync::Arc;

use super::form::{self, Body};
use super::{Codec, own_keys};
use crate::backend::{Header, Headers, TreeId};

/// The leading bytes of a plain record that stay in its leaf if it follows a head. They include its
/// hash, which lets a write replace it unread.
const PLAIN_BYTES: usize = 64;

/// Tells the engine the header of each value in its stored form.
#[derive(Debug)]
pub(super) struct StoredHeaders {
    pub(super) codec: Codec,
    /// Whether encoded values get a header. Up to cluster version 2, replies depend on the sums of
    /// LZ4 values as they are stored.
    pub(super) covers_encoded: bool,
    /// The headers of plain values, as the layer above has named them.
    pub(super) plain: Option<Arc<dyn Headers>>,
}

impl Headers for StoredHeaders {
    fn header(&self, tree: TreeId, key: &[u8], stored: &[u8]) -> Option<Header> {
        let Some(encoded) = self.codec.encoded(tree, stored) else {
            return self.plain.as_ref()?.header(tree, key, stored);
        };
        if !self.covers_encoded || own_keys(tree).is_some_and(|own| key >= own) {
            return None;
        }
        let mut heads = 0;
        let (length, rest) = match form::parse(encoded, |head| heads += head.len())? {
            Body::Plain(value) => (value.len(), value.len().saturating_sub(PLAIN_BYTES)),
            Body::Lz4 { length, block } => (length, block.len()),
            Body::Packed(packed) => (packed.length, packed.bytes.len()),
            Body::Delta(delta) => (delta.length, delta.bytes.len()),
            Body::Shared(delta) => (delta.length, delta.bytes.len().saturating_sub(PLAIN_BYTES)),
        };
        let plain_length = u32::try_from(heads + length).ok();
        Some(Header {
            bytes: stored.len() - rest,
            plain_length: plain_length.filter(|_| self.codec.is_live(tree)),
        })
    }
}
