//! Tells a cluster that has compacted its history from one that has lost its data and begun anew.

use std::path::{Path, PathBuf};

use varve_engine::mvcc::{META, SnapshotCheck, SnapshotFact};
use varve_protocol::SnapshotBase;
use varve_raft::DATA_ID_RECORD;

use super::members::Members;
use super::transfer::Setback;
use crate::failure::failed;
use crate::restore::{beside_the_sockets, open_snapshot};

/// Returns whether the cluster has other data than the backup file `last` came from. `recent` is a
/// state that the cluster has not compacted. Returns false if the file has no id of its data.
pub(super) async fn differs(
    last: PathBuf,
    members: &mut Members,
    recent: SnapshotBase,
) -> Result<bool, Setback> {
    let Some(former) = beside_the_sockets(move || of_file(&last)).await else {
        return Ok(false);
    };
    // Each incremental snapshot has all records.
    let mut transfer = members.changes_since(recent).await?;
    let mut check = SnapshotCheck::default();
    let mut is_same = false;
    while let Some(chunk) = transfer.next_chunk().await? {
        let checked = check.accept(&chunk, &mut |tree, name, value| {
            is_same |= tree == META && name == DATA_ID_RECORD && value == former;
            Ok(())
        });
        checked.map_err(failed)?;
    }
    Ok(!is_same)
}

/// Returns the id of the data in a snapshot file, unless the file has none or is damaged before it.
fn of_file(path: &Path) -> Option<Vec<u8>> {
    let mut found = None;
    let _ = open_snapshot(path).ok()?.verify_and_tell(|fact| {
        if let SnapshotFact::Record { name, value } = fact
            && name == DATA_ID_RECORD
        {
            found = Some(value.to_vec());
        }
    });
    found
}
