//! The writer's part in a [sweep](crate::compression::compressed::sweep) of unused bases: it marks the
//! bases that it uses, runs the steps, and makes the writes that they ask for.

use std::borrow::Cow;

use super::{CompressedBatch, Writer};
use crate::backend::{Result, TreeId, VacuumExtent};
use crate::compression::compressed::bases::{self, BaseId};
use crate::compression::compressed::sweep::{Findings, Marks, Place};
use crate::compression::compressed::{Engine, OWN_TREE};
use crate::threads::lock;
use crate::tuning::{CONVERSION_ROOM_PERCENT, MAX_SWEEP_STEP_PUTS, SWEEP_STEP_ENTRIES};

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
    /// Whether an older store stays without its headers and copies, because they might fill the disk.
    postpones_conversion: bool,
}

impl Writer {
    /// Records the progress that a published batch has made, and finishes the sweep at its end.
    pub(super) fn advance_sweep(&mut self, engine: &Engine, place: Place) {
        if place.is_end() {
            tracing::debug!("sweep of bases: finished");
            // The vacuum starts before the sweep is marked as finished, so that `vacuums` is never
            // false between the two.
            if self.sweep.take().is_some_and(|sweep| sweep.then_vacuum) {
                engine.inner.start_vacuum(VacuumExtent::All);
            }
            lock(&engine.sweeps).is_running = false;
        } else if let Some(sweep) = &mut self.sweep {
            sweep.place = place;
        }
    }
}

impl CompressedBatch<'_> {
    /// Keeps the running sweep from removing a base.
    pub(super) fn mark(&mut self, base: Option<BaseId>) {
        if let Some((sweep, base)) = self.writer.sweep.as_mut().zip(base) {
            sweep.marks.add(base, 0);
        }
    }

    /// Counts a put for the running sweep, whose next steps then scan more entries to keep up.
    pub(super) fn count_put(&mut self) {
        if let Some(sweep) = &mut self.writer.sweep {
            sweep.puts += 1;
        }
    }

    /// Runs a step of the sweep, or of the engine's vacuum if there is no sweep. Returns whether
    /// there is more to do.
    pub(super) fn sweep_or_vacuum(&mut self) -> Result<bool> {
        self.begin_sweep();
        let Some(sweep) = &mut self.writer.sweep else {
            return self.store.inner.vacuum_step();
        };
        let mut place = self.place.take().unwrap_or_else(|| sweep.place.clone());
        let puts = sweep.puts.min(MAX_SWEEP_STEP_PUTS);
        sweep.puts -= puts;
        let budget = SWEEP_STEP_ENTRIES + 2 * puts;
        let has_room = !self.engine.inner.lacks_room();
        let may_grow = has_room && !sweep.postpones_conversion;
        place.adds_headers &= self.keeps_headers && may_grow;
        place.repairs = has_room && self.engine.findings() > 0;
        let findings = match place.step(&self.store, &mut sweep.marks, budget) {
            Err(error) if error.is_damage() => {
                tracing::warn!("keeping the bases that no value may need: {error}");
                place.give_up();
                Findings::default()
            }
            findings => findings?,
        };
        for (tree, key) in findings.doubtful {
            place.adds_headers &= self.put_again(tree, &key, place.adds_headers)?;
        }
        for (id, keys) in findings.shared.into_iter().filter(|_| may_grow) {
            self.copy_base(id, keys)?;
        }
        self.store.inner.use_reserve();
        for id in findings.unused {
            self.store.inner.delete(OWN_TREE, &bases::key_of(id))?;
            let copy = bases::key_of_copy(id);
            if matches!(self.store.inner.peek(OWN_TREE, &copy), Ok(Some(_))) {
                self.store.inner.delete(OWN_TREE, &copy)?;
            }
            self.store.layer.cache.remove(id);
            self.removed_bases += 1;
        }
        let has_ended = place.is_end();
        self.place = Some(place);
        Ok(!has_ended)
    }

    /// Puts the stored form of a value or a base again if its page is damaged, or if it
    /// `lacks_header`. Returns false if it is lost.
    fn put_again(&mut self, tree: TreeId, key: &[u8], lacks_header: bool) -> Result<bool> {
        let store = &self.store;
        let stored = match store.inner.get(tree, key) {
            Ok(_) if !lacks_header => return Ok(true),
            Ok(stored) => stored.map(Cow::into_owned),
            Err(_) => match bases::id_of(key).filter(|_| tree == OWN_TREE) {
                Some(id) => store.layer.cache.intact_form(&*store.inner, id),
                None => store.salvage(tree, key),
            },
        };
        let is_copy =
            tree == OWN_TREE && bases::id_of(key).is_some_and(|id| key == bases::key_of_copy(id));
        match stored {
            Some(stored) if is_copy => self.store.inner.put_apart(tree, key, &stored)?,
            Some(stored) => self.store.inner.put(tree, key, &stored)?,
            None => return Ok(false),
        }
        Ok(true)
    }

    /// Returns whether the disk has room to write all values again. Warns if it has not.
    fn has_room_to_convert(&self) -> bool {
        let inner = &self.engine.inner;
        let needed = inner.stats().used_bytes * CONVERSION_ROOM_PERCENT / 100;
        let has_room = !self.keeps_headers || inner.free_bytes() >= needed;
        if !has_room {
            tracing::warn!(
                "postponing the conversion of the store's deltas: free {} MB on its disk, and restart or defragment",
                needed.div_ceil(1_000_000)
            );
        }
        has_room
    }

    /// Begins a sweep if one is requested, and none is under way.
    fn begin_sweep(&mut self) {
        let mut sweeps = lock(&self.engine.sweeps);
        if self.writer.sweep.is_some() || !std::mem::take(&mut sweeps.is_requested) {
            return;
        }
        sweeps.is_running = true;
        sweeps.has_begun = true;
        let place = Place::new(&self.ledger.unwrap_or_default());
        self.writer.sweep = Some(Sweep {
            postpones_conversion: place.adds_headers && !self.has_room_to_convert(),
            place,
            marks: Marks::default(),
            puts: 0,
            then_vacuum: std::mem::take(&mut sweeps.then_vacuum),
        });
    }
}
