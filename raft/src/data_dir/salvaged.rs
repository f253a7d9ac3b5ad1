//! Opens the files of a stopped member whose log is damaged or lost.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use raft::eraftpb::Entry;
use varve_engine::mvcc::Store;
use varve_engine::wal::{self, Salvaged};

use crate::config::Config;
use crate::data_dir::store_files::StoreFiles;
use crate::data_dir::{self, log_dir, meta};
use crate::error::RaftError;
use crate::log::record::{self, LogRecord};
use crate::membership::Membership;

/// The remains of a member.
pub(crate) struct SalvagedMember {
    /// The store as of its last checkpoint.
    pub(crate) store: Store,
    pub(crate) membership: Arc<Membership>,
    /// The entries after that checkpoint, up to the first one that is missing.
    pub(crate) entries: Vec<Entry>,
}

/// Opens the newest whole store, and reads the intact entries that continue it. Returns `None` if
/// there is no such store. Fails if the log belongs to a member that the store does not know.
pub(crate) fn open(config: &Config) -> Result<Option<SalvagedMember>, RaftError> {
    let files = StoreFiles::of(config);
    // The log's marker may be lost. A store that is still being received does not open.
    let open = |number| Store::open(files.open_complete(number).ok()?).ok();
    let Some(mut store) = files.numbers()?.into_iter().rev().find_map(open) else {
        return Ok(None);
    };
    let mut tail = Tail {
        applied: store.view().applied().index,
        ..Tail::default()
    };
    let mut founding = None;
    let mut owners = BTreeSet::new();
    let mut visit = |found: Salvaged<'_>| {
        owners.extend(found.owner.map(|it| it.member_id));
        tail.has_gap |= found.is_after_gap;
        match record::decode(found.lsn, found.kind, Bytes::copy_from_slice(found.payload)) {
            Ok(LogRecord::Entry(entry)) => tail.append(entry),
            Ok(LogRecord::HardState(state)) if !tail.has_gap => tail.committed = state.commit,
            Ok(LogRecord::Marker(marker)) if data_dir::founds(&marker, tail.applied) => {
                tail.applied = marker.index;
                founding = Some(marker);
            }
            _ => {}
        };
    };
    let wal_dir = log_dir::wal_dir(config);
    wal::salvage(&*config.disk, &wal_dir, &mut visit)?;
    if let Some(marker) = founding {
        data_dir::write_founders(&mut store, &marker)?;
    }
    let Some(membership) = meta::members(&store.view())? else {
        return Ok(None);
    };
    let is_known = |id: u64| membership.get(id).is_some() || membership.is_removed(id);
    if let Some(stranger) = owners.into_iter().find(|id| !is_known(*id)) {
        return Err(RaftError::LogDir(format!(
            "{} has the log of member {stranger:x}, which is not in the cluster of {}: use the \
             --wal-dir of this member, or an empty directory if its log is lost",
            wal_dir.display(),
            config.data_dir.display()
        )));
    }
    Ok(Some(SalvagedMember {
        store,
        entries: tail.into_entries(membership.voters().count()),
        membership,
    }))
}

/// The entries that continue the store.
#[derive(Default)]
struct Tail {
    /// The index of the last entry that the store has.
    applied: u64,
    entries: Vec<Entry>,
    /// Whether records are missing since the last entry was taken. They may have replaced entries.
    has_gap: bool,
    /// The highest index that was known as committed before that gap.
    committed: u64,
    /// The highest term of any entry in the log.
    newest_term: u64,
}

impl Tail {
    /// Takes `entry`, unless its predecessor is missing or may have been replaced. As in the log, it
    /// replaces the entries from its index on.
    fn append(&mut self, entry: Entry) {
        self.newest_term = self.newest_term.max(entry.term);
        let Some(place) = entry.index.checked_sub(self.applied + 1) else {
            return self.entries.clear();
        };
        let place = place as usize;
        // Entries of one term come from one leader, so they are of the same log.
        let may_precede = |before: &Entry| !self.has_gap || before.term == entry.term;
        if place == 0 || self.entries.get(place - 1).is_some_and(may_precede) {
            self.entries.truncate(place);
            self.entries.push(entry);
            self.has_gap = false;
        }
    }

    /// Returns the entries, without those that another leader may have replaced in the gap.
    fn into_entries(mut self, voters: usize) -> Vec<Entry> {
        let is_superseded = (self.entries.last()).is_some_and(|it| it.term < self.newest_term);
        if is_superseded && voters > 1 {
            self.entries.retain(|entry| entry.index <= self.committed);
        }
        self.entries
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the terms of the entries after 10 that remain, if 11 is committed. `None` stands for lost records.
    fn terms_after(voters: usize, records: &[Option<(u64, u64)>]) -> Vec<u64> {
        let mut tail = Tail {
            applied: 10,
            committed: 11,
            ..Tail::default()
        };
        for record in records {
            match *record {
                Some((index, term)) => tail.append(Entry {
                    index,
                    term,
                    ..Entry::default()
                }),
                None => tail.has_gap = true,
            }
        }
        Vec::from_iter(tail.into_entries(voters).iter().map(|entry| entry.term))
    }

    #[test]
    fn entries_after_a_gap_never_continue_those_of_another_leader() {
        let first = Some((11, 1));
        let second = Some((12, 1));
        assert_eq!(terms_after(3, &[first, second, Some((12, 2))]), [1, 2]);
        assert_eq!(terms_after(3, &[first, None, second]), [1, 1]);
        assert_eq!(terms_after(3, &[first, None, Some((13, 1))]), [1]);
        let replaced = [first, second, None, Some((13, 2))];
        assert_eq!(terms_after(3, &replaced), [1]);
        assert_eq!(terms_after(1, &replaced), [1, 1]);
        assert_eq!(terms_after(3, &[first, None, Some((11, 2))]), [2]);
    }
}
