//! With all guards, every invariant holds in every state of these scenarios.

use std::time::Instant;

use varve_model::Milestone::{
    ConfigurationsDiffer, EarlyCommit, QuickRead, ReadNeedsAnnouncedIndex, RepeatCommitted,
};
use varve_model::{Membership, Milestone, Scenario, verify};

const THREE_VOTERS: Membership = Membership::fixed(3, 0);
const WITH_LEARNER: Membership = Membership::fixed(3, 1);
const TWO_TO_ONE: Membership = Membership::with_removal(2);
const TWO_TO_THREE: Membership = Membership::with_promotion(2);
const THREE_TO_TWO: Membership = Membership::with_removal(3);
const THREE_TO_FOUR: Membership = Membership::with_promotion(3);
const FOUR_TO_THREE: Membership = Membership::with_removal(4);

const READ_PATHS: &[Milestone] = &[EarlyCommit, QuickRead, ReadNeedsAnnouncedIndex];
const CHANGE_PATHS: &[Milestone] = &[EarlyCommit, QuickRead, ConfigurationsDiffer];
const PROPOSAL_PATHS: &[Milestone] = &[EarlyCommit, RepeatCommitted];

fn assert_safe(scenario: Scenario, milestones: &[Milestone]) {
    let start = Instant::now();
    let states = verify(scenario, milestones);
    println!("{states} states in {:.1?}", start.elapsed());
}

#[test]
fn model_checking_three_voters_up_to_2_terms_and_1_write_finds_no_violation() {
    let scenario = Scenario::new(THREE_VOTERS, 2).with_writes(1).with_reads();
    assert_safe(scenario, READ_PATHS);
}

#[test]
fn model_checking_three_voters_up_to_4_terms_finds_no_violation() {
    let scenario = Scenario::new(THREE_VOTERS, 4).with_reads();
    assert_safe(scenario, &[EarlyCommit, QuickRead]);
}

#[test]
fn model_checking_three_voters_and_a_learner_up_to_2_terms_and_1_write_finds_no_violation() {
    let scenario = Scenario::new(WITH_LEARNER, 2).with_writes(1).with_reads();
    assert_safe(scenario, READ_PATHS);
}

#[test]
fn model_checking_up_to_2_terms_shows_that_a_resent_proposal_is_applied_at_most_once() {
    let scenario = Scenario::new(THREE_VOTERS, 2).with_proposal();
    assert_safe(scenario, PROPOSAL_PATHS);
}

#[test]
fn model_checking_the_removal_of_one_of_two_voters_up_to_3_terms_and_1_write_finds_no_violation() {
    let scenario = Scenario::new(TWO_TO_ONE, 3).with_writes(1).with_reads();
    assert_safe(scenario, CHANGE_PATHS);
}

#[test]
fn model_checking_the_removal_of_one_of_three_voters_up_to_2_terms_finds_no_violation() {
    let scenario = Scenario::new(THREE_TO_TWO, 2).with_reads();
    assert_safe(scenario, CHANGE_PATHS);
}

#[test]
fn model_checking_the_removal_of_one_of_four_voters_up_to_2_terms_finds_no_violation() {
    let scenario = Scenario::new(FOUR_TO_THREE, 2).with_reads();
    assert_safe(scenario, CHANGE_PATHS);
}

#[test]
fn model_checking_a_promotion_from_two_to_three_voters_up_to_3_terms_finds_no_violation() {
    let scenario = Scenario::new(TWO_TO_THREE, 3).with_reads();
    assert_safe(scenario, CHANGE_PATHS);
}

#[test]
#[ignore = "slow"]
fn model_checking_three_voters_up_to_3_terms_and_2_writes_finds_no_violation() {
    let scenario = Scenario::new(THREE_VOTERS, 3).with_writes(2).with_reads();
    assert_safe(scenario, READ_PATHS);
}

#[test]
#[ignore = "slow"]
fn model_checking_three_voters_up_to_4_terms_and_2_writes_finds_no_violation() {
    let scenario = Scenario::new(THREE_VOTERS, 4)
        .with_writes(2)
        .with_reads()
        .with_instant_sync();
    assert_safe(scenario, READ_PATHS);
}

#[test]
#[ignore = "slow"]
fn model_checking_three_voters_and_a_learner_up_to_3_terms_finds_no_violation() {
    let scenario = Scenario::new(WITH_LEARNER, 3).with_reads();
    assert_safe(scenario, &[EarlyCommit, QuickRead]);
}

#[test]
#[ignore = "slow"]
fn model_checking_up_to_3_terms_shows_that_a_resent_proposal_is_applied_at_most_once() {
    let scenario = Scenario::new(THREE_VOTERS, 3).with_proposal();
    assert_safe(scenario, PROPOSAL_PATHS);
}

#[test]
#[ignore = "slow"]
fn model_checking_up_to_4_terms_shows_that_a_resent_proposal_is_applied_at_most_once() {
    let scenario = Scenario::new(THREE_VOTERS, 4)
        .with_proposal()
        .with_instant_sync();
    assert_safe(scenario, PROPOSAL_PATHS);
}

#[test]
#[ignore = "slow"]
fn model_checking_a_voter_removal_shows_that_a_resent_proposal_is_applied_at_most_once() {
    let scenario = Scenario::new(THREE_TO_TWO, 2)
        .with_proposal()
        .with_instant_sync();
    assert_safe(scenario, PROPOSAL_PATHS);
}

#[test]
#[ignore = "slow"]
fn model_checking_the_removal_of_one_of_three_voters_up_to_2_terms_and_1_write_finds_no_violation()
{
    let scenario = Scenario::new(THREE_TO_TWO, 2).with_writes(1).with_reads();
    assert_safe(scenario, CHANGE_PATHS);
}

#[test]
#[ignore = "slow"]
fn model_checking_the_removal_of_one_of_three_voters_up_to_3_terms_finds_no_violation() {
    let scenario = Scenario::new(THREE_TO_TWO, 3).with_reads();
    assert_safe(scenario, CHANGE_PATHS);
}

#[test]
#[ignore = "slow"]
fn model_checking_the_removal_of_one_of_three_voters_up_to_3_terms_and_1_write_finds_no_violation()
{
    let scenario = Scenario::new(THREE_TO_TWO, 3)
        .with_writes(1)
        .with_reads()
        .with_instant_sync();
    assert_safe(scenario, CHANGE_PATHS);
}

#[test]
#[ignore = "slow"]
fn model_checking_the_removal_of_one_of_four_voters_up_to_3_terms_finds_no_violation() {
    let scenario = Scenario::new(FOUR_TO_THREE, 3)
        .with_reads()
        .with_instant_sync();
    assert_safe(scenario, CHANGE_PATHS);
}

#[test]
#[ignore = "slow"]
fn model_checking_a_promotion_from_two_to_three_voters_up_to_3_terms_and_1_write_finds_no_violation()
 {
    let scenario = Scenario::new(TWO_TO_THREE, 3)
        .with_writes(1)
        .with_reads()
        .with_instant_sync();
    assert_safe(scenario, CHANGE_PATHS);
}

#[test]
#[ignore = "slow"]
fn model_checking_a_promotion_from_three_to_four_voters_up_to_2_terms_finds_no_violation() {
    let scenario = Scenario::new(THREE_TO_FOUR, 2).with_reads();
    assert_safe(scenario, CHANGE_PATHS);
}

#[test]
#[ignore = "slow"]
fn model_checking_a_promotion_from_three_to_four_voters_up_to_2_terms_and_1_write_finds_no_violation()
 {
    let scenario = Scenario::new(THREE_TO_FOUR, 2)
        .with_writes(1)
        .with_reads()
        .with_instant_sync();
    assert_safe(scenario, CHANGE_PATHS);
}

#[test]
#[ignore = "slow"]
fn model_checking_a_promotion_from_three_to_four_voters_up_to_3_terms_finds_no_violation() {
    let scenario = Scenario::new(THREE_TO_FOUR, 3)
        .with_reads()
        .with_instant_sync();
    assert_safe(scenario, CHANGE_PATHS);
}
