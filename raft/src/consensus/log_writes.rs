//! Log writes in flight, and the actions that wait for them to be durable.
//!
//! # Invariants
//! 1. Writes are submitted in order and complete in order.
//! 2. A message that depends on the term, the vote or entries leaves after these are durable.
//! 3. The commit of a membership change is durable in the hard state before any member learns of
//!    it. Otherwise a removed member could learn it and stop for good, while a power loss makes the
//!    leader forget it and wait for the vote of the stopped member.
//! 4. There is one exception to this order: on a full disk, a copy of a truncation marker may
//!    overtake other writes. The copy carries the durable hard state, and is dropped if any write
//!    has completed since.

use std::collections::VecDeque;

use raft::eraftpb::{Entry, HardState, Message, MessageType};
use varve_engine::mutations::{Mutation, is_on};
use varve_engine::wal::{Committed, EarlyRelease, Group, Lsn};

use super::io::{LogWrite, TurnOutput};
use super::raft_node::RaftNode;
use crate::error::RaftError;
use crate::log::record::{self, Marker};
use crate::log::{RaftLog, entry};
use crate::snapshot::incoming::LoadedStore;
use crate::tuning::{GROUP_TARGET_BYTES, MAX_MESSAGES_PER_LOG_WRITE, SPARE_GROUPS};

/// One log write that is not durable yet, and the actions that wait for it.
#[derive(Default)]
pub(super) struct PendingWrite {
    ticket: u64,
    /// The bytes of memory that this log write and its records use.
    bytes: usize,
    /// For each entry in this log write: its index, its term, and the byte offset of its record in the
    /// write.
    entries: Vec<(u64, u64, u64)>,
    /// Whether this write is part of a Raft append that overwrites conflicting entries at the end of the log.
    replaces: bool,
    /// The number of the newest [`raft::Ready`] to report to raft-rs as persisted once this log write is
    /// durable.
    pub(super) ready: Option<u64>,
    hard_state: Option<HardState>,
    messages: Vec<Message>,
    /// A store loaded from a received snapshot, to install once this log write is durable.
    pub(super) install: Option<LoadedStore>,
    /// Set if this write compacts the log: the byte offset of its marker record in the write, and the log
    /// position of the first retained entry, if there is one.
    compacted: Option<(u64, Option<Lsn>)>,
}

impl PendingWrite {
    /// Returns a write without records. Once it is durable, so is the [`raft::Ready`] with this
    /// number, and the messages may be sent.
    pub(super) fn new(ready: u64, messages: Vec<Message>) -> Self {
        Self {
            ready: Some(ready),
            messages,
            ..Self::default()
        }
    }
}

/// The newest record that truncates the log (a marker), while it is not durable.
struct PendingMarker {
    ticket: u64,
    marker: Marker,
    /// The position of the first entry after the marker's index, if there is one.
    first: Option<Lsn>,
    /// The ticket of the blocked log write for which the log writer last got a copy of this marker.
    /// On a full disk, the log writer may write the copy ahead of that write.
    offered_before: Option<u64>,
}

/// The pending log writes of one replica.
#[derive(Default)]
pub(crate) struct LogWrites {
    writes: VecDeque<PendingWrite>,
    /// The memory of all pending writes, in bytes.
    bytes: usize,
    next_ticket: u64,
    spare: Vec<Group>,
    /// The bytes by which compression has shortened the written entries.
    pub(super) saved_bytes: u64,
    /// Log writes that wait for [`LogWrites::take`] to pass them on to the log writer.
    submitted: Vec<LogWrite>,
    /// Messages that may now be sent, because the writes that they waited for are durable.
    released: Vec<Message>,
    release_lsn: Option<Lsn>,
    pending_marker: Option<PendingMarker>,
    /// The newest hard state of raft-rs.
    newest: HardState,
    /// The last hard state that was written, durable or not.
    written: HardState,
    /// The newest durable hard state.
    durable: HardState,
}

impl LogWrites {
    /// Creates the state for a log whose durable hard state is `durable`.
    pub(super) fn new(durable: HardState) -> Self {
        Self {
            next_ticket: 1,
            newest: durable.clone(),
            written: durable.clone(),
            durable,
            ..Self::default()
        }
    }

    /// Returns the number of writes in flight.
    pub(crate) fn out(&self) -> usize {
        self.writes.len()
    }

    /// Returns the memory used by the writes in flight.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the durable hard state.
    pub(crate) fn durable(&self) -> &HardState {
        &self.durable
    }

    /// Notes the newest hard state.
    pub(super) fn set_hard_state(&mut self, state: HardState) {
        let before = &self.newest;
        debug_assert!(
            state.term >= before.term,
            "the term falls from {before:?} to {state:?}"
        );
        debug_assert!(
            state.commit >= before.commit,
            "a commit is undone: {before:?}, then {state:?}"
        );
        debug_assert!(
            state.term > before.term || [0, state.vote].contains(&before.vote),
            "two votes in one term: {before:?}, then {state:?}"
        );
        self.newest = state;
    }

    /// Moves the submitted log writes, and the messages that may now be sent, to `out`.
    pub(super) fn take(&mut self, log: &RaftLog, out: &mut TurnOutput) {
        out.writes.append(&mut self.submitted);
        let released = std::mem::take(&mut self.released);
        self.send(log, released, out);
        if let Some(lsn) = self.release_lsn.take() {
            out.release = Some(lsn);
        }
    }

    /// Sends messages of raft-rs. Every outgoing raft-rs message passes through this function.
    pub(super) fn send(&self, log: &RaftLog, messages: Vec<Message>, out: &mut TurnOutput) {
        for message in &messages {
            debug_assert!(
                self.is_backed(log, message),
                "{message:?} leaves although only {:?} is durable",
                self.durable
            );
        }
        out.send_all(messages);
    }

    /// Returns whether the term, vote, entries and membership commit that a message depends on are
    /// durable (invariants 2 and 3).
    fn is_backed(&self, log: &RaftLog, message: &Message) -> bool {
        use raft::eraftpb::MessageType as T;
        let term = message.term;
        let durable = &self.durable;
        let voted = |id| durable.term > term || (durable.term, durable.vote) == (term, id);
        let change = log.newest_change();
        match message.get_msg_type() {
            // These messages carry no term, or a term that has not begun yet.
            T::MsgPropose | T::MsgReadIndex => true,
            T::MsgRequestPreVote | T::MsgRequestPreVoteResponse => true,
            T::MsgRequestVote => voted(message.from),
            T::MsgRequestVoteResponse if !message.reject => voted(message.to),
            // Check the acknowledged entries only in the current term, because a later leader may
            // have replaced them since.
            T::MsgAppendResponse if !message.reject && term == self.newest.term => {
                let slot = log.slot(message.index);
                term <= durable.term && slot.is_none_or(|slot| slot.lsn != 0)
            }
            T::MsgAppend | T::MsgHeartbeat => {
                term <= durable.term && (message.commit < change || change <= durable.commit)
            }
            _ => term <= durable.term,
        }
    }

    /// Asserts that the log writes cover all of raft-rs's state, and that nothing counts as durable
    /// before it is written.
    pub(super) fn assert_follows(&self, raft: &RaftNode, is_recording: bool) {
        let newest = &self.newest;
        let written = &self.written;
        let durable = &self.durable;
        debug_assert_eq!(*newest, raft.hard_state());
        debug_assert_eq!((newest.term, newest.vote), (written.term, written.vote));
        debug_assert!(durable.term <= written.term && written.commit <= newest.commit);
        debug_assert!(durable.commit <= written.commit);
        debug_assert!(!self.writes.is_empty() || durable == written);
        debug_assert!(
            !self.writes.is_empty() || self.bytes == 0,
            "completed writes still count"
        );
        debug_assert!(
            self.writes
                .iter()
                .is_sorted_by(|a, b| a.ticket + 1 == b.ticket),
            "writes complete in order"
        );
        let installs = self.writes.iter().any(|write| write.install.is_some());
        debug_assert_eq!(installs, is_recording);
        let persisted = raft.log().slot(raft.durable_index());
        debug_assert!(persisted.is_none_or(|slot| slot.lsn != 0));
    }

    pub(super) fn group(&mut self) -> Group {
        self.spare.pop().unwrap_or_default()
    }

    pub(super) fn submit(&mut self, mut write: PendingWrite, group: Group) {
        write.ticket = self.next_ticket;
        self.next_ticket += 1;
        write.bytes += size_of::<PendingWrite>() + group.bytes();
        self.bytes += write.bytes;
        self.submitted.push(LogWrite {
            ticket: write.ticket,
            group,
        });
        self.writes.push_back(write);
    }

    /// Attaches a `write` without records to the writes in flight, so that it completes after them.
    /// Returns `write` if none are in flight.
    pub(super) fn after_all(&mut self, write: PendingWrite) -> Option<PendingWrite> {
        let Some(last) = self.writes.back_mut() else {
            return Some(write);
        };
        last.ready = write.ready;
        last.messages.extend(write.messages);
        last.messages.truncate(MAX_MESSAGES_PER_LOG_WRITE);
        None
    }

    /// Adds entries to the log, in several log writes if they are large.
    pub(super) fn push_entries(
        &mut self,
        log: &mut RaftLog,
        entries: &[Entry],
        write: &mut PendingWrite,
        group: &mut Group,
    ) -> Result<(), RaftError> {
        let first = entries.first().map(|entry| entry.index);
        write.replaces = first.is_some_and(|first| first <= log.last());
        debug_assert!(
            entries.last().is_none_or(|it| it.term <= self.newest.term),
            "an entry is from a term that has not begun"
        );
        log.append(entries);
        for entry in entries {
            if !group.is_empty() && group.bytes() + entry.data.len() > GROUP_TARGET_BYTES {
                let next = self.group();
                let full = std::mem::replace(group, next);
                let part = PendingWrite {
                    entries: std::mem::take(&mut write.entries),
                    replaces: write.replaces,
                    bytes: std::mem::take(&mut write.bytes),
                    ..PendingWrite::default()
                };
                self.submit(part, full);
            }
            let offset = record::push_entry(group, entry)?;
            self.saved_bytes += entry::saved_bytes(entry::commands_in(&entry.data)) as u64;
            write.entries.push((entry.index, entry.term, offset));
        }
        Ok(())
    }

    /// Adds the hard state, if it has changed.
    pub(super) fn push_hard_state(
        &mut self,
        write: &mut PendingWrite,
        group: &mut Group,
    ) -> Result<(), RaftError> {
        if self.newest == self.written {
            return Ok(());
        }
        let mut state = self.newest.clone();
        if is_on(Mutation::VoteNotPersisted) {
            state.vote = 0;
        }
        record::push_hard_state(group, &state)?;
        self.written = self.newest.clone();
        write.hard_state = Some(self.newest.clone());
        Ok(())
    }

    /// Writes a marker record that truncates the log, and repeats the hard state, so that older
    /// records can be deleted. `first` is the position of the first entry after the marker's index,
    /// if there is one.
    pub(super) fn restate(&mut self, marker: &Marker, first: Option<Lsn>) -> Result<(), RaftError> {
        let mut group = self.group();
        let offset = record::push_marker(&mut group, marker)?;
        record::push_hard_state(&mut group, &self.written)?;
        let compacted = Some((offset, first));
        let write = PendingWrite {
            compacted,
            ..PendingWrite::default()
        };
        self.pending_marker = Some(PendingMarker {
            ticket: self.next_ticket,
            marker: marker.clone(),
            first,
            offered_before: None,
        });
        self.submit(write, group);
        Ok(())
    }

    /// Returns whether a truncation marker is being written that frees the log below `lsn`.
    pub(super) fn is_releasing(&self, lsn: Lsn) -> bool {
        let pending = self.pending_marker.as_ref();
        pending.is_some_and(|pending| pending.first.is_none_or(|first| lsn <= first))
    }

    /// Gives the log writer a copy of the pending truncation marker, which it may write ahead of a
    /// write that is blocked by a full disk (invariant 4). Does so once for each such write.
    pub(super) fn offer_early_release(&mut self, out: &mut TurnOutput) -> Result<(), RaftError> {
        let (Some(pending), Some(oldest)) = (&mut self.pending_marker, self.writes.front()) else {
            return Ok(());
        };
        if pending.offered_before.replace(oldest.ticket) == Some(oldest.ticket) {
            return Ok(());
        }
        let mut group = Group::new();
        record::push_marker(&mut group, &pending.marker)?;
        record::push_hard_state(&mut group, &self.durable)?;
        out.early_release = Some(EarlyRelease {
            after_groups: oldest.ticket - 1,
            group,
            lsn: pending.first,
        });
        Ok(())
    }

    /// Handles the completion of the oldest write, and records the positions of its entries in the
    /// log.
    pub(super) fn completed(
        &mut self,
        log: &mut RaftLog,
        ticket: u64,
        committed: Committed,
        mut group: Group,
    ) -> Result<PendingWrite, RaftError> {
        let oldest = self.writes.pop_front();
        let Some(mut write) = oldest.filter(|write| write.ticket == ticket) else {
            return Err(RaftError::Inconsistent(format!(
                "log write {ticket} is out of order"
            )));
        };
        self.bytes -= write.bytes;
        self.pending_marker.take_if(|it| it.ticket == ticket);
        if self.spare.len() < SPARE_GROUPS && group.bytes() < 2 * GROUP_TARGET_BYTES {
            group.clear();
            self.spare.push(group);
        }
        // If a pending write overwrites an entry, and perhaps appends it again, the entry is
        // durable only with that later write. A crash between the two writes would lose it, so
        // raft-rs must not count it before.
        let replacing = self.writes.iter().filter(|write| write.replaces);
        let replaced = replacing.filter_map(|write| write.entries.first()).min();
        let replaced = replaced.map_or(u64::MAX, |(index, ..)| *index);
        for (index, term, offset) in write.entries.drain(..) {
            if index < replaced {
                log.set_durable(index, term, committed.first_lsn + offset);
            }
        }
        if replaced < u64::MAX
            && let Some(next) = self.writes.front_mut()
        {
            next.ready = next.ready.or(write.ready.take());
            next.install = next.install.take().or(write.install.take());
        }
        if let Some((offset, first)) = write.compacted {
            let marker = committed.first_lsn + offset;
            self.release_lsn = Some(first.unwrap_or(marker));
        }
        Ok(write)
    }

    /// Releases the messages that waited for a write. Returns whether the write made the commit of
    /// a membership change durable.
    pub(super) fn release(&mut self, log: &RaftLog, write: &mut PendingWrite) -> bool {
        self.released.append(&mut write.messages);
        let Some(state) = write.hard_state.take() else {
            return false;
        };
        let change = log.newest_change();
        let was_settled = self.is_settled(log, change);
        self.durable = state;
        !was_settled && self.is_settled(log, change)
    }

    /// Returns whether other members may learn that entries up to `index` are committed. The commit
    /// of a membership change must be durable here first (invariant 3).
    pub(super) fn is_settled(&self, log: &RaftLog, index: u64) -> bool {
        let change = log.newest_change();
        index < change || self.durable.commit >= change || is_on(Mutation::UnsettledCommit)
    }

    /// Returns whether the hard state must be written only to make the commit of a membership
    /// change durable.
    pub(super) fn must_settle(&self, log: &RaftLog) -> bool {
        let change = log.newest_change();
        self.newest.commit >= change
            && self.written.commit < change
            && !is_on(Mutation::UnsettledCommit)
    }

    /// Hides the commit of a membership change from a leader's messages until that commit is
    /// settled, that is, durable. The receivers learn of it later. The second list holds the
    /// messages that must wait until then.
    pub(super) fn without_unsettled_commit(
        &self,
        log: &RaftLog,
        mut messages: Vec<Message>,
    ) -> (Vec<Message>, Vec<Message>) {
        let change = log.newest_change();
        if !self.is_settled(log, change) {
            for message in messages.iter_mut().filter(|m| m.commit >= change) {
                // Clearing `commit_term` makes the receiver of a vote response ignore its commit
                // index.
                message.commit = change - 1;
                message.commit_term = 0;
            }
            // A read index reply would reveal the commit too, so it must wait. Lowering its index
            // could miss writes that a former leader has acknowledged.
            return messages.into_iter().partition(|message| {
                message.get_msg_type() != MessageType::MsgReadIndexResp || message.index < change
            });
        }
        (messages, Vec::new())
    }

    /// Returns whether a message may be sent before the pending log writes complete, because it
    /// depends on at most a term that is already durable. So heartbeats never wait for a slow disk.
    pub(super) fn may_leave_early(&self, message: &Message) -> bool {
        use raft::eraftpb::MessageType::{
            MsgAppendResponse, MsgHeartbeatResponse, MsgPropose, MsgReadIndex,
        };
        match message.get_msg_type() {
            MsgHeartbeatResponse => message.term <= self.durable.term,
            MsgPropose | MsgReadIndex => true,
            MsgAppendResponse => is_on(Mutation::EarlyAppendResponse),
            _ => false,
        }
    }

    /// Returns whether every entry of the log is durable.
    pub(super) fn is_log_durable(&self, raft: &RaftNode) -> bool {
        let log = raft.whole_log();
        let has_entries =
            |write: &PendingWrite| !write.entries.is_empty() || write.install.is_some();
        log.persisted == log.last_index() && !self.writes.iter().any(has_entries)
    }

    /// Returns whether the present term is durable.
    pub(super) fn is_term_durable(&self, raft: &RaftNode) -> bool {
        self.durable.term == raft.term()
    }
}
