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
    /// that far. `newest` is its revision.
    pub(super) async fn resume(&mut self, marker: &mut Marker, newest: i64) -> Result<(), Stop> {
        let data_id = self.read_data_id().await?;
        let first_copy = Position {
            data_id,
            is_partial: true,
            ..Position::default()
        };
        let skipped = self.first_revision - 1;
        let start = match marker.position {
            Some(position) => self.recognize(marker, position, newest, data_id).await?,
            None if (1..=newest).contains(&skipped) => {
                first_copy.advanced(skipped, digest_at(self, skipped).await?)
            }
            None => first_copy,
        };
        if start.revision > 0 {
            if start.revision == newest || self.has_revision(start.revision + 1).await? {
                return marker.move_to(&self.destination, start).await;
            }
            to_stderr("the source has compacted its history; comparing both sides");
        }
        self.copy(marker, start, newest).await
    }

    /// Returns false if the source has compacted `revision`.
    async fn has_revision(&self, revision: i64) -> Result<bool, Stop> {
        let any = RangeRequest {
            revision,
            ..self.any_read()
        };
        match self.source.range(&any).await.map_err(Stop::from) {
            Err(Stop::Compacted) => Ok(false),
            answer => answer.map(|_| true),
        }
    }

    /// Fails unless the source, with the revision `newest` and the id `data_id`, is the one that
    /// `position` came from. Returns the position, with the digest and the id if they are known now.
    async fn recognize(
        &self,
        marker: &Marker,
        position: Position,
        newest: i64,
        data_id: Option<u64>,
    ) -> Result<Position, Stop> {
        let refuse = |why: &str| Err(other_source(&marker.key, why));
        let reached = position.revision;
        if reached > newest {
            return refuse(&format!(
                "its revision has gone back from {reached} to {newest}"
            ));
        }
        let ids = position.data_id.zip(data_id);
        if ids.is_some_and(|(former, id)| former != id) {
            return refuse("its data has another id");
        }
        // An older copy of the data directory has the same id, so the digest is checked too.
        let digest = match reached {
            0 => None,
            _ => digest_at(self, reached).await?,
        };
        let digests = position.digest.zip(digest);
        if digests.is_some_and(|(former, digest)| former != digest) {
            return refuse(&format!(
                "it had other keys or values at revision {reached}"
            ));
        }
        let is_first_copy = reached == 0 && position.is_partial;
        if digests.is_none() && !is_first_copy {
            let revision = if digest.is_some() { reached } else { newest };
            let survey = Survey::of(self, marker, position, revision).await?;
            let doubt = match ids {
                Some(_) => survey.doubt_about_history(),
                None => survey.doubt_about_source(self.overwrites),
            };
            if let Some(why) = doubt {
                return refuse(&why);
            }
        }
        Ok(Position {
            digest: digest.or(position.digest),
            data_id: data_id.or(position.data_id),
            ..position
        })
    }

    /// Brings the destination from `start` to the source's keys at `revision`. Deletes its other keys
    /// only with `--overwrite`, and otherwise fails if the source may have deleted them.
    async fn copy(
        &mut self,
        marker: &mut Marker,
        start: Position,
        revision: i64,
    ) -> Result<(), Stop> {
        if !self.overwrites {
            let survey = Survey::of(self, marker, start, revision).await?;
            if let Some(why) = survey.objection_to_copying() {
                return Err(Stop::Refused(why));
            }
        }
        marker.move_to(&self.destination, start).await?;
        self.has_started = true;
        let mut digest = Digest::default();
        let mut pairs = Pairs::new(self, revision);
        let mut batch = MirrorBatch::new(self.max_ops);
        while let Some(pair) = pairs.next().await? {
            if let Some(wanted) = pair.in_source() {
                digest.add(wanted);
            }
            if let Some(change) = self.change_for(pair) {
                self.add(change, &mut batch, marker).await?;
            }
            self.print_count()?;
        }
        let reached = Some(start.advanced(revision, Some(digest)));
        self.written += batch.commit(&self.destination, marker, reached).await?;
        Ok(())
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
