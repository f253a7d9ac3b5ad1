//! Opens a data directory and recovers the member in it.
//!
//! The member's [directory](layout) holds the log, the store and the member file, which names the owner. [`open`]
//! compares log and store. An applied index is the last log entry whose effect the store has.
//!
//! | log | store | result |
//! |---|---|---|
//! | missing | missing | A founding member writes a marker and the members at index 1, term 1. A joining member writes a marker at index 0 and gets the rest from a snapshot. |
//! | missing | exists | Refused: the log was lost. |
//! | missing, but the member file says that there was one | missing | Refused: the log was lost. |
//! | starts at index 1, term 1 | empty | The members are written to the store, and the whole log is applied. This happens after a crash during the first start, and with an engine that keeps nothing. |
//! | exists | applied index before the first entry | Refused: entries between store and log are missing. |
//! | exists | applied index in the log | The normal start. Committed entries after the applied index are applied. |
//! | starts at a restored backup ([`crate::snapshot::restore`]) | applied index in the log | The normal start. |
//! | exists | applied index after the last entry, or with another term | Refused: the log has lost entries. |
//!
//! A refused directory counts as damaged, and the member can heal: see [`crate::data_dir::heal`].
//! Files of an unknown format are refused with [`RaftError::Version`] or the like, and left alone.
//! [`Store::open`] upgrades the store of an earlier release. The log gets a format that earlier
//! releases refuse, because it is the one file whose version all of them check before they write.

pub(crate) mod earlier_peers;
pub(crate) mod force_new_cluster;
pub(crate) mod heal;
pub mod layout;
mod log_dir;
pub(crate) mod member_file;
pub(crate) mod meta;
mod owner;
pub(crate) mod salvaged;
mod snapshot_copy;
pub(crate) mod stopped;
pub(crate) mod store_files;
pub(crate) mod summary_file;
pub(crate) mod whole_file;

use std::sync::Arc;

use raft::eraftpb::HardState;
use varve_engine::backend::Applied;
use varve_engine::mvcc::{BatchOptions, Store};
use varve_engine::wal::{Group, Identity, Wal, WalConfig};
use varve_types::counted;

use crate::config::Config;
pub(crate) use crate::data_dir::log_dir::wal_dir;
use crate::data_dir::member_file::Owner;
pub use crate::data_dir::owner::REMOVED_HINT;
pub(crate) use crate::data_dir::owner::{claim, mark_removed};
use crate::data_dir::store_files::{FIRST_STORE, StoreFiles};
use crate::data_dir::summary_file::SummaryFile;
use crate::error::RaftError;
use crate::log::RaftLog;
use crate::log::record::{self, Marker};
use crate::log::replay::{Replay, Replayed};
use crate::log::summary::LogSummary;
use crate::membership::Membership;

/// The log, store and membership of a member, as recovered from its data directory.
pub(crate) struct Started {
    pub(crate) identity: Identity,
    pub(crate) wal: Wal,
    pub(crate) replayed: Replayed,
    pub(crate) store: Store,
    pub(crate) membership: Arc<Membership>,
    pub(crate) files: StoreFiles,
}

/// Opens the data directory, or creates it. See the table above.
pub(crate) fn open(config: &Config, wal_config: WalConfig) -> Result<Started, RaftError> {
    let disk = &config.disk;
    disk.create_dir(&config.data_dir)?;
    let bootstrap = config
        .initial_cluster
        .membership(&config.initial_cluster_token)?;
    let mut owner = owner::find_or_create(config, &bootstrap)?;
    let identity = owner.identity;
    log_dir::check(config, &owner)?;

    let files = StoreFiles::of(config);
    files.check_page_size()?;
    let (mut wal, replayed, store) = match open_with_summary(config, &wal_config, identity, &files)?
    {
        Some(opened) => opened,
        None => {
            let (mut wal, replayed) = replay_log(config, &wal_config, identity, None)?;
            let replayed = match replayed {
                Some(replayed) => replayed,
                None => create_log(&mut wal, &files, &bootstrap, &owner, config)?,
            };
            let store = open_store(&files, &replayed.marker)?;
            (wal, replayed, store)
        }
    };
    files.set_named(replayed.marker.store);
    wal.anchor(Arc::clone(&files.anchors))?;
    let store = fit_to_log(store, &replayed)?;
    let engine = Some(store.backend().name().to_owned());
    if owner.is_restored() {
        owner::check_restored(config, identity, &replayed.marker.membership, &bootstrap)?;
    }
    let log_dir = log_dir::recorded(config);
    let membership = membership(&store, &replayed.marker)?;
    if membership.is_removed(identity.member_id) {
        return Err(owner::removed(config, identity));
    }
    owner::compare_flags(config, &bootstrap, &membership, identity)?;
    // Raise the log's format before writing the member file. That file has format 1, so only the
    // log's format stops earlier releases from opening the directory.
    if wal.raise_format()? && owner.has_begun {
        tracing::info!("upgraded the log's format: earlier releases refuse this directory");
    }
    let recorded = (owner.format, owner.has_begun, &owner.engine, &owner.wal_dir);
    if recorded != (member_file::FORMAT, true, &engine, &log_dir) {
        owner.has_begun = true;
        owner.engine = engine;
        owner.wal_dir = log_dir;
        member_file::write(&**disk, &config.data_dir, &owner)?;
    }
    if config.initial_corrupt_check {
        check_store(&store)?;
    }
    let applied = store.view().applied().index;
    if let Some(check_others) = &config.force_new_cluster
        && force_new_cluster::append(
            &mut wal,
            &replayed,
            identity,
            applied,
            &membership,
            check_others,
        )?
    {
        // The log now removes all other members. Open it again, like any other log.
        drop((wal, store, replayed));
        let mut config = config.clone();
        config.force_new_cluster = None;
        return open(&config, wal_config);
    }
    Ok(Started {
        identity,
        wal,
        replayed,
        store,
        membership,
        files,
    })
}

/// Opens log and store without reading the records that the log's summary file covers. Returns
/// `None` if there is no such file, or if it does not match both the log and the store.
fn open_with_summary(
    config: &Config,
    wal_config: &WalConfig,
    identity: Identity,
    files: &StoreFiles,
) -> Result<Option<(Wal, Replayed, Store)>, RaftError> {
    let summary = SummaryFile::new(config, identity).read();
    let Some(summary) = summary.filter(|_| !config.initial_corrupt_check) else {
        return Ok(None);
    };
    let skipped = summary.last();
    let (wal, replayed) = match replay_log(config, wal_config, identity, Some(summary)) {
        Ok((wal, Some(replayed))) => (wal, replayed),
        Ok((_, None)) | Err(RaftError::Inconsistent(_)) => return Ok(None),
        Err(error) => return Err(error),
    };
    let store = open_store(files, &replayed.marker)?;
    // If the store has lost its last checkpoint, the whole log must be replayed instead.
    let has_skipped = store.view().applied().index >= skipped;
    Ok(has_skipped.then_some((wal, replayed, store)))
}

/// Opens the log and replays its records, if it has any.
fn replay_log(
    config: &Config,
    wal_config: &WalConfig,
    identity: Identity,
    summary: Option<LogSummary>,
) -> Result<(Wal, Option<Replayed>), RaftError> {
    let mut replay = Replay::new(config.log_cache_bytes);
    let first = summary.map_or(0, |summary| replay.resume_after(summary));
    let visit = &mut |lsn, kind, payload: &[u8]| replay.visit(lsn, kind, payload);
    let disk = config.disk.clone();
    let dir = wal_dir(config);
    let (wal, recovered) = Wal::open_from(first, disk, &dir, wal_config.clone(), identity, visit)
        .map_err(|error| log_dir::explain(config, identity, error))?;
    tracing::info!(
        "log: {:?}, {} in {}, {} bytes cut",
        recovered.case,
        counted(recovered.records, "record"),
        counted(recovered.segments, "segment"),
        recovered.truncated_bytes
    );
    let replayed = replay.finish(wal.reader())?;
    Ok((wal, replayed))
}

/// Returns the membership in the store. A joining member's store has none yet, so the membership
/// then comes from the log's marker record.
fn membership(store: &Store, marker: &Marker) -> Result<Arc<Membership>, RaftError> {
    match meta::members(&store.view())? {
        Some(membership) => Ok(membership),
        None if marker.index == 0 => Ok(Arc::new(marker.membership.clone())),
        None => Err(RaftError::Inconsistent(
            "the store has no membership".to_owned(),
        )),
    }
}

/// Creates the log by writing its first marker. Fails if there was a log before.
///
/// All founding members write the same marker. The log of a joining member starts at index 0. No
/// leader has entry 1 in its log, so a joining member always gets a snapshot.
fn create_log(
    wal: &mut Wal,
    files: &StoreFiles,
    bootstrap: &Membership,
    owner: &Owner,
    config: &Config,
) -> Result<Replayed, RaftError> {
    if owner.has_begun {
        return Err(RaftError::Inconsistent(
            "it is empty, but it had been begun: the log was removed or lost; this member must be \
             replaced"
                .to_owned(),
        ));
    }
    if let Some(number) = files.numbers()?.first() {
        return Err(RaftError::Inconsistent(format!(
            "it is empty, but store {number} exists: the log was removed or lost; this member must \
             be replaced"
        )));
    }
    let (first, members) = match (&owner.joined, &owner.founded) {
        (Some(members), _) => (0, members),
        (None, Some(members)) => (1, members),
        // Member files of earlier versions do not record the membership.
        (None, None) => (1, bootstrap),
    };
    let marker = Marker {
        index: first,
        term: first,
        store: FIRST_STORE,
        reset: true,
        membership: members.clone(),
    };
    let hard_state = write_first_marker(wal, &marker)?;
    let log = RaftLog::new(first, first, config.log_cache_bytes, wal.reader());
    Ok(Replayed {
        log,
        hard_state,
        marker,
    })
}

/// Writes the marker record that begins a new log, and a matching hard state.
pub(crate) fn write_first_marker(wal: &mut Wal, marker: &Marker) -> Result<HardState, RaftError> {
    let hard_state = HardState {
        term: marker.term,
        commit: marker.index,
        ..HardState::default()
    };
    let mut group = Group::new();
    record::push_marker(&mut group, marker)?;
    record::push_hard_state(&mut group, &hard_state)?;
    wal.commit(&mut group)?;
    Ok(hard_state)
}

/// Checks every page and checksum of the store, and compares its content with its hash.
fn check_store(store: &Store) -> Result<(), RaftError> {
    let started = std::time::Instant::now();
    let report = store.check()?;
    tracing::info!(
        "initial corruption checking passed: {report:?} in {:?}",
        started.elapsed()
    );
    Ok(())
}

/// Opens the store file that the log's marker record names.
fn open_store(files: &StoreFiles, marker: &Marker) -> Result<Store, RaftError> {
    if marker.store != FIRST_STORE && !files.exists(marker.store)? {
        return Err(RaftError::Inconsistent(format!(
            "it names store {}, which does not exist: this member must be replaced",
            marker.store
        )));
    }
    Ok(Store::open(files.open_complete(marker.store)?)?)
}

/// Returns whether `marker` has the founding members, and a store at index `applied` still lacks them.
fn founds(marker: &Marker, applied: u64) -> bool {
    applied == 0 && marker.store == FIRST_STORE && marker.index == 1
}

/// Writes the members of the log's first marker into an empty store.
fn write_founders(store: &mut Store, marker: &Marker) -> Result<(), RaftError> {
    let mut txn = store.begin(BatchOptions::default())?;
    txn.put_meta(meta::MEMBERS, &meta::encode_members(&marker.membership))?;
    txn.publish(Applied {
        term: marker.term,
        index: marker.index,
    })?;
    Ok(())
}

/// Writes the founding members into an empty store. Fails if the store is inconsistent with the
/// log.
fn fit_to_log(mut store: Store, replayed: &Replayed) -> Result<Store, RaftError> {
    let Replayed { log, marker, .. } = replayed;
    let applied = store.view().applied();
    if founds(marker, applied.index) {
        write_founders(&mut store, marker)?;
        return Ok(store);
    }
    if applied.index < marker.index {
        return Err(RaftError::Inconsistent(format!(
            "it begins after {}, but the store applies only to {}: this member must be replaced",
            marker.index, applied.index
        )));
    }
    if log.term_at(applied.index) != Some(applied.term) {
        return Err(RaftError::Inconsistent(format!(
            "the store applies to entry {} of term {}, which the log (up to {}) does not hold: \
             it has lost entries, this member must be replaced",
            applied.index,
            applied.term,
            log.last()
        )));
    }
    Ok(store)
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use varve_engine::layered::LayeredStore;

    use varve_engine::btree::{self, Btree};
    use varve_engine::disk::{Disk, OpenMode, SimDisk};
    use varve_engine::engines::memory::Memory;

    use super::*;
    use crate::data_dir::member_file::tests::owner;

    /// Opens a directory that has only this member file, with flags that differ from those of the
    /// member's first start.
    fn open_after_crash(owner: &Owner) -> Started {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
        disk.create_dir(Path::new("/data")).unwrap();
        member_file::write(&*disk, Path::new("/data"), owner).unwrap();
        let open = |_: &Path| {
            let memory = LayeredStore::from(Arc::new(Memory::new()));
            Ok(memory)
        };
        let mut config = Config::new("/data", disk, Arc::new(open));
        config.name = "other".to_owned();
        let wal_config = WalConfig {
            prepare_in_background: false,
            ..WalConfig::default()
        };
        let started = super::open(&config, wal_config).unwrap();
        assert_eq!(started.identity, owner.identity);
        started
    }

    /// After a crash during its first start, a joining member starts without asking the others
    /// again. It must still join, and not form a cluster of its own.
    #[test]
    fn a_joining_member_keeps_the_clusters_membership_after_a_crash_before_its_log_is_created() {
        let started = open_after_crash(&owner(true));
        assert_eq!(Some((*started.membership).clone()), owner(true).joined);
        assert_eq!(started.replayed.marker.index, 0);
    }

    #[test]
    fn a_store_with_other_pages_is_refused_before_anything_is_written() {
        let disk = SimDisk::recording();
        let shared: Arc<dyn Disk> = Arc::new(disk.clone());
        shared.create_dir(Path::new("/data")).unwrap();
        member_file::write(&disk, Path::new("/data"), &owner(false)).unwrap();
        let stores = disk.clone();
        let open = move |path: &Path| {
            let options = btree::Options { map_bytes: 1 << 26 };
            Ok(LayeredStore::from(Arc::new(Btree::open(
                &stores, path, options,
            )?)))
        };
        let config = Config::new("/data", shared, Arc::new(open));
        let wal_config = WalConfig {
            prepare_in_background: false,
            ..WalConfig::default()
        };
        let path = super::open(&config, wal_config.clone())
            .unwrap()
            .files
            .path(FIRST_STORE);
        let file = disk.open(&path, OpenMode::Existing).unwrap();
        let mut meta = [0; 512];
        file.read_exact_at(&mut meta, 0).unwrap();
        let other: u32 = if btree::page::PAGE_BYTES == 8192 {
            4096
        } else {
            8192
        };
        meta[12..16].copy_from_slice(&other.to_le_bytes());
        let crc = crc32c::crc32c(&meta[..508]);
        meta[508..].copy_from_slice(&crc.to_le_bytes());
        file.write_at(&meta, 0).unwrap();

        let operations = disk.op_count();
        let error = super::open(&config, wal_config).err().unwrap();
        assert!(error.to_string().contains("VARVE_PAGE_KIB"), "{error}");
        assert!(!error.is_damage());
        assert_eq!(disk.op_count(), operations);
    }

    /// The cluster token may have been random, so the flags cannot reproduce the ids.
    #[test]
    fn an_initial_member_keeps_its_membership_after_a_crash_before_its_log_exists() {
        let started = open_after_crash(&owner(false));
        assert_eq!(Some((*started.membership).clone()), owner(false).founded);
        assert_eq!(started.replayed.marker.index, 1);
    }
}
