//! Removes commands that no caller waits for from an entry before it is sent.
//!
//! A client that has abandoned a write sends further ones, perhaps to another member. If the
//! abandoned write took effect later, it would overwrite the client's newer ones.
//!
//! An empty transaction takes the place of such a command. It has no effect, and keeps the numbers of
//! the proposals and the positions of the other replies.

use bytes::Bytes;
use varve_engine::mutations::{Mutation, is_on};
use varve_types::{Command, Commands, TxnRequest, opcode, push_command};

use super::{Proposals, WaitingProposal};
use crate::log::entry;

impl Proposals {
    /// Returns an entry of this member without the commands whose callers have stopped waiting, or
    /// have already got an error.
    pub(super) fn without_abandoned(&mut self, data: Bytes) -> Bytes {
        let Ok((header, mut proposals)) = entry::decode(&data) else {
            return data;
        };
        let numbers = header.number..header.number + u64::from(header.count);
        let is_awaited = |number| {
            let responder = self.find(number).and_then(|it| it.responder.as_ref());
            responder.is_some_and(|it| it.abandoned().is_empty())
        };
        if numbers.clone().all(is_awaited) || is_on(Mutation::AbandonedSent) {
            return data;
        }
        let mut kept = Vec::new();
        for number in numbers {
            let Ok(Some((count, commands))) = proposals.next_proposal() else {
                break;
            };
            kept.push((awaited_commands(commands, self.find(number)), count));
        }
        let bytes = kept.iter().map(|(commands, _)| commands.len()).sum();
        let kept = kept.iter().map(|(commands, count)| (&commands[..], *count));
        entry::encode(header.proposer, header.number, kept, bytes)
    }

    /// Returns the proposal with this number, or `None` if it is no longer tracked.
    fn find(&mut self, number: u64) -> Option<&mut WaitingProposal> {
        let position = usize::try_from(number.checked_sub(self.first_number)?).ok()?;
        self.waiting.get_mut(position)
    }
}

/// Encodes the commands of a proposal that a client still waits for, and placeholders for the
/// others.
fn awaited_commands(commands: Commands<'_>, proposal: Option<&mut WaitingProposal>) -> Vec<u8> {
    let Some(WaitingProposal {
        responder: Some(responder),
        left_out,
        ..
    }) = proposal
    else {
        return replace_commands(commands, |_| true);
    };
    left_out.extend(responder.abandoned());
    left_out.sort_unstable();
    left_out.dedup();
    replace_commands(commands, |at| left_out.binary_search(&at).is_ok())
}

/// Encodes `commands`, and replaces each abandoned one with an empty transaction. `is_abandoned`
/// gets the position of a command's reply.
fn replace_commands(commands: Commands<'_>, is_abandoned: impl Fn(usize) -> bool) -> Vec<u8> {
    let mut empty = Vec::new();
    Command::Txn(TxnRequest::default()).encode_body(&mut empty);
    let mut out = Vec::new();
    let mut position = 0;
    for (opcode, body) in commands.raw() {
        let has_reply = opcode != opcode::CALLER;
        if has_reply && is_abandoned(position) {
            push_command(&mut out, opcode::TXN, &empty);
        } else {
            push_command(&mut out, opcode, body);
        }
        position += usize::from(has_reply);
    }
    out
}
