//! Sends and delivers the messages and snapshots between members.

use std::time::Duration;

use raft::eraftpb::MessageType;

use super::event::Event;
use super::network::{Entry, Link, Packet};
use super::node::{SimNode, SimTransfer};
use super::nonsense::MAX_OVERHEARD;
use super::world::World;
use crate::consensus::io::TurnInput;
use crate::transport::SnapshotStream;
use crate::wire;

impl World {
    /// Sends a message and schedules its arrival.
    pub(super) fn send(&mut self, id: u64, life: u64, to: u64, bytes: bytes::Bytes) {
        let Some(receiver) = self.hosts.get(&to) else {
            return;
        };
        let link = (id, to);
        let to_life = receiver.lives;
        self.overheard.push_back((id, bytes.clone()));
        if self.overheard.len() > MAX_OVERHEARD {
            self.overheard.pop_front();
        }
        self.invariants.note_message_bytes(bytes.len());
        let mut may_repeat = true;
        if let Ok(message) = wire::decode(&bytes) {
            let checked = self.invariants.sent(id, &message);
            self.require(checked);
            let checked = self.callers.check_sent(id, &message);
            self.require(checked);
            // Never duplicate a proposal, because it would be applied twice. Real transports
            // deliver it at most once.
            may_repeat = message.get_msg_type() != MessageType::MsgPropose;
            let is_heartbeat = message.get_msg_type() == MessageType::MsgHeartbeat;
            if is_heartbeat && !message.context.is_empty() {
                self.pause_if_due(id);
            }
        }
        let mut packet = self.network.packet(link, life, to_life, bytes);
        packet.may_repeat = may_repeat;
        match self.network.enter(packet) {
            Entry::Leaves(packet) => self.plan_arrival(&packet),
            Entry::IsFirst => self.carry(link),
            Entry::IsQueued => {}
        }
    }

    /// Schedules the arrival of a message whose last byte is sent now.
    fn plan_arrival(&mut self, packet: &Packet) {
        let now = self.schedule.now();
        let link = packet.link;
        let rng = &mut self.rng;
        let arrivals = (self.network).send(&self.plan, rng, now, link, packet.may_repeat);
        if arrivals.is_empty() && self.network.is_cut(link) && self.rng.chance(5) {
            self.input(link.0, TurnInput::Unreachable(link.1));
        }
        for at in arrivals {
            self.schedule.at(at, Event::Arrival(packet.clone()));
        }
    }

    /// Delivers a message, unless it was lost or one of the two processes has exited. If the
    /// receiver knows that the sender was removed, the sender is told so instead.
    pub(super) fn arrival(&mut self, mut packet: Packet) {
        let now = self.schedule.now();
        if let Some(later) = self.network.postpone(&mut self.rng, now, &mut packet) {
            self.count("message postponed");
            return self.schedule.at(later, Event::Arrival(packet));
        }
        let (from, to) = packet.link;
        let is_stale = matches!(self.hosts.get(&from), Some(it) if it.lives != packet.from_life);
        if is_stale || !self.is_alive(to, packet.to_life) || !self.network.arrives(&packet) {
            return;
        }
        let knows_removal = |node: &SimNode| node.replica().raft.membership.is_removed(from);
        if self.node(to).is_some_and(knows_removal) {
            return self.input(from, TurnInput::Removed { by: to });
        }
        self.with_node(to, |node| node.handle.peer_messages(from, [packet.bytes]));
    }

    /// Advances a throttled connection by some bytes. Notifies the receiver if they are part of an
    /// incomplete frame.
    pub(super) fn carry(&mut self, link: Link) {
        let (from, to) = link;
        let carried = self.network.carry(link);
        for packet in &carried.packets {
            self.plan_arrival(packet);
        }
        if let Some(expected) = carried.frame_us.map(Duration::from_micros)
            && self.node(from).is_some()
            && !self.network.is_cut(link)
        {
            self.count("long message heard");
            self.with_node(to, |node| node.handle.peer_message_arrives(from, expected));
        }
        if let Some(next_us) = carried.next_us {
            self.schedule.after(next_us, Event::Carry(link));
        }
    }

    /// Begins a snapshot transfer.
    pub(super) fn send_snapshot(&mut self, id: u64, to: u64, stream: Box<dyn SnapshotStream>) {
        let ends = self.node(id).zip(self.node(to));
        if let Some(stream) = ends.and_then(|(from, to)| SimTransfer::new(from, to, stream)) {
            self.next_stream += 1;
            self.streams.insert(self.next_stream, stream);
            self.after_about(self.plan.latency_us, Event::Stream(self.next_stream));
        }
    }

    /// Transfers the next chunk of a snapshot.
    pub(super) fn stream(&mut self, number: u64) {
        let Some(stream) = self.streams.get(&number) else {
            return;
        };
        let link = (stream.from, stream.to);
        let both_run =
            self.is_alive(link.0, stream.from_life) && self.is_alive(link.1, stream.to_life);
        let is_lost = self.network.is_cut(link) || self.rng.chance(3);
        let stream = self.streams.get_mut(&number);
        if both_run && !is_lost && stream.is_some_and(SimTransfer::advance) {
            return self.after_about(4 * self.plan.latency_us, Event::Stream(number));
        }
        // A stream that is dropped early tells its sender that the connection broke.
        self.streams.remove(&number);
    }

    /// Breaks the snapshot transfers from and to a member whose process has exited.
    pub(super) fn break_streams(&mut self, id: u64) {
        self.streams
            .retain(|_, stream| stream.from != id && stream.to != id);
    }
}
