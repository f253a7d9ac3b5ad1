//! Counters about the other members.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Instant;

use parking_lot::Mutex;
use varve_engine::wal;

use super::{Histogram, add, get, subtract};

/// Counters about one other member.
#[derive(Debug, Default)]
pub struct Peer {
    /// Bytes sent to the peer.
    pub sent_bytes: AtomicU64,
    /// Bytes received from the peer.
    pub received_bytes: AtomicU64,
    /// Messages to the peer that were dropped.
    pub send_failures: AtomicU64,
    /// Connections from the peer that failed.
    pub receive_failures: AtomicU64,
    /// Number of open connections that carry Raft messages to or from the peer.
    pub connections: AtomicU64,
    /// Connections to the peer that were lost.
    pub disconnects: AtomicU64,
    /// Round-trip times of pings to the peer.
    pub round_trips: Histogram,
    /// Snapshots sent to the peer.
    pub snapshots_out: Transfers,
    /// Snapshots received from the peer.
    pub snapshots_in: Transfers,
}

/// Counters of the snapshot transfers in one direction, to or from a peer.
#[derive(Debug, Default)]
pub struct Transfers {
    /// Snapshots in transfer.
    pub open: AtomicU64,
    /// Snapshots that were installed.
    pub succeeded: AtomicU64,
    /// Snapshot transfers that broke or were refused.
    pub failed: AtomicU64,
    /// Durations of successful transfers in milliseconds.
    pub times_ms: wal::Histogram,
}

impl Transfers {
    /// Counts a transfer that begins.
    pub(crate) fn begin(&self) -> Transfer<'_> {
        Transfer {
            _open: OpenGuard::new(&self.open),
            transfers: self,
            started: Instant::now(),
            is_complete: false,
        }
    }
}

/// A transfer under way. If it is dropped before it is complete, it has failed.
pub(crate) struct Transfer<'t> {
    _open: OpenGuard<'t>,
    transfers: &'t Transfers,
    started: Instant,
    is_complete: bool,
}

impl Transfer<'_> {
    /// Notes that the snapshot is installed.
    pub(crate) fn complete(&mut self) {
        self.is_complete = true;
    }
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        if !self.is_complete {
            return add(&self.transfers.failed, 1);
        }
        add(&self.transfers.succeeded, 1);
        let took = self.started.elapsed().as_millis();
        let times = &self.transfers.times_ms;
        times.record(u64::try_from(took).unwrap_or(u64::MAX));
    }
}

/// Counts one open object in a gauge, until the guard is dropped.
pub(crate) struct OpenGuard<'g>(&'g AtomicU64);

impl<'g> OpenGuard<'g> {
    pub(crate) fn new(gauge: &'g AtomicU64) -> Self {
        add(gauge, 1);
        Self(gauge)
    }
}

impl Drop for OpenGuard<'_> {
    fn drop(&mut self) {
        subtract(self.0, 1);
    }
}

/// The counters for each other member, by member id. The map is bounded, because only members and a
/// limited number of joining nodes get an entry.
#[derive(Debug, Default)]
pub struct Peers(Mutex<BTreeMap<u64, Arc<Peer>>>);

impl Peers {
    /// Returns the counters about a member.
    pub fn of(&self, id: u64) -> Arc<Peer> {
        let mut peers = self.0.lock();
        Arc::clone(peers.entry(id).or_default())
    }

    /// Returns a counter's sum over all members, also former ones.
    pub(crate) fn total(&self, counter: impl Fn(&Peer) -> &AtomicU64) -> u64 {
        let peers = self.0.lock();
        peers.values().map(|peer| get(counter(peer))).sum()
    }
}
