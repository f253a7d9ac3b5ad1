//! How a member learns of its removal, and of that of the others.

use std::sync::{Arc, mpsc};

use raft::eraftpb::{Entry, EntryType, Message, MessageType};

use super::durability::{deliver, message};
use super::member::Member;
use super::stalls::{Follower, Leader};
use crate::consensus::io::TurnInput;
use crate::membership::change::{Change, Tagged};
use crate::membership::initial_cluster::InitialCluster;
use crate::wire;

/// Returns one member of a cluster, its id, and the ids of the others, which the test plays.
fn member_of(list: &str) -> (Member, u64, Vec<u64>) {
    let initial = InitialCluster::parse(list).unwrap();
    let membership = initial.membership("sim").unwrap();
    let mut members = membership.members();
    let own = members.next().unwrap();
    let others = members.map(|other| other.id).collect();
    (Member::new(&initial, own, 1000, 1, None), own.id, others)
}

/// Appends a removal entry to the member's log, without telling the member that it is committed.
fn append_removal(member: &mut Member, leader: u64, own: u64, removed: u64) {
    let tagged = Tagged {
        origin: leader,
        number: 1,
        change: Change::Remove(removed),
    };
    let mut entry = Entry {
        index: 2,
        term: 2,
        data: tagged.encode_conf_change().into(),
        ..Entry::default()
    };
    entry.set_entry_type(EntryType::EntryConfChange);
    let mut append = Message {
        from: leader,
        to: own,
        term: 2,
        log_term: 1,
        index: 1,
        commit: 1,
        ..Message::default()
    };
    append.set_msg_type(MessageType::MsgAppend);
    append.set_entries(vec![entry].into());
    deliver(member, &append);
    while member.replica.writes.out() > 0 {
        member.complete_write();
    }
}

#[test]
fn a_member_considers_itself_removed_only_once_a_quorum_of_members_reports_its_removal() {
    let (mut member, _, others) = member_of("a=http://a:1,b=http://b:1,c=http://c:1");
    for _ in 0..2 {
        member.step(TurnInput::Removed { by: others[0] });
        let status = member.replica.status();
        assert_eq!(
            (status.is_removed, status.doubted_remover),
            (false, others[0])
        );
        assert!(status.refuses_requests);
    }
    member.step(TurnInput::Removed { by: others[1] });
    let status = member.replica.status();
    assert_eq!((status.is_removed, status.doubted_remover), (true, 0));
}

#[test]
fn a_member_neither_leads_nor_accepts_entries_once_a_single_peer_claims_its_removal() {
    let mut leader = Leader::new();
    let by = leader.followers[0];
    leader.member.step(TurnInput::Removed { by });
    leader.wait(100);
    assert!(!leader.member.replica.status().is_leader);

    let mut follower = Follower::new();
    assert!(follower.offer(1));
    let by = follower.other;
    follower.member.step(TurnInput::Removed { by });
    assert!(!follower.offer(1));
}

/// In a two-member cluster, the peer that reports a removal may have been restarted with
/// `--force-new-cluster`. But a removal that both members have agreed on is in both logs.
#[test]
fn in_a_two_member_cluster_a_reported_removal_counts_only_if_it_is_in_the_local_log() {
    let (mut member, _, others) = member_of("a=http://a:1,b=http://b:1");
    member.step(TurnInput::Removed { by: others[0] });
    assert!(!member.replica.status().is_removed);

    let (mut member, own, others) = member_of("a=http://a:1,b=http://b:1");
    append_removal(&mut member, others[0], own, own);
    assert!(!member.replica.status().is_removed);
    member.step(TurnInput::Removed { by: others[0] });
    assert!(member.replica.status().is_removed);
}

/// The remaining member needs the removed leader's vote until it learns that the removal is
/// committed.
#[test]
fn a_leader_applies_its_own_removal_only_after_a_peer_knows_that_it_is_committed() {
    let (mut member, own, others) = member_of("a=http://a:1,b=http://b:1");
    append_removal(&mut member, others[0], own, own);
    let hear = |member: &mut Member, message: Message| {
        deliver(member, &message);
        member.settle();
    };
    let from_other = |kind, term| message(kind, others[0], own, term);
    hear(&mut member, from_other(MessageType::MsgTimeoutNow, 2));
    let vote = from_other(MessageType::MsgRequestVoteResponse, 3);
    hear(&mut member, vote);
    let mut appended = from_other(MessageType::MsgAppendResponse, 3);
    appended.index = 3;
    hear(&mut member, appended);
    for _life in 0..2 {
        let status = member.replica.status();
        assert_eq!((status.commit_index, status.is_removed), (3, false));
        member.crash(0);
        member.settle();
    }
    // The member cannot campaign, so it asks the others whether it was removed.
    let asks = (0..20).any(|_| {
        member.step(TurnInput::Tick);
        let sent = member.poll().messages;
        sent.iter().any(|(_, all)| all[0][..] == [wire::PROBE])
    });
    assert!(asks);
    member.step(TurnInput::Removed { by: others[0] });
    member.settle();
    let status = member.replica.status();
    assert_eq!((status.applied_index, status.is_removed), (3, true));
}

/// An operator first tried to remove the lost member of a two-member cluster. That removal needed
/// the lost member's vote.
#[test]
fn force_new_cluster_commits_a_pending_removal_of_the_lost_member_of_a_two_member_cluster() {
    let (mut member, own, others) = member_of("a=http://a:1,b=http://b:1");
    append_removal(&mut member, others[0], own, others[0]);
    assert_eq!(member.replica.status().commit_index, 1);
    let (asked, checks) = mpsc::channel();
    member.config.force_new_cluster = Some(Arc::new(move |_, others| {
        asked.send(others).map_err(|error| error.to_string())
    }));
    member.crash(0);
    let ids: Vec<u64> = checks.recv().unwrap().iter().map(|one| one.id).collect();
    assert_eq!(ids, others);
    assert_eq!(member.replica.status().commit_index, 2);
}
