//! Reads the newest state of a member that is not running.

use std::collections::VecDeque;
use std::sync::Arc;

use arc_swap::ArcSwap;
use raft::eraftpb::Entry;
use varve_engine::mvcc::Store;
use varve_engine::wal::{WalError, WalReader};

use crate::config::Config;
use crate::consensus::io::{ApplyJob, EntryData, ToApply, ToChange};
use crate::consensus::ready::change_in;
use crate::data_dir::meta;
use crate::data_dir::salvaged::{self, SalvagedMember};
use crate::data_dir::stopped::{self, StoppedMember};
use crate::error::RaftError;
use crate::log;
use crate::membership::Membership;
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

/// Opens the store of a stopped member that [`recover_stopped`] has refused with `error`. Applies its log
/// up to the first entry that is damaged or missing, so later writes are lost. Returns `None` if the
/// error is not about a damaged or lost log, or if no store is left.
pub fn salvage_stopped(config: &Config, error: &RaftError) -> Result<Option<Store>, RaftError> {
    let is_about_log = match error {
        RaftError::Log(WalError::Disk(_)) | RaftError::Inconsistent(_) => true,
        RaftError::Log(error) => error.is_damage(),
        RaftError::Disk(error) => error.is_not_found(),
        _ => false,
    };
    if !is_about_log {
        return Ok(None);
    }
    let apply_all = |member: SalvagedMember| {
        let entries = member.entries.into_iter().map(Ok);
        apply(member.store, member.membership, WalReader::empty(), entries)
    };
    salvaged::open(config)?.map(apply_all).transpose()
}

/// Applies the entries up to the index `last` that the member's store lacks.
fn apply_log(member: StoppedMember, last: u64) -> Result<Store, RaftError> {
    let StoppedMember {
        store,
        membership,
        replayed,
        reader,
    } = member;
    let applied = store.view().applied().index;
    if applied == 0 && replayed.log.last() == 0 {
        return Err(RaftError::Inconsistent(
            "this member has not received its store yet".to_owned(),
        ));
    }
    let read = |index| {
        Some(log::read_entry(
            &reader,
            replayed.log.slot(index)?.lsn,
            index,
        ))
    };
    let entries = (applied + 1..=last).filter_map(read);
    apply(store, membership, reader.clone(), entries)
}

fn apply(
    store: Store,
    membership: Arc<Membership>,
    reader: WalReader,
    entries: impl Iterator<Item = Result<Entry, RaftError>>,
) -> Result<Store, RaftError> {
    let auth = Arc::new(ArcSwap::from_pointee(meta::auth(&store.view())?));
    let metrics = Arc::default();
    let watchers = Box::new(());
    let members = Arc::new(ArcSwap::new(membership));
    let mut machine = StateMachine::new(store, members, reader, watchers, auth, metrics);
    machine.replay_all();
    for entry in entries {
        let entry = entry?;
        let change = change_in(&entry).map(|tagged| ToChange {
            tagged,
            responder: None,
        });
        let change = change.map(Box::new);
        let job = ApplyJob::Entry(ToApply {
            index: entry.index,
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
