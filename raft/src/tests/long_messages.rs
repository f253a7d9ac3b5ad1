//! The limits on the delays that a member tolerates while a long message arrives. A tick is 50 ms.

use std::time::Duration;

use raft::eraftpb::MessageType;

use super::stalls::{Follower, Leader, grant, sent};
use crate::consensus::io::TurnInput;

/// Returns after how many ticks a follower stands for election if each message from its leader
/// takes `seconds` to arrive. With `has_entries`, an entry arrives every 5 s.
fn ticks_until_campaign(seconds: u64, has_entries: bool) -> Option<usize> {
    let mut follower = Follower::new();
    (0..400).position(|tick| {
        if has_entries && tick % 100 == 0 {
            assert!(follower.offer(1));
            follower.member.settle();
        }
        let bytes = TurnInput::Arriving(follower.leader, Duration::from_secs(seconds));
        follower.member.step(bytes);
        follower.member.step(TurnInput::Tick);
        !sent(&follower.member.poll(), MessageType::MsgRequestPreVote).is_empty()
    })
}

#[test]
fn a_message_still_arriving_from_the_leader_counts_as_a_heartbeat_only_up_to_the_request_timeout() {
    assert_eq!(ticks_until_campaign(7, true), None);
    assert!(ticks_until_campaign(8, true).is_some_and(|ticks| ticks <= 40));
}

#[test]
fn slowly_arriving_leader_messages_without_entries_do_not_prevent_an_election() {
    assert!(ticks_until_campaign(5, false).is_some_and(|ticks| (140..=180).contains(&ticks)));
}

impl Leader {
    fn receive_for(&mut self, ticks: usize) {
        for _ in 0..ticks {
            let bytes = TurnInput::Arriving(self.followers[0], Duration::from_secs(4));
            self.member.step(bytes);
            self.wait(1);
        }
    }
}

#[test]
fn a_leader_that_keeps_receiving_slow_messages_delays_lease_expiry_by_only_three_seconds() {
    let mut leader = Leader::new();
    leader.log(&grant(1));
    leader.log(&grant(2));
    leader.member.settle();
    leader.receive_for(75);
    assert!(leader.has_lease(1));
    // This keep-alive stands for one that was queued behind a long message for most of the
    // preceding ticks.
    let _renewal = leader.renew(2);
    leader.receive_for(15);
    assert!(!leader.has_lease(1));
    assert!(leader.has_lease(2));
}
