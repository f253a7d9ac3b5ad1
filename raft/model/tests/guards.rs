//! Each guard (a safety condition of the protocol) is needed: without it, the model checker finds a
//! violation.

use varve_model::{Guard, Invariant, Membership, Scenario, find_violation};

const THREE_VOTERS: Membership = Membership::fixed(3, 0);
const WITH_LEARNER: Membership = Membership::fixed(3, 1);

const PROPOSAL: Scenario = Scenario::new(THREE_VOTERS, 2).with_proposal();
const READS: Scenario = Scenario::new(THREE_VOTERS, 2).with_reads();
const COMMITS: Scenario = Scenario::new(THREE_VOTERS, 2);

fn assert_needed(guard: Guard, scenario: Scenario, invariant: Invariant) {
    let Some(trace) = find_violation(scenario, guard, invariant) else {
        panic!("{invariant:?} holds without {guard:?}");
    };
    let steps = trace.len() - 1;
    let trace = trace.join("\n    ");
    println!("without {guard:?}, {steps} steps violate {invariant:?}:\n    {trace}");
}

#[test]
fn letting_a_leader_append_a_proposal_that_was_sent_in_another_term_applies_the_proposal_twice() {
    assert_needed(Guard::ProposalBoundToTerm, PROPOSAL, Invariant::AtMostOnce);
}

#[test]
fn resending_a_proposal_before_the_new_leader_commits_applies_it_twice() {
    assert_needed(
        Guard::RepeatAfterLaterCommit,
        PROPOSAL,
        Invariant::AtMostOnce,
    );
}

#[test]
fn resending_a_proposal_after_installing_a_snapshot_applies_it_twice() {
    assert_needed(
        Guard::NoRepeatAfterSnapshot,
        PROPOSAL,
        Invariant::AtMostOnce,
    );
}

#[test]
fn skipping_the_heartbeat_round_for_a_follower_in_another_term_gives_a_stale_read() {
    assert_needed(Guard::ReadTermsEqual, READS, Invariant::ReadsAreFresh);
}

#[test]
fn skipping_the_heartbeat_round_gives_a_stale_read_if_the_requests_term_predates_the_read() {
    assert_needed(Guard::ReadTermAfterArrival, READS, Invariant::ReadsAreFresh);
}

#[test]
fn skipping_the_heartbeat_round_before_the_leaders_first_commit_gives_a_stale_read() {
    assert_needed(
        Guard::ReadAfterCommitInTerm,
        READS,
        Invariant::ReadsAreFresh,
    );
}

#[test]
fn skipping_the_heartbeat_round_for_a_learner_gives_a_stale_read() {
    let scenario = Scenario::new(WITH_LEARNER, 2).with_reads();
    assert_needed(Guard::ReadSenderVotes, scenario, Invariant::ReadsAreFresh);
}

#[test]
fn skipping_the_heartbeat_round_with_four_voters_gives_a_stale_read() {
    let scenario = Scenario::new(Membership::with_promotion(3), 2)
        .with_reads()
        .with_instant_sync();
    assert_needed(Guard::ReadPairIsQuorum, scenario, Invariant::ReadsAreFresh);
}

#[test]
fn a_read_index_without_a_heartbeat_round_is_stale_if_it_omits_what_a_follower_committed_first() {
    assert_needed(
        Guard::QuickReadCoversAnnounced,
        READS.with_writes(1),
        Invariant::ReadsAreFresh,
    );
}

#[test]
fn a_read_index_after_a_heartbeat_round_is_stale_if_it_omits_what_a_follower_committed_first() {
    assert_needed(
        Guard::RoundCoversAnnounced,
        READS.with_writes(1),
        Invariant::ReadsAreFresh,
    );
}

#[test]
fn raising_the_commit_index_to_a_read_index_loses_a_committed_entry() {
    assert_needed(
        Guard::AnswerDoesNotCommit,
        READS.with_writes(1),
        Invariant::LeadersHaveCommitted,
    );
}

#[test]
fn allowing_early_commit_before_the_leaders_sync_forks_the_log() {
    assert_needed(Guard::AnnounceOnlyDurable, COMMITS, Invariant::CommitsAgree);
}

#[test]
fn allowing_early_commit_at_a_learner_forks_the_log() {
    let scenario = Scenario::new(WITH_LEARNER, 2);
    assert_needed(
        Guard::AnnounceOnlyToVoters,
        scenario,
        Invariant::CommitsAgree,
    );
}

/// With four voters, a pair still intersects every quorum of the four. But it can be disjoint from
/// a quorum of the three voters before a promotion.
#[test]
fn allowing_early_commit_with_four_voters_loses_a_committed_entry() {
    let scenario = Scenario::new(Membership::with_promotion(3), 2)
        .with_writes(1)
        .with_instant_sync();
    assert_needed(
        Guard::AnnouncePairIsQuorum,
        scenario,
        Invariant::LeadersHaveCommitted,
    );
}

#[test]
fn allowing_early_commit_of_a_membership_change_lets_a_follower_commit_it_before_the_leader() {
    let scenario = Scenario::new(Membership::with_removal(3), 1);
    assert_needed(
        Guard::AnnounceWithoutPendingChange,
        scenario,
        Invariant::LeaderCommitsChangeFirst,
    );
}

/// This is figure 8 of the Raft paper, which takes four terms.
#[test]
fn allowing_early_commit_on_a_former_leaders_durable_index_forks_the_log() {
    let scenario = Scenario::new(THREE_VOTERS, 4).with_instant_sync();
    assert_needed(
        Guard::EarlyCommitTermsEqual,
        scenario,
        Invariant::CommitsAgree,
    );
}

#[test]
fn allowing_early_commit_before_the_followers_sync_forks_the_log() {
    assert_needed(
        Guard::EarlyCommitOnlyDurable,
        COMMITS,
        Invariant::CommitsAgree,
    );
}

#[test]
fn allowing_early_commit_of_an_entry_whose_term_is_not_the_announcing_leaders_forks_the_log() {
    assert_needed(
        Guard::EarlyCommitEntryHasTerm,
        COMMITS,
        Invariant::CommitsAgree,
    );
}
