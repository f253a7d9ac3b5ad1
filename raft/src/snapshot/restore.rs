//! Creates the data directory of a new cluster's member from a backup file, or from data of another
//! program.
//!
//! Each member is restored from the same data with the same initial cluster. So all of them get the
//! same store, with the new members in it, and a log that begins at the store's applied index. They
//! can start without data from each other.
//!
//! The new cluster's id is derived from the backup, so it differs for each backup. So members of
//! the cluster that it replaces are refused, even if they still run under the same ids and
//! addresses.

use std::io::Read;

use varve_engine::backend::Applied;
use varve_engine::layered::LayeredStore;
use varve_engine::mvcc::{
    BatchOptions, CompactBudget, IncrementSink, MvccError, SnapshotFileReader, SnapshotInfo,
    SnapshotSink, Store, View, WriteTxn,
};
use varve_engine::wal::{Identity, Wal, WalConfig};
use varve_types::{
    Alarm, AlarmAction, AlarmRequest, ClusterVersion, Command, CompactionRequest,
    DeleteRangeRequest, PutRequest,
};

use crate::auth::Auth;
use crate::config::{Config, Joining};
use crate::data_dir;
use crate::data_dir::meta;
use crate::data_dir::store_files::{FIRST_STORE, StoreFiles};
use crate::error::RaftError;
use crate::log::record::Marker;
use crate::membership::identity;
use crate::v2_prefix;

/// A dummy key that a restore puts and deletes when it raises the store's revision (`Config::restore_bump`).
/// These two writes create the last two revisions.
const BUMP_KEY: &[u8] = b"\0varve/restored";

/// The result of a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Restored {
    /// The backup's metadata: its last applied entry, revisions and hash.
    pub snapshot: SnapshotInfo,
    /// The first revision of the new cluster.
    pub revision: i64,
    /// The new cluster's id.
    pub cluster_id: u64,
    /// This member's id.
    pub member_id: u64,
}

/// The content of a new cluster's store, besides keys and leases.
#[derive(Debug, Default)]
pub struct Loaded {
    /// The loaded store's metadata: its last applied entry, revisions and hash.
    pub snapshot: SnapshotInfo,
    /// Users and roles to write into the restored store. `None` keeps those that the store already has.
    pub auth: Option<Auth>,
    /// The alarms that are active when the new cluster starts.
    pub alarms: Vec<Alarm>,
}

/// Creates the data directory of the member `config.name` of `config.initial_cluster` from a backup
/// file. The directory must be empty. After an error, remove it.
pub fn restore<R: Read>(
    config: &Config,
    file: &mut SnapshotFileReader<R>,
) -> Result<Restored, RaftError> {
    restore_with(config, |backend| {
        Ok(Loaded {
            snapshot: load_snapshot(config, backend, file)?,
            ..Loaded::default()
        })
    })
}

/// Loads a full snapshot into the empty store of [`restore_with`].
pub fn load_snapshot<R: Read>(
    config: &Config,
    backend: &LayeredStore,
    file: &mut SnapshotFileReader<R>,
) -> Result<SnapshotInfo, RaftError> {
    let mut sink = SnapshotSink::new(backend.clone())?;
    load_chunks(config, backend, file, |chunk| sink.push(chunk))?;
    Ok(sink.finish()?)
}

/// Loads an incremental snapshot into the store of `restore_with`, after its base. If
/// [`until`](IncrementSink::until) is set, loads only the changes up to that revision.
pub fn load_increment_until<R: Read>(
    config: &Config,
    backend: &LayeredStore,
    file: &mut SnapshotFileReader<R>,
    until: Option<i64>,
) -> Result<SnapshotInfo, RaftError> {
    let mut sink = IncrementSink::new(backend.clone())?;
    if let Some(revision) = until {
        sink = sink.until(revision);
    }
    load_chunks(config, backend, file, |chunk| sink.push(chunk))?;
    let info = sink.finish()?;
    // Checkpoint after each increment, because a backup chain may have thousands of small files.
    backend.checkpoint()?;
    Ok(info)
}

/// Calls `push` with each chunk of `file`, and checkpoints `backend` at intervals. The checkpoints
/// keep the kernel from collecting gigabytes of dirty pages, which would delay a node on the same
/// disk.
fn load_chunks<R: Read>(
    config: &Config,
    backend: &LayeredStore,
    file: &mut SnapshotFileReader<R>,
    mut push: impl FnMut(&[u8]) -> Result<(), MvccError>,
) -> Result<(), RaftError> {
    let mut unsaved = 0;
    Ok(file.chunks(|chunk| {
        push(chunk)?;
        unsaved += chunk.len();
        if unsaved >= config.snapshot_checkpoint_bytes {
            backend.checkpoint()?;
            unsaved = 0;
        }
        Ok(())
    })?)
}

/// Like [`restore`], but `load` fills the empty store. It must load the same data on every member.
///
/// With `config.join`, the new cluster is the successor of the cluster named there: it has the same
/// members and the same [founders](identity::have_same_founders), whatever `config.initial_cluster`
/// lists.
pub fn restore_with<E: From<RaftError>>(
    config: &Config,
    load: impl FnOnce(&LayeredStore) -> Result<Loaded, E>,
) -> Result<Restored, E> {
    let cluster = match &config.join {
        Some(former) => former.clone(),
        None => listed_cluster(config)?,
    };
    let backend = open_store_to_restore(config)?;
    let loaded = load(&backend)?;
    Ok(finish(config, cluster, backend, loaded)?)
}

/// Returns the cluster that the flags describe.
fn listed_cluster(config: &Config) -> Result<Joining, RaftError> {
    let listed = &config.initial_cluster;
    listed.verify(&config.name, &config.advertise_peer_urls)?;
    let members = listed.membership(&config.initial_cluster_token)?;
    let own = members.members().find(|own| own.name == config.name);
    Ok(Joining {
        cluster_id: members.cluster_id(),
        member_id: own.map_or(0, |own| own.id),
        members,
    })
}

/// The generation number in a restored store's file name. It differs from a new member's, so that startup
/// fails if the file is missing instead of creating an empty store.
const STORE: u64 = FIRST_STORE + 1;

/// Opens or creates the store of [`restore_with`], for a caller that fills it beforehand.
pub fn open_store_to_restore(config: &Config) -> Result<LayeredStore, RaftError> {
    config.disk.create_dir(&config.data_dir)?;
    StoreFiles::of(config).open(STORE)
}

/// Gives the loaded store its members, and creates the log and the member file.
fn finish(
    config: &Config,
    cluster: Joining,
    backend: LayeredStore,
    loaded: Loaded,
) -> Result<Restored, RaftError> {
    let disk = &config.disk;
    let mut membership = cluster.members;
    let identity = Identity {
        cluster_id: cluster_id(cluster.cluster_id, &loaded.snapshot, config.restore_bump),
        member_id: cluster.member_id,
    };
    for alarm in loaded.alarms {
        let request = AlarmRequest {
            action: AlarmAction::Activate,
            member_id: alarm.member_id,
            kind: Some(alarm.kind),
        };
        // This fails only if there are too many alarms.
        let _ = membership.alarm(&request);
    }
    let snapshot = loaded.snapshot;
    let applied = Applied {
        term: snapshot.applied.term.max(1),
        index: snapshot.applied.index.max(1),
    };
    let mut store = Store::open(backend.clone())?;
    let former = store.view();
    let mut txn = store.begin(BatchOptions::default())?;
    txn.put_meta(meta::MEMBERS, &meta::encode_members(&membership))?;
    adopt_users(&mut txn, &former, loaded.auth)?;
    adopt_v2_keys(&mut txn, &former)?;
    drop(former);
    if config.restore_bump > 0 {
        bump(&mut txn, config.restore_bump)?;
    }
    let revision = txn.revision();
    txn.publish(applied)?;
    // Nothing reads the store yet, so finish the compaction now.
    while store.compaction_pending() {
        let mut txn = store.begin(BatchOptions::default())?;
        txn.compact_step(CompactBudget::default())?;
        txn.publish(applied)?;
    }
    backend.checkpoint()?;
    let marker = Marker {
        index: applied.index,
        term: applied.term,
        store: STORE,
        reset: true,
        membership,
    };
    let (mut wal, _) = Wal::open(
        disk.clone(),
        &data_dir::wal_dir(config),
        WalConfig {
            segment_bytes: config.wal_segment_bytes,
            ..WalConfig::default()
        },
        identity,
        &mut |_, _, _| {},
    )?;
    wal.raise_format()?;
    data_dir::write_first_marker(&mut wal, &marker)?;
    data_dir::claim(config, identity)?;
    Ok(Restored {
        snapshot,
        revision,
        cluster_id: identity.cluster_id,
        member_id: identity.member_id,
    })
}

/// Stores the `imported` users and roles, or else those of `former`, so that neither the backup nor a
/// user of etcd that happens to be called `guest` opens the new cluster.
fn adopt_users(
    txn: &mut WriteTxn<'_>,
    former: &View,
    imported: Option<Auth>,
) -> Result<(), RaftError> {
    let is_imported = imported.is_some();
    let mut auth = imported.map_or_else(|| meta::auth(former), Ok)?;
    if !is_imported {
        auth.retire_key();
    } else {
        auth.close_unless_opened();
    }
    let mut bytes = Vec::new();
    auth.encode(&mut bytes);
    Ok(txn.put_meta(meta::AUTH, &bytes)?)
}

/// Gives the v2 API the keys that it had in a Varve cluster without a prefix. In etcd, it had none of the
/// other keys.
fn adopt_v2_keys(txn: &mut WriteTxn<'_>, former: &View) -> Result<(), RaftError> {
    if v2_prefix::stored(former)?.is_some() {
        return Ok(());
    }
    if meta::members(former)?.is_none() {
        txn.put_meta(v2_prefix::RECORD, v2_prefix::DEFAULT.as_bytes())?;
    } else if v2_prefix::may_be_used(former, &meta::auth(former)?) {
        txn.put_meta(v2_prefix::RECORD, b"")?;
    }
    Ok(())
}

/// Returns the id of the new cluster. Every member computes the same one from the same backup,
/// unless its release restores by other rules. Members whose states differ thus refuse each other.
fn cluster_id(former: u64, backup: &SnapshotInfo, bump: i64) -> u64 {
    let mut bytes = vec![ClusterVersion::NEWEST.0];
    for number in [backup.applied.term, backup.applied.index] {
        bytes.extend_from_slice(&number.to_le_bytes());
    }
    for number in [backup.revision, bump] {
        bytes.extend_from_slice(&number.to_le_bytes());
    }
    bytes.extend_from_slice(&backup.hash.to_le_bytes());
    identity::restored_cluster_id(former, &bytes)
}

/// Raises the revision by `count`, at least by 2, and compacts all revisions below.
///
/// Clients may have seen revisions that the old cluster reached after the backup. They now get an
/// error for these compacted revisions, instead of other changes with the same numbers. Every
/// member reaches the same revision.
fn bump(txn: &mut WriteTxn<'_>, count: i64) -> Result<(), RaftError> {
    txn.skip_revisions((count - 2).max(0))?;
    let put = PutRequest {
        key: BUMP_KEY,
        ..PutRequest::default()
    };
    let delete = DeleteRangeRequest::key(BUMP_KEY);
    for command in [Command::Put(put), Command::DeleteRange(delete)] {
        txn.apply(&command)?;
    }
    txn.apply(&Command::Compaction(CompactionRequest {
        revision: txn.revision(),
        physical: false,
    }))?;
    Ok(())
}
