//! The writer's part in a [sweep](crate::compression::compressed::sweep) of unused bases: it marks the
//! bases that it uses, runs the steps, and makes the writes that they ask for.

use std::sync::atomic::Ordering::Relaxed;

use super::{CompressedBatch, Writer};
use crate::backend::{Read, Result, TreeId, Unerased, VacuumExtent};
use crate::compression::compressed::bases::{self, BaseId};
use crate::compression::compressed::read::Shape;
use crate::compression::compressed::sweep::{Findings, Marks, Place};
use crate::compression::compressed::{CompressedStore, Compression, OWN_TREE, shared_bases};
use crate::threads::lock;
use crate::tuning::{MAX_SWEEP_STEP_PUTS, SWEEP_SPARE_BYTES, SWEEP_STEP_ENTRIES};

/// A running sweep of unused bases.
pub(super) struct Sweep {
    /// The sweep's progress as of the last published batch.
    place: Place,
    marks: Marks,
    /// Number of puts during the sweep that its steps have not compensated for yet. Each adds to a
    /// step's budget, so that the sweep outpaces the writes.
    puts: usize,
    /// Whether to start the engine's vacuum of all free space when this sweep has finished.
    then_vacuum: bool,
    /// Why a value still depends on a removed version or on a shared base.
    unerased: Option<Unerased>,
    has_rebased: bool,
}

impl Writer {
    /// Records the progress that a published batch has made, and finishes the sweep at its end.
    pub(super) fn advance_sweep(&mut self, engine: &CompressedStore, place: Place) {
        if !place.is_end() {
            if let Some(sweep) = &mut self.sweep {
                sweep.place = place;
            }
            return;
        }
        tracing::debug!("sweep of bases: finished");
        // The vacuum starts before the sweep is marked as finished, so that `vacuums` is never
        // false between the two.
        if let Some(sweep) = self.sweep.take().filter(|sweep| sweep.then_vacuum) {
            lock(&engine.sweeps).end_round(sweep.unerased, sweep.has_rebased);
            engine.inner.start_vacuum(VacuumExtent::All);
        }
        lock(&engine.sweeps).is_running = false;
    }
}

impl CompressedBatch<'_> {
    /// Keeps the running sweep from removing a new base.
    pub(super) fn mark(&mut self, base: BaseId) {
        if let Some(sweep) = &mut self.writer.sweep {
            sweep.marks.add(base);
        }
    }

    /// Keeps the running sweep from removing the base of a value. Returns false instead if the
    /// sweep is to erase that base.
    pub(super) fn admit(&mut self, shape: Shape) -> bool {
        (self.writer.sweep.as_mut()).is_none_or(|sweep| sweep.marks.admit(shape))
    }

    /// Counts a put for the running sweep, whose next steps then scan more entries to keep up.
    pub(super) fn count_put(&mut self) {
        if let Some(sweep) = &mut self.writer.sweep {
            sweep.puts += 1;
        }
    }

    /// Runs a step of the sweep, or of the engine's vacuum if there is no sweep. Returns whether
    /// there is more to do.
    pub(crate) fn sweep_or_vacuum(&mut self) -> Result<bool> {
        self.begin_sweep();
        let Some(sweep) = &mut self.writer.sweep else {
            return self.store.inner.vacuum_step();
        };
        let mut place = self.place.take().unwrap_or_else(|| sweep.place.clone());
        let puts = sweep.puts.min(MAX_SWEEP_STEP_PUTS);
        sweep.puts -= puts;
        let budget = SWEEP_STEP_ENTRIES + 2 * puts;
        let findings = match place.step(&self.store, &mut sweep.marks, budget) {
            Err(error) if error.is_damage() => {
                tracing::warn!("keeping the bases that no value may need: {error}");
                place.give_up();
                sweep.unerased = Some(Unerased::Damage);
                self.place = Some(place);
                return Ok(false);
            }
            findings => findings?,
        };
        let keeps_shared = sweep.marks.keeps_shared;
        let Findings {
            stale,
            unused,
            unused_shared,
        } = findings;
        for (tree, key, shape) in stale {
            place.adds_headers &= self.encode_again(tree, &key, shape)?;
        }
        for id in unused {
            self.store.inner.upkeep().use_reserve();
            self.store.inner.delete(OWN_TREE, &bases::key_of(id))?;
            self.store.layer.cache.remove(id);
            self.removed_bases += 1;
        }
        for key in unused_shared.into_iter().flat_map(shared_bases::keys_of) {
            self.store.inner.upkeep().use_reserve();
            self.removed_bases += u64::from(self.store.inner.delete(OWN_TREE, &key)?);
        }
        let has_ended = place.is_end();
        if has_ended {
            place.kept_bytes += self.sweep_shared_bases(keeps_shared)?;
        }
        self.place = Some(place);
        Ok(!has_ended)
    }

    /// Removes the shared bases unless a value needs one. Returns the bytes of those that stay.
    fn sweep_shared_bases(&mut self, is_needed: bool) -> Result<u64> {
        let inner = &mut self.store.inner;
        let shared = match inner.sums(OWN_TREE, shared_bases::KEYS) {
            Err(error) if error.is_damage() => return Ok(0),
            sums => sums?,
        };
        if is_needed || shared.entries == 0 {
            return Ok(shared.bytes);
        }
        inner.upkeep().use_reserve();
        self.removed_bases += inner.delete_range(OWN_TREE, shared_bases::KEYS)?;
        Ok(0)
    }

    /// Stores the value of `key` without its present base. Returns false, and keeps that base, if
    /// the value is damaged or the disk is full.
    pub(super) fn encode_again(&mut self, tree: TreeId, key: &[u8], shape: Shape) -> Result<bool> {
        let value = match self.store.get(tree, key) {
            Ok(value) => value.unwrap_or_default().into_owned(),
            Err(error) if error.is_damage() => return Ok(self.leave_stale(shape, Unerased::Damage)),
            Err(error) => return Err(error),
        };
        match self
            .store
            .inner
            .upkeep()
            .reserve(value.len() + SWEEP_SPARE_BYTES)
        {
            Err(error) if error.is_no_space() => {
                return Ok(self.leave_stale(shape, Unerased::NoRoom));
            }
            reserved => reserved?,
        }
        let counters = &self.engine.layer.counters;
        counters.rebased_values.fetch_add(1, Relaxed);
        if let Some(sweep) = &mut self.writer.sweep {
            sweep.has_rebased = true;
        }
        let was_hurried = std::mem::take(&mut self.is_hurried);
        // The setting concerns only new values. Stored plain, a history of deltas might fill the disk.
        let compression = std::mem::replace(&mut self.compression, Compression::Dense);
        let put = self.put_after_predecessor(tree, key, &value);
        self.compression = compression;
        self.is_hurried = was_hurried;
        put.map(|()| true)
    }

    #[cold]
    fn leave_stale(&mut self, shape: Shape, reason: Unerased) -> bool {
        if let Some(sweep) = &mut self.writer.sweep {
            sweep.marks.keep(shape);
            sweep.unerased = Some(reason);
        }
        false
    }

    /// Begins a sweep if one is requested, and none is under way.
    fn begin_sweep(&mut self) {
        let mut sweeps = lock(&self.engine.sweeps);
        if sweeps.awaits_round && !self.engine.inner.space().vacuums() {
            sweeps.awaits_round = false;
            sweeps.is_requested = true;
            sweeps.then_vacuum = true;
        }
        if self.writer.sweep.is_some() || !std::mem::take(&mut sweeps.is_requested) {
            return;
        }
        sweeps.is_running = true;
        let erases = std::mem::take(&mut sweeps.then_vacuum);
        let ledger = self.ledger.unwrap_or_default();
        let adds_headers = erases && self.keeps_headers && !ledger.has_plain_sums;
        self.writer.sweep = Some(Sweep {
            place: Place::new(&ledger, adds_headers),
            marks: Marks::new(ledger.next_id, erases),
            puts: 0,
            then_vacuum: erases,
            unerased: None,
            has_rebased: false,
        });
    }
}
