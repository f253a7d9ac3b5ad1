//! Varve's copy of a running etcd member: a snapshot, plus the watch events since.

use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;

use varve_engine::backend::Compression;
use varve_engine::mvcc::{BatchOptions, CompactBudget, Store, View};
use varve_etcd_api::{Event, EventType};
use varve_raft::layout::LOCK_FILE;
use varve_raft::{Config, open_store_to_restore};
use varve_types::{Command, CompactionRequest};

use super::directory::{CopyLock, EtcdDir, SealState, remove};
use super::record::{self, MoveRecord, Seal};
use crate::bbolt::Database;
use crate::error::{MigrateError, Result, damaged, io_failed, refuse};
use crate::etcd::ChangeKey;
use crate::etcd::members::Member;
use crate::etcd::signal::Signal;
use crate::etcd::snapshot::verify;
use crate::import::auth::EtcdAuth;
use crate::import::leases::Leases;
use crate::import::quota_note;
use crate::import::store::{APPLIED, CHECKPOINT_BYTES, Loader, event};
use crate::new_member::offline_config;
use crate::service::Owner;

/// Varve's copy of an etcd member, inside etcd's data directory. No other process can use the copy
/// while it is open.
pub struct LiveCopy {
    dir: EtcdDir,
    store: Store,
    record: MoveRecord,
    /// Bytes of keys and values since the last checkpoint.
    unsaved: usize,
    _lock: CopyLock,
}

/// The state of etcd while a fence blocks its writes, apart from keys and users.
#[derive(Debug)]
pub struct FencedState {
    /// The id of the fence that blocks etcd's writes.
    pub fence: u32,
    /// An index of etcd's log that was applied before the other fields were read.
    pub index: u64,
    /// The leases.
    pub leases: Leases,
    /// The members, in the order of their ids.
    pub members: Vec<varve_etcd_api::Member>,
}

impl LiveCopy {
    /// Opens the copy of an earlier run, if it has a whole snapshot of this member in this engine.
    pub fn open(dir: &EtcdDir, engine: &'static str) -> Result<Option<Self>> {
        let etcd = dir.identity()?;
        let lock = dir.lock_copy()?;
        let record = MoveRecord::read(&dir.copy())?;
        let Some(record) = record.filter(|it| it.engine == engine && it.etcd == etcd) else {
            return Ok(None);
        };
        let backend = open_store_to_restore(&config_of(dir, engine))?;
        give_to_etcd(dir)?;
        Ok(Some(Self {
            dir: dir.clone(),
            store: Store::open(backend)?,
            record,
            unsaved: 0,
            _lock: lock,
        }))
    }

    /// Replaces any earlier copy by a snapshot, which `download` writes to the path that it gets. Also
    /// returns notices for the operator.
    pub fn create<E: From<MigrateError>>(
        dir: &EtcdDir,
        engine: &'static str,
        download: impl FnOnce(&Path) -> Result<(), E>,
    ) -> Result<(Self, Vec<String>), E> {
        let lock = clear(dir)?;
        let database = snapshot(dir, download)?;
        Ok(Self::load(dir, engine, &database, lock, &|| {
            dir.expect_room()
        })?)
    }

    /// Fills the empty directory of the copy, whose `lock` the caller holds.
    pub(super) fn load(
        dir: &EtcdDir,
        engine: &'static str,
        database: &Database,
        lock: CopyLock,
        may_go_on: &dyn Fn() -> Result<()>,
    ) -> Result<(Self, Vec<String>)> {
        if engine == varve_engine::engines::memory::NAME {
            refuse!("engine {engine} stores nothing on disk, so it cannot take etcd's data");
        }
        let backend = open_store_to_restore(&config_of(dir, engine))?;
        let mut loader = Loader::new(&backend, database)?;
        loader.keys_while(may_go_on)?;
        let mut notes = loader.notes;
        notes.extend(quota_note(
            loader.store.view().live_bytes(),
            database.bytes(),
        ));
        let auth = EtcdAuth::read(database)?;
        auth.convert(false, &mut notes)?;
        let mut copy = Self {
            dir: dir.clone(),
            store: loader.store,
            record: MoveRecord {
                format: record::FORMAT,
                engine: engine.to_owned(),
                etcd: dir.identity()?,
                auth,
                seal: None,
                is_taken: false,
            },
            unsaved: 0,
            _lock: lock,
        };
        copy.save()?;
        Ok((copy, notes))
    }

    /// Discards the copy, so that the next run starts from a new snapshot.
    pub fn discard(self) -> Result<()> {
        remove(&self.dir.copy().join(record::FILE))
    }

    /// Returns a read view of the copy's store.
    pub fn view(&self) -> Arc<View> {
        self.store.view()
    }

    /// Returns whether authentication is enabled, and the revision of users and roles.
    pub fn auth_status(&self) -> (bool, u64) {
        (self.record.auth.is_enabled, self.record.auth.revision)
    }

    /// Returns whether there are any users or roles.
    pub fn has_users(&self) -> bool {
        !self.record.auth.is_empty()
    }

    /// Replaces the copy's users and roles by those of a newer etcd snapshot. A snapshot is the
    /// only way to get the password hashes from etcd.
    pub fn renew_users<E: From<MigrateError>>(
        &mut self,
        download: impl FnOnce(&Path) -> Result<(), E>,
    ) -> Result<(), E> {
        self.record.auth = EtcdAuth::read(&snapshot(&self.dir, download)?)?;
        Ok(self.save()?)
    }

    /// Applies the events of whole revisions, and skips those that the copy already has. Returns
    /// whether they continue the copy's history without a gap. If not, or after an error, no event
    /// is applied.
    pub fn append<E: From<MigrateError>>(
        &mut self,
        events: impl Iterator<Item = Result<Event, E>>,
    ) -> Result<bool, E> {
        debug_assert!(self.record.seal.is_none());
        self.dir.expect_room()?;
        let failed = MigrateError::from;
        let mut txn = self.store.begin(BatchOptions::default()).map_err(failed)?;
        let known = txn.revision();
        for next in events {
            let Event { kind, kv, .. } = next?;
            let Some(kv) = kv.filter(|kv| kv.mod_revision > known) else {
                continue;
            };
            let change = ChangeKey {
                main: kv.mod_revision,
                sub: 0,
                is_deletion: kind.known() == Some(EventType::Delete),
            };
            if !txn.import(&event(change, &kv), known).map_err(failed)? {
                return Ok(false);
            }
            self.unsaved += kv.key.len() + kv.value.len();
        }
        txn.end_revision();
        txn.publish(APPLIED).map_err(failed)?;
        if self.unsaved >= CHECKPOINT_BYTES {
            self.checkpoint()?;
        }
        Ok(true)
    }

    /// Compacts the copy at `revision`, unless the copy has not reached that revision yet or is
    /// already compacted there.
    pub fn compact(&mut self, revision: i64) -> Result<()> {
        let view = self.view();
        if (view.compacted().max(0) + 1..=view.revision()).contains(&revision) {
            let physical = false;
            let mut txn = self.store.begin(BatchOptions::default())?;
            txn.apply(&Command::Compaction(CompactionRequest {
                revision,
                physical,
            }))?;
            txn.publish(APPLIED)?;
        }
        drop(view);
        while self.store.compaction_pending() {
            self.dir.expect_room()?;
            let mut txn = self.store.begin(BatchOptions::default())?;
            txn.compact_step(CompactBudget::default())?;
            txn.publish(APPLIED)?;
        }
        Ok(())
    }

    /// Makes the keys durable.
    pub fn checkpoint(&mut self) -> Result<()> {
        self.store.backend().checkpoint()?;
        self.unsaved = 0;
        Ok(())
    }

    /// Records durably that the copy has etcd's final state. Returns the checksums of its parts in
    /// readable form.
    pub fn seal(&mut self, state: FencedState) -> Result<String> {
        let members = state.members.into_iter().map(|member| Member {
            id: member.id,
            name: member.name,
            peer_urls: member.peer_urls,
            is_learner: member.is_learner,
            client_urls: member.client_urls,
        });
        self.seal_with(state.fence, state.index, state.leases, members.collect())
    }

    pub(super) fn seal_with(
        &mut self,
        fence: u32,
        index: u64,
        leases: Leases,
        mut members: Vec<Member>,
    ) -> Result<String> {
        members.sort_by_key(|member| member.id);
        for member in &mut members {
            member.peer_urls.sort();
        }
        let view = self.view();
        let revision = view.revision();
        let keys = (revision, view.compacted(), view.hash(), view.bytes_in_use());
        let sums = format!(
            "keys {:08x}, leases {:08x}, users {:08x}, members {:08x}",
            checksum(&keys),
            checksum(&leases),
            checksum(&self.record.auth),
            checksum(&members)
        );
        self.record.seal = Some(Seal {
            fence,
            index,
            revision,
            digest: checksum(&(fence, &sums)),
            leases,
            members,
        });
        self.save().map(|()| sums)
    }

    /// Returns the id of etcd's write fence and this host's vote for the switch, if the copy is
    /// sealed.
    pub fn vote(&self) -> Option<(u32, Signal)> {
        let seal = self.record.seal.as_ref()?;
        let own = self.record.etcd.member_id;
        let member = seal.members.partition_point(|it| it.id < own) as u8;
        let digest = seal.digest;
        Some((seal.fence, Signal::Vote { member, digest }))
    }

    /// Returns the state of the seal according to etcd's log, if the copy is sealed.
    pub fn seal_state(&self) -> Result<Option<SealState>> {
        let seal = self.record.seal.as_ref();
        seal.map(|seal| self.dir.state_of(seal, &self.record.auth))
            .transpose()
    }

    /// Removes the seal, so that the copy can apply etcd's changes again.
    pub fn unseal(&mut self) -> Result<()> {
        self.record.seal = None;
        self.record.is_taken = false;
        self.save()
    }

    /// Makes the copy's store and its `move.json` durable.
    fn save(&mut self) -> Result<()> {
        self.checkpoint()?;
        self.record.write(&self.dir.copy())?;
        give_to_etcd(&self.dir)
    }
}

/// Returns the settings with which the copy is opened. The copy stores values uncompressed, because
/// it does not know the node's `--value-compression`, and because it never removes unused delta
/// bases.
pub(super) fn config_of(dir: &EtcdDir, engine: &'static str) -> Config {
    offline_config(&dir.copy(), engine, Compression::None)
}

/// Changes the owner of a copy that root has made to the user that runs etcd.
fn give_to_etcd(dir: &EtcdDir) -> Result<()> {
    give_to_owner_of(&dir.database(), &dir.copy())
}

/// Recursively gives `path` the owner of `model`, if this process runs as root.
pub(super) fn give_to_owner_of(model: &Path, path: &Path) -> Result<()> {
    if !rustix::process::geteuid().is_root() {
        return Ok(());
    }
    let given = Owner::of(model).and_then(|owner| owner.take(path));
    given.map_err(io_failed("change the owner of", path))
}

fn checksum(part: &impl serde::Serialize) -> u32 {
    crc32c::crc32c(&serde_json::to_vec(part).unwrap_or_default())
}

/// Empties the directory of the copy, and returns its lock.
pub(super) fn clear(dir: &EtcdDir) -> Result<CopyLock> {
    let lock = dir.lock_copy()?;
    let copy = dir.copy();
    let failed = io_failed("empty", &copy);
    // Remove `move.json` first, because it must never exist without its store.
    remove(&copy.join(record::FILE))?;
    File::open(&copy)
        .and_then(|it| it.sync_all())
        .map_err(&failed)?;
    for entry in fs::read_dir(&copy).map_err(&failed)? {
        let entry = entry.map_err(&failed)?;
        if entry.file_name() != LOCK_FILE {
            remove(&entry.path())?;
        }
    }
    Ok(lock)
}

/// Downloads a snapshot, opens it, and unlinks its file.
fn snapshot<E: From<MigrateError>>(
    dir: &EtcdDir,
    download: impl FnOnce(&Path) -> Result<(), E>,
) -> Result<Database, E> {
    let path = dir.copy().join("snapshot");
    download(&path)?;
    let database = open_snapshot(&path)?;
    remove(&path)?;
    Ok(database)
}

/// Opens a downloaded snapshot. Fails unless it has a valid checksum.
pub(super) fn open_snapshot(path: &Path) -> Result<Database> {
    if !verify(path)? {
        return Err(damaged(path, "the snapshot has no checksum"));
    }
    Database::open(path)
}
