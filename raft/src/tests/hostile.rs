//! Messages that no correct member would send.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use bytes::Bytes;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use varve_engine::disk::sim::Rng;
use varve_types::{Command, PutRequest};

use super::member::Member;
use crate::config::Joining;
use crate::consensus::io::{TurnInput, TurnOutput};
use crate::log::entry::{self, push_command};
use crate::membership;
use crate::membership::change::{Change, FORMAT, Tagged};
use crate::membership::initial_cluster::InitialCluster;
use crate::responder::{Proposal, Responder};
use crate::wire;

const ANSWERS: [(MessageType, MessageType); 4] = [
    (MessageType::MsgHeartbeat, MessageType::MsgHeartbeatResponse),
    (
        MessageType::MsgRequestPreVote,
        MessageType::MsgRequestPreVoteResponse,
    ),
    (
        MessageType::MsgRequestVote,
        MessageType::MsgRequestVoteResponse,
    ),
    (MessageType::MsgAppend, MessageType::MsgAppendResponse),
];

const TYPES: [MessageType; 13] = [
    MessageType::MsgPropose,
    MessageType::MsgAppend,
    MessageType::MsgAppendResponse,
    MessageType::MsgRequestVote,
    MessageType::MsgRequestVoteResponse,
    MessageType::MsgSnapshot,
    MessageType::MsgHeartbeat,
    MessageType::MsgHeartbeatResponse,
    MessageType::MsgTimeoutNow,
    MessageType::MsgReadIndex,
    MessageType::MsgReadIndexResp,
    MessageType::MsgRequestPreVote,
    MessageType::MsgRequestPreVoteResponse,
];

/// One real member. The test plays all others.
struct Scene {
    member: Member,
    own: u64,
    others: Vec<u64>,
    rng: Rng,
}

impl Scene {
    /// Returns a member of three, or one that joins them and has no vote yet.
    fn new(seed: u64, joins: bool) -> Self {
        let list = "a=http://10.0.0.1:1,b=http://10.0.0.2:1,c=http://10.0.0.3:1";
        let initial = InitialCluster::parse(list).unwrap();
        let members = initial.membership("sim").unwrap();
        let newcomer = membership::Member {
            id: 0x77,
            peer_urls: vec!["http://10.0.0.4:1".to_owned()],
            ..membership::Member::default()
        };
        let own = if joins {
            newcomer
        } else {
            members.members().next().unwrap().clone()
        };
        let join = joins.then(|| Joining {
            cluster_id: members.cluster_id(),
            member_id: own.id,
            members: members.clone(),
        });
        let others = members.members().map(|member| member.id);
        Self {
            member: Member::new(&initial, &own, 5, 1, join),
            own: own.id,
            others: others.filter(|id| *id != own.id).collect(),
            rng: Rng::new(seed),
        }
    }

    fn deliver(&mut self, from: u64, bytes: Bytes) {
        self.member.step(TurnInput::Peer { from, bytes });
    }

    fn send(&mut self, kind: MessageType, from: u64, fill: impl FnOnce(&mut Message)) {
        let mut message = Message {
            from,
            to: self.own,
            term: self.member.replica.status().term,
            ..Message::default()
        };
        message.set_msg_type(kind);
        fill(&mut message);
        self.deliver(from, wire::encode(&message));
    }

    /// Grants this member's vote requests and acknowledges its other messages.
    fn answer(&mut self, output: &TurnOutput) {
        for bytes in output.messages.iter().flat_map(|(_, sent)| sent) {
            let Ok(request) = wire::decode(bytes) else {
                continue;
            };
            let kind = ANSWERS
                .iter()
                .find(|(kind, _)| *kind == request.get_msg_type());
            if let Some((_, kind)) = kind {
                let last = request.entries.last().map_or(request.index, |e| e.index);
                self.send(*kind, request.to, |answer| {
                    answer.term = request.term;
                    answer.context = request.context.clone();
                    answer.index = last;
                });
            }
        }
    }

    /// Makes the member a leader.
    fn elect(&mut self) {
        while !self.member.replica.status().is_leader {
            self.member.step(TurnInput::Tick);
            let output = self.member.poll();
            self.answer(&output);
            self.member.complete_write();
        }
    }

    fn pick<T: Clone>(&mut self, among: &[T]) -> T {
        among[self.rng.below(among.len() as u64) as usize].clone()
    }

    /// Returns a number that is meaningful in the member's current state, or that may overflow.
    fn number(&mut self) -> u64 {
        let status = self.member.replica.status();
        let first = self.member.replica.raft.log().first();
        let near = [
            status.term,
            status.last_index,
            status.commit_index,
            first,
            u64::MAX,
            u64::MAX / 2,
        ];
        match self.rng.below(10) {
            0 => self.rng.next_u64(),
            1 => self.rng.below(4),
            _ => self
                .pick(&near)
                .wrapping_add(self.pick(&[0, 0, 1, u64::MAX])),
        }
    }

    fn put(&mut self) -> Bytes {
        let mut body = Vec::new();
        let mut commands = Vec::new();
        let command = Command::Put(PutRequest {
            key: b"k",
            ..PutRequest::default()
        });
        command.encode_body(&mut body);
        push_command(&mut commands, command.opcode(), &body);
        entry::encode(
            self.pick(&[self.own, 9]),
            self.rng.next_u64(),
            [(&commands[..], 1)].into_iter(),
            commands.len(),
        )
    }

    /// Returns a change of the membership that removes neither this member nor the peer that acts
    /// as its leader in the final check.
    fn change(&mut self) -> Tagged {
        let id = self.pick(&[0, 1, 5, self.others[1]]);
        let member = membership::Member {
            id,
            is_learner: self.rng.chance(50),
            peer_urls: vec![format!("http://10.0.1.{}:1", self.rng.below(9))],
            ..membership::Member::default()
        };
        Tagged {
            origin: self.pick(&[self.own, self.others[0]]),
            number: self.rng.below(9),
            change: match self.rng.below(4) {
                0 => Change::Promote(id),
                1 => Change::Remove(id),
                2 => Change::Replace {
                    id,
                    by: membership::Member { id: 6, ..member },
                },
                _ => Change::Add(member),
            },
        }
    }

    fn entry(&mut self, index: u64, term: u64) -> Entry {
        let mut entry = Entry {
            index,
            term,
            ..Entry::default()
        };
        match self.rng.below(8) {
            0 => entry.data = Bytes::from_static(b"\x01nonsense"),
            1 => entry.data = self.change().encode(FORMAT).into(),
            2 | 3 => {
                entry.set_entry_type(EntryType::EntryConfChange);
                entry.data = self.change().encode_conf_change().into();
            }
            4 => entry.set_entry_type(EntryType::EntryConfChangeV2),
            5 if self.rng.chance(5) => entry.data = vec![1; 5 << 20].into(),
            _ => entry.data = self.put(),
        }
        entry
    }

    fn announcement_or_report(&mut self) -> Vec<u8> {
        let mut bytes = if self.rng.chance(50) {
            wire::start(wire::DURABLE, &self.member.replica.status().term)
        } else {
            let mut head = vec![wire::REPORT];
            head.extend([5, 2, 4, 256, 256, 256, 256].map(|bound| self.rng.below(bound) as u8));
            head.extend(self.number().to_le_bytes());
            head
        };
        bytes.extend(self.number().to_le_bytes());
        bytes
    }

    fn nonsense(&mut self) {
        let from = self.pick(&[self.others[0], self.others[1], self.own, 0, 0x99]);
        if self.rng.chance(10) {
            let kind = self.pick(&[wire::CHANGE, wire::REFUSAL, wire::STATE, wire::STATE_ANSWER]);
            let mut bytes = match kind {
                wire::CHANGE => self.change().encode(kind),
                _ => vec![kind],
            };
            if kind != wire::CHANGE {
                let length = if kind == wire::REFUSAL { 10 } else { 32 };
                bytes.extend(std::iter::repeat_with(|| self.rng.next_u64() as u8).take(length));
            }
            return self.deliver(from, bytes.into());
        }
        if self.rng.chance(5) {
            let bytes = self.announcement_or_report();
            return self.deliver(from, bytes.into());
        }
        let kind = self.pick(&TYPES);
        let mut message = Message {
            from,
            to: self.own,
            ..Message::default()
        };
        message.set_msg_type(kind);
        let log = self.member.replica.raft.log();
        // Mostly build the message as a leader with the same log would, so that it passes the early
        // checks.
        let last = log.last();
        let is_careful = self.rng.chance(70);
        let index = if is_careful {
            last - self.rng.below(3).min(last)
        } else {
            self.number()
        };
        let log = self.member.replica.raft.whole_log();
        message.index = index;
        message.log_term = log.term(index).unwrap_or(0);
        let term = self.member.replica.status().term;
        let is_request = matches!(kind, MessageType::MsgPropose | MessageType::MsgReadIndex);
        message.term = match self.rng.below(8) {
            0 => self.number(),
            1 => term + 1,
            _ if is_request => 0,
            _ => term,
        };
        message.reject = self.rng.chance(30);
        let fields = [
            &mut message.commit,
            &mut message.commit_term,
            &mut message.reject_hint,
        ];
        for field in fields {
            *field = if self.rng.chance(60) {
                last
            } else {
                self.number()
            };
        }
        if self.rng.chance(10) {
            message.request_snapshot = self.number();
        }
        if self.rng.chance(10) {
            message.priority = self.pick(&[-1, i64::MIN, i64::MAX]);
        }
        message.context = self
            .pick(&[&b""[..], b"", b"CampaignTransfer", &[7; 24]])
            .into();
        if kind == MessageType::MsgReadIndex || kind == MessageType::MsgReadIndexResp {
            let entries = vec![Entry {
                data: vec![7; 24].into(),
                ..Entry::default()
            }];
            message.set_entries(entries.into());
        } else if kind == MessageType::MsgPropose || kind == MessageType::MsgAppend {
            let count = self.rng.below(4);
            let entries: Vec<_> = (1..=count)
                .map(|more| {
                    if self.rng.chance(95) {
                        self.entry(index.wrapping_add(more), message.term)
                    } else {
                        let index = self.number();
                        let term = self.number();
                        self.entry(index, term)
                    }
                })
                .collect();
            message.set_entries(entries.into());
        }
        self.deliver(from, wire::encode(&message));
    }

    /// Triggers an ordinary event at the member.
    fn life_goes_on(&mut self) {
        match self.rng.below(20) {
            0 => self.member.crash(self.rng.next_u64()),
            1..=5 => self.member.step(TurnInput::Tick),
            6..=8 => self.member.complete_write(),
            9..=11 => self.member.apply(),
            12 => self.member.step(TurnInput::Read(Responder::new(|_| {}))),
            13 => self.propose(),
            14 => self.member.settle(),
            15..=17 => drop(self.member.poll()),
            18 => self.member.step(TurnInput::Down(self.others[0])),
            _ => {}
        }
    }

    fn propose(&mut self) {
        let mut commands = Vec::new();
        push_command(&mut commands, 1, b"x");
        self.member.step(TurnInput::Propose(
            None,
            Proposal {
                commands: commands.into(),
                count: 1,
                reply_bytes: 0,
                responder: Responder::new(|_| {}),
            },
        ));
    }

    /// Fails unless the member follows a leader that has the same log, and then leads itself.
    fn check_that_it_works(&mut self) {
        self.member.settle();
        self.member.crash(7);
        let leader = self.others[0];
        let term = self.member.replica.status().term + 1;
        self.send(MessageType::MsgHeartbeat, leader, |beat| beat.term = term);
        self.member.settle();
        let last = self.member.replica.status().last_index;
        let log_term = self.member.replica.raft.log().term_at(last).unwrap();
        let mut entry = self.entry(last + 1, term);
        entry.set_entry_type(EntryType::EntryNormal);
        entry.data = self.put();
        self.send(MessageType::MsgAppend, leader, |append| {
            append.term = term;
            append.index = last;
            append.log_term = log_term;
            append.commit = last + 1;
            append.set_entries(vec![entry].into());
        });
        self.member.settle();
        let status = self.member.replica.status();
        assert_eq!((status.leader, status.term), (leader, term));
        assert_eq!(status.applied_index, last + 1, "{status:?}");
        if !self.member.replica.raft.is_voter() {
            return;
        }
        self.elect();
        self.propose();
        let last = self.member.replica.status().last_index + 1;
        for _ in 0..100 {
            let output = self.member.poll();
            self.answer(&output);
            self.member.complete_write();
            self.member.apply();
        }
        let status = self.member.replica.status();
        assert!(status.applied_index >= last, "{status:?}");
    }
}

#[test]
fn random_invalid_peer_messages_neither_crash_nor_block_a_replica() {
    let seeds = std::env::var("VARVE_HOSTILE_SEEDS").ok();
    let seeds = seeds.and_then(|seeds| seeds.parse().ok()).unwrap_or(100);
    for seed in 0..seeds {
        let outcome = catch_unwind(AssertUnwindSafe(|| {
            let mut scene = Scene::new(seed, seed % 4 == 3);
            if seed % 4 == 1 {
                scene.elect();
            }
            for _ in 0..300 {
                scene.nonsense();
                scene.life_goes_on();
            }
            scene.check_that_it_works();
        }));
        if let Err(panic) = outcome {
            eprintln!("seed {seed}");
            resume_unwind(panic);
        }
    }
}

/// Sends invalid responses to the leader's first append, a case that random messages seldom reach.
#[test]
fn a_leader_keeps_replicating_after_append_responses_with_impossible_indexes() {
    let mut scene = Scene::new(0, false);
    scene.elect();
    let follower = scene.others[0];
    for (hint, snapshot) in [(u64::MAX, 0), (1, u64::MAX)] {
        scene.send(MessageType::MsgAppendResponse, follower, |answer| {
            answer.index = 1;
            answer.reject = true;
            answer.reject_hint = hint;
            answer.request_snapshot = snapshot;
        });
    }
    scene.propose();
    let is_proposal = |bytes: &Bytes| {
        let has_data = |it: Message| it.entries.iter().any(|entry| !entry.data.is_empty());
        wire::decode(bytes).is_ok_and(has_data)
    };
    let mut is_sent = false;
    for _ in 0..10 {
        let output = scene.member.poll();
        let mut sent = output.messages.iter();
        is_sent |= sent.any(|(to, sent)| *to == follower && sent.iter().any(is_proposal));
        scene.answer(&output);
        scene.member.complete_write();
    }
    assert!(is_sent, "the follower gets no more entries");
}

#[test]
fn a_joining_member_at_term_0_keeps_working_after_a_pre_vote_request_with_a_negative_priority() {
    let mut scene = Scene::new(0, true);
    scene.send(MessageType::MsgRequestPreVote, scene.others[0], |request| {
        request.term = 1;
        request.priority = -1;
    });
    scene.check_that_it_works();
}
