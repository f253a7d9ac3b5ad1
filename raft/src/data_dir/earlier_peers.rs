//! Finds the other members in the log of an earlier release, without changing a file.

use std::collections::BTreeSet;
use std::path::Path;

use bytes::Bytes;
use raft::eraftpb::EntryType;
use varve_engine::disk::Disk;
use varve_engine::wal::inspect;

use crate::log::record::{self, LogRecord};
use crate::membership::change::{Change, Tagged, is_change};

/// The cluster of a log that an earlier release has written.
#[derive(Debug, PartialEq, Eq)]
pub struct EarlierPeers {
    /// The id of the cluster.
    pub cluster_id: u64,
    /// The peer URLs that the log has ever named for a member. Other clusters may use some of them by now.
    pub urls: BTreeSet<String>,
}

/// Reads the log in `wal_dir`. Returns `None` if there is none, or if this release has opened it before. A
/// damaged log gives the URLs before the damage.
pub fn peers_of_earlier_release(disk: &dyn Disk, wal_dir: &Path) -> Option<EarlierPeers> {
    if inspect::has_newest_format(disk, wal_dir).ok()? {
        return None;
    }
    let identity = inspect::identity(disk, wal_dir).ok()??;
    let mut urls = BTreeSet::new();
    // The start of the member reports any damage.
    let _ = inspect::check(disk, wal_dir, identity, &mut |lsn, kind, payload| {
        if let Ok(record) = record::decode(lsn, kind, Bytes::copy_from_slice(payload)) {
            urls.extend(urls_in(record));
        }
    });
    let cluster_id = identity.cluster_id;
    Some(EarlierPeers { cluster_id, urls })
}

fn urls_in(record: LogRecord) -> Vec<String> {
    match record {
        LogRecord::Marker(marker) => {
            let members = marker.membership.members();
            members.flat_map(|it| it.peer_urls.clone()).collect()
        }
        LogRecord::Entry(entry) if is_change(&entry) => {
            let in_conf_change = entry.get_entry_type() != EntryType::EntryNormal;
            match Tagged::of_entry(&entry.data, in_conf_change).map(|it| it.change) {
                Ok(Change::Add(member) | Change::Replace { by: member, .. }) => member.peer_urls,
                Ok(Change::Update { peer_urls, .. }) => peer_urls,
                Ok(Change::Remove(_) | Change::Promote(_)) | Err(_) => Vec::new(),
            }
        }
        LogRecord::Entry(_) | LogRecord::HardState(_) => Vec::new(),
    }
}
