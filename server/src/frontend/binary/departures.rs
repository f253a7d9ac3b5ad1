//! Tracks the writes that a connection's client has abandoned, so that the replica does not send
//! them to the leader.
//!
//! A client abandons one write with WAIT_CANCEL, and all of them by closing the connection. A
//! client that closes only its sending side, as `nc` does, looks the same. The difference is that
//! such a client closes immediately after sending its requests.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;

use super::limits::MAX_IN_FLIGHT;
use crate::tuning::HALF_CLOSE_WINDOW;

/// The connection's handle for abandoning its writes. Dropping it abandons all of them.
#[derive(Default)]
pub(super) struct Departures {
    shared: Arc<Mutex<GivenUp>>,
    /// The number of write batches of this connection so far, which is the sequence number of the latest.
    batches: u64,
    /// When the client stopped sending while it had requests in flight, or `None` after new input. An EOF
    /// long after this time is a disconnect, not a half-close.
    quiet_since: Option<Instant>,
}

#[derive(Default)]
struct GivenUp {
    has_left: bool,
    /// Canceled request ids, each with the sequence number of the last write batch that the cancellation
    /// applies to. A later batch may reuse the id.
    canceled: HashMap<u64, u64>,
}

impl Departures {
    /// Registers a batch with these request ids. Returns a function that lists the positions of the
    /// requests that the client has abandoned.
    pub(super) fn add_batch(&mut self, ids: Vec<u64>) -> impl Fn() -> Vec<usize> + use<> {
        self.batches += 1;
        let batch = self.batches;
        let shared = Arc::clone(&self.shared);
        move || {
            let GivenUp { has_left, canceled } = &*shared.lock();
            if !has_left && canceled.is_empty() {
                return Vec::new();
            }
            let is_canceled = |id| canceled.get(id).is_some_and(|batches| *batches >= batch);
            let positions = 0..ids.len();
            positions
                .filter(|at| *has_left || is_canceled(&ids[*at]))
                .collect()
        }
    }

    /// Records that the client has canceled the request `id`. The cancellation also applies to the
    /// next `open_batches` write batches, which are being built but are not registered yet.
    pub(super) fn cancel(&mut self, id: u64, open_batches: usize) {
        let canceled = &mut self.shared.lock().canceled;
        if canceled.len() >= 2 * MAX_IN_FLIGHT {
            // Forget the older half of the cancellations, whose requests are answered by now.
            let mut ages: Vec<_> = canceled.values().copied().collect();
            let (_, median, _) = ages.select_nth_unstable(MAX_IN_FLIGHT);
            canceled.retain(|_, batches| batches > median);
        }
        canceled.insert(id, self.batches + open_batches as u64);
    }

    /// Notes that the socket has no input while requests are in flight.
    pub(super) fn input_paused(&mut self) {
        self.quiet_since.get_or_insert_with(Instant::now);
    }

    pub(super) fn input_arrived(&mut self) {
        self.quiet_since = None;
    }

    /// Records the end of the input. If it follows a pause, the client has disconnected.
    pub(super) fn input_ended(&mut self) {
        let is_late = |since: Instant| since.elapsed() >= HALF_CLOSE_WINDOW;
        self.shared.lock().has_left = self.quiet_since.is_some_and(is_late);
    }
}

impl Drop for Departures {
    fn drop(&mut self) {
        self.shared.lock().has_left = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cancel_abandons_the_earlier_write_with_its_id_and_a_disconnect_abandons_all_writes() {
        let mut departures = Departures::default();
        let first = departures.add_batch(vec![7, 8, 9]);
        departures.cancel(8, 0);
        let second = departures.add_batch(vec![8]);
        departures.input_paused();
        departures.input_arrived();
        departures.input_ended();
        assert_eq!((first(), second()), (vec![1], vec![]));
        drop(departures);
        assert_eq!((first(), second()), (vec![0, 1, 2], vec![0]));
    }

    #[test]
    fn remembered_cancel_requests_take_bounded_memory() {
        let mut departures = Departures::default();
        for id in 0..5 * MAX_IN_FLIGHT as u64 {
            departures.cancel(id, 1);
            let abandoned = departures.add_batch(vec![id]);
            assert_eq!(abandoned(), [0]);
            assert!(departures.shared.lock().canceled.len() <= 2 * MAX_IN_FLIGHT);
        }
    }
}
