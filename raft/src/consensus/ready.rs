//! Turns a `Ready` of raft-rs into log writes, messages, and entries to apply.

use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use varve_engine::wal::{Committed, Group};

use super::io::{ApplyJob, ToChange, TurnOutput};
use super::log_writes::PendingWrite;
use super::proposals::Responders;
use super::raft_node::RaftNode;
use super::read_index;
use super::replica::Replica;
use crate::error::RaftError;
use crate::log::{entry, record};
use crate::membership::change::{self, Tagged};

impl Replica {
    /// Handles one [`raft::Ready`]. The steps are in the order that raft-rs requires.
    pub(super) fn handle_ready(&mut self, out: &mut TurnOutput) -> Result<(), RaftError> {
        let mut ready = self.raft.ready();
        for state in ready.take_read_states() {
            self.reads.answered(&state.request_ctx, state.index);
        }
        self.note_leader();
        // Only a leader may send messages before its log write: its term is durable, or no member
        // could have voted for it. A sole voter is an exception, as it leads before its term is
        // durable. Its messages to learners must wait, because after a crash it may lead that term
        // again.
        let log = self.raft.log();
        let mut messages = ready.take_messages();
        messages.iter_mut().for_each(read_index::remove_own_context);
        let (mut immediate, mut unsettled) = self.writes.without_unsettled_commit(log, messages);
        mend_appends(&self.raft, &mut immediate);
        let newest_round = self.raft.newest_read_round();
        thin_heartbeats(&mut immediate, newest_round);
        if self.writes.is_term_durable(&self.raft) {
            let immediate = std::mem::take(&mut immediate);
            self.writes.send(self.raft.log(), immediate, out);
        }

        if let Some(state) = ready.hs() {
            self.writes.set_hard_state(state.clone());
        }
        // A leader that has just stepped down may have left ReadIndex replies among these messages.
        let mut messages = ready.take_persisted_messages();
        messages.iter_mut().for_each(read_index::remove_own_context);
        let (early, mut waiting): (Vec<_>, Vec<_>) = messages
            .into_iter()
            .partition(|message| self.writes.may_leave_early(message));
        self.writes.send(self.raft.log(), early, out);
        waiting.append(&mut immediate);
        // Messages that reveal the commit of a membership change wait until that commit is durable.
        // The write below, or one already in flight, makes it so.
        waiting.append(&mut unsettled);
        let committed = ready.take_committed_entries();
        let entries = ready.take_entries();
        let snapshot = ready.snapshot().get_metadata().clone();
        let must_sync = ready.must_sync() || self.writes.must_settle(self.raft.log());

        let mut write = PendingWrite::new(ready.number(), waiting);
        if must_sync || !entries.is_empty() || snapshot.index != 0 {
            let mut group = self.writes.group();
            if snapshot.index != 0 {
                self.record_snapshot(snapshot.index, snapshot.term, &mut write, &mut group)?;
            }
            let log = self.raft.log_mut();
            self.writes
                .push_entries(log, &entries, &mut write, &mut group)?;
            self.writes.push_hard_state(&mut write, &mut group)?;
            self.writes.submit(write, group);
            self.raft.advance_append_async(ready);
        } else {
            self.raft.advance_append_async(ready);
            if let Some(write) = self.writes.after_all(write) {
                self.durable(write);
            }
        }
        debug_assert!(
            committed
                .last()
                .is_none_or(|it| it.index <= self.raft.hard_state().commit),
            "an entry is applied before it is committed"
        );
        self.committed.push(committed);
        self.hand_out_settled();
        Ok(())
    }

    /// Restarts the log after a snapshot received from another member.
    fn record_snapshot(
        &mut self,
        index: u64,
        term: u64,
        write: &mut PendingWrite,
        group: &mut Group,
    ) -> Result<(), RaftError> {
        let Some((loaded, marker)) = self.install.record(index, term) else {
            return Err(RaftError::Inconsistent(format!(
                "a snapshot of index {index} came without its store"
            )));
        };
        // Pass the held-back committed entries to the applier: their commit is durable at the
        // snapshot's sender, and the log is about to drop them.
        self.hand_out_all();
        record::push_marker(group, &marker)?;
        self.raft.log_mut().reset(index, term);
        self.committed.reset(index);
        self.proposals.log_replaced(self.raft.tick);
        self.reconfiguration.set_conf_index(index);
        write.install = Some(loaded);
        Ok(())
    }

    /// Handles the completion of a log write.
    pub(super) fn persisted(
        &mut self,
        ticket: u64,
        committed: Committed,
        group: Group,
    ) -> Result<(), RaftError> {
        self.stopwatch.written(ticket);
        self.health.written(self.raft.tick);
        let log = self.raft.log_mut();
        let write = self.writes.completed(log, ticket, committed, group)?;
        self.durable(write);
        Ok(())
    }

    /// Runs the actions that were waiting for a write to be durable.
    fn durable(&mut self, mut write: PendingWrite) {
        let is_newly_settled = self.writes.release(self.raft.log(), &mut write);
        if is_newly_settled && self.raft.is_leader() {
            // Other members may learn of the membership change, because its commit is durable.
            self.raft.broadcast_commit();
        }
        if let Some(number) = write.ready {
            self.raft.on_persist_ready(number);
        }
        if let Some(loaded) = write.install {
            let index = loaded.message.get_snapshot().get_metadata().index;
            self.raft.advance_apply_to(index);
            self.install.recorded();
            self.committed.push_job(ApplyJob::Install(Box::new(loaded)));
        }
        self.hand_out_settled();
    }

    /// Hands committed entries to the applier, unless the commit of a membership change among them
    /// is not durable yet.
    pub(super) fn hand_out_settled(&mut self) {
        let log = self.raft.log();
        if let Some(last) = self.committed.last()
            && self.writes.is_settled(log, last)
            && !self.is_removal_unconfirmed()
        {
            self.hand_out_all();
        }
    }

    fn hand_out_all(&mut self) {
        let entries = self.committed.take_unsettled();
        let Some(term) = entries.last().map(|entry| entry.term) else {
            return;
        };
        let own_id = self.raft.own_id();
        let proposals = &mut self.proposals;
        let reconfiguration = &mut self.reconfiguration;
        let stopwatch = &mut self.stopwatch;
        let admission = &mut self.admission;
        let log = self.raft.log_mut();
        self.committed.hand_out(entries, log, |entry| {
            let change = change_in(entry).map(|tagged| ToChange {
                responder: reconfiguration.committed(&tagged, own_id),
                tagged,
            });
            let change = change.map(Box::new);
            // Ignore decoding errors here, because the state machine reports them.
            let header = is_proposal(entry).then(|| entry::decode(&entry.data).ok());
            let Some((header, _)) = header.flatten() else {
                return (Responders::new(), change, None);
            };
            let (_, before) = proposals.pending();
            let responders = proposals.committed(header);
            admission.committed(entry.index, before - proposals.pending().1);
            let stages = if responders.is_empty() {
                None
            } else {
                stopwatch.committed(header.number)
            };
            (responders, change, stages)
        });
        self.proposals.settled(term, self.raft.tick);
    }
}

fn is_proposal(entry: &Entry) -> bool {
    entry.get_entry_type() == EntryType::EntryNormal && !entry.data.is_empty()
}

/// Returns the membership change in an entry. Returns `None` for a malformed one, which all members
/// ignore.
pub(crate) fn change_in(entry: &Entry) -> Option<Tagged> {
    if !change::is_change(entry) {
        return None;
    }
    let in_conf_change = entry.get_entry_type() != EntryType::EntryNormal;
    match Tagged::of_entry(&entry.data, in_conf_change) {
        Ok(tagged) => Some(tagged),
        Err(error) => {
            tracing::error!("ignoring entry {}: {error}", entry.index);
            None
        }
    }
}

/// Corrects the previous index and term in outgoing appends. Drops an append if that term is
/// unknown.
///
/// raft-rs merges entries into an empty append to the same member in the same iteration, regardless
/// of their first index (`batch_append`). After a rejection, the entries begin earlier than that
/// append states.
pub(crate) fn mend_appends(raft: &RaftNode, messages: &mut Vec<Message>) {
    messages.retain_mut(|message| {
        let first = message.entries.first().map_or(0, |entry| entry.index);
        if message.get_msg_type() != MessageType::MsgAppend
            || first == 0
            || message.index + 1 == first
        {
            return true;
        }
        let term = raft.whole_log().term(first - 1).unwrap_or(0);
        message.index = first - 1;
        message.log_term = term;
        // Drop the append if that term is unknown. Raft treats it as a lost message.
        term != 0
    });
}

/// Keeps only one heartbeat per member among those that begin or repeat a ReadIndex round. Its
/// response confirms the `newest` pending round and all earlier ones, because raft-rs advances them
/// together.
fn thin_heartbeats(messages: &mut Vec<Message>, newest: Option<Vec<u8>>) {
    let newest = newest.map(bytes::Bytes::from);
    let mut seen = Vec::new();
    messages.reverse();
    messages.retain_mut(|message| {
        if message.get_msg_type() != MessageType::MsgHeartbeat || message.context.is_empty() {
            return true;
        }
        if seen.contains(&message.to) {
            return false;
        }
        seen.push(message.to);
        if let Some(newest) = &newest {
            message.context = newest.clone();
        }
        true
    });
    messages.reverse();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heartbeats_for_older_read_index_requests_are_dropped_in_favour_of_those_for_the_newest() {
        let message = |kind, to, context: &'static [u8]| {
            let mut message = Message::default();
            message.set_msg_type(kind);
            message.to = to;
            message.context = context.into();
            message
        };
        let heartbeat = |to, context| message(MessageType::MsgHeartbeat, to, context);
        let mut messages = vec![
            heartbeat(2, b"a"),
            heartbeat(3, b"a"),
            message(MessageType::MsgAppend, 2, b""),
            heartbeat(2, b"b"),
            heartbeat(3, b"b"),
            heartbeat(3, b"a"), // repeated
            heartbeat(2, b""),
            message(MessageType::MsgAppend, 2, b""),
        ];
        thin_heartbeats(&mut messages, Some(b"b".to_vec()));
        let left: Vec<_> = messages
            .iter()
            .map(|message| (message.to, &message.context[..]))
            .collect();
        assert_eq!(
            left,
            [(2, &b""[..]), (2, b"b"), (3, b"b"), (2, b""), (2, b"")]
        );
    }
}
