//! When a follower keeps committed entries from its applier.

use raft::eraftpb::{Entry, MessageType};
use varve_types::{Command, LeaseGrantRequest, PutRequest};

use super::durability::{append, deliver, member_of_three, message};
use super::member::Member;
use crate::consensus::io::TurnInput;
use crate::log::entry;
use crate::responder::{Proposal, Responder};
use crate::tuning::{
    DEFERRAL_TICKS, MAX_DEFERRED_BYTES, MAX_DEFERRED_COMMANDS, OBSERVED_HEARTBEATS,
};
use crate::wire;

/// A follower that has just applied an entry.
struct Follower {
    member: Member,
    id: u64,
    leader: u64,
}

fn proposal_of(command: &Command<'_>) -> Proposal {
    Proposal::of(command, Responder::new(drop))
}

fn put(value: &[u8]) -> Command<'_> {
    Command::Put(PutRequest::new(b"k", value))
}

impl Follower {
    fn start() -> Self {
        let (mut member, id, [leader, _]) = member_of_three();
        let mut first = append(leader, id, 2);
        first.commit = 2;
        deliver(&mut member, &first);
        member.settle();
        Self { member, id, leader }
    }

    fn commit_entry(&mut self, entry: Entry) {
        let last = self.member.replica.raft.last_index();
        let mut append = message(MessageType::MsgAppend, self.leader, self.id, 2);
        append.index = last;
        append.log_term = 2;
        append.commit = last + 1;
        append.entries.push(Entry {
            index: last + 1,
            term: 2,
            ..entry
        });
        deliver(&mut self.member, &append);
        self.member.complete_write();
        self.member.poll();
    }

    /// Commits a write of one of the leader's clients.
    fn commit(&mut self, command: &Command<'_>) {
        let commands = proposal_of(command).commands;
        let proposals = [(&commands[..], 1)].into_iter();
        self.commit_entry(Entry {
            data: entry::encode(self.leader, 1, proposals, 0),
            ..Entry::default()
        });
    }

    fn step(&mut self, input: TurnInput) {
        self.member.step(input);
        self.member.poll();
    }

    /// Applies the entries that the applier has received, and returns their number.
    fn apply(&mut self) -> usize {
        let count = self.member.jobs().len();
        self.member.apply();
        count
    }
}

#[test]
fn writes_of_other_members_are_applied_together_after_a_few_ticks() {
    let mut follower = Follower::start();
    for tick in 0..DEFERRAL_TICKS {
        follower.commit(&put(b"v"));
        assert_eq!(follower.apply(), 0);
        assert!(tick + follower.member.replica.deferrable_ticks() < DEFERRAL_TICKS);
        follower.step(TurnInput::Tick);
    }
    assert_eq!(follower.apply() as u64, DEFERRAL_TICKS);
}

#[test]
fn the_first_write_after_a_pause_is_applied_at_once() {
    let mut follower = Follower::start();
    (0..DEFERRAL_TICKS).for_each(|_| follower.step(TurnInput::Tick));
    follower.commit(&put(b"v"));
    assert_eq!(follower.apply(), 1);
}

#[test]
fn many_or_long_writes_and_other_commands_end_a_deferral() {
    let mut follower = Follower::start();
    (0..MAX_DEFERRED_COMMANDS).for_each(|_| follower.commit(&put(b"v")));
    assert_eq!(follower.apply(), 0);
    follower.commit(&put(b"v"));
    assert_eq!(follower.apply(), MAX_DEFERRED_COMMANDS + 1);

    let long = vec![0; MAX_DEFERRED_BYTES];
    let grant = Command::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 5 });
    for command in [put(&long), grant] {
        follower.commit(&put(b"v"));
        follower.commit(&command);
        assert_eq!(follower.apply(), 2);
    }
}

#[test]
fn a_members_own_write_is_never_deferred() {
    let mut follower = Follower::start();
    follower.commit(&put(b"v"));
    let own = proposal_of(&put(b"own"));
    follower.member.step(TurnInput::Propose(Some(1), own));
    let sent = follower.member.poll().messages;
    let mut forwarded = wire::decode(&sent[0].1[0]).unwrap();
    follower.commit_entry(forwarded.entries.remove(0));
    assert_eq!(follower.apply(), 2);
}

#[test]
fn a_member_with_a_watch_defers_nothing() {
    let mut follower = Follower::start();
    follower.member.replica.deferral.is_watched = true;
    follower.commit(&put(b"v"));
    assert_eq!(follower.apply(), 1);
}

#[test]
fn a_read_ends_a_deferral_and_prevents_further_ones_for_a_while() {
    for read in [TurnInput::LocalRead, TurnInput::Read(Responder::new(drop))] {
        let mut follower = Follower::start();
        follower.commit(&put(b"v"));
        let is_local = matches!(read, TurnInput::LocalRead);
        follower.step(read);
        assert_eq!(follower.apply(), 1);
        let heartbeat_ticks = follower.member.replica.raft.settings.heartbeat_ticks;
        for _ in 0..OBSERVED_HEARTBEATS * heartbeat_ticks {
            follower.commit(&put(b"v"));
            assert_eq!(follower.apply(), 1);
            follower.step(TurnInput::Tick);
        }
        // The linearizable read has got no answer from the leader, so it is still waiting.
        follower.commit(&put(b"v"));
        assert_eq!(follower.apply(), usize::from(!is_local));
    }
}
