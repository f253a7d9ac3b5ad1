//! Reads the random id of the source's data, which it has from cluster version 8 on.
//!
//! A cluster that has lost its data has the same cluster id as before, but another data id. Only
//! snapshots carry the data id, so only root can read it.

use varve_client::{Client, ClientError};
use varve_engine::mvcc::{META, SnapshotCheck};
use varve_raft::DATA_ID_RECORD;
use varve_types::{ApiError, ClusterVersion, Rule};

use super::{Mirror, Stop};
use crate::restore::base_of;

impl Mirror {
    /// Returns the id of the source's data, or `None` if it has none or the user may not read it.
    /// Fails if no endpoint answers.
    pub(super) async fn read_data_id(&mut self) -> Result<Option<u64>, Stop> {
        let mut failure = ClientError::NoEndpoints.into();
        for endpoint in &self.source_endpoints {
            match data_id_at(&self.source, endpoint).await {
                Err(Stop::Client(error)) if error.api().is_some_and(is_refusal) => {
                    self.may_read_data_id = false;
                    return Ok(None);
                }
                Err(stop) => failure = stop,
                found => return found,
            }
        }
        Err(failure)
    }
}

fn is_refusal(error: ApiError) -> bool {
    matches!(error, ApiError::PermissionDenied | ApiError::UserNameEmpty)
}

/// Returns the id of the data at the node `endpoint`, or `None` if its cluster has none yet.
async fn data_id_at(client: &Client, endpoint: &str) -> Result<Option<u64>, Stop> {
    let hello = client.hello(endpoint).await?;
    let version = ClusterVersion::of_tag(&hello.body.cluster_version);
    if !version.is_some_and(|it| it.has(Rule::DataId)) {
        return Ok(None);
    }
    // The first chunk of a full snapshot names the newest state. The increment since that state has
    // all records, and hardly any keys.
    let first = client.snapshot(endpoint).await?.next().await?;
    let mut head = SnapshotCheck::default();
    let accepted = head.accept(&first.unwrap_or_default(), &mut |_, _, _| Ok(()));
    accepted.map_err(|error| Stop::Refused(error.to_string()))?;
    let newest = base_of(&head.info().unwrap_or_default());
    let mut increment = client.snapshot_since(endpoint, newest).await?;
    let mut check = SnapshotCheck::default();
    let mut id = None;
    while let Some(chunk) = increment.next().await? {
        let accepted = check.accept(&chunk, &mut |tree, name, value| {
            if tree == META && name == DATA_ID_RECORD {
                // A restored cluster has the record of its source until it gets its own.
                let own = value.strip_prefix(&hello.header.cluster_id.to_le_bytes());
                id = own
                    .and_then(|it| it.try_into().ok())
                    .map(u64::from_le_bytes);
            }
            Ok(())
        });
        accepted.map_err(|error| Stop::Refused(error.to_string()))?;
    }
    Ok(id)
}
