//! The simulated network between members.
//!
//! A connection keeps the order of its messages. It loses some and delivers some twice in a row.
//! When it breaks, all messages in flight are lost. Each connection has its own delays, so messages
//! of different members overtake each other. A connection can also stall, and so do those to a
//! paused process. Their messages then arrive late, in bursts, and none is lost. A throttled
//! connection carries one frame after the other, at its rate. As in a node, the messages that have
//! waited share a frame.

use std::collections::BTreeMap;

use bytes::Bytes;
use varve_engine::disk::sim::Rng;

use super::plan::RunPlan;
use super::schedule::{Micros, SECOND};

/// Maximum gap between the bursts in which a simulated connection delivers its backlog after a stall.
const BURST_GAP_US: Micros = 2_000;

/// The interval at which a receiver is notified that a frame is still arriving.
const ARRIVAL_US: Micros = 100_000;

/// A one-way connection: the member ids of its sender and its receiver.
pub(super) type Link = (u64, u64);

#[derive(Default)]
struct SimConnection {
    /// Arrival time of the newest message.
    last_arrival: Micros,
    /// How many times the connection has broken.
    broken: u64,
    /// Factor by which messages are slower than usual.
    factor: u64,
    /// The simulated time until which a stall postpones arriving messages. Each postponed message extends it
    /// a little, which keeps them in order.
    stalled_until: Micros,
    /// The connection's bandwidth in bytes per second, while it is throttled.
    rate: Option<u64>,
    /// Whether a call of [`Network::carry`] is planned.
    is_carrying: bool,
    /// The messages that a throttled connection is carrying, and how many of their bytes are left.
    frame: Vec<Packet>,
    left_bytes: u64,
    /// The messages of the next frame.
    queued: Vec<Packet>,
}

/// The result of handing a message to its connection.
pub(super) enum Entry {
    /// The connection is not throttled, so the message is sent at once.
    Leaves(Packet),
    /// The message is queued on an idle throttled connection, so [`Network::carry`] must be called.
    IsFirst,
    IsQueued,
}

/// The result of one step of a throttled connection.
pub(super) struct Carried {
    /// The messages whose last byte has left.
    pub(super) packets: Vec<Packet>,
    /// The frame's total transfer time, if the frame is partly sent.
    pub(super) frame_us: Option<Micros>,
    /// The time until the next step, if there is one.
    pub(super) next_us: Option<Micros>,
}

#[derive(Default)]
pub(super) struct Network {
    connections: BTreeMap<Link, SimConnection>,
    /// Number of partitions that cut each link.
    cut: BTreeMap<Link, u32>,
    pub(super) sent: u64,
    pub(super) lost: u64,
    pub(super) duplicated: u64,
}

/// A message in flight.
#[derive(Debug, Clone)]
pub(super) struct Packet {
    pub(super) link: Link,
    /// The sender's incarnation when the packet was sent.
    pub(super) from_life: u64,
    /// The receiver's incarnation when the packet was sent.
    pub(super) to_life: u64,
    /// How many times the connection had broken when the packet was sent.
    broken: u64,
    was_postponed: bool,
    /// Whether the message may arrive twice.
    pub(super) may_repeat: bool,
    pub(super) bytes: Bytes,
}

impl Network {
    pub(super) fn packet(&self, link: Link, from_life: u64, to_life: u64, bytes: Bytes) -> Packet {
        Packet {
            link,
            from_life,
            to_life,
            broken: self.connections.get(&link).map_or(0, |it| it.broken),
            was_postponed: false,
            may_repeat: true,
            bytes,
        }
    }

    pub(super) fn enter(&mut self, packet: Packet) -> Entry {
        let connection = self.connections.entry(packet.link).or_default();
        if connection.rate.is_none() && !connection.is_carrying {
            return Entry::Leaves(packet);
        }
        connection.queued.push(packet);
        if connection.is_carrying {
            return Entry::IsQueued;
        }
        connection.is_carrying = true;
        Entry::IsFirst
    }

    /// Transmits the next bytes of a throttled connection.
    pub(super) fn carry(&mut self, link: Link) -> Carried {
        let connection = self.connections.entry(link).or_default();
        let rate = connection.rate.unwrap_or(u64::from(u32::MAX));
        let bytes_of = |frame: &[Packet]| frame.iter().map(|it| it.bytes.len() as u64).sum::<u64>();
        let mut packets = Vec::new();
        let mut frame_us = None;
        if connection.left_bytes > 0 {
            frame_us = Some(bytes_of(&connection.frame) * SECOND / rate);
        } else {
            let next = std::mem::take(&mut connection.queued);
            connection.left_bytes = bytes_of(&next);
            packets = std::mem::replace(&mut connection.frame, next);
        }
        let bytes = connection.left_bytes.min(rate * ARRIVAL_US / SECOND);
        connection.left_bytes -= bytes;
        connection.is_carrying = !connection.frame.is_empty();
        Carried {
            packets,
            frame_us,
            next_us: connection.is_carrying.then_some(bytes * SECOND / rate),
        }
    }

    pub(super) fn set_rate(&mut self, link: Link, bytes_per_second: Option<u64>) {
        self.connections.entry(link).or_default().rate = bytes_per_second;
    }

    /// Sends a message whose last byte leaves `now`. Returns when it arrives: once, twice, or not at all.
    pub(super) fn send(
        &mut self,
        plan: &RunPlan,
        rng: &mut Rng,
        now: Micros,
        link: Link,
        may_repeat: bool,
    ) -> Vec<Micros> {
        self.sent += 1;
        if self.is_cut(link) || rng.below(1000) < plan.loss_permille {
            self.lost += 1;
            return Vec::new();
        }
        let connection = self.connections.entry(link).or_default();
        let mean = plan.latency_us * connection.factor.max(1);
        // One message in fifty is delayed much longer than the others.
        let late = if rng.below(50) == 0 { 20 } else { 1 };
        let arrival = now + mean / 2 + rng.below(mean * late + 1);
        connection.last_arrival = (connection.last_arrival + 1).max(arrival);
        let mut arrivals = vec![connection.last_arrival];
        if rng.below(1000) < plan.duplicate_permille && may_repeat {
            self.duplicated += 1;
            connection.last_arrival += 1;
            arrivals.push(connection.last_arrival);
        }
        arrivals
    }

    /// Lets no message of a connection arrive before `until`.
    pub(super) fn stall(&mut self, link: Link, until: Micros) {
        let connection = self.connections.entry(link).or_default();
        connection.stalled_until = connection.stalled_until.max(until);
    }

    /// Returns the time from which no connection stalls.
    pub(super) fn stalled_until(&self) -> Micros {
        let ends = self.connections.values().map(|it| it.stalled_until);
        ends.max().unwrap_or(0)
    }

    /// Returns the postponed arrival time of a message that is due, if its connection has stalled.
    pub(super) fn postpone(
        &mut self,
        rng: &mut Rng,
        now: Micros,
        packet: &mut Packet,
    ) -> Option<Micros> {
        let connection = self.connections.entry(packet.link).or_default();
        if packet.was_postponed || connection.stalled_until < now {
            return None;
        }
        packet.was_postponed = true;
        let begins_burst = rng.chance(40);
        connection.stalled_until += 1 + u64::from(begins_burst) * rng.below(BURST_GAP_US);
        Some(connection.stalled_until)
    }

    /// Returns whether a message arrives, now that it is due.
    pub(super) fn arrives(&mut self, packet: &Packet) -> bool {
        let connection = self.connections.entry(packet.link).or_default();
        let arrives = connection.broken == packet.broken && !self.is_cut(packet.link);
        self.lost += u64::from(!arrives);
        arrives
    }

    pub(super) fn is_cut(&self, link: Link) -> bool {
        self.cut.get(&link).is_some_and(|count| *count > 0)
    }

    /// Adds one partition on these links.
    pub(super) fn cut(&mut self, links: &[Link]) {
        for link in links {
            *self.cut.entry(*link).or_default() += 1;
        }
    }

    /// Ends one partition on these links.
    pub(super) fn restore(&mut self, links: &[Link]) {
        for link in links {
            if let Some(count) = self.cut.get_mut(link) {
                *count = count.saturating_sub(1);
            }
        }
    }

    /// Breaks a connection. Its messages in flight are lost.
    pub(super) fn break_connection(&mut self, link: Link) {
        let connection = self.connections.entry(link).or_default();
        connection.broken += 1;
        connection.frame.clear();
        connection.queued.clear();
        connection.left_bytes = 0;
    }

    /// Forgets the delays of earlier messages, so that a new connection does not wait for them.
    pub(super) fn forget_delays(&mut self, link: Link) {
        let connection = self.connections.entry(link).or_default();
        connection.last_arrival = 0;
        connection.stalled_until = 0;
    }

    /// Makes a connection slower by this factor.
    pub(super) fn slow(&mut self, link: Link, factor: u64) {
        self.connections.entry(link).or_default().factor = factor;
    }

    /// Ends all partitions and gives all connections their usual speed.
    pub(super) fn heal(&mut self) {
        self.cut.clear();
        for connection in self.connections.values_mut() {
            connection.factor = 1;
            connection.rate = None;
        }
    }
}
