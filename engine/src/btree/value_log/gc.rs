//! Value-log garbage collection (GC): frees segments that are mostly dead, by appending their live values again.
//!
//! It chooses the emptiest segments as its *victims*, and finds their values by a pass over the
//! trees (`write/vacuum.rs`). So dead values cost no lookup, and moved ones end up in the order of their keys.
//!
//! Invariants:
//! - Writers pay for the GC: a step comes before a batch, in proportion to the bytes that earlier
//!   batches appended. So dead bytes stay bounded even if `vacuum_step` is never called.
//! - The room for the victims' values is reserved before the pass begins. So the pass can finish
//!   even on a full disk. In an embedded store, a GC that began before the disk was full gives that room
//!   up to a batch that finds no other.

use std::sync::Arc;

use super::pass::{Goal, VacuumPass};
use super::segment::Segments;
use crate::btree::page::SEGMENT_BYTES;
use crate::btree::thresholds::Thresholds;
use crate::tuning::{GC_MIN_DEAD_BYTES, GC_MIN_STEP_BYTES};

/// The events that can trigger a garbage collection (GC) of the value log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Occasion {
    /// Batches append values.
    Writes,
    /// Few batches append values, but many values have become dead.
    Deletions,
    /// The store is idle.
    Pause,
    /// The disk is full.
    Need,
}

impl Occasion {
    /// Returns how many dead bytes a value-log GC should reclaim now, if one is due.
    pub(crate) fn gain(self, segments: &Segments, thresholds: &Thresholds) -> Option<u64> {
        let live = segments.live_bytes;
        let dead = segments.dead_bytes;
        let allowed = live * thresholds.gc_dead_percent / 100;
        let (most, left) = match self {
            // Each GC reclaims only a part of the dead bytes, because its victim segments become
            // free only when it has finished.
            Self::Writes => (GC_MIN_DEAD_BYTES + allowed, allowed / 3 * 2),
            Self::Deletions => (32 * GC_MIN_DEAD_BYTES + live.max(allowed), live / 2),
            Self::Pause => (GC_MIN_DEAD_BYTES + live / 4, live / 8),
            Self::Need => (SEGMENT_BYTES + live / 32, live / 64),
        };
        (dead > most).then(|| dead - left)
    }
}

/// A running value-log GC.
#[derive(Debug, Clone)]
pub(crate) struct GarbageCollection {
    pub(crate) pass: VacuumPass,
    /// The free space still reserved for the live values that this garbage collection moves, in units of one
    /// value log segment.
    pub(crate) reserved_segments: u64,
    /// Bytes of values that the garbage collection has yet to visit to keep pace with writes.
    debt: u64,
    /// Whether the garbage collection is cancelled if a batch needs its room.
    pub(crate) can_yield: bool,
}

impl GarbageCollection {
    /// Chooses victims with `gain` dead bytes in total among the segments `candidates`, as long as
    /// their live values fit into `room` segments.
    pub(crate) fn plan(
        segments: &Segments,
        candidates: &[usize],
        gain: u64,
        room: u64,
    ) -> Option<Self> {
        let table = segments.table();
        let mut emptiest = candidates.to_vec();
        emptiest.sort_by_key(|index| table[*index].live);
        // Long values leave up to a quarter of a segment unused.
        let segments_for = |bytes: u64| (bytes + bytes / 3).div_ceil(SEGMENT_BYTES);
        let mut victims = vec![false; table.len()];
        let mut live = 0;
        let mut dead = 0;
        for index in emptiest {
            let segment = table[index];
            if dead >= gain || segments_for(live + u64::from(segment.live)) > room {
                break;
            }
            victims[index] = true;
            live += u64::from(segment.live);
            dead += segment.dead();
        }
        (dead > 0).then(|| Self {
            pass: VacuumPass::new(Goal::EmptySegments(Arc::from(victims))),
            reserved_segments: segments_for(live),
            debt: 0,
            can_yield: false,
        })
    }

    /// Adds `bytes` to the amount that the GC pass has yet to visit.
    pub(crate) fn charge(&mut self, bytes: u64) {
        self.debt += bytes;
    }

    /// Returns whether the debt is enough for a step.
    pub(crate) fn has_debt(&self) -> bool {
        self.debt >= GC_MIN_STEP_BYTES
    }

    /// Returns the byte budget of the next step, if a step is due or `is_urgent`.
    pub(crate) fn take_debt(&mut self, step_bytes: u64, is_urgent: bool) -> Option<u64> {
        // The leaves that a step replaces stay allocated until the next checkpoint, so steps must
        // be small on a full disk.
        let most = if is_urgent {
            GC_MIN_STEP_BYTES
        } else {
            step_bytes
        };
        let bytes = self.debt.clamp(GC_MIN_STEP_BYTES, most);
        (is_urgent || self.has_debt()).then(|| {
            self.debt = self.debt.saturating_sub(bytes);
            bytes
        })
    }
}
