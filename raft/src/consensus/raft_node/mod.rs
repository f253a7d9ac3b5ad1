//! Wraps raft-rs with the state that all parts of a replica share: the settings, the time, the
//! membership, and which members are reachable.
//!
//! No other module can reach raft-rs. [`driver`] uses the documented API of raft-rs, and
//! [`interventions`] holds every direct change to its internal state.

mod driver;
mod interventions;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raft::RawNode;
use raft::eraftpb::{ConfState, Entry, HardState, Message, MessageType};
use varve_engine::mutations::{Mutation, is_on};
use varve_types::ClusterVersion;

use super::flow_control::Flow;
use super::{elections, raft_logger};
use crate::error::RaftError;
use crate::log::RaftLog;
use crate::log::entry;
use crate::membership::Membership;
use crate::tuning::{
    LEASE_SILENCE_HEARTBEATS, MAX_APPENDS_IN_FLIGHT, MAX_PROMOTION_LAG, MAX_TERM_STEP,
    MIN_ISOLATION_UNIT_MICROS, STEP_ASIDE_ELECTION_TENTHS,
};

/// The proposer in the header of an entry that no member awaits.
const NO_PROPOSER: u64 = 0;

/// Settings of a replica, in ticks and bytes.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    pub(crate) member_id: u64,
    /// Microseconds in a tick.
    pub(crate) tick_micros: u64,
    pub(crate) heartbeat_ticks: u64,
    pub(crate) election_ticks: u64,
    pub(crate) request_timeout_ticks: u64,
    pub(crate) read_retry_ticks: u64,
    /// Ticks without a completed log write after which the disk counts as stuck.
    pub(crate) disk_limit_ticks: u64,
    /// The bytes from which the limits on entries in flight are derived.
    pub(crate) max_pending_bytes: usize,
    /// Maximum bytes of this member's proposals, including those that wait for admission.
    pub(crate) max_queued_bytes: usize,
    /// Maximum bytes of committed entries that may wait in memory to be applied. Further entries are queued
    /// by log position, and read back from disk.
    pub(crate) max_apply_bytes: usize,
    pub(crate) catchup_entries: u64,
    pub(crate) catchup_bytes: u64,
    /// Identifies this start of the member. It is random, or otherwise different at each start.
    pub(crate) incarnation: u64,
    /// Whether membership changes that endanger the quorum are refused.
    pub(crate) strict_reconfig: bool,
    pub(crate) max_learners: usize,
    /// Ticks between two comparisons of the members' states; 0 for none.
    pub(crate) corrupt_check_ticks: u64,
    pub(crate) leader_priority: i32,
}

impl Settings {
    /// Converts `tenths` of an election timeout to ticks, rounded up.
    pub(super) fn election_tenths(&self, tenths: u64) -> u64 {
        (self.election_ticks * tenths).div_ceil(10)
    }

    /// Returns after how many silent ticks a leader has lost touch with its quorum, or a follower with its leader.
    pub(super) fn silence_ticks(&self) -> u64 {
        (LEASE_SILENCE_HEARTBEATS * self.heartbeat_ticks).min(self.election_ticks)
    }

    /// Converts `tenths` of an election timeout to ticks, rounded up, for the isolation timeouts. The
    /// election timeout counts as at least `MIN_ISOLATION_UNIT_MICROS`.
    pub(super) fn isolation_tenths(&self, tenths: u64) -> u64 {
        let least = MIN_ISOLATION_UNIT_MICROS / self.tick_micros;
        (self.election_ticks.max(least) * tenths).div_ceil(10)
    }
}

/// A leader's statement that its log is durable up to an index: see [`super::early_commit`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Announcement {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

/// The node of raft-rs and the settings, which all parts of a replica use.
pub(crate) struct RaftNode {
    raw: RawNode<RaftLog>,
    pub(crate) settings: Settings,
    /// The members as of the last applied entry.
    pub(crate) membership: Arc<Membership>,
    pub(crate) tick: u64,
    /// The last reading of the wall clock, in seconds since 1970, or 0 if unknown. A leader timestamps new
    /// log entries with it.
    pub(crate) time: i64,
    /// The highest term that is accepted in a message. It is recomputed in each heartbeat interval, and
    /// limits how fast a faulty peer can raise the term.
    max_term: u64,
    /// Index of the last applied entry.
    pub(crate) applied: u64,
    /// Encoded messages that are not raft-rs's own, by receiver.
    pub(crate) outbox: Vec<(u64, Bytes)>,
    /// The tick at which each member was last heard from.
    heard: BTreeMap<u64, u64>,
    /// The last tick at which part of a long message arrived: one whose transfer takes longer than
    /// a heartbeat interval.
    long_message_at: Option<u64>,
    /// The range of ticks in which bytes from the leader have kept arriving without completing an
    /// append. They count as heartbeats for a limited time.
    credit: Option<Range<u64>>,
    /// Members that the transport has failed to reach since they were last heard from.
    unreachable: BTreeSet<u64>,
    /// The unreachable members whose host has refused a connection.
    down: BTreeSet<u64>,
    /// The last log index that this member, as leader, told its followers was durable on its own disk, with
    /// the term. Followers use it to infer commits early.
    pub(super) announcement: Announcement,
    /// The tick until which this member tries to give up leadership, because it stops or is being removed.
    aside_until: u64,
    /// The flow control of this leader's appends to each member.
    pub(super) flows: BTreeMap<u64, Flow>,
}

impl RaftNode {
    pub(super) fn new(
        settings: Settings,
        mut log: RaftLog,
        hard_state: HardState,
        membership: Arc<Membership>,
        applied: u64,
    ) -> Result<Self, RaftError> {
        // A member that joins knows the others, but not yet who votes.
        let conf_state = match applied {
            0 => ConfState::default(),
            _ => membership.conf_state(),
        };
        log.set_initial(hard_state, conf_state.clone());
        log.set_applied(applied, conf_state);
        let election_range = elections::range(settings.election_ticks);
        let config = raft::Config {
            id: settings.member_id,
            election_tick: settings.election_ticks as usize,
            heartbeat_tick: settings.heartbeat_ticks as usize,
            min_election_tick: *election_range.start() as usize,
            max_election_tick: *election_range.end() as usize + 1,
            applied,
            max_size_per_msg: 1 << 20,
            max_inflight_msgs: MAX_APPENDS_IN_FLIGHT,
            check_quorum: true,
            pre_vote: true,
            read_only_option: raft::ReadOnlyOption::Safe,
            batch_append: true,
            // `EarlyCommit` decides whether the followers need the commit index.
            skip_bcast_commit: true,
            max_committed_size_per_ready: 16 << 20,
            // Bounds the entries that a leader holds while its followers' disks are stuck.
            max_uncommitted_size: (2 * settings.max_pending_bytes).max(16 << 20) as u64,
            ..raft::Config::default()
        };
        config
            .validate()
            .map_err(|error| RaftError::Settings(error.to_string()))?;
        let raw = RawNode::new(&config, log, &raft_logger::logger())
            .map_err(|error| RaftError::Inconsistent(error.to_string()))?;
        Ok(Self {
            max_term: raw.raft.term.saturating_add(MAX_TERM_STEP),
            raw,
            settings,
            membership,
            tick: 0,
            time: 0,
            applied,
            outbox: Vec::new(),
            heard: BTreeMap::new(),
            long_message_at: None,
            credit: None,
            unreachable: BTreeSet::new(),
            down: BTreeSet::new(),
            announcement: Announcement::default(),
            aside_until: 0,
            flows: BTreeMap::new(),
        })
    }

    pub(crate) fn own_id(&self) -> u64 {
        self.settings.member_id
    }

    /// Advances this member's tick count by one.
    pub(super) fn pass_tick(&mut self) {
        self.tick += 1;
        if self.tick.is_multiple_of(self.settings.heartbeat_ticks) {
            self.max_term = self.term().saturating_add(MAX_TERM_STEP);
        }
    }

    /// Returns whether a message's term is within the accepted limit. If not, raises this member's
    /// term to that limit. The member thus catches up in steps with members whose terms a hostile
    /// sender has raised.
    pub(super) fn is_plausible(&mut self, term: u64) -> bool {
        let is_plausible = term <= self.max_term;
        if !is_plausible && self.term() < self.max_term {
            self.raise_term(self.max_term);
        }
        is_plausible
    }

    /// Returns whether this member is the only voter.
    pub(crate) fn is_alone(&self) -> bool {
        let prs = self.tracker();
        prs.is_singleton() && prs.conf().voters().contains(self.own_id())
    }

    /// Returns whether the cluster version is below the one at which this release accepts writes.
    pub(crate) fn has_old_version(&self) -> bool {
        self.membership.cluster_version() < ClusterVersion::OLDEST
    }

    /// Returns the ids of the voters other than this member.
    pub(super) fn other_voters(&self) -> impl Iterator<Item = u64> {
        let voters = self.membership.voters().map(|voter| voter.id);
        voters.filter(|id| *id != self.own_id())
    }

    /// Returns whether this member and the voter `id` form a quorum that may commit entries and
    /// confirm reads on its own. Returns false while a membership change is pending.
    pub(super) fn is_quorum_with(&self, id: u64) -> bool {
        let prs = self.tracker();
        let voters = prs.conf().voters();
        let are_enough = self.membership.voters().count() <= 3 || is_on(Mutation::PairOfFive);
        self.log().newest_change() <= self.applied
            && self.membership.get(self.own_id()).is_some()
            && voters.contains(id)
            && are_enough
    }

    /// Returns the durable index that this member has announced to its followers in this term, or
    /// 0.
    pub(super) fn announced(&self) -> u64 {
        let Announcement { term, index } = self.announcement;
        if term == self.term() { index } else { 0 }
    }

    /// Returns the index for linearizable reads: the highest one that any member may have applied
    /// in this leader's term.
    pub(super) fn read_index(&self) -> u64 {
        let committed = self.commit_index();
        if is_on(Mutation::AnnouncementNotRead) {
            return committed;
        }
        committed.max(self.announced())
    }

    /// Returns whether the alarm CORRUPT names this member.
    pub(super) fn is_corrupt(&self) -> bool {
        self.membership.is_corrupt(self.own_id())
    }

    /// Sends `message` to all other members, also to learners.
    pub(super) fn send_to_others(&mut self, message: &Bytes) {
        let own_id = self.own_id();
        for member in self.membership.members().filter(|it| it.id != own_id) {
            self.outbox.push((member.id, message.clone()));
        }
    }

    /// Proposes an entry with `data`, as leader or through the leader.
    pub(super) fn propose(&mut self, data: Bytes) -> raft::Result<()> {
        let entry = Entry {
            data,
            ..Entry::default()
        };
        self.step_proposal(self.request(MessageType::MsgPropose, entry))
    }

    /// Proposes `count` encoded commands whose replies nobody awaits. They may be lost, so the caller
    /// repeats them until it sees their effect.
    pub(crate) fn propose_unawaited(&mut self, commands: &[u8], count: u32) {
        let proposals = std::iter::once((commands, count));
        let data = entry::encode(NO_PROPOSER, 0, proposals, commands.len());
        if let Err(error) = self.propose(data) {
            tracing::debug!("a proposal of this member was dropped: {error}");
        }
    }

    /// Returns a request to the leader. Its `log_term` is this member's term:
    /// raft-rs forbids a `term` in such a message.
    pub(super) fn request(&self, kind: MessageType, entry: Entry) -> Message {
        let mut message = Message::default();
        message.set_msg_type(kind);
        message.from = self.own_id();
        message.entries.push(entry);
        message.log_term = self.term();
        message
    }

    /// Passes a proposal to raft-rs. A leader timestamps and appends its entries, and a follower
    /// forwards them to the leader.
    pub(super) fn step_proposal(&mut self, mut message: Message) -> raft::Result<()> {
        if self.is_leader() && self.time > 0 {
            for entry in message.entries.iter_mut() {
                if let Some(dated) = entry::with_time(&entry.data, self.time) {
                    entry.data = dated;
                }
            }
        }
        self.raw.raft.step(message)
    }

    /// Makes this member try to give up leadership for a while. [`super::leadership`] performs the
    /// transfer.
    pub(super) fn step_aside(&mut self) {
        self.aside_until = self.tick + self.settings.election_tenths(STEP_ASIDE_ELECTION_TENTHS);
    }

    pub(super) fn is_stepping_aside(&self) -> bool {
        self.tick < self.aside_until
    }

    /// Records that a member was just heard from.
    pub(super) fn heard_of(&mut self, id: u64) {
        self.heard.insert(id, self.tick);
        if self.unreachable.remove(&id) {
            self.down.remove(&id);
        }
    }

    /// Records that part of a member's message has arrived, and that the whole message should take
    /// `expected`. The member's heartbeats or heartbeat responses are queued behind that message,
    /// so the arriving bytes count in their place. They do not count if every request behind the
    /// message would time out: the members should then elect a leader with better links.
    pub(super) fn bytes_arrive(&mut self, id: u64, expected: Duration) {
        let is_other_member = id != self.own_id() && self.membership.get(id).is_some();
        if !is_other_member || is_on(Mutation::ArrivingBytesUnheard) {
            return;
        }
        self.heard_of(id);
        let ticks = expected.as_micros() / u128::from(self.settings.tick_micros);
        if ticks > self.settings.heartbeat_ticks.into() {
            self.long_message_at = Some(self.tick);
        }
        let limit = self.settings.request_timeout_ticks;
        if ticks > limit.into() && !is_on(Mutation::CrawlingLeaderLeads) {
            return;
        }
        self.note_active(id);
        if id == self.leader() && self.extend_credit() {
            self.restart_election_timer();
        }
    }

    /// Returns whether the bytes that arrive from the leader still count as heartbeats. They stop
    /// counting once they have delivered no entry for a request timeout, because they may be only
    /// old heartbeats of a leader that has since stepped down.
    fn extend_credit(&mut self) -> bool {
        let is_recent = |it: &Range<u64>| self.tick < it.end + self.settings.election_ticks;
        let start = (self.credit.take().filter(is_recent)).map_or(self.tick, |it| it.start);
        self.credit = Some(start..self.tick);
        self.tick - start <= self.settings.request_timeout_ticks
            || is_on(Mutation::CrawlingLeaderLeads)
    }

    /// Notes that an append with entries has arrived.
    pub(super) fn entries_arrived(&mut self) {
        self.credit = None;
    }

    /// Notes that a member cannot be reached.
    pub(super) fn unreachable(&mut self, id: u64) {
        if self.heard.contains_key(&id) {
            self.unreachable.insert(id);
            self.flows.entry(id).or_default().note_loss();
        }
        self.raw.report_unreachable(id);
    }

    /// Notes that a member's process has exited.
    pub(super) fn peer_down(&mut self, id: u64) {
        self.unreachable(id);
        if self.unreachable.contains(&id) {
            self.down.insert(id);
        }
    }

    /// Returns whether so many voter processes have exited that no quorum can exist anywhere.
    pub(super) fn is_quorum_down(&self) -> bool {
        let voters = || self.membership.voters();
        !self.down.is_empty()
            && 2 * voters().filter(|it| !self.down.contains(&it.id)).count() <= voters().count()
    }

    /// Returns whether another member was heard from within the last `ticks` ticks.
    pub(super) fn is_heard(&self, id: u64, ticks: u64) -> bool {
        self.heard.get(&id).is_some_and(|at| at + ticks > self.tick)
    }

    /// Returns whether a long message has been arriving within the last `ticks` ticks.
    pub(super) fn awaits_long_message(&self, ticks: u64) -> bool {
        self.long_message_at
            .is_some_and(|at| at + ticks > self.tick)
    }

    /// Returns whether a leader has heard a quorum within the last `ticks` ticks, or a follower its
    /// leader.
    pub(super) fn hears_quorum(&self, ticks: u64) -> bool {
        if !self.is_leader() {
            return self.is_heard(self.leader(), ticks);
        }
        let voters = || self.membership.voters();
        let heard = voters().filter(|it| it.id == self.own_id() || self.is_heard(it.id, ticks));
        2 * heard.count() > voters().count()
    }

    /// Returns whether a member was heard from within an election timeout, and the transport has
    /// not failed since. This member itself always counts as connected.
    pub(crate) fn is_connected(&self, id: u64) -> bool {
        id == self.own_id()
            || self.is_heard(id, self.settings.election_ticks) && !self.unreachable.contains(&id)
    }

    /// Returns whether a member's replication lag is small.
    pub(super) fn is_in_sync(&self, id: u64) -> bool {
        let Some(progress) = self.progress(id) else {
            return false;
        };
        let last = self.last_index();
        progress.matched > 0
            && progress.matched + MAX_PROMOTION_LAG >= last
            && self.is_connected(id)
    }

    /// Replaces the membership.
    pub(super) fn set_membership(&mut self, membership: Arc<Membership>) {
        self.heard.retain(|id, _| membership.get(*id).is_some());
        self.unreachable.retain(|id| self.heard.contains_key(id));
        self.down.retain(|id| self.heard.contains_key(id));
        self.flows.retain(|id, _| membership.get(*id).is_some());
        self.membership = membership;
    }

    /// Notes that entries up to `index` are applied.
    pub(super) fn set_applied(&mut self, index: u64) {
        if index > self.applied {
            self.applied = index;
            if index > self.whole_log().applied {
                self.raw.advance_apply_to(index);
            }
        }
        let conf_state = self.conf_state();
        self.raw.mut_store().set_applied(self.applied, conf_state);
    }
}
