//! Clients that abandon their writes, and the check that no member resends an abandoned write.
//!
//! A member must not send a put to a leader
//! 1. after its client has given it up, or
//! 2. after a put that this member first sent later was acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use raft::eraftpb::{Message, MessageType};
use varve_types::{Command, opcode};

use super::promises::owns_key;
use crate::log::entry;

#[derive(Default)]
pub(super) struct Callers {
    /// The numbers of the operations that their clients no longer wait for.
    given_up: Arc<Mutex<BTreeSet<usize>>>,
    /// For each sent put, by operation number: the sending member's id, and a sequence number that orders
    /// all puts by their first transmission.
    sent: BTreeMap<usize, (u64, usize)>,
    /// For each member id, the highest sequence number, in order of first transmission, of its acknowledged
    /// puts.
    acknowledged: BTreeMap<u64, usize>,
}

impl Callers {
    /// Returns the callback through which a member learns that the client has abandoned this
    /// operation.
    pub(super) fn abandoned(&self, operation: usize) -> impl Fn() -> Vec<usize> + use<> {
        let given_up = Arc::clone(&self.given_up);
        move || Vec::from_iter(given_up.lock().contains(&operation).then_some(0))
    }

    pub(super) fn give_up(&mut self, operation: usize) {
        self.given_up.lock().insert(operation);
    }

    pub(super) fn acknowledge(&mut self, operation: usize) {
        if let Some((member, place)) = self.sent.get(&operation) {
            let highest = self.acknowledged.entry(*member).or_default();
            *highest = (*place).max(*highest);
        }
    }

    /// Checks that a message of member `id` resends no abandoned or overtaken put.
    pub(super) fn check_sent(&mut self, id: u64, message: &Message) -> Result<(), String> {
        if message.get_msg_type() != MessageType::MsgPropose {
            return Ok(());
        }
        let entries = message.entries.iter();
        let commands = entries.flat_map(|it| entry::commands_in(&it.data));
        for operation in commands.filter_map(operation_of) {
            let next = self.sent.len();
            let (_, place) = *self.sent.entry(operation).or_insert((id, next));
            if self.given_up.lock().contains(&operation) {
                return Err(format!("{id:x} sends put {operation}, which is given up"));
            }
            if self.acknowledged.get(&id).is_some_and(|it| *it > place) {
                return Err(format!("{id:x} sends put {operation} after a later one"));
            }
        }
        Ok(())
    }
}

/// Returns the operation number at the start of a put's value, or `None` if the command is not a
/// client's put.
fn operation_of((kind, body): (u8, &[u8])) -> Option<usize> {
    if kind != opcode::PUT {
        return None;
    }
    match Command::decode_body(kind, body) {
        Ok(Command::Put(put)) if !owns_key(put.key) => {
            Some(u64::from_be_bytes(*put.value.first_chunk()?) as usize)
        }
        _ => None,
    }
}
