//! Bases: the versions that deltas refer to. They lie in tree 7, and each serves one key.
//!
//! ```text
//! key    102, id (u64, big-endian)
//! value  the stored form that the version had: plain, or packed
//! ```
//!
//! A version becomes a base when its successor is stored as a delta from it. Its bytes stay where
//! they are, and only their position moves. The heads of a packed version are no part of the base.
//!
//! An LZ4 block is cached only to read a delta from it. Otherwise, decoding it again takes less time than
//! a cache that often misses.
//!
//! Invariant: a base never changes, and an open store never reuses an id. So a cached value is valid
//! for all states of the store.

use std::borrow::Cow;
use std::ops::Deref;
use std::sync::Arc;

use super::form::{self, Body, Packed};
use super::{LIVE_TREE, Layer, OWN_TREE, corrupt};
use crate::backend::{BackendError, Read, Result, TreeId};

/// The id of a base, or of a packed value that may become one. Ids start at 1.
pub(super) type BaseId = u64;

/// The id of a packed value that is never cached and never a base. A delta from it is a *lost* value.
pub(super) const NO_BASE: BaseId = 0;

/// The first byte of the keys of bases.
const PREFIX: u8 = 102;

pub(super) fn key_of(id: BaseId) -> [u8; 9] {
    prefixed(PREFIX, id)
}

pub(super) fn prefixed(prefix: u8, id: BaseId) -> [u8; 9] {
    let mut key = [prefix; 9];
    key[1..].copy_from_slice(&id.to_be_bytes());
    key
}

pub(super) fn id_of(key: &[u8]) -> Option<BaseId> {
    let id = key.strip_prefix(&[PREFIX])?;
    Some(BaseId::from_be_bytes(id.try_into().ok()?))
}

pub(super) fn invalid(id: BaseId) -> BackendError {
    corrupt(format!("base {id} is invalid"))
}

pub(super) fn missing(id: BaseId) -> BackendError {
    match id {
        NO_BASE => corrupt("a value is lost, because it came as a delta from a damaged version"),
        _ => corrupt(format!("base {id} is missing")),
    }
}

/// The plain bytes of a base.
pub(super) enum Base<'r> {
    Unpacked(Arc<Vec<u8>>),
    /// The page cache holds a plain base already, so it is not cached again.
    Stored(Cow<'r, [u8]>),
}

impl Deref for Base<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Unpacked(bytes) => bytes,
            Self::Stored(bytes) => bytes,
        }
    }
}

impl Layer {
    /// Returns the base `id`, which is stored at `place`, to compute a delta from it. Fails if it is
    /// missing or damaged.
    pub(super) fn base_for_update<'r>(
        &self,
        read: &'r (impl Read + ?Sized),
        id: BaseId,
        place: (TreeId, &[u8]),
    ) -> Result<Base<'r>> {
        self.base(read, id, place, |packed| packed.is_frame)
    }

    fn base<'r>(
        &self,
        read: &'r (impl Read + ?Sized),
        id: BaseId,
        place: (TreeId, &[u8]),
        is_worth_caching: fn(&Packed<'_>) -> bool,
    ) -> Result<Base<'r>> {
        if let Some(base) = self.cache.get(id) {
            return Ok(Base::Unpacked(base));
        }
        let noted = |error| {
            self.note_if_damage(&error);
            error
        };
        let stored = read.get(place.0, place.1)?;
        let stored = stored.ok_or_else(|| noted(missing(id)))?;
        let Some(encoded) = self.codec.encoded(LIVE_TREE, &stored) else {
            return Ok(Base::Stored(stored));
        };
        let unpacked = match form::parse(encoded, |_| ()) {
            Some(Body::Packed(packed)) if packed.id == id => {
                self.unpack(&packed, is_worth_caching(&packed))
            }
            _ => None,
        };
        let unpacked = unpacked.ok_or_else(|| noted(invalid(id)))?;
        Ok(Base::Unpacked(unpacked))
    }

    /// Returns the base that a delta in `read` refers to. Fails if it is missing or damaged.
    pub(super) fn base_of_delta<'r>(
        &self,
        read: &'r (impl Read + ?Sized),
        id: BaseId,
    ) -> Result<Base<'r>> {
        self.base(read, id, (OWN_TREE, &key_of(id)), |_| true)
    }

    /// Appends a packed value. Returns `None` if it is invalid.
    pub(super) fn append_packed(&self, packed: &Packed<'_>, out: &mut Vec<u8>) -> Option<()> {
        if packed.id == NO_BASE || !packed.is_frame {
            return packed.unpack(out);
        }
        let value = self
            .cache
            .get(packed.id)
            .or_else(|| self.unpack(packed, true))?;
        out.extend_from_slice(&value);
        (value.len() == packed.length).then_some(())
    }

    fn unpack(&self, packed: &Packed<'_>, is_cached: bool) -> Option<Arc<Vec<u8>>> {
        let mut value = Vec::new();
        packed.unpack(&mut value)?;
        let value = Arc::new(value);
        if is_cached {
            self.cache.insert(packed.id, Arc::clone(&value));
        }
        Some(value)
    }
}
