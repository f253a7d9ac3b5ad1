//! The status of a replica, collected from its parts.

use super::replica::Replica;
use crate::status::ReplicaStatus;

impl Replica {
    /// Returns the number of this member's proposals that are not committed yet.
    pub(crate) fn pending_proposals(&self) -> usize {
        self.proposals.pending().0 + self.admission.count()
    }

    /// Returns the number of linearizable reads that wait at this member.
    pub(crate) fn pending_reads(&self) -> usize {
        self.reads.pending()
    }

    /// Returns the state of the replica.
    pub(crate) fn status(&self) -> ReplicaStatus {
        let raft = &self.raft;
        let own = raft.membership.get(raft.own_id());
        let (state_checks, state_mismatches) = self.comparison.counts();
        ReplicaStatus {
            term: raft.term(),
            leader: raft.leader(),
            is_leader: raft.is_leader(),
            is_learner: own.is_some_and(|member| member.is_learner),
            decides_alone: self.decides_alone,
            is_removed: self.reconfiguration.is_removed(),
            doubted_remover: self.doubted_remover().unwrap_or(0),
            is_corrupt: raft.is_corrupt(),
            must_heal: raft.is_corrupt() && self.comparison.differs,
            state_checks,
            state_answers: self.comparison.answers,
            state_mismatches,
            last_index: raft.last_index(),
            commit_index: raft.commit_index(),
            applied_index: raft.applied,
            leader_changes: self.leader_changes,
            pending_proposals: self.pending_proposals(),
            pending_reads: self.pending_reads(),
            failed_proposals: self.proposals.failed,
            failed_reads: self.reads.failed,
            slow_reads: self.reads.slow,
            read_rounds: self.read_rounds,
            quick_reads: self.quick_reads,
            early_commits: self.early_commit.commits,
            repeated_proposals: self.proposals.repeated,
            quick_elections: self.quick_election.count,
            log_saved_bytes: self.writes.saved_bytes,
            hand_overs: self.leadership.hand_overs,
            is_isolated: self.is_isolated,
            had_outage: self.leadership.had_outage(raft),
            is_quorum_down: raft.is_quorum_down(),
            do_others_serve: self.leadership.do_others_serve(raft),
            log_waits_ticks: self.health.log_waited(raft.tick),
            is_disk_stuck: self.health.is_log_stuck(),
            is_store_stuck: self.health.is_store_stuck(),
            is_store_overdue: self.health.is_store_overdue(raft),
            refuses_requests: self.refusal().is_some(),
            disk_stalls: self.health.stalls(),
        }
    }
}
