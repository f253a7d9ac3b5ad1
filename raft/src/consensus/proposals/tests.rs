//! Tests of the numbering, timeouts and resending of proposals.

use std::sync::{Arc, Mutex};

use varve_engine::mvcc::{CommandResponse, Reply};
use varve_types::{opcode, push_command};

use super::*;

struct Test {
    proposals: Proposals,
    refused: Arc<Mutex<Vec<(u32, ApiError)>>>,
    next: u32,
}

impl Test {
    fn new() -> Self {
        Self {
            proposals: Proposals::new(9, 1000, 10, 2),
            refused: Arc::default(),
            next: 0,
        }
    }

    fn push(&mut self, bytes: usize, now: u64) {
        self.push_asking(bytes, now, 0);
    }

    fn push_asking(&mut self, bytes: usize, now: u64, reply_bytes: usize) {
        let refused = self.refused.clone();
        let number = self.next;
        let responder = Responder::new(move |outcome| {
            if let Err(error) = outcome {
                refused.lock().unwrap().push((number, error));
            }
        });
        self.next += 1;
        let commands = Bytes::from(vec![0; bytes]);
        self.proposals.push(
            Proposal {
                commands,
                count: 1,
                reply_bytes,
                responder,
            },
            now,
        );
    }

    fn refused(&self) -> Vec<(u32, ApiError)> {
        std::mem::take(&mut self.refused.lock().unwrap())
    }

    /// Commits an entry and answers its proposals. Returns for each proposal whether it had a
    /// responder.
    fn commit(&mut self, header: EntryHeader) -> Vec<bool> {
        let committed = self.proposals.committed(header).into_iter();
        let answer = |responder: Responder<Replies>| {
            let term = 1;
            let replies = Vec::new();
            responder.respond(Ok(Replies {
                term,
                replies,
                stages: None,
            }));
        };
        committed
            .map(|responder| responder.map(answer).is_some())
            .collect()
    }

    fn header(&self, entry: &[u8]) -> EntryHeader {
        entry::decode(entry).unwrap().0
    }
}

#[test]
fn many_proposals_share_an_entry() {
    let mut test = Test::new();
    for _ in 0..100 {
        test.push(50, 0);
    }
    for number in [1000, 1050] {
        let entry = test.proposals.next_entry().unwrap();
        let header = test.header(&entry);
        assert_eq!(
            (header.proposer, header.number, header.count),
            (9, number, 50)
        );
        assert_eq!(entry.len(), entry::HEADER_BYTES + 50 * 58);
    }
    assert!(test.proposals.next_entry().is_none());
    for number in [1000, 1050] {
        let proposer = 9;
        let count = 50;
        let header = EntryHeader {
            time: None,
            proposer,
            number,
            count,
        };
        assert_eq!(test.commit(header), [true; 50]);
    }
    assert_eq!(test.proposals.pending(), (0, 0));
    for _ in 0..MIN_ENTRY_PROPOSALS {
        test.push(50, 0);
    }
    let entry = test.proposals.next_entry().unwrap();
    assert_eq!(
        test.header(&entry).count as usize,
        MIN_ENTRY_PROPOSALS,
        "few go together"
    );
}

#[test]
fn proposals_share_an_entry_only_up_to_1_mib() {
    let mut test = Test::new();
    for bytes in [600 << 10, 600 << 10, 3 << 20, 10] {
        test.push(bytes, 0);
    }
    let mut numbers = Vec::new();
    while let Some(entry) = test.proposals.next_entry() {
        let header = test.header(&entry);
        numbers.push((header.number, header.count));
    }
    assert_eq!(numbers, [(1000, 1), (1001, 1), (1002, 1), (1003, 1)]);
    test.push(MAX_PROPOSAL_BYTES + 1, 0);
    assert_eq!(test.refused(), [(4, ApiError::RequestTooLarge)]);
}

#[test]
fn proposals_share_an_entry_only_up_to_the_limit_on_reply_bytes() {
    let mut test = Test::new();
    let half = ENTRY_REPLY_BYTES / 2;
    for reply_bytes in [half, half, 1, half, 0, ENTRY_REPLY_BYTES, 0, 1] {
        test.push_asking(10, 0, reply_bytes);
    }
    let mut counts = Vec::new();
    while let Some(entry) = test.proposals.next_entry() {
        counts.push(test.header(&entry).count);
    }
    assert_eq!(counts, [2, 3, 2, 1]);
}

#[test]
fn a_timed_out_proposal_gets_no_second_answer_and_does_not_shift_later_sequence_numbers() {
    let mut test = Test::new();
    test.push(10, 0); // sent, answered
    let first = test.proposals.next_entry().unwrap();
    test.push(10, 1); // sent, times out, then is committed
    let second = test.proposals.next_entry().unwrap();
    test.push(10, 2); // times out in the queue: never sent
    test.push(10, 5);
    let header = test.header(&first);
    assert_eq!(test.commit(header), [true]);
    test.proposals.expire(12);
    assert_eq!(
        test.refused(),
        [(1, ApiError::Timeout), (2, ApiError::Timeout)]
    );
    let header = test.header(&second);
    assert!(test.commit(header).iter().all(|is_some| !is_some));
    let last = test.proposals.next_entry().unwrap();
    let header = test.header(&last);
    assert_eq!((header.number, header.count), (1003, 1));
    test.proposals.leader_lost(1);
    test.proposals.expire(15);
    assert_eq!(test.refused(), [(3, ApiError::TimeoutLeaderFailure)]);
    assert_eq!(test.proposals.pending(), (0, 0));
    assert_eq!(test.proposals.failed, 3);
}

#[test]
fn uncommitted_proposals_sent_to_a_failed_leader_fail_soon_after_the_next_leader_commits() {
    let mut test = Test::new();
    for _ in 0..2 {
        test.push(10, 0); // one to be committed, one to be lost
        test.proposals.next_entry().unwrap();
    }
    test.push(10, 0); // raft-rs refuses this one, because there is no leader
    let back = test.proposals.next_entry().unwrap();
    test.proposals.put_back(back);
    test.push(10, 0); // still queued
    test.proposals.leader_lost(7);
    test.proposals.settled(7, 0);
    test.proposals.expire(5);
    assert_eq!(test.refused(), []);
    let committed = EntryHeader {
        time: None,
        proposer: test.proposals.member_id,
        number: 1000,
        count: 1,
    };
    assert_eq!(test.commit(committed), [true]);
    test.proposals.settled(8, 0);
    test.proposals.expire(1);
    assert_eq!(test.refused(), [], "it may have been held somewhere");
    test.proposals.expire(2);
    assert_eq!(test.refused(), [(1, ApiError::TimeoutLeaderFailure)]);
    test.proposals.settled(9, 2);
    test.proposals.expire(5);
    assert_eq!(test.refused(), []);
    assert_eq!(test.proposals.pending().0, 2);
    let numbers: Vec<_> = (0..2)
        .map(|_| {
            let entry = test.proposals.next_entry().unwrap();
            test.header(&entry).number
        })
        .collect();
    assert_eq!(numbers, [1002, 1003]);
}

#[test]
fn sent_proposals_fail_before_their_timeout_when_a_snapshot_replaces_the_log() {
    let mut test = Test::new();
    test.push(10, 0);
    test.proposals.next_entry().unwrap();
    test.push(10, 0); // still queued
    test.proposals.log_replaced(1);
    test.proposals.expire(3);
    assert_eq!(test.refused(), [(0, ApiError::TimeoutConnectionLost)]);
}

#[test]
fn an_entry_that_raft_refused_is_retried_before_newer_proposals() {
    let mut test = Test::new();
    test.push(10, 0);
    let entry = test.proposals.next_entry().unwrap();
    test.proposals.put_back(entry.clone());
    test.push(10, 0);
    assert_eq!(test.proposals.next_entry().unwrap(), entry);
    let next = test.proposals.next_entry().unwrap();
    assert_eq!(test.header(&next).number, 1001);
}

#[test]
fn the_other_proposals_of_an_entry_are_answered_after_its_first_one_timed_out() {
    let mut test = Test::new();
    test.push(10, 0);
    test.push(10, 50);
    let entry = test.proposals.next_entry().unwrap();
    let header = test.header(&entry);
    assert_eq!((header.number, header.count), (1000, 2));
    for tick in 1.. {
        test.proposals.expire(tick);
        if !test.refused().is_empty() {
            break;
        }
    }
    assert_eq!(test.commit(header), [false, true]);
}

#[test]
fn committed_entries_of_other_members_or_from_before_a_restart_answer_no_pending_proposal() {
    let mut test = Test::new();
    test.push(10, 0);
    for (proposer, number) in [(8, 1000), (9, 999), (9, 1001), (9, 5)] {
        let header = EntryHeader {
            time: None,
            proposer,
            number,
            count: 1,
        };
        assert!(test.commit(header).is_empty());
    }
    test.proposals.refuse_all(ApiError::Stopped);
    assert_eq!(test.refused(), [(0, ApiError::Stopped)]);
}

impl Test {
    /// Sends a proposal in an entry of its own that is bound to `term`.
    fn send_bound(&mut self, term: u64) -> Bytes {
        self.push(10, 0);
        let entry = self.proposals.next_entry().unwrap();
        self.proposals
            .bind(self.header(&entry), term, entry.clone());
        entry
    }
}

#[test]
fn entries_lost_with_a_leader_are_resent_in_order_once_a_later_term_has_committed() {
    let mut test = Test::new();
    let [committed, first, second] = [(); 3].map(|()| test.send_bound(7));
    test.push(10, 0);
    test.proposals.leader_lost(7);
    assert_eq!(test.commit(test.header(&committed)), [true]);
    test.proposals.settled(7, 0);
    assert!(!test.proposals.awaits_fate(7) && test.proposals.awaits_fate(8));
    test.proposals.settled(8, 0);
    assert!(!test.proposals.awaits_fate(8));
    assert_eq!(test.proposals.next_entry().unwrap(), first);
    test.proposals.bind(test.header(&first), 8, first.clone());
    test.proposals.expire(5);
    assert_eq!(test.refused(), []);
    assert_eq!(test.proposals.next_entry().unwrap(), second);
    let queued = test.proposals.next_entry().unwrap();
    assert_eq!(test.header(&queued).number, 1003);
    assert_eq!(test.commit(test.header(&first)), [true]);
    assert_eq!(test.proposals.repeated, 2);
}

#[test]
fn an_uncommitted_entry_is_not_resent_after_a_snapshot_is_installed_or_its_proposal_times_out() {
    let mut test = Test::new();
    test.send_bound(7);
    test.proposals.log_replaced(0);
    test.proposals.settled(8, 0);
    assert_eq!(test.proposals.next_entry(), None);
    test.proposals.expire(2);
    assert_eq!(test.refused(), [(0, ApiError::TimeoutConnectionLost)]);

    test.send_bound(8);
    test.proposals.expire(10);
    assert_eq!(test.refused(), [(1, ApiError::Timeout)]);
    assert!(!test.proposals.awaits_fate(9));
    test.proposals.settled(9, 10);
    assert_eq!(test.proposals.next_entry(), None);
}

#[test]
fn a_lost_entry_fails_and_is_never_resent_once_a_later_entry_is_committed() {
    let mut test = Test::new();
    let [_, committed, last] = [(); 3].map(|()| test.send_bound(7));
    assert_eq!(test.commit(test.header(&committed)), [true]);
    assert_eq!(test.refused(), [(0, ApiError::TimeoutConnectionLost)]);
    test.proposals.settled(8, 0);
    assert_eq!(test.proposals.next_entry(), Some(last));
    assert_eq!(test.proposals.next_entry(), None);
}

#[test]
fn possibly_lost_proposals_leave_the_admission_window_but_still_count_as_pending_bytes() {
    let mut test = Test::new();
    let doubted = test.send_bound(7);
    let (_, bytes) = test.proposals.pending();
    test.push(10, 0);
    test.proposals.doubt_sent();
    test.proposals.doubt_sent();
    assert_eq!(test.proposals.window_bytes(), bytes);
    assert_eq!(test.proposals.pending(), (2, 2 * bytes));
    test.commit(test.header(&doubted));
    assert_eq!(test.proposals.window_bytes(), bytes);
}

#[test]
fn commands_whose_clients_gave_up_time_out_and_only_the_others_are_resent() {
    let mut test = Test::new();
    let mut commands = Vec::new();
    for opcode in [opcode::CALLER, opcode::PUT, opcode::DELETE_RANGE] {
        push_command(&mut commands, opcode, b"body");
    }
    let abandoned = Arc::new(Mutex::new(Vec::new()));
    let (results, answer) = std::sync::mpsc::channel();
    let left = abandoned.clone();
    let responder = Responder::new(move |all| results.send(all).unwrap());
    let proposal = Proposal {
        commands: commands.into(),
        count: 3,
        reply_bytes: 0,
        responder: responder.with_abandoned(move || left.lock().unwrap().clone()),
    };
    test.proposals.push(proposal, 0);
    let opcodes = |entry: &[u8]| Vec::from_iter(entry::commands_in(entry).map(|(it, _)| it));
    let first = test.proposals.next_entry().unwrap();
    assert_eq!(opcodes(&first), [opcode::PUT, opcode::DELETE_RANGE]);
    test.proposals.bind(test.header(&first), 7, first);

    abandoned.lock().unwrap().push(0);
    test.proposals.settled(8, 0);
    let again = test.proposals.next_entry().unwrap();
    assert_eq!(opcodes(&again), [opcode::TXN, opcode::DELETE_RANGE]);
    let header = entry::validate(&again).unwrap();
    let reply = Reply {
        revision: 1,
        result: Ok(CommandResponse::Compaction),
    };
    let responder = test.proposals.committed(header).remove(0).unwrap();
    responder.respond(Ok(Replies {
        term: 8,
        replies: vec![reply.clone(); 2],
        stages: None,
    }));
    let replies = answer.recv().unwrap().unwrap().replies;
    assert_eq!(replies[0].result, Err(ApiError::Timeout));
    assert_eq!(replies[1], reply);
}
