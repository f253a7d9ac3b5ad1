//! Sends and delivers the messages and snapshots between members.

use raft::eraftpb::MessageType;

use super::network::Packet;
use super::node::Stream;
use super::nonsense::MAX_OVERHEARD;
use super::world::{Event, World};
use crate::consensus::io::Input;
use crate::consensus::wire;
use crate::node::transport::SnapshotStream;

impl World {
    /// Sends a message and plans its arrival.
    pub(super) fn send(&mut self, id: u64, life: u64, to: u64, bytes: bytes::Bytes) {
        let Some(receiver) = self.hosts.get(&to) else {
            return;
        };
        let now = self.schedule.now();
        let (link, lives) = ((id, to), (life, receiver.lives));
        self.overheard.push_back((id, bytes.clone()));
        if self.overheard.len() > MAX_OVERHEARD {
            self.overheard.pop_front();
        }
        let mut may_repeat = true;
        if let Ok(message) = wire::decode(&bytes) {
            let checked = self.invariants.sent(id, &message);
            self.require(checked);
            // A repeated proposal would be applied twice. Real transports deliver it once.
            may_repeat = message.get_msg_type() != MessageType::MsgPropose;
        }
        let packets = self.network.send(
            &self.plan,
            &mut self.rng,
            now,
            link,
            lives,
            bytes,
            may_repeat,
        );
        if packets.is_empty() && self.network.is_cut(link) && self.rng.chance(5) {
            self.input(id, Input::Unreachable(to));
        }
        for (at, packet) in packets {
            self.schedule.at(at, Event::Arrival(packet));
        }
    }

    /// Delivers a message, unless it was lost or one of the two processes has ended. A member that
    /// was removed is told so instead.
    pub(super) fn arrival(&mut self, packet: Packet) {
        let (from, to) = packet.link;
        let are_both_alive = self.is_alive(to, packet.lives.1)
            && self
                .hosts
                .get(&from)
                .is_none_or(|h| h.lives == packet.lives.0);
        if !are_both_alive || !self.network.arrives(&packet) {
            return;
        }
        let knows_removal = self.hosts[&to]
            .node
            .as_ref()
            .is_some_and(|node| node.replica().raft.membership.is_removed(from));
        match knows_removal {
            true => self.input(from, Input::Removed { by: to }),
            false => self.with_node(to, |node| node.handle.peer_messages(from, [packet.bytes])),
        }
    }

    /// Begins a snapshot transfer.
    pub(super) fn send_snapshot(&mut self, id: u64, to: u64, stream: Box<dyn SnapshotStream>) {
        let node = |id| self.hosts.get(&id).and_then(|host| host.node.as_ref());
        let ends = node(id).zip(node(to));
        if let Some(stream) = ends.and_then(|(from, to)| Stream::new(from, to, stream)) {
            self.next_stream += 1;
            self.streams.insert(self.next_stream, stream);
            let delay = self.random_delay(self.plan.latency_us);
            self.schedule.after(delay, Event::Stream(self.next_stream));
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
        let has_more = match self.streams.get_mut(&number) {
            Some(stream) if both_run && !is_lost => stream.advance(),
            _ => false,
        };
        match has_more {
            true => {
                let delay = self.random_delay(4 * self.plan.latency_us);
                self.schedule.after(delay, Event::Stream(number));
            }
            // A stream that is dropped early tells its sender that the connection broke.
            false => drop(self.streams.remove(&number)),
        }
    }

    /// Breaks the snapshot transfers from and to a member whose process has ended.
    pub(super) fn break_streams(&mut self, id: u64) {
        self.streams
            .retain(|_, stream| stream.from != id && stream.to != id);
    }
}
