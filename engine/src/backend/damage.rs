//! Records the pages and log positions at which corruption was found.

use std::collections::BTreeSet;
use std::sync::Mutex;

use crate::sync::lock;

/// Maximum number of damaged pages or WAL positions that are logged and remembered exactly.
const MAX_PLACES: usize = 1024;
/// Further places are folded into this many. That bounds the memory, and a repeated read of a
/// damaged place is still no new finding.
const FOLDED_PLACES: u64 = 65_521;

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
pub(crate) struct DamageLog {
    found: Mutex<(BTreeSet<u64>, Damage)>,
}

impl DamageLog {
    /// Notes damage at `place`, which is a page number or a position.
    pub(crate) fn note(&self, place: u64, what: &dyn std::fmt::Display) {
        let mut found = lock(&self.found);
        let (places, damage) = &mut *found;
        if places.contains(&place) {
            return;
        }
        if places.len() < MAX_PLACES {
            places.insert(place);
            tracing::error!("damage: {what}");
        } else if !places.insert(u64::MAX - place % FOLDED_PLACES) {
            return;
        }
        damage.places += 1;
        damage.first.get_or_insert_with(|| what.to_string());
    }

    /// Notes damage whose page is unknown. `what` names the key, so a repeated read finds the same
    /// place.
    pub(crate) fn note_unplaced(&self, what: &str) {
        let beyond_all_pages = 1 << 62;
        let hash = u64::from(crc32c::crc32c(what.as_bytes()));
        self.note(beyond_all_pages | hash, &what);
    }

    /// Returns whether `place` is among the remembered places.
    pub(crate) fn has(&self, place: u64) -> bool {
        lock(&self.found).0.contains(&place)
    }

    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.found).0.is_empty()
    }

    /// Returns the damage noted so far.
    pub(crate) fn damage(&self) -> Damage {
        lock(&self.found).1.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_counts_once_however_many_are_damaged() {
        let log = DamageLog::default();
        for _ in 0..2 {
            (0..5000).for_each(|place| log.note(place, &"wrong"));
            assert_eq!(log.damage().places, 5000);
        }
    }
}
