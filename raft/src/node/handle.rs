//! The handle through which client connections and the transport use a node.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use arc_swap::Guard;
use bytes::Bytes;
use varve_engine::backend::{Damage, ScrubStats};
use varve_engine::layered::LayeredStore;
use varve_engine::mvcc::{BorrowedView, View};
use varve_engine::wal::WalStats;
use varve_types::{ApiError, TxnRequest};

use crate::auth::Auth;
use crate::consensus::io::{ApplyJob, TurnInput};
use crate::consensus::leases::{LeaseRequest, LeaseTime};
use crate::consensus::removal;
use crate::error::RaftError;
use crate::membership::Membership;
use crate::membership::change::Change;
use crate::node::maintenance;
use crate::node::metrics::Metrics;
use crate::node::shared::Shared;
use crate::node::snapshot_receiver::SnapshotReceiver;
use crate::responder::{Proposal, ReadView, Responder};
use crate::snapshot::incoming::IncomingSnapshot;
use crate::status::Status;
use crate::transport::SnapshotAnnouncement;
use crate::tuning::MAX_QUEUED_PEER_BYTES;

/// The users and roles, held without a write to the reference count that all requests share.
pub struct BorrowedAuth(Guard<Arc<Auth>>);

impl Deref for BorrowedAuth {
    type Target = Auth;

    fn deref(&self) -> &Auth {
        &self.0
    }
}

/// A handle to a running [`Node`](crate::Node), for client connections and for the transport.
/// Cheap to clone.
///
/// Methods that take a [`Responder`] do not wait for the answer. It may come from any thread of the
/// node, or from one that calls such a method. So the caller must hold no lock that a responder takes.
#[derive(Clone)]
pub struct NodeHandle {
    pub(crate) shared: Arc<Shared>,
}

impl NodeHandle {
    /// Proposes commands. The responder gets their replies once they are committed and applied
    /// here. It gets the refusal at once if the node has stopped, the disk is full, or too many
    /// proposals wait.
    pub fn propose(&self, proposal: Proposal) {
        self.submit(None, proposal);
    }

    /// Proposes commands of the client that has this number. Under overload, clients are served by
    /// fair queueing. Commands that are not admitted within the request timeout are refused with
    /// [`ApiError::TooManyRequests`], and never take effect.
    pub fn propose_for(&self, client: u64, proposal: Proposal) {
        self.submit(Some(client), proposal);
    }

    /// Returns the result of [`View::compress`], if the cluster can risk such a command. A member
    /// whose copy of a former value is damaged loses the new value too, and must heal. So the quorum
    /// must be able to spare a voter.
    pub fn compress(&self, txn: &TxnRequest<'_>, plain_bytes: usize) -> Option<Vec<u8>> {
        if !self.do_others_serve() {
            return None;
        }
        self.borrow_view().compress(txn, plain_bytes)
    }

    fn submit(&self, client: Option<u64>, proposal: Proposal) {
        let shared = &self.shared;
        if shared.is_stopped.load(Ordering::Relaxed) {
            return proposal.responder.refuse(ApiError::Stopped);
        }
        if let Some(refusal) = shared.shortage() {
            return proposal.responder.refuse(refusal);
        }
        let bytes = proposal.commands.len();
        let before = shared.proposal_bytes.fetch_add(bytes, Ordering::Relaxed);
        if before + bytes > shared.max_pending_bytes {
            shared.proposal_bytes.fetch_sub(bytes, Ordering::Relaxed);
            return proposal.responder.refuse(ApiError::TooManyRequests);
        }
        shared.input_and_run(TurnInput::Propose(client, proposal));
    }

    /// Answers with a view for linearizable reads: it contains every write that any member
    /// acknowledged before this call.
    pub fn read(&self, responder: Responder<ReadView>) {
        match self.read_alone() {
            Some(read) => responder.respond(Ok(read)),
            None => self.shared.input_and_run(TurnInput::Read(responder)),
        }
    }

    /// Returns a view for linearizable reads at once if this member is the only one, because it has
    /// applied every acknowledged write. This stays correct while a second member joins: that
    /// member needs a message from this one to take part, and the core clears `decides_alone`
    /// before it sends one.
    pub fn read_alone(&self) -> Option<ReadView> {
        let shared = &self.shared;
        shared.decides_alone().then(|| ReadView {
            view: shared.view(),
            term: shared.term(),
        })
    }

    /// Returns whether any view from now on serves for [`NodeHandle::read_alone`].
    pub fn decides_alone(&self) -> bool {
        self.shared.decides_alone()
    }

    /// Renews leases if `renew` is set, and answers with the remaining time of each. The answer
    /// comes from the leader, after a quorum has recorded the keep-alives.
    pub fn leases(&self, ids: Vec<i64>, renew: bool, responder: Responder<Vec<LeaseTime>>) {
        self.shared.input_and_run(TurnInput::Leases(LeaseRequest {
            renew,
            ids,
            responder,
        }));
    }

    /// Returns the newest state of this member, for serializable reads. It may be older than
    /// writes that other members acknowledged.
    ///
    /// If the node has [deferred](crate::Watchers::probe) committed entries, this first waits for them,
    /// for 10 ms at most. So a responder must use [`NodeHandle::applied_view`].
    pub fn view(&self) -> Arc<View> {
        self.shared.catch_up();
        self.shared.view()
    }

    /// Waits as [`NodeHandle::view`] does.
    pub fn catch_up(&self) {
        self.shared.catch_up();
    }

    /// Returns [`NodeHandle::applied_view`] for a short time.
    pub fn borrow_view(&self) -> BorrowedView {
        self.shared.current.load().reader.borrow()
    }

    /// Returns the state of this member without the deferred entries, and so without a wait.
    pub fn applied_view(&self) -> Arc<View> {
        self.shared.view()
    }

    /// Answers once this member has physically removed all compacted history.
    pub fn await_compaction(&self, responder: Responder<()>) {
        let job = ApplyJob::AwaitCompaction(responder);
        self.shared.input(TurnInput::ForApplier(job));
    }

    /// Answers once this member has pre-read the keys of the range deletions whose
    /// [`announcement`](varve_engine::mvcc::announcement) it has applied.
    pub fn await_survey(&self, responder: Responder<()>) {
        let job = ApplyJob::AwaitSurvey(responder);
        self.shared.input(TurnInput::ForApplier(job));
    }

    /// Returns the free space of this member's store to the file system, while reads and writes
    /// continue. Answers when this is done. Fails if removed values may remain in the file, with
    /// `Timeout` if an open view has kept them there.
    pub fn defragment(&self, responder: Responder<()>) {
        let job = ApplyJob::Vacuum(responder);
        self.shared.input(TurnInput::ForApplier(job));
    }

    /// Returns the storage engine in use. A snapshot from another member replaces it.
    pub fn backend(&self) -> LayeredStore {
        self.shared.current.load().backend.clone()
    }

    /// Delivers messages from another member, in the order in which they were passed to that
    /// member's [`Transport`].
    ///
    /// [`Transport`]: crate::Transport
    pub fn peer_messages(&self, from: u64, messages: impl IntoIterator<Item = Bytes>) {
        let shared = &self.shared;
        for bytes in messages {
            let length = bytes.len();
            let before = shared.peer_bytes.fetch_add(length, Ordering::Relaxed);
            if before + length > MAX_QUEUED_PEER_BYTES {
                shared.peer_bytes.fetch_sub(length, Ordering::Relaxed);
                continue;
            }
            shared.input(TurnInput::Peer { from, bytes });
        }
    }

    /// Handles the transport's report that a long message from a member is arriving, and will take
    /// `expected` in total at the current rate. The arriving bytes count as heartbeats if
    /// `expected` is at most the request timeout. Call this about once per heartbeat interval.
    pub fn peer_message_arrives(&self, id: u64, expected: Duration) {
        self.shared.input(TurnInput::Arriving(id, expected));
    }

    /// Handles the transport's report that a member is unreachable, or that messages to it were
    /// dropped.
    pub fn peer_unreachable(&self, id: u64) {
        self.shared.input(TurnInput::Unreachable(id));
    }

    /// Handles the transport's report that the connection to a member has broken, and that its host
    /// refuses a new one. If that member leads, the election begins at once.
    pub fn peer_down(&self, id: u64) {
        self.shared.input(TurnInput::Down(id));
    }

    /// Starts to receive the snapshot that member `from` announces, or resumes it. Fails with
    /// [`RaftError::SnapshotBusy`] while another one is being loaded, and with
    /// [`RaftError::Snapshot`] if this member cannot use the snapshot.
    ///
    /// Blocks on the disk, so do not call it on an async worker.
    pub fn snapshot_receiver(
        &self,
        from: u64,
        announcement: &SnapshotAnnouncement,
    ) -> Result<SnapshotReceiver, RaftError> {
        let shared = self.shared.clone();
        if from != shared.leader() {
            return Err(RaftError::Snapshot(format!(
                "member {from:x} does not lead"
            )));
        }
        let applied = shared.metrics.applied_index.load(Ordering::Relaxed);
        let incoming = IncomingSnapshot::begin(
            from,
            announcement.id,
            &announcement.message,
            shared.identity.member_id,
            applied,
            shared.files.clone(),
            shared.loading.clone(),
        )?;
        if incoming.resumed_at() > 0 {
            let metrics = &shared.metrics;
            metrics.snapshots_resumed.fetch_add(1, Ordering::Relaxed);
        }
        Ok(SnapshotReceiver::new(incoming, shared))
    }

    /// Returns the node's state, for `endpoint status`.
    pub fn status(&self) -> Status {
        let shared = &*self.shared;
        shared.catch_up();
        let mut errors = Vec::new();
        let leader = if shared.is_stopped.load(Ordering::Relaxed) {
            0
        } else {
            shared.leader()
        };
        if leader == 0 {
            errors.push(ApiError::NoLeader.to_string());
        }
        if shared.is_disk_stuck() {
            errors.push("the disk is stuck: log writes do not complete".to_owned());
        }
        if shared.is_store_stuck() && !self.lacks_space() {
            errors.push("the store is stuck: committed entries are not applied".to_owned());
        }
        errors.extend(shared.shortage().map(|refusal| match refusal {
            ApiError::NoSpace => "the disk is full: log or store wait for space".to_owned(),
            refusal => refusal.to_string(),
        }));
        if self.is_on_reserve() && shared.shortage().is_none() {
            errors.push(if self.needs_compaction() {
                "the disk is full: puts and deletions are refused; compact".to_owned()
            } else {
                "the disk is full: puts are refused; delete keys and compact".to_owned()
            });
        }
        errors.extend(self.found_damage().map(|found| format!("DAMAGED: {found}")));
        errors.extend(self.vanished_file());
        errors.extend(shared.failure());
        errors.extend(self.split());
        let members = shared.membership.load();
        errors.extend(
            members
                .alarms()
                .map(|alarm| format!("memberID:{} alarm:{} ", alarm.member_id, alarm.kind.name())),
        );
        // Read the applied index from the store, because clients get their replies before the Raft
        // event loop learns of a batch.
        let applied_index = shared.view().applied().index;
        let commit_index = shared.metrics.committed_index.load(Ordering::Relaxed);
        Status {
            member_id: shared.identity.member_id,
            cluster_id: shared.identity.cluster_id,
            leader,
            term: shared.term(),
            last_index: shared.last_index(),
            commit_index,
            applied_index,
            is_learner: shared.is_learner(),
            is_removed: shared.is_removed(),
            errors,
        }
    }

    /// Waits until `is_reached`, without polling. The condition may depend on the leader, the members,
    /// the users and roles, damage, a vanished file, the node's failure, its removal, and whether it
    /// must heal or refuses requests.
    ///
    /// This is for long-lived tasks: the node remembers each caller until the next such change.
    pub async fn until(&self, is_reached: impl Fn() -> bool) {
        self.shared.observers.until(is_reached).await;
    }

    /// Returns the error that stopped the node, if there was one. The process should then exit.
    pub fn failure(&self) -> Option<String> {
        self.shared.failure()
    }

    /// Returns a description of corruption that prevents this member from serving, if some was
    /// found. The process should then exit, or heal the member (see [`crate::Healing`]).
    pub fn damage(&self) -> Option<&str> {
        self.shared.damage()
    }

    /// Returns the first damage that was found, including damage with which the member can
    /// still serve intact data.
    pub fn found_damage(&self) -> Option<String> {
        let noted = self.shared.damage().map(str::to_owned);
        noted.or_else(|| self.shared.known_damage().first)
    }

    /// Records damage that the caller found in a file. [`NodeHandle::damage`] then returns it.
    pub fn report_damage(&self, found: String) {
        self.shared.note_damage(found);
    }

    /// Looks up the store and every segment of the log by name, and updates
    /// [`NodeHandle::vanished_file`]. Blocks on the disk.
    pub fn check_files(&self) {
        if !self.shared.files.anchors.survey() {
            return;
        }
        match self.vanished_file() {
            Some(found) => tracing::error!("this member takes no writes: {found}"),
            None => tracing::info!("the files of the log and the store are back in place"),
        }
        self.shared.observers.wake();
    }

    /// Describes a file that the last [`NodeHandle::check_files`] missed. The log takes no writes
    /// meanwhile.
    pub fn vanished_file(&self) -> Option<String> {
        let path = self.shared.files.anchors.missing()?;
        let why = "was removed, renamed or replaced while it was in use";
        Some(format!("{} {why}", path.display()))
    }

    /// Makes this member avoid leadership from now on, in favour of undamaged members, because
    /// healing members copy the leader's store.
    pub fn avoid_leading(&self) {
        self.shared.input(TurnInput::Damaged);
    }

    /// Returns the damage that reads and the scrub found in the store since it was opened, and
    /// that the scrub found in the log. Damaged data is never served.
    pub fn known_damage(&self) -> Damage {
        self.shared.known_damage()
    }

    /// Returns the progress of the scrub, or `None` if it is turned off.
    pub fn scrub_stats(&self) -> Option<&Arc<ScrubStats>> {
        self.shared.scrub.get()
    }

    /// Returns whether this member is a learner.
    pub fn is_learner(&self) -> bool {
        self.shared.is_learner()
    }

    /// Returns whether this member is a learner that will be promoted automatically.
    pub fn awaits_vote(&self) -> bool {
        let members = self.members();
        let own = members.get(self.member_id());
        own.is_some_and(|own| own.is_promotable)
    }

    /// Returns whether log writes have not completed for longer than [`Config::disk_limit`].
    ///
    /// [`Config::disk_limit`]: crate::Config::disk_limit
    pub fn is_disk_stuck(&self) -> bool {
        self.shared.is_disk_stuck()
    }

    /// Returns whether this member's clients should fail over: it was removed, it is isolated, or its
    /// log or store accepts no entries while others do. It then refuses reads and its own proposals.
    /// Unless it was removed, the [proposals of clients](NodeHandle::propose_for) wait.
    pub fn refuses_requests(&self) -> bool {
        self.shared.refuses_requests()
    }

    /// Returns whether this member's log or store accepts no entries. The only voter is stuck only once
    /// its store has been full for the request timeout.
    pub fn is_stuck(&self) -> bool {
        self.shared.is_stuck()
    }

    /// Returns for how long this member has known no leader. That is zero while it knows one.
    pub fn leaderless_for(&self) -> Duration {
        self.shared.leaderless_for()
    }

    /// Returns whether this member is isolated from its cluster.
    pub fn is_isolated(&self) -> bool {
        self.shared.metrics.is_isolated.load(Ordering::Relaxed)
    }

    /// Returns whether the other reachable voters that report good health form a quorum without
    /// this member.
    pub fn do_others_serve(&self) -> bool {
        self.shared.do_others_serve()
    }

    /// Returns why this member refuses requests, if a peer claims to have removed it without a
    /// quorum, as `--force-new-cluster` does.
    pub fn split(&self) -> Option<String> {
        self.shared.doubted_remover().map(removal::doubt)
    }

    /// Returns whether this member or another voter was cut off, stalled or stopped within the last
    /// 5 s. The watches that such a member has cancelled may resume in history that was compacted
    /// meanwhile, so the members keep that history for the same period.
    pub fn had_outage(&self) -> bool {
        self.shared.had_outage()
    }

    /// Returns whether so many voters refuse connections that the rest cannot form a quorum. The
    /// refusals may come from a firewall or a proxy while the other members keep running.
    pub fn is_quorum_down(&self) -> bool {
        self.shared.is_quorum_down()
    }

    /// Returns whether log or store wait for space on a full disk. Writes are refused until
    /// then.
    pub fn lacks_space(&self) -> bool {
        self.shared.lacks_space()
    }

    /// Returns whether a disk is full, so that the store is using its reserve or the log its last
    /// segment. The caller should then propose only commands that free space, so that these
    /// reserves last.
    pub fn is_on_reserve(&self) -> bool {
        self.shared.lives_on_reserve()
    }

    /// Returns whether deletions have used nearly all reserved space of a full disk, and there is
    /// history to compact. The caller should propose no more deletions then, so that the compaction
    /// still fits.
    pub fn needs_compaction(&self) -> bool {
        let shared = &self.shared;
        let is_spent = shared.is_on_reserve.load(Ordering::Relaxed)
            && shared.has_log_lent_its_room.load(Ordering::Relaxed);
        if !is_spent {
            return false;
        }
        let view = shared.view();
        view.compacted() < view.revision()
    }

    /// Returns whether the members refuse all writes that need space, because the quota is used up.
    /// The flag is cleared before any client gets the reply to a command that freed enough space.
    pub fn is_quota_used_up(&self) -> bool {
        let metrics = &self.shared.metrics;
        metrics.is_quota_used_up.load(Ordering::Relaxed)
    }

    /// Returns this member's id.
    pub fn member_id(&self) -> u64 {
        self.shared.identity.member_id
    }

    /// Returns the cluster's id.
    pub fn cluster_id(&self) -> u64 {
        self.shared.identity.cluster_id
    }

    /// Returns the Raft term, for response headers.
    pub fn term(&self) -> u64 {
        self.shared.term()
    }

    /// Returns the members as of the last applied entry.
    pub fn members(&self) -> Arc<Membership> {
        self.shared.membership.load_full()
    }

    /// Returns the users and roles. They are at least as new as any view that the caller has.
    pub fn auth(&self) -> Arc<Auth> {
        self.shared.auth.load_full()
    }

    /// Returns the users and roles if permissions are checked. Otherwise the call is almost free.
    pub fn enabled_auth(&self) -> Option<BorrowedAuth> {
        let auth = self.shared.auth.load();
        auth.is_enabled().then_some(BorrowedAuth(auth))
    }

    /// Asks the leader to change the membership. Answers with the new membership once this
    /// member has applied the change, or with the leader's refusal.
    pub fn change(&self, change: Change, responder: Responder<Arc<Membership>>) {
        self.shared.input(TurnInput::Change(change, responder));
    }

    /// Transfers leadership to member `id`, and answers when it leads. Refuses with
    /// [`ApiError::NotLeader`] if this member does not lead, and with
    /// [`ApiError::BadLeaderTransferee`] if `id` is not a voter.
    pub fn move_leader(&self, id: u64, responder: Responder<Arc<Membership>>) {
        self.shared.input(TurnInput::MoveLeader(id, responder));
    }

    /// Returns whether the CORRUPT alarm names this member. It must not serve requests then.
    pub fn is_corrupt(&self) -> bool {
        self.shared.is_corrupt()
    }

    /// Returns whether the comparison of the members' state hashes found that this member's data is
    /// wrong. The CORRUPT alarm alone does not prove it, because a client can activate it for any
    /// member.
    pub fn must_heal(&self) -> bool {
        self.shared.must_heal()
    }

    /// Handles a report from member `by` that this member was removed from the cluster. The report
    /// counts if this member's log or a majority of the other voters confirms it.
    pub fn told_removed(&self, by: u64) {
        self.shared.input(TurnInput::Removed { by });
    }

    /// Returns whether this member was removed from the cluster. The process should then exit,
    /// after a moment for the last answers to reach clients.
    pub fn is_removed(&self) -> bool {
        self.shared.is_removed()
    }

    /// Makes a checkpoint and returns the index up to which it covers the log. Blocks on the
    /// disk.
    pub fn checkpoint(&self) -> Result<u64, RaftError> {
        maintenance::checkpoint(&self.shared)
    }

    /// Returns the node's metrics.
    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.shared.metrics
    }

    /// Returns the log's metrics.
    pub fn wal_stats(&self) -> &Arc<WalStats> {
        &self.shared.wal_stats
    }
}

impl std::fmt::Debug for NodeHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeHandle")
            .field("status", &self.status())
            .finish()
    }
}
