//! Decides whether the core and the applier poll their queues before they sleep.
//!
//! Polling saves the time of a wake, but burns CPU time until the next input. It pays only for a client
//! that waits for each answer from a fast disk and then sends the next write. Other clients, a cloud's
//! sync times or a pause end it (`papers/one-client.md`).

use std::time::Instant;

use crate::tuning::{POLLING_PROPOSAL_GAP, POLLING_PROPOSALS};

/// The newest proposals that one client has sent in quick turns.
#[derive(Debug, Default)]
pub(crate) struct Polling {
    /// The client id, if any, and the arrival time of the last proposal. Used to detect one client that
    /// writes back to back, for which busy polling pays.
    last: Option<(Option<u64>, Instant)>,
    in_a_row: u32,
}

impl Polling {
    /// Notes a proposal. `is_alone` says that no earlier one waits for its commit.
    pub(crate) fn note(&mut self, client: Option<u64>, is_alone: bool, now: Instant) {
        let follows = |(last, at)| last == client && now - at <= POLLING_PROPOSAL_GAP;
        let is_in_a_row = self.last.replace((client, now)).is_some_and(follows) && is_alone;
        self.in_a_row = if is_in_a_row {
            self.in_a_row.saturating_add(1)
        } else {
            0
        };
    }

    pub(crate) fn pays(&self, now: Instant) -> bool {
        self.in_a_row >= POLLING_PROPOSALS
            && self
                .last
                .is_some_and(|(_, at)| now - at <= POLLING_PROPOSAL_GAP)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn polling_pays_only_for_one_client_that_waits_for_quick_answers() {
        let pays = |clients: u64, is_alone, micros| {
            let mut polling = Polling::default();
            let mut now = Instant::now();
            for number in 0..10 {
                now += Duration::from_micros(micros);
                polling.note(Some(number % clients), is_alone, now);
            }
            assert!(!polling.pays(now + 2 * POLLING_PROPOSAL_GAP));
            polling.pays(now)
        };
        assert!(pays(1, true, 400));
        assert!(!pays(2, true, 400) && !pays(1, false, 400) && !pays(1, true, 2_400));
    }
}
