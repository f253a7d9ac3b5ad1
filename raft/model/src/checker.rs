//! Runs the model checker stateright over the model's steps and properties.

use std::fmt;

use stateright::{Checker, HasDiscoveries, Model, Path, Property};

use crate::early_commit::EarlyCommitStep;
use crate::properties::{Invariant, Milestone};
use crate::proposals::ProposalStep;
use crate::raft::RaftStep;
use crate::reads::AnswerRead;
use crate::scenario::{Guard, Rules, Scenario};
use crate::state::State;

const SAFETY: &str = "all invariants hold";

/// Visits every state of a scenario, with all safety conditions (guards) enabled. Returns the
/// number of states.
///
/// # Panics
/// Panics with a trace if a state violates an invariant. Panics if no state reaches a milestone.
pub fn verify(scenario: Scenario, milestones: &[Milestone]) -> usize {
    let rules = Rules {
        scenario,
        missing_guard: None,
    };
    let checker = Search::new(rules, Goal::Violate(Invariant::ALL.to_vec())).run();
    if let Some(path) = checker.discovery(SAFETY) {
        let violated = Invariant::ALL
            .into_iter()
            .find(|it| !it.holds_in(path.last_state()));
        panic!("{violated:?} is violated by:\n{}", trace(path).join("\n"));
    }
    // A search has no time or depth limit. Unless it finds a violation, it runs until it has
    // visited every state.
    assert!(checker.is_done(), "the search is incomplete");
    for &milestone in milestones {
        let search = Search::new(rules, Goal::Reach(milestone)).run();
        assert!(
            !search.discoveries().is_empty(),
            "no state reaches {milestone:?}"
        );
    }
    checker.unique_state_count()
}

/// Returns the steps of a shortest trace that violates an invariant once a guard is left out.
/// Returns `None` if the scenario has no such trace.
pub fn find_violation(
    scenario: Scenario,
    missing_guard: Guard,
    invariant: Invariant,
) -> Option<Vec<String>> {
    let rules = Rules {
        scenario,
        missing_guard: Some(missing_guard),
    };
    let checker = Search::new(rules, Goal::Violate(vec![invariant])).run();
    checker.discovery(SAFETY).map(trace)
}

fn trace(path: Path<State, Step>) -> Vec<String> {
    let states = path.clone().into_states();
    let leaders = states[0]
        .leaders()
        .map(|id| format!("member {id} leads term 1"));
    let steps = path.into_actions().into_iter().map(|step| step.to_string());
    leaders.chain(steps).collect()
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Raft(RaftStep),
    EarlyCommit(EarlyCommitStep),
    Read(AnswerRead),
    Proposal(ProposalStep),
}

impl fmt::Display for Step {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Raft(step) => write!(formatter, "{step:?}"),
            Self::EarlyCommit(step) => write!(formatter, "{step:?}"),
            Self::Read(step) => write!(formatter, "{step:?}"),
            Self::Proposal(step) => write!(formatter, "{step:?}"),
        }
    }
}

/// The state at which a search stops.
///
/// Each search has one property. With several, stateright would continue after it has found a state
/// for one of them, and replace the trace to that state with longer ones.
enum Goal {
    Violate(Vec<Invariant>),
    Reach(Milestone),
}

struct Search {
    rules: Rules,
    goal: Goal,
}

impl Search {
    fn new(rules: Rules, goal: Goal) -> Self {
        Self { rules, goal }
    }

    /// Searches breadth-first, on one thread.
    fn run(self) -> impl Checker<Self> {
        self.checker()
            .finish_when(HasDiscoveries::Any)
            .spawn_bfs()
            .join()
    }

    fn is_goal(&self, state: &State) -> bool {
        match &self.goal {
            Goal::Violate(invariants) => invariants.iter().any(|it| !it.holds_in(state)),
            Goal::Reach(milestone) => milestone.holds_in(&self.rules, state),
        }
    }
}

impl Model for Search {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        let leaders = self.rules.scenario.membership.first_leaders();
        leaders
            .map(|leader| State::with_first_leader(&self.rules, leader))
            .collect()
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        let rules = &self.rules;
        if rules.scenario.has_reads {
            state.offer_answers(rules, &mut |step| steps.push(Step::Read(step)));
        }
        state.offer_raft_steps(rules, &mut |step| steps.push(Step::Raft(step)));
        state.offer_early_commit_steps(rules, &mut |step| steps.push(Step::EarlyCommit(step)));
        if rules.scenario.has_proposal {
            state.offer_proposal_steps(rules, &mut |step| steps.push(Step::Proposal(step)));
        }
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        let rules = &self.rules;
        let mut next = *state;
        match step {
            Step::Raft(step) => next.take_raft_step(step),
            Step::EarlyCommit(step) => next.take_early_commit_step(rules, step),
            Step::Read(step) => next.answer_read(rules, step),
            Step::Proposal(step) => next.take_proposal_step(rules, step),
        }
        if next == *state {
            return None;
        }
        if rules.scenario.has_instant_sync {
            for id in rules.scenario.membership.ids() {
                next.sync_whole_log(id);
            }
        }
        if rules.scenario.has_reads {
            next.request_reads(rules);
        }
        next.forget_spent_messages(rules);
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let property = match self.goal {
            Goal::Violate(_) => {
                Property::always(SAFETY, |search: &Self, state| !search.is_goal(state))
            }
            Goal::Reach(_) => Property::sometimes("the milestone is reached", Self::is_goal),
        };
        vec![property]
    }
}
