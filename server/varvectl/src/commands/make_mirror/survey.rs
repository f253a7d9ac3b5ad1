//! Compares both sides without writing, and decides whether the mirror may go on.
//!
//! A key that the source has not changed since the mirror's position was mirrored already. So the
//! destination must have it with the same value, or else the source is another one.

use super::batch::Marker;
use super::pairs::{Pair, Pairs};
use super::position::{Digest, Position};
use super::{Mirror, Stop};
use crate::go_format::quote;

/// The findings of a comparison. Of each kind of key, it keeps the first.
#[derive(Default)]
pub(super) struct Survey {
    position: Position,
    /// The digest of all keys of the source.
    all: Digest,
    /// The digest of the source's keys that were created up to the position.
    old: Digest,
    /// Whether the destination has a key that the source created up to the position.
    shares_old_key: bool,
    /// Whether the destination has a value that the source wrote up to the position.
    shares_old_value: bool,
    /// A key that should have been mirrored, and that the destination lacks.
    missing: Option<Vec<u8>>,
    /// A key that should have been mirrored, and that has another value at the destination.
    contradicted: Option<Vec<u8>>,
    /// A key of the destination that has another value at the source.
    outdated: Option<Vec<u8>>,
    /// A key of the destination that the source lacks.
    surplus: Option<Vec<u8>>,
}

impl Survey {
    /// Compares the source at `revision` with the destination.
    pub(super) async fn of(mirror: &Mirror, marker: &Marker, revision: i64) -> Result<Self, Stop> {
        let mut survey = Self {
            position: marker.position.unwrap_or_default(),
            ..Self::default()
        };
        let mut pairs = Pairs::new(mirror, revision);
        while let Some(pair) = pairs.next().await? {
            survey.note(pair, mirror.first_revision, marker.mod_revision);
        }
        Ok(survey)
    }

    /// Notes a key. The mirror has skipped the source's writes before `first_revision`, and wrote its
    /// position at the destination's revision `marked_at`.
    fn note(&mut self, pair: Pair, first_revision: i64, marked_at: i64) {
        let reached = self.position.revision;
        let mirrored = first_revision..=reached;
        if let Some(wanted) = pair.in_source() {
            self.all.add(wanted);
            if wanted.create_revision <= reached {
                self.old.add(wanted);
            }
        }
        match pair {
            Pair::OnlyInDestination(found) => {
                self.surplus.get_or_insert(found.key);
            }
            Pair::OnlyInSource(wanted) if mirrored.contains(&wanted.create_revision) => {
                self.missing.get_or_insert(wanted.key);
            }
            Pair::OnlyInSource(_) => {}
            Pair::InBoth { wanted, found } => {
                self.shares_old_key |= wanted.create_revision <= reached;
                if wanted.value == found.value {
                    self.shares_old_value |= wanted.mod_revision <= reached;
                    return;
                }
                if mirrored.contains(&wanted.mod_revision) && found.mod_revision <= marked_at {
                    self.contradicted.get_or_insert(wanted.key);
                }
                self.outdated.get_or_insert(found.key);
            }
        }
    }

    /// Returns whether the source still has each key that it had at the position.
    fn has_lost_no_key(&self) -> bool {
        (self.position.digest).is_some_and(|digest| digest.names == self.old.names)
    }

    /// Returns why the source cannot be the one that the mirror has followed, if a key proves that.
    pub(super) fn contradiction(&self) -> Option<String> {
        if self.position.digest == Some(self.all) {
            return None;
        }
        let missing = self.missing.as_ref().filter(|_| !self.has_lost_no_key());
        let key = self.contradicted.as_ref().or(missing)?;
        Some(format!(
            "it has had the key {} since revision {} or earlier, and the destination's copy is \
             missing or differs",
            quote(key),
            self.position.revision
        ))
    }

    /// Returns why a copy needs `--overwrite`, if it does.
    pub(super) fn objection_to_copying(&self) -> Option<String> {
        // If the source has deleted no mirrored key, clients of the destination wrote the surplus.
        let is_surplus_foreign = self.has_lost_no_key() && !self.position.is_partial;
        let Some(key) = self.surplus.as_ref().filter(|_| !is_surplus_foreign) else {
            return self.doubt(self.outdated.as_deref());
        };
        let key = quote(key);
        Some(match self.position.revision {
            0 => format!(
                "the destination has keys that the source does not have, such as {key}, and a mirror \
                 would delete them; choose another --dest-prefix, or confirm with --overwrite"
            ),
            reached => format!(
                "the source has compacted its changes after revision {reached}, and lacks keys of the \
                 destination, such as {key}. It has deleted them, or has lost its data. If the source \
                 is right, confirm with --overwrite, which deletes all such keys"
            ),
        })
    }

    /// Returns why following the source needs `--overwrite`, if it does.
    pub(super) fn objection_to_following(&self) -> Option<String> {
        self.doubt(self.outdated.as_deref().or(self.surplus.as_deref()))
    }

    /// Returns an objection if the key `at_stake` exists, and nothing shows that the source is the same.
    fn doubt(&self, at_stake: Option<&[u8]>) -> Option<String> {
        let is_recognized = self.position.revision == 0
            || self.has_lost_no_key()
            || self.shares_old_value
            || self.shares_old_key && self.position.digest.is_none();
        let key = at_stake.filter(|_| !is_recognized)?;
        Some(format!(
            "no key shows that the source is the one that this mirror has followed, and the \
             destination differs from it, such as in {}. If the source is right, confirm with \
             --overwrite",
            quote(key)
        ))
    }

    /// Returns the digest of the source at the compared revision.
    pub(super) fn digest(&self) -> Digest {
        self.all
    }
}
