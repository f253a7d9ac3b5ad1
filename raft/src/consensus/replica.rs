//! One member's consensus state machine, without threads or I/O.
//!
//! [`Replica::step`] takes an input, [`Replica::poll`] returns what is to be done: log
//! writes, messages, entries to apply, readers to serve. A replica has no thread, clock or
//! socket and does no I/O, except that raft-rs reads old log entries back after a restart.
//!
//! Each part of a replica owns its state, and is passed [`RaftNode`], which holds the shared state.
//! Each part's file names its invariants.

use std::collections::BTreeSet;
use std::sync::Arc;

use raft::SnapshotStatus;
use raft::eraftpb::Message;
use varve_engine::mutations::{Mutation, is_on};
use varve_types::ApiError;

use super::admission::Admission;
use super::backpressure::Backpressure;
use super::committed::CommittedEntries;
use super::deferral::Deferral;
use super::early_commit::EarlyCommit;
use super::elections;
use super::health::{DiskWork, Health};
use super::io::{AppliedLeases, TurnInput, TurnOutput};
use super::leadership::Leadership;
use super::leases::{LeaseTable, Lessor};
use super::log_writes::LogWrites;
use super::proposals::Proposals;
use super::quick_election::QuickElection;
use super::raft_node::{RaftNode, Settings};
use super::read_index::ReadIndex;
use super::reconfiguration::{AppliedChange, Reconfiguration};
use super::snapshot_install::SnapshotInstall;
use super::state_comparison::{StateComparison, StateMark};
use super::stopwatch::Stopwatch;
use super::transfers::Transfers;
use crate::error::RaftError;
use crate::log::record::Marker;
use crate::log::replay::Replayed;
use crate::log::summary::LogSummary;
use crate::membership::Membership;
use crate::responder::{ReadView, Responder};
use crate::tuning::STUCK_STORE_ELECTION_TIMEOUTS;

/// One member's consensus state machine.
pub(crate) struct Replica {
    pub(crate) raft: RaftNode,
    pub(super) admission: Admission,
    pub(super) proposals: Proposals,
    pub(super) backpressure: Backpressure,
    pub(super) reads: ReadIndex,
    pub(super) lessor: Lessor,
    pub(crate) reconfiguration: Reconfiguration,
    pub(crate) writes: LogWrites,
    pub(super) committed: CommittedEntries,
    pub(crate) deferral: Deferral,
    pub(super) install: SnapshotInstall,
    pub(super) comparison: StateComparison,
    pub(super) health: Health,
    pub(super) leadership: Leadership,
    pub(super) quick_election: QuickElection,
    pub(super) early_commit: EarlyCommit,
    /// Whether this member is isolated from its cluster, as of the last tick.
    pub(super) is_isolated: bool,
    pub(super) transfers: Transfers,
    /// The ids of the peers that have reported that this member was removed from the cluster.
    pub(super) removers: BTreeSet<u64>,
    /// The first member that reported this member's removal without confirmation.
    pub(super) doubted_remover: Option<u64>,
    /// The highest commit index received from any leader since this member started.
    pub(super) leaders_commit: u64,
    /// ReadIndex requests of other members that are deferred until this leader has committed in its term.
    pub(super) held_reads: Vec<Message>,
    /// The earliest tick for the next warning about an ignored peer message. It rate-limits these warnings.
    pub(super) quiet_until: u64,
    /// Whether this member leads a single-member cluster and has applied every acknowledged write.
    /// Linearizable reads then need no ReadIndex request.
    pub(super) decides_alone: bool,
    leader: u64,
    /// The Raft term in which this member observed the last leader change.
    leader_term: u64,
    pub(super) leader_changes: u64,
    pub(super) read_rounds: u64,
    /// The number of followers' ReadIndex requests that this leader has answered without a round of
    /// heartbeats.
    pub(super) quick_reads: u64,
    /// How often this member has dropped log entries that it kept for other members, because its
    /// disk was full.
    pub(crate) full_disk_releases: u64,
    pub(crate) stopwatch: Stopwatch,
}

impl Replica {
    /// Creates a replica from a replayed log, and from the store's membership and applied index.
    pub(crate) fn new(
        settings: Settings,
        replayed: Replayed,
        membership: Arc<Membership>,
        applied: u64,
        leases: LeaseTable,
    ) -> Result<Self, RaftError> {
        let Replayed {
            log,
            mut hard_state,
            marker,
        } = replayed;
        // Applied entries are committed, although the log may not say so yet.
        hard_state.commit = hard_state.commit.max(applied);
        let id = settings.member_id;
        let incarnation = settings.incarnation;
        let timeout = settings.request_timeout_ticks;
        let mut replica = Self {
            admission: Admission::default(),
            proposals: Proposals::new(id, incarnation, timeout, 3 * settings.heartbeat_ticks),
            backpressure: Backpressure::default(),
            lessor: Lessor::new(&settings, leases, log.last()),
            reads: ReadIndex::new(id, incarnation, timeout, settings.read_retry_ticks),
            reconfiguration: Reconfiguration::new(incarnation, applied),
            writes: LogWrites::new(hard_state.clone()),
            committed: CommittedEntries::new(applied, settings.max_apply_bytes),
            deferral: Deferral::default(),
            install: SnapshotInstall::new(marker.store),
            comparison: StateComparison::new(settings.corrupt_check_ticks),
            health: Health::default(),
            leadership: Leadership::default(),
            quick_election: QuickElection::at_start(hard_state.term, settings.election_ticks),
            early_commit: EarlyCommit::default(),
            is_isolated: false,
            transfers: Transfers::new(settings.election_ticks),
            removers: BTreeSet::new(),
            doubted_remover: None,
            leaders_commit: 0,
            raft: RaftNode::new(settings, log, hard_state, membership, applied)?,
            held_reads: Vec::new(),
            quiet_until: 0,
            decides_alone: false,
            leader: 0,
            leader_term: 0,
            leader_changes: 0,
            read_rounds: 0,
            quick_reads: 0,
            full_disk_releases: 0,
            stopwatch: Stopwatch::default(),
        };
        if replica.raft.is_alone() {
            // No other member can lead, so there is no election timeout to wait for.
            replica.raft.campaign();
        }
        Ok(replica)
    }

    /// Processes one input.
    pub(crate) fn step(&mut self, input: TurnInput) -> Result<(), RaftError> {
        match input {
            TurnInput::Propose(client, proposal) => self.propose(client, proposal),
            TurnInput::Read(responder) => self.read(responder),
            TurnInput::LocalRead => self.note_read(),
            TurnInput::Leases(request) if self.reconfiguration.is_removed() => {
                request.responder.refuse(ApiError::Stopped);
            }
            TurnInput::Leases(request) if self.is_isolated => {
                request.responder.refuse(ApiError::NoLeader);
            }
            TurnInput::Leases(request) => self.lessor.request(&self.raft, request),
            TurnInput::Peer { from, bytes } => self.peer_message(from, &bytes),
            TurnInput::Arriving(id, expected) => self.raft.bytes_arrive(id, expected),
            TurnInput::Unreachable(id) => self.unreachable(id),
            TurnInput::Down(id) => self.peer_down(id),
            TurnInput::Persisted {
                ticket,
                committed,
                group,
            } => self.persisted(ticket, committed, group)?,
            TurnInput::Applied {
                index,
                membership,
                changes,
                leases,
                state,
            } => {
                match leases {
                    AppliedLeases::Changed(changes) => {
                        self.lessor.applied(&self.raft, index, &changes);
                    }
                    AppliedLeases::Replaced(leases) => self.lessor.replaced(*leases),
                }
                self.comparison.applied(StateMark { index, state });
                self.applied(index, membership, &changes);
            }
            TurnInput::StoreFull => self.health.store_is_full(),
            TurnInput::VacuumAwaited => {}
            TurnInput::Compared { to, mark, differs } => {
                self.comparison.differs = differs;
                self.raft.outbox.push((to, mark.answer()));
            }
            TurnInput::Change(change, responder) => {
                self.reconfiguration.request(&self.raft, change, responder);
            }
            TurnInput::MoveLeader(to, responder) => {
                let raft = &mut self.raft;
                self.reconfiguration.move_leader(raft, to, responder);
            }
            TurnInput::Removed { by } => self.told_removed(by),
            TurnInput::Checkpointed(index) => self.release_log(index)?,
            TurnInput::DiskFull(durable) => self.make_room(durable)?,
            TurnInput::Tick => self.tick(),
            TurnInput::Fetched { low, entries } => {
                if let Some(context) = self.raft.log_mut().fetched(low, entries) {
                    self.raft.on_entries_fetched(context);
                }
            }
            TurnInput::SnapshotLoaded(loaded) => self.install.push(*loaded),
            TurnInput::SnapshotSent { to, delivered, .. } => {
                self.transfers.ended(to, self.raft.tick);
                let status = if delivered {
                    SnapshotStatus::Finish
                } else {
                    SnapshotStatus::Failure
                };
                self.raft.report_snapshot(to, status);
            }
            TurnInput::ForApplier(job) => self.committed.push_job(job),
            TurnInput::HandOver => self.raft.step_aside(),
            TurnInput::Damaged => self.leadership.is_damaged = true,
            TurnInput::LogFailed(error) => return Err(error),
            TurnInput::Stop => {} // the core handles this input by exiting
        }
        Ok(())
    }

    /// Records whether this member's disk is full. Members with free space are then preferred as
    /// leaders.
    pub(crate) fn set_lacks_space(&mut self, lacks_space: bool) {
        self.leadership.lacks_space = lacks_space;
    }

    /// Returns whether this member's whole log is durable. raft-rs relies on that for a member that
    /// becomes leader.
    pub(super) fn may_win_election(&self) -> bool {
        !self.install.is_recording() && self.writes.is_log_durable(&self.raft)
    }

    /// Returns the error with which this member sends requests elsewhere, or `None` if it is in
    /// service.
    pub(super) fn refusal(&self) -> Option<ApiError> {
        if self.reconfiguration.is_removed() || self.doubted_remover.is_some() {
            return Some(ApiError::Stopped);
        }
        (self.health.is_stalled() || self.is_isolated).then_some(ApiError::NoLeader)
    }

    fn read(&mut self, responder: Responder<ReadView>) {
        self.note_read();
        match self.refusal() {
            Some(error) => responder.refuse(error),
            None => self.reads.push(responder, self.raft.tick),
        }
    }

    fn tick(&mut self) {
        self.raft.pass_tick();
        self.watch_self();
        self.tick_raft();
        let is_fit = self.is_fit_to_lead();
        self.quick_election.tick(&self.raft, is_fit);
        self.ask_if_removed();
        self.reconfiguration.tick(&mut self.raft);
        self.comparison.tick(&self.raft, self.committed.handed());
        self.lessor.tick(&mut self.raft);
        if self.may_append() {
            self.lessor.end_due_leases(&mut self.raft);
        }
        self.expire_unadmitted();
        self.backpressure.expire(self.raft.tick);
        self.proposals.expire(self.raft.tick);
        self.reads.expire(self.raft.tick);
    }

    /// Checks this member's disk and links. Once it is out of service, it refuses the pending reads
    /// and keep-alives, which their callers can repeat here or elsewhere. Writes go on waiting.
    fn watch_self(&mut self) {
        let was_refusing = self.refusal().is_some();
        let work = DiskWork {
            writes: self.writes.out(),
            is_applying: self.committed.is_applying(),
            is_at_limit: !self.takes_entries(),
        };
        self.health.tick(&self.raft, work);
        let do_others_work = self.leadership.do_others_work(&self.raft, &self.health);
        self.health.compare(&self.raft, do_others_work);
        self.leadership.tick(&mut self.raft, &self.health);
        self.is_isolated =
            self.leadership.is_isolated(&self.raft) && !is_on(Mutation::IsolationUnnoticed);
        if self.is_isolated {
            self.lessor.refuse_all(ApiError::NoLeader);
        }
        if self.refusal().is_some() {
            self.leadership.note_outage(&self.raft);
        }
        if self.refusal().is_some() && !was_refusing {
            self.reads.refuse_all(ApiError::NoLeader);
        }
    }

    fn unreachable(&mut self, id: u64) {
        self.raft.unreachable(id);
        // Without a known leader, `id` may be the leader that this member has forgotten.
        if [id, raft::INVALID_ID].contains(&self.raft.leader()) {
            self.proposals.doubt_sent();
        }
    }

    fn peer_down(&mut self, id: u64) {
        self.raft.peer_down(id);
        self.leadership.peer_down(&self.raft, id);
        let is_fit = self.is_fit_to_lead();
        self.quick_election.peer_down(&mut self.raft, id, is_fit);
    }

    fn is_fit_to_lead(&self) -> bool {
        self.raft.is_voter() && self.refusal().is_none() && !self.health.is_stuck()
    }

    /// Advances raft-rs by one tick, so that it sends heartbeats or starts an election when due.
    fn tick_raft(&mut self) {
        if self.install.is_recording() {
            return;
        }
        let timeout = elections::timeout(&self.raft);
        self.raft.set_election_timeout(timeout);
        if !self.raft.is_leader() && self.stands_back(timeout) {
            self.raft.tick_without_campaign();
        } else {
            self.raft.tick_timers();
        }
    }

    /// Returns whether this member must not campaign, even after `timeout` ticks without a leader.
    fn stands_back(&self, timeout: usize) -> bool {
        // A sole voter would win its election at once, so its log must be durable first.
        let must_wait = self.raft.is_alone() && !self.may_win_election();
        let head_start = STUCK_STORE_ELECTION_TIMEOUTS * self.raft.settings.election_ticks as usize;
        let is_early = self.raft.election_elapsed() < timeout + head_start;
        self.reconfiguration.is_removed()
            || self.doubted_remover.is_some()
            || must_wait
            || self.health.is_log_stuck()
            || self.health.is_store_stuck() && is_early
    }

    fn applied(
        &mut self,
        index: u64,
        membership: Option<Arc<Membership>>,
        changes: &[AppliedChange],
    ) {
        self.reconfiguration.applied(&mut self.raft, changes);
        if !changes.is_empty() {
            self.lessor.members_changed(&self.raft);
        }
        if let Some(membership) = membership {
            let is_removed = membership.is_removed(self.raft.own_id());
            self.raft.set_membership(membership);
            if is_removed {
                self.removed();
            }
        }
        self.health.store_works(self.raft.tick);
        self.admission.applied(index);
        self.committed.applied(index);
        self.raft.set_applied(index);
    }

    /// Refuses all pending requests after this member was removed.
    pub(super) fn removed(&mut self) {
        if self.reconfiguration.removed(&self.raft) {
            self.refuse_unadmitted(u64::MAX, ApiError::Stopped);
            self.proposals.refuse_all(ApiError::Stopped);
            self.reads.refuse_all(ApiError::Stopped);
            self.lessor.refuse_all(ApiError::Stopped);
        }
    }

    /// Makes a newly started member wait for its election timeout, like a member that has been
    /// running for a long time.
    #[cfg(test)]
    pub(crate) fn skip_first_election(&mut self) {
        self.quick_election = QuickElection::default();
    }

    /// Returns how many deadlines of leases this member has got from a leader.
    #[cfg(feature = "simulation")]
    pub(crate) fn learned_deadlines(&self) -> u64 {
        self.lessor.learned_deadlines()
    }

    /// Returns the marker record that truncates the log up to entry `index`, or `None` if that
    /// entry's term is unknown.
    pub(super) fn marker_at(&self, index: u64) -> Option<Marker> {
        Some(Marker {
            index,
            term: self.raft.log().term_at(index)?,
            store: self.install.store,
            reset: false,
            membership: (*self.raft.membership).clone(),
        })
    }

    /// Returns the summary of the log up to the applied entry `last`. Returns `None` while a
    /// snapshot is replacing the log.
    pub(crate) fn summarize_log(&self, last: u64) -> Option<LogSummary> {
        let log = self.raft.log();
        let marker = self
            .marker_at(log.first() - 1)
            .filter(|_| !self.install.is_recording())?;
        LogSummary::of(log, marker, self.writes.durable(), last)
    }

    /// Sends the queued requests, if there is a leader.
    fn send_queued(&mut self) {
        self.admit();
        if self.raft.leader() == 0 {
            return;
        }
        self.install.offer_arrived(&mut self.raft);
        self.step_held_reads();
        self.ask_for_read_indexes();
        self.lessor.send_queued(&mut self.raft);
        self.send_proposals();
    }

    /// Returns whether linearizable reads need no ReadIndex request. That requires a leader without
    /// other members, because even a learner could acknowledge a write before the leader applies
    /// it. The leader must also have applied everything committed, in its own term.
    fn decides_alone(&self) -> bool {
        let raft = &self.raft;
        let log = raft.whole_log();
        raft.is_leader()
            && raft.is_alone()
            && raft.membership.members().count() == 1
            && !self.reconfiguration.is_removed()
            && (self.decides_alone || raft.has_committed_in_term() && raft.applied == log.committed)
    }

    /// Collects the pending log writes, messages, applier jobs and ready reads in `out`.
    pub(crate) fn poll(&mut self, out: &mut TurnOutput) -> Result<(), RaftError> {
        if let Some(alarm) = self.comparison.poll(&mut self.raft) {
            self.proposals.push(alarm, self.raft.tick);
        }
        loop {
            if self.quick_election.is_due && self.may_win_election() {
                self.quick_election.campaign(&mut self.raft);
            }
            self.early_commit.poll(&mut self.raft);
            self.send_queued();
            self.reconfiguration.decide_all(&mut self.raft);
            self.leadership.poll(&mut self.raft, &self.health);
            if !self.raft.has_ready() {
                break;
            }
            self.handle_ready(out)?;
        }
        for (to, message) in self.raft.outbox.drain(..) {
            out.send_bytes(to, message);
        }
        self.assert_parts_agree();
        self.decides_alone = self.decides_alone();
        self.writes.take(self.raft.log(), out);
        self.writes.offer_early_release(out)?;
        let submitted = out.writes.iter().map(|write| write.ticket);
        submitted.for_each(|ticket| self.stopwatch.writes(ticket));
        self.release_jobs(out);
        self.reads.take_ready(self.raft.applied, &mut out.reads);
        out.fetches.append(&mut self.raft.log_mut().take_fetches());
        self.install.take_discarded(&mut out.discard);
        for (to, message) in &out.snapshots {
            let index = message.get_snapshot().get_metadata().index;
            self.transfers.started(*to, index);
        }
        Ok(())
    }

    /// Asserts the invariants that span several parts of the replica, once raft-rs has no `Ready`
    /// left.
    fn assert_parts_agree(&self) {
        let raft = &self.raft;
        let log = self.raft.whole_log();
        let applied = raft.applied;
        let handed = self.committed.handed();
        debug_assert!(
            applied <= handed && handed <= log.committed && log.committed <= log.last_index(),
            "applied {applied}, handed out {handed}, committed {}, last {}",
            log.committed,
            log.last_index()
        );
        debug_assert_eq!(log.last_index(), raft.log().last());
        debug_assert_eq!(self.leader, raft.leader());
        debug_assert!(self.leader == 0 || self.leader_term == raft.term());
        self.writes
            .assert_follows(raft, self.install.is_recording());
    }

    /// Records a new leader, or that there is none. After a process pause, a member can learn in
    /// one iteration that its leader has failed and was elected again.
    pub(super) fn note_leader(&mut self) {
        let leader = self.raft.leader();
        let is_same_term = leader == 0 || self.leader_term == self.raft.term();
        if leader == self.leader && is_same_term {
            return;
        }
        let own_id = self.raft.own_id();
        if self.leader != 0 {
            self.proposals.leader_lost(self.leader_term);
        }
        if leader != 0 {
            self.leader_changes += 1;
            let term = self.raft.term();
            tracing::info!("member {own_id:x}: leader is {leader:x} at term {term}");
        } else {
            tracing::warn!("member {own_id:x}: lost leader {:x}", self.leader);
        }
        // The members that sent these ReadIndex requests repeat them.
        self.held_reads.clear();
        self.backpressure.leader_changed();
        self.reconfiguration.leader_changed(&self.raft, leader);
        self.lessor.leader_changed(&self.raft);
        self.leadership.leader_changed(&self.raft);
        self.leader = leader;
        self.leader_term = self.raft.term();
        self.reads.ask_again(self.raft.commit_index());
    }
}
