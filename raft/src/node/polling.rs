//! Decides whether the core and the applier poll their queues before they sleep.
//!
//! Polling saves the latency of a thread wake-up, but burns CPU time until the next input. It pays
//! only for several clients that wait for each answer from a fast disk and then send the next write.
//! Polling stops under full load, with the slow syncs of a cloud volume, or when the clients pause
//! (`papers/etcd-comparison.md`). The writes of a lone client form no batches, so its threads
//! [run the core's turns](super::core_task) instead.

use std::time::{Duration, Instant};

use crate::tuning::{
    BUSY_COMMANDS_PER_SECOND, POLLING_PROPOSAL_GAP, POLLING_PROPOSALS, POLLING_SHARED_GAP,
};

/// Decides whether to busy-poll by sampling one client, for as long as that client writes back to
/// back.
#[derive(Debug, Default)]
pub(crate) struct Polling {
    client: Option<u64>,
    /// The arrival time of the sampled client's last proposal.
    last: Option<Instant>,
    /// The number of proposals from other clients since the sampled client's last one.
    others: usize,
    /// Whether there were any before that one.
    had_others: bool,
    in_a_row: u32,
}

impl Polling {
    /// Records the arrival of a proposal. `pending` is the number of earlier proposals that are not
    /// committed yet.
    pub(crate) fn note(&mut self, client: Option<u64>, pending: usize, now: Instant) {
        let is_in_time = self.is_in_time(now);
        if is_in_time && client != self.client {
            self.others += 1;
            return;
        }
        // Commits are in order, so the sampled client's previous proposal is committed if `pending`
        // is at most the number of proposals that other clients have sent since.
        let has_waited = pending <= self.others;
        let in_a_row = if is_in_time && has_waited {
            self.in_a_row.saturating_add(1)
        } else {
            0
        };
        *self = Self {
            client,
            last: Some(now),
            others: 0,
            had_others: self.others > 0,
            in_a_row,
        };
    }

    pub(crate) fn pays(&self, now: Instant) -> bool {
        self.in_a_row >= POLLING_PROPOSALS && self.is_in_time(now) && !self.is_lone(now)
    }

    /// Returns whether the recent proposals came from one client, which waited for each answer.
    pub(crate) fn is_lone(&self, now: Instant) -> bool {
        self.in_a_row > 0 && self.others == 0 && !self.had_others && self.is_in_time(now)
    }

    fn is_in_time(&self, now: Instant) -> bool {
        let gap = match self.others {
            0..=2 => POLLING_PROPOSAL_GAP,
            _ => POLLING_SHARED_GAP,
        };
        self.last.is_some_and(|at| now - at <= gap)
    }
}

/// Tells whether the cluster has so many writes that the core should collect them in batches.
#[derive(Debug, Default)]
pub(crate) struct WriteRate {
    /// The number of applied commands at the last sample.
    commands: u64,
    is_high: bool,
}

impl WriteRate {
    /// Records the number of applied `commands`, `interval` after the last sample.
    pub(crate) fn sample(&mut self, commands: u64, interval: Duration) {
        let new = commands - std::mem::replace(&mut self.commands, commands);
        self.is_high = new as f64 > interval.as_secs_f64() * BUSY_COMMANDS_PER_SECOND;
    }

    pub(crate) fn is_high(&self) -> bool {
        self.is_high
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether polling is chosen if each client proposes once every `micros` microseconds.
    fn pays(clients: u64, pending: usize, micros: u64) -> bool {
        let mut polling = Polling::default();
        let mut now = Instant::now();
        for number in 0..10 * clients {
            now += Duration::from_micros(micros / clients);
            polling.note(Some(number % clients), pending, now);
        }
        assert!(!polling.pays(now + 2 * POLLING_SHARED_GAP));
        polling.pays(now)
    }

    #[test]
    fn busy_polling_is_enabled_only_if_several_clients_wait_for_each_reply_and_the_replies_are_fast()
     {
        assert!(pays(2, 1, 400) && pays(4, 3, 500) && pays(32, 20, 900));
        assert!(!pays(1, 0, 400), "a lone client");
        assert!(!pays(1, 1, 400) && !pays(4, 4, 500), "they do not wait");
        assert!(!pays(1, 0, 2_400) && !pays(100, 50, 5_000), "slow answers");
        assert!(!pays(2, 0, 1_000) && !pays(6, 0, 3_000), "2,000 a second");
    }
}
