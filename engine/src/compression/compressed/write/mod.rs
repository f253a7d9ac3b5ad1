//! The write batch of the compression layer: it encodes values, and stores their bases.

mod sweeping;
mod versions;

use std::borrow::Cow;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use self::sweeping::Sweep;
use super::bases::{self, BaseId};
use super::form;
use super::header::StoredHeaders;
use super::ledger::Ledger;
use super::read::{Compressed, Shape};
use super::sweep::Place;
use super::{CompressedStore, Compression, Encoding, OWN_TREE, Put};
use crate::backend::{
    Applied, Batch, BatchHint, Bounds, Direction, Entry, Headers, Keep, Peek, PeekVisitor,
    Placement, Read, Result, Sums, TreeId, Visitor,
};
use crate::forward::forward;
use crate::threads::{MutexGuard, lock};
use crate::tuning::MIN_DELTA_BYTES;

/// The state of the compression layer's writer that is kept from one batch to the next.
#[derive(Default)]
pub(super) struct Writer {
    /// The lowest id that a new base may get. Lower ids were already assigned, perhaps in batches
    /// that were dropped.
    next_id: BaseId,
    /// The lowest id that was assigned after the last finding of damage.
    first_trusted_id: BaseId,
    /// The count of findings when `first_trusted_id` was set.
    findings: u64,
    sweep: Option<Sweep>,
}

/// A batch whose values are encoded on their way to the engine.
pub(crate) struct CompressedBatch<'b> {
    store: Compressed<Box<dyn Batch + 'b>>,
    engine: &'b CompressedStore,
    writer: MutexGuard<'b, Writer>,
    /// `None` while the store has never had an encoded value.
    ledger: Option<Ledger>,
    stored_ledger: Option<Ledger>,
    /// The progress of the sweep, if this batch has done a step.
    place: Option<Place>,
    removed_bases: u64,
    /// The way in which the batch stores its next value.
    compression: Compression,
    /// Whether the batch stores a value plain unless it came compressed.
    is_hurried: bool,
    /// Whether the engine keeps the [header](super::header) of each encoded value in its leaf.
    keeps_headers: bool,
    /// The layout of the values, if they are records.
    records: Option<Arc<dyn Headers>>,
}

impl<'b> CompressedBatch<'b> {
    pub(crate) fn begin(engine: &'b CompressedStore) -> Result<Self> {
        let inner = engine.inner.begin()?;
        let ledger = Ledger::load(&*inner)?;
        let mut batch = Self {
            store: engine.in_front_of(inner),
            engine,
            writer: lock(&engine.writer),
            ledger,
            stored_ledger: ledger,
            place: None,
            removed_bases: 0,
            compression: engine.layer.codec.compression,
            is_hurried: false,
            keeps_headers: false,
            records: None,
        };
        batch.name_headers();
        Ok(batch)
    }

    fn name_headers(&mut self) {
        let codec = *self.store.codec();
        let covers_encoded = codec.compression != Compression::Lz4;
        let headers = Arc::new(StoredHeaders {
            codec,
            covers_encoded,
            plain: self.records.clone(),
        });
        self.keeps_headers = self.store.inner.hint(BatchHint::Headers(headers)) && covers_encoded;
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

    fn new_base_id(&self) -> BaseId {
        let stored_id = self.ledger.unwrap_or_default().next_id;
        stored_id.max(self.writer.next_id)
    }

    /// Notes that `id` is in use.
    fn note_id(&mut self, id: BaseId) {
        self.writer.next_id = self.writer.next_id.max(id + 1);
        let ledger = self.note_encoded();
        ledger.next_id = ledger.next_id.max(id + 1);
    }

    /// Returns false if the ledger or the leaf for the base `id` is damaged.
    fn can_add_base(&self, id: BaseId) -> bool {
        let key = bases::key_of(id);
        self.ledger.is_none_or(|it| !it.is_lost) && self.store.inner.peek(OWN_TREE, &key).is_ok()
    }

    /// Returns the lowest id that was assigned after the last finding of damage.
    fn first_trusted_id(&mut self) -> BaseId {
        let findings = self.engine.findings();
        if std::mem::replace(&mut self.writer.findings, findings) != findings {
            self.writer.first_trusted_id = self.new_base_id();
        }
        self.writer.first_trusted_id
    }

    /// Returns the shape of the value of `key`, or `None` if there is no value.
    fn shape_of(&self, tree: TreeId, key: &[u8]) -> Result<Option<Shape>> {
        let stored = self.store.inner.peek(tree, key)?;
        let shape = stored.map(|stored| self.store.shape(tree, key, &stored));
        shape.transpose()
    }

    /// Returns the shape of a value that is about to be dropped, if it may have a base or become
    /// that of a successor of `length` bytes. A damaged value has none.
    fn shape_of_dropped(&self, tree: TreeId, key: &[u8], length: usize) -> Option<Shape> {
        let may_be_base = self.store.codec().compression.has_deltas() && length >= MIN_DELTA_BYTES;
        if !may_be_base && !self.may_have_delta(tree) {
            return None;
        }
        self.shape_of(tree, key).ok().flatten()
    }

    /// Puts a value, and drops the former one or moves it to `keep`. Returns false, and changes no
    /// value, if that needs bytes which came only as a delta.
    fn replace(
        &mut self,
        tree: TreeId,
        key: &[u8],
        value: &[u8],
        keep: Option<Keep<'_>>,
        encoding: Option<Encoding<'_>>,
    ) -> Result<bool> {
        self.count_put();
        let former = match keep {
            Some(_) => self.shape_of_moved(tree, key, value.len(), encoding.is_some())?,
            None => self.shape_of_dropped(tree, key, value.len()),
        };
        let new = self.new_version(tree, value, encoding);
        if encoding.is_some_and(|it| it.is_lost) {
            let stored = self.lost(&new);
            self.store_over(tree, key, &stored, former, keep)?;
            return Ok(true);
        }
        self.put_version((tree, key), new, former, keep)
    }

    /// Returns the shape of a value that is about to move, and keeps the running sweep from
    /// missing it. Returns `None` instead of a plain value that is of no use to its successor.
    fn shape_of_moved(
        &mut self,
        tree: TreeId,
        key: &[u8],
        length: usize,
        is_encoded: bool,
    ) -> Result<Option<Shape>> {
        let may_be_base = self.store.codec().compression.has_deltas()
            && (is_encoded || !self.is_hurried && length >= MIN_DELTA_BYTES);
        if self.ledger.is_none() && !may_be_base {
            return Ok(None);
        }
        match self.shape_of(tree, key)? {
            Some(shape) if !self.admit(shape) && self.encode_again(tree, key, shape)? => {
                self.shape_of(tree, key)
            }
            shape => Ok(shape),
        }
    }

    /// Puts the stored form of a value over one of shape `former`, which moves to `keep` as it is.
    fn store_over(
        &mut self,
        tree: TreeId,
        key: &[u8],
        stored: &[u8],
        former: Option<Shape>,
        keep: Option<Keep<'_>>,
    ) -> Result<()> {
        let Some(keep) = keep else {
            return self.store.inner.put(tree, key, stored);
        };
        if !former.is_some_and(Shape::is_encoded) && !form::is_encoded(keep.head) {
            return self.store.inner.put_and_keep(tree, key, stored, keep);
        }
        self.note_encoded();
        let head = &form::headed(keep.head).unwrap_or_default();
        (self.store.inner).put_and_keep(tree, key, stored, Keep { head, ..keep })
    }

    /// Returns whether a stored value of `from` may move to `keep` without being encoded again.
    fn can_move(&self, from: TreeId, keep: &Keep<'_>) -> bool {
        [from, keep.tree].iter().all(|it| matches!(it.0, 1..=3))
            && self.store.codec().tag.is_none()
            && u16::try_from(keep.head.len()).is_ok()
    }

    /// Returns whether the values of `from` are never encoded, and one is still plain after the head of `keep`.
    fn stays_plain(&self, from: TreeId, keep: &Keep<'_>) -> bool {
        self.store.codec().skips(from) && !keep.head.is_empty() && !form::is_encoded(keep.head)
    }

    fn may_have_delta(&self, tree: TreeId) -> bool {
        self.ledger.is_some_and(|it| it.base_bytes() > 0) && !self.store.codec().skips(tree)
    }

    /// Adds the length of a dropped value to the ledger, if the value had a base.
    fn count_dropped(&mut self, dropped: Option<Shape>) {
        self.count_dropped_bytes(dropped.map_or(0, Shape::delta_length) as u64);
    }

    fn count_dropped_bytes(&mut self, bytes: u64) {
        if let Some(ledger) = &mut self.ledger {
            ledger.dropped_bytes = ledger.dropped_bytes.saturating_add(bytes);
        }
    }

    /// Estimates the uncompressed bytes of the deltas in a range. Ignores errors, which the
    /// deletion of the range reports if they matter.
    fn delta_bytes_in(&self, tree: TreeId, bounds: Bounds<'_>) -> u64 {
        let mut bytes = 0;
        let visit = &mut |_: &[u8], stored: Peek<'_>| {
            let shape = self.store.peeked_shape(tree, &stored);
            bytes += shape.map_or(stored.length, Shape::delta_length) as u64;
            ControlFlow::Continue(())
        };
        let _ = (self.store.inner).peek_scan(tree, bounds, Direction::Forward, visit);
        bytes
    }

    /// Appends entries, each of which is stored alone.
    fn append_alone(&mut self, tree: TreeId, entries: &[Entry<'_>]) -> Result<()> {
        let mut values = Vec::with_capacity(entries.len());
        for (key, value) in entries {
            self.count_put();
            self.count_dropped(self.shape_of_dropped(tree, key, 0));
            values.push(self.alone(tree, &self.new_version(tree, value, None)));
        }
        let keys = entries.iter().map(|(key, _)| *key);
        let stored = Vec::from_iter(keys.zip(values.iter().map(|value| &**value)));
        self.store.inner.append(tree, &stored)
    }
}

#[deny(clippy::missing_trait_methods)]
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

impl<'b> CompressedBatch<'b> {
    /// Returns the engine's batch, whose values are encoded.
    pub(crate) fn engine(&mut self) -> &mut (dyn Batch + 'b) {
        &mut *self.store.inner
    }

    /// Returns false if the put is declined.
    pub(crate) fn put(
        &mut self,
        tree: TreeId,
        key: &[u8],
        value: &[u8],
        put: Put<'_>,
    ) -> Result<bool> {
        match put {
            Put::Placed(Placement::Near) => {
                self.count_put();
                let stored = self.alone(tree, &self.new_version(tree, value, None));
                put.make(self.engine(), tree, key, &stored)
            }
            Put::Placed(Placement::Apart) if self.store.codec().skips(tree) => {
                put.make(self.engine(), tree, key, value)
            }
            Put::Plain | Put::Placed(Placement::Apart) => {
                self.replace(tree, key, value, None, None)
            }
            Put::Keeping(keep) if self.stays_plain(tree, &keep) => {
                put.make(self.engine(), tree, key, value)
            }
            Put::Keeping(keep) if !self.can_move(tree, &keep) => {
                let kept = keep.value(self.get(tree, key)?);
                self.replace(keep.tree, keep.key, &kept, None, None)?;
                self.replace(tree, key, value, None, None)
            }
            Put::Keeping(keep) => self.replace(tree, key, value, Some(keep), None),
            Put::Encoded(_, Some(keep)) if !self.can_move(tree, &keep) => Ok(false),
            Put::Encoded(encoding, keep) => self.replace(tree, key, value, keep, Some(encoding)),
        }
    }

    /// Stores the versions of a key in a loaded history as deltas, as in its source.
    pub(crate) fn append(&mut self, tree: TreeId, entries: &[Entry<'_>]) -> Result<()> {
        let mut start = 0;
        for (at, (key, value)) in entries.iter().enumerate() {
            if (self.predecessor(tree, value)).is_some_and(|(its_tree, _)| its_tree == tree) {
                self.append_alone(tree, &entries[start..at])?;
                self.count_put();
                self.put_after_predecessor(tree, key, value)?;
                start = at + 1;
            }
        }
        self.append_alone(tree, &entries[start..])
    }

    pub(crate) fn delete(&mut self, tree: TreeId, key: &[u8]) -> Result<bool> {
        self.count_dropped(self.shape_of_dropped(tree, key, 0));
        self.store.inner.delete(tree, key)
    }

    pub(crate) fn delete_range(&mut self, tree: TreeId, bounds: Bounds<'_>) -> Result<u64> {
        if self.may_have_delta(tree) {
            self.count_dropped_bytes(self.delta_bytes_in(tree, bounds));
        }
        self.store.inner.delete_range(tree, bounds)
    }

    pub(crate) fn publish(self, applied: Applied) -> Result<()> {
        let Self {
            mut store,
            engine,
            mut writer,
            mut ledger,
            stored_ledger,
            place,
            removed_bases,
            ..
        } = self;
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

    pub(crate) fn hint(&mut self, mut hint: BatchHint<'_>) -> bool {
        match &mut hint {
            BatchHint::Prefetch { .. } => {}
            BatchHint::ReadAhead { whole, .. } => {
                // A peek must decompress an LZ4 value, so it needs the whole value. A `Kv`, which has a
                // tag, is exempt: its values have no record header, so a peek needs only their length.
                let codec = self.store.codec();
                *whole |= codec.compression == Compression::Lz4 && codec.tag.is_none();
            }
            BatchHint::Headers(headers) => {
                self.records = Some(Arc::clone(headers));
                self.name_headers();
                return self.keeps_headers;
            }
        }
        self.store.inner.hint(hint)
    }

    /// Returns whether a stored value of `length` plain bytes may be encoded.
    pub(crate) fn may_be_encoded(&self, length: usize) -> bool {
        self.ledger.is_some() && length >= MIN_DELTA_BYTES
    }

    pub(crate) fn prefer_speed(&mut self) {
        let may_hurry = self.store.codec().compression == Compression::Delta;
        self.is_hurried = may_hurry && !self.engine.inner.space().lacks_room();
    }
}
