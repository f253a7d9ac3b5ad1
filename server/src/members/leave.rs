//! Decides when a damaged member may stop serving in order to heal.
//!
//! A member leaves only if the others can go on without it. If several members find
//! damage at the same time, they leave one after the other.
//!
//! A member that wants to leave asks the other voters to stay for a while, and leaves
//! once a quorum has promised it. A member that is asking makes no promises, and a member
//! that has promised does not ask. So no member leaves while another one relies on it.
//! Two members that ask at the same time refuse each other, and both try again after a
//! random delay.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use varve_raft::{Member, NodeHandle};

use crate::members::peer_client::{self, Certainty, MemberReport, PeerAnswer};
use crate::net::tls::Dialer;
use crate::tuning::{LEAVE_DELAY, LEAVE_TIMEOUT, STAY_PROMISE_TTL};

/// Why this member may not go offline yet.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LeaveError {
    #[error("member {id:x} heals first")]
    Promised { id: u64 },
    #[error("the other members take too long to answer")]
    Timeout,
    #[error("it is the only voter, so it cannot heal; follow the manual's page on recovery")]
    Sole,
    #[error(
        "the {other_count} other voters can never be a quorum ({quorum}); add members with \
         `varvectl member add`"
    )]
    TooFewVoters { other_count: usize, quorum: usize },
    #[error("this needs {quorum} of the other voters, and {stay} of them have a leader and stay")]
    TooFewStay { quorum: usize, stay: usize },
}

/// Whether this member is leaving, and whether it has promised to stay.
/// Clones share their state.
#[derive(Debug, Default, Clone)]
pub struct Leave {
    state: Arc<Mutex<LeaveState>>,
}

#[derive(Debug, Default)]
struct LeaveState {
    /// Whether this member has begun to go offline to repair its corrupt data. While set, it refuses other
    /// members' requests to stay online for their repair.
    is_leaving: bool,
    /// This member's last promise to stay online, preserving quorum, while a peer repairs its corrupt data:
    /// the peer's id and the time of the promise.
    promised: Option<(u64, Instant)>,
}

impl Leave {
    /// Promises to stay while member `id` leaves. Returns false if this member is leaving
    /// itself.
    pub(crate) fn promise(&self, id: u64, now: Instant) -> bool {
        let mut state = self.state.lock();
        if !state.is_leaving {
            state.promised = Some((id, now));
        }
        !state.is_leaving
    }

    /// Marks this member as leaving. Fails with the id of a member that relies on this member to
    /// stay.
    fn begin(&self, now: Instant) -> Result<(), u64> {
        let mut state = self.state.lock();
        match state.promised {
            Some((id, at)) if now.saturating_duration_since(at) < STAY_PROMISE_TTL => Err(id),
            _ => {
                state.is_leaving = true;
                Ok(())
            }
        }
    }

    fn give_up(&self) {
        self.state.lock().is_leaving = false;
    }

    /// Returns `Ok` if this member may leave: enough other voters for a quorum have a leader and
    /// have promised to stay. Otherwise returns the reason.
    pub(crate) async fn try_leave(
        &self,
        handle: &NodeHandle,
        dialer: &Dialer,
    ) -> Result<(), LeaveError> {
        sleep(LEAVE_DELAY + random_part(LEAVE_DELAY)).await;
        let started = Instant::now();
        if let Err(id) = self.begin(started) {
            return Err(LeaveError::Promised { id });
        }
        let outcome = timeout(LEAVE_TIMEOUT, check_others(handle, dialer)).await;
        let late = |_| Err(LeaveError::Timeout);
        outcome.unwrap_or_else(late).inspect_err(|_| self.give_up())
    }
}

async fn check_others(handle: &NodeHandle, dialer: &Dialer) -> Result<(), LeaveError> {
    let quorum = handle.members().voters().count() / 2 + 1;
    let is_other = |voter: &&Member| voter.id != handle.member_id();
    let other_count = handle.members().voters().filter(is_other).count();
    let reports = ask_voters(handle, dialer, other_count >= quorum).await;
    let confirmed = |report: &&(u64, MemberReport)| report.1.certainty == Certainty::Confirmed;
    let stay = reports.iter().filter(confirmed).count();
    if stay >= quorum {
        return Ok(());
    }
    Err(if other_count == 0 {
        LeaveError::Sole
    } else if other_count < quorum {
        LeaveError::TooFewVoters {
            other_count,
            quorum,
        }
    } else {
        LeaveError::TooFewStay { quorum, stay }
    })
}

/// Asks all other voters and returns the answers. With `leaves`, each answering member
/// also promises to stay.
async fn ask_voters(
    handle: &NodeHandle,
    dialer: &Dialer,
    leaves: bool,
) -> Vec<(u64, MemberReport)> {
    let cluster_id = handle.cluster_id();
    let own_id = handle.member_id();
    let members = handle.members();
    let others = members.voters().filter(|voter| voter.id != own_id);
    let asked = join_all(others.map(|voter| async move {
        for url in &voter.peer_urls {
            let answer = if leaves {
                peer_client::promise_to_stay(dialer, url, own_id).await
            } else {
                peer_client::confirmed_members(dialer, url).await
            };
            // Count only voters that list this member and have its cluster id.
            // `--force-new-cluster` drops the other members, and a restore keeps the member ids.
            if let Ok(PeerAnswer::Running(report)) = answer
                && report.cluster_id == cluster_id
                && report.members.get(own_id).is_some()
            {
                return Some((voter.id, report));
            }
        }
        None
    }));
    asked.await.into_iter().flatten().collect()
}

/// Returns a random fraction of `delay`. The randomness comes from the keys of std's hash maps.
fn random_part(delay: Duration) -> Duration {
    use std::hash::{BuildHasher, RandomState};
    delay.mul_f64((RandomState::new().hash_one(0) % 1000) as f64 / 1000.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_promised_a_peer_to_stay_online_does_not_go_offline_for_repair() {
        let a = Leave::default();
        let b = Leave::default();
        let now = Instant::now();
        // Both ask at the same time: neither gets a promise.
        assert_eq!((a.begin(now), b.begin(now)), (Ok(()), Ok(())));
        assert!(!b.promise(1, now) && !a.promise(2, now));
        a.give_up();
        b.give_up();
        // `a` asks first: `b` stays until the promise expires.
        assert_eq!(a.begin(now), Ok(()));
        assert!(b.promise(1, now));
        assert_eq!(b.begin(now), Err(1));
        assert_eq!(b.begin(now + STAY_PROMISE_TTL / 2), Err(1));
        // A member that has left makes no promises.
        assert!(!a.promise(2, now + STAY_PROMISE_TTL));
        assert_eq!(b.begin(now + STAY_PROMISE_TTL), Ok(()));
    }

    #[test]
    fn a_promise_to_stay_online_lasts_at_least_twice_the_leave_timeout() {
        assert!(STAY_PROMISE_TTL >= 2 * LEAVE_TIMEOUT);
    }
}
