//! Records the pages and log positions at which corruption was found.

use std::collections::BTreeSet;
use std::sync::Mutex;

use crate::sync::lock;

/// Maximum number of damaged pages or WAL positions that are remembered. Further ones are only counted.
const MAX_PLACES: usize = 1024;

/// Damage found since a store was opened, by a reader, a batch, a check or a scrub.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Damage {
    /// Number of pages or WAL positions at which corruption was found.
    pub places: u64,
    /// Description of the first corruption that was found.
    pub first: Option<String>,
}

impl Damage {
    /// Adds up two reports.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self {
            places: self.places + other.places,
            first: self.first.or(other.first),
        }
    }
}

/// Remembers corrupt pages and log positions, and logs each of them once.
#[derive(Debug, Default)]
pub struct DamageLog {
    found: Mutex<(BTreeSet<u64>, Damage)>,
}

impl DamageLog {
    /// Notes damage at `place`, which is a page number or a position.
    pub fn note(&self, place: u64, what: &dyn std::fmt::Display) {
        let mut found = lock(&self.found);
        let (places, damage) = &mut *found;
        if places.contains(&place) {
            return;
        }
        if places.len() < MAX_PLACES {
            places.insert(place);
            tracing::error!("damage: {what}");
        }
        damage.places += 1;
        damage.first.get_or_insert_with(|| what.to_string());
    }

    /// Returns whether `place` is among the remembered places.
    pub(crate) fn has(&self, place: u64) -> bool {
        lock(&self.found).0.contains(&place)
    }

    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.found).0.is_empty()
    }

    /// Returns the damage noted so far.
    pub fn damage(&self) -> Damage {
        lock(&self.found).1.clone()
    }
}
