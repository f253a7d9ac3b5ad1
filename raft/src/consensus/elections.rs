//! Chooses each member's election timeout.

use std::ops::RangeInclusive;

use varve_engine::random;

use super::raft_node::RaftNode;
use crate::tuning::MIN_ELECTION_SLOT_TICKS;

/// Returns the ticks without a leader after which a member may stand for election: 1.1 to
/// 1.4 election timeouts.
///
/// Before one timeout has passed, the other members would ignore the request, because they have
/// heard from the leader too recently. The extra tenth allows for clock drift. The Raft paper goes
/// up to two timeouts, but writes would then wait longer than necessary. With ten ticks per
/// heartbeat, this range is wide enough to avoid split votes.
pub(super) fn range(election_ticks: u64) -> RangeInclusive<u64> {
    let first = election_ticks + election_ticks.div_ceil(10);
    first..=first.max(election_ticks * 14 / 10)
}

/// Returns the ticks without a leader after which this member stands for election.
///
/// Each voter has a part of the range to itself, so that two voters do not ask for votes at
/// the same time and cost the cluster another timeout. The parts rotate with the terms, so
/// that a voter that cannot win is not always the first. Within its part, the value is drawn
/// anew for each timeout that passes. raft-rs would ask the thread's random generator; this
/// function depends on the inputs alone, so a simulated run can be repeated.
pub(super) fn timeout(raft: &RaftNode) -> usize {
    let settings = &raft.settings;
    let round = raft.tick / settings.election_ticks;
    let draw = random::mix(settings.incarnation ^ round.wrapping_mul(random::STEP));
    let own_place = place(raft, settings.member_id);
    let count = raft.membership.voters().count() as u64;
    pick(range(settings.election_ticks), own_place, count, draw) as usize
}

/// Returns the place of a voter in the order in which the voters stand for election in this term.
pub(super) fn place(raft: &RaftNode, id: u64) -> u64 {
    let before = raft.membership.voters().filter(|voter| voter.id < id);
    let count = raft.membership.voters().count().max(1);
    (raft.term() % count as u64 + before.count() as u64) % count as u64
}

/// Returns an election timeout: maps the random `draw` into the slice of `range` that belongs to
/// voter `rank` of `count`. Only the first half of a slice is used, which keeps the voters'
/// timeouts apart.
fn pick(range: RangeInclusive<u64>, rank: u64, count: u64, draw: u64) -> u64 {
    let width = range.end() - range.start() + 1;
    // A member that joins knows of no voters yet.
    let count = count.max(1);
    let part = width / count;
    let offset = if part < MIN_ELECTION_SLOT_TICKS {
        draw % width
    } else {
        rank % count * part + draw % part.div_ceil(2)
    };
    range.start() + offset
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_election_timeouts_of_the_voters_do_not_overlap() {
        let range = range(100);
        for count in 1..=7 {
            for term in 0..10 {
                let part = |rank| {
                    let picks = (0..1000).map(|draw| pick(range.clone(), term + rank, count, draw));
                    let picks: Vec<_> = picks.collect();
                    (*picks.iter().min().unwrap(), *picks.iter().max().unwrap())
                };
                let mut parts: Vec<_> = (0..count).map(part).collect();
                parts.sort_unstable();
                let is_within = |(first, last)| range.contains(first) && range.contains(last);
                assert!(parts.iter().all(|(first, last)| is_within((first, last))));
                let are_apart = |pair: &[(u64, u64)]| pair[0].1 + 2 <= pair[1].0;
                assert!(parts.windows(2).all(are_apart), "{parts:?}");
            }
        }
    }

    #[test]
    fn voters_draw_election_timeouts_from_the_whole_range_if_it_is_too_short_to_split_among_them() {
        let short = range(20);
        let picks: Vec<_> = (0..1000)
            .map(|draw| pick(short.clone(), 1, 3, draw))
            .collect();
        assert_eq!(picks.iter().min(), Some(short.start()));
        assert_eq!(picks.iter().max(), Some(short.end()));
        pick(short, 0, 0, 7);
    }
}
