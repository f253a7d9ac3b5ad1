//! Tests members that are slow, paused or out of disk space.

use std::collections::BTreeSet;
use std::sync::mpsc::{Receiver, channel};

use raft::eraftpb::{Entry, Message, MessageType};
use varve_types::{ApiError, Command, LeaseGrantRequest, LeaseRevokeRequest, PutRequest};

use super::durability::{append, deliver, leader, member_of_three, message, types};
use super::member::Member;
use crate::consensus::io::{TurnInput, TurnOutput};
use crate::consensus::leases::{LeaseRequest, LeaseTime};
use crate::log::entry;
use crate::responder::{Proposal, Responder};
use crate::wire;

/// The limit on the bytes of unwritten and unapplied entries, with the settings of [`Member`].
const BACKLOG_BYTES: usize = 512 << 10;

/// The encoded health conditions in a member's report.
pub(super) const WORKS: u8 = 0;
pub(super) const STALLED: u8 = 3;

/// Returns the health report of a member that reaches both other members.
pub(super) fn report(from: u64, condition: u8) -> TurnInput {
    let bytes = [&[wire::REPORT, condition, 1, 2][..], &[0; 20]].concat();
    let bytes = bytes.into();
    TurnInput::Peer { from, bytes }
}

/// Returns the Raft messages of one type in `output`.
pub(super) fn sent(output: &TurnOutput, kind: MessageType) -> Vec<Message> {
    let all = output.messages.iter().flat_map(|(_, messages)| messages);
    let all = all.filter_map(|bytes| wire::decode(bytes).ok());
    all.filter(|it| it.get_msg_type() == kind).collect()
}

pub(super) fn answer<T: Send + 'static>() -> (Responder<T>, Receiver<Result<T, ApiError>>) {
    let (sender, receiver) = channel();
    // At the end of a test there is no receiver.
    let responder = Responder::new(move |answer| drop(sender.send(answer)));
    (responder, receiver)
}

fn proposal(command: &Command<'_>) -> Proposal {
    Proposal::of(command, Responder::new(drop))
}

/// Returns an entry in which another member puts a value of this size.
pub(super) fn put_entry(number: u64, value_bytes: usize) -> Entry {
    entry_of(
        number,
        &Command::Put(PutRequest::new(b"k", &vec![0; value_bytes])),
    )
}

fn entry_of(number: u64, command: &Command<'_>) -> Entry {
    let commands = proposal(command).commands;
    let proposals = std::iter::once((&commands[..], 1));
    Entry {
        data: entry::encode(7, number, proposals, commands.len()),
        ..Entry::default()
    }
}

/// A leader of term 2 that has applied its first entry. The test plays its followers.
pub(super) struct Leader {
    pub(super) member: Member,
    pub(super) own: u64,
    pub(super) followers: [u64; 2],
}

impl Leader {
    pub(super) fn new() -> Self {
        let (mut member, own, followers) = member_of_three();
        leader(&mut member, own, followers);
        let mut leader = Self {
            member,
            own,
            followers,
        };
        leader.commit();
        leader.member.settle();
        leader
    }

    pub(super) fn last_index(&self) -> u64 {
        self.member.replica.status().last_index
    }

    /// Lets both followers acknowledge the whole log.
    pub(super) fn commit(&mut self) -> TurnOutput {
        for follower in self.followers {
            let acknowledged = Message {
                index: self.last_index(),
                ..message(MessageType::MsgAppendResponse, follower, self.own, 2)
            };
            let bytes = wire::encode(&acknowledged);
            self.member.step(TurnInput::Peer {
                from: follower,
                bytes,
            });
        }
        self.member.poll()
    }

    pub(super) fn propose(&mut self, command: &Command<'_>) {
        self.member
            .step(TurnInput::Propose(None, proposal(command)));
        self.member.poll();
    }

    /// Proposes a command, and makes it durable and committed, but does not apply it.
    pub(super) fn log(&mut self, command: &Command<'_>) {
        self.propose(command);
        self.member.complete_write();
        self.commit();
    }

    fn forward(&mut self, entry: Entry) -> TurnOutput {
        let mut forwarded = message(MessageType::MsgPropose, self.followers[0], self.own, 0);
        forwarded.entries.push(entry);
        deliver(&mut self.member, &forwarded)
    }

    /// Lets ticks of 50 ms pass in which the log and the followers work, but not the applier. Returns
    /// the members that the leader asked to take over.
    pub(super) fn wait(&mut self, ticks: usize) -> BTreeSet<u64> {
        let mut asked = BTreeSet::new();
        for _ in 0..ticks {
            self.member.step(TurnInput::Tick);
            let offers = sent(&self.member.poll(), MessageType::MsgTimeoutNow);
            asked.extend(offers.iter().map(|offer| offer.to));
            self.member.complete_write();
            self.commit();
        }
        asked
    }

    pub(super) fn renew(&mut self, id: i64) -> Receiver<Result<Vec<LeaseTime>, ApiError>> {
        let (responder, times) = answer();
        self.member.step(TurnInput::Leases(LeaseRequest {
            renew: true,
            ids: vec![id],
            responder,
        }));
        self.member.poll();
        times
    }

    pub(super) fn has_lease(&mut self, id: i64) -> bool {
        self.member.settle();
        self.member.view().lease_ttl(id).unwrap().is_some()
    }
}

/// A follower in term 2. The test plays its leader.
pub(super) struct Follower {
    pub(super) member: Member,
    pub(super) own: u64,
    pub(super) leader: u64,
    pub(super) other: u64,
}

impl Follower {
    pub(super) fn new() -> Self {
        let (mut member, own, [leader, other]) = member_of_three();
        deliver(&mut member, &append(leader, own, 2));
        member.settle();
        Self {
            member,
            own,
            leader,
            other,
        }
    }

    /// Offers the next entry as committed. Returns whether the follower took it.
    pub(super) fn offer(&mut self, value_bytes: usize) -> bool {
        self.offer_entry(put_entry(
            self.member.replica.status().last_index,
            value_bytes,
        ))
    }

    fn offer_entry(&mut self, entry: Entry) -> bool {
        let last = self.member.replica.status().last_index;
        let mut append = Message {
            index: last,
            log_term: 2,
            commit: last + 1,
            ..message(MessageType::MsgAppend, self.leader, self.own, 2)
        };
        append.entries.push(Entry {
            index: last + 1,
            term: 2,
            ..entry
        });
        deliver(&mut self.member, &append);
        self.member.replica.status().last_index > last
    }
}

pub(super) fn put() -> Command<'static> {
    Command::Put(PutRequest::new(b"own", b""))
}

pub(super) fn grant(id: i64) -> Command<'static> {
    Command::LeaseGrant(LeaseGrantRequest { id, ttl: 1 })
}

/// In this test, the follower sends two ReadIndex requests with the same context, as earlier
/// releases do.
#[test]
fn heartbeat_responses_from_before_a_leaders_pause_do_not_confirm_a_later_read() {
    let mut leader = Leader::new();
    let [one, other] = leader.followers;
    let mut request = message(MessageType::MsgReadIndex, one, leader.own, 0);
    request.entries.push(Entry {
        data: vec![1; 24].into(),
        ..Entry::default()
    });
    let heartbeats = sent(
        &deliver(&mut leader.member, &request),
        MessageType::MsgHeartbeat,
    );
    let old_answer = |from| Message {
        context: heartbeats[0].context.clone(),
        ..message(MessageType::MsgHeartbeatResponse, from, leader.own, 2)
    };
    // Here the leader is paused and deposed. Then it gets a read, and the messages that were
    // buffered in its sockets.
    let output = deliver(&mut leader.member, &old_answer(one));
    let answers = sent(&output, MessageType::MsgReadIndexResp);
    assert_eq!(answers[0].entries, request.entries);
    let (responder, read) = answer();
    leader.member.step(TurnInput::Read(responder));
    leader.member.poll();
    deliver(&mut leader.member, &request);
    let output = deliver(&mut leader.member, &old_answer(other));
    assert_eq!(sent(&output, MessageType::MsgReadIndexResp), []);
    assert!(read.try_recv().is_err(), "it is not confirmed");
}

#[test]
fn a_follower_answers_a_deposed_leaders_conflicting_append_with_the_new_term() {
    let (mut member, own, [old, new]) = member_of_three();
    let committed = Message {
        commit: 2,
        ..append(new, own, 3)
    };
    deliver(&mut member, &committed);
    member.settle();
    let output = deliver(&mut member, &append(old, own, 2));
    assert_eq!(sent(&output, MessageType::MsgAppendResponse)[0].term, 3);
}

#[test]
fn a_leaders_own_proposals_wait_for_its_own_unsynced_batches_but_not_for_forwarded_ones() {
    let mut leader = Leader::new();
    for number in 0..5 {
        leader.forward(put_entry(number, 10));
    }
    let before = leader.last_index();
    for _ in 0..4 {
        leader.propose(&put());
    }
    assert_eq!(leader.last_index(), before + 2, "the others wait for these");
    leader.forward(put_entry(5, 10));
    assert_eq!(leader.last_index(), before + 4, "or go with the next write");
}

#[test]
fn a_follower_ignores_appends_while_too_many_bytes_are_waiting_to_be_written_to_its_log() {
    let mut follower = Follower::new();
    let taken = (0..100).filter(|_| follower.offer(100 << 10)).count();
    assert_eq!(taken, BACKLOG_BYTES.div_ceil(100 << 10));
    follower.member.settle();
    assert!(follower.offer(100 << 10));
}

#[test]
fn a_follower_ignores_appends_while_too_many_entries_wait_to_be_applied() {
    let mut follower = Follower::new();
    let mut taken = 0;
    while follower.offer(0) {
        follower.member.complete_write();
        taken += 1;
        assert!(
            taken < BACKLOG_BYTES / 64,
            "each takes more memory than this"
        );
    }
    follower.member.settle();
    assert!(follower.offer(0));
}

#[test]
fn at_most_1024_heartbeat_responses_queue_behind_a_hanging_log_write() {
    let (mut member, own, [leader, _]) = member_of_three();
    for _ in 0..3000 {
        deliver(
            &mut member,
            &message(MessageType::MsgHeartbeat, leader, own, 2),
        );
    }
    member.complete_write();
    let answers = sent(&member.poll(), MessageType::MsgHeartbeatResponse);
    assert_eq!(answers.len(), 1024);
}

#[test]
fn forwarded_proposals_wait_in_order_while_the_leaders_log_does_not_keep_up() {
    let mut leader = Leader::new();
    let before = leader.last_index();
    let mut appends = Vec::new();
    for number in 0..12 {
        let output = leader.forward(put_entry(number, 100 << 10));
        appends.extend(sent(&output, MessageType::MsgAppend));
    }
    assert_eq!(leader.last_index(), before + 6);
    leader.member.complete_write();
    appends.extend(sent(&leader.member.poll(), MessageType::MsgAppend));
    let to_one = appends.iter().filter(|it| it.to == leader.followers[0]);
    let entries = to_one.flat_map(|append| append.entries.iter());
    let numbers = entries.map(|it| entry::decode(&it.data).unwrap().0.number);
    assert_eq!(numbers.collect::<Vec<_>>(), Vec::from_iter(0..12));
}

#[test]
fn a_forwarded_proposal_is_dropped_when_its_client_has_timed_out() {
    let (mut member, own, [sender, leader]) = member_of_three();
    let mut forwarded = message(MessageType::MsgPropose, sender, own, 0);
    for (number, ticks) in [(1, 100), (2, 40)] {
        forwarded.entries = vec![put_entry(number, 0)].into();
        deliver(&mut member, &forwarded);
        (0..ticks).for_each(|_| member.step(TurnInput::Tick));
    }
    let output = deliver(&mut member, &append(leader, own, 2));
    let passed_on = sent(&output, MessageType::MsgPropose);
    assert_eq!(passed_on.len(), 1);
    assert_eq!(passed_on[0].entries, forwarded.entries);
}

#[test]
fn many_heartbeat_responses_trigger_only_one_probe_append_per_tick_to_a_stalled_follower() {
    let mut leader = Leader::new();
    let stalled = leader.followers[0];
    leader.member.step(TurnInput::Unreachable(stalled));
    leader.propose(&put());
    let answer = message(MessageType::MsgHeartbeatResponse, stalled, leader.own, 2);
    for _ in 0..3 {
        let outputs = (0..50).map(|_| deliver(&mut leader.member, &answer));
        let probes = outputs.flat_map(|output| sent(&output, MessageType::MsgAppend));
        assert_eq!(probes.count(), 1);
        leader.member.step(TurnInput::Tick);
    }
}

#[test]
fn a_leader_whose_store_is_full_hands_over_and_refuses_requests() {
    let mut leader = Leader::new();
    leader.log(&put());
    leader.member.step(TurnInput::StoreFull);
    assert!(leader.wait(19).is_empty(), "a checkpoint may free space");
    assert!(leader.wait(9).is_empty(), "the others may be full too");
    assert!(!leader.member.replica.status().refuses_requests);
    assert_eq!(leader.wait(1).len(), 1);
    assert!(leader.member.replica.status().refuses_requests);
    // The followers decline, as if they were full too.
    assert_eq!(leader.wait(30), leader.followers.into());
    assert!(leader.member.replica.status().is_leader);
    leader.member.settle();
    assert!(!leader.member.replica.status().refuses_requests);
}

#[test]
fn a_leader_transfers_leadership_once_its_store_has_hung_for_a_request_timeout() {
    let mut leader = Leader::new();
    leader.log(&put());
    assert!(leader.wait(139 + 9).is_empty());
    assert_eq!(leader.wait(1).len(), 1);
}

#[test]
fn a_follower_whose_store_is_full_still_votes_but_campaigns_later_than_other_members() {
    let mut follower = Follower::new();
    follower.offer(0);
    follower.member.complete_write();
    follower.member.poll();
    follower.member.step(TurnInput::StoreFull);
    for _ in 0..60 {
        follower.member.step(TurnInput::Tick);
        assert_eq!(types(&follower.member.poll()), []);
    }
    assert_eq!(follower.member.replica.status().leader, 0);
    let take_over = message(MessageType::MsgTimeoutNow, follower.leader, follower.own, 2);
    deliver(&mut follower.member, &take_over);
    assert_eq!(follower.member.replica.status().term, 2);
    let request = Message {
        index: 3,
        log_term: 2,
        ..message(
            MessageType::MsgRequestPreVote,
            follower.other,
            follower.own,
            3,
        )
    };
    let output = deliver(&mut follower.member, &request);
    assert!(!sent(&output, MessageType::MsgRequestPreVoteResponse)[0].reject);
    // The follower does campaign in the end, because the healthy members may lack entries that only
    // it has.
    for _ in 0..10 {
        follower.member.step(TurnInput::Tick);
    }
    let requests = sent(&follower.member.poll(), MessageType::MsgRequestPreVote);
    assert_eq!(requests.len(), 2);
}

#[test]
fn a_lease_does_not_expire_while_its_keep_alive_waits_for_the_applier() {
    let mut leader = Leader::new();
    leader.log(&grant(1));
    leader.log(&grant(2));
    leader.member.settle();
    leader.log(&put());
    let renewal = leader.renew(1);
    leader.wait(100);
    assert!(renewal.try_recv().is_err(), "it waits");
    assert!(leader.has_lease(1));
    assert!(!leader.has_lease(2));
}

#[test]
fn the_expiry_of_a_lease_does_not_affect_a_new_lease_with_the_same_id() {
    let mut leader = Leader::new();
    leader.log(&grant(1));
    leader.member.settle();
    leader.log(&Command::LeaseRevoke(LeaseRevokeRequest { id: 1 }));
    leader.log(&grant(1));
    leader.wait(30);
    assert!(leader.has_lease(1));
    leader.wait(30);
    assert!(!leader.has_lease(1));
}

#[test]
fn a_follower_reports_no_deadline_for_a_lease_that_an_unapplied_entry_grants_again() {
    const INQUIRY: u8 = 20;
    let known_ttl = |follower: &mut Follower| {
        let [term, number, id] = [2_u64, 0, 1].map(u64::to_le_bytes);
        let inquiry = [&[INQUIRY][..], &term, &number, &1_u32.to_le_bytes(), &id].concat();
        follower.member.step(TurnInput::Peer {
            from: follower.leader,
            bytes: inquiry.into(),
        });
        let sent = follower.member.poll().messages.remove(0).1;
        let answer = sent.iter().find(|it| it[0] == INQUIRY + 1).unwrap();
        answer[answer.len() - 16]
    };
    let mut follower = Follower::new();
    follower.offer_entry(entry_of(10, &grant(1)));
    follower.member.settle();
    assert_eq!(known_ttl(&mut follower), 1);
    let revoke = Command::LeaseRevoke(LeaseRevokeRequest { id: 1 });
    follower.offer_entry(entry_of(11, &revoke));
    follower.offer_entry(entry_of(12, &grant(1)));
    assert_eq!(known_ttl(&mut follower), 0);
    follower.member.settle();
    assert_eq!(known_ttl(&mut follower), 1);
}

#[test]
fn a_follower_with_a_full_store_keeps_accepting_entries_even_if_the_other_members_are_healthy() {
    // The leader may need this follower for its quorum, because it may not reach the other one.
    let mut follower = Follower::new();
    follower.member.step(report(follower.leader, WORKS));
    follower.member.step(report(follower.other, WORKS));
    assert!(follower.offer(1));
    follower.member.step(TurnInput::StoreFull);
    assert!(follower.offer(1));
}

/// Returns after how many ticks a leader resends a probe append with a value of `value_bytes`. The
/// follower answers each heartbeat, but has not synced the first copy.
fn ticks_until_probe_is_repeated(value_bytes: usize) -> usize {
    let mut leader = Leader::new();
    let [follower, _] = leader.followers;
    leader.member.step(TurnInput::Unreachable(follower));
    leader.propose(&Command::Put(PutRequest::new(b"k", &vec![0; value_bytes])));
    let beat = message(MessageType::MsgHeartbeatResponse, follower, leader.own, 2);
    let mut is_probed = || {
        leader.member.step(TurnInput::Tick);
        let appends = sent(&deliver(&mut leader.member, &beat), MessageType::MsgAppend);
        appends.iter().any(|append| append.to == follower)
    };
    assert!(is_probed(), "the transport has reported a loss");
    (0..100).position(|_| is_probed()).unwrap()
}

#[test]
fn a_large_probe_append_is_resent_only_after_an_election_timeout() {
    assert_eq!(ticks_until_probe_is_repeated(10), 1);
    assert_eq!(ticks_until_probe_is_repeated(100_000), 20);
}
