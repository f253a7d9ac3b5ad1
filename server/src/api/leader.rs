//! Support for clients that require a leader (`hasleader`): they prefer another member to waiting
//! for an election.

use varve_types::ApiError;

use super::Failure;
use crate::service::Service;
use crate::tuning::STREAM_DRAIN_PERIOD;

/// Number of consecutive election timeouts without a leader after which client streams that require a leader
/// are closed, as in etcd.
const MAX_LEADERLESS_ELECTIONS: u32 = 3;

/// Fails if this member has known no leader for an election timeout. Until then a call proceeds,
/// and waits for the election if it must.
pub fn require_leader(service: &Service) -> Result<(), Failure> {
    if service.lacks_leader() {
        return Err(ApiError::NoLeader.into());
    }
    Ok(())
}

/// Returns the error with which a stalled or isolated member closes a watch stream. Clients resume
/// after `leader changed`, and abandon their watches after `no leader`. So only a client that requires a
/// leader gets the latter, and no earlier than it would from etcd.
pub(super) fn dismissal(service: &Service, needs_leader: bool) -> ApiError {
    // etcd notices the loss of its leader up to one election timeout later than this member.
    let limit = (MAX_LEADERLESS_ELECTIONS + 1) * service.cluster.election_timeout;
    if needs_leader && service.lifecycle.dismissals.stalled_for() >= limit {
        return ApiError::NoLeader;
    }
    ApiError::LeaderChanged
}

/// Returns whether this member is redirecting its clients to other members, but not for long enough
/// to report `no leader` to streams with `hasleader`. Those streams resume at another member, or
/// here once this member has recovered.
pub fn is_briefly_away(service: &Service) -> bool {
    // A recent redirect counts too, because the peer connections may have recovered while the
    // election is still running.
    let is_away = service.sends_clients_away() || service.lifecycle.dismissals.is_recent();
    is_away && dismissal(service, true) == ApiError::LeaderChanged
}

/// Waits until this member tells its clients to use other members, and pending replies have had
/// time to be sent.
pub async fn member_left(service: &Service) -> Failure {
    // An error means that the node has stopped.
    let _ = service.leaving().wait_for(|leaves| *leaves).await;
    tokio::time::sleep(STREAM_DRAIN_PERIOD).await;
    ApiError::Stopped.into()
}

/// Waits until this member has had no leader for longer than an election takes.
pub async fn leader_lost(service: &Service) -> Failure {
    let limit = MAX_LEADERLESS_ELECTIONS * service.cluster.election_timeout;
    while let Some(left) = limit.checked_sub(service.node.leaderless_for()) {
        tokio::time::sleep(left).await;
    }
    ApiError::NoLeader.into()
}
