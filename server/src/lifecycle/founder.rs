//! Handles a node that runs as a single-member cluster, but was the first member of a larger
//! cluster before it lost its data directory. [`FormerCluster`] detects that case, and this module
//! decides how the node proceeds.
//!
//! The node must then choose between two histories: its own and that of the former cluster. It
//! heals by itself only if the choice is clear:
//! 1. Its own history is empty, or began a moment ago. Otherwise it may be a new cluster on purpose.
//! 2. The other members have a leader. Otherwise they may be the remains of an abandoned cluster.
//!
//! If either condition fails, the node exits with an error and keeps its files.

use std::time::Instant;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};
use varve_raft::NodeHandle;

use crate::config::Config;
use crate::lifecycle::error::NodeError;
use crate::lifecycle::heal;
use crate::members::FormerCluster;
use crate::members::peer_client::{self, Certainty, PeerAnswer};
use crate::net::tls::Dialer;
use crate::tuning::{FORMER_CLUSTER_LEADER_TIMEOUT, PROCESS_DOWN_BACKOFF_MAX, YOUNG_DATA_DIR_AGE};

/// The default peer URL, which no other machine can connect to.
pub(super) const LOCAL_URL: &str = "http://localhost:2380";

/// Gives the members of a former cluster time to connect before this node serves clients.
pub(super) async fn wait_for_calls(config: &Config, node: &NodeHandle) {
    if node.members().was_always_one() && config.peer_urls() != [LOCAL_URL] {
        sleep(2 * PROCESS_DOWN_BACKOFF_MAX).await;
    }
}

/// Fails unless the node may discard the data that it has written as a single-member cluster.
/// `created` is set if this process has created the data directory.
pub(crate) fn check_may_heal(
    config: &Config,
    node: &NodeHandle,
    former: &FormerCluster,
    created: Option<Instant>,
) -> Result<(), NodeError> {
    let is_empty = node.view().revision() == 1 && node.auth().roles().next().is_none();
    if !config.auto_heal {
        Err(refusal(
            config,
            former,
            "Automatic healing is off (--auto-heal=false)",
        ))
    } else if is_empty || created.is_some_and(|it| it.elapsed() < YOUNG_DATA_DIR_AGE) {
        Ok(())
    } else {
        Err(refusal(config, former, "It has data of its own"))
    }
}

/// Records durably that the node must heal by rejoining the cluster `former`. Fails if that cluster
/// has no leader.
pub(super) async fn begin_healing(
    config: &Config,
    raft: &varve_raft::Config,
    dialer: &Dialer,
    former: FormerCluster,
) -> Result<(), NodeError> {
    if timeout(FORMER_CLUSTER_LEADER_TIMEOUT, has_leader(&former, dialer))
        .await
        .is_err()
    {
        return Err(refusal(config, &former, "Those members have no leader"));
    }
    let reason = former.reason();
    heal::begin(config, raft, Some(former.member), former.others, &reason)
}

/// Waits until a member of `former` completes a linearizable read.
async fn has_leader(former: &FormerCluster, dialer: &Dialer) {
    loop {
        let urls = former.others.iter();
        let answers = join_all(urls.map(|url| peer_client::confirmed_members(dialer, url))).await;
        let is_confirmed = |answer| matches!(answer, Ok(PeerAnswer::Running(report)) if report.certainty == Certainty::Confirmed);
        if answers.into_iter().any(is_confirmed) {
            return;
        }
        sleep(PROCESS_DOWN_BACKOFF_MAX).await;
    }
}

fn refusal(config: &Config, former: &FormerCluster, why: &str) -> NodeError {
    NodeError::Join(format!(
        "{}. {why}, so nothing was changed. To return to that cluster, move everything out of {}, \
         and start the node while the others have a leader. To keep this node's data instead, stop \
         those members",
        former.reason(),
        config.data_dir.display()
    ))
}
