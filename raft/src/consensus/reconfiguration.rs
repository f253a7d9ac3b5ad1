//! Membership changes and leadership transfers. Any member accepts the request and answers the
//! client, and the leader decides.
//!
//! # Invariants
//! 1. The leader decides on a change only after it has applied every change before it: one
//!    at a time, and never on an old membership.
//! 2. A membership change takes effect only once, even if it is requested again from a new leader,
//!    because that leader remembers the recently applied changes.
//! 3. A leader that is to be removed hands leadership over first.
//! 4. A member that finds itself removed stops taking part in the cluster. If it is the leader, it
//!    keeps leading until another member takes over.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use raft::eraftpb::{ConfChange, ConfChangeType};
use varve_types::ApiError;

use super::promotion::Promotions;
use super::raft_node::RaftNode;
use crate::membership::change::{Change, FORMAT, Tagged};
use crate::membership::{Member, Membership};
use crate::responder::Responder;
use crate::tuning::{MAX_REMEMBERED_CHANGES, MAX_WAITING_CHANGES};
use crate::wire;

/// A membership change that a client of this member requested.
struct WaitingChange {
    change: Change,
    /// The tick at which the request for the membership change times out.
    deadline: u64,
    /// Whether the cluster lost its leader while this membership change was pending. A timeout is then
    /// reported as a leader failure.
    leader_lost: bool,
    responder: Responder<Arc<Membership>>,
}

/// A membership change that the leader has to accept or reject. A follower forwards it.
struct QueuedChange {
    tagged: Tagged,
    deadline: u64,
    /// Whether this leader has tried to transfer leadership, because the membership change removes it.
    tried_hand_over: bool,
}

impl QueuedChange {
    fn awaits_hand_over(&self, raft: &RaftNode) -> bool {
        self.tried_hand_over && raft.is_stepping_aside()
    }
}

/// A transfer of leadership that a client requested.
struct Moving {
    to: u64,
    deadline: u64,
    responder: Responder<Arc<Membership>>,
}

/// An applied membership change, reported to the replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AppliedChange {
    pub(crate) index: u64,
    pub(crate) origin: u64,
    pub(crate) number: u64,
    /// The up to two steps, in order, that apply this membership change to raft-rs: change type and member
    /// id. Both are `None` if the change was refused.
    pub(crate) conf: [Option<(ConfChangeType, u64)>; 2],
}

/// The membership changes and leadership transfers in progress at one member.
#[derive(Default)]
pub(crate) struct Reconfiguration {
    next_number: u64,
    waiting: BTreeMap<u64, WaitingChange>,
    queue: VecDeque<QueuedChange>,
    /// The requesting member's id and the request number of each recently applied membership change. Used
    /// to ignore duplicates.
    done: VecDeque<(u64, u64)>,
    /// The log index that must be applied before the next membership change is proposed. It is normally
    /// that of the previous change.
    proposed: u64,
    moving: Option<Moving>,
    /// The tick at which the present leader was elected.
    leader_since: u64,
    promotions: Promotions,
    /// The log index of the last membership change or snapshot that was applied to raft-rs's configuration.
    /// Changes up to this index are skipped.
    conf_index: u64,
    is_removed: bool,
}

impl Reconfiguration {
    /// Creates the state without pending changes. Requests are numbered from `first_number`, which
    /// must differ from the numbers used before a restart.
    pub(super) fn new(first_number: u64, conf_index: u64) -> Self {
        Self {
            next_number: first_number,
            conf_index,
            ..Self::default()
        }
    }

    /// Returns whether this member was removed from the cluster.
    pub(super) fn is_removed(&self) -> bool {
        self.is_removed
    }

    /// Notes that raft-rs has the voters of a snapshot of `index`.
    pub(crate) fn set_conf_index(&mut self, index: u64) {
        self.conf_index = index;
    }

    fn tag(&mut self, raft: &RaftNode, change: Change) -> Tagged {
        self.next_number += 1;
        Tagged {
            origin: raft.own_id(),
            number: self.next_number - 1,
            change,
        }
    }

    fn enqueue(&mut self, tagged: Tagged, deadline: u64) {
        self.queue.push_back(QueuedChange {
            tagged,
            deadline,
            tried_hand_over: false,
        });
    }

    /// Returns whether membership changes wait to be proposed or forwarded.
    pub(super) fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    fn is_queued(&self, origin: u64, number: u64) -> bool {
        let mut queued = self.queue.iter().map(|queued| &queued.tagged);
        queued.any(|tagged| (tagged.origin, tagged.number) == (origin, number))
    }

    /// Handles a membership change that a client of this member requests.
    pub(super) fn request(
        &mut self,
        raft: &RaftNode,
        change: Change,
        responder: Responder<Arc<Membership>>,
    ) {
        if self.is_removed {
            return responder.refuse(ApiError::Stopped);
        }
        if self.waiting.len() >= MAX_WAITING_CHANGES {
            return responder.refuse(ApiError::TooManyRequests);
        }
        let deadline = raft.tick + raft.settings.request_timeout_ticks;
        let tagged = self.tag(raft, change.clone());
        let waiting = WaitingChange {
            change,
            deadline,
            leader_lost: false,
            responder,
        };
        self.waiting.insert(tagged.number, waiting);
        self.enqueue(tagged, deadline);
    }

    /// Handles a membership change that another member forwards.
    pub(super) fn forwarded(&mut self, raft: &mut RaftNode, tagged: Tagged) {
        if self.is_queued(tagged.origin, tagged.number) {
            return;
        }
        if self.queue.len() >= MAX_WAITING_CHANGES {
            let refusal = wire::encode_refusal(tagged.number, ApiError::TooManyRequests);
            return raft.outbox.push((tagged.origin, refusal));
        }
        self.enqueue(tagged, raft.tick + raft.settings.request_timeout_ticks);
    }

    /// Handles the leader's refusal of a change that was requested here.
    pub(super) fn refused(&mut self, number: u64, error: ApiError) {
        if let Some(waiting) = self.waiting.remove(&number) {
            waiting.responder.refuse(error);
        }
    }

    /// Returns the responder of a change that is being applied, if it was requested here.
    pub(super) fn committed(
        &mut self,
        tagged: &Tagged,
        own_id: u64,
    ) -> Option<Responder<Arc<Membership>>> {
        if tagged.origin != own_id {
            return None;
        }
        Some(self.waiting.remove(&tagged.number)?.responder)
    }

    /// Transfers leadership to `to`, if this member is the leader.
    pub(super) fn move_leader(
        &mut self,
        raft: &mut RaftNode,
        to: u64,
        responder: Responder<Arc<Membership>>,
    ) {
        if !raft.is_leader() {
            return responder.refuse(ApiError::NotLeader);
        }
        if raft.membership.get(to).is_none_or(|it| it.is_learner) {
            return responder.refuse(ApiError::BadLeaderTransferee);
        }
        if to == raft.own_id() {
            return responder.respond(Ok(Arc::clone(&raft.membership)));
        }
        if let Some(former) = self.moving.take() {
            former.responder.refuse(ApiError::TimeoutLeaderTransfer);
        }
        tracing::info!("handing leadership to member {to:x}: a client has asked for it");
        raft.transfer_leader(to);
        self.moving = Some(Moving {
            to,
            deadline: raft.tick + raft.settings.request_timeout_ticks,
            responder,
        });
    }

    /// Runs the periodic work for pending changes. Called once per tick.
    pub(super) fn tick(&mut self, raft: &mut RaftNode) {
        debug_assert!(!self.is_removed || self.waiting.is_empty());
        self.expire(raft.tick);
        self.promote_learners(raft);
        if raft.tick.is_multiple_of(raft.settings.election_ticks) {
            self.request_again(raft);
        }
        let is_over = raft.is_leader() && !raft.hands_over();
        let has_failed = |moving: &mut Moving| is_over || moving.deadline <= raft.tick;
        if let Some(moving) = self.moving.take_if(has_failed) {
            moving.responder.refuse(ApiError::TimeoutLeaderTransfer);
        }
        if self.is_removed {
            raft.step_aside();
        }
    }

    fn expire(&mut self, now: u64) {
        let expired = self
            .waiting
            .extract_if(.., |_, waiting| waiting.deadline <= now);
        for (_, waiting) in expired {
            let error = if waiting.leader_lost {
                ApiError::TimeoutLeaderFailure
            } else {
                ApiError::Timeout
            };
            waiting.responder.refuse(error);
        }
        self.queue.retain(|queued| queued.deadline > now);
    }

    /// Proposes the promotion of learners that have caught up. No caller waits for the result: if a
    /// proposal is lost, the next tick repeats it.
    fn promote_learners(&mut self, raft: &RaftNode) {
        for id in self.promotions.tick(raft) {
            let change = Change::Promote(id);
            if self.queue.is_empty() && self.may_decide(raft) && judge(raft, &change).is_ok() {
                tracing::info!("learner {id:x} has caught up and gets its vote");
                let tagged = self.tag(raft, change);
                self.enqueue(tagged, raft.tick + raft.settings.election_ticks);
            }
        }
    }

    /// Notes a new leader, or that there is none (0).
    pub(super) fn leader_changed(&mut self, raft: &RaftNode, leader: u64) {
        self.proposed = 0; // raft-rs treats everything before its election as pending
        self.leader_since = raft.tick;
        if leader == 0 {
            return;
        }
        if let Some(moving) = self.moving.take_if(|_| leader != raft.own_id()) {
            let outcome = if leader == moving.to {
                Ok(Arc::clone(&raft.membership))
            } else {
                Err(ApiError::LeaderChanged)
            };
            moving.responder.respond(outcome);
        }
        for waiting in self.waiting.values_mut() {
            waiting.leader_lost = true;
        }
        self.request_again(raft);
    }

    /// Requests the waiting changes once more, because a message or a leader may have been lost.
    /// The leader ignores those that are already applied.
    fn request_again(&mut self, raft: &RaftNode) {
        let own_id = raft.own_id();
        let waiting = self.waiting.iter();
        let missing: Vec<_> = waiting
            .filter(|(number, _)| !self.is_queued(own_id, **number))
            .map(|(number, waiting)| {
                let tagged = Tagged {
                    origin: own_id,
                    number: *number,
                    change: waiting.change.clone(),
                };
                (tagged, waiting.deadline)
            })
            .collect();
        for (tagged, deadline) in missing {
            self.enqueue(tagged, deadline);
        }
    }

    /// Proposes or rejects the queued membership changes, or forwards them to the leader.
    pub(super) fn decide_all(&mut self, raft: &mut RaftNode) {
        let leader = raft.leader();
        if self.queue.is_empty() || leader == 0 || self.is_removed {
            return;
        }
        if !raft.is_leader() {
            for queued in self.queue.drain(..) {
                let message = queued.tagged.encode(wire::CHANGE).into();
                raft.outbox.push((leader, message));
            }
            return;
        }
        while self.may_decide(raft)
            && let Some(queued) = self.queue.pop_front_if(|it| !it.awaits_hand_over(raft))
        {
            self.decide(raft, queued);
        }
    }

    /// Returns whether this leader's view of the membership and of reachable members is current
    /// enough to validate a membership change.
    fn may_decide(&self, raft: &RaftNode) -> bool {
        // After this time the leader has heard from every member that is reachable.
        let warm_up = 2 * raft.settings.heartbeat_ticks;
        !raft.hands_over()
            && raft.has_committed_in_term()
            && !raft.has_pending_conf()
            && raft.applied >= self.proposed
            && (raft.is_alone() || raft.tick - self.leader_since >= warm_up)
    }

    fn decide(&mut self, raft: &mut RaftNode, mut queued: QueuedChange) {
        let Tagged { origin, number, .. } = queued.tagged;
        if self.done.contains(&(origin, number)) {
            return; // a repeated request; its origin learns the outcome from the log
        }
        if let Err(error) = judge(raft, &queued.tagged.change) {
            return self.refuse(raft, &queued.tagged, error);
        }
        if queued.tagged.change == Change::Remove(raft.own_id()) {
            if queued.tried_hand_over {
                return self.refuse(raft, &queued.tagged, ApiError::Unhealthy);
            }
            raft.step_aside();
            queued.tried_hand_over = true;
            return self.queue.push_front(queued);
        }
        debug_assert!(!has_unapplied_change(raft), "invariant 1");
        match propose(raft, &queued.tagged) {
            Ok(()) => self.proposed = raft.last_index(),
            Err(error) => {
                tracing::debug!("a membership change is not taken yet: {error}");
                // Retry only after another entry is applied. If the leader changes first, the
                // requesting member repeats the change. Otherwise the change may time out.
                self.queue.push_front(queued);
                self.proposed = raft.applied + 1;
            }
        }
    }

    fn refuse(&mut self, raft: &mut RaftNode, tagged: &Tagged, error: ApiError) {
        tracing::warn!(
            "refused to change the membership ({}): {error}",
            tagged.change
        );
        if tagged.origin == raft.own_id() {
            return self.refused(tagged.number, error);
        }
        let refusal = wire::encode_refusal(tagged.number, error);
        raft.outbox.push((tagged.origin, refusal));
    }

    /// Updates the voters of raft-rs after membership changes were applied.
    pub(crate) fn applied(&mut self, raft: &mut RaftNode, changes: &[AppliedChange]) {
        for change in changes {
            self.done.push_back((change.origin, change.number));
            if self.done.len() > MAX_REMEMBERED_CHANGES {
                self.done.pop_front();
            }
            // A snapshot that was installed meanwhile already contains this change.
            if change.index <= self.conf_index {
                continue;
            }
            for (kind, id) in change.conf.into_iter().flatten() {
                // A removed member keeps itself among the voters it knows: it may have to
                // lead until another member does.
                if kind == ConfChangeType::RemoveNode && id == raft.own_id() {
                    continue;
                }
                self.conf_index = change.index;
                let mut conf_change = ConfChange::default();
                conf_change.set_change_type(kind);
                conf_change.node_id = id;
                if let Err(error) = raft.apply_conf_change(&conf_change) {
                    // This cannot happen, because the state machine has already rejected any change
                    // that raft-rs would reject.
                    tracing::error!(
                        "ignoring membership change in entry {}: {error}",
                        change.index
                    );
                }
            }
        }
    }

    /// Records that this member was removed: it has applied its removal, or another member reported
    /// it. Returns whether the removal was unknown before.
    pub(super) fn removed(&mut self, raft: &RaftNode) -> bool {
        if std::mem::replace(&mut self.is_removed, true) {
            return false;
        }
        tracing::error!("the member has been permanently removed from the cluster");
        for (_, waiting) in std::mem::take(&mut self.waiting) {
            if waiting.change != Change::Remove(raft.own_id()) {
                waiting.responder.refuse(ApiError::Stopped);
                continue;
            }
            let mut members = (*raft.membership).clone();
            // Ignore the error: the membership may already lack this member.
            let _ = members.change(&waiting.change);
            waiting.responder.respond(Ok(members.into()));
        }
        true
    }
}

/// Returns whether the log has a membership change that this member has not applied.
fn has_unapplied_change(raft: &RaftNode) -> bool {
    let log = raft.log();
    log.newest_change() > raft.applied && log.newest_change_entry().is_some()
}

fn propose(raft: &mut RaftNode, tagged: &Tagged) -> raft::Result<()> {
    if tagged.change.conf_change().is_none() {
        return raft.propose(tagged.encode(FORMAT).into());
    }
    raft.propose_conf_change(tagged.conf_change())
}

/// Checks a membership change against etcd's rules. Fails with the error that the client gets.
pub(crate) fn judge(raft: &RaftNode, change: &Change) -> Result<(), ApiError> {
    let mut after = (*raft.membership).clone();
    after.change(change)?;
    match change {
        Change::Replace { id, .. } => return judge_replacement(raft, *id, &after),
        Change::Promote(id) if !raft.is_in_sync(*id) => return Err(ApiError::LearnerNotReady),
        Change::Add(member) if member.is_learner && !member.is_promotable => {
            let learners = after
                .members()
                .filter(|one| one.is_learner && !one.is_promotable);
            if learners.count() > raft.settings.max_learners {
                return Err(ApiError::TooManyLearners);
            }
            return Ok(());
        }
        _ => {}
    }
    if raft.settings.strict_reconfig {
        return judge_strictly(raft, change, &after);
    }
    Ok(())
}

/// Rejects a change that would leave the cluster without a quorum, either at once or after one more
/// failure.
fn judge_strictly(raft: &RaftNode, change: &Change, after: &Membership) -> Result<(), ApiError> {
    let id = change.member_id();
    let member = raft.membership.get(id);
    let is_learner = member.is_some_and(|member| member.is_learner);
    // As in etcd, an addition is checked as if all members that will become voters were voters
    // already.
    let is_addition = matches!(change, Change::Add(_));
    let votes = |one: &&Member| !one.is_learner || (is_addition && one.is_promotable);
    let voters: Vec<&Member> = after.members().filter(votes).collect();
    let is_started = |one: &&&Member| one.is_started() || (is_learner && one.id == id);
    let started = voters.iter().filter(is_started).count();
    let connected = voters.iter().filter(|one| raft.is_connected(one.id));
    let connected = connected.count();
    let voters = voters.len();
    let has_started_quorum = started > voters / 2;
    match change {
        Change::Add(_) => {
            // A single-member cluster may add a second member, so that its data can be copied.
            let is_second = started == 1 && voters == 2;
            if !has_started_quorum && !is_second {
                return Err(ApiError::NotEnoughStarted);
            }
            if connected <= voters / 2 && !is_second {
                return Err(ApiError::Unhealthy);
            }
        }
        Change::Promote(_) if !has_started_quorum => return Err(ApiError::NotEnoughStarted),
        Change::Remove(_) if !is_learner => {
            if !has_started_quorum {
                return Err(ApiError::NotEnoughStarted);
            }
            // Skip this check when removing a member that is down, because it does not count
            // towards the present quorum.
            if raft.is_connected(id) && connected < 1 + voters / 2 {
                return Err(ApiError::Unhealthy);
            }
        }
        _ => {}
    }
    Ok(())
}

/// Allows the replacement of a damaged member only if that member is disconnected and the others
/// form a quorum without it.
fn judge_replacement(raft: &RaftNode, id: u64, after: &Membership) -> Result<(), ApiError> {
    let connected = after.voters().filter(|voter| raft.is_connected(voter.id));
    let is_quorum = connected.count() > after.voters().count() / 2;
    if !raft.is_connected(id) && is_quorum {
        Ok(())
    } else {
        Err(ApiError::Unhealthy)
    }
}
