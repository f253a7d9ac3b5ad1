//! The bounds of what a member excuses while a long message arrives. A tick has 50 ms.

use std::time::Duration;

use raft::eraftpb::{Message, MessageType};

use super::durability::{deliver, message};
use super::stalls::{Follower, Leader, grant, sent};
use crate::consensus::io::TurnInput;

/// Returns after how many ticks a follower stands for election, while its leader's messages take this long.
fn ticks_until_campaign(seconds: u64) -> Option<usize> {
    let mut follower = Follower::new();
    (0..400).position(|_| {
        let bytes = TurnInput::Arriving(follower.leader, Duration::from_secs(seconds));
        follower.member.step(bytes);
        follower.member.step(TurnInput::Tick);
        !sent(&follower.member.poll(), MessageType::MsgRequestPreVote).is_empty()
    })
}

#[test]
fn arriving_bytes_stand_in_for_heartbeats_only_on_a_link_that_can_serve() {
    assert_eq!(ticks_until_campaign(7), None);
    assert!(ticks_until_campaign(8).is_some_and(|ticks| ticks <= 40));
}

/// Returns whether a follower supports another candidate, after only bytes have come from its leader for `ticks`.
fn supports_candidate_after(ticks: usize) -> bool {
    let mut follower = Follower::new();
    for _ in 0..ticks {
        let bytes = TurnInput::Arriving(follower.leader, Duration::from_secs(5));
        follower.member.step(bytes);
        follower.member.step(TurnInput::Tick);
        follower.member.settle();
    }
    let kind = MessageType::MsgRequestPreVote;
    let request = Message {
        index: 10,
        log_term: 2,
        ..message(kind, follower.other, follower.own, 3)
    };
    let output = deliver(&mut follower.member, &request);
    let answers = sent(&output, MessageType::MsgRequestPreVoteResponse);
    answers.iter().any(|answer| !answer.reject)
}

#[test]
fn arriving_bytes_are_no_reason_to_refuse_a_candidate() {
    assert!(!supports_candidate_after(19));
    assert!(supports_candidate_after(20));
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
fn long_messages_without_end_put_off_the_end_of_a_lease_by_three_seconds() {
    let mut leader = Leader::new();
    leader.log(&grant(1));
    leader.log(&grant(2));
    leader.member.settle();
    leader.receive_for(75);
    assert!(leader.has_lease(1));
    // This keep-alive has waited behind a message for most of that time.
    let _renewal = leader.renew(2);
    leader.receive_for(15);
    assert!(!leader.has_lease(1));
    assert!(leader.has_lease(2));
}
