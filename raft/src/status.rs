//! The state of a node, for operators and for its own threads.

/// The state of a node, for `endpoint status`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Status {
    /// This member's id.
    pub member_id: u64,
    /// The cluster's id.
    pub cluster_id: u64,
    /// The leader's member id, or 0 if none is known.
    pub leader: u64,
    /// The Raft term.
    pub term: u64,
    /// The index of the last entry in the log.
    pub last_index: u64,
    /// The index up to which entries are committed. etcd calls it `raftIndex`.
    pub commit_index: u64,
    /// The index up to which entries are applied.
    pub applied_index: u64,
    /// Whether this member has no vote.
    pub is_learner: bool,
    /// Whether this member was removed from the cluster.
    pub is_removed: bool,
    /// Current problems, such as a missing leader, a stuck or full disk, damage or alarms.
    pub errors: Vec<String>,
}

/// The state of a replica after an iteration of the Raft event loop.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct ReplicaStatus {
    pub(crate) term: u64,
    pub(crate) leader: u64,
    pub(crate) is_leader: bool,
    pub(crate) is_learner: bool,
    /// Whether this member leads a single-member cluster and has applied every acknowledged write.
    /// Linearizable reads then need no ReadIndex request.
    pub(crate) decides_alone: bool,
    pub(crate) is_removed: bool,
    /// The id of a peer that claims, without confirmation, that this member was removed, or 0.
    pub(crate) doubted_remover: u64,
    /// Whether the CORRUPT alarm names this member.
    pub(crate) is_corrupt: bool,
    /// Whether this member must be rebuilt from its peers: the CORRUPT alarm names it, and its state hash
    /// also differed in the last comparison.
    pub(crate) must_heal: bool,
    pub(crate) state_checks: u64,
    /// Number of replies received to the state hash comparisons that this member started as leader.
    pub(crate) state_answers: u64,
    pub(crate) state_mismatches: u64,
    pub(crate) last_index: u64,
    pub(crate) commit_index: u64,
    pub(crate) applied_index: u64,
    pub(crate) leader_changes: u64,
    pub(crate) pending_proposals: usize,
    pub(crate) pending_reads: usize,
    pub(crate) failed_proposals: u64,
    pub(crate) failed_reads: u64,
    pub(crate) slow_reads: u64,
    pub(crate) read_rounds: u64,
    pub(crate) quick_reads: u64,
    pub(crate) early_commits: u64,
    pub(crate) repeated_proposals: u64,
    pub(crate) quick_elections: u64,
    pub(crate) hand_overs: u64,
    pub(crate) log_saved_bytes: u64,
    /// Whether this member is isolated from its cluster.
    pub(crate) is_isolated: bool,
    /// Whether this member or another voter was recently cut off, stalled or stopped: see
    /// [`NodeHandle::had_outage`](crate::NodeHandle::had_outage).
    pub(crate) had_outage: bool,
    /// Whether so many voters refuse connections that the rest cannot form a quorum.
    pub(crate) is_quorum_down: bool,
    /// Whether the other reachable voters that report good health form a quorum without this
    /// member.
    pub(crate) do_others_serve: bool,
    /// Ticks for which log writes have been pending without any completing. 0 if none is pending.
    pub(crate) log_waits_ticks: u64,
    pub(crate) is_disk_stuck: bool,
    pub(crate) is_store_stuck: bool,
    /// Whether the store has had no space for the next entry for the request timeout.
    pub(crate) is_store_overdue: bool,
    /// Whether this member refuses reads and writes, because it is stalled, isolated or removed.
    pub(crate) refuses_requests: bool,
    pub(crate) disk_stalls: u64,
}
