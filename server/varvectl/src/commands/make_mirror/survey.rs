//! Compares both sides without writing, and finds what the mirror would take from the destination.

use super::batch::Marker;
use super::pairs::{Pair, Pairs};
use super::position::{Digest, Position};
use super::{Mirror, Stop};
use crate::go_format::quote;

/// The findings of a comparison.
///
/// The counts cover the keys that the destination had when the position was written. Its clients may
/// have written some of them, so no single key proves anything about the source.
#[derive(Default)]
pub(super) struct Survey {
    position: Position,
    /// The digest of all keys of the source.
    all: Digest,
    /// The digest of the source's keys that were created up to the position.
    old: Digest,
    /// Number of keys that the source has had since the position, with the same or a later value.
    kept: u64,
    /// Number of keys with another value, which no update after the position explains.
    contradicted: u64,
    /// Number of keys that the source lacks.
    lost: u64,
    /// The first key of the destination that the source lacks.
    surplus: Option<Vec<u8>>,
}

impl Survey {
    /// Compares the source at `revision` with the destination, which has reached `position`.
    pub(super) async fn of(
        mirror: &Mirror,
        marker: &Marker,
        position: Position,
        revision: i64,
    ) -> Result<Self, Stop> {
        let mut survey = Self {
            position,
            ..Self::default()
        };
        let mut pairs = Pairs::new(mirror, revision);
        while let Some(pair) = pairs.next().await? {
            survey.note(pair, marker.mod_revision);
        }
        Ok(survey)
    }

    /// Notes a key. The position was written at the destination's revision `marked_at`.
    fn note(&mut self, pair: Pair, marked_at: i64) {
        let reached = self.position.revision;
        if let Some(wanted) = pair.in_source() {
            self.all.add(wanted);
            if wanted.create_revision <= reached {
                self.old.add(wanted);
            }
        }
        match pair {
            Pair::OnlyInDestination(found) => {
                self.lost += u64::from(found.mod_revision <= marked_at);
                self.surplus.get_or_insert(found.key);
            }
            Pair::InBoth { wanted, found } if found.mod_revision <= marked_at => {
                let differs = wanted.value != found.value;
                // Up to 0.5.0, a comparison resets the position to 0, so the age of keys is unknown.
                if reached > 0 && wanted.create_revision > reached {
                    self.contradicted += u64::from(differs);
                } else if differs && wanted.mod_revision <= reached {
                    self.contradicted += 1;
                } else {
                    self.kept += 1;
                }
            }
            Pair::InBoth { .. } | Pair::OnlyInSource(_) => {}
        }
    }

    /// Returns whether the source still has each key that it had at the position.
    fn has_lost_no_key(&self) -> bool {
        (self.position.digest).is_some_and(|digest| digest.names == self.old.names)
    }

    /// Returns why the source is taken for another one: it lacks or contradicts most keys of the
    /// destination. This rule is for sources that neither an id nor a digest identifies.
    pub(super) fn doubt_about_source(&self, overwrites: bool) -> Option<String> {
        // Keys that the source lacks may be those of the destination's clients. They are not at stake
        // without `--overwrite`, so one kept key is enough then.
        let are_harmless = self.has_lost_no_key() || !overwrites && self.kept > 0;
        let lost = if are_harmless { 0 } else { self.lost };
        let at_stake = lost + self.contradicted;
        let is_unchanged = self.position.digest == Some(self.all);
        (at_stake > self.kept && !is_unchanged).then(|| {
            format!(
                "it lacks or contradicts {at_stake} of {} keys of the destination, and no id of its \
                 data shows that it is the same",
                at_stake + self.kept
            )
        })
    }

    /// Returns why a source with the right id is taken for an older copy of its data directory: it
    /// contradicts most keys that both sides have. Keys that it lacks may have been deleted.
    pub(super) fn doubt_about_history(&self) -> Option<String> {
        let is_unchanged = self.position.digest == Some(self.all);
        (self.contradicted > self.kept && !is_unchanged).then(|| {
            format!(
                "no write since the last position explains its values of {} of {} keys",
                self.contradicted,
                self.contradicted + self.kept
            )
        })
    }

    /// Returns why a copy needs `--overwrite`, if it does.
    pub(super) fn objection_to_copying(&self) -> Option<String> {
        // If the source has deleted no mirrored key, clients of the destination wrote the surplus.
        if self.has_lost_no_key() && !self.position.is_partial {
            return None;
        }
        let key = quote(self.surplus.as_ref()?);
        Some(match self.position.revision {
            0 => format!(
                "the destination has keys that the source does not have, such as {key}, and a mirror \
                 would delete them; choose another --dest-prefix, or confirm with --overwrite"
            ),
            reached => format!(
                "the source has compacted its changes after revision {reached}, and lacks keys of the \
                 destination, such as {key}. It may have deleted them. If the source is right, confirm \
                 with --overwrite, which deletes all such keys"
            ),
        })
    }
}
