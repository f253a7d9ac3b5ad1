//! Invariants that are checked after every step: the properties of Raft (Ongaro and Ousterhout
//! 2014, figure 3), equal states at equal indexes, and bounded memory.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::Bytes;
use raft::eraftpb::{Entry, Message, MessageType};
use varve_engine::wal::Group;
use varve_types::{AlarmKind, ClusterVersion};

use super::node::SimNode;
use crate::consensus::io::{ApplyJob, EntryData, ToApply, TurnOutput};
use crate::log::entry;
use crate::log::record::{self, LogRecord};

/// Log entries by index and term: the hash of the data, and the previous entry's term.
type Entries = BTreeMap<(u64, u64), (u64, Option<u64>)>;

/// The newest and the compacted revision, hash and size of the store, whether the quota is used up,
/// the hash of users and roles, and the cluster version.
type State = (i64, i64, u128, u64, bool, u128, ClusterVersion);

#[derive(Default)]
pub(super) struct Invariants {
    /// The leader of each term.
    leaders: BTreeMap<u64, u64>,
    entries: Entries,
    /// Committed entries by index: the entry's term, and the term in which a member first knew
    /// that it is committed.
    committed: BTreeMap<u64, (u64, u64)>,
    /// The index up to which each member's committed entries have been checked, by member id and process
    /// start count.
    seen_commit: BTreeMap<(u64, u64), u64>,
    /// The log index of each applied entry with proposals, by its proposer's id and sequence number.
    proposed: BTreeMap<(u64, u64), u64>,
    /// The state that all members must have, by applied index.
    states: BTreeMap<u64, State>,
    /// The size of the longest message between members.
    longest_message: usize,
}

pub(super) fn hash_of(bytes: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    bytes.hash(&mut hasher);
    hasher.finish()
}

impl Invariants {
    /// Returns how many terms had a leader.
    pub(super) fn terms_led(&self) -> u64 {
        self.leaders.len() as u64
    }

    /// Checks a replica and its output after each iteration of the Raft event loop.
    pub(super) fn after_turn(&mut self, node: &SimNode, output: &TurnOutput) -> Result<(), String> {
        self.commit(node)?;
        self.leader(node)?;
        self.memory(node)?;
        for job in &output.apply {
            if let ApplyJob::Entry(entry) = job {
                self.to_apply(node, entry)?;
                self.at_most_once(entry)?;
            }
        }
        Ok(())
    }

    pub(super) fn note_message_bytes(&mut self, bytes: usize) {
        self.longest_message = self.longest_message.max(bytes);
    }

    /// Checks that the bytes of a member's log entries that are not durable yet are bounded. They
    /// may exceed `max_pending_bytes` by one message of the longest size for each member.
    fn memory(&self, node: &SimNode) -> Result<(), String> {
        let raft = &node.replica().raft;
        let log = raft.log();
        let slots = (log.first()..=log.last()).rev();
        let unwritten = slots.map_while(|index| log.slot(index).filter(|slot| slot.lsn == 0));
        let bytes: usize = unwritten.map(|slot| slot.bytes as usize).sum();
        let members = raft.membership.members().count();
        if bytes > raft.settings.max_pending_bytes + members * self.longest_message {
            let id = node.id;
            return Err(format!("member {id:x} holds {bytes} bytes for its log"));
        }
        Ok(())
    }

    /// Checks log matching: entries with the same index and term are equal, and so are their
    /// predecessors. This covers durable and sent entries only. No member can know of an entry that
    /// was lost before it was synced or sent.
    pub(super) fn durable(&mut self, node: &SimNode, group: &Group) -> Result<(), String> {
        let log = node.replica().raft.log();
        for (_, kind, payload) in group.iter() {
            let payload = Bytes::copy_from_slice(payload);
            let Ok(LogRecord::Entry(entry)) = record::decode(0, kind, payload) else {
                continue;
            };
            let is_still_there = log.term_at(entry.index) == Some(entry.term);
            let before = log.term_at(entry.index - 1).filter(|_| is_still_there);
            self.entry(node.id, "writes", &entry, before)?;
        }
        Ok(())
    }

    /// Checks log matching for the entries of a message.
    pub(super) fn sent(&mut self, id: u64, message: &Message) -> Result<(), String> {
        if message.get_msg_type() != MessageType::MsgAppend {
            return Ok(());
        }
        let mut before = message.log_term;
        for entry in message.get_entries() {
            self.entry(id, "sends", entry, Some(before))?;
            before = entry.term;
        }
        Ok(())
    }

    fn entry(
        &mut self,
        id: u64,
        what: &str,
        entry: &Entry,
        before: Option<u64>,
    ) -> Result<(), String> {
        let hash = hash_of(&entry.data);
        let key = (entry.index, entry.term);
        let known = self.entries.entry(key).or_insert((hash, before));
        known.1 = known.1.or(before);
        if known.0 != hash || (before.is_some() && known.1 != before) {
            Err(format!(
                "member {id:x} {what} an entry {} of term {} that differs from the known one: {:?} \
                 after term {before:?}, instead of after {:?}",
                entry.index, entry.term, entry.data, known.1
            ))
        } else {
            Ok(())
        }
    }

    /// Checks state machine safety: a committed entry never changes.
    fn commit(&mut self, node: &SimNode) -> Result<(), String> {
        let log = node.replica().raft.log();
        let commit = node.replica().raft.commit_index();
        let seen = self.seen_commit.entry((node.id, node.life)).or_default();
        let from = (*seen + 1).max(log.first());
        for index in from..=commit {
            let Some(term) = log.term_at(index) else {
                continue; // the entry is not appended yet, or already truncated
            };
            let now = node.replica().raft.term();
            let (known, _) = *self.committed.entry(index).or_insert((term, now));
            if known != term {
                return Err(format!(
                    "entry {index} was committed with term {known}, but member {:x} has it as \
                     committed with term {term}",
                    node.id
                ));
            }
        }
        *seen = commit.max(*seen);
        Ok(())
    }

    /// Checks election safety (one leader per term) and leader completeness (it has all committed
    /// entries).
    fn leader(&mut self, node: &SimNode) -> Result<(), String> {
        let status = node.replica().status();
        if !status.is_leader {
            return Ok(());
        }
        match self.leaders.get(&status.term) {
            Some(leader) if *leader == node.id => return Ok(()),
            Some(leader) => {
                return Err(format!(
                    "term {} has two leaders, {leader:x} and {:x}",
                    status.term, node.id
                ));
            }
            None => self.leaders.insert(status.term, node.id),
        };
        let log = node.replica().raft.log();
        for (index, (term, known_in)) in self.committed.range(log.first()..) {
            // The leader of an old term can be elected late. It need not have entries that were
            // committed in a later term.
            if *known_in < status.term && log.term_at(*index) != Some(*term) {
                return Err(format!(
                    "member {:x} leads term {} without the committed entry {index} of term {term}",
                    node.id, status.term
                ));
            }
        }
        Ok(())
    }

    /// Checks that an entry is committed, and durable in this member's log, before it is applied.
    fn to_apply(&self, node: &SimNode, entry: &ToApply) -> Result<(), String> {
        let index = entry.index;
        let term = entry.term;
        let fail = |what: String| {
            let id = node.id;
            Err(format!(
                "member {id:x} applies entry {index} of term {term}, {what}"
            ))
        };
        let committed = self.committed.get(&index).map(|(term, _)| *term);
        if committed != Some(term) {
            return fail(format!("but the committed one is of term {committed:?}"));
        }
        let log = node.replica().raft.log();
        // The log may have been reset after a snapshot in the same turn.
        let is_covered = index >= log.first();
        if is_covered && log.slot(index).is_none_or(|slot| slot.lsn == 0) {
            return fail("which its log does not hold durably".to_owned());
        }
        if let (EntryData::Here(data), Some((hash, _))) =
            (&entry.data, self.entries.get(&(index, term)))
            && hash_of(data) != *hash
        {
            return fail("with different bytes".to_owned());
        }
        Ok(())
    }

    /// Checks that the proposals of this entry were not applied at another log index.
    fn at_most_once(&mut self, entry: &ToApply) -> Result<(), String> {
        let EntryData::Here(data) = &entry.data else {
            return Ok(());
        };
        let Ok((header, _)) = entry::decode(data) else {
            return Ok(());
        };
        // Entries that the leader creates itself, such as lease expiries, have no proposer.
        if header.proposer == 0 {
            return Ok(());
        }
        let first = self.proposed.entry((header.proposer, header.number));
        let first = *first.or_insert(entry.index);
        if first != entry.index {
            return Err(format!(
                "entries {first} and {} both have {header:x?}",
                entry.index
            ));
        }
        Ok(())
    }

    /// Checks that members with the same applied index have the same state, and that history was
    /// compacted early if the quota required it.
    pub(super) fn after_apply(&mut self, node: &SimNode) -> Result<(), String> {
        let view = node.view();
        let index = view.applied().index;
        if index == 0 {
            // Skip a joining member: it has no replicated state until its first snapshot arrives.
            return Ok(());
        }
        let members = node.members();
        let in_use = view.bytes_in_use();
        if members.history_gives_way() && in_use > members.quota_bytes().max(view.live_bytes()) {
            return Err(format!("history exceeds the quota at index {index}"));
        }
        let is_full = members.is_on(AlarmKind::NoSpace);
        let auth = node.handle.auth().hash();
        let state = (
            view.revision(),
            view.compacted(),
            view.hash(),
            in_use,
            is_full,
            auth,
            members.cluster_version(),
        );
        let known = *self.states.entry(index).or_insert(state);
        if known == state {
            Ok(())
        } else {
            Err(format!(
                "member {:x} has state {state:x?} at index {index}, but another member had {known:x?}",
                node.id
            ))
        }
    }
}
