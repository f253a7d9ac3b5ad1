//! Lets a member on which no client waits apply several entries as one batch. Waking the applier for
//! a batch costs more than most entries do (`papers/light-load.md`).
//!
//! A member is *observed* while it has a watch, and for a while after a read. Otherwise it passes the
//! writes of other members to its applier at most once in [`DEFERRAL_TICKS`].
//!
//! # Invariants
//! 1. No client notices a deferral. A read first [catches up](crate::NodeHandle::view), and the
//!    deferred entries change only keys.
//! 2. An entry is deferred for at most [`DEFERRAL_TICKS`], and the first one after a pause not at all.

use varve_types::opcode;

use super::io::{ApplyJob, EntryData, ToApply, TurnOutput};
use super::replica::Replica;
use crate::log::entry;
use crate::tuning::{
    DEFERRAL_TICKS, MAX_DEFERRED_BYTES, MAX_DEFERRED_COMMANDS, OBSERVED_HEARTBEATS,
};

/// The state that decides whether committed entries wait for more.
#[derive(Default)]
pub(crate) struct Deferral {
    /// Whether this member has watches.
    pub(crate) is_watched: bool,
    /// The tick until which the last read makes this member observed.
    read_until: u64,
    /// The tick from which the applier gets its next jobs at once.
    due_at: u64,
}

impl Replica {
    /// Notes that a client reads this member's store.
    pub(super) fn note_read(&mut self) {
        let ticks = OBSERVED_HEARTBEATS * self.raft.settings.heartbeat_ticks;
        self.deferral.read_until = self.raft.tick + ticks;
    }

    fn may_defer(&self) -> bool {
        let Deferral {
            is_watched,
            read_until,
            due_at,
        } = self.deferral;
        !is_watched && (read_until..due_at).contains(&self.raft.tick) && !self.awaits_applier()
    }

    /// Moves the applier's jobs to `out`, unless they may wait for more.
    pub(super) fn release_jobs(&mut self, out: &mut TurnOutput) {
        let jobs = self.committed.jobs();
        if jobs.is_empty() || self.may_defer() && may_wait(jobs) {
            return;
        }
        self.deferral.due_at = self.raft.tick + DEFERRAL_TICKS;
        self.committed.take(out);
    }

    /// Returns the index of the last deferred entry, if there is one.
    pub(crate) fn deferred_index(&self) -> Option<u64> {
        (!self.committed.jobs().is_empty()).then(|| self.committed.handed())
    }

    /// Returns the number of ticks until the deferred entries are due. Entries in a log write count
    /// as deferred, so that the thread that completes the write need not wake the core's thread for a
    /// shorter timeout.
    pub(super) fn ticks_until_release(&self) -> Option<u64> {
        let is_deferring = self.deferred_index().is_some()
            || self.writes.out() > 0 && self.may_defer() && !self.raft.is_alone();
        is_deferring.then(|| self.deferral.due_at.saturating_sub(self.raft.tick))
    }
}

/// Returns whether `jobs` are a few short writes of keys that no client of this member has proposed.
fn may_wait(jobs: &[ApplyJob]) -> bool {
    let mut commands = 0;
    let mut bytes = 0;
    for job in jobs {
        let ApplyJob::Entry(ToApply {
            data: EntryData::Here(data),
            responders,
            change: None,
            ..
        }) = job
        else {
            return false;
        };
        bytes += data.len();
        if !responders.is_empty() || data.is_empty() || bytes > MAX_DEFERRED_BYTES {
            return false;
        }
        for (opcode, _) in entry::commands_in(data).filter(|(it, _)| *it != opcode::CALLER) {
            commands += 1;
            if commands > MAX_DEFERRED_COMMANDS || !writes_only_keys(opcode) {
                return false;
            }
        }
    }
    true
}

fn writes_only_keys(opcode: u8) -> bool {
    matches!(
        opcode,
        opcode::PUT | opcode::DELETE_RANGE | opcode::TXN | opcode::COMPRESSED_TXN
    )
}
