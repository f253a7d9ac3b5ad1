//! Decides how long the idle Raft event loop may sleep through ticks and applier reports. Waking a
//! thread takes more CPU time than most iterations do.

use raft::INVALID_ID;

use super::replica::Replica;

impl Replica {
    /// Returns how many of the next ticks the core may sleep through. It processes them before its
    /// next input. Heartbeats, elections, lease expiry and deferred entries stay on time. Timeouts,
    /// reports and the detection of a stuck disk can be late by one and a half heartbeat intervals.
    pub(crate) fn deferrable_ticks(&self) -> u64 {
        if self.reads.has_queued() || self.raft.leader() == INVALID_ID {
            return 0;
        }
        let raft = &self.raft;
        let interval = self.raft.settings.heartbeat_ticks;
        let until_due = if self.raft.is_leader() {
            let until_heartbeat = interval.saturating_sub(raft.heartbeat_elapsed() as u64);
            until_heartbeat.min(self.lessor.ticks_until_due())
        } else {
            // The leader's next heartbeat usually wakes the follower first.
            (interval + interval / 2).saturating_sub(raft.election_elapsed() as u64)
        };
        let until_release = self.ticks_until_release().unwrap_or(u64::MAX);
        until_due.min(until_release).saturating_sub(1)
    }

    /// Returns whether a request or a comparison waits for entries to be applied, so that the applier must
    /// wake the Raft event loop. Other work waits for the next turn.
    pub(crate) fn awaits_applier(&self) -> bool {
        self.reads.pending() > 0
            || self.admission.count() > 0
            || self.raft.has_old_version()
            || self.lessor.has_questions()
            || self.reconfiguration.has_queued()
            || self.comparison.is_waiting()
            || !self.takes_entries()
    }
}
