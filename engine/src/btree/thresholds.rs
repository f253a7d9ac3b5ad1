//! The B+tree's tuning thresholds, which the settings of `--engine` can override. They are not
//! stored in the file, so they may differ each time the store is opened.

use super::page::{BODY_BYTES, MAX_INLINE_ENTRY_BYTES, MAX_SHORT_BYTES, PAGE_BYTES};
use crate::backend::names::BTREE;
use crate::backend::{Result, Settings};
use crate::compression::compressed::DELTAS;
use crate::tuning::{
    GC_DEAD_PERCENT, GC_MAX_STEP_BYTES, GC_MIN_STEP_BYTES, GC_PACE, MAX_WAITING_PAGES,
};

#[derive(Debug, Clone, Copy)]
pub(crate) struct Thresholds {
    /// Maximum length of a value that stays in its leaf, instead of going to the value log.
    pub(super) inline_bytes: usize,
    /// Whether an update may replace a value-log position in place, instead of copying its leaf.
    pub(super) in_place: bool,
    /// The bytes up to which keys in ascending order fill a leaf.
    pub(super) fill_bytes: usize,
    /// This store's [`GC_DEAD_PERCENT`].
    pub(super) gc_dead_percent: u64,
    /// This store's [`GC_PACE`].
    pub(super) gc_pace: u64,
    /// This store's [`GC_MAX_STEP_BYTES`].
    pub(super) gc_step_bytes: u64,
    /// This store's [`MAX_WAITING_PAGES`].
    pub(super) waiting_pages: u64,
}

impl Default for Thresholds {
    fn default() -> Self {
        Self {
            inline_bytes: MAX_SHORT_BYTES,
            in_place: true,
            fill_bytes: BODY_BYTES,
            gc_dead_percent: GC_DEAD_PERCENT,
            gc_pace: GC_PACE,
            gc_step_bytes: GC_MAX_STEP_BYTES,
            waiting_pages: MAX_WAITING_PAGES,
        }
    }
}

impl Thresholds {
    pub(crate) const NAMES: &[&str] = &[
        "inline_bytes",
        "in_place",
        "fill_percent",
        "gc_dead_percent",
        "gc_pace",
        "gc_step_kib",
        "waiting_mib",
        DELTAS,
    ];

    /// Fails on an unknown setting, or a value out of range.
    pub(crate) fn of(settings: &Settings) -> Result<Self> {
        settings.check_names(BTREE, Self::NAMES)?;
        // This setting is only validated here. It belongs to the compression layer.
        settings.switch(DELTAS)?;
        let mut thresholds = Self::default();
        let inline = MAX_SHORT_BYTES as u64..=MAX_INLINE_ENTRY_BYTES as u64;
        if let Some(bytes) = settings.number("inline_bytes", inline)? {
            thresholds.inline_bytes = bytes as usize;
        }
        if let Some(in_place) = settings.switch("in_place")? {
            thresholds.in_place = in_place;
        }
        if let Some(percent) = settings.number("fill_percent", 50..=100)? {
            thresholds.fill_bytes = BODY_BYTES * percent as usize / 100;
        }
        if let Some(percent) = settings.number("gc_dead_percent", 1..=1000)? {
            thresholds.gc_dead_percent = percent;
        }
        if let Some(pace) = settings.number("gc_pace", 1..=1000)? {
            thresholds.gc_pace = pace;
        }
        if let Some(kib) = settings.number("gc_step_kib", GC_MIN_STEP_BYTES >> 10..=1 << 20)? {
            thresholds.gc_step_bytes = kib << 10;
        }
        if let Some(mib) = settings.number("waiting_mib", 1..=1 << 20)? {
            thresholds.waiting_pages = (mib << 20) / PAGE_BYTES as u64;
        }
        Ok(thresholds)
    }
}
