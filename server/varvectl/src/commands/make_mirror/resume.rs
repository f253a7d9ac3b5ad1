//! Brings a mirror to a position from which it can follow the source's changes.

use varve_client::RangeRequest;
use varve_types::ApiError;

use super::batch::{KeyUpdate, Marker, MirrorBatch};
use super::pairs::{Pair, Pairs, digest_at};
use super::position::{Digest, Position};
use super::survey::Survey;
use super::{MARKERS, Mirror, Stop};
use crate::commands::selection::prefix_range;
use crate::go_format::quote;
use crate::output::to_stderr;

/// Returns the refusal of a source that is not the one in the marker with the key `marker`.
fn other_source(marker: &[u8], why: &str) -> Stop {
    Stop::Refused(format!(
        "the source is not the one that this mirror has followed: {why}. The source may have lost its \
         data, or was restored. The destination keeps its keys. To replace them by those of this source, \
         delete the key {} at the destination, and start the mirror with --overwrite",
        quote(marker)
    ))
}

impl Mirror {
    /// Reads the marker. Fails if the destination has followed another cluster instead.
    pub(super) async fn find_marker(&self, source_cluster: u64) -> Result<Marker, Stop> {
        let prefixes = [&self.from[..], b">", &self.to].concat();
        let key = [
            format!("{MARKERS}{source_cluster:x}/").as_bytes(),
            &prefixes,
        ]
        .concat();
        let marker = Marker::read(&self.destination, key).await?;
        if marker.position.is_some() {
            return Ok(marker);
        }
        let (first, end) = prefix_range(MARKERS.as_bytes());
        let others = match self
            .destination
            .range(&RangeRequest::new(&first, &end))
            .await
        {
            // The user may have the permission for its own marker only.
            Err(error) if error.api() == Some(ApiError::PermissionDenied) => Vec::new(),
            answer => answer?.body.kvs,
        };
        for other in others {
            let mut parts = other.key[MARKERS.len()..].splitn(2, |byte| *byte == b'/');
            if other.key != marker.key && parts.nth(1) == Some(&prefixes) {
                let why = format!("it has another cluster id, {source_cluster:x}");
                return Err(other_source(&other.key, &why));
            }
        }
        Ok(marker)
    }

    /// Checks the source against the marker, and copies its keys if its history does not reach back
    /// that far. `newest` is its revision. Returns the source's digest at the marker's final position.
    pub(super) async fn resume(
        &mut self,
        marker: &mut Marker,
        newest: i64,
    ) -> Result<Digest, Stop> {
        let reached = marker.position.map_or(0, |position| position.revision);
        if reached > newest {
            let why = format!("its revision has gone back from {reached} to {newest}");
            return Err(other_source(&marker.key, &why));
        }
        let skipped = self.first_revision - 1;
        let found = match marker.position {
            None if (1..=newest).contains(&skipped) => self.skip_to(marker, skipped).await,
            Some(position) if reached > 0 => self.recognize(marker, position).await,
            _ => return self.copy(marker, newest).await,
        };
        let Err(Stop::Compacted) = found else {
            return found;
        };
        to_stderr("the source has compacted its history; comparing both sides");
        self.copy(marker, newest).await
    }

    /// Writes the first marker, without copying the keys up to `revision`.
    async fn skip_to(&self, marker: &mut Marker, revision: i64) -> Result<Digest, Stop> {
        let digest = digest_at(self, revision).await?;
        let position = Position::at(revision, digest);
        marker.move_to(&self.destination, position).await?;
        Ok(digest)
    }

    /// Fails unless the source had the mirrored keys at the marker's `position`.
    async fn recognize(&self, marker: &mut Marker, position: Position) -> Result<Digest, Stop> {
        let reached = position.revision;
        if let Some(digest) = position.digest {
            if digest_at(self, reached).await? != digest {
                let why = format!("it had other keys or values at revision {reached}");
                return Err(other_source(&marker.key, &why));
            }
            return Ok(digest);
        }
        let survey = Survey::of(self, marker, reached).await?;
        self.judge(marker, &survey, survey.objection_to_following())?;
        let position = Position::at(reached, survey.digest());
        marker.move_to(&self.destination, position).await?;
        Ok(survey.digest())
    }

    /// Fails if the survey has found another source, or if the `objection` is not overruled.
    fn judge(
        &self,
        marker: &Marker,
        survey: &Survey,
        objection: Option<String>,
    ) -> Result<(), Stop> {
        if let Some(why) = survey.contradiction() {
            return Err(other_source(&marker.key, &why));
        }
        match objection {
            Some(why) if !self.overwrites => Err(Stop::Refused(why)),
            _ => Ok(()),
        }
    }

    /// Gives the destination the source's keys at `revision`, unless a survey objects. Deletes its
    /// other keys only with `--overwrite`.
    async fn copy(&mut self, marker: &mut Marker, revision: i64) -> Result<Digest, Stop> {
        let survey = Survey::of(self, marker, revision).await?;
        self.judge(marker, &survey, survey.objection_to_copying())?;
        let start = marker.position.unwrap_or_default();
        marker.move_to(&self.destination, start).await?;
        self.has_started = true;
        let mut pairs = Pairs::new(self, revision);
        let mut batch = MirrorBatch::new(self.max_ops);
        while let Some(pair) = pairs.next().await? {
            if let Some(change) = self.change_for(pair) {
                self.add(change, &mut batch, marker).await?;
            }
            self.print_count()?;
        }
        let reached = Some(Position::at(revision, survey.digest()));
        self.written += batch.commit(&self.destination, marker, reached).await?;
        Ok(survey.digest())
    }

    fn change_for(&self, pair: Pair) -> Option<KeyUpdate> {
        match pair {
            Pair::InBoth { wanted, found } if wanted.value == found.value => None,
            Pair::InBoth { wanted, .. } | Pair::OnlyInSource(wanted) => Some(KeyUpdate {
                key: self.key_at_destination(&wanted.key),
                value: Some(wanted.value),
            }),
            Pair::OnlyInDestination(found) => self.overwrites.then_some(KeyUpdate {
                key: found.key,
                value: None,
            }),
        }
    }
}
