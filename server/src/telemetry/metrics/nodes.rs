//! The counters that `/v2/stats` shows.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// A kind of request to `/v2/keys`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)]
#[repr(u8)]
pub enum NodeRequest {
    Get,
    Set,
    Delete,
    Update,
    Create,
    CompareAndSwap,
    CompareAndDelete,
}

impl NodeRequest {
    /// Every kind of `/v2` key request with its name in the statistics, in etcd's order.
    pub const ALL: [(Self, &'static str); 7] = [
        (Self::Get, "gets"),
        (Self::Set, "sets"),
        (Self::Delete, "delete"),
        (Self::Update, "update"),
        (Self::Create, "create"),
        (Self::CompareAndSwap, "compareAndSwap"),
        (Self::CompareAndDelete, "compareAndDelete"),
    ];
}

/// Counters of the requests to `/v2/keys`, and of their watches.
#[derive(Debug, Default)]
pub struct NodeCounters {
    /// Number of successful and of failed `/v2` key requests, by kind of request.
    requests: [[AtomicU64; 2]; NodeRequest::ALL.len()],
    /// Number of open `/v2` watches.
    pub waits: AtomicU64,
    /// Number of `/v2` watches opened since the node started.
    pub all_waits: AtomicU64,
}

impl NodeCounters {
    /// Counts an answered request.
    pub fn count(&self, kind: NodeRequest, is_success: bool) {
        let counter = &self.requests[kind as usize][usize::from(!is_success)];
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the successes and failures of a kind.
    pub fn get(&self, kind: NodeRequest) -> [u64; 2] {
        self.requests[kind as usize].each_ref().map(super::get)
    }
}

/// How long it took to hand messages to a member's connection, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
#[allow(missing_docs)]
pub struct SendTimes {
    pub current: f64,
    pub minimum: f64,
    pub maximum: f64,
    sum: f64,
    sum_of_squares: f64,
    pub successes: u64,
    pub failures: u64,
}

impl SendTimes {
    /// Returns average and standard deviation.
    pub(crate) fn average(&self) -> (f64, f64) {
        let count = self.successes.max(1) as f64;
        let average = self.sum / count;
        let variance = self.sum_of_squares / count - average * average;
        (average, variance.max(0.0).sqrt())
    }
}

/// The send-time statistics of Raft messages, by receiving member.
#[derive(Debug, Default)]
pub struct PeerTimes(Mutex<BTreeMap<u64, SendTimes>>);

impl PeerTimes {
    /// Records how long a send to member `to` took, or a failed send if `elapsed` is `None`.
    pub fn note(&self, to: u64, elapsed: Option<Duration>) {
        let mut peers = self.0.lock();
        let times = peers.entry(to).or_default();
        let Some(elapsed) = elapsed else {
            times.failures += 1;
            return;
        };
        let millis = elapsed.as_secs_f64() * 1000.0;
        times.minimum = match times.successes {
            0 => millis,
            _ => times.minimum.min(millis),
        };
        times.maximum = times.maximum.max(millis);
        times.current = millis;
        times.sum += millis;
        times.sum_of_squares += millis * millis;
        times.successes += 1;
    }

    /// Returns the send-time statistics for a member.
    pub fn get(&self, member: u64) -> SendTimes {
        self.0.lock().get(&member).copied().unwrap_or_default()
    }
}

/// The rates of traffic between the members, as computed at the last query.
#[derive(Debug)]
pub struct PeerRates(Mutex<(Instant, [u64; 4], [f64; 4])>);

impl Default for PeerRates {
    fn default() -> Self {
        Self(Mutex::new((Instant::now(), [0; 4], [0.0; 4])))
    }
}

impl PeerRates {
    /// Returns the growth of each counter per second since the previous call. Calls within a second
    /// get the same answer.
    pub fn of(&self, counters: [u64; 4], now: Instant) -> [f64; 4] {
        let mut last = self.0.lock();
        let (then, before, rates) = &mut *last;
        let seconds = now.duration_since(*then).as_secs_f64();
        if seconds >= 1.0 {
            *rates =
                [0, 1, 2, 3].map(|at| counters[at].saturating_sub(before[at]) as f64 / seconds);
            *then = now;
            *before = counters;
        }
        *rates
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_traffic_rates_are_averaged_over_the_time_since_the_last_query() {
        let rates = PeerRates::default();
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        rates.of([100; 4], at(1000));
        let grown = [0.0, 1.0, 2.0, 50.0];
        assert_eq!(rates.of([100, 102, 104, 200], at(3000)), grown);
        assert_eq!(rates.of([900; 4], at(3001)), grown);
    }

    #[test]
    fn send_latency_statistics_give_each_peers_mean_standard_deviation_and_extremes() {
        let peers = PeerTimes::default();
        for millis in [1, 3] {
            peers.note(7, Some(Duration::from_millis(millis)));
        }
        peers.note(7, None);
        let times = peers.get(7);
        let (average, deviation) = times.average();
        assert!((average - 2.0).abs() < 1e-9 && (deviation - 1.0).abs() < 1e-9);
        assert_eq!((times.successes, times.failures), (2, 1));
        assert_eq!(
            (times.minimum, times.maximum, times.current),
            (1.0, 3.0, 3.0)
        );
        assert_eq!(peers.get(8), SendTimes::default());
    }
}
