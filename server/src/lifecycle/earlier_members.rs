//! Refuses to start beside members of a release before 0.5.0, to which this release does not talk.
//!
//! The check runs before any file changes, so that the former release can be started again. A member that is
//! down at that time is refused by the handshake later.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use varve_engine::disk::psync::PsyncDisk;
use varve_raft::layout::Layout;
use varve_raft::peers_of_earlier_release;
use varve_types::ClusterVersion;

use super::error::NodeError;
use super::ports;
use crate::config::{ClusterState, Config, Url};
use crate::members::UPGRADE_ADVICE;
use crate::members::peer_client::{self, PeerAnswer};
use crate::net::tls::Dialer;

/// Fails if a member of a release before 0.5.0 answers. Asks only at the first start after an upgrade, and
/// when a node without data joins a cluster.
pub(super) async fn check(config: &Config) -> Result<(), NodeError> {
    let Some(mut urls) = stored_peer_urls(config) else {
        return Ok(());
    };
    urls.extend(config.listed_peer_urls());
    urls.extend(config.formation.urls.iter().map(Url::to_string));
    let own = config.peer_urls();
    urls.retain(|url| !own.contains(url));
    if urls.is_empty() {
        return Ok(());
    }
    let dialer = ports::dialer(config)?;
    let answers = join_all(urls.iter().map(|url| is_earlier_release(&dialer, url))).await;
    match urls.iter().zip(answers).find(|(_, is_earlier)| *is_earlier) {
        Some((url, _)) => Err(NodeError::Join(format!(
            "the member at {url} runs a release before 0.5.0, to which this release does not talk. \
             Nothing was changed: {UPGRADE_ADVICE}"
        ))),
        None => Ok(()),
    }
}

/// Returns the peer URLs in the node's files, or `None` if this start needs no check.
fn stored_peer_urls(config: &Config) -> Option<BTreeSet<String>> {
    let member_dir = match Layout::of(&config.data_dir) {
        Layout::Nested => config.member_dir(),
        Layout::Flat => config.data_dir.clone(),
        Layout::Empty => {
            let joins =
                config.initial_cluster_state == ClusterState::Existing || config.formation.is_set();
            return joins.then(BTreeSet::new);
        }
        _ => return None,
    };
    if config.force_new_cluster {
        return None;
    }
    let wal_dir = config.wal_dir.clone().unwrap_or(member_dir.join("wal"));
    tokio::task::block_in_place(|| peers_of_earlier_release(&PsyncDisk::new(), &wal_dir))
}

async fn is_earlier_release(dialer: &Dialer, url: &String) -> bool {
    let Ok(PeerAnswer::Running(report)) = peer_client::members(dialer, url).await else {
        return false;
    };
    if report.stamp.is_none() {
        return true;
    }
    let features = peer_client::features(dialer, std::slice::from_ref(url)).await;
    features.is_some_and(|it| it.follows() < ClusterVersion::OLDEST)
}
