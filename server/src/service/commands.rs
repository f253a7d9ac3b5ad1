//! Encodes commands for the Raft log, and proposes the node's internal commands.

use std::hash::{BuildHasher, RandomState};

use varve_raft::{NodeHandle, Proposal};
use varve_types::{ApiError, Command};

use super::ask;

/// Returns the body of a command.
pub(crate) fn encoded(command: &Command<'_>) -> Vec<u8> {
    let mut body = Vec::new();
    command.encode_body(&mut body);
    body
}

/// Proposes a command of the node itself, which needs no checks. Waits until it is applied, and
/// drops its reply.
pub(crate) async fn propose_own(
    node: &NodeHandle,
    opcode: u8,
    body: &[u8],
) -> Result<(), ApiError> {
    let propose = |responder| node.propose(Proposal::of_encoded(opcode, body, responder));
    ask(propose).await.map(drop)
}

/// Returns a random positive number.
pub(crate) fn random_id() -> i64 {
    let random = RandomState::new().hash_one(0);
    (random >> 1).max(1) as i64
}
