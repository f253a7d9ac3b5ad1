//! The compression layer of one store: the state that it keeps, and its part in the store's maintenance.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::ledger::Ledger;
use super::read::Compressed;
use super::write::Writer;
use super::{Codec, Compression, Layer, Tag, is_marked, sweep};
use crate::backend::{
    Backend, BackendError, CheckReport, DamageLog, Result, Snapshot, Unerased, VacuumExtent,
    ValueStats,
};
use crate::compression::require_codecs;
use crate::threads::{Mutex, lock};
use crate::tuning::{BASE_CACHE_BYTES, MAX_ERASING_SWEEPS, SCRUB_BASE_CACHE_BYTES};

/// The state of the sweeps of unused bases that is shared between the writer and other threads.
#[derive(Default)]
pub(super) struct Sweeps {
    /// Whether a new sweep is requested. A running sweep does not satisfy the request, because it
    /// may miss recent deletions.
    pub(super) is_requested: bool,
    /// Whether the requested sweep is to erase, and the engine's vacuum of all free space to follow it.
    pub(super) then_vacuum: bool,
    pub(super) is_running: bool,
    /// Why the last sweep that erased has left a removed version.
    unerased: Option<Unerased>,
    /// The number of such sweeps since a vacuum was last requested.
    rounds: u32,
    /// Whether another one is to follow the engine's vacuum, which makes room for it.
    pub(super) awaits_round: bool,
}

impl Sweeps {
    /// Notes the end of a sweep that erased.
    pub(super) fn end_round(&mut self, unerased: Option<Unerased>, has_rebased: bool) {
        self.unerased = unerased;
        self.rounds += 1;
        self.awaits_round = unerased == Some(Unerased::NoRoom)
            && (has_rebased || self.rounds == 1)
            && self.rounds < MAX_ERASING_SWEEPS;
        if let Some(reason) = unerased.filter(|_| !self.awaits_round) {
            tracing::warn!("vacuum: {reason}");
        }
    }
}

/// An engine whose users see only plain values.
pub(crate) struct CompressedStore {
    pub(super) inner: Arc<dyn Backend>,
    pub(super) layer: Arc<Layer>,
    /// Whether the store may have encoded values. Set before the first state with a ledger is
    /// published.
    pub(super) is_marked: AtomicBool,
    pub(super) writer: Mutex<Writer>,
    pub(super) sweeps: Mutex<Sweeps>,
}

impl CompressedStore {
    /// Puts compression in front of a revisioned store, or of a `Kv` that has `tag`. Returns `None`
    /// if compression is off, and has never been on. Values that cannot be decoded are noted in `damage`.
    pub(crate) fn if_needed(
        inner: &Arc<dyn Backend>,
        compression: Compression,
        tag: Option<Tag>,
        damage: &Arc<DamageLog>,
    ) -> Result<Option<Self>> {
        let is_marked = is_marked(&*inner.snapshot()?)?;
        if !is_marked && compression == Compression::None && tag.is_none() {
            return Ok(None);
        }
        require_codecs("the store may have compressed values")?;
        let codec = Codec { compression, tag };
        Ok(Some(Self {
            inner: Arc::clone(inner),
            layer: Layer::new(codec, BASE_CACHE_BYTES, Arc::clone(damage)),
            is_marked: is_marked.into(),
            writer: Mutex::default(),
            sweeps: Mutex::default(),
        }))
    }

    pub(super) fn in_front_of<T>(&self, inner: T) -> Compressed<T> {
        let layer = Arc::clone(&self.layer);
        Compressed { inner, layer }
    }

    /// Returns a snapshot with an empty base cache, so that its reads fetch each base from the
    /// engine and detect corruption.
    fn uncached(&self) -> Result<Compressed<Arc<dyn Snapshot>>> {
        Ok(Compressed {
            inner: self.inner.scrub_snapshot()?,
            layer: Layer::new(self.layer.codec, SCRUB_BASE_CACHE_BYTES, Arc::default()),
        })
    }

    /// Returns the ledger of the newest state, or the default if it is missing or unreadable. Other
    /// calls report the read error.
    pub(super) fn ledger(&self) -> Ledger {
        let ledger = self.inner.snapshot().and_then(|it| Ledger::load(&*it));
        ledger.ok().flatten().unwrap_or_default()
    }

    /// Returns a count that rises with each finding of damage anywhere in the store.
    pub(super) fn findings(&self) -> u64 {
        let places = self.inner.scrub().damage().places + self.layer.damage.damage().places;
        self.layer.suspicions.load(Ordering::Relaxed) + places
    }

    /// Returns whether many bases may be unused.
    pub(crate) fn wants_sweep(&self, is_idle: bool) -> bool {
        let ledger = self.ledger();
        let may_free = ledger.base_bytes().min(ledger.dropped_bytes) > 0;
        let used_bytes = || self.inner.stats().used_bytes;
        may_free
            && (self.inner.space().lacks_room() || sweep::is_due(&ledger, used_bytes(), is_idle))
    }

    pub(crate) fn snapshot(&self) -> Result<Arc<dyn Snapshot>> {
        let inner = self.inner.snapshot()?;
        if !self.is_marked.load(Ordering::SeqCst) {
            return Ok(inner);
        }
        Ok(Arc::new(self.in_front_of(inner)))
    }

    pub(crate) fn scrub_snapshot(&self) -> Result<Arc<dyn Snapshot>> {
        Ok(Arc::new(self.uncached()?))
    }

    pub(crate) fn check(&self) -> Result<CheckReport> {
        let mut report = self.inner.check();
        if self.is_marked.load(Ordering::SeqCst) {
            report = self.uncached()?.check_values().and(report);
        }
        if report.as_ref().is_err_and(BackendError::is_damage) {
            self.suspect_damage();
        }
        report
    }

    pub(crate) fn suspect_damage(&self) {
        self.layer.suspicions.fetch_add(1, Ordering::Relaxed);
    }

    /// Adapts the cache of bases to the memory that the process may use.
    pub(crate) fn follow_memory(&self) {
        self.layer.cache.follow_memory();
    }

    pub(crate) fn value_stats(&self) -> ValueStats {
        let counters = &self.layer.counters;
        let ledger = self.ledger();
        let inner = self.inner.value_stats();
        ValueStats {
            unerased: lock(&self.sweeps).unerased.or(inner.unerased),
            stores_deltas: self.layer.codec.compression.has_deltas(),
            base_bytes: ledger.base_bytes(),
            dead_base_bytes: ledger.base_bytes().min(ledger.dropped_bytes),
            deltas: counters.deltas.load(Ordering::Relaxed),
            composed_deltas: counters.composed_deltas.load(Ordering::Relaxed),
            adopted_frames: counters.adopted_frames.load(Ordering::Relaxed),
            promoted_values: counters.promoted_values.load(Ordering::Relaxed),
            packed_values: counters.packed_values.load(Ordering::Relaxed),
            rebased_values: counters.rebased_values.load(Ordering::Relaxed),
            removed_bases: counters.removed_bases.load(Ordering::Relaxed),
            ..inner
        }
    }

    pub(crate) fn start_vacuum(&self, extent: VacuumExtent) {
        let (needs_sweep, starts_now) = match extent {
            VacuumExtent::All if self.ledger().base_bytes() > 0 => (true, false),
            VacuumExtent::Spare { idle } if self.wants_sweep(idle) => {
                (true, self.inner.space().wants_vacuum(idle))
            }
            _ => (false, true),
        };
        if extent == VacuumExtent::All {
            let mut sweeps = lock(&self.sweeps);
            sweeps.unerased = None;
            sweeps.rounds = 0;
            sweeps.awaits_round = false;
        }
        if starts_now {
            self.inner.start_vacuum(extent);
        }
        if needs_sweep {
            let mut sweeps = lock(&self.sweeps);
            sweeps.is_requested = true;
            sweeps.then_vacuum |= extent == VacuumExtent::All;
        }
    }

    pub(crate) fn vacuums(&self) -> bool {
        let Sweeps {
            is_requested,
            is_running,
            awaits_round,
            ..
        } = *lock(&self.sweeps);
        is_requested || is_running || awaits_round || self.inner.space().vacuums()
    }
}
