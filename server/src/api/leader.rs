//! Support for clients that require a leader (`hasleader`): they prefer another member to waiting
//! for an election.

use varve_types::ApiError;

use super::Failure;
use crate::service::Service;
use crate::tuning::STREAM_DRAIN_PERIOD;

/// Number of consecutive election timeouts without a leader after which client streams that require a leader
/// are closed, as in etcd.
const MAX_LEADERLESS_ELECTIONS: u32 = 3;

/// Fails if this member knows no leader.
pub fn require_leader(service: &Service) -> Result<(), Failure> {
    match service.node.status().leader {
        0 => Err(ApiError::NoLeader.into()),
        _ => Ok(()),
    }
}

/// Returns the error with which a stalled or isolated member closes a watch stream:
/// `leader changed` at first, and `no leader` later. Clients that set `hasleader` abandon their
/// watches after `no leader`, so they must not get that error earlier than they would from etcd.
/// etcd notices the loss of its leader up to one election timeout later than this member.
pub(super) fn dismissal(service: &Service) -> ApiError {
    if service.lifecycle.dismissals.stalled_for()
        < (MAX_LEADERLESS_ELECTIONS + 1) * service.cluster.election_timeout
    {
        return ApiError::LeaderChanged;
    }
    ApiError::NoLeader
}

/// Returns whether this member is redirecting its clients to other members, but not for long enough
/// to report `no leader` to streams with `hasleader`. Those streams resume at another member, or
/// here once this member has recovered.
pub fn is_briefly_away(service: &Service) -> bool {
    // A recent redirect counts too, because the peer connections may have recovered while the
    // election is still running.
    let is_away = service.sends_clients_away() || service.lifecycle.dismissals.is_recent();
    is_away && dismissal(service) == ApiError::LeaderChanged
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
    let mut missed = 0;
    while missed < MAX_LEADERLESS_ELECTIONS {
        tokio::time::sleep(service.cluster.election_timeout).await;
        missed = require_leader(service).map_or(missed + 1, |()| 0);
    }
    ApiError::NoLeader.into()
}
