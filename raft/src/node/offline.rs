//! Reads the newest state of a member that is not running.

use std::collections::VecDeque;
use std::sync::Arc;

use arc_swap::ArcSwap;
use varve_engine::mvcc::Store;

use crate::config::Config;
use crate::consensus::io::{ApplyJob, EntryData, ToApply, ToChange};
use crate::consensus::ready::change_in;
use crate::data_dir::meta;
use crate::data_dir::stopped::{self, StoppedMember};
use crate::error::RaftError;
use crate::log;
use crate::node::state_machine::StateMachine;

/// Opens the store of a stopped member and applies the committed entries of its log that the last
/// checkpoint lacks. If the member is the only voter, all its entries count as committed. Also
/// returns the number of later log entries, which were not applied but may be committed too.
/// Keys whose last write needs damaged data are unreadable in the result.
/// To save the member's data, use [`recover_stopped`].
///
/// The caller holds the lock on the data directory. No file changes if `config.disk` and the disk of
/// the store are a [`FrozenDisk`](varve_engine::disk::frozen::FrozenDisk).
pub fn open_stopped(config: &Config) -> Result<(Store, u64), RaftError> {
    let member = stopped::open(config)?;
    let last = member.replayed.log.last();
    let committed = match member.membership.voters().count() {
        1 => last,
        _ => member.replayed.hard_state.commit,
    };
    let applied = member.store.view().applied().index;
    let left_out = last.saturating_sub(committed.max(applied));
    Ok((apply_log(member, committed)?, left_out))
}

/// Opens the store like [`open_stopped`], but applies the whole log, as `--force-new-cluster` does.
///
/// The commit index on disk lags behind the leader's. So any entry of the log may have been
/// acknowledged to a client, with this member as part of the quorum.
pub fn recover_stopped(config: &Config) -> Result<Store, RaftError> {
    let member = stopped::open(config)?;
    let last = member.replayed.log.last();
    apply_log(member, last)
}

/// Applies the entries up to the index `last` that the member's store lacks.
fn apply_log(member: StoppedMember, last: u64) -> Result<Store, RaftError> {
    let StoppedMember {
        store,
        membership,
        replayed,
        reader,
    } = member;
    let view = store.view();
    let auth = Arc::new(ArcSwap::from_pointee(meta::auth(&view)?));
    let applied = view.applied().index;
    if applied == 0 && replayed.log.last() == 0 {
        return Err(RaftError::Inconsistent(
            "this member has not received its store yet".to_owned(),
        ));
    }
    drop(view);
    let metrics = Arc::default();
    let watchers = Box::new(());
    let members = Arc::new(ArcSwap::new(membership));
    let mut machine = StateMachine::new(store, members, reader.clone(), watchers, auth, metrics);
    machine.replay_all();
    for index in applied + 1..=last {
        let Some(slot) = replayed.log.slot(index) else {
            continue; // the log ends before this index
        };
        let entry = log::read_entry(&reader, slot.lsn, index)?;
        let change = change_in(&entry).map(|tagged| ToChange {
            tagged,
            responder: None,
        });
        let change = change.map(Box::new);
        let job = ApplyJob::Entry(ToApply {
            index,
            term: entry.term,
            data: EntryData::Here(entry.data),
            responders: Vec::new(),
            change,
            stages: None,
        });
        machine.apply_despite_damage(&mut VecDeque::from([job]), entry.term)?;
    }
    Ok(machine.into_store())
}
