//! Tests the safety conditions of early commits, of reads without a heartbeat round, and of
//! elections without a timeout. `raft/testdata` shows the usual cases.

use std::time::Duration;

use raft::eraftpb::{Entry, Message, MessageType};
use varve_types::{Command, LeaseGrantRequest, LeaseRevokeRequest, opcode};

use super::durability::{deliver, member_of_three, message};
use super::member::Member;
use super::stalls::{Follower, Leader, STALLED, WORKS, answer, put, report, sent};
use crate::consensus::io::{TurnInput, TurnOutput};
use crate::log::entry;
use crate::membership::change::Change;
use crate::responder::{Proposal, Responder};
use crate::wire;

/// The message kinds of the leader's batch of keep-alives, and of a follower's acknowledgement.
const RENEWED: u8 = 18;
const NOTED: u8 = 19;

/// Returns a leader whose third entry is committed.
fn settled_leader() -> Leader {
    let mut leader = Leader::new();
    leader.log(&put());
    leader.member.settle();
    leader
}

/// Returns a follower whose third entry is committed.
fn settled_follower() -> Follower {
    let mut follower = Follower::new();
    let commands = Proposal::of(&put(), Responder::new(drop)).commands;
    let data = entry::encode(7, 0, std::iter::once((&commands[..], 1)), commands.len());
    follower.append(data, 3);
    follower.member.settle();
    follower
}

impl Follower {
    /// Appends an entry, with the leader's commit index.
    fn append(&mut self, data: bytes::Bytes, commit: u64) {
        let last = self.member.replica.status().last_index;
        let mut append = Message {
            index: last,
            log_term: 2,
            commit,
            ..message(MessageType::MsgAppend, self.leader, self.own, 2)
        };
        append.entries.push(Entry {
            index: last + 1,
            term: 2,
            data,
            ..Entry::default()
        });
        deliver(&mut self.member, &append);
    }

    /// Delivers a leader's announcement of its durable index, and returns the follower's commit
    /// index.
    fn announce(&mut self, from: u64, term: u64, index: u64) -> u64 {
        let mut bytes = wire::start(wire::DURABLE, &term);
        bytes.extend_from_slice(&index.to_le_bytes());
        let bytes = bytes.into();
        self.member.step(TurnInput::Peer { from, bytes });
        self.member.poll();
        self.member.replica.status().commit_index
    }

    /// Delivers the other follower's request for a pre-vote, for a log that ends at `index`.
    fn rival(&mut self, index: u64) -> TurnOutput {
        let request = Message {
            index,
            log_term: 2,
            ..message(MessageType::MsgRequestPreVote, self.other, self.own, 3)
        };
        deliver(&mut self.member, &request)
    }
}

fn announcements(output: &TurnOutput) -> usize {
    let all = output.messages.iter().flat_map(|(_, messages)| messages);
    all.filter(|bytes| bytes[0] == wire::DURABLE).count()
}

impl Leader {
    /// Returns the read indexes that the leader sends, without a heartbeat round, to a follower in
    /// `term`.
    fn read_indexes(&mut self, term: u64) -> Vec<u64> {
        let mut request = message(MessageType::MsgReadIndex, self.followers[0], self.own, 0);
        request.log_term = term;
        request.entries.push(Entry {
            data: vec![1; 24].into(),
            ..Entry::default()
        });
        let output = deliver(&mut self.member, &request);
        let answers = sent(&output, MessageType::MsgReadIndexResp);
        answers.iter().map(|answer| answer.index).collect()
    }

    /// Syncs a put that no follower acknowledges. Returns how many announcements of its durable
    /// index the leader sends.
    fn sync_put(&mut self) -> usize {
        self.propose(&put());
        self.member.complete_write();
        announcements(&self.member.poll())
    }
}

#[test]
fn a_follower_commits_entries_once_it_and_its_leader_have_synced_them() {
    let mut follower = settled_follower();
    follower.append(Default::default(), 3);
    assert_eq!(follower.announce(follower.leader, 2, 4), 3, "it syncs");
    follower.member.settle();
    assert_eq!(follower.member.replica.status().commit_index, 4);
    follower.append(Default::default(), 3);
    follower.member.settle();
    assert_eq!(follower.announce(follower.other, 2, 5), 4);
    assert_eq!(follower.announce(follower.leader, 1, 5), 4);
    assert_eq!(follower.announce(follower.leader, 2, 9), 5);
}

#[test]
fn a_leader_that_steps_down_does_not_commit_an_entry_that_only_it_has_synced() {
    let mut leader = settled_leader();
    assert_eq!(leader.sync_put(), 2);
    while leader.member.replica.status().is_leader {
        leader.member.step(TurnInput::Tick);
        leader.member.poll();
    }
    let status = leader.member.replica.status();
    assert_eq!(status.commit_index + 1, status.last_index);
}

#[test]
fn a_read_index_without_a_heartbeat_round_covers_early_commits_and_needs_a_follower_in_the_same_term()
 {
    let mut leader = settled_leader();
    leader.sync_put();
    assert_eq!(leader.read_indexes(2), [leader.last_index()]);
    assert_eq!(leader.read_indexes(0), []);
    assert_eq!(leader.read_indexes(1), []);
}

#[test]
fn a_read_index_reply_does_not_raise_the_followers_commit_index() {
    let mut follower = settled_follower();
    follower.append(Default::default(), 3);
    let (responder, read) = answer();
    follower.member.step(TurnInput::Read(responder));
    let request = sent(&follower.member.poll(), MessageType::MsgReadIndex).remove(0);
    assert_eq!(request.log_term, 2);
    let answer = Message {
        index: 4,
        entries: request.entries,
        ..message(
            MessageType::MsgReadIndexResp,
            follower.leader,
            follower.own,
            2,
        )
    };
    deliver(&mut follower.member, &answer);
    follower.member.settle();
    assert_eq!(follower.member.replica.status().commit_index, 3);
    assert!(read.try_recv().is_err());
    follower.announce(follower.leader, 2, 4);
    follower.member.settle();
    assert!(read.try_recv().unwrap().is_ok());
}

#[test]
fn early_commit_and_heartbeat_free_reads_are_off_in_membership_changes() {
    let mut leader = settled_leader();
    leader.wait(5);
    let change = Change::Update {
        id: leader.own,
        peer_urls: vec!["http://10.0.0.9:1".to_owned()],
    };
    leader
        .member
        .step(TurnInput::Change(change, Responder::new(drop)));
    leader.member.settle();
    assert_eq!((leader.sync_put(), leader.read_indexes(2)), (0, vec![]));
}

#[test]
fn a_keep_alive_waits_for_a_possibly_committed_lease_revocation_but_not_for_a_put() {
    let mut leader = settled_leader();
    leader.log(&Command::LeaseGrant(LeaseGrantRequest { id: 1, ttl: 60 }));
    leader.member.settle();
    let revoke = Command::LeaseRevoke(LeaseRevokeRequest { id: 1 });
    let compressed = Proposal::of_encoded(opcode::COMPRESSED_TXN, &[], Responder::new(drop));
    for (proposal, is_renewed) in [
        (Proposal::of(&put(), Responder::new(drop)), true),
        (compressed, true),
        (Proposal::of(&revoke, Responder::new(drop)), false),
    ] {
        leader.member.step(TurnInput::Propose(None, proposal));
        leader.member.poll();
        leader.member.settle();
        leader.renew(1);
        let mut rounds = Vec::new();
        for _ in 0..4 {
            leader.member.step(TurnInput::Tick);
            let messages = leader
                .member
                .poll()
                .messages
                .into_iter()
                .flat_map(|(_, it)| it);
            rounds.extend(messages.filter(|bytes| bytes[0] == RENEWED));
        }
        assert_eq!(!rounds.is_empty(), is_renewed);
        if let Some(round) = rounds.first() {
            let bytes = [&[NOTED], &round[1..17]].concat().into();
            let from = leader.followers[0];
            leader.member.step(TurnInput::Peer { from, bytes });
        }
    }
}

#[test]
fn a_leader_drops_a_forwarded_proposal_that_was_sent_in_another_term() {
    let mut leader = settled_leader();
    let before = leader.last_index();
    for term in [1, 2, 3] {
        let mut proposal = message(MessageType::MsgPropose, leader.followers[0], leader.own, 0);
        proposal.log_term = term;
        proposal.entries.push(super::stalls::put_entry(term, 1));
        deliver(&mut leader.member, &proposal);
        assert_eq!(leader.last_index() - before, u64::from(term >= 2));
    }
}

#[test]
fn a_candidate_yields_to_a_rival_with_a_longer_log_and_otherwise_repeats_its_pre_vote() {
    use MessageType::{MsgRequestPreVote, MsgRequestPreVoteResponse};
    let mut follower = settled_follower();
    follower.member.step(TurnInput::Down(follower.other));
    assert_eq!(sent(&follower.member.poll(), MsgRequestPreVote), []);
    follower.member.step(TurnInput::Down(follower.leader));
    assert_eq!(sent(&follower.member.poll(), MsgRequestPreVote).len(), 2);

    let output = follower.rival(2);
    assert_eq!(sent(&output, MsgRequestPreVoteResponse), []);
    assert_eq!(sent(&output, MsgRequestPreVote).len(), 2);

    assert!(!sent(&follower.rival(4), MsgRequestPreVoteResponse)[0].reject);
    let late = message(MsgRequestPreVoteResponse, follower.other, follower.own, 3);
    deliver(&mut follower.member, &late);
    assert_eq!(follower.member.replica.status().term, 2, "it has withdrawn");
}

#[test]
fn a_candidate_answers_a_rivals_pre_vote_request_by_repeating_its_own_vote_request() {
    use MessageType::{MsgRequestPreVoteResponse, MsgRequestVote};
    let mut follower = settled_follower();
    follower.member.step(TurnInput::Down(follower.leader));
    follower.member.poll();
    let granted = message(MsgRequestPreVoteResponse, follower.other, follower.own, 3);
    deliver(&mut follower.member, &granted);
    follower.member.settle();
    let output = follower.rival(3);
    assert_eq!(sent(&output, MsgRequestPreVoteResponse), []);
    let request = sent(&output, MsgRequestVote).remove(0);
    assert_eq!(
        (request.to, request.term, request.index),
        (follower.other, 3, 3)
    );
}

#[test]
fn a_member_campaigns_at_once_after_refusing_its_vote_to_a_candidate_with_a_shorter_log() {
    use MessageType::{MsgRequestPreVote, MsgRequestVote};
    for (index, terms_asked) in [(2, &[4, 4][..]), (3, &[])] {
        let mut follower = settled_follower();
        follower.member.step(TurnInput::Down(follower.leader));
        follower.member.poll();
        let request = Message {
            index,
            log_term: 2,
            ..message(MsgRequestVote, follower.other, follower.own, 3)
        };
        deliver(&mut follower.member, &request);
        follower.member.complete_write();
        let asked = sent(&follower.member.poll(), MsgRequestPreVote);
        let terms: Vec<_> = asked.iter().map(|it| it.term).collect();
        assert_eq!(terms, terms_asked);
    }
}

/// Returns after how many ticks a leader steps down if its followers acknowledge nothing. They
/// report `condition`. With `None`, their reports are queued behind long messages.
fn ticks_until_step_down(condition: Option<u8>) -> Option<usize> {
    let mut leader = settled_leader();
    leader.propose(&put());
    leader.member.complete_write();
    (0..400).position(|_| {
        for from in leader.followers {
            let bytes = TurnInput::Arriving(from, Duration::from_secs(5));
            let input = condition.map_or(bytes, |it| report(from, it));
            leader.member.step(input);
        }
        leader.member.step(TurnInput::Tick);
        leader.member.settle();
        !leader.member.replica.status().is_leader
    })
}

#[test]
fn a_leader_that_commits_nothing_steps_down_unless_its_followers_are_stalled() {
    for condition in [Some(WORKS), None] {
        let ticks = ticks_until_step_down(condition).unwrap();
        assert!((135..=140).contains(&ticks), "{ticks}");
    }
    assert_eq!(ticks_until_step_down(Some(STALLED)), None);
}

impl Leader {
    /// Lets ticks pass in which the followers report `condition`, or are silent. The disk does nothing.
    fn hear(&mut self, condition: Option<u8>, ticks: usize) {
        for _ in 0..ticks {
            if let Some(condition) = condition {
                for from in self.followers {
                    self.member.step(report(from, condition));
                    let beat = message(MessageType::MsgHeartbeatResponse, from, self.own, 2);
                    deliver(&mut self.member, &beat);
                }
            }
            self.member.step(TurnInput::Tick);
            self.member.poll();
        }
    }
}

#[test]
fn brief_silences_neither_change_the_leader_nor_prolong_a_lease() {
    let mut leader = settled_leader();
    leader.log(&Command::LeaseGrant(LeaseGrantRequest { id: 1, ttl: 10 }));
    // Each round takes a second.
    for second in 0..=10 {
        assert!(leader.has_lease(1) || second == 10, "after {second} s");
        leader.hear(None, 14);
        leader.hear(Some(WORKS), 6);
        leader.member.settle();
        leader.commit();
    }
    assert!(!leader.has_lease(1));
    assert_eq!(leader.member.replica.status().hand_overs, 0);
}

#[test]
fn a_leader_with_a_stuck_disk_stays_in_service_until_the_other_disks_work() {
    let mut leader = settled_leader();
    leader.propose(&put());
    leader.hear(Some(WORKS), 42);
    leader.hear(Some(STALLED), 1000);
    let status = leader.member.replica.status();
    assert!(status.is_disk_stuck && status.is_leader);
    assert!(!status.refuses_requests && status.hand_overs == 0);
    leader.hear(Some(WORKS), 25);
    let status = leader.member.replica.status();
    assert!(status.refuses_requests && !status.is_leader);
}

#[test]
fn a_silent_voter_keeps_a_leader_with_a_stuck_disk_only_for_the_request_timeout() {
    let mut leader = settled_leader();
    leader.hear(Some(WORKS), 1);
    leader.followers[1] = leader.followers[0];
    leader.propose(&put());
    leader.hear(Some(WORKS), 135);
    assert!(leader.member.replica.status().is_leader);
    leader.hear(Some(WORKS), 30);
    assert!(!leader.member.replica.status().is_leader);
}

#[test]
fn a_leader_does_not_step_down_while_lagging_followers_make_progress() {
    let mut former = Follower::new();
    for _ in 0..4 {
        assert!(former.offer(1));
        former.member.settle();
    }
    let mut member = former.member;
    let own = former.own;
    let followers = [former.leader, former.other];
    for (kind, term) in [
        (MessageType::MsgTimeoutNow, 2),
        (MessageType::MsgRequestVoteResponse, 3),
    ] {
        deliver(&mut member, &message(kind, followers[0], own, term));
        member.settle();
    }
    // The followers acknowledge one old entry every 5 s, up to index 3.
    let stepped_down = (0..400).position(|tick| {
        for from in followers {
            let acknowledged = Message {
                index: (1 + tick / 100).min(3),
                ..message(MessageType::MsgAppendResponse, from, own, 3)
            };
            deliver(&mut member, &acknowledged);
            member.step(report(from, WORKS));
        }
        member.step(TurnInput::Tick);
        member.settle();
        !member.replica.status().is_leader
    });
    assert_eq!(stepped_down, Some(200 + 140));
}

/// Returns the ticks, among its first 19, at which a member requests pre-votes. `hears` says
/// whether it hears from a leader.
fn first_campaigns(hears: bool) -> Vec<usize> {
    let (mut member, own, [leader, _]) = member_of_three();
    let asks = |_: &usize| {
        if hears {
            deliver(
                &mut member,
                &message(MessageType::MsgHeartbeat, leader, own, 1),
            );
        }
        member.step(TurnInput::Tick);
        let asked = sent(&member.poll(), MessageType::MsgRequestPreVote);
        member.settle();
        !asked.is_empty()
    };
    (1..20).filter(asks).collect()
}

#[test]
fn a_starting_member_that_hears_no_leader_campaigns_before_the_election_timeout() {
    assert_eq!(first_campaigns(false), [4, 6, 8, 10, 12, 14, 16, 18]);
    assert_eq!(first_campaigns(true), [0; 0]);
}

/// Returns a member that has waited 10 s for its first leader.
fn lonely_member() -> (Member, u64, u64) {
    let (mut member, own, [other, _]) = member_of_three();
    for _ in 0..200 {
        member.step(TurnInput::Tick);
        member.settle();
    }
    (member, own, other)
}

#[test]
fn a_member_awaiting_its_first_leader_campaigns_at_once_if_a_candidate_has_a_shorter_log() {
    let (mut member, own, other) = lonely_member();
    let kind = MessageType::MsgRequestPreVote;
    let output = deliver(&mut member, &message(kind, other, own, 2));
    assert_eq!(sent(&output, kind).len(), 2);
}

#[test]
fn a_leader_elected_after_a_long_outage_does_not_step_down_for_lack_of_commits() {
    let (mut member, own, other) = lonely_member();
    deliver(
        &mut member,
        &message(MessageType::MsgRequestPreVoteResponse, other, own, 2),
    );
    member.settle();
    let bytes = wire::encode(&message(MessageType::MsgRequestVoteResponse, other, own, 2));
    for from in member
        .replica
        .raft
        .membership
        .voters()
        .map(|it| it.id)
        .collect::<Vec<_>>()
    {
        member.step(report(from, WORKS));
    }
    member.step(TurnInput::Peer { from: other, bytes });
    member.step(TurnInput::Tick);
    member.settle();
    assert!(member.replica.status().is_leader);
}
