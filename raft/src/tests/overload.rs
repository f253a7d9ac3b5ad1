//! Tests admission control at a member that gets more writes than it can handle.

use std::sync::mpsc::{Receiver, Sender, channel};

use bytes::Bytes;
use raft::eraftpb::{Entry, Message, MessageType};
use varve_types::{ApiError, Command, PutRequest};

use super::durability::{append, deliver, leader, member_of_three, message};
use super::member::Member;
use crate::consensus::io::{TurnInput, TurnOutput};
use crate::log::entry::{self, push_command};
use crate::responder::{Proposal, Responder};
use crate::wire;

/// Size of a test value. The member allows 1 MiB of pending proposals, so with three voters its
/// admission window has 43 KiB: five such values.
const VALUE_BYTES: usize = 9_000;
const WINDOW: usize = 5;

type Answer = (String, Result<(), ApiError>);

fn put(key: &str, value_bytes: usize) -> Vec<u8> {
    let command = Command::Put(PutRequest {
        key: key.as_bytes(),
        value: &vec![0; value_bytes],
        ..PutRequest::default()
    });
    let mut body = Vec::new();
    let mut commands = Vec::new();
    command.encode_body(&mut body);
    push_command(&mut commands, command.opcode(), &body);
    commands
}

/// Returns the entries in the messages of this type to one member.
fn entries(output: &TurnOutput, kind: MessageType, to: u64) -> Vec<Entry> {
    let to_it = output.messages.iter().filter(|(id, _)| *id == to);
    let messages = to_it.flat_map(|(_, messages)| messages);
    let messages = messages.filter_map(|bytes| wire::decode(bytes).ok());
    let of_kind = messages.filter(|message| message.get_msg_type() == kind);
    of_kind
        .flat_map(|message| message.entries.into_vec())
        .collect()
}

/// A follower. The test plays its leader and its clients.
struct Follower {
    member: Member,
    own: u64,
    leader: u64,
    /// The entries that the follower has forwarded, and the index of the last committed one.
    forwarded: Vec<Entry>,
    last: u64,
    answers: (Sender<Answer>, Receiver<Answer>),
}

impl Follower {
    fn new() -> Self {
        let (mut member, own, [leader, _]) = member_of_three();
        deliver(&mut member, &append(leader, own, 2));
        member.settle();
        Self {
            member,
            own,
            leader,
            forwarded: Vec::new(),
            last: 2,
            answers: channel(),
        }
    }

    fn note(&mut self, output: &TurnOutput) {
        let forwarded = entries(output, MessageType::MsgPropose, self.leader);
        self.forwarded.extend(forwarded);
    }

    fn step(&mut self, input: TurnInput) {
        self.member.step(input);
        let output = self.member.poll();
        self.note(&output);
    }

    fn propose(&mut self, client: Option<u64>, key: &str, value_bytes: usize) {
        let sender = self.answers.0.clone();
        let name = key.to_owned();
        let proposal = Proposal {
            commands: put(key, value_bytes).into(),
            count: 1,
            reply_bytes: 0,
            // At the end of the test there is no receiver.
            responder: Responder::new(move |answer| drop(sender.send((name, answer.map(drop))))),
        };
        self.step(TurnInput::Propose(client, proposal));
    }

    fn flood(&mut self, client: u64, count: usize) {
        for number in 0..count {
            self.propose(Some(client), &format!("{client}/{number:03}"), VALUE_BYTES);
        }
    }

    /// Returns the number of forwarded proposals that are not committed.
    fn on_their_way(&self) -> usize {
        let count = |entry: &Entry| entry::decode(&entry.data).unwrap().0.count as usize;
        self.forwarded.iter().map(count).sum()
    }

    fn commit(&mut self) {
        let mut append = message(MessageType::MsgAppend, self.leader, self.own, 2);
        append.index = self.last;
        append.log_term = 2;
        for mut entry in self.forwarded.drain(..) {
            self.last += 1;
            entry.index = self.last;
            entry.term = 2;
            append.entries.push(entry);
        }
        append.commit = self.last;
        let output = deliver(&mut self.member, &append);
        self.note(&output);
        self.member.complete_write();
        let output = self.member.poll();
        self.note(&output);
    }

    fn apply(&mut self) {
        self.member.apply();
        let output = self.member.poll();
        self.note(&output);
    }

    /// Lets ticks of 50 ms pass in which the leader commits nothing.
    fn wait(&mut self, ticks: usize) {
        for _ in 0..ticks {
            let heartbeat = message(MessageType::MsgHeartbeat, self.leader, self.own, 2);
            let output = deliver(&mut self.member, &heartbeat);
            self.note(&output);
            self.step(TurnInput::Tick);
        }
    }

    fn serve_all(&mut self) -> Vec<Answer> {
        while !self.forwarded.is_empty() {
            self.commit();
            self.apply();
        }
        self.answers()
    }

    fn answers(&self) -> Vec<Answer> {
        self.answers.1.try_iter().collect()
    }
}

#[test]
fn writes_occupy_the_admission_window_until_they_are_applied() {
    let mut follower = Follower::new();
    follower.flood(1, 60);
    assert_eq!(follower.on_their_way(), WINDOW);
    assert_eq!(follower.member.replica.status().pending_proposals, 60);
    follower.commit();
    assert_eq!(follower.on_their_way(), 0, "the applier is behind");
    follower.wait(38);
    follower.apply();
    assert_eq!(follower.on_their_way(), WINDOW);
    let in_order = (0..60).map(|number| (format!("1/{number:03}"), Ok(())));
    assert_eq!(follower.serve_all(), in_order.collect::<Vec<_>>());
}

#[test]
fn a_write_queued_for_admission_for_the_request_timeout_is_refused_and_never_sent_to_the_leader() {
    let mut follower = Follower::new();
    follower.flood(1, 20);
    follower.wait(20);
    follower.flood(2, 3);
    follower.wait(119);
    assert_eq!(follower.answers(), []);
    follower.commit();
    follower.wait(1);
    let refused = (WINDOW..20).map(|it| (format!("1/{it:03}"), Err(ApiError::TooManyRequests)));
    assert_eq!(follower.answers(), refused.collect::<Vec<_>>());
    follower.apply();
    assert_eq!(follower.serve_all().len(), WINDOW + 3);
    assert_eq!(follower.last, 2 + WINDOW as u64 + 1, "no other entries");
    assert_eq!(follower.member.replica.status().pending_proposals, 0);
}

#[test]
fn writes_of_a_low_volume_client_and_internal_writes_overtake_flooding_clients() {
    let mut follower = Follower::new();
    for client in 1..=3 {
        follower.flood(client, 40);
    }
    follower.wait(19);
    assert_eq!(follower.answers(), [], "they would be repeated at once");
    follower.wait(1);
    let refused = follower.answers();
    let is_last = |(key, answer): &Answer| key.starts_with("3/") && answer.is_err();
    assert!(!refused.is_empty() && refused.iter().all(is_last));
    for _ in 0..10 {
        follower.propose(Some(9), "light", 100);
    }
    follower.propose(None, "own", 100);
    assert_eq!(follower.on_their_way(), WINDOW + 1);
    let answers = follower.serve_all();
    assert!(answers.iter().all(|(_, answer)| answer.is_ok()));
    let keys: Vec<&str> = answers.iter().map(|(key, _)| &key[..]).collect();
    assert_eq!(keys[WINDOW], "own");
    assert_eq!(keys[WINDOW + 1..][..10], ["light"; 10]);
    // Far fewer writes of the third client fit into the queue, so it counts as a low-volume client
    // too.
    let heavy = keys[WINDOW + 11..].iter().filter(|it| !it.starts_with('3'));
    assert!(heavy.take(4).eq(&["1/005", "2/000", "1/006", "2/001"]));
    assert_eq!(keys[WINDOW + 13], "3/000");
}

#[test]
fn several_writes_of_a_low_volume_client_are_admitted_ahead_of_the_backlog_of_flooding_clients() {
    let mut follower = Follower::new();
    (1..=3).for_each(|client| follower.flood(client, 25));
    follower.flood(9, 6);
    let answers = follower.serve_all();
    // Only the first write of each flooding client had the priority of a low-volume client.
    assert_eq!(answers[WINDOW + 3 + 5], ("9/005".to_owned(), Ok(())));
}

#[test]
fn a_client_with_far_fewer_queued_writes_than_the_others_is_admitted_first() {
    let mut follower = Follower::new();
    (1..=2).for_each(|client| follower.flood(client, 40));
    follower.flood(9, 12);
    let answers = follower.serve_all();
    assert_eq!(answers[WINDOW + 2 + 11], ("9/011".to_owned(), Ok(())));
}

#[test]
fn a_new_clients_single_write_is_admitted_even_when_flooding_clients_have_filled_the_queue() {
    let mut follower = Follower::new();
    for (client, count) in [(1, 86), (2, 40), (3, 40), (9, 1)] {
        follower.flood(client, count);
    }
    assert!(follower.serve_all().contains(&("9/000".to_owned(), Ok(()))));
}

#[test]
fn a_small_write_is_admitted_although_many_other_clients_have_queued_large_writes() {
    let mut follower = Follower::new();
    (1..=20).for_each(|client| follower.propose(Some(client), "large", 104_000));
    follower.propose(Some(21), "small", 20_000);
    assert!(follower.serve_all().contains(&("small".to_owned(), Ok(()))));
}

#[test]
fn writes_queued_for_admission_fail_with_no_leader_when_the_leader_is_silent() {
    let mut follower = Follower::new();
    follower.flood(1, WINDOW + 1);
    for _ in 0..141 {
        follower.step(TurnInput::Tick);
    }
    let refused = ("1/005".to_owned(), Err(ApiError::NoLeader));
    assert!(follower.answers().contains(&refused));
}

#[test]
fn a_lagging_follower_gets_entries_in_a_window_that_grows_with_its_acknowledgements() {
    // No two of these entries share a message. The window grows with the acknowledged bytes.
    assert_eq!(parts_of(25, 600_000), [1, 1, 1, 2, 2, 3, 5, 10]);
    assert_eq!(parts_of(3, 5 << 20), [1, 1, 1]);
}

/// Returns how many entries with values of `bytes` a follower gets after each acknowledgement.
fn parts_of(count: u64, bytes: usize) -> Vec<usize> {
    let (mut member, own, others) = member_of_three();
    leader(&mut member, own, others);
    member.complete_write();
    let commands = put("k", bytes);
    for number in 0..count {
        let proposals = std::iter::once((&commands[..], 1));
        let data: Bytes = entry::encode(others[0], number, proposals, commands.len());
        let mut forwarded = message(MessageType::MsgPropose, others[0], own, 0);
        forwarded.entries.push(Entry {
            data,
            ..Entry::default()
        });
        deliver(&mut member, &forwarded);
        member.complete_write();
    }
    let mut index = 2;
    let mut parts = Vec::new();
    while index < 2 + count && parts.len() < 25 {
        let acknowledged = Message {
            index,
            ..message(MessageType::MsgAppendResponse, others[1], own, 2)
        };
        let output = deliver(&mut member, &acknowledged);
        let sent = entries(&output, MessageType::MsgAppend, others[1]).len();
        index += sent as u64;
        parts.push(sent);
    }
    parts
}
