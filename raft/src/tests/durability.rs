//! Which messages wait until the log is durable, and what a member does when its disk hangs.

use std::sync::mpsc::{Sender, channel};

use bytes::Bytes;
use raft::eraftpb::{ConfChangeType, Entry, Message, MessageType};
use varve_types::ApiError;

use super::member::Member;
use crate::consensus::io::{ApplyJob, TurnInput, TurnOutput};
use crate::consensus::ready::mend_appends;
use crate::consensus::reconfiguration::{AppliedChange, judge};
use crate::log::entry::{self, push_command};
use crate::membership;
use crate::membership::change::{Change, Tagged};
use crate::membership::initial_cluster::InitialCluster;
use crate::responder::{Proposal, Responder};
use crate::wire;

/// Returns one member of three, its id, and the ids of the others. The test acts as the other two.
pub(super) fn member_of_three() -> (Member, u64, [u64; 2]) {
    let list = "a=http://10.0.0.1:1,b=http://10.0.0.2:1,c=http://10.0.0.3:1";
    let initial = InitialCluster::parse(list).unwrap();
    let membership = initial.membership("sim").unwrap();
    let mut members = membership.members();
    let own = members.next().unwrap();
    let others = [members.next().unwrap().id, members.next().unwrap().id];
    (Member::new(&initial, own, 1000, 1, None), own.id, others)
}

/// Returns the types of the messages of raft-rs in `output`, without reports and announcements.
pub(super) fn types(output: &TurnOutput) -> Vec<MessageType> {
    let messages = output.messages.iter().flat_map(|(_, messages)| messages);
    messages
        .filter(|bytes| bytes[0] == wire::VERSION)
        .map(|bytes| wire::decode(bytes).unwrap().get_msg_type())
        .collect()
}

pub(super) fn message(kind: MessageType, from: u64, to: u64, term: u64) -> Message {
    let mut message = Message {
        from,
        to,
        term,
        ..Message::default()
    };
    message.set_msg_type(kind);
    message
}

pub(super) fn deliver(member: &mut Member, message: &Message) -> TurnOutput {
    member.step(TurnInput::Peer {
        from: message.from,
        bytes: wire::encode(message),
    });
    member.poll()
}

pub(super) fn append(from: u64, to: u64, term: u64) -> Message {
    let mut append = message(MessageType::MsgAppend, from, to, term);
    append.index = 1;
    append.log_term = 1;
    append.commit = 1;
    let entry = Entry {
        index: 2,
        term,
        ..Entry::default()
    };
    append.set_entries(vec![entry].into());
    append
}

/// Makes the member a candidate in term 2.
fn candidate(member: &mut Member, own: u64, others: [u64; 2]) -> TurnOutput {
    let mut output = TurnOutput::default();
    while !types(&output).contains(&MessageType::MsgRequestPreVote) {
        member.step(TurnInput::Tick);
        output = member.poll();
    }
    deliver(
        member,
        &message(MessageType::MsgRequestPreVoteResponse, others[0], own, 2),
    )
}

pub(super) fn leader(member: &mut Member, own: u64, others: [u64; 2]) -> TurnOutput {
    candidate(member, own, others);
    member.complete_write();
    member.poll();
    let vote = message(MessageType::MsgRequestVoteResponse, others[0], own, 2);
    let output = deliver(member, &vote);
    assert!(member.replica.status().is_leader);
    output
}

#[test]
fn a_candidate_requests_votes_after_its_own_vote_is_durable() {
    let (mut member, own, others) = member_of_three();
    let output = candidate(&mut member, own, others);
    assert_eq!(types(&output), []);
    member.complete_write();
    assert_eq!(types(&member.poll()), [MessageType::MsgRequestVote; 2]);
}

#[test]
fn a_vote_is_sent_after_it_is_durable_and_survives_a_crash() {
    let (mut member, own, others) = member_of_three();
    let mut request = message(MessageType::MsgRequestVote, others[0], own, 5);
    request.index = 1;
    request.log_term = 1;
    assert_eq!(types(&deliver(&mut member, &request)), []);
    // Until this log write completes, a crash would lose the vote, so no message may carry it.
    member.complete_write();
    assert_eq!(types(&member.poll()), [MessageType::MsgRequestVoteResponse]);
    member.crash(0);
    let mut rival = message(MessageType::MsgRequestVote, others[1], own, 5);
    rival.index = 1;
    rival.log_term = 1;
    let output = deliver(&mut member, &rival);
    let bytes = &output.messages[0].1[0];
    assert!(wire::decode(bytes).unwrap().reject, "one vote in term 5");
}

#[test]
fn entries_are_acknowledged_after_they_are_durable_but_heartbeats_do_not_wait() {
    let (mut member, own, others) = member_of_three();
    deliver(
        &mut member,
        &message(MessageType::MsgHeartbeat, others[0], own, 2),
    );
    member.complete_write(); // term 2
    member.poll();
    assert_eq!(types(&deliver(&mut member, &append(others[0], own, 2))), []);
    let heartbeat = message(MessageType::MsgHeartbeat, others[0], own, 2);
    assert_eq!(
        types(&deliver(&mut member, &heartbeat)),
        [MessageType::MsgHeartbeatResponse]
    );
    member.complete_write();
    assert_eq!(types(&member.poll()), [MessageType::MsgAppendResponse]);
}

/// While a follower is still writing an entry to its log, a new leader can overwrite that entry,
/// and the leader after it can append the original again.
#[test]
fn an_entry_that_is_overwritten_and_appended_again_is_applied_only_after_its_last_sync() {
    let (mut member, own, others) = member_of_three();
    deliver(&mut member, &append(others[0], own, 2));
    deliver(&mut member, &append(others[1], own, 3));
    let mut restored = append(others[0], own, 4);
    restored.mut_entries()[0].term = 2;
    restored.commit = 2;
    deliver(&mut member, &restored);
    let applies = |member: &Member| {
        let mut jobs = member.jobs().iter();
        jobs.any(|job| matches!(job, ApplyJob::Entry(entry) if entry.index == 2))
    };
    for _ in 0..2 {
        member.complete_write();
        member.poll();
        assert!(
            !applies(&member),
            "a crash would bring the replaced entry back"
        );
    }
    member.complete_write();
    member.poll();
    assert!(applies(&member));
}

#[test]
fn a_follower_answers_a_heartbeat_of_a_new_term_only_after_that_term_is_durable() {
    let (mut member, own, others) = member_of_three();
    let heartbeat = message(MessageType::MsgHeartbeat, others[0], own, 2);
    assert_eq!(types(&deliver(&mut member, &heartbeat)), []);
    member.complete_write();
    assert_eq!(types(&member.poll()), [MessageType::MsgHeartbeatResponse]);
}

#[test]
fn a_leader_sends_entries_before_its_own_log_sync_completes_but_applies_them_only_afterwards() {
    let (mut member, own, others) = member_of_three();
    let output = leader(&mut member, own, others);
    assert_eq!(
        types(&output),
        [MessageType::MsgAppend; 2],
        "before the own write completed"
    );
    // Both followers have all entries. They are committed, but not durable here.
    for other in others {
        let mut ack = message(MessageType::MsgAppendResponse, other, own, 2);
        ack.index = member.replica.status().last_index;
        deliver(&mut member, &ack);
    }
    let status = member.replica.status();
    assert_eq!(status.commit_index, status.last_index);
    assert!(
        member.jobs().is_empty(),
        "applied before it is durable in the own log"
    );
    member.complete_write();
    member.poll();
    member.complete_write();
    member.poll();
    let handed: Vec<u64> = member
        .jobs()
        .iter()
        .filter_map(|job| match job {
            ApplyJob::Entry(entry) => Some(entry.index),
            _ => None,
        })
        .collect();
    assert_eq!(handed.last(), Some(&status.last_index));
}

/// A leader must not announce a committed removal before its new commit index is durable. In a
/// cluster of two, the removed member would stop for good, and a power loss could make the leader
/// forget the removal.
#[test]
fn a_leader_announces_and_applies_a_member_removal_only_after_its_commit_index_is_durable() {
    let (mut member, own, others) = member_of_three();
    leader(&mut member, own, others);
    let acknowledge = |member: &mut Member| {
        let mut messages = Vec::new();
        for other in others {
            let mut ack = message(MessageType::MsgAppendResponse, other, own, 2);
            ack.index = member.replica.status().last_index;
            messages.extend(deliver(member, &ack).messages);
        }
        messages
    };
    let newest = |messages: &[(u64, Vec<Bytes>)]| {
        let messages = messages.iter().flat_map(|(_, messages)| messages);
        let commits = messages.map(|bytes| wire::decode(bytes).unwrap().commit);
        commits.max()
    };
    let applied = |member: &Member| match member.jobs().back() {
        Some(ApplyJob::Entry(entry)) => entry.index,
        _ => 0,
    };
    member.complete_write();
    acknowledge(&mut member);
    for _ in 0..4 {
        member.step(TurnInput::Tick);
        member.poll();
    }
    let change = Tagged {
        origin: others[1],
        number: 1,
        change: Change::Remove(others[1]),
    };
    member.step(TurnInput::Peer {
        from: others[1],
        bytes: change.encode(wire::CHANGE).into(),
    });
    let output = member.poll();
    assert_eq!(types(&output), [MessageType::MsgAppend; 2]);
    assert_eq!(newest(&output.messages), Some(2));
    while member.replica.writes.out() > 0 {
        member.complete_write();
    }
    // All members have the entry. Only the leader knows that it is committed, and not durably.
    let mut messages = acknowledge(&mut member);
    let status = member.replica.status();
    assert_eq!((status.commit_index, status.last_index), (3, 3));
    for _ in 0..2 {
        member.step(TurnInput::Tick);
        messages.extend(member.poll().messages);
    }
    assert_eq!(newest(&messages), Some(2), "announced before it is durable");
    assert_eq!(applied(&member), 2, "applied before it is durable");
    assert_eq!(member.replica.writes.durable().commit, 2);
    member.complete_write();
    let output = member.poll();
    assert_eq!(types(&output), [MessageType::MsgAppend; 2]);
    assert_eq!(newest(&output.messages), Some(3));
    assert_eq!(applied(&member), 3);
    member.crash(0);
    assert_eq!(member.replica.status().commit_index, 3);
}

/// Returns a responder that sends the error to a channel.
fn refusal<T>(sender: &Sender<ApiError>) -> Responder<T> {
    let sender = sender.clone();
    Responder::new(move |outcome| match outcome {
        // At the end of the test there is no receiver.
        Err(error) => drop(sender.send(error)),
        Ok(_) => unreachable!("nothing is committed, and no majority answers"),
    })
}

fn proposal(sender: &Sender<ApiError>) -> TurnInput {
    let mut commands = Vec::new();
    push_command(&mut commands, 1, b"x");
    TurnInput::Propose(
        None,
        Proposal {
            commands: commands.into(),
            count: 1,
            reply_bytes: 0,
            responder: refusal(sender),
        },
    )
}

#[test]
fn a_leader_whose_disk_hangs_steps_down_until_the_disk_works() {
    let (mut member, own, others) = member_of_three();
    leader(&mut member, own, others);
    member.complete_write();
    member.poll();
    let (sender, refused) = channel();
    // Three entries: two are in log writes, the third waits in the replica.
    for _ in 0..3 {
        member.step(proposal(&sender));
        member.poll();
    }
    member.step(TurnInput::Read(refusal(&sender)));
    member.poll();
    // The leader still sends heartbeats and gets answers.
    let mut asked_to_lead = None;
    for tick in 1..=59 {
        member.step(TurnInput::Tick);
        let mut output = member.poll();
        for other in others {
            let beat = message(MessageType::MsgHeartbeatResponse, other, own, 2);
            let more = deliver(&mut member, &beat);
            output.messages.extend(more.messages);
        }
        let sent = types(&output);
        assert!(
            tick % 2 == 1
                || !member.replica.raft.is_leader()
                || sent.contains(&MessageType::MsgHeartbeat)
        );
        if asked_to_lead.is_none() && member.replica.raft.hands_over() {
            asked_to_lead = Some(tick);
        }
        assert_eq!(
            member.replica.raft.is_leader(),
            tick < 59,
            "after {tick} ticks"
        );
    }
    assert_eq!(asked_to_lead, Some(49));
    let told: Vec<ApiError> = refused.try_iter().collect();
    let not = ApiError::NoLeader;
    assert_eq!(told, [not], "the writes go on waiting");
    // Until the disk works, it refuses requests and does not become a candidate.
    member.step(proposal(&sender));
    member.step(TurnInput::Read(refusal(&sender)));
    assert_eq!(refused.try_iter().collect::<Vec<_>>(), [not, not]);
    for _ in 0..100 {
        member.step(TurnInput::Tick);
        assert_eq!(types(&member.poll()), []);
    }
    assert_eq!(refused.try_iter().count(), 3, "the writes have timed out");
    assert!(member.replica.status().is_disk_stuck);
    member.complete_write();
    member.poll();
    let status = member.replica.status();
    assert!(
        !status.is_disk_stuck && status.disk_stalls == 1,
        "{status:?}"
    );
    member.complete_write();
    let mut output = TurnOutput::default();
    for _ in 0..60 {
        member.step(TurnInput::Tick);
        output = member.poll();
        if types(&output).contains(&MessageType::MsgRequestPreVote) {
            break;
        }
    }
    assert_eq!(types(&output), [MessageType::MsgRequestPreVote; 2]);
    let heartbeat = message(MessageType::MsgHeartbeat, others[0], own, 3);
    deliver(&mut member, &heartbeat);
    member.step(TurnInput::Tick);
    member.poll();
    member.step(proposal(&sender));
    assert_eq!(refused.try_iter().count(), 0, "it takes requests again");
}

/// A follower may not yet have applied the membership change that added its leader.
#[test]
fn a_member_follows_a_leader_that_is_not_in_its_membership_yet() {
    let (mut member, own, _) = member_of_three();
    deliver(
        &mut member,
        &message(MessageType::MsgHeartbeat, 99, own, 100),
    );
    member.poll();
    let status = member.replica.status();
    assert_eq!((status.leader, status.term), (99, 100));
}

#[test]
fn a_lost_proposal_is_sent_again_even_if_the_same_leader_is_reelected() {
    let (mut member, own, others) = member_of_three();
    let heartbeat = |term| message(MessageType::MsgHeartbeat, others[0], own, term);
    deliver(&mut member, &heartbeat(2));
    let (sender, refused) = channel();
    member.step(proposal(&sender));
    assert_eq!(types(&member.poll()), [MessageType::MsgPropose]);
    deliver(&mut member, &heartbeat(4));
    let mut committed = append(others[0], own, 4);
    committed.commit = 2;
    deliver(&mut member, &committed);
    member.settle();
    assert_eq!(member.replica.status().repeated_proposals, 1);
    assert!(refused.try_recv().is_err());
}

#[test]
fn an_outgoing_append_with_a_wrong_previous_index_is_corrected_or_dropped() {
    let (mut member, own, others) = member_of_three();
    leader(&mut member, own, others);
    let mut good = append(own, others[0], 2);
    good.index = 1;
    good.log_term = 1;
    let mut mixed = good.clone();
    mixed.index = 2;
    mixed.log_term = 2; // as if raft-rs had merged the entries into an empty append
    let mut before_all = good.clone();
    before_all.entries[0].index = 9;
    let mut messages = vec![good.clone(), mixed, before_all];
    mend_appends(&member.replica.raft, &mut messages);
    assert_eq!(messages, [good.clone(), good]);
}

/// A former leader still gets proposals from members that do not know the new leader yet.
#[test]
fn a_former_leader_forwards_other_members_proposals_to_the_new_leader_with_itself_as_sender() {
    let (mut member, own, others) = member_of_three();
    leader(&mut member, own, others);
    let heartbeat = message(MessageType::MsgHeartbeat, others[0], own, 5);
    let mut proposal = message(MessageType::MsgPropose, others[1], own, 0);
    let mut commands = Vec::new();
    push_command(&mut commands, 1, b"x");
    let proposals = std::iter::once((&commands[..], 1));
    let data = entry::encode(others[1], 1, proposals, commands.len());
    let entry = Entry {
        data: data.clone(),
        ..Entry::default()
    };
    proposal.set_entries(vec![entry].into());
    // One proposal arrives before the new leader is known, one after it.
    let mut request = message(MessageType::MsgRequestVote, others[0], own, 5);
    request.context = raft::CAMPAIGN_TRANSFER.into();
    for received in [&request, &proposal, &heartbeat, &proposal] {
        member.step(TurnInput::Peer {
            from: received.from,
            bytes: wire::encode(received),
        });
    }
    let output = member.poll();
    let sent = output.messages.iter().flat_map(|(to, all)| {
        let all = all.iter().map(|bytes| wire::decode(bytes).unwrap());
        all.map(|message| (*to, message))
    });
    let is_proposal = |(_, m): &(u64, Message)| m.get_msg_type() == MessageType::MsgPropose;
    let sent: Vec<_> = sent.filter(is_proposal).collect();
    assert_eq!(sent.len(), 2);
    for (to, sent) in sent {
        assert_eq!((to, sent.from), (others[0], own));
        assert_eq!(sent.entries[0].data, data);
    }
    let mut read = message(MessageType::MsgReadIndex, others[1], own, 0);
    read.set_entries(vec![Entry::default()].into());
    assert_eq!(types(&deliver(&mut member, &read)), []);
}

/// The applier may report a membership change after raft-rs has accepted a snapshot that contains
/// it.
#[test]
fn membership_changes_that_a_snapshot_contains_are_not_applied_again() {
    let (mut member, _, others) = member_of_three();
    let voters = |member: &Member| member.replica.raft.conf_state().voters;
    let change = |index| AppliedChange {
        index,
        origin: 1,
        number: index,
        conf: [Some((ConfChangeType::RemoveNode, others[0])), None],
    };
    let apply = |member: &mut Member, change| {
        let replica = &mut member.replica;
        let changes = [change];
        replica.reconfiguration.applied(&mut replica.raft, &changes);
    };
    member.replica.reconfiguration.set_conf_index(50);
    apply(&mut member, change(50));
    assert_eq!(voters(&member).len(), 3);
    apply(&mut member, change(51));
    assert_eq!(voters(&member).len(), 2);
}

#[test]
fn forged_and_invalid_raft_messages_leave_a_followers_state_unchanged() {
    let (mut member, own, others) = member_of_three();
    deliver(&mut member, &append(others[0], own, 2));
    member.complete_write();
    member.poll();
    let before = member.replica.status();
    let mut masked = append(others[0], own, 100);
    masked.from = others[1];
    member.step(TurnInput::Peer {
        from: others[0],
        bytes: wire::encode(&masked),
    });
    let mut lost = message(MessageType::MsgHeartbeat, others[0], own, 2);
    lost.commit = 1000;
    deliver(&mut member, &lost);
    let mut conflicting = append(others[0], own, 2);
    conflicting.index = 0;
    conflicting.log_term = 0;
    conflicting.mut_entries()[0].index = 1;
    deliver(&mut member, &conflicting);
    // raft-rs panics if it forwards a message that has a term, or answers a vote request that has
    // none.
    for (kind, term) in [
        (MessageType::MsgPropose, 2),
        (MessageType::MsgRequestPreVote, 0),
    ] {
        let mut wrong = message(kind, others[1], own, term);
        let data = entry::encode(others[1], 1, std::iter::empty(), 0);
        let entry = Entry {
            data,
            ..Entry::default()
        };
        wrong.set_entries(vec![entry].into());
        deliver(&mut member, &wrong);
    }
    for garbage in [&b""[..], b"garbage", &[1; 200]] {
        member.step(TurnInput::Peer {
            from: others[0],
            bytes: Bytes::from_static(garbage),
        });
    }
    member.poll();
    assert_eq!(member.replica.status(), before);
}

/// A damaged member is replaced only if it is not connected and the others are a quorum.
#[test]
fn a_request_to_replace_a_member_is_refused_while_that_member_is_connected() {
    let (mut member, own, others) = member_of_three();
    leader(&mut member, own, others);
    let [damaged, other] = others;
    let urls = member.replica.raft.membership.get(damaged).unwrap();
    let change = Change::Replace {
        id: damaged,
        by: membership::Member {
            id: 77,
            ..urls.clone()
        },
    };
    let hear = |member: &mut Member, from: u64| {
        let beat = message(MessageType::MsgHeartbeatResponse, from, own, 2);
        deliver(member, &beat);
    };
    let verdict = |member: &Member| judge(&member.replica.raft, &change);
    hear(&mut member, damaged);
    hear(&mut member, other);
    assert_eq!(verdict(&member), Err(ApiError::Unhealthy));
    member.step(TurnInput::Unreachable(damaged));
    assert_eq!(verdict(&member), Ok(()));
    member.step(TurnInput::Unreachable(other));
    assert_eq!(verdict(&member), Err(ApiError::Unhealthy));
    hear(&mut member, other);
    assert_eq!(verdict(&member), Ok(()));
    // A leader also refuses to replace itself.
    let own = Change::Replace {
        id: own,
        by: membership::Member {
            id: 77,
            ..member.replica.raft.membership.get(own).unwrap().clone()
        },
    };
    assert_eq!(judge(&member.replica.raft, &own), Err(ApiError::Unhealthy));
}
