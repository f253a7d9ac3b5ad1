//! Chooses the stored form of a new version: a delta from an earlier version of its key if that is
//! short, and otherwise the value alone.

use std::borrow::Cow;
use std::sync::atomic::Ordering::Relaxed;

use super::CompressedBatch;
use crate::backend::{Keep, Peek, Placement, Result, TreeId};
use crate::compression::compressed::Encoding;
use crate::compression::compressed::bases::{self, BaseId, NO_BASE};
use crate::compression::compressed::form::{self, Body, Delta, ESCAPED};
use crate::compression::compressed::read::Shape;
use crate::compression::compressed::{Compression, MAX_PLAIN_BYTES, MAX_RATIO, OWN_TREE};
use crate::compression::{delta, frame, looks_random};
use crate::tuning::{
    DELTA_PERCENT, DELTA_SLACK_BYTES, MAX_BASE_BYTES, MIN_DELTA_BYTES, MIN_ZSTD_BYTES,
    SOLE_DELTA_PERCENT,
};

/// A base serves a value only if it is at most this many times as long. The value may become the
/// base's only user, and computing a delta indexes the whole base.
const MAX_LENGTH_FACTOR: usize = 4;

/// A value that is about to be stored.
#[derive(Clone, Copy)]
pub(super) struct NewVersion<'v> {
    /// The value. It lacks the bytes after its head if they came as a delta.
    bytes: &'v [u8],
    /// The length of its head: the fields of its record, which stay readable without a base.
    head: usize,
    /// The length of the rest.
    length: usize,
    encoding: Option<Encoding<'v>>,
}

impl<'v> NewVersion<'v> {
    /// Returns the bytes after the head, if they are at hand.
    fn body(&self) -> Option<&'v [u8]> {
        Some(&self.bytes[self.head..]).filter(|it| it.len() == self.length)
    }

    fn frame(&self) -> Option<&'v [u8]> {
        let encoding = self.encoding.filter(|it| it.former_length.is_none());
        encoding.map(|it| it.bytes)
    }
}

/// The base that a stored version offers to its successor.
#[derive(Clone, Copy)]
struct Offer<'k> {
    id: BaseId,
    length: usize,
    /// The entry of that version.
    place: (TreeId, &'k [u8]),
    /// Whether the base is that version itself, which must then move to the bases.
    needs_promotion: bool,
}

impl CompressedBatch<'_> {
    pub(super) fn new_version<'v>(
        &self,
        tree: TreeId,
        bytes: &'v [u8],
        encoding: Option<Encoding<'v>>,
    ) -> NewVersion<'v> {
        let head = encoding.map_or_else(|| self.head_of(tree, bytes), |it| it.start);
        NewVersion {
            bytes,
            head,
            length: encoding.map_or(bytes.len() - head, |it| it.length),
            encoding,
        }
    }

    /// Returns the length of the fields with which a record begins, or 0 if they do not matter.
    fn head_of(&self, tree: TreeId, beginning: &[u8]) -> usize {
        let records = self.records.as_ref();
        let version = records.and_then(|records| records.version(tree, beginning));
        version.map_or(0, |it| it.fields_bytes)
    }

    /// Puts a version over the one of shape `former`, which moves to `keep` or is dropped. Returns
    /// false, and changes nothing, if that needs bytes which came only as a delta.
    pub(super) fn put_version(
        &mut self,
        place: (TreeId, &[u8]),
        new: NewVersion<'_>,
        former: Option<Shape>,
        keep: Option<Keep<'_>>,
    ) -> Result<bool> {
        let (tree, key) = place;
        let offer = former.and_then(|former| self.offer(place, former, &new));
        let as_delta = offer.and_then(|offer| Some((offer, self.as_delta(&new, &offer)?)));
        let stored = match as_delta {
            Some((offer, stored)) if offer.needs_promotion => {
                let former = self.as_base_version(&offer, keep.is_some())?;
                self.promote(&offer, &stored)?;
                if let Some(keep) = keep {
                    let head = form::headed(keep.head).unwrap_or_default();
                    let kept = [head, former].concat();
                    (self.store.inner).put_placed(keep.tree, keep.key, &kept, Placement::Near)?;
                }
                return Ok(true);
            }
            Some((_, stored)) => Cow::Owned(stored),
            None if new.body().is_none() => return Ok(false),
            None => {
                self.count_dropped(former.filter(|_| keep.is_none()));
                self.alone(tree, &new)
            }
        };
        self.store_over(tree, key, &stored, former, keep)?;
        Ok(true)
    }

    /// Puts a version whose predecessor, if it has one, lies in another entry: in the history.
    pub(super) fn put_after_predecessor(
        &mut self,
        tree: TreeId,
        key: &[u8],
        value: &[u8],
    ) -> Result<()> {
        let new = self.new_version(tree, value, None);
        let stored = match self.delta_from_predecessor(tree, &new)? {
            Some(stored) => Cow::Owned(stored),
            None => self.alone(tree, &new),
        };
        self.store.inner.put(tree, key, &stored)
    }

    /// Returns the entry in the history that holds the version before `value`, if `value` may be a
    /// delta from it.
    pub(super) fn predecessor(&self, tree: TreeId, value: &[u8]) -> Option<(TreeId, Vec<u8>)> {
        let may_be_delta = self.compression.has_deltas();
        let records = self.records.as_ref().filter(|_| may_be_delta)?;
        let version = records.version(tree, value)?;
        let is_long = value.len() - version.fields_bytes >= MIN_DELTA_BYTES;
        is_long.then(|| (version.predecessor.0, version.predecessor.1.to_vec()))
    }

    fn delta_from_predecessor(
        &mut self,
        tree: TreeId,
        new: &NewVersion<'_>,
    ) -> Result<Option<Vec<u8>>> {
        let Some((tree, key)) = self.predecessor(tree, new.bytes) else {
            return Ok(None);
        };
        let shape = self.shape_of(tree, &key).ok().flatten();
        // As a base, a plain entry must leave its fields behind, so its leaf must have them all.
        let has_fields = |stored: Peek<'_>| self.head_of(tree, &stored.bytes) > 0;
        let shape = shape.filter(|it| {
            it.is_encoded()
                || (self.store.inner.peek(tree, &key)).is_ok_and(|it| it.is_some_and(has_fields))
        });
        let Some(offer) = shape.and_then(|shape| self.offer((tree, &key), shape, new)) else {
            return Ok(None);
        };
        let stored = self.as_delta(new, &offer);
        if stored.is_some() && offer.needs_promotion {
            let former = self.as_base_version(&offer, true)?;
            self.promote(&offer, &former)?;
        }
        Ok(stored)
    }

    /// Returns the base from which `new` may be a delta, given the shape of its predecessor.
    fn offer<'k>(
        &mut self,
        place: (TreeId, &'k [u8]),
        former: Shape,
        new: &NewVersion<'_>,
    ) -> Option<Offer<'k>> {
        let is_composed = new.encoding.is_some_and(|it| it.former_length.is_some());
        let is_worth_a_search = || !self.is_hurried && new.body().is_some_and(may_shrink);
        if !self.compresses(place.0, new) || !is_composed && !is_worth_a_search() {
            return None;
        }
        let first_trusted_id = self.first_trusted_id();
        let (id, length, needs_promotion) = match former {
            Shape::AsItIs { length } if self.writer.findings == 0 => {
                (self.new_base_id(), length, true)
            }
            Shape::Packed { id, length } => (id, length, true),
            Shape::Delta {
                base, base_length, ..
            } if self.admit(former) => (base, base_length, false),
            _ => return None,
        };
        let may_serve = id != NO_BASE
            && id >= first_trusted_id
            && length <= MAX_BASE_BYTES.min(MAX_LENGTH_FACTOR * new.length)
            && length >= MIN_DELTA_BYTES
            && new.length <= MAX_BASE_BYTES
            && (!needs_promotion || self.can_add_base(id));
        may_serve.then_some(Offer {
            id,
            length,
            place,
            needs_promotion,
        })
    }

    fn compresses(&self, tree: TreeId, new: &NewVersion<'_>) -> bool {
        self.compression.has_deltas()
            && !self.store.codec().skips(tree)
            // Among records, only a value is compressed, and never the fields before it.
            && (new.head > 0 || self.records.is_none())
            && (MIN_DELTA_BYTES..=MAX_PLAIN_BYTES).contains(&new.length)
    }

    /// Returns the length up to which a delta is better than the value alone.
    fn delta_limit(&self, length: usize) -> usize {
        let percent = match self.store.codec().tag {
            Some(_) => SOLE_DELTA_PERCENT,
            None => DELTA_PERCENT,
        };
        let limit = length / MAX_RATIO + DELTA_SLACK_BYTES + length * percent / 100;
        // A busy writer would store the value plain instead.
        let limit = limit.max(usize::from(self.is_hurried) * length / 2);
        limit.min(length / 4 * 3)
    }

    /// Returns the stored form of `new` as a delta from `offer`, if that is short.
    fn as_delta(&mut self, new: &NewVersion<'_>, offer: &Offer<'_>) -> Option<Vec<u8>> {
        let limit = self.delta_limit(new.length);
        let literal = new.length.div_ceil(MAX_RATIO);
        let is_short = |it: &Vec<u8>| {
            it.len() <= limit && delta::head(it).is_some_and(|head| head.len() >= literal)
        };
        let layer = &self.engine.layer;
        let composed = self.compose(new, offer).filter(is_short);
        let is_composed = composed.is_some();
        let bytes = composed.or_else(|| {
            let body = new.body().filter(|_| !self.is_hurried)?;
            let base_key = bases::key_of(offer.id);
            let place = offer.needs_promotion.then_some(offer.place);
            let place = place.unwrap_or((OWN_TREE, &base_key));
            // An unreadable base must not fail the put.
            let base = layer
                .base_for_update(&*self.store.inner, offer.id, place)
                .ok()?;
            delta::diff(&base, body, literal, limit)
        })?;
        let delta = Delta {
            length: new.length,
            base: offer.id,
            base_length: offer.length,
            is_base: false,
            bytes: &bytes,
        };
        let stored = delta.encode(&self.before_body(new)?);
        layer.counters.deltas.fetch_add(1, Relaxed);
        (layer.counters.composed_deltas).fetch_add(is_composed.into(), Relaxed);
        Some(stored)
    }

    /// Joins the delta from the former version, as which `new` came, with that version's own delta.
    /// This builds neither value, and does not read the base.
    fn compose(&self, new: &NewVersion<'_>, offer: &Offer<'_>) -> Option<Vec<u8>> {
        let encoding = new.encoding?;
        let former_length = encoding.former_length?;
        let join = |first: &[u8], length: usize| {
            delta::compose(first, length.checked_sub(former_length)?, encoding.bytes)
        };
        if offer.needs_promotion {
            return join(&delta::of_range(0..offer.length), offer.length);
        }
        let (tree, key) = offer.place;
        let stored = self.store.inner.get(tree, key).ok()??;
        match form::parse(self.store.codec().encoded(tree, &stored)?, |_| ())? {
            Body::Delta(former) => join(former.bytes, former.length),
            _ => None,
        }
    }

    /// Returns the stored bytes that precede the form of a version's body.
    fn before_body(&self, new: &NewVersion<'_>) -> Option<Vec<u8>> {
        match &new.bytes[..new.head] {
            [] => Some(self.store.codec().prefix().to_vec()),
            head => form::headed(head),
        }
    }

    /// Returns the stored form that the version of `offer` has once it is a base, if it `is_kept`.
    fn as_base_version(&self, offer: &Offer<'_>, is_kept: bool) -> Result<Vec<u8>> {
        let (tree, key) = offer.place;
        let stored = is_kept.then(|| self.store.beginning(tree, key));
        let Some(stored) = stored.transpose()?.flatten() else {
            return Ok(Vec::new());
        };
        let (heads, start) = match self.store.codec().encoded(tree, &stored.bytes) {
            Some(encoded) => {
                let body = form::skip_heads(encoded, |_| ()).unwrap_or_default();
                (Some(encoded[..encoded.len() - body.len()].to_vec()), 0)
            }
            None => {
                let start = self.head_of(tree, &stored.bytes);
                (form::headed(&stored.bytes[..start]), start)
            }
        };
        let delta = Delta {
            length: offer.length - start,
            base: offer.id,
            base_length: offer.length,
            is_base: true,
            bytes: &delta::of_range(start..offer.length),
        };
        Ok(delta.encode(&heads.unwrap_or_default()))
    }

    /// Moves the version of `offer` to the bases, and puts `stored` in its place.
    fn promote(&mut self, offer: &Offer<'_>, stored: &[u8]) -> Result<()> {
        let (tree, key) = offer.place;
        let moved = self.store.inner.peek(tree, key)?.map_or(0, |it| it.length);
        self.note_id(offer.id);
        self.note_encoded().added_bytes += moved as u64;
        self.mark(offer.id);
        let counters = &self.engine.layer.counters;
        counters.promoted_values.fetch_add(1, Relaxed);
        let base = Keep {
            tree: OWN_TREE,
            key: &bases::key_of(offer.id),
            head: &[],
        };
        self.store.inner.put_and_keep(tree, key, stored, base)
    }

    /// Returns the stored form of a whole value that depends on no other.
    pub(super) fn alone<'v>(&mut self, tree: TreeId, new: &NewVersion<'v>) -> Cow<'v, [u8]> {
        let codec = &self.engine.layer.codec;
        let value = new.bytes;
        let compressed = match self.compression {
            Compression::Lz4 if !codec.skips(tree) => form::lz4(codec.prefix(), value),
            _ if self.compresses(tree, new) => self.pack(new),
            _ => None,
        };
        let escaped = || [codec.prefix(), &[ESCAPED], value].concat();
        match compressed.or_else(|| codec.encoded(tree, value).map(|_| escaped())) {
            Some(stored) => {
                self.note_encoded();
                Cow::Owned(stored)
            }
            None => Cow::Borrowed(value),
        }
    }

    fn pack(&mut self, new: &NewVersion<'_>) -> Option<Vec<u8>> {
        let frame = new.frame();
        let body = new.body()?;
        if frame.is_none() && (self.is_hurried || !may_shrink(body)) {
            return None;
        }
        let has_id = body.len() <= MAX_BASE_BYTES && self.ledger.is_none_or(|it| !it.is_lost);
        // A finding of damage must raise the bound before this value gets its id.
        self.first_trusted_id();
        let id = if has_id { self.new_base_id() } else { NO_BASE };
        // A `Kv` has no hurried mode, and decodes a base for most updates. So it needs the faster codec.
        let is_kv = self.store.codec().tag.is_some();
        let needs_frame = frame.is_none() && !is_kv && body.len() >= MIN_ZSTD_BYTES;
        let made = needs_frame.then(|| frame::pack(body)).flatten();
        let stored = form::pack(&self.before_body(new)?, body, id, frame.or(made.as_deref()))?;
        let layer = &self.engine.layer;
        layer.counters.packed_values.fetch_add(1, Relaxed);
        (layer.counters.adopted_frames).fetch_add(frame.is_some().into(), Relaxed);
        self.note_id(id);
        if has_id && !self.is_hurried && (frame.is_some() || made.is_some()) {
            layer.cache.insert(id, body.to_vec().into());
        }
        Some(stored)
    }

    /// Returns a stored form that has the head and the length of `new`, but cannot be decoded.
    #[cold]
    pub(super) fn lost(&mut self, new: &NewVersion<'_>) -> Vec<u8> {
        self.engine.layer.note_if_damage(&bases::missing(NO_BASE));
        self.note_encoded();
        let delta = Delta {
            length: new.length,
            base: NO_BASE,
            base_length: 0,
            is_base: false,
            bytes: &vec![0; new.length.div_ceil(MAX_RATIO)],
        };
        delta.encode(&self.before_body(new).unwrap_or_default())
    }
}

fn may_shrink(body: &[u8]) -> bool {
    !looks_random(body)
}
