//! Invalid messages from a sender that impersonates a member.
//!
//! The checks of the simulation hold only if nobody breaks the rules of Raft in another member's
//! name (see `crate::consensus::message_check`). So these messages are ones that no member may act
//! on: random bytes, and mutated messages of terms that are over or that no cluster reaches.
//! `crate::tests::hostile` sends all other kinds of invalid messages to a single member.

use bytes::Bytes;

use super::world::World;
use crate::wire;

/// Maximum number of captured messages that are kept to be mutated.
pub(super) const MAX_OVERHEARD: usize = 64;

/// The number of fuzzed messages that one injected fault sends to a member.
const BURST: u64 = 20;

/// The byte offset just after the term in an encoded Raft message. Mutation overwrites only bytes
/// from this offset on, so the term stays intact.
const AFTER_TERM: u64 = 4 + 3 * 8;

impl World {
    /// Sends a burst of invalid messages to a member.
    pub(super) fn send_nonsense(&mut self, to: u64) {
        self.count_fault("nonsense received");
        for _ in 0..BURST {
            let Some((from, bytes)) = self.nonsense(to) else {
                return;
            };
            self.with_node(to, |node| node.handle.peer_messages(from, [bytes]));
        }
    }

    /// Returns a message, and the member that it claims to be from.
    fn nonsense(&mut self, to: u64) -> Option<(u64, Bytes)> {
        let term = self.hosts.get(&to)?.node.as_ref()?.replica().raft.term();
        let number = self.rng.below(self.overheard.len().max(1) as u64);
        let (from, bytes) = self.overheard.get(number as usize)?.clone();
        let Ok(mut message) = wire::decode(&bytes) else {
            let length = self.rng.below(200);
            let random = (0..length).map(|_| self.rng.next_u64() as u8).collect();
            return Some((from, random));
        };
        message.to = to;
        message.term = match self.rng.below(term.max(1)) {
            0 => u64::MAX - self.rng.below(2),
            past => past,
        };
        let mut bytes = wire::encode(&message).to_vec();
        let at = AFTER_TERM + self.rng.below(bytes.len() as u64 - AFTER_TERM);
        bytes[at as usize] = self.rng.next_u64() as u8;
        Some((from, bytes.into()))
    }
}
