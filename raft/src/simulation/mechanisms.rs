//! Coverage checks: the code paths (mechanisms) that a long run must reach. A checker proves
//! nothing about code that never ran.
//!
//! Each code path has a name, and a list of the fault profiles in which it can run.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use varve_types::{ClusterVersion, KeyRange};

use super::node::SimNode;
use super::plan::Profile::{self, *};
use super::report::Report;

type Profiles = &'static [Profile];

#[rustfmt::skip]
const ANY: Profiles = &[
    Everything, Membership, Disks, Network, BitRot, Fair, Single, SlowDisks, StuckDisks, FullStores, Pauses,
    Failovers, BadLinks,
];
#[rustfmt::skip]
const PEERS: Profiles =
    &[Everything, Membership, Disks, Network, BitRot, Fair, SlowDisks, StuckDisks, FullStores, Pauses, Failovers, BadLinks];
/// The simulation's fault profiles that cause leader changes and lagging followers.
const OUTAGES: Profiles = &[Everything, Membership, Disks, Network, BitRot, StuckDisks];

/// Reads a number from a member's metrics or state.
type Gauge = fn(&SimNode) -> u64;

/// The simulation's coverage checks that watch a metric: a code path's name, the fault profiles that must
/// reach it, and a function whose value rises when it runs. Falling metrics are inverted with `!`.
#[rustfmt::skip]
const GAUGED: &[(&str, Profiles, Gauge)] = &[
    ("snapshots installed", OUTAGES, SimNode::installed),
    ("snapshots resumed", OUTAGES, |node| get(&node.metrics().snapshots_resumed)),
    ("learner promoted", &[Membership, BitRot], |node| get(&node.metrics().promotions)),
    ("states compared", PEERS, |node| get(&node.metrics().state_checks)),
    ("read confirmed by a quorum", PEERS, |node| get(&node.metrics().read_rounds)),
    ("read confirmed by a follower's term", PEERS, |node| get(&node.metrics().quick_reads)),
    ("entry committed early", PEERS, |node| get(&node.metrics().early_commits)),
    ("entries deferred", PEERS, |node| node.replica().deferred_index().unwrap_or(0)),
    ("lost proposal sent again", &[Everything, Membership, Disks, Network, Failovers], |node| get(&node.metrics().proposals_repeated)),
    ("election after a broken connection", &[Everything, Disks, Network, Failovers], |node| get(&node.metrics().quick_elections)),
    ("leadership offered to a better member", &[Everything, Network, StuckDisks, Failovers], |node| get(&node.metrics().hand_overs)),
    ("stuck member kept its clients", &[Everything, Disks], |node| (node.handle.is_stuck() && !node.handle.refuses_requests()).into()),
    ("write waited at a member out of service", &[Everything, Network, Failovers], |node| (node.handle.refuses_requests() && node.replica().pending_proposals() > 0).into()),
    ("isolation noticed", &[Everything, Network, Failovers], |node| node.replica().status().is_isolated.into()),
    ("history kept for resumed watches", &[Everything, Network, Failovers], |node| has_resumable_history(node).into()),
    ("lease's deadline learned from the leader", OUTAGES, |node| node.replica().learned_deadlines()),
    ("stuck disk noticed", &[Everything, Disks, StuckDisks], |node| get(&node.metrics().disk_stalls)),
    ("stuck store noticed", &[Everything, Disks, FullStores], |node| node.replica().status().is_store_stuck.into()),
    ("log released for a full disk", &[Everything, Disks, Single], |node| node.replica().full_disk_releases),
    ("release overtook waiting writes", &[Everything, Disks], SimNode::early_releases),
    ("log lent its room to the store", &[Everything, Disks, FullStores], |node| node.handle.shared.has_log_lent_its_room.load(Ordering::Relaxed).into()),
    ("full member left its clients to others", &[Everything, Disks, FullStores], |node| (node.handle.lacks_space() && node.handle.do_others_serve()).into()),
    ("backlog reached its limit", OUTAGES, |node| (!node.replica().takes_entries()).into()),
    ("write waited for the window", ANY, |node| node.replica().unadmitted() as u64),
    ("checkpoint", ANY, |node| node.machine().backend().durable().index),
    ("compacted history removed", ANY, |node| get(&node.metrics().compacted_changes)),
    ("deletion surveyed", ANY, |node| !u64::from(node.machine().survey_pending())),
    ("deletion left pieces", ANY, |node| node.view().has_pieces().into()),
    ("pieces swept", ANY, |node| !u64::from(node.view().has_pieces())),
    ("quota used up", ANY, |node| node.handle.is_quota_used_up().into()),
    ("quota raised by another leader", OUTAGES, |node| node.members().quota_bytes()),
    ("history gave way", ANY, |node| get(&node.metrics().early_compactions)),
    ("cluster version held", ANY, |node| !u64::from(node.handle.auth().allowed_version().0)),
    ("cluster version rose to the newest", ANY, |node| (node.members().cluster_version() == ClusterVersion::NEWEST).into()),
    ("leader's clock went back", ANY, |node| has_unknown_time(node).into()),
    ("values swept", ANY, |node| node.machine().backend().value_stats().moved_bytes),
    ("value stored as a delta", ANY, |node| node.machine().backend().value_stats().deltas),
    ("value compressed alone", ANY, |node| node.machine().backend().value_stats().packed_values),
    ("value encoded again without a removed version", &[Everything], |node| node.machine().backend().value_stats().rebased_values),
    ("unused base removed", ANY, |node| node.machine().backend().value_stats().removed_bases),
    ("delta in an entry applied", PEERS, |node| get(&node.metrics().applied_deltas)),
    ("compare of a compressed transaction failed", PEERS, |node| get(&node.metrics().outdated_transactions)),
    ("frame in an entry applied", PEERS, |node| get(&node.metrics().applied_frames)),
    ("delta in an entry composed with the stored one", PEERS, |node| node.machine().backend().value_stats().composed_deltas),
    ("frame in an entry stored as it came", PEERS, |node| node.machine().backend().value_stats().adopted_frames),
    ("version made a base", ANY, |node| node.machine().backend().value_stats().promoted_values),
    ("long key stored", ANY, |node| node.view().count(KeyRange::Between(b"x07", b"x08"), 0).unwrap_or(0) as u64),
    ("vacuum", ANY, |node| node.machine().backend().vacuums().into()),
];

const DELTA_REPLAYED: &str = "delta in an entry replayed";
const DELTA_AFTER_SNAPSHOT: &str = "delta in an entry applied in a snapshot's store";
const DELTA_AFTER_ELECTION: &str = "delta in an entry applied under a new leader";

/// The simulation's coverage checks that use its own event counters: an event's name, and the fault profiles
/// that must trigger it.
const COUNTED: &[(&str, Profiles)] = &[
    ("terms led", ANY),
    ("leadership moved", &[Membership]),
    ("members changed", &[Membership, BitRot]),
    ("damaged member replaced", &[BitRot]),
    ("entries read back from the log", OUTAGES),
    ("unreadable entry replaced by a snapshot", OUTAGES),
    ("message postponed", &[Everything, Network, Pauses]),
    (
        "steady write done",
        &[
            Fair, SlowDisks, StuckDisks, FullStores, Pauses, Crowded, Failovers,
        ],
    ),
    ("write refused by the window", OUTAGES),
    ("abandoned write left out", &[Everything, Network, BadLinks]),
    ("write passed after a reset", &[BadLinks]),
    ("long message heard", &[BadLinks, Degraded]),
    ("quorum served beside degraded members", &[Degraded]),
    (
        "start from a summary of the log",
        &[Everything, Disks, Single],
    ),
    ("tick deferred", ANY),
    ("turn run by the log's thread", ANY),
    ("deferred entries released for a reader", OUTAGES),
    ("batch applied without waking the core", ANY),
    ("lease expired", ANY),
    ("lease revoked", ANY),
    ("guarded write passed", ANY),
    ("watches resumed", ANY),
    ("range deleted", ANY),
    ("range deleted in a transaction", ANY),
    ("key put into a deleted range", ANY),
    ("old revision read", ANY),
    ("old revision read in a transaction", ANY),
    ("held revision read after its compaction", ANY),
    ("compressed value stored", ANY),
    ("update at a member that lacks the former version", OUTAGES),
    (DELTA_REPLAYED, &[Everything, Disks]),
    (DELTA_AFTER_SNAPSHOT, OUTAGES),
    (DELTA_AFTER_ELECTION, OUTAGES),
    ("increment restored", ANY),
    ("defrag", ANY),
];

/// Returns whether the newest revision has no timestamp, although the one before it has one.
fn has_unknown_time(node: &SimNode) -> bool {
    let view = node.view();
    let has_time = |revision| view.time_of(revision).is_ok_and(|time| time.is_some());
    !has_time(view.revision()) && has_time(view.revision() - 1)
}

/// Returns whether a watch could resume before the compacted revision, after an outage.
fn has_resumable_history(node: &SimNode) -> bool {
    let view = node.view();
    node.handle.had_outage() && view.resumed(view.compacted() - 2).compacted() < view.compacted()
}

fn get(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

/// Returns the current value of each coverage gauge in `GAUGED` for a member.
pub(super) fn gauges(node: &SimNode) -> Vec<u64> {
    GAUGED.iter().map(|(.., gauge)| gauge(node)).collect()
}

/// Counts the tracked code paths that have run at a member since the last call.
pub(super) fn read_gauges(node: &mut SimNode, counts: &mut BTreeMap<&'static str, u64>) {
    for (number, (name, _, gauge)) in GAUGED.iter().enumerate() {
        let now = gauge(node);
        if now > std::mem::replace(&mut node.gauges[number], now) {
            *counts.entry(name).or_default() += 1;
        }
    }
    let applied = get(&node.metrics().applied_deltas);
    if applied > std::mem::replace(&mut node.applied_deltas, applied) {
        let applied = node.view().applied();
        for (name, holds) in [
            (DELTA_REPLAYED, node.machine().has_only_replayed()),
            (DELTA_AFTER_SNAPSHOT, node.installed() > 0),
            (DELTA_AFTER_ELECTION, applied.term < node.handle.term()),
        ] {
            *counts.entry(name).or_default() += u64::from(holds);
        }
    }
}

impl Report {
    /// Moves the counts of tracked code paths from the report's faults and operations to its
    /// coverage counts.
    pub(super) fn list_mechanisms(&mut self, profile: Profile) {
        let gauged = GAUGED.iter().map(|(name, profiles, _)| (*name, *profiles));
        for (name, profiles) in gauged.chain(COUNTED.iter().copied()) {
            let times = self.operations.remove(name).or(self.faults.remove(name));
            if let Some(times) = times.or(profiles.contains(&profile).then_some(0)) {
                self.mechanisms.insert(name.to_owned(), times);
            }
        }
    }
}
