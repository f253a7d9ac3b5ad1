//! Chooses the best leader, as a pure function of the members' health reports.
//!
//! The first row in which two members differ decides between them:
//!
//! | the better member has | because |
//! |---|---|
//! | a better [`Condition`] | a stalled leader still sends heartbeats, so no follower would depose it |
//! | links to more voters | a follower without a link to the leader serves nothing |
//! | much faster log writes | a slow leader falls behind, and then holds up all writes |
//! | a higher priority, and no slower log writes | the operator knows where the clients are |
//!
//! The comparison is relative, so leadership does not move if the disks of all members are slow.

use std::cmp::Reverse;

use varve_engine::mutations::{Mutation, is_on};

use super::report::{Condition, Report};
use crate::tuning::{MUCH_SLOWER, SLOWER, Slowness};

/// Why another member should lead, from the most urgent reason to the least.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reason {
    Stalled,
    Leaves,
    Impaired,
    CutLink,
    SlowDisk,
    Priority,
}

/// A reachable voter that could take over leadership.
#[derive(Debug, Clone, Copy)]
pub(super) struct Candidate {
    pub(super) id: u64,
    pub(super) report: Report,
    /// The index of the last entry that the candidate has acknowledged.
    pub(super) matched: u64,
    /// Whether the candidate's replication lag and apply lag are small enough for it to take over
    /// leadership. Writes would wait while it catches up.
    pub(super) is_current: bool,
    /// The tick at which the candidate was last offered leadership, or 0.
    pub(super) offered_at: u64,
}

/// Returns the best of the members that would be a better leader, with the reason. `tick` is the
/// resolution of write latencies, in microseconds.
pub(super) fn choose(
    leader: &Report,
    candidates: &[Candidate],
    tick: u64,
) -> Option<(Candidate, Reason)> {
    let is_slow = |it: &Candidate| {
        let is_faster = |other: &Candidate| is_slower(&it.report, &other.report, MUCH_SLOWER, tick);
        candidates.iter().any(is_faster)
    };
    let with_reason = |it: &Candidate| {
        let reason = reason(leader, &it.report, tick)?;
        // Do not choose a slow member for its priority. It would soon hand over to a faster one,
        // and leadership would rotate among three members.
        let is_futile = reason == Reason::Priority && is_slow(it);
        (!is_futile).then_some((*it, reason))
    };
    let rank = |(it, reason): &(Candidate, Reason)| {
        (
            *reason,
            it.report.condition,
            it.offered_at,
            Reverse((it.is_current, it.report.links, !is_slow(it))),
            Reverse((it.report.priority, it.matched, it.id)),
        )
    };
    candidates.iter().filter_map(with_reason).min_by_key(rank)
}

/// Returns why `other` would be a better leader, if it would.
fn reason(leader: &Report, other: &Report, tick: u64) -> Option<Reason> {
    match leader.condition {
        own if other.condition > own => return None,
        Condition::Stalled => {
            return (other.condition != Condition::Stalled).then_some(Reason::Stalled);
        }
        Condition::Leaves => {
            return (other.condition != Condition::Leaves).then_some(Reason::Leaves);
        }
        Condition::Impaired if other.condition == Condition::Works => {
            return Some(Reason::Impaired);
        }
        Condition::Impaired | Condition::Works => {}
    }
    if other.links != leader.links && !is_on(Mutation::CutLinkIgnored) {
        return (other.links > leader.links).then_some(Reason::CutLink);
    }
    if is_slower(leader, other, MUCH_SLOWER, tick) && !is_on(Mutation::SlowLeaderLeads) {
        return Some(Reason::SlowDisk);
    }
    let is_wanted = other.priority > leader.priority && !is_slower(other, leader, SLOWER, tick);
    is_wanted.then_some(Reason::Priority)
}

/// Returns whether the log writes of `one` are known to be slower than those of `other`.
fn is_slower(one: &Report, other: &Report, by: Slowness, tick: u64) -> bool {
    let margin = by.micros.max(by.ticks * tick);
    let times = one.write_micros.zip(other.write_micros);
    times.is_some_and(|(one, other)| {
        one >= other.saturating_mul(by.factor) && one >= other.saturating_add(margin)
    })
}

impl Reason {
    /// Returns a text that explains why the leader transfers leadership to `other`.
    pub(super) fn explain(self, leader: &Report, other: &Report) -> String {
        let millis = |report: &Report| report.write_micros.unwrap_or(0) / 1000;
        match self {
            Self::Stalled => "this member's log or store takes no entries".to_owned(),
            Self::Leaves => "this member stops or is being removed".to_owned(),
            Self::Impaired => "this member is damaged, or its disk is full".to_owned(),
            Self::CutLink => format!(
                "it has working links to {} other voters, and this member to {}",
                other.links, leader.links
            ),
            Self::SlowDisk => format!(
                "its log writes take {} ms, and this member's {} ms",
                millis(other),
                millis(leader)
            ),
            Self::Priority => format!(
                "its --leader-priority is {}, and this member's {}",
                other.priority, leader.priority
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: u64 = 10_000;

    const HEALTHY: Report = Report {
        condition: Condition::Works,
        links: 2,
        write_micros: Some(2_000),
        priority: 0,
        applied: 0,
    };

    fn with(change: impl FnOnce(&mut Report)) -> Report {
        let mut report = HEALTHY;
        change(&mut report);
        report
    }

    fn writing_in(millis: u64) -> Report {
        with(|it| it.write_micros = Some(millis * 1000))
    }

    fn candidates(reports: [Report; 2]) -> Vec<Candidate> {
        let candidate = |(id, report)| Candidate {
            id,
            report,
            matched: 10 - id,
            is_current: true,
            offered_at: 0,
        };
        (1..).zip(reports).map(candidate).collect()
    }

    fn chosen(leader: Report, others: [Report; 2]) -> Option<(u64, Reason)> {
        choose(&leader, &candidates(others), TICK).map(|(it, reason)| (it.id, reason))
    }

    #[test]
    fn a_leader_keeps_leadership_unless_another_members_disk_links_or_condition_are_clearly_better()
    {
        let stalled = with(|it| it.condition = Condition::Stalled);
        let lonely = with(|it| it.links = 1);
        let slow_favourite = Report {
            priority: 1,
            ..writing_in(15)
        };
        for (leader, other) in [
            (HEALTHY, HEALTHY),
            (HEALTHY, Report::UNKNOWN),
            (stalled, stalled),
            (lonely, lonely),
            (writing_in(19), writing_in(0)),
            (writing_in(200), writing_in(70)),
            (writing_in(200), lonely),
            (writing_in(200), with(|it| it.write_micros = None)),
            (lonely, with(|it| it.condition = Condition::Impaired)),
            (HEALTHY, slow_favourite),
        ] {
            assert_eq!(chosen(leader, [other; 2]), None, "{leader:?} {other:?}");
        }
    }

    #[test]
    fn leadership_goes_to_the_best_member_and_the_most_urgent_reason_is_reported() {
        let stalled = with(|it| it.condition = Condition::Stalled);
        let leaves = with(|it| it.condition = Condition::Leaves);
        let damaged = with(|it| it.condition = Condition::Impaired);
        let lonely = with(|it| it.links = 1);
        let favourite = with(|it| it.priority = 1);
        for (leader, others, id, reason) in [
            (stalled, [Report::UNKNOWN; 2], 1, Reason::Stalled),
            (stalled, [damaged, lonely], 2, Reason::Stalled),
            (leaves, [stalled, damaged], 2, Reason::Leaves),
            (leaves, [writing_in(50), HEALTHY], 2, Reason::Leaves),
            (leaves, [HEALTHY, favourite], 2, Reason::Leaves),
            (damaged, [damaged, lonely], 2, Reason::Impaired),
            (lonely, [lonely, writing_in(50)], 2, Reason::CutLink),
            (writing_in(50), [HEALTHY; 2], 1, Reason::SlowDisk),
            (HEALTHY, [HEALTHY, favourite], 2, Reason::Priority),
        ] {
            assert_eq!(chosen(leader, others), Some((id, reason)), "{others:?}");
        }
    }

    #[test]
    fn a_member_that_ignored_a_leadership_transfer_is_tried_last() {
        let mut others = candidates([HEALTHY; 2]);
        others[0].offered_at = 7;
        let leaves = with(|it| it.condition = Condition::Leaves);
        assert_eq!(choose(&leaves, &others, TICK).unwrap().0.id, 2);
    }

    #[test]
    fn a_high_priority_member_is_not_chosen_as_leader_if_it_lags_or_its_disk_is_much_slower() {
        let favourite = |millis| Report {
            priority: 1,
            ..writing_in(millis)
        };
        let mut others = candidates([favourite(2), HEALTHY]);
        others[0].is_current = false;
        let leaves = with(|it| it.condition = Condition::Leaves);
        assert_eq!(choose(&leaves, &others, TICK).unwrap().0.id, 2);
        assert_eq!(
            chosen(writing_in(19), [favourite(35), writing_in(10)]),
            None
        );
    }

    #[test]
    fn two_members_never_both_consider_the_other_a_better_leader() {
        use Condition::*;
        let mut reports = Vec::new();
        for condition in [Works, Impaired, Leaves, Stalled] {
            for write_micros in [0, 9, 10, 20, 30, 60, 200].map(|ms| Some(ms * 1000)) {
                for (links, priority) in [(1, 0), (1, 1), (2, 0), (2, 1)] {
                    reports.push(Report {
                        condition,
                        links,
                        write_micros,
                        priority,
                        applied: 0,
                    });
                }
            }
        }
        for one in &reports {
            for other in &reports {
                let both = reason(one, other, TICK).zip(reason(other, one, TICK));
                assert_eq!(both, None, "{one:?} {other:?}");
            }
        }
    }
}
