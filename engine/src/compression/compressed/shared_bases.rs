//! Reads the deltas of releases 0.4.0 and 0.5.0, whose bases many keys share. A vacuum converts them.
//!
//! ```text
//! delta  length of the value, id of a base, checksum (u32), delta from that base
//! key    100 or, for a copy, 101; id (u64, big-endian)
//! base   id of the parent or 0, length, crc32c (u32) of the base, content
//! ```
//!
//! The checksum of a delta is the crc32c of its base, continued over the delta. The content of a base
//! is a zero byte and the base, or a zstd frame. The frame holds the base, or its delta from the
//! parent. A copy is read only if its base is damaged.

use std::ops::Bound::{Excluded, Included};
use std::sync::Arc;

use super::bases::{self, BaseId};
use super::{Layer, OWN_TREE, corrupt, form};
use crate::backend::{Bounds, Direction, Read, Result, break_if};
use crate::compression::{delta, frame};
use crate::varint;

const PREFIX: u8 = 100;
const COPY_PREFIX: u8 = 101;
/// The keys of all shared bases and of their copies.
pub(super) const KEYS: Bounds<'static> = (Included(&[PREFIX]), Excluded(&[COPY_PREFIX + 1]));
/// The first byte of the content of an uncompressed base. No zstd frame begins with it.
const PLAIN: u8 = 0;
const MAX_ANCESTORS: u8 = 4;

#[derive(Debug, Clone, Copy)]
pub(super) struct SharedDelta<'s> {
    pub(super) length: usize,
    pub(super) base: BaseId,
    checksum: u32,
    pub(super) bytes: &'s [u8],
}

impl<'s> SharedDelta<'s> {
    pub(super) fn parse(stored: &'s [u8]) -> Option<Self> {
        let (length, mut rest) = form::split_length(stored)?;
        let base = varint::take(&mut rest)?;
        let (checksum, bytes) = rest.split_first_chunk()?;
        Some(Self {
            length,
            base,
            checksum: u32::from_le_bytes(*checksum),
            bytes,
        })
    }

    /// Appends the value. Returns `None` if the delta is damaged, and fails if its base is.
    pub(super) fn apply(
        &self,
        layer: &Layer,
        read: &(impl Read + ?Sized),
        out: &mut Vec<u8>,
    ) -> Result<Option<()>> {
        let loaded = load(layer, read, self.base, MAX_ANCESTORS)?;
        let (base, checksum) = split(&loaded);
        if crc32c::crc32c_append(checksum, self.bytes) != self.checksum {
            return Ok(None);
        }
        Ok(delta::apply(base, self.bytes, self.length, out))
    }
}

/// Returns the keys of the base `id` and of its copy.
pub(super) fn keys_of(id: BaseId) -> [[u8; 9]; 2] {
    [PREFIX, COPY_PREFIX].map(|prefix| bases::prefixed(prefix, id))
}

/// Returns up to `most` bases below the id `end`, newest first. Each has the id of its parent, or 0.
pub(super) fn newest_below(
    read: &(impl Read + ?Sized),
    end: BaseId,
    most: usize,
) -> Result<Vec<(BaseId, BaseId)>> {
    let end = bases::prefixed(PREFIX, end);
    let bounds = (KEYS.0, Excluded(&end[..]));
    let mut found = Vec::new();
    read.scan(
        OWN_TREE,
        bounds,
        Direction::Backward,
        &mut |key, mut stored| {
            let id = key[1..].try_into().ok().map(BaseId::from_be_bytes);
            found.push(id.zip(varint::take(&mut stored)));
            break_if(found.len() >= most)
        },
    )?;
    let found: Option<_> = found.into_iter().collect();
    found.ok_or_else(|| corrupt("a base is invalid"))
}

/// Splits the result of [`load`] into the base and its checksum.
fn split(loaded: &[u8]) -> (&[u8], u32) {
    let (base, checksum) = loaded.split_last_chunk().unwrap_or((&[], &[0; 4]));
    (base, u32::from_le_bytes(*checksum))
}

/// Returns a base, followed by its checksum.
fn load(
    layer: &Layer,
    read: &(impl Read + ?Sized),
    id: BaseId,
    ancestors: u8,
) -> Result<Arc<Vec<u8>>> {
    if let Some(base) = layer.cache.get(id) {
        return Ok(base);
    }
    let load_from = |prefix| {
        let stored = read.get(OWN_TREE, &bases::prefixed(prefix, id))?;
        let stored = stored.ok_or_else(|| bases::missing(id))?;
        let mut rest = &*stored;
        let parent = match varint::take(&mut rest) {
            Some(0) => None,
            Some(parent) if parent < id && ancestors > 0 => {
                Some(load(layer, read, parent, ancestors - 1)?)
            }
            _ => return Err(bases::invalid(id)),
        };
        decode(rest, parent.as_ref().map(|it| &it[..])).ok_or_else(|| bases::invalid(id))
    };
    let base = match load_from(PREFIX) {
        Err(error) if error.is_damage() => {
            layer.note_if_damage(&error);
            load_from(COPY_PREFIX).map_err(|_| error)?
        }
        base => base?,
    };
    layer.cache.insert(id, base.clone());
    Ok(base)
}

/// Decodes a stored base from its length on. A delta from the parent is never longer than the base.
fn decode(stored: &[u8], parent: Option<&[u8]>) -> Option<Arc<Vec<u8>>> {
    let (length, rest) = form::split_length(stored)?;
    let (checksum, content) = rest.split_first_chunk()?;
    let mut base = Vec::with_capacity(length + checksum.len());
    match content {
        [PLAIN, plain @ ..] => base.extend_from_slice(plain),
        _ => frame::unpack(content, length, &mut base)?,
    }
    if let Some(parent) = parent {
        let change = std::mem::take(&mut base);
        delta::apply(split(parent).0, &change, length, &mut base)?;
    }
    let is_intact = base.len() == length && crc32c::crc32c(&base).to_le_bytes() == *checksum;
    base.extend_from_slice(checksum);
    is_intact.then(|| base.into())
}

/// Writes the forms of those releases, for tests and for the seeds of the fuzzer.
pub(super) mod samples {
    use super::{BaseId, COPY_PREFIX, PLAIN, PREFIX, bases, delta, frame, varint};

    pub(in crate::compression::compressed) fn key(id: BaseId, is_copy: bool) -> [u8; 9] {
        bases::prefixed(if is_copy { COPY_PREFIX } else { PREFIX }, id)
    }

    /// Returns the stored form of `base`: plain, a frame, or a frame of its delta from `parent`.
    pub(in crate::compression::compressed) fn base(
        base: &[u8],
        is_plain: bool,
        parent: Option<(BaseId, &[u8])>,
    ) -> Vec<u8> {
        let mut stored = Vec::new();
        varint::put(&mut stored, parent.map_or(0, |(id, _)| id));
        varint::put(&mut stored, base.len() as u64);
        stored.extend(crc32c::crc32c(base).to_le_bytes());
        let change = parent.and_then(|(_, parent)| delta::diff(parent, base, 0, usize::MAX));
        if is_plain {
            return [&stored, &[PLAIN][..], base].concat();
        }
        stored.extend(frame::pack(change.as_deref().unwrap_or(base)).unwrap_or_default());
        stored
    }

    /// Returns the stored form of `value` as a delta from `base`.
    pub(in crate::compression::compressed) fn value(
        value: &[u8],
        id: BaseId,
        base: &[u8],
    ) -> Vec<u8> {
        let change = delta::diff(base, value, 64, usize::MAX).unwrap_or_default();
        let mut stored = vec![131];
        varint::put(&mut stored, value.len() as u64);
        varint::put(&mut stored, id);
        stored.extend(crc32c::crc32c_append(crc32c::crc32c(base), &change).to_le_bytes());
        [stored, change].concat()
    }
}
