//! Installs the stores that were received as snapshots from other members.

use raft::eraftpb::Message;

use super::raft_node::RaftNode;
use crate::log::record::Marker;
use crate::snapshot::incoming::LoadedStore;

/// Tracks the stores that were loaded from received snapshots until they are installed.
#[derive(Default)]
pub(super) struct SnapshotInstall {
    /// The number in the name of the current store file, or of the one that is being installed.
    pub(super) store: u64,
    /// Stores loaded from completely received snapshots that raft-rs has not been told of yet.
    arrived: Vec<LoadedStore>,
    /// The store of a snapshot that raft-rs has accepted, until the log record that installs it is written.
    accepted: Option<LoadedStore>,
    /// Whether a snapshot is accepted, but the log record that switches to its store is not durable yet.
    is_recording: bool,
    /// Received stores that will not be installed, and are to be removed.
    discard: Vec<LoadedStore>,
}

impl SnapshotInstall {
    pub(super) fn new(store: u64) -> Self {
        Self {
            store,
            ..Self::default()
        }
    }

    /// Returns whether a log record that switches to another store is being written. raft-rs must
    /// not campaign meanwhile, because it would look for entries that the log has released.
    pub(super) fn is_recording(&self) -> bool {
        self.is_recording
    }

    /// Returns whether a loaded snapshot waits for the end of the turn, or for a known leader.
    pub(super) fn has_unoffered(&self) -> bool {
        !self.arrived.is_empty()
    }

    pub(super) fn push(&mut self, loaded: LoadedStore) {
        self.arrived.push(loaded);
    }

    /// Offers the received snapshots to raft-rs as if the current leader had sent them. That is
    /// safe, because their entries are committed under any leader. Otherwise a leader change would
    /// waste the transfer.
    pub(super) fn offer_arrived(&mut self, raft: &mut RaftNode) {
        for mut loaded in std::mem::take(&mut self.arrived) {
            let metadata = loaded.message.get_snapshot().get_metadata();
            let index = metadata.index;
            let term = metadata.term.max(loaded.message.term);
            if self.is_recording
                || raft.is_leader()
                || loaded.message.to != raft.own_id()
                || term > raft.term()
            {
                self.discard.push(loaded);
                continue;
            }
            loaded.message.from = raft.leader();
            loaded.message.term = raft.term();
            let message: Message = loaded.message.clone();
            raft.step(message);
            if raft.accepted_snapshot() == Some(index) {
                self.accepted = Some(loaded);
                self.is_recording = true;
            } else {
                // raft-rs ignored the snapshot, because it arrived too late.
                self.discard.push(loaded);
            }
        }
    }

    /// Takes the store that raft-rs accepted, with the marker record that restarts the log after
    /// the snapshot's index.
    pub(super) fn record(&mut self, index: u64, term: u64) -> Option<(LoadedStore, Marker)> {
        let loaded = self.accepted.take()?;
        debug_assert_eq!(loaded.message.get_snapshot().get_metadata().index, index);
        self.store = loaded.store_number;
        let marker = Marker {
            index,
            term,
            store: self.store,
            reset: true,
            membership: loaded.membership.clone(),
        };
        Some((loaded, marker))
    }

    /// Records that the log record which switches to the new store is durable.
    pub(super) fn recorded(&mut self) {
        self.is_recording = false;
    }

    /// Moves the received stores that will not be installed to `out`.
    pub(super) fn take_discarded(&mut self, out: &mut Vec<LoadedStore>) {
        out.append(&mut self.discard);
    }
}
