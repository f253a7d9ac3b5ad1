//! The other voters' newest health reports, and which links to them work.

use std::collections::BTreeMap;

use super::report::{Condition, Report};
use crate::consensus::raft_node::RaftNode;
use crate::tuning::{DEAF_ELECTION_TENTHS, ISOLATION_ELECTION_TENTHS};

struct Peer {
    report: Report,
    /// The tick since which all the peer's health reports say that it receives no messages from
    /// this member.
    deaf_since: Option<u64>,
    /// Whether the peer has ever reported that it receives messages from this member.
    has_heard: bool,
}

/// The latest health report of each voter that has sent one, by member id.
#[derive(Default)]
pub(super) struct Peers(BTreeMap<u64, Peer>);

impl Peers {
    /// Stores a member's report. `hears` says whether that member receives messages from this one.
    pub(super) fn note(&mut self, raft: &RaftNode, from: u64, report: Report, hears: bool) {
        let earlier = self.0.get(&from);
        let deaf_since = earlier.and_then(|peer| peer.deaf_since);
        let peer = Peer {
            report,
            deaf_since: (!hears).then(|| deaf_since.unwrap_or(raft.tick)),
            has_heard: hears || earlier.is_some_and(|peer| peer.has_heard),
        };
        self.0.insert(from, peer);
        self.0.retain(|id, _| raft.membership.get(*id).is_some());
    }

    /// Forgets the report of a member whose process has exited. Its condition may differ after the
    /// restart.
    pub(super) fn forget(&mut self, id: u64) {
        self.0.remove(&id);
    }

    pub(super) fn report(&self, id: u64) -> Option<Report> {
        self.0.get(&id).map(|peer| peer.report)
    }

    /// Returns the number of other voters that this member receives messages from, except those
    /// that report receiving none from it. A voter without a health report counts, because its
    /// first report can wait behind a long message.
    pub(super) fn links(&self, raft: &RaftNode) -> u8 {
        let is_linked = |id: &u64| {
            let hears = self.0.get(id).is_none_or(|peer| peer.deaf_since.is_none());
            hears && raft.is_heard(*id, raft.settings.election_ticks)
        };
        let linked = raft.other_voters().filter(is_linked).count();
        u8::try_from(linked).unwrap_or(u8::MAX)
    }

    /// Returns whether a voter is stalled or stopping, or has lost a previously working link to
    /// this member.
    pub(super) fn has_failing_voter(&self, raft: &RaftNode) -> bool {
        let is_failing = |id| {
            self.0.get(&id).is_some_and(|peer| {
                peer.report.condition >= Condition::Leaves
                    || peer.has_heard && peer.deaf_since.is_some()
                    || !raft.is_heard(id, raft.settings.election_ticks)
            })
        };
        raft.other_voters().any(is_failing)
    }

    /// Returns whether this member has lately reached its leader, or enough voters to elect one.
    pub(super) fn is_in_touch(&self, raft: &RaftNode) -> bool {
        let is_reached = |id: &u64| {
            let deaf_since = self.0.get(id).and_then(|peer| peer.deaf_since);
            let deaf_ticks = deaf_since.map_or(0, |since| raft.tick - since);
            deaf_ticks < raft.settings.isolation_tenths(DEAF_ELECTION_TENTHS)
                && raft.is_heard(
                    *id,
                    raft.settings.isolation_tenths(ISOLATION_ELECTION_TENTHS),
                )
        };
        if !raft.is_leader() && is_reached(&raft.leader()) {
            return true;
        }
        let voters = raft.membership.voters().map(|voter| voter.id);
        let reached = voters.filter(|id| *id == raft.own_id() || is_reached(id));
        2 * reached.count() > raft.membership.voters().count()
    }
}
