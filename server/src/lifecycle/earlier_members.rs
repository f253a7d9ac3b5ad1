//! Refuses to start beside members of a release before 0.5.0, to which this release does not talk.
//!
//! The check runs before any file changes, so that the former release can be started again. A member that is
//! down at that time is refused by the handshake later.

use futures_util::future::join_all;
use tokio::task::block_in_place;
use varve_engine::disk::psync::PsyncDisk;
use varve_raft::layout::Layout;
use varve_raft::{MEMBER_FILE, peers_of_earlier_release};
use varve_types::ClusterVersion;

use super::error::NodeError;
use super::ports;
use crate::config::{Config, Url};
use crate::members::UPGRADE_ADVICE;
use crate::members::peer_client::{self, PeerAnswer};
use crate::net::tls::Dialer;

/// Fails if a member of a release before 0.5.0 answers. Asks only at the first start after an upgrade, and
/// if the node has no data.
pub(super) async fn check(config: &Config) -> Result<(), NodeError> {
    let member_dir = match Layout::of(&config.data_dir) {
        _ if config.force_new_cluster => return Ok(()),
        Layout::Nested | Layout::Empty => config.member_dir(),
        Layout::Flat => config.data_dir.clone(),
        _ => return Ok(()),
    };
    let wal_dir = config.wal_dir.clone().unwrap_or(member_dir.join("wal"));
    let stored = block_in_place(|| peers_of_earlier_release(&PsyncDisk::new(), &wal_dir));
    if stored.is_none() && member_dir.join(MEMBER_FILE).exists() {
        return Ok(());
    }
    let cluster_id = stored.as_ref().map(|it| it.cluster_id);
    let mut urls = stored.map(|it| it.urls).unwrap_or_default();
    urls.extend(config.listed_peer_urls());
    urls.extend(config.formation.urls.iter().map(Url::to_string));
    let own = config.peer_urls();
    urls.retain(|url| !own.contains(url));
    if urls.is_empty() {
        return Ok(());
    }
    let dialer = ports::dialer(config)?;
    let answers = join_all(
        urls.iter()
            .map(|url| is_earlier_release(&dialer, url, cluster_id)),
    )
    .await;
    match urls.iter().zip(answers).find(|(_, is_earlier)| *is_earlier) {
        Some((url, _)) => Err(NodeError::Join(format!(
            "the member at {url} runs a release before 0.5.0, to which this release does not talk. \
             Nothing was changed: {UPGRADE_ADVICE}"
        ))),
        None => Ok(()),
    }
}

/// Returns whether a member of a release before 0.5.0 answers at `url`. If the node knows its cluster's id,
/// members of other clusters do not count.
async fn is_earlier_release(dialer: &Dialer, url: &String, cluster_id: Option<u64>) -> bool {
    let Ok(PeerAnswer::Running(report)) = peer_client::members(dialer, url).await else {
        return false;
    };
    if cluster_id.is_some_and(|id| id != report.cluster_id) {
        return false;
    }
    if report.stamp.is_none() {
        return true;
    }
    let features = peer_client::features(dialer, std::slice::from_ref(url)).await;
    features.is_some_and(|it| it.follows() < ClusterVersion::OLDEST)
}
