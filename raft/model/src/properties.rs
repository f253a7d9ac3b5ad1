//! The properties to check: invariants hold in every state, and milestones in at least one.

use crate::log::Payload;
use crate::proposals::copies_in;
use crate::reads::AnswerRead;
use crate::scenario::Rules;
use crate::state::State;

/// A safety property that must hold in every state of the model.
#[derive(Clone, Copy, Debug)]
pub enum Invariant {
    /// No two members ever commit different entries at an index.
    CommitsAgree,
    /// A committed entry is in the log of every later leader.
    LeadersHaveCommitted,
    /// A leader knows that a change of the membership is committed before any other member does.
    LeaderCommitsChangeFirst,
    /// A read sees all that any member had applied when the read began.
    ReadsAreFresh,
    /// The modeled client proposal takes effect at most once, even if it is resent.
    AtMostOnce,
}

impl Invariant {
    pub(crate) const ALL: [Self; 5] = [
        Self::CommitsAgree,
        Self::LeadersHaveCommitted,
        Self::LeaderCommitsChangeFirst,
        Self::ReadsAreFresh,
        Self::AtMostOnce,
    ];

    pub(crate) fn holds_in(self, state: &State) -> bool {
        let history = &state.history;
        match self {
            Self::CommitsAgree => !history.has_forked,
            Self::LeadersHaveCommitted => leaders_have_committed(state),
            Self::LeaderCommitsChangeFirst => !history.follower_committed_change_first,
            Self::ReadsAreFresh => !history.has_stale_read,
            Self::AtMostOnce => copies_in(history.committed).count() <= 1,
        }
    }
}

/// A state that a search must reach. Reaching it shows that the bounds are wide enough to exercise
/// a code path.
#[derive(Clone, Copy, Debug)]
pub enum Milestone {
    /// A follower has committed an entry that its leader has not.
    EarlyCommit,
    /// A leader can answer a read without a round of heartbeats.
    QuickRead,
    /// A read avoids being stale only because its read index includes the leader's announced
    /// durable index.
    ReadNeedsAnnouncedIndex,
    /// A resent copy of the client proposal is committed.
    RepeatCommitted,
    /// Two members lead, one with the voters before the change and one with those after it.
    ConfigurationsDiffer,
}

impl Milestone {
    pub(crate) fn holds_in(self, rules: &Rules, state: &State) -> bool {
        match self {
            Self::EarlyCommit => follower_is_ahead_of_leader(state),
            Self::QuickRead => may_answer(rules, state, |answer| {
                answer.is_quick && answer.must_see > 0
            }),
            Self::ReadNeedsAnnouncedIndex => may_answer(rules, state, |answer| {
                state.members[answer.leader].commit < answer.must_see
            }),
            Self::RepeatCommitted => state.history.committed.contains(Payload::RepeatedProposal),
            Self::ConfigurationsDiffer => {
                let has_applied = |id: usize| state.members[id].has_applied_change;
                state.leaders().any(has_applied) && !state.leaders().all(has_applied)
            }
        }
    }
}

/// Checks that the leaders of the last commit's term and of later terms have all committed entries.
/// A commit always ends at an entry of the term in which it happens.
fn leaders_have_committed(state: &State) -> bool {
    let committed = state.history.committed;
    let terms = committed.last_term().max(1)..=state.last_term;
    let logs = terms.map(|term| state.sent[term]);
    // Skips the terms that all members have left, because the model clears their logs.
    logs.filter(|log| log.last_index() > 0)
        .all(|log| log.starts_with(committed))
}

fn follower_is_ahead_of_leader(state: &State) -> bool {
    let committed = state.history.committed;
    let mut leaders = state.leaders().map(|id| &state.members[id]);
    leaders.any(|it| it.term == committed.last_term() && it.commit < committed.last_index())
}

fn may_answer(rules: &Rules, state: &State, condition: impl Fn(AnswerRead) -> bool) -> bool {
    let mut is_found = false;
    state.offer_answers(rules, &mut |answer| is_found |= condition(answer));
    is_found
}
