//! Reads through the compression layer: the caller sees only decoded values.

use std::borrow::Cow;
use std::ops::{ControlFlow, Deref};
use std::sync::Arc;

use super::bases::{self, BaseId};
use super::form::{self, Body};
use super::{Codec, Layer, OWN_TREE, Tag, bounds_of_values, corrupt};
use crate::backend::{
    Applied, BackendError, Bounds, Direction, MAX_TREES, Peek, PeekVisitor, Read, Result, Snapshot,
    Sums, TreeId, Visitor, break_on_error,
};
use crate::compression::{delta, lz4};

/// Maximum number of unreadable keys that the integrity check lists in its error.
const MAX_NAMED_KEYS: usize = 20;

/// A snapshot or a batch of an engine, wrapped so that reads decode its values.
pub(super) struct Compressed<T> {
    pub(super) inner: T,
    pub(super) layer: Arc<Layer>,
}

/// The encoding of a stored value, as far as its first bytes show it.
enum Glimpse<'s> {
    /// The value is stored without encoding.
    AsItIs,
    /// The encoded body after any uncompressed prefixes, and the number of its bytes that the peek
    /// did not return.
    Encoded(Body<'s>, usize),
    /// The peeked bytes are too few to show the encoding, or are invalid.
    Unclear,
}

/// The way in which a value is stored. Lengths are those of plain bytes, without heads.
#[derive(Debug, Clone, Copy)]
pub(super) enum Shape {
    AsItIs {
        length: usize,
    },
    Packed {
        id: BaseId,
        length: usize,
    },
    Delta {
        length: usize,
        base: BaseId,
        base_length: usize,
        is_base: bool,
    },
    Shared {
        length: usize,
        base: BaseId,
    },
    /// Encoded in a way that neither has a base nor makes one.
    Other {
        length: usize,
    },
}

impl Shape {
    pub(super) fn is_encoded(self) -> bool {
        !matches!(self, Self::AsItIs { .. })
    }

    pub(super) fn length(self) -> usize {
        let (Self::AsItIs { length }
        | Self::Packed { length, .. }
        | Self::Delta { length, .. }
        | Self::Shared { length, .. }
        | Self::Other { length }) = self;
        length
    }

    /// Returns the length of a value that has a base, and 0 for any other.
    pub(super) fn delta_length(self) -> usize {
        match self {
            Self::Delta { length, .. } | Self::Shared { length, .. } => length,
            _ => 0,
        }
    }
}

fn name_of(tree: TreeId, key: &[u8]) -> String {
    format!("tree {}, key {:?}", tree.0, String::from_utf8_lossy(key))
}

impl<T: Deref<Target: Read>> Compressed<T> {
    pub(super) fn codec(&self) -> &Codec {
        &self.layer.codec
    }

    /// Notes that the value of `key` cannot be decoded, and returns the error.
    fn damaged(&self, tree: TreeId, key: &[u8]) -> BackendError {
        let name = name_of(tree, key);
        let error = corrupt(format!("{name}: the compressed value is invalid"));
        self.layer.note_if_damage(&error);
        error
    }

    /// Replaces `out` by the value of `key`, whose form is `encoded`.
    fn decode(&self, tree: TreeId, key: &[u8], encoded: &[u8], out: &mut Vec<u8>) -> Result<()> {
        out.clear();
        let decoded = match form::parse(encoded, |head| out.extend_from_slice(head)) {
            Some(Body::Plain(rest)) => {
                out.extend_from_slice(rest);
                Some(())
            }
            Some(Body::Lz4 { length, block }) => lz4::unpack(block, length, out),
            Some(Body::Packed(packed)) => self.layer.append_packed(&packed, out),
            Some(Body::Delta(delta)) => {
                delta.apply(&self.layer.base_of_delta(&*self.inner, delta.base)?, out)
            }
            Some(Body::Shared(delta)) => delta.apply(&self.layer, &*self.inner, out)?,
            None => None,
        };
        decoded.ok_or_else(|| self.damaged(tree, key))
    }

    /// Parses the first bytes of a stored value, and passes its uncompressed prefixes (heads) to
    /// `visit`.
    fn glimpse<'s>(
        &self,
        tree: TreeId,
        stored: &'s Peek<'_>,
        visit: impl FnMut(&'s [u8]),
    ) -> Glimpse<'s> {
        let hidden = stored.length - stored.bytes.len();
        if hidden > 0 && stored.bytes.len() < size_of::<Tag>() {
            return Glimpse::Unclear;
        }
        let Some(encoded) = self.codec().encoded(tree, &stored.bytes) else {
            return Glimpse::AsItIs;
        };
        match form::parse(encoded, visit) {
            // The peek ends before the byte that identifies the body's form.
            Some(Body::Plain([])) if hidden > 0 => Glimpse::Unclear,
            Some(body) => Glimpse::Encoded(body, hidden),
            None => Glimpse::Unclear,
        }
    }

    /// Returns the shape of a stored value, or `None` if its peeked bytes do not show it.
    pub(super) fn peeked_shape(&self, tree: TreeId, stored: &Peek<'_>) -> Option<Shape> {
        let (body, hidden) = match self.glimpse(tree, stored, |_| ()) {
            Glimpse::AsItIs => {
                let length = stored.length;
                return Some(Shape::AsItIs { length });
            }
            Glimpse::Encoded(body, hidden) => (body, hidden),
            Glimpse::Unclear => return None,
        };
        Some(match body {
            Body::Plain(bytes) => Shape::Other {
                length: bytes.len() + hidden,
            },
            Body::Lz4 { length, .. } => Shape::Other { length },
            Body::Packed(packed) => Shape::Packed {
                id: packed.id,
                length: packed.length,
            },
            Body::Delta(delta) => Shape::Delta {
                length: delta.length,
                base: delta.base,
                base_length: delta.base_length,
                is_base: delta.is_base,
            },
            Body::Shared(delta) => Shape::Shared {
                length: delta.length,
                base: delta.base,
            },
        })
    }

    /// Returns the shape of the value of `key`. Reads all of it if `stored` is too short to tell.
    pub(super) fn shape(&self, tree: TreeId, key: &[u8], stored: &Peek<'_>) -> Result<Shape> {
        match self.peeked_shape(tree, stored) {
            Some(shape) => Ok(shape),
            None if stored.is_whole() => Err(self.damaged(tree, key)),
            None => {
                let whole = self.inner.get(tree, key)?.unwrap_or_default();
                self.shape(tree, key, &Peek::whole(whole))
            }
        }
    }

    /// Returns enough of the stored value of `key` to show its heads and its form.
    pub(super) fn beginning(&self, tree: TreeId, key: &[u8]) -> Result<Option<Peek<'_>>> {
        match self.inner.peek(tree, key)? {
            Some(stored) if self.peeked_shape(tree, &stored).is_none() => {
                Ok(self.inner.get(tree, key)?.map(Peek::whole))
            }
            stored => Ok(stored),
        }
    }

    /// Returns the head of a compressed value without a copy, if it has exactly one.
    fn sole_head<'s>(&self, tree: TreeId, stored: &Peek<'s>) -> Option<Peek<'s>> {
        let Cow::Borrowed(stored) = stored.bytes else {
            return None;
        };
        let mut head = &[][..];
        let mut heads = 0;
        let body = form::parse(self.codec().encoded(tree, stored)?, |it| {
            head = it;
            heads += 1;
        });
        let length = match body.filter(|_| heads == 1)? {
            Body::Packed(packed) => packed.length,
            Body::Delta(delta) => delta.length,
            _ => return None,
        };
        Some(Peek {
            bytes: Cow::Borrowed(head),
            length: head.len() + length,
        })
    }

    /// Replaces `out` with the first bytes of the decoded value, without reading its base if
    /// possible. Returns the value's length, or `None` if `stored` is not encoded.
    fn uncover(
        &self,
        tree: TreeId,
        key: &[u8],
        stored: &Peek<'_>,
        out: &mut Vec<u8>,
    ) -> Result<Option<usize>> {
        out.clear();
        let (beginning, length) = match self.glimpse(tree, stored, |it| out.extend_from_slice(it)) {
            Glimpse::AsItIs => return Ok(None),
            Glimpse::Encoded(Body::Plain(bytes), hidden) => (Some(bytes), bytes.len() + hidden),
            Glimpse::Encoded(Body::Lz4 { length, .. }, _) => (Some(&[][..]), length),
            Glimpse::Encoded(Body::Shared(delta), _) => (delta::head(delta.bytes), delta.length),
            // The heads of these forms hold all that the layer above has asked for.
            Glimpse::Encoded(Body::Packed(it), _) => return Ok(Some(out.len() + it.length)),
            Glimpse::Encoded(Body::Delta(it), _) => return Ok(Some(out.len() + it.length)),
            Glimpse::Unclear => (None, 0),
        };
        let missing = self.codec().peeked_bytes().saturating_sub(out.len());
        let needed = missing.min(length);
        match beginning.filter(|it| (needed..=length).contains(&it.len())) {
            Some(beginning) => {
                let length = out.len() + length;
                out.extend_from_slice(beginning);
                Ok(Some(length))
            }
            None => {
                let encoded = self.codec().encoded(tree, &stored.bytes);
                match encoded.filter(|_| stored.is_whole()) {
                    Some(encoded) => self.decode(tree, key, encoded, out)?,
                    None => *out = self.get(tree, key)?.unwrap_or_default().into_owned(),
                }
                Ok(Some(out.len()))
            }
        }
    }

    /// Decodes all values, and fails if any cannot be decoded. The error lists their keys. The
    /// engine's own check reports the plain values that it cannot read.
    pub(super) fn check_values(&self) -> Result<()> {
        let mut count = 0;
        let mut names = Vec::new();
        let mut cause = None;
        for tree in (0..MAX_TREES as u8).map(TreeId) {
            let visit = &mut |key: &[u8], stored: Peek<'_>| {
                if (self.peeked_shape(tree, &stored)).is_none_or(Shape::is_encoded)
                    && let Err(error) = self.get(tree, key)
                {
                    cause.get_or_insert(error);
                    count += 1;
                    names.extend((count <= MAX_NAMED_KEYS).then(|| name_of(tree, key)));
                }
                ControlFlow::Continue(())
            };
            let bounds = bounds_of_values(tree);
            // A scan stops at corruption, so a backward scan reads the entries beyond it.
            if (self.inner)
                .peek_scan(tree, bounds, Direction::Forward, visit)
                .is_err()
            {
                let _ = (self.inner).peek_scan(tree, bounds, Direction::Backward, visit);
            }
        }
        match cause {
            Some(cause) if cause.is_damage() => Err(BackendError::corrupt(
                super::NAME,
                format!(
                    "at least {count} values cannot be read, among them {}. The first cause: {cause}",
                    names.join("; ")
                ),
            )),
            Some(cause) => Err(cause),
            None if self.layer.damage.is_empty() => Ok(()),
            None => Err(corrupt("a base is invalid, and only its copy is intact")),
        }
    }
}

#[deny(clippy::missing_trait_methods)]
impl<T: Deref<Target: Read>> Read for Compressed<T> {
    fn get(&self, tree: TreeId, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>> {
        let found = self.inner.get(tree, key)?;
        let Some(encoded) = found.as_ref().and_then(|it| self.codec().encoded(tree, it)) else {
            return Ok(found);
        };
        let mut value = Vec::new();
        self.decode(tree, key, encoded, &mut value)?;
        Ok(Some(Cow::Owned(value)))
    }

    fn scan(
        &self,
        tree: TreeId,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<()> {
        let mut value = Vec::new();
        let mut failed = Ok(());
        (self.inner).scan(tree, bounds, direction, &mut |key, stored| {
            let Some(encoded) = self.codec().encoded(tree, stored) else {
                return visit(key, stored);
            };
            let decoded = self.decode(tree, key, encoded, &mut value);
            break_on_error(decoded.map(|()| visit(key, &value)), &mut failed)
        })?;
        failed
    }

    fn peek(&self, tree: TreeId, key: &[u8]) -> Result<Option<Peek<'_>>> {
        let Some(stored) = self.inner.peek(tree, key)? else {
            return Ok(None);
        };
        if let Some(peek) = self.sole_head(tree, &stored) {
            return Ok(Some(peek));
        }
        let mut bytes = Vec::new();
        let length = self.uncover(tree, key, &stored, &mut bytes)?;
        let bytes = Cow::Owned(bytes);
        Ok(Some(length.map_or(stored, |length| Peek { bytes, length })))
    }

    fn peek_scan(
        &self,
        tree: TreeId,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut PeekVisitor<'_>,
    ) -> Result<()> {
        let mut bytes = Vec::new();
        let mut failed = Ok(());
        (self.inner).peek_scan(tree, bounds, direction, &mut |key, stored| {
            if let Some(head) = self.sole_head(tree, &stored) {
                return visit(key, head);
            }
            let length = self.uncover(tree, key, &stored, &mut bytes);
            let bytes = Cow::Borrowed(&bytes[..]);
            let plain = length.map(|it| it.map_or(stored, |length| Peek { bytes, length }));
            break_on_error(plain.map(|plain| visit(key, plain)), &mut failed)
        })?;
        failed
    }

    /// Counts plain bytes in a `Kv`, by a scan if the engine's sums lack them.
    fn sums(&self, tree: TreeId, bounds: Bounds<'_>) -> Result<Sums> {
        match self.codec().tag {
            Some(_) if !super::has_plain_sums(&*self.inner)? => {
                super::plain_sums(self, tree, bounds)
            }
            _ => self.inner.sums(tree, bounds),
        }
    }
}

#[deny(clippy::missing_trait_methods)]
impl Snapshot for Compressed<Arc<dyn Snapshot>> {
    fn applied(&self) -> Applied {
        self.inner.applied()
    }

    fn may_wait(&self, get: Option<(TreeId, &[u8])>) -> bool {
        let needs_cold_base = |(tree, key)| {
            let stored = self.inner.peek(tree, key).ok()??;
            let Shape::Delta { base, .. } = self.peeked_shape(tree, &stored)? else {
                return None;
            };
            let place = (OWN_TREE, &bases::key_of(base)[..]);
            Some(!self.layer.cache.contains(base) && self.inner.may_wait(Some(place)))
        };
        self.inner.may_wait(get)
            || self.inner.may_wait(None) && get.and_then(needs_cold_base) == Some(true)
    }

    fn saved_bytes(&self) -> i64 {
        self.inner.saved_bytes()
    }
}
