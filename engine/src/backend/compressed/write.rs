//! The write batch of the compression layer: it encodes values, stores their bases, and runs the
//! steps of a sweep of unused bases.

use std::borrow::Cow;
use std::ops::ControlFlow;
use std::sync::atomic::Ordering;

use super::bases::{self, BaseId};
use super::encoder::{Choice, Encoder, Request, Search};
use super::form::{self, ESCAPED};
use super::ledger::Ledger;
use super::plans::{Expected, Plans};
use super::read::Compressed;
use super::sweep::{Marks, Place};
use super::{Engine, Method, OWN_TREE, PEEKED_BYTES, delta};
use crate::backend::{
    Applied, Batch, Bounds, Direction, Entry, Keep, Original, Peek, PeekVisitor, Read, Result,
    Sums, TreeId, VacuumExtent, Visitor, put_with_copy,
};
use crate::compression::looks_random;
use crate::forward::forward;
use crate::threads::{MutexGuard, lock};
use crate::tuning::{MAX_BASE_BYTES, MAX_SWEEP_STEP_PUTS, MIN_DELTA_BYTES, SWEEP_STEP_ENTRIES};

/// A range deletion estimates the bytes of the deltas that it removes. Of the values whose encoding
/// is not visible in the leaf, it reads one in this many, and extrapolates. Reading all would make
/// a compaction wait for the disk.
const SAMPLING_STRIDE: u64 = 61;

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
    /// The number of puts in the last announcement that could become deltas.
    announced: usize,
    /// The number of deltas stored since puts were last announced.
    new_deltas: usize,
}

/// A running sweep of unused bases.
struct Sweep {
    /// The sweep's progress as of the last published batch.
    place: Place,
    marks: Marks,
    /// Number of puts during the sweep that its steps have not compensated for yet. Each adds to a
    /// step's budget, so that the sweep outpaces the writes.
    puts: usize,
    /// Whether to start the engine's vacuum of all free space when this sweep has finished.
    then_vacuum: bool,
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
    plans: Plans,
}

impl<'b> CompressedBatch<'b> {
    pub(super) fn begin(engine: &'b Engine) -> Result<Self> {
        if !engine.layer.damage.is_empty() {
            engine.inner.suspect_damage();
        }
        let inner = engine.inner.begin()?;
        let ledger = Ledger::load(&*inner)?;
        Ok(Self {
            store: engine.in_front_of(inner),
            engine,
            writer: lock(&engine.writer),
            ledger,
            stored_ledger: ledger,
            place: None,
            removed_bases: 0,
            plans: Plans::default(),
        })
    }

    /// Returns the stored form of the value of `key`. `former` is the base of the value that it replaces.
    fn encode<'v>(
        &mut self,
        tree: TreeId,
        key: &[u8],
        value: &'v [u8],
        former: Option<BaseId>,
    ) -> Result<Cow<'v, [u8]>> {
        self.count_put();
        let codec = &self.engine.layer.codec;
        let compressed = match codec.method {
            _ if value.len() < MIN_DELTA_BYTES || codec.skips(tree) => None,
            Method::Plain => None,
            Method::Delta if looks_random(&value[PEEKED_BYTES..]) => None,
            Method::Delta if value.len() <= MAX_BASE_BYTES => self.as_delta(key, value, former)?,
            Method::Delta | Method::Lz4 => form::lz4(codec.prefix(), value),
        };
        let escaped = || [codec.prefix(), &[ESCAPED], value].concat();
        match compressed.or_else(|| codec.encoded(tree, value).map(|_| escaped())) {
            Some(stored) => {
                self.ledger.get_or_insert_default();
                Ok(Cow::Owned(stored))
            }
            None => Ok(Cow::Borrowed(value)),
        }
    }

    /// Chooses the base and the delta for `value`. Continues the search that ran in advance, if the
    /// put was announced.
    fn choose(&mut self, key: &[u8], value: &[u8], former: Option<BaseId>) -> Option<Choice> {
        let layer = &self.engine.layer;
        let read = &*self.store.inner;
        let stored_id = self.ledger.unwrap_or_default().next_id;
        let new_id = stored_id.max(self.writer.next_id);
        let findings = self.engine.findings();
        if std::mem::replace(&mut self.writer.findings, findings) != findings {
            self.writer.first_trusted_id = new_id;
        }
        let first_trusted_id = self.writer.first_trusted_id;
        // A removed base may still be cached, so check that the store has it. An unreadable base is
        // skipped, because it must not fail the put.
        let find = |id| {
            if id < first_trusted_id {
                return None;
            }
            if Some(id) != former {
                read.peek(OWN_TREE, &bases::key_of(id)).ok()??;
            }
            layer.base(read, id).ok()
        };
        let encoder = &mut self.writer.encoder;
        let head = layer.codec.head_bytes(value.len());
        let Some(plan) = self.plans.take(key, value) else {
            let request = Request {
                value,
                head,
                former,
            };
            return encoder.encode(&request, Search::default(), new_id, find);
        };
        let request = Request {
            value: &plan.value,
            head: 0,
            former,
        };
        let choice = encoder.encode(&request, plan.search, new_id, find)?;
        let start = value.len() - plan.value.len();
        let delta = delta::extend(&choice.delta, value, start, head)?;
        layer
            .counters
            .planned_deltas
            .fetch_add(1, Ordering::Relaxed);
        Some(Choice { delta, ..choice })
    }

    /// Returns `value` as a delta, and stores its base if that is new.
    fn as_delta(
        &mut self,
        key: &[u8],
        value: &[u8],
        former: Option<BaseId>,
    ) -> Result<Option<Vec<u8>>> {
        // The search itself may find damage, in an ancestor of the base that it then chooses.
        let choice = self.choose(key, value, former);
        let choice = choice.filter(|_| self.engine.findings() == self.writer.findings);
        let Some(Choice {
            base,
            delta,
            to_store,
        }) = choice
        else {
            return Ok(None);
        };
        let layer = &self.engine.layer;
        let stored = form::of_delta(layer.codec.prefix(), value.len(), &base, &delta);
        self.mark(Some(base.id));
        if let Some(bytes) = to_store {
            self.writer.next_id = base.id + 1;
            let key = bases::key_of(base.id);
            self.store.inner.put(OWN_TREE, &key, &bytes)?;
            self.mark(bases::parent_of(&bytes));
            let ledger = self.ledger.get_or_insert_default();
            ledger.next_id = self.writer.next_id;
            ledger.added_bytes += bytes.len() as u64;
            layer.cache.insert(base);
        }
        self.writer.new_deltas += 1;
        layer.counters.deltas.fetch_add(1, Ordering::Relaxed);
        Ok(Some(stored))
    }

    /// Keeps the running sweep from removing a base.
    fn mark(&mut self, base: Option<BaseId>) {
        if let Some((sweep, base)) = self.writer.sweep.as_mut().zip(base) {
            sweep.marks.add(base);
        }
    }

    /// Counts a put for the running sweep, whose next steps then scan more entries to keep up.
    fn count_put(&mut self) {
        if let Some(sweep) = &mut self.writer.sweep {
            sweep.puts += 1;
        }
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
        let mut unclear = 0_u64;
        let mut sample = 0;
        let visit = &mut |key: &[u8], stored: Peek<'_>| {
            if let Some(length) = self.store.peeked_delta_length(tree, &stored) {
                bytes += length as u64;
                return ControlFlow::Continue(());
            }
            if unclear.is_multiple_of(SAMPLING_STRIDE) {
                let delta = self.store.delta_of(tree, key, &stored).ok().flatten();
                sample = delta.map_or(0, |(_, length)| length as u64);
            }
            unclear += 1;
            bytes += sample;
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

    /// Begins a sweep if one is requested, and none is under way.
    fn begin_sweep(&mut self) {
        let mut sweeps = lock(&self.engine.sweeps);
        if self.writer.sweep.is_some() || !std::mem::take(&mut sweeps.is_requested) {
            return;
        }
        sweeps.is_running = true;
        self.writer.sweep = Some(Sweep {
            place: Place::new(&self.ledger.unwrap_or_default()),
            marks: Marks::default(),
            puts: 0,
            then_vacuum: std::mem::take(&mut sweeps.then_vacuum),
        });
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
            Some(_) => self.store.sums(tree, bounds),
            None => self.store.inner.sums(tree, bounds),
        }
    }
}

impl Batch for CompressedBatch<'_> {
    fn put(&mut self, tree: TreeId, key: &[u8], value: &[u8]) -> Result<()> {
        let former = self.drop_value(tree, key);
        let stored = self.encode(tree, key, value, former)?;
        self.store.inner.put(tree, key, &stored)
    }

    fn put_near(&mut self, tree: TreeId, key: &[u8], value: &[u8]) -> Result<()> {
        let stored = self.encode(tree, key, value, None)?;
        self.store.inner.put_near(tree, key, &stored)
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
            && let Some(encoded) = self.store.inner.get(original.tree, original.key)?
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

    fn append(&mut self, tree: TreeId, entries: &[Entry<'_>]) -> Result<()> {
        let mut values = Vec::with_capacity(entries.len());
        for (key, value) in entries {
            let former = self.drop_value(tree, key);
            values.push(self.encode(tree, key, value, former)?);
        }
        let keys = entries.iter().map(|(key, _)| *key);
        let stored = Vec::from_iter(keys.zip(values.iter().map(|value| &**value)));
        self.store.inner.append(tree, &stored)
    }

    /// Moves the old value without re-encoding it, if both trees hold MVCC records or changes.
    /// Otherwise copies the value.
    fn put_and_keep(
        &mut self,
        tree: TreeId,
        key: &[u8],
        value: &[u8],
        keep: Keep<'_>,
    ) -> Result<()> {
        let (is_encoded, former) = self.examine(tree, key)?;
        let needs_form = is_encoded || form::is_encoded(keep.head);
        let headed = needs_form.then(|| form::headed(keep.head)).flatten();
        if !self.can_move(tree, keep.tree) || needs_form && headed.is_none() {
            return put_with_copy(self, tree, key, value, keep);
        }
        if needs_form {
            self.ledger.get_or_insert_default();
        }
        self.mark(former);
        let stored = self.encode(tree, key, value, former)?;
        let head = headed.as_deref().unwrap_or(keep.head);
        let keep = Keep { head, ..keep };
        self.store.inner.put_and_keep(tree, key, &stored, keep)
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
        self.begin_sweep();
        let Some(sweep) = &mut self.writer.sweep else {
            return self.store.inner.vacuum_step();
        };
        let mut place = self.place.take().unwrap_or_else(|| sweep.place.clone());
        let puts = sweep.puts.min(MAX_SWEEP_STEP_PUTS);
        sweep.puts -= puts;
        let budget = SWEEP_STEP_ENTRIES + 2 * puts;
        let unmarked = match place.step(&self.store, &mut sweep.marks, budget) {
            Err(error) if error.is_damage() => {
                tracing::warn!("keeping the bases that no value may need: {error}");
                place.give_up();
                Vec::new()
            }
            unmarked => unmarked?,
        };
        self.store.inner.use_reserve();
        for id in unmarked {
            self.store.inner.delete(OWN_TREE, &bases::key_of(id))?;
            self.store.layer.cache.remove(id);
            self.removed_bases += 1;
        }
        let has_ended = place.is_end();
        self.place = Some(place);
        Ok(!has_ended)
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
        if ended.is_some() {
            tracing::debug!("sweep of bases: finished");
            // The vacuum starts before the sweep is marked as finished, so that `vacuums` is never
            // false between the two.
            if writer.sweep.take().is_some_and(|sweep| sweep.then_vacuum) {
                engine.inner.start_vacuum(VacuumExtent::All);
            }
            lock(&engine.sweeps).is_running = false;
        } else if let Some((sweep, place)) = writer.sweep.as_mut().zip(place) {
            sweep.place = place;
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

    fn expect_puts(&mut self, tree: TreeId, puts: &mut dyn Iterator<Item = Entry<'_>>) {
        let new_deltas = std::mem::take(&mut self.writer.new_deltas);
        if new_deltas == 0 {
            return;
        }
        let puts = Vec::from_iter(puts.filter(|(_, value)| {
            (MIN_DELTA_BYTES..=MAX_BASE_BYTES).contains(&value.len()) && !looks_random(value)
        }));
        // Skip the advance search if most of the last announced puts did not happen, as when their
        // compares fail. Its work would be wasted.
        if 2 * new_deltas < std::mem::replace(&mut self.writer.announced, puts.len()) {
            return;
        }
        let cache = &self.engine.layer.cache;
        let expected = puts.into_iter().filter_map(|(key, value)| {
            let stored = self.store.inner.peek(tree, key).ok()?;
            let former = stored.and_then(|it| Some(self.store.delta_in(tree, &it)?.base));
            // The search threads read only the cache, so the base is loaded here.
            if let Some(id) = former {
                self.engine.layer.base(&*self.store.inner, id).ok()?;
            }
            Some(Expected { key, value, former })
        });
        self.plans = Plans::new(&Vec::from_iter(expected), &self.writer.encoder.index, cache);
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

    fn use_reserve(&mut self) {
        self.store.inner.use_reserve();
    }
}
