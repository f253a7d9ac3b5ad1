//! Moves leadership to the member that serves the cluster best.
//!
//! Each voter sends a [`report`] to all other members. The leader asks the [`policy`] whether one of
//! them is better than itself, and hands over. The reports also show which links work ([`peers`]).
//!
//! # Invariants
//! 1. Leadership moves only through the policy, an election, or an operator's `move-leader`.
//! 2. A reason that is not urgent must persist for a while. After a hand-over, a member waits for a
//!    cooldown before it hands over again for such a reason. So leadership does not flap.
//! 3. A stalled leader whose log is stuck steps down if its first leadership transfer fails. A leader whose
//!    store is stuck keeps leading until a transfer succeeds, because a healthy member may need its
//!    log to catch up.
//! 4. A leader that replicates no entry to a quorum for a request timeout steps down, if the other
//!    voters form a quorum without it. It does not hand over, because its links may be too slow for
//!    anything but heartbeats, so a request to transfer leadership would not get through.

mod peers;
mod policy;
mod report;

use std::collections::BTreeMap;

use raft::{INVALID_ID, ProgressState};
use varve_engine::mutations::{Mutation, is_on};
use varve_types::DecodeError;

use super::health::Health;
use super::raft_node::RaftNode;
use crate::membership::Member;
use crate::tuning::{
    CUT_LINK_PACE, DAMAGE_PACE, HandOverPace, LEADERLESS_ELECTION_TENTHS, MAX_APPLY_GAP,
    OFFER_ELECTION_TENTHS, PREFERENCE_PACE, REPORT_ELECTION_TENTHS, WATCH_RESUME_PERIOD,
};
use peers::Peers;
use policy::{Candidate, Reason};
use report::{Condition, Report};

/// This member's state for deciding which member should lead.
#[derive(Default)]
pub(super) struct Leadership {
    peers: Peers,
    /// Whether damage was found in this member's files.
    pub(super) is_damaged: bool,
    /// Whether this member's disk is full, so that it is using its reserved space.
    pub(super) lacks_space: bool,
    /// The fitness to lead that this member last reported to its peers, or `None` if a report is due.
    reported: Option<Condition>,
    /// The reason why another member would be a better leader, and the tick since which it has held.
    better: Option<(Reason, u64)>,
    /// The tick of this leader's last attempt to transfer leadership to each member, by member id.
    offers: BTreeMap<u64, u64>,
    /// The tick of this member's last attempt to transfer leadership, in any term.
    last_offer: Option<u64>,
    /// The last tick at which this member knew a leader, itself or another. `None` until its first leader.
    led_at: Option<u64>,
    /// The index of the last entry that a quorum has.
    replicated: u64,
    /// The last tick at which this leader had replicated further entries to a quorum, or had none
    /// to replicate. It advances with every tick while this member does not lead.
    replicated_at: u64,
    /// The last tick at which this member or another voter seemed isolated, stalled or stopped. For a while
    /// after it, clients are expected to fail over and resume their watches.
    outage_at: Option<u64>,
    /// The number of leadership transfers that this member has started to a better leader.
    pub(super) hand_overs: u64,
}

impl Leadership {
    /// Handles another member's health report. Fails if it is malformed.
    pub(super) fn message(
        &mut self,
        raft: &mut RaftNode,
        from: u64,
        bytes: &[u8],
    ) -> Result<(), DecodeError> {
        let (report, hears) = Report::decode(bytes)?;
        self.peers.note(raft, from, report, hears);
        if hears {
            // A report counts as activity, because the sender cannot answer heartbeats that are
            // queued behind a long append.
            raft.note_active(from);
        }
        Ok(())
    }

    /// Records that a member's process has exited.
    pub(super) fn peer_down(&mut self, raft: &RaftNode, id: u64) {
        self.peers.forget(id);
        self.note_outage(raft);
    }

    /// Records an outage, during which clients of this or another member may be failing over.
    pub(super) fn note_outage(&mut self, raft: &RaftNode) {
        self.outage_at = Some(raft.tick);
    }

    /// Returns whether a member may have made its clients fail over within the last
    /// [`WATCH_RESUME_PERIOD`].
    pub(super) fn had_outage(&self, raft: &RaftNode) -> bool {
        let micros_since = |at| u128::from((raft.tick - at) * raft.settings.tick_micros);
        self.outage_at
            .is_some_and(|at| micros_since(at) < WATCH_RESUME_PERIOD.as_micros())
    }

    pub(super) fn leader_changed(&mut self, raft: &RaftNode) {
        self.better = None;
        self.replicated_at = raft.tick;
        self.offers.clear();
    }

    /// Returns whether this member is isolated: it reaches neither a leader nor a quorum, or no
    /// election has succeeded for a long time. A member that is waiting for its first leader is not
    /// isolated.
    pub(super) fn is_isolated(&self, raft: &RaftNode) -> bool {
        let Some(led_at) = self.led_at else {
            return false;
        };
        raft.tick - led_at >= raft.settings.isolation_tenths(LEADERLESS_ELECTION_TENTHS)
            || !self.peers.is_in_touch(raft)
    }

    /// Returns whether the other reachable voters that report good health form a quorum without
    /// this member.
    pub(super) fn do_others_serve(&self, raft: &RaftNode) -> bool {
        self.are_others_a_quorum(raft, false)
    }

    /// Returns whether other voters can serve clients while this member's disk is stuck. One is
    /// enough as long as this member's log still counts for the quorum.
    pub(super) fn do_others_work(&self, raft: &RaftNode, health: &Health) -> bool {
        // A silent voter may be cut off from this member alone, so it excuses a hung log only for a while.
        let is_overdue = health.log_waited(raft.tick) > raft.settings.request_timeout_ticks;
        let works = |id: &u64| match self.peers.report(*id) {
            Some(report) if raft.is_connected(*id) => report.condition != Condition::Stalled,
            _ => raft.is_connected(*id) || is_overdue,
        };
        let working = raft.other_voters().filter(works).count();
        2 * working > raft.membership.voters().count() || working > 0 && !health.is_log_stuck()
    }

    /// Returns whether the other reachable voters that report good health form a quorum. Voters
    /// that have sent no health report count if `trusts_unknown` is set.
    fn are_others_a_quorum(&self, raft: &RaftNode, trusts_unknown: bool) -> bool {
        let works = |id| {
            let report = self.peers.report(id);
            report.map_or(trusts_unknown, |it| it.condition == Condition::Works)
        };
        let serves = |id: &u64| raft.is_connected(*id) && works(*id);
        2 * raft.other_voters().filter(serves).count() > raft.membership.voters().count()
    }

    /// Sends this member's health reports if they are due, and transfers leadership if necessary.
    pub(super) fn tick(&mut self, raft: &mut RaftNode, health: &Health) {
        if raft.leader() != INVALID_ID {
            self.led_at = Some(raft.tick);
        }
        if raft.is_leader() {
            self.watch_replication(raft);
        } else {
            // Keep this timer current while not leading, because after a won election the next tick
            // may run before `leader_changed` resets it.
            self.replicated_at = raft.tick;
        }
        if self.peers.has_failing_voter(raft) {
            self.note_outage(raft);
        }
        let interval = raft.settings.election_tenths(REPORT_ELECTION_TENTHS);
        if raft.tick.is_multiple_of(interval) {
            self.reported = None;
        }
        self.act(raft, health);
    }

    fn watch_replication(&mut self, raft: &RaftNode) {
        let index = raft.quorum_index();
        if index != self.replicated || index == raft.last_index() {
            self.replicated = index;
            self.replicated_at = raft.tick;
        }
    }

    /// Reacts at once to a change of this member's health, without waiting for a tick.
    pub(super) fn poll(&mut self, raft: &mut RaftNode, health: &Health) {
        if self
            .reported
            .is_some_and(|it| it != self.condition(raft, health))
        {
            self.act(raft, health);
        }
    }

    fn act(&mut self, raft: &mut RaftNode, health: &Health) {
        let own = Report {
            condition: self.condition(raft, health),
            links: self.peers.links(raft),
            write_micros: health.write_micros(),
            priority: raft.settings.leader_priority,
            applied: raft.applied,
        };
        if self.reported.replace(own.condition) != Some(own.condition) {
            send_reports(raft, &own);
        }
        if raft.is_leader() && !raft.is_alone() {
            self.lead(raft, health, &own);
        }
    }

    fn condition(&self, raft: &RaftNode, health: &Health) -> Condition {
        if health.is_stuck() {
            Condition::Stalled
        } else if raft.is_stepping_aside() {
            Condition::Leaves
        } else if self.is_damaged || self.lacks_space || raft.is_corrupt() {
            Condition::Impaired
        } else {
            Condition::Works
        }
    }

    /// Transfers leadership if another member has been the better leader for long enough.
    fn lead(&mut self, raft: &mut RaftNode, health: &Health, own: &Report) {
        let now = raft.tick;
        let offer_ticks = raft.settings.election_tenths(OFFER_ELECTION_TENTHS);
        if health.is_log_stuck() && health.stalled_for() >= Some(offer_ticks) {
            tracing::warn!("stepping down, because this member's log takes no entries");
            return raft.step_down();
        }
        if health.is_stuck() && !health.is_stalled() && !raft.is_stepping_aside() {
            // The others are no better off, so the time without progress does not count either.
            self.replicated_at = now;
            return;
        }
        if self.holds_others_up(raft) {
            tracing::warn!("stepping down, because this member's links get no entry to a quorum");
            return raft.step_down();
        }
        let choice = policy::choose(own, &self.candidates(raft), raft.settings.tick_micros);
        let Some((successor, reason)) = choice else {
            self.better = None;
            return;
        };
        let earlier = self.better.filter(|(earlier, _)| *earlier == reason);
        let since = earlier.map_or(now, |(_, since)| since);
        self.better = Some((reason, since));
        let is_offer_open = self.offers.values().any(|at| now < at + offer_ticks);
        if is_offer_open || !self.is_due(raft, reason, since, &successor) {
            return;
        }
        let why = reason.explain(own, &successor.report);
        tracing::warn!("handing leadership to member {:x}: {why}", successor.id);
        raft.transfer_leader(successor.id);
        self.offers.insert(successor.id, now);
        self.last_offer = Some(now);
        self.better = None;
        self.hand_overs += 1;
    }

    /// Returns whether this leader must step down, because it has replicated nothing to a quorum
    /// for a request timeout and the others could do without it (invariant 4). A snapshot transfer
    /// is an exception, because the next leader would restart it. A missing health report is no
    /// exception, because it may be delayed on the same links.
    fn holds_others_up(&self, raft: &RaftNode) -> bool {
        let gets_snapshot =
            |id| (raft.progress(id)).is_some_and(|it| it.state == ProgressState::Snapshot);
        raft.tick - self.replicated_at >= raft.settings.request_timeout_ticks
            && self.are_others_a_quorum(raft, true)
            && !raft.other_voters().any(gets_snapshot)
            && !is_on(Mutation::CrawlingLeaderLeads)
    }

    fn candidates(&self, raft: &RaftNode) -> Vec<Candidate> {
        let candidate = |id| {
            let mut report = self.peers.report(id).unwrap_or(Report::UNKNOWN);
            if raft.membership.is_corrupt(id) {
                report.condition = report.condition.max(Condition::Impaired);
            }
            let lag = self
                .peers
                .report(id)
                .map_or(0, |it| raft.applied.saturating_sub(it.applied));
            Some(Candidate {
                id,
                report,
                matched: raft.progress(id)?.matched,
                is_current: raft.is_in_sync(id) && lag <= MAX_APPLY_GAP,
                offered_at: self.offers.get(&id).copied().unwrap_or(0),
            })
        };
        let connected = raft.other_voters().filter(|id| raft.is_connected(*id));
        connected.filter_map(candidate).collect()
    }

    /// Returns whether `reason`, which has held from tick `since` on, has lasted long enough for a
    /// hand-over: see invariant 2.
    fn is_due(&self, raft: &RaftNode, reason: Reason, since: u64, successor: &Candidate) -> bool {
        let HandOverPace { wait, rest } = match reason {
            Reason::Stalled | Reason::Leaves => return true,
            Reason::Impaired => DAMAGE_PACE,
            Reason::CutLink => CUT_LINK_PACE,
            Reason::SlowDisk | Reason::Priority => PREFERENCE_PACE,
        };
        let has_passed =
            |tick: u64, tenths| tick + raft.settings.election_tenths(tenths) <= raft.tick;
        has_passed(since, wait)
            && self.last_offer.is_none_or(|at| has_passed(at, rest))
            && successor.is_current
            && !raft.hands_over()
    }
}

/// Sends this voter's health report to all other members.
fn send_reports(raft: &mut RaftNode, own: &Report) {
    if !raft.is_voter() {
        return;
    }
    let others = raft
        .membership
        .members()
        .filter(|it| it.id != raft.own_id());
    // A follower reports that it hears every learner, because learners exchange messages only with
    // the leader.
    let hears = |it: &Member| {
        raft.is_heard(it.id, raft.settings.election_ticks) || it.is_learner && !raft.is_leader()
    };
    let reports: Vec<_> = others.map(|it| (it.id, own.encode(hears(it)))).collect();
    raft.outbox.extend(reports);
}
