//! Raises an old cluster version to [`ClusterVersion::OLDEST`].
//!
//! A cluster has an old version if it is new or restored, if an earlier release has left its files, or if
//! release 0.5.0 has held it back. No member that this one talks to needs such a version, so the raise waits
//! for nobody. It uses only commands that 0.5.0 applies too.
//!
//! Invariants:
//! 1. A member proposes the raise only after a linearizable read. A lagging member would otherwise revive a
//!    hold that the operator has released.
//! 2. A hold below the oldest version is replaced, not removed, so the way back to 0.5.0 stays open.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use varve_types::{AuthChange, ClusterVersion, Command, opcode, push_command};

use crate::auth::Auth;
use crate::consensus::io::TurnInput;
use crate::consensus::replica::Replica;
use crate::error::RaftError;
use crate::node::shared::Shared;
use crate::responder::Responder;

/// The progress of a member's attempts to raise an old cluster version.
#[derive(Default)]
pub(super) struct VersionRaise {
    /// The term and the tick of the last attempt. For a follower, the first attempt in a term is to wait.
    last_attempt: Option<(u64, u64)>,
    /// Whether a linearizable read has completed since the last proposal.
    is_current: Arc<AtomicBool>,
}

impl VersionRaise {
    /// Takes the next step, if the cluster version is old. Call it in each turn of the core.
    pub(super) fn advance(
        &mut self,
        replica: &mut Replica,
        shared: &Arc<Shared>,
    ) -> Result<(), RaftError> {
        if !replica.raft.has_old_version() || replica.raft.leader() == raft::INVALID_ID {
            return Ok(());
        }
        if self.is_current.swap(false, Ordering::Relaxed) {
            let (commands, count) = commands(&shared.auth.load());
            replica.raft.propose_unawaited(&commands, count);
        } else if self.is_attempt_due(replica) {
            let is_current = Arc::clone(&self.is_current);
            let shared = Arc::downgrade(shared);
            replica.step(TurnInput::Read(Responder::new(move |read| {
                if let (Ok(_), Some(shared)) = (read, shared.upgrade()) {
                    is_current.store(true, Ordering::Relaxed);
                    // Any input starts the next turn.
                    shared.input(TurnInput::LocalRead);
                }
            })))?;
        }
        Ok(())
    }

    /// Returns whether to try now. A leader tries at once. A follower tries after an election timeout, in
    /// case its leader runs 0.5.0. Both try again after each further timeout.
    fn is_attempt_due(&mut self, replica: &Replica) -> bool {
        let raft = &replica.raft;
        let in_this_term = self.last_attempt.filter(|(term, _)| *term == raft.term());
        if in_this_term.is_some_and(|(_, tick)| raft.tick < tick + raft.settings.election_ticks) {
            return false;
        }
        self.last_attempt = Some((raft.term(), raft.tick));
        in_this_term.is_some() || raft.is_leader()
    }
}

/// Returns the encoded commands that replace lower holds and raise the version, and their number.
fn commands(auth: &Auth) -> (Vec<u8>, u32) {
    let oldest = ClusterVersion::OLDEST;
    let is_lower = |role: &&str| ClusterVersion::held_by(role).is_some_and(|held| held < oldest);
    let mut changes = Vec::new();
    if auth.allowed_version() < oldest {
        tracing::warn!(
            "the cluster version is held at {}, and this release needs {oldest}: holding it at {oldest} \
             instead",
            auth.allowed_version()
        );
        changes.push(AuthChange::AddRole {
            name: oldest.hold_role(),
        });
        let lower = auth.roles().filter(is_lower).map(str::to_owned);
        changes.extend(lower.map(|name| AuthChange::DeleteRole { name }));
    }
    let count = changes.len() as u32 + 1;
    let mut commands = Vec::new();
    for command in changes.into_iter().map(Command::Auth) {
        let mut body = Vec::new();
        command.encode_body(&mut body);
        push_command(&mut commands, command.opcode(), &body);
    }
    push_command(&mut commands, opcode::CLUSTER_VERSION, &[oldest.0]);
    (commands, count)
}
