//! `--force-new-cluster`: makes one member the whole cluster after the quorum was lost for good.
//!
//! [`append`] adds entries to the log that remove all other members, one by one. Then the member
//! starts from this log as usual. The data, its revision, the cluster id and the member id stay the
//! same. The former members are refused as removed.
//!
//! Every entry in this member's log counts as committed: the leader may have acknowledged it to a
//! client, with this member as part of the quorum. etcd drops the entries that this member does not
//! know as committed.

use std::collections::BTreeMap;

use raft::eraftpb::{Entry, EntryType, HardState};
use varve_engine::wal::{Group, Identity, Wal, WalReader};

use crate::config::CheckOthers;
use crate::error::RaftError;
use crate::log;
use crate::log::record;
use crate::log::replay::Replayed;
use crate::membership::change::{Change, Tagged, is_change};
use crate::membership::{Member, Membership};

/// Appends the entries that make `own` the only member, unless `check_others` refuses it. `members`
/// is the membership at the store's index `applied`. Returns whether it wrote anything: then the log
/// must be opened again.
pub(crate) fn append(
    wal: &mut Wal,
    replayed: &Replayed,
    own: Identity,
    applied: u64,
    members: &Membership,
    check_others: &CheckOthers,
) -> Result<bool, RaftError> {
    let member_id = own.member_id;
    let mut committed = members.clone();
    let mut members = members.clone();
    let last = replayed.log.last();
    for (index, change) in unapplied_changes(replayed, &wal.reader(), applied)? {
        // Ignore errors: a membership change that fails here was rejected by the other members too.
        let _ = members.change(&change);
        if index <= replayed.hard_state.commit {
            let _ = committed.change(&change);
        }
    }
    let changes = remove_others(&mut members.clone(), member_id)?;
    if changes.is_empty() && committed.members().count() == 1 {
        tracing::info!("member {member_id:x} is alone already");
        return Ok(false);
    }
    let others = committed.members().chain(members.members());
    let others = others.filter(|member| member.id != member_id);
    let others: BTreeMap<u64, Member> = others.map(|one| (one.id, one.clone())).collect();
    check_others(own.cluster_id, others.into_values().collect()).map_err(RaftError::CannotForce)?;
    let term = replayed.hard_state.term.max(replayed.marker.term);
    let mut group = Group::new();
    let mut index = last;
    for (number, change) in changes.iter().enumerate() {
        index += 1;
        let entry = entry(index, term, member_id, number as u64, change);
        record::push_entry(&mut group, &entry)?;
    }
    let state = HardState {
        term,
        commit: index,
        ..replayed.hard_state.clone()
    };
    record::push_hard_state(&mut group, &state)?;
    wal.commit(&mut group)?;
    tracing::warn!(
        "forcing a new cluster: member {member_id:x} continues alone after entry {last} (known as \
         committed: {}); {changes:?}",
        replayed.hard_state.commit
    );
    Ok(true)
}

/// Returns the membership changes in the log that the store does not have yet, with their indexes.
fn unapplied_changes(
    replayed: &Replayed,
    reader: &WalReader,
    applied: u64,
) -> Result<Vec<(u64, Change)>, RaftError> {
    let log = &replayed.log;
    let mut changes = Vec::new();
    for index in applied.max(replayed.marker.index) + 1..=log.last() {
        let Some(slot) = log.slot(index) else {
            continue;
        };
        let entry = log::read_entry(reader, slot.lsn, index)?;
        let in_conf_change = entry.get_entry_type() != EntryType::EntryNormal;
        if is_change(&entry)
            && let Ok(tagged) = Tagged::of_entry(&entry.data, in_conf_change)
        {
            changes.push((index, tagged.change));
        }
    }
    Ok(changes)
}

/// Removes all members except `member_id` and returns the changes that do so.
fn remove_others(members: &mut Membership, member_id: u64) -> Result<Vec<Change>, RaftError> {
    let Some(own) = members.get(member_id) else {
        return Err(RaftError::CannotForce(format!(
            "member {member_id:x} was removed from its cluster and cannot continue alone: use \
             another member, or restore a snapshot"
        )));
    };
    let mut changes = Vec::new();
    if own.is_learner {
        changes.push(Change::Promote(member_id));
    }
    let others = members.members().filter(|member| member.id != member_id);
    changes.extend(others.map(|member| Change::Remove(member.id)));
    for change in &changes {
        members
            .change(change)
            .map_err(|error| RaftError::Inconsistent(format!("{change:?}: {error}")))?;
    }
    Ok(changes)
}

fn entry(index: u64, term: u64, origin: u64, number: u64, change: &Change) -> Entry {
    let tagged = Tagged {
        origin,
        number,
        change: change.clone(),
    };
    Entry {
        entry_type: EntryType::EntryConfChange,
        index,
        term,
        data: tagged.encode_conf_change().into(),
        ..Entry::default()
    }
}
