//! Flow control: limits the appends that a leader has in flight to a follower.
//!
//! All messages to a member share one connection. Heartbeats, read indexes and answers about leases
//! wait behind the appends, so a slow link must not get more data than it can deliver quickly.
//!
//! # Invariants
//! 1. A follower that lacks more than its *window* gets only that much at a time. The window follows
//!    the bytes that it has lately acknowledged, from 1 MiB to [`MAX_APPEND_WINDOW_MIB`].
//! 2. The leader considers appends lost only if the follower answers heartbeats for a while, but no
//!    append. A single heartbeat response proves nothing: it overtakes the acknowledgement, which
//!    waits for a sync. A large probe append would be sent again as a whole, so it counts as lost
//!    only after an election timeout.

use raft::eraftpb::Message;
use raft::{Progress, ProgressState};
use varve_engine::wal::FIRST_MAX_PAYLOAD_BYTES;

use super::raft_node::RaftNode;
use crate::tuning::{
    APPEND_WINDOW_HALF_LIFE_MICROS, LONG_PROBE_BYTES, MAX_APPEND_WINDOW_MIB, MAX_APPENDS_IN_FLIGHT,
};

/// The flow control state for one follower.
pub(super) struct Flow {
    /// Bytes of appends that the follower has acknowledged, halved once in each
    /// [`APPEND_WINDOW_HALF_LIFE_MICROS`]. They set the size of its send window.
    recent_bytes: u64,
    /// The time of the follower's last acknowledgement, in units of `APPEND_WINDOW_HALF_LIFE_MICROS`.
    period: u64,
    /// The start tick of the timer for resending unacknowledged appends to a follower, or `None` if it is
    /// stopped. A heartbeat reply starts it; `Some(0)` counts as expired, and is set after messages were
    /// dropped.
    blocked_since: Option<u64>,
}

impl Default for Flow {
    /// Returns the state for a follower that has never answered. Its resend timer starts out
    /// expired, because the first probe to it may be lost.
    fn default() -> Self {
        Self {
            recent_bytes: 0,
            period: 0,
            blocked_since: Some(0),
        }
    }
}

impl Flow {
    /// Records that the transport has dropped messages, so appends are resent without waiting.
    pub(super) fn note_loss(&mut self) {
        self.blocked_since = Some(0);
    }

    /// Records `bytes` as acknowledged, and returns the window in MiB. The bytes count only from
    /// the next call on, because even the slowest link delivers a whole append at once.
    fn acknowledge(&mut self, period: u64, bytes: u64) -> usize {
        let halvings = period - std::mem::replace(&mut self.period, period);
        self.recent_bytes >>= halvings.min(63);
        let window = 1 + (self.recent_bytes >> 20).min(MAX_APPEND_WINDOW_MIB as u64 - 1);
        self.recent_bytes += bytes;
        self.blocked_since = None;
        window as usize
    }
}

impl RaftNode {
    /// Passes an append response to raft-rs, which then sends as much as the window allows.
    pub(super) fn append_answered(&mut self, answer: Message) {
        let id = answer.from;
        if let Some(appends) = self.appends_in_flight(&answer) {
            self.set_append_window(id, appends);
        }
        self.step(answer);
    }

    /// Returns how many appends may be in flight after `answer`, or `None` if raft-rs will ignore
    /// it.
    fn appends_in_flight(&mut self, answer: &Message) -> Option<usize> {
        if !self.is_leader() || answer.term != self.term() {
            return None;
        }
        let &Progress {
            state,
            matched,
            next_idx,
            ..
        } = self.progress(answer.from)?;
        let bytes = if state == ProgressState::Replicate && !answer.reject {
            let slots = (matched + 1..=answer.index).map_while(|index| self.log().slot(index));
            slots.map(|slot| u64::from(slot.bytes)).sum()
        } else {
            // The follower may have had these entries already, so they do not count as throughput.
            0
        };
        let period = self.tick * self.settings.tick_micros / APPEND_WINDOW_HALF_LIFE_MICROS;
        let flow = self.flows.entry(answer.from).or_default();
        let window = flow.acknowledge(period, bytes);

        let log = self.log();
        let has = if answer.reject {
            answer.reject_hint
        } else {
            answer.index
        };
        if log.has_at_most(has.max(matched) + 1, (window as u64) << 20) {
            return Some(MAX_APPENDS_IN_FLIGHT);
        }
        // Allow only one append in flight if a very long entry is coming. raft-rs merges the
        // appends into one message, and the transport drops a message that is too long.
        let mut coming = (next_idx..)
            .map_while(|index| log.slot(index))
            .take(MAX_APPENDS_IN_FLIGHT);
        let has_long_entry = coming.any(|slot| slot.bytes as usize > FIRST_MAX_PAYLOAD_BYTES);
        Some(if has_long_entry { 1 } else { window })
    }

    /// Passes a heartbeat response to raft-rs. By default, raft-rs would conclude that appends were
    /// lost, and send up to 1 MiB beyond the window: see invariant 2.
    pub(super) fn heartbeat_answered(&mut self, answer: Message) {
        let id = answer.from;
        let Some(progress) = self.progress(id) else {
            return self.step(answer);
        };
        let is_paused = progress.is_paused();
        let is_long_probe = progress.state == ProgressState::Probe
            && !self.log().has_at_most(progress.next_idx, LONG_PROBE_BYTES);
        let patience = if is_long_probe {
            self.settings.election_ticks
        } else {
            self.settings.heartbeat_ticks.div_ceil(2)
        };
        let flow = self.flows.entry(id).or_default();
        let since = *flow.blocked_since.get_or_insert(self.tick);
        let is_lost = since == 0 || since + patience <= self.tick;
        if is_paused && !is_lost {
            return self.step_without_sending(answer);
        }
        flow.blocked_since = None;
        self.step_and_resend(answer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_append_window_grows_and_shrinks_with_the_followers_throughput() {
        let mut narrow = Flow::default();
        for period in (0..20).step_by(2) {
            assert_eq!(narrow.acknowledge(period, MIB), 1);
        }
        let mut wide = Flow::default();
        let windows = [1, 2, 4, 8, 8].map(|mib| wide.acknowledge(0, mib * MIB));
        assert_eq!(windows, [1, 2, 4, 8, 8]);
        assert_eq!(wide.acknowledge(1000, MIB), 1);
    }
}
