//! Compares the members' states while they run.
//!
//! Each store keeps a running hash of its live state ([`View::hash`]). Periodically the leader
//! sends the other members its own hash, with the entry and the revision that it belongs to, and
//! each member answers with its hash at that point. If they differ, the leader raises the alarm
//! CORRUPT: for the members that differ from a majority of the voters, or for no member by name (id
//! 0) if no state has a majority. This costs a message to each member and one lookup in its undo
//! log; nothing is scanned.
//!
//! While the alarm is active nothing is written ([`crate::node::state_machine`]), and the
//! member that it names serves no requests and does not lead. It heals only if its own state
//! differs, because a client can activate the alarm for any member.
//!
//! [`View::hash`]: varve_engine::mvcc::View::hash

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use varve_types::fields::message;
use varve_types::{AlarmAction, AlarmKind, AlarmRequest, Command, DecodeError, Reader};

use super::raft_node::RaftNode;
use crate::responder::{Proposal, Responder};
use crate::tuning::{
    ALARM_RETRY_ELECTION_TIMEOUTS, MAX_COMPARISON_ROUNDS, UNDECIDED_ROUNDS_BEFORE_ALARM,
};
use crate::wire;

/// The revision and hashes of a member's store, which members compare to detect divergence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct StateHash {
    pub(crate) revision: i64,
    pub(crate) hash: u128,
    /// The XOR of the hash of the leases, the hash of users and roles, and the logical data size
    /// that counts against the quota. These have no MVCC history, so members can compare this value
    /// only at the same applied index.
    pub(crate) unversioned: u128,
}

impl StateHash {
    /// The placeholder that a member sends for its hash of leases, users and roles if it has applied past
    /// the compared index, and so no longer has that hash.
    pub(crate) const NOT_COMPARED: u128 = u128::MAX;

    /// Returns whether this answer equals the leader's state, as far as it was compared.
    pub(crate) fn agrees_with(self, leader: Self) -> bool {
        self == leader || self == leader.versioned()
    }

    fn versioned(self) -> Self {
        Self {
            unversioned: Self::NOT_COMPARED,
            ..self
        }
    }
}

message!(StateHash {
    revision,
    hash,
    unversioned
});

/// A log index, with the hash of the store after that entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct StateMark {
    pub(crate) index: u64,
    pub(crate) state: StateHash,
}

impl StateMark {
    /// Encodes this index and state hash as a reply to the leader.
    pub(super) fn answer(&self) -> Bytes {
        self.encode(wire::STATE_ANSWER)
    }

    fn encode(&self, kind: u8) -> Bytes {
        let mut out = wire::start(kind, &self.index);
        self.state.encode(&mut out);
        Bytes::from(out)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        reader.u8("message kind")?;
        let index = reader.u64("index")?;
        let state = StateHash::decode(&mut reader)?;
        reader.finish()?;
        Ok(Self { index, state })
    }
}

/// One comparison of the leader's state hash with those of the other members.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Round {
    mark: StateMark,
    answers: BTreeMap<u64, StateHash>,
}

/// The result of one comparison of state hashes.
#[derive(Debug, PartialEq, Eq)]
enum RoundVerdict {
    /// All members that answered have the same state hash.
    Same,
    /// These members differ from a majority of the voters.
    Differ(Vec<u64>),
    /// Some answers differ, and no state has a majority. The verdict is final once all voters have
    /// answered.
    Unclear { is_final: bool },
}

/// The state of the periodic check that all members have the same state hash.
#[derive(Default)]
pub(super) struct StateComparison {
    /// Ticks between two of the leader's checks that all members have the same state hash. 0 turns the checks
    /// off.
    interval_ticks: u64,
    /// This member's applied index, with the hash of its state at that index.
    newest: StateMark,
    rounds: VecDeque<Round>,
    /// The number of consecutive comparisons in which no majority had the same state hash.
    unclear_rounds: u32,
    /// Whether this member's state differed in the last comparison: from the leader's or, if this
    /// member led, from the majority's.
    pub(super) differs: bool,
    /// The tick at which the CORRUPT alarm was last proposed for each member, by member id.
    raised: BTreeMap<u64, u64>,
    /// The tick of the next comparison of state hashes. A new leader begins one within an election timeout,
    /// however long the interval is.
    due_at: u64,
    /// The index that a due comparison waits for the applier to reach. With an older mark, the others would
    /// have applied past it, and could not compare [all of their state](StateHash::unversioned).
    awaited: Option<u64>,
    checks: u64,
    /// The number of state hashes that other members have returned to this one while it led.
    pub(super) answers: u64,
    mismatches: u64,
}

impl StateComparison {
    /// Creates the state for a comparison of state hashes every `interval_ticks`. 0 turns it off.
    pub(super) fn new(interval_ticks: u64) -> Self {
        Self {
            interval_ticks,
            ..Self::default()
        }
    }

    /// Records this member's newest applied index and state hash.
    pub(super) fn applied(&mut self, mark: StateMark) {
        debug_assert!(
            mark.index >= self.newest.index,
            "{mark:?} after {:?}",
            self.newest
        );
        self.newest = mark;
    }

    /// Returns how many comparisons were started, and how many answers revealed a mismatch.
    pub(super) fn counts(&self) -> (u64, u64) {
        (self.checks, self.mismatches)
    }

    /// Begins a comparison of state hashes, and closes the previous one. Returns the closed
    /// comparison if too many in a row had no majority.
    fn begin_round(&mut self, round: Round, voters: &[u64]) -> Option<Round> {
        // A comparison is evaluated when it closes, because the first answers may come from the
        // minority.
        let ended = self.rounds.back().filter(|ended| ended.answers.len() > 1);
        let undecided = match ended.map(|ended| judge(&ended.answers, voters)) {
            Some(RoundVerdict::Unclear { .. }) => {
                self.unclear_rounds += 1;
                let ended = self.rounds.back().cloned();
                ended.filter(|_| self.unclear_rounds >= UNDECIDED_ROUNDS_BEFORE_ALARM)
            }
            Some(RoundVerdict::Same | RoundVerdict::Differ(_)) => {
                self.unclear_rounds = 0;
                None
            }
            None => None, // no other member answered, so there is no verdict
        };
        self.checks += 1;
        self.rounds.push_back(round);
        if self.rounds.len() > MAX_COMPARISON_ROUNDS {
            self.rounds.pop_front();
        }
        undecided
    }
}

/// Finds the members whose state hash differs from the majority's. `voters` names all voters;
/// learners may have answered too.
fn judge(states: &BTreeMap<u64, StateHash>, voters: &[u64]) -> RoundVerdict {
    let mut complete = states.clone();
    complete.retain(|_, state| state.unversioned != StateHash::NOT_COMPARED);
    let verdict = vote(&complete, voters);
    if complete.len() == states.len() || matches!(verdict, RoundVerdict::Differ(_)) {
        return verdict;
    }
    let versioned = states.iter().map(|(id, state)| (*id, state.versioned()));
    vote(&versioned.collect(), voters)
}

fn vote(states: &BTreeMap<u64, StateHash>, voters: &[u64]) -> RoundVerdict {
    let mut found = states.values();
    let first = found.next();
    if found.all(|state| Some(state) == first) {
        return RoundVerdict::Same;
    }
    let of_voters = || voters.iter().filter_map(|id| states.get(id));
    let majority = of_voters().find(|state| {
        let count = of_voters().filter(|other| other == state).count();
        count > voters.len() / 2
    });
    match majority {
        Some(state) => {
            let others = states.iter().filter(|(_, other)| *other != state);
            RoundVerdict::Differ(others.map(|(id, _)| *id).collect())
        }
        None => RoundVerdict::Unclear {
            is_final: of_voters().count() == voters.len(),
        },
    }
}

impl StateComparison {
    /// Schedules the periodic comparison. Called once per tick, with the index of the last committed
    /// entry that is on its way to the applier.
    pub(super) fn tick(&mut self, raft: &RaftNode, handed: u64) {
        if !raft.is_leader() {
            self.rounds.clear();
            self.unclear_rounds = 0;
            self.awaited = None;
            self.due_at = raft.tick + self.interval_ticks.min(raft.settings.election_ticks);
            return;
        }
        if self.interval_ticks == 0 || raft.tick < self.due_at || self.newest.index == 0 {
            return;
        }
        self.due_at = raft.tick.saturating_add(self.interval_ticks);
        if raft.membership.members().any(|it| it.id != raft.own_id()) {
            // A comparison waits for a slow applier only until the next one is due.
            self.awaited = Some(if self.is_waiting() { 0 } else { handed });
        }
    }

    /// Returns whether a comparison waits for the applier.
    pub(super) fn is_waiting(&self) -> bool {
        self.awaited.is_some()
    }

    /// Begins a comparison if one is due. Returns an alarm to propose, if one is due.
    pub(super) fn poll(&mut self, raft: &mut RaftNode) -> Option<Proposal> {
        (self.awaited).take_if(|index| raft.is_leader() && *index <= self.newest.index)?;
        let own_id = raft.own_id();
        let mark = self.newest;
        raft.send_to_others(&mark.encode(wire::STATE));
        let round = Round {
            mark,
            answers: BTreeMap::from([(own_id, mark.state)]),
        };
        let undecided = self.begin_round(round, &voter_ids(raft))?;
        self.raise(raft, 0, undecided.mark, &undecided.answers)
    }

    /// Handles another member's answer to this leader. Returns the alarms to propose.
    pub(super) fn answered(
        &mut self,
        raft: &RaftNode,
        from: u64,
        bytes: &[u8],
    ) -> Result<Vec<Proposal>, DecodeError> {
        let answer = StateMark::decode(bytes)?;
        if !raft.is_leader() || raft.membership.get(from).is_none() {
            return Ok(Vec::new());
        }
        let mut rounds = self.rounds.iter_mut();
        let Some(round) = rounds.rfind(|round| round.mark.index == answer.index) else {
            return Ok(Vec::new());
        };
        round.answers.insert(from, answer.state);
        self.answers += 1;
        let mark = round.mark;
        let states = round.answers.clone();
        let verdict = judge(&states, &voter_ids(raft));
        if verdict != RoundVerdict::Same {
            self.mismatches += 1;
        }
        let suspects = match verdict {
            RoundVerdict::Differ(members) => {
                self.unclear_rounds = 0;
                self.differs = members.contains(&raft.own_id());
                members
            }
            RoundVerdict::Unclear { is_final: true } => vec![0],
            // Raise no alarm yet, because more answers may come.
            RoundVerdict::Same | RoundVerdict::Unclear { is_final: false } => Vec::new(),
        };
        let alarms = suspects.into_iter();
        Ok(alarms
            .filter_map(|id| self.raise(raft, id, mark, &states))
            .collect())
    }

    /// Returns a proposal that raises the CORRUPT alarm for a member, unless the alarm is active or
    /// was proposed recently.
    fn raise(
        &mut self,
        raft: &RaftNode,
        member_id: u64,
        mark: StateMark,
        states: &BTreeMap<u64, StateHash>,
    ) -> Option<Proposal> {
        let kind = AlarmKind::Corrupt;
        let retry_interval = ALARM_RETRY_ELECTION_TIMEOUTS * raft.settings.election_ticks;
        let raised = self.raised.get(&member_id);
        let is_proposed = raised.is_some_and(|tick| raft.tick < tick + retry_interval);
        if is_proposed || raft.membership.has_alarm(member_id, kind) {
            return None;
        }
        self.raised.insert(member_id, raft.tick);
        let list: Vec<_> = states
            .iter()
            .map(|(id, state)| {
                format!("{id:x}: {:032x} at revision {}", state.hash, state.revision)
            })
            .collect();
        tracing::error!(
            "data corruption: the members' states differ after entry {}, alarm CORRUPT for member \
             {member_id:x}; {}",
            mark.index,
            list.join(", ")
        );
        let command = Command::Alarm(AlarmRequest {
            action: AlarmAction::Activate,
            member_id,
            kind: Some(kind),
        });
        let responder = Responder::new(|outcome| {
            if let Err(error) = outcome {
                tracing::warn!("the alarm CORRUPT was not raised: {error}");
            }
        });
        Some(Proposal::of(&command, responder))
    }
}

fn voter_ids(raft: &RaftNode) -> Vec<u64> {
    raft.membership.voters().map(|voter| voter.id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn states(list: &[(u64, u128)]) -> BTreeMap<u64, StateHash> {
        let state = |hash| StateHash {
            revision: 5,
            hash,
            unversioned: 0,
        };
        list.iter().map(|(id, hash)| (*id, state(*hash))).collect()
    }

    #[test]
    fn lease_and_user_hashes_are_ignored_for_a_member_that_applied_past_the_compared_index() {
        let judge = |unversioned: [u128; 3]| {
            let mut states = states(&[(1, 7), (2, 7), (3, 7)]);
            for (state, hash) in states.values_mut().zip(unversioned) {
                state.unversioned = hash;
            }
            judge(&states, &[1, 2, 3])
        };
        assert_eq!(judge([1, StateHash::NOT_COMPARED, 2]), RoundVerdict::Same);
        assert_eq!(judge([1, 2, 2]), RoundVerdict::Differ(vec![1]));
    }

    #[test]
    fn members_whose_state_hash_differs_from_the_majority_are_reported() {
        let voters = [1, 2, 3];
        let judge = |list: &[(u64, u128)]| judge(&states(list), &voters);
        assert_eq!(judge(&[(1, 7), (2, 7), (3, 7)]), RoundVerdict::Same);
        assert_eq!(judge(&[(1, 7)]), RoundVerdict::Same);
        assert_eq!(
            judge(&[(1, 7), (2, 8)]),
            RoundVerdict::Unclear { is_final: false }
        );
        assert_eq!(
            judge(&[(1, 7), (2, 8), (3, 8)]),
            RoundVerdict::Differ(vec![1])
        );
        assert_eq!(
            judge(&[(1, 7), (2, 8), (3, 9)]),
            RoundVerdict::Unclear { is_final: true }
        );
        // A learner does not count towards the majority, but is reported if it differs.
        assert_eq!(
            judge(&[(1, 7), (2, 7), (4, 9)]),
            RoundVerdict::Differ(vec![4])
        );
        assert_eq!(
            judge(&[(1, 7), (4, 9)]),
            RoundVerdict::Unclear { is_final: false }
        );
    }

    /// Runs rounds with these answers, in this order. Returns how many of the rounds raise an alarm
    /// that names no member.
    fn unnamed(rounds: u64, voters: &[u64], answers: &[(u64, u128)]) -> usize {
        let mut comparison = StateComparison::new(1);
        let round = |index, answers: &[(u64, u128)]| Round {
            mark: StateMark {
                index,
                ..StateMark::default()
            },
            answers: states(answers),
        };
        let ended = (1..=rounds).filter(|index| {
            let begun = round(*index, &answers[..1]);
            let ended = comparison.begin_round(begun, voters);
            comparison.rounds.back_mut().unwrap().answers = states(answers);
            ended.is_some()
        });
        ended.count()
    }

    #[test]
    fn the_cluster_wide_corrupt_alarm_is_raised_only_if_state_hashes_repeatedly_have_no_majority() {
        let rounds = u64::from(UNDECIDED_ROUNDS_BEFORE_ALARM);
        // There is a majority in the end, whichever member answers first.
        let named = [(1, 7), (2, 8), (3, 7)];
        assert_eq!(unnamed(5 * rounds, &[1, 2, 3], &named), 0);
        // Two against two, and the fifth does not answer: no state has a majority.
        let voters = [1, 2, 3, 4, 5];
        let split = [(1, 7), (2, 7), (3, 8), (4, 8)];
        assert_eq!(unnamed(rounds, &voters, &split), 0);
        assert_eq!(unnamed(rounds + 1, &voters, &split), 1);
        assert_eq!(
            unnamed(5 * rounds, &[1, 2, 3], &[(1, 7)]),
            0,
            "all are away"
        );
    }

    #[test]
    fn state_hash_messages_survive_encoding_and_decoding() {
        let mark = StateMark {
            index: 3,
            state: StateHash {
                revision: 4,
                hash: 5 << 64 | 6,
                unversioned: 7,
            },
        };
        let bytes = mark.encode(wire::STATE);
        assert_eq!(StateMark::decode(&bytes), Ok(mark));
        for cut in 0..bytes.len() {
            assert!(StateMark::decode(&bytes[..cut]).is_err());
        }
    }
}
