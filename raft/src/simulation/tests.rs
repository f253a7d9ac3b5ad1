//! Runs of the simulation. A failure prints the command that repeats it.

use std::sync::Arc;

use clap::ValueEnum;
use raft::eraftpb::{Message, MessageType};

use super::*;
use crate::consensus::io::TurnInput;
use crate::snapshot::outgoing::{Offer, Outgoing};
use crate::status::ReplicaStatus;
use crate::wire;

const STEPS: u64 = 8_000;

/// Returns the seeds of a test: `count`, times the environment variable `VARVE_SIM_SEEDS`.
fn seeds(count: u64) -> std::ops::Range<u64> {
    let times = std::env::var("VARVE_SIM_SEEDS").ok();
    0..count * times.and_then(|times| times.parse().ok()).unwrap_or(1)
}

/// Runs seeds of a profile and returns the sums. Fails on a violation.
fn runs(profile: Profile, count: u64) -> Report {
    let mut sums = Report::default();
    for seed in seeds(count) {
        let report = run(Options {
            steps: STEPS,
            profile: Some(profile),
            ..Options::of_seed(seed)
        });
        if let Some(violation) = report.violation {
            panic!(
                "seed {seed} of {profile:?}: {violation}\nrepeat it with: cargo run -p varve-raft \
                 --bin varve-sim -- --seed {seed} --seeds 1 --steps {STEPS} --profile {profile:?} --verbose"
            );
        }
        sums.add(report);
    }
    sums
}

/// Fails unless each operation, fault or mechanism happened at least this often.
fn at_least(report: &Report, least: &[(&str, u64)]) {
    for (name, least) in least {
        let counts = [&report.operations, &report.faults, &report.mechanisms];
        let times: u64 = counts.iter().filter_map(|counts| counts.get(*name)).sum();
        assert!(times >= *least, "{name} only {times} times: {report:?}");
    }
}

#[test]
fn without_faults_every_request_is_answered() {
    let report = runs(Profile::Fair, 8);
    at_least(
        &report,
        &[("put done", 300), ("linearizable read done", 150)],
    );
    assert!(!report.operations.contains_key("put unknown"), "{report:?}");
}

#[test]
fn the_invariants_hold_in_a_single_member_cluster_under_disk_faults_and_power_losses() {
    let report = runs(Profile::Single, 12);
    // Puts are refused when the quota is used up. In profiles with more kinds of faults, few seeds
    // write that much.
    let least = [("power loss", 10), ("put done", 300), ("put refused", 20)];
    at_least(&report, &least);
}

#[test]
fn the_invariants_hold_under_network_faults() {
    let report = runs(Profile::Network, 12);
    at_least(
        &report,
        &[
            ("partition", 5),
            ("message lost", 100),
            ("nonsense received", 5),
            ("cluster version held below the oldest", 1),
            ("put done", 300),
        ],
    );
}

#[test]
fn the_invariants_hold_under_disk_faults_and_crashes() {
    let report = runs(Profile::Disks, 12);
    at_least(
        &report,
        &[("power loss", 10), ("disk error", 2), ("disk full", 2)],
    );
}

#[test]
#[ignore = "slow"]
fn the_invariants_hold_under_all_faults_at_once() {
    let report = runs(Profile::Everything, 180);
    let least = [
        ("power loss", 10),
        ("partition", 5),
        ("snapshots installed", 3),
        ("snapshots resumed", 1),
        ("compaction done", 20),
        ("events watched", 1000),
        ("watches resumed", 30),
        ("lease expired", 20),
        ("lease revoked", 10),
        ("guarded write passed", 50),
    ];
    at_least(&report, &least);
    assert_eq!(report.never_ran(), [""; 0]);
    assert!(report.steps > 100_000, "{} steps", report.steps);
}

#[test]
fn the_invariants_hold_under_membership_changes() {
    let report = runs(Profile::Membership, 20);
    at_least(&report, &[("members changed", 50), ("member joined", 20)]);
}

#[test]
fn bit_rot_is_detected_or_harmless() {
    let report = runs(Profile::BitRot, 16);
    at_least(&report, &[("bit rot", 8), ("damaged member replaced", 3)]);
}

#[test]
fn slow_disks_cause_no_leader_change() {
    let report = runs(Profile::SlowDisks, 12);
    at_least(&report, &[("sync of 500 ms", 8)]);
    assert_eq!(report.mechanisms["terms led"], seeds(12).end);
}

#[test]
fn a_leader_whose_log_writes_hang_is_replaced_within_three_election_timeouts() {
    let report = runs(Profile::StuckDisks, 40);
    at_least(&report, &[("disk stuck", 20), ("put done", 300)]);
    // Each run elects one leader at its start. Any further election is due to a stuck disk.
    at_least(&report, &[("terms led", 40 + 15)]);
}

#[test]
fn a_leader_with_a_full_store_is_replaced_and_renewed_leases_do_not_expire() {
    let report = runs(Profile::FullStores, 32);
    let least = [
        ("stuck store noticed", 4),
        ("terms led", 32 + 4),
        ("steady write done", 300),
    ];
    at_least(&report, &least);
}

#[test]
fn paused_leaders_answer_no_stale_read() {
    let report = runs(Profile::Pauses, 16);
    let least = [
        ("member paused", 12),
        ("terms led", 16 + 8),
        ("message postponed", 100),
    ];
    at_least(&report, &least);
}

#[test]
fn writes_at_one_member_keep_completing_while_other_members_are_flooded_with_writes() {
    let report = runs(Profile::Crowded, 8);
    at_least(&report, &[("steady write done", 1000)]);
}

#[test]
fn the_failure_of_one_member_or_link_fails_no_write_at_the_other_members() {
    let report = runs(Profile::Failovers, 30);
    let least = [
        ("leader killed", 4),
        ("slow leader", 3),
        ("link to the leader cut", 1),
        ("isolation noticed", 4),
        ("lost proposal sent again", 4),
        ("entry committed early", 1000),
        ("read confirmed by a follower's term", 100),
    ];
    at_least(&report, &least);
}

#[test]
fn faulty_links_cause_no_needless_election_and_expire_no_lease_and_resend_no_abandoned_write() {
    let report = runs(Profile::BadLinks, 30);
    let least = [
        ("narrow links", 4),
        ("long message heard", 50),
        ("all links cut", 4),
        ("write passed after a reset", 4),
        ("abandoned write left out", 4),
    ];
    at_least(&report, &least);
}

#[test]
fn a_healthy_quorum_keeps_serving_while_the_other_members_stay_faulty() {
    let report = runs(Profile::Degraded, 12);
    let least = [
        ("quorum served beside degraded members", 12),
        ("long message heard", 100),
    ];
    at_least(&report, &least);
}

/// Reruns the seeds that once found a bug. Each comment describes that bug.
#[test]
fn seeds_that_once_found_a_bug_pass() {
    for (seed, steps, profile) in [
        // After a failed sync, a log segment header from before the restart was still on the disk.
        (62, 10_000, Profile::Single),
        // After a failed sync, the header of the last segment was not on the disk.
        (53, 10_000, Profile::Everything),
        // The only voter sent entries to a learner before its term was durable.
        (131, 10_000, Profile::Membership),
        // One of two members learned of its removal, and the other one then forgot that the removal
        // was committed.
        (194, 5_000, Profile::Membership),
        // The same bug, but the member learned of its removal from a read index reply.
        (937, 5_000, Profile::Membership),
        // A read index was lower than the index of writes that a former leader had acknowledged.
        (2380, 20_000, Profile::Membership),
        // A leader sent entries with the wrong previous entry.
        (3914, 10_000, Profile::Membership),
        // For a minute, a client asked only removed members that could not learn of their removal.
        (8451, 10_000, Profile::Membership),
        // A re-elected leader kept waiting for a lease expiry that it had proposed in its earlier
        // term.
        (6458, 10_000, Profile::Membership),
        // The leader of a two-member cluster committed its own removal, and stopped before the
        // other member learned of the commit.
        (8083, 10_000, Profile::Membership),
        // A late grant brought an expired lease back, and the check took it for the first.
        (7074, 1_000, Profile::Degraded),
    ] {
        let report = run(Options {
            steps,
            profile: Some(profile),
            ..Options::of_seed(seed)
        });
        assert_eq!(report.violation, None, "seed {seed}");
    }
}

/// Starts a snapshot transfer from member `from` to member `to`.
fn offer(world: &World, from: u64, to: u64) -> Option<node::SimTransfer> {
    let [from, to] = [from, to].map(|id| world.hosts[&id].node.as_ref().unwrap());
    let mut message = Message {
        from: from.id,
        to: to.id,
        term: from.replica().raft.term(),
        ..Message::default()
    };
    message.set_msg_type(MessageType::MsgSnapshot);
    message.mut_snapshot().mut_metadata().index = 1;
    let offer = Offer::new(message, from.view(), from.id).unwrap();
    let outgoing = Outgoing::new(Arc::new(offer), 1 << 20, Box::new(|_, _| {}));
    node::SimTransfer::new(from, to, Box::new(outgoing))
}

fn step_until(world: &mut World, holds: impl Fn(&World) -> bool) {
    let last = world.steps + 20_000;
    while !holds(world) {
        assert!(world.steps < last, "it does not happen");
        world.step();
    }
}

fn status(world: &World, id: u64) -> ReplicaStatus {
    world.node(id).unwrap().replica().status()
}

fn heartbeat(world: &World, from: u64, to: u64) -> Message {
    let mut heartbeat = Message {
        from,
        to,
        term: status(world, from).term,
        ..Message::default()
    };
    heartbeat.set_msg_type(MessageType::MsgHeartbeat);
    heartbeat
}

/// Returns a cluster, its leader, a follower, and a member that lacks entries and gets no messages.
fn cluster_with_a_member_behind() -> (World, [u64; 3]) {
    let mut world = World::new(1, Profile::Fair, false);
    step_until(&mut world, |world| world.steps == 2000);
    let leader = world.leader().unwrap();
    let others = world.hosts.keys().copied().filter(|id| *id != leader);
    let others: Vec<u64> = others.collect();
    let other = others[0];
    let behind = others[1];
    let links: Vec<_> = world.hosts.keys().map(|id| (*id, behind)).collect();
    world.network.cut(&links);
    step_until(&mut world, |world| {
        let applied = [leader, other].map(|id| status(world, id).applied_index);
        applied.iter().min() > Some(&status(world, behind).last_index)
    });
    (world, [leader, other, behind])
}

#[test]
fn only_the_leader_can_start_a_snapshot_transfer_and_the_transfer_completes_after_a_leader_change()
{
    let (mut world, [leader, other, behind]) = cluster_with_a_member_behind();
    assert!(offer(&world, other, behind).is_none(), "it does not lead");
    let mut transfer = offer(&world, leader, behind).unwrap();

    world.input(leader, TurnInput::HandOver);
    step_until(&mut world, |world| {
        world.leader().is_some_and(|now| now != leader)
    });
    // The member that is behind learns who leads, but gets no entries.
    let next = world.leader().unwrap();
    let bytes = wire::encode(&heartbeat(&world, next, behind));
    world.with_node(behind, |node| node.handle.peer_messages(next, [bytes]));
    while transfer.advance() {}
    step_until(&mut world, |world| {
        world.hosts[&behind].node.as_ref().unwrap().installed() == 1
    });
}

/// The leader would answer a rejection with a second snapshot.
#[test]
fn a_member_that_has_loaded_a_snapshot_does_not_reject_the_append_after_it() {
    for knows_leader in [true, false] {
        let (mut world, [leader, _, behind]) = cluster_with_a_member_behind();
        let snapshot = world.node(leader).unwrap().view().applied();
        let mut transfer = offer(&world, leader, behind).unwrap();
        if !knows_leader {
            step_until(&mut world, |world| status(world, behind).leader == 0);
        }
        while transfer.advance() {}

        let heartbeat = heartbeat(&world, leader, behind);
        let mut append = heartbeat.clone();
        append.set_msg_type(MessageType::MsgAppend);
        append.index = snapshot.index;
        append.log_term = snapshot.term;
        let answers: Vec<_> = answers_to(&mut world, behind, &[append, heartbeat])
            .iter()
            .filter(|answer| answer.get_msg_type() == MessageType::MsgAppendResponse)
            .map(|answer| (answer.index, answer.reject))
            .collect();
        assert_eq!(answers, [(snapshot.index, false)], "{knows_leader}");
    }
}

/// Gives a member messages in one turn. Returns the Raft messages that it has sent once its log is
/// synced.
fn answers_to(world: &mut World, id: u64, messages: &[Message]) -> Vec<Message> {
    let now = world.now();
    let node = world.hosts.get_mut(&id).unwrap().node.as_mut().unwrap();
    for message in messages {
        let bytes = wire::encode(message);
        node.handle.peer_messages(message.from, [bytes]);
    }
    while node.has_inputs() {
        assert!(node.turn(&mut world.invariants).is_ok());
        node.begin_sync(now);
        node.end_sync(now);
    }
    let mut answers = Vec::new();
    for (_, sent) in node.take_sent() {
        if let node::Transmission::Messages(sent) = sent {
            answers.extend(sent.iter().filter_map(|bytes| wire::decode(bytes).ok()));
        }
    }
    answers
}

#[test]
fn the_median_failover_from_an_isolated_leader_is_under_one_and_a_half_election_timeouts() {
    let mut pauses = Vec::new();
    for seed in seeds(10) {
        let mut world = World::new(seed, Profile::Fair, false);
        step_until(&mut world, |world| world.steps == 2000);
        let lost = world.leader().unwrap();
        let last_index = status(&world, lost).last_index;
        let others = world.hosts.keys().filter(|id| **id != lost);
        let links = Vec::from_iter(others.flat_map(|id| [(lost, *id), (*id, lost)]));
        world.network.cut(&links);
        let since = world.schedule.now();
        step_until(&mut world, |world| {
            let mut others = world.nodes().filter(|node| node.id != lost);
            others.any(|node| {
                let replica = node.replica();
                replica.raft.is_leader() && replica.status().applied_index > last_index
            })
        });
        pauses.push(world.schedule.now() - since);
    }
    // The election timeout is a second. Some runs have slow clocks, or two candidates at once.
    pauses.sort_unstable();
    assert!(pauses[pauses.len() / 2] < 1_500_000, "{pauses:?} us");
}

#[test]
#[ignore = "slow"]
fn a_seed_gives_the_same_run_again() {
    for profile in Profile::value_variants() {
        let options = Options {
            steps: STEPS,
            profile: Some(*profile),
            ..Options::of_seed(7)
        };
        let first = run(options);
        let again = run(options);
        assert_eq!(first, again, "{profile:?}");
        let other = run(Options { seed: 8, ..options });
        assert_ne!(first.digest, other.digest, "{profile:?}");
    }
}
