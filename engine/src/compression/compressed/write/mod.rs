//! The write batch of the compression layer: it encodes values, and stores their bases.

mod sweeping;

use std::borrow::Cow;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use self::sweeping::Sweep;
use super::bases::{self, Base, BaseHeader, BaseId};
use super::composition::Update;
use super::encoder::{Choice, Encoder, Request, short_delta_bytes};
use super::form::{self, ESCAPED};
use super::ledger::Ledger;
use super::read::Compressed;
use super::sweep::Place;
use super::{Engine, LONG_PEEKED_BYTES, Layer, Method, OWN_TREE, PEEKED_BYTES};
use crate::backend::{
    Applied, Batch, Bounds, Direction, Encoding, Entry, Keep, Original, Peek, PeekVisitor, Read,
    Result, Sums, TreeId, Visitor, put_with_copy,
};
use crate::compression::{delta, looks_random};
use crate::forward::forward;
use crate::threads::{MutexGuard, lock};
use crate::tuning::{MAX_BASE_BYTES, MAX_UNCOPIED_KEYS, MIN_APART_COPY_KEYS, MIN_DELTA_BYTES};

/// The state of the compression layer's writer that is kept from one batch to the next.
#[derive(Default)]
pub(super) struct Writer {
    encoder: Encoder,
    /// The lowest id that a new base may get. Lower ids were already assigned, perhaps in batches
    /// that were dropped.
    next_id: BaseId,
    /// The lowest id of the bases that were made after the last finding of damage.
    first_trusted_id: BaseId,
    /// The count of findings when `first_trusted_id` was set.
    findings: u64,
    sweep: Option<Sweep>,
}

/// The origin of a new value.
#[derive(Clone, Copy, Default)]
struct Origin<'o> {
    /// The bases of other versions of the same key.
    bases: &'o [BaseId],
    encoding: Option<Encoding<'o>>,
}

impl<'o> Origin<'o> {
    fn frame(&self) -> Option<Encoding<'o>> {
        self.encoding.filter(|it| it.former_length.is_none())
    }
}

pub(super) struct CompressedBatch<'b> {
    store: Compressed<Box<dyn Batch + 'b>>,
    engine: &'b Engine,
    writer: MutexGuard<'b, Writer>,
    /// `None` while the store has never had an encoded value.
    ledger: Option<Ledger>,
    stored_ledger: Option<Ledger>,
    /// The progress of the sweep, if this batch has done a step.
    place: Option<Place>,
    removed_bases: u64,
    /// Whether the batch searches no base, and stores a value plain unless it came compressed.
    is_hurried: bool,
    /// Whether the engine keeps the [header](super::header) of each value in its leaf.
    keeps_headers: bool,
}

impl<'b> CompressedBatch<'b> {
    pub(super) fn begin(engine: &'b Engine) -> Result<Self> {
        if !engine.layer.damage.is_empty() {
            engine.inner.suspect_damage();
        }
        let mut inner = engine.inner.begin()?;
        // Up to cluster version 2, replies depend on the sums of LZ4 values as they are stored.
        let keeps_headers = engine.layer.codec.method != Method::Lz4
            && inner.keep_headers(Arc::clone(&engine.headers));
        let ledger = Ledger::load(&*inner)?;
        Ok(Self {
            store: engine.in_front_of(inner),
            engine,
            writer: lock(&engine.writer),
            ledger,
            stored_ledger: ledger,
            place: None,
            removed_bases: 0,
            is_hurried: false,
            keeps_headers,
        })
    }

    /// Notes that the store gets an encoded value. Returns the ledger.
    fn note_encoded(&mut self) -> &mut Ledger {
        let ledger = self.ledger.get_or_insert_with(|| Ledger {
            has_plain_sums: true,
            ..Ledger::default()
        });
        ledger.has_plain_sums &= self.keeps_headers;
        ledger
    }

    /// Returns the stored form of `value`.
    fn encode<'v>(
        &mut self,
        tree: TreeId,
        value: &'v [u8],
        origin: Origin<'_>,
    ) -> Result<Cow<'v, [u8]>> {
        self.count_put();
        let codec = &self.engine.layer.codec;
        let compressed = match codec.method {
            _ if value.len() < MIN_DELTA_BYTES || codec.skips(tree) => None,
            Method::Plain => None,
            Method::Delta if self.is_hurried && origin.frame().is_none() => None,
            Method::Delta if looks_random(&value[PEEKED_BYTES..]) => None,
            Method::Delta if value.len() <= MAX_BASE_BYTES => self.as_delta(value, origin)?,
            Method::Delta if codec.tag.is_none() => {
                let (head, rest) = value.split_at(LONG_PEEKED_BYTES);
                form::headed(head).and_then(|head| form::lz4(&head, rest))
            }
            Method::Delta | Method::Lz4 => form::lz4(codec.prefix(), value),
        };
        let escaped = || [codec.prefix(), &[ESCAPED], value].concat();
        match compressed.or_else(|| codec.encoded(tree, value).map(|_| escaped())) {
            Some(stored) => {
                self.note_encoded();
                Ok(Cow::Owned(stored))
            }
            None => Ok(Cow::Borrowed(value)),
        }
    }

    fn new_base_id(&self) -> BaseId {
        let stored_id = self.ledger.unwrap_or_default().next_id;
        stored_id.max(self.writer.next_id)
    }

    /// Returns false if the ledger or the leaf for the next base is damaged.
    fn can_add_base(&self) -> bool {
        let key = bases::key_of(self.new_base_id());
        self.ledger.is_none_or(|it| !it.is_lost) && self.store.inner.peek(OWN_TREE, &key).is_ok()
    }

    /// Returns the lowest id of the bases that were made after the last finding of damage.
    fn first_trusted_id(&mut self) -> BaseId {
        let findings = self.engine.findings();
        if std::mem::replace(&mut self.writer.findings, findings) != findings {
            self.writer.first_trusted_id = self.new_base_id();
        }
        self.writer.first_trusted_id
    }

    /// Chooses the base for a value.
    fn choose(&mut self, request: &Request<'_>) -> Option<Choice> {
        let first_trusted_id = self.first_trusted_id();
        if self.is_hurried {
            return request.as_base();
        }
        let new_id = self.new_base_id();
        let read = &*self.store.inner;
        // A removed base may still be cached, so check that the store has it. An unreadable base is
        // skipped, because it must not fail the put.
        let find = |id| {
            if id < first_trusted_id {
                return None;
            }
            if !request.own_bases.contains(&id) {
                read.peek(OWN_TREE, &bases::key_of(id)).ok()??;
            }
            self.engine.layer.base(read, id).ok()
        };
        let choice = self.writer.encoder.encode(request, new_id, find);
        // The search itself may find damage, in an ancestor of the base that it then chooses.
        choice.filter(|_| self.engine.findings() == self.writer.findings)
    }

    /// Returns `value` as a delta, and stores its base if that is new.
    fn as_delta(&mut self, value: &[u8], origin: Origin<'_>) -> Result<Option<Vec<u8>>> {
        let layer = &self.engine.layer;
        let request = Request {
            value,
            head: layer.codec.head_bytes(value.len()),
            own_bases: origin.bases,
            is_sole_version: layer.codec.tag.is_some(),
            frame: origin.frame().map(|it| (it.bytes, it.start)),
        };
        let (base, delta) = match self.choose(&request) {
            None => return Ok(None),
            Some(Choice::Delta(base, delta)) => {
                let id = base.header.id;
                if !origin.bases.contains(&id) {
                    let keys = self.writer.encoder.share(id);
                    self.copy_base(id, keys)?;
                    // The copy reads the stored base, which may turn out to be damaged.
                    if self.engine.findings() != self.writer.findings {
                        return Ok(None);
                    }
                }
                (base.header, delta)
            }
            Some(Choice::NewBase { .. }) if !self.can_add_base() => return Ok(None),
            Some(Choice::NewBase { frame, start }) => {
                let adopted = u64::from(request.frame.is_some());
                (layer.counters.adopted_frames).fetch_add(adopted, Ordering::Relaxed);
                let base = self.add_base(&value[start..], &frame)?;
                (base, delta::from_end(value, start, request.head))
            }
        };
        self.mark(Some(base.id));
        layer.counters.deltas.fetch_add(1, Ordering::Relaxed);
        let prefix = layer.codec.prefix();
        Ok(Some(form::of_delta(prefix, value.len(), &base, &delta)))
    }

    /// Stores the new base `bytes`, which `frame` holds.
    fn add_base(&mut self, bytes: &[u8], frame: &[u8]) -> Result<BaseHeader> {
        let (header, stored) = BaseHeader::encode(self.new_base_id(), bytes, frame);
        self.count_base(&header);
        (self.store.inner).put(OWN_TREE, &bases::key_of(header.id), &stored)?;
        if !self.is_hurried {
            let base = Base::new(header, bytes.to_vec().into());
            self.engine.layer.cache.insert(base);
        }
        Ok(header)
    }

    /// Gives a base the copy that its number of `keys` calls for, unless the base cannot be read.
    fn copy_base(&mut self, id: BaseId, keys: u8) -> Result<()> {
        if keys <= MAX_UNCOPIED_KEYS {
            return Ok(());
        }
        let inner = &mut self.store.inner;
        let key = bases::key_of_copy(id);
        let is_apart = keys >= MIN_APART_COPY_KEYS;
        let is_new = match inner.peek(OWN_TREE, &key) {
            Ok(None) => true,
            // The move is repeated at each doubling, because its batch may have been dropped.
            Ok(Some(_)) if is_apart && keys.is_power_of_two() => false,
            _ => return Ok(()),
        };
        if !matches!(inner.get(OWN_TREE, &bases::key_of(id)), Ok(Some(_))) {
            return Ok(());
        }
        // The engine verifies a page only once, so only the base's own checksum shows later damage.
        let layer = &self.engine.layer;
        let Some(stored) = layer.cache.intact_form(&**inner, id) else {
            layer.note_if_damage(&bases::invalid(id));
            return Ok(());
        };
        if is_apart {
            inner.put_apart(OWN_TREE, &key, &stored)?;
        } else {
            inner.put(OWN_TREE, &key, &stored)?;
        }
        if is_new {
            self.note_encoded().added_bytes += stored.len() as u64;
            let counters = &self.engine.layer.counters;
            counters.copied_bases.fetch_add(1, Ordering::Relaxed);
        }
        Ok(())
    }

    fn count_base(&mut self, new: &BaseHeader) {
        self.writer.next_id = new.id + 1;
        let ledger = self.note_encoded();
        ledger.next_id = new.id + 1;
        ledger.added_bytes += new.stored_bytes as u64;
    }

    /// Puts a value that came as a delta without a search, and moves the former value. Returns false,
    /// and changes nothing, if the result would be long or the former value has no usable form.
    fn put_update(
        &mut self,
        tree: TreeId,
        key: &[u8],
        value: &[u8],
        keep: Keep<'_>,
        encoding: Encoding<'_>,
    ) -> Result<bool> {
        let Layer {
            codec, counters, ..
        } = &*self.engine.layer;
        let may_move = codec.method == Method::Delta && self.can_move(tree, keep.tree);
        let Some(head) = form::headed(keep.head).filter(|_| may_move) else {
            return Ok(false);
        };
        let length = encoding.start + encoding.length;
        let mut update = Update {
            codec,
            header: &value[..encoding.start],
            encoding,
            limit: short_delta_bytes(length, codec.head_bytes(length)),
        };
        if encoding.is_lost {
            self.put_lost(
                tree,
                key,
                &update.lost(),
                Keep {
                    head: &head,
                    ..keep
                },
            )?;
            return Ok(true);
        }
        if self.is_hurried {
            update.limit = update.limit.max(length / 2);
        }
        let trusted = self.first_trusted_id();
        // A whole value shows that the caller has verified the former one. After a finding of damage,
        // its copy on the disk may still be bad.
        let may_promote = self.is_hurried && value.len() == length && self.writer.findings == 0;
        if !may_promote && self.examine(tree, key)?.1.is_none() {
            return Ok(false);
        }
        // The caller can still build the value if only the page around the former one is damaged.
        let Ok(Some(former)) = self.store.inner.get(tree, key) else {
            return Ok(false);
        };
        let composed = update.compose(&*self.store.inner, &former, trusted);
        let promotion = may_promote.then(|| update.promote(&former, self.new_base_id()));
        drop(former);
        if let Some((base, stored)) = composed {
            self.mark(Some(base));
            let keep = Keep {
                head: &head,
                ..keep
            };
            self.store.inner.put_and_keep(tree, key, &stored, keep)?;
            counters.composed_deltas.fetch_add(1, Ordering::Relaxed);
        } else if let Some(promotion) = promotion.flatten().filter(|_| self.can_add_base()) {
            self.count_base(&promotion.base);
            let base = Keep {
                tree: OWN_TREE,
                key: &bases::key_of(promotion.base.id),
                head: &promotion.base_head,
            };
            let inner = &mut self.store.inner;
            inner.put_and_keep(tree, key, &promotion.new, base)?;
            inner.put_near(keep.tree, keep.key, &[head, promotion.former].concat())?;
            counters.promoted_values.fetch_add(1, Ordering::Relaxed);
        } else {
            return Ok(false);
        }
        self.count_put();
        counters.deltas.fetch_add(1, Ordering::Relaxed);
        Ok(true)
    }

    /// Puts the stored form of a lost value, and reports the loss as damage.
    #[cold]
    fn put_lost(&mut self, tree: TreeId, key: &[u8], stored: &[u8], keep: Keep<'_>) -> Result<()> {
        self.engine.layer.note_if_damage(&bases::lost_value());
        self.note_encoded();
        let (_, base) = self.examine(tree, key)?;
        self.mark(base);
        self.store.inner.put_and_keep(tree, key, stored, keep)
    }

    /// Puts a value that drops the former one.
    fn overwrite(
        &mut self,
        tree: TreeId,
        key: &[u8],
        value: &[u8],
        encoding: Option<Encoding<'_>>,
    ) -> Result<()> {
        let base = self.drop_value(tree, key);
        let bases = base.as_slice();
        let stored = self.encode(tree, value, Origin { bases, encoding })?;
        self.store.inner.put(tree, key, &stored)
    }

    /// Puts a value, and moves the former one without encoding it again, if both trees hold MVCC
    /// records or changes. Otherwise copies the former value.
    fn replace(
        &mut self,
        tree: TreeId,
        key: &[u8],
        value: &[u8],
        keep: Keep<'_>,
        encoding: Option<Encoding<'_>>,
    ) -> Result<()> {
        let (is_encoded, base) = self.examine(tree, key)?;
        let needs_form = is_encoded || form::is_encoded(keep.head);
        let headed = needs_form.then(|| form::headed(keep.head)).flatten();
        if !self.can_move(tree, keep.tree) || needs_form && headed.is_none() {
            return put_with_copy(self, tree, key, value, keep);
        }
        if needs_form {
            self.note_encoded();
        }
        self.mark(base);
        let bases = base.as_slice();
        let stored = self.encode(tree, value, Origin { bases, encoding })?;
        let head = headed.as_deref().unwrap_or(keep.head);
        let keep = Keep { head, ..keep };
        self.store.inner.put_and_keep(tree, key, &stored, keep)
    }

    /// Returns whether a stored value may move between these trees without being encoded again.
    fn can_move(&self, from: TreeId, to: TreeId) -> bool {
        [from, to].iter().all(|it| matches!(it.0, 1..=3)) && self.store.codec().tag.is_none()
    }

    fn may_have_delta(&self, tree: TreeId) -> bool {
        self.ledger.is_some_and(|it| it.base_bytes() > 0) && !self.store.codec().skips(tree)
    }

    fn count_dropped(&mut self, bytes: u64) {
        if let Some(ledger) = &mut self.ledger {
            ledger.dropped_bytes = ledger.dropped_bytes.saturating_add(bytes);
        }
    }

    /// Estimates the uncompressed bytes of the deltas in a range. Ignores errors, which the
    /// deletion of the range reports if they matter.
    fn delta_bytes_in(&self, tree: TreeId, bounds: Bounds<'_>) -> u64 {
        let mut bytes = 0;
        let visit = &mut |_: &[u8], stored: Peek<'_>| {
            bytes += self.store.peeked_delta_length(tree, &stored) as u64;
            ControlFlow::Continue(())
        };
        let _ = (self.store.inner).peek_scan(tree, bounds, Direction::Forward, visit);
        bytes
    }

    /// If the value of `key` is a readable delta, adds its length to the ledger's dropped bytes and
    /// returns its base.
    fn drop_value(&mut self, tree: TreeId, key: &[u8]) -> Option<BaseId> {
        if !self.may_have_delta(tree) {
            return None;
        }
        let stored = self.store.inner.peek(tree, key).ok()??;
        let (base, length) = self.store.delta_of(tree, key, &stored).ok()??;
        self.count_dropped(length as u64);
        Some(base)
    }

    /// Returns whether the value of `key` is encoded, and its base.
    fn examine(&self, tree: TreeId, key: &[u8]) -> Result<(bool, Option<BaseId>)> {
        if self.ledger.is_some()
            && let Some(stored) = self.store.inner.peek(tree, key)?
            && !self.store.is_as_it_is(tree, &stored)
        {
            return Ok((true, self.store.base_of(tree, key, &stored)?));
        }
        Ok((false, None))
    }
}

impl Read for CompressedBatch<'_> {
    forward! { store:
        fn get(&self, tree: TreeId, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>>;
        fn scan(&self, tree: TreeId, bounds: Bounds<'_>, direction: Direction, visit: &mut Visitor<'_>) -> Result<()>;
        fn peek(&self, tree: TreeId, key: &[u8]) -> Result<Option<Peek<'_>>>;
        fn peek_scan(&self, tree: TreeId, bounds: Bounds<'_>, direction: Direction, visit: &mut PeekVisitor<'_>) -> Result<()>;
    }

    fn sums(&self, tree: TreeId, bounds: Bounds<'_>) -> Result<Sums> {
        match self.ledger {
            Some(ledger) if !ledger.has_plain_sums && self.store.codec().tag.is_some() => {
                super::plain_sums(self, tree, bounds)
            }
            _ => self.store.inner.sums(tree, bounds),
        }
    }
}

impl Batch for CompressedBatch<'_> {
    fn put(&mut self, tree: TreeId, key: &[u8], value: &[u8]) -> Result<()> {
        self.overwrite(tree, key, value, None)
    }

    fn put_near(&mut self, tree: TreeId, key: &[u8], value: &[u8]) -> Result<()> {
        let stored = self.encode(tree, value, Origin::default())?;
        self.store.inner.put_near(tree, key, &stored)
    }

    fn put_apart(&mut self, tree: TreeId, key: &[u8], value: &[u8]) -> Result<()> {
        if !self.store.codec().skips(tree) {
            return self.put(tree, key, value);
        }
        self.store.inner.put_apart(tree, key, value)
    }

    fn put_copy(
        &mut self,
        tree: TreeId,
        key: &[u8],
        value: &[u8],
        original: Original<'_>,
    ) -> Result<()> {
        let head = value.len().checked_sub(original.length);
        if self.can_move(original.tree, tree)
            && original.length >= MIN_DELTA_BYTES
            && let (true, base) = self.examine(original.tree, original.key)?
            && let Some(mut stored) = head.and_then(|head| form::headed(&value[..head]))
            && let Ok(Some(encoded)) = self.store.inner.get(original.tree, original.key)
        {
            stored.extend_from_slice(&encoded);
            self.mark(base);
            self.count_put();
            let counters = &self.engine.layer.counters;
            counters.copied_forms.fetch_add(1, Ordering::Relaxed);
            return self.store.inner.put_near(tree, key, &stored);
        }
        self.put_near(tree, key, value)
    }

    fn put_like(
        &mut self,
        tree: TreeId,
        key: &[u8],
        value: &[u8],
        length: usize,
        like: &[(TreeId, &[u8])],
    ) -> Result<()> {
        let (head, rest) = value.split_at(value.len().saturating_sub(length));
        let may_shrink = self.can_move(tree, tree) && !looks_random(rest);
        let Some(head) = form::headed(head).filter(|_| may_shrink) else {
            return self.put(tree, key, value);
        };
        let mut bases = Vec::new();
        for (tree, key) in like {
            bases.extend(self.examine(*tree, key)?.1.filter(|id| !bases.contains(id)));
        }
        let origin = Origin {
            bases: &bases,
            ..Origin::default()
        };
        self.drop_value(tree, key);
        match self.encode(tree, rest, origin)? {
            Cow::Borrowed(_) if !form::is_encoded(value) => self.store.inner.put(tree, key, value),
            stored => {
                self.note_encoded();
                self.store.inner.put(tree, key, &[&head, &*stored].concat())
            }
        }
    }

    fn append(&mut self, tree: TreeId, entries: &[Entry<'_>]) -> Result<()> {
        let mut values = Vec::with_capacity(entries.len());
        for (key, value) in entries {
            let base = self.drop_value(tree, key);
            let origin = Origin {
                bases: base.as_slice(),
                ..Origin::default()
            };
            values.push(self.encode(tree, value, origin)?);
        }
        let keys = entries.iter().map(|(key, _)| *key);
        let stored = Vec::from_iter(keys.zip(values.iter().map(|value| &**value)));
        self.store.inner.append(tree, &stored)
    }

    fn put_and_keep(
        &mut self,
        tree: TreeId,
        key: &[u8],
        value: &[u8],
        keep: Keep<'_>,
    ) -> Result<()> {
        self.replace(tree, key, value, keep, None)
    }

    fn put_encoded(
        &mut self,
        tree: TreeId,
        key: &[u8],
        value: &[u8],
        keep: Option<Keep<'_>>,
        encoding: Encoding<'_>,
    ) -> Result<bool> {
        if let Some(keep) = keep.filter(|_| encoding.former_length.is_some())
            && self.put_update(tree, key, value, keep, encoding)?
        {
            return Ok(true);
        }
        match keep {
            _ if value.len() < encoding.start + encoding.length => return Ok(false),
            Some(keep) => self.replace(tree, key, value, keep, Some(encoding))?,
            None => self.overwrite(tree, key, value, Some(encoding))?,
        }
        Ok(true)
    }

    fn delete(&mut self, tree: TreeId, key: &[u8]) -> Result<bool> {
        self.drop_value(tree, key);
        self.store.inner.delete(tree, key)
    }

    fn delete_range(&mut self, tree: TreeId, bounds: Bounds<'_>) -> Result<u64> {
        if self.may_have_delta(tree) {
            self.count_dropped(self.delta_bytes_in(tree, bounds));
        }
        self.store.inner.delete_range(tree, bounds)
    }

    fn vacuum_step(&mut self) -> Result<bool> {
        self.sweep_or_vacuum()
    }

    fn publish(self: Box<Self>, applied: Applied) -> Result<()> {
        let Self {
            mut store,
            engine,
            mut writer,
            mut ledger,
            stored_ledger,
            place,
            removed_bases,
            ..
        } = *self;
        let ended = place.as_ref().filter(|it| it.is_end());
        if let Some((place, ledger)) = ended.zip(ledger.as_mut()) {
            place.settle(ledger);
        }
        if let Some(ledger) = ledger.filter(|it| Some(*it) != stored_ledger) {
            ledger.store(&mut *store.inner)?;
            engine.is_marked.store(true, Ordering::SeqCst);
        }
        store.inner.publish(applied)?;
        let counters = &engine.layer.counters;
        (counters.removed_bases).fetch_add(removed_bases, Ordering::Relaxed);
        if removed_bases > 0 {
            tracing::debug!("sweep of bases: removed {removed_bases}");
        }
        if let Some(place) = place {
            writer.advance_sweep(engine, place);
        }
        Ok(())
    }

    fn read_ahead(&mut self, tree: TreeId, keys: &[&[u8]], whole: bool) {
        // A peek must decompress an LZ4 value, so it needs the whole value. A `Kv`, which has a
        // tag, is exempt: its values have no record header, so a peek needs only their length.
        let codec = self.store.codec();
        let whole = whole || codec.method == Method::Lz4 && codec.tag.is_none();
        self.store.inner.read_ahead(tree, keys, whole);
    }

    fn keeps_without_copy(&self, length: usize) -> bool {
        // A copy of a compressed value would be compressed again, and might get a second base.
        let may_be_encoded = self.ledger.is_some() && length >= MIN_DELTA_BYTES;
        may_be_encoded || self.store.inner.keeps_without_copy(length)
    }

    fn prefetch(&self, tree: TreeId, keys: &[&[u8]]) {
        self.store.inner.prefetch(tree, keys);
    }

    fn reserve(&mut self, bytes: usize) -> Result<()> {
        self.store.inner.reserve(bytes)
    }

    fn prefer_speed(&mut self) {
        self.is_hurried = self.engine.may_hurry && !self.engine.inner.lacks_room();
        self.store.inner.prefer_speed();
    }

    fn discard_lost(&mut self, tree: TreeId, key: &[u8]) -> Result<()> {
        self.store.inner.discard_lost(tree, key)
    }

    fn use_reserve(&mut self) {
        self.store.inner.use_reserve();
    }
}
