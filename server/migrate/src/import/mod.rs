//! Creates a data directory of Varve from the data of etcd.

pub(crate) mod auth;
pub(crate) mod leases;
pub(crate) mod nodes;
pub(crate) mod store;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use varve_engine::engines::memory::Memory;
use varve_engine::layered::LayeredStore;
use varve_engine::mvcc::{BatchOptions, CompactBudget, SnapshotSource};
use varve_raft::{Loaded, Restored};
use varve_types::KeyRange;

use self::auth::EtcdAuth;
use self::store::{APPLIED, Loader};
use crate::bbolt::Database;
use crate::error::{MigrateError, io_failed, refuse};
use crate::etcd::bucket;
use crate::etcd::members::Member;
use crate::etcd::nodes::NodeStore;
use crate::etcd::snapshot::verify;
use crate::etcd::wal::Tail;
use crate::mistaken;
use crate::new_member::NewMember;

/// The subdirectory of etcd's data directory that holds its database and snapshots.
pub(crate) const SNAP_DIR: &str = "member/snap";
/// The default of `--quota-backend-bytes`, here and in etcd.
const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;

/// An import from etcd.
#[derive(Debug)]
pub struct Import {
    /// The data directory of a stopped etcd, or a snapshot.
    pub from: PathBuf,
    /// The directory of etcd's log, if it is not in the data directory.
    pub wal_dir: Option<PathBuf>,
    /// The member to create.
    pub member: NewMember,
}

/// The result of an import.
#[derive(Debug)]
pub struct Imported {
    /// A summary of the member that the import created.
    pub restored: Restored,
    /// The members of the old cluster: id, name and peer URLs.
    pub members: Vec<String>,
    /// Number of live keys imported.
    pub keys: u64,
    /// Number of leases imported.
    pub leases: usize,
    /// Number of users imported.
    pub users: usize,
    /// Notices about the import for the operator, such as data that was left out.
    pub notes: Vec<String>,
}

/// Whether an import follows the rules of `varve import` or of `snapshot restore`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Import,
    Restore,
}

impl Import {
    /// Creates the data directory, completely or not at all.
    pub fn run(&self) -> Result<Imported, MigrateError> {
        self.run_with_log_in(None)
    }

    /// Like [`Import::run`], for a node with this `--wal-dir`.
    pub(crate) fn run_with_log_in(
        &self,
        new_wal_dir: Option<&Path>,
    ) -> Result<Imported, MigrateError> {
        let mut notes = Vec::new();
        let (database, wal_dir) = self.open(&mut notes)?;
        self.create(database, wal_dir, new_wal_dir, notes, Purpose::Import)
    }

    /// Like [`Import::run`], by the rules of `snapshot restore`: the source is a file
    /// with a checksum, unless `skip_hash_check` is set. etcd's log and alarms are left out.
    pub fn restore(
        &self,
        new_wal_dir: Option<&Path>,
        skip_hash_check: bool,
    ) -> Result<Imported, MigrateError> {
        let database = Database::open(&self.from)?;
        if !skip_hash_check && !verify(&self.from)? {
            refuse!(
                "{}: snapshot missing hash but --skip-hash-check=false: set this flag if the file \
                 was copied from a data directory of etcd",
                self.from.display()
            );
        }
        self.create(database, None, new_wal_dir, Vec::new(), Purpose::Restore)
    }

    /// Returns the voters of the old cluster.
    pub(crate) fn voters(&self) -> Result<Vec<Member>, MigrateError> {
        let path = if self.from.is_dir() {
            self.snap_dir().join("db")
        } else {
            self.from.clone()
        };
        let mut members = members(&Database::open(&path)?)?;
        members.retain(|member| !member.is_learner);
        Ok(members)
    }

    /// Creates the member from etcd's database and its log in `wal_dir`.
    fn create(
        &self,
        database: Database,
        wal_dir: Option<PathBuf>,
        new_wal_dir: Option<&Path>,
        mut notes: Vec<String>,
        purpose: Purpose,
    ) -> Result<Imported, MigrateError> {
        let members = members(&database)?;
        let mut tail = None;
        let mut nodes = None;
        if let Some(wal_dir) = &wal_dir {
            tail = Some(Tail::open(wal_dir, applied_index(&database)?)?);
            let read = nodes::read(&self.snap_dir(), wal_dir);
            let note = |error| format!("keys of etcd's v2 API, if any, are left out: {error}");
            nodes = read.map_err(|error| notes.push(note(error))).ok();
        }
        let initial_cluster = &self.member.initial_cluster;
        let is_single = varve_client::url_list::split(initial_cluster).len() == 1;
        let auth = EtcdAuth::read(&database)?;
        let checked = auth.enabled_at();
        let mut auth = auth.convert(is_single, &mut notes)?;
        if let Some(nodes) = &nodes {
            nodes::check_guard(nodes, &auth)?;
        }
        let users = auth.users().count();
        let mut keys = 0;
        let mut leases = 0;
        let restored = self.member.create_with_log_in(new_wal_dir, |config| {
            varve_raft::restore_with(config, |backend| {
                let log = tail.as_ref().map(|tail| (tail, checked));
                let mut loader = load(backend, &database, log, nodes.as_ref())?;
                loader.v2_settings(&mut auth, tail.is_some())?;
                let alarms = match purpose {
                    Purpose::Import => loader.lasting_alarms(),
                    Purpose::Restore => Vec::new(),
                };
                notes.append(&mut loader.notes);
                let view = loader.store.view();
                keys = view.count(KeyRange::From(b"\0"), 0)? as u64;
                leases = view.leases()?.len();
                notes.extend(quota_note(view.live_bytes(), database.bytes()));
                let mut snapshot = SnapshotSource::new(view).info();
                if purpose == Purpose::Restore {
                    // The new cluster's id is derived from the applied index, and its log continues
                    // at that index. So restoring a backup of an already restored cluster gives a
                    // new id, even if no key has changed.
                    snapshot.applied.index = applied_index(&database)?;
                }
                Ok::<_, MigrateError>(Loaded {
                    snapshot,
                    auth: Some(auth),
                    alarms,
                })
            })
        })?;
        Ok(Imported {
            restored,
            members: members.iter().map(describe).collect(),
            keys,
            leases,
            users,
            notes,
        })
    }

    /// Returns the directory of the database. The snapshots of the v2 API are there, too.
    fn snap_dir(&self) -> PathBuf {
        match self.from.parent() {
            _ if self.from.is_dir() => self.from.join(SNAP_DIR),
            // The parent of a bare file name is empty.
            Some(parent) => Path::new(".").join(parent),
            None => PathBuf::from("."),
        }
    }

    /// Opens the database and finds the log beside it.
    fn open(&self, notes: &mut Vec<String>) -> Result<(Database, Option<PathBuf>), MigrateError> {
        let from = &self.from;
        let metadata = std::fs::metadata(from).map_err(io_failed("open", from))?;
        if !metadata.is_dir() {
            let explain = |error| match mistaken::describe(from) {
                Some(kind) if !mistaken::is_of_etcd(from) => {
                    MigrateError::Refused(format!("{}: {kind}", from.display()))
                }
                _ => error,
            };
            let database = Database::open(from).map_err(explain)?;
            if !verify(from)? && self.wal_dir.is_none() {
                notes.push(format!(
                    "{} has no checksum, so it is a copied database and no snapshot. If its etcd had \
                     not been stopped with SIGTERM, the newest changes are missing: import the data \
                     directory instead",
                    from.display()
                ));
            }
            return Ok((database, self.wal_dir.clone()));
        }
        let member = from.join("member");
        if member.is_file() || member.join(varve_raft::MEMBER_FILE).is_file() {
            refuse!("{} is a data directory of varve already", from.display());
        }
        let database = Database::open(&from.join(SNAP_DIR).join("db"))?;
        let wal_dir = self.wal_dir.clone().unwrap_or_else(|| member.join("wal"));
        if !wal_dir.is_dir() {
            refuse!(
                "{} does not exist: if this etcd had a --wal-dir, give it here, too",
                wal_dir.display()
            );
        }
        Ok((database, Some(wal_dir)))
    }
}

/// Returns a note for the operator with the quota that `live` bytes need. Returns `None` if the
/// default quota suffices and `live` is at most `in_etcd`, the size of etcd's database. `live` can
/// be larger, because keys with leases use more quota than in etcd, and etcd does not count v2
/// keys.
pub(crate) fn quota_note(live: u64, in_etcd: u64) -> Option<String> {
    // After the quota is exceeded, writes resume only when a tenth of it is free.
    let needed = live + live.div_ceil(9);
    (live > in_etcd || needed > DEFAULT_QUOTA_BYTES).then(|| {
        format!(
            "the keys count as {live} bytes for the quota, and etcd's database has {in_etcd}: \
             --quota-backend-bytes must be at least {needed} (the default is {DEFAULT_QUOTA_BYTES})"
        )
    })
}

/// Loads etcd's database, its log, and the keys of its v2 API. The log is passed together with the
/// number of voters, and with the revision of users and roles if authentication is enabled.
fn load<'d>(
    backend: &LayeredStore,
    database: &'d Database,
    log: Option<(&Tail, Option<u64>)>,
    nodes: Option<&NodeStore>,
) -> Result<Loader<'d>, MigrateError> {
    let mut loader = Loader::new(backend, database)?;
    loader.keys()?;
    leases::grant(
        &mut loader.store,
        &leases::read(database)?,
        &mut loader.notes,
    )?;
    if let Some((tail, checked)) = log {
        loader.log(tail, checked)?;
    }
    if let Some(nodes) = nodes {
        loader.nodes(nodes)?;
    }
    Ok(loader)
}

/// Imports etcd's files into an in-memory store, and checks that store. Fuzz targets call this.
/// `files` is a folder with etcd's log and its snapshots of the v2 API.
///
/// # Panics
/// If the import succeeds, but its store is inconsistent.
pub fn import_into_memory(database: &Path, files: Option<&Path>) -> Result<(), MigrateError> {
    let database = Database::open(database)?;
    members(&database)?;
    let auth = EtcdAuth::read(&database)?;
    auth.convert(true, &mut Vec::new())?;
    let checked = auth.enabled_at();
    let applied = applied_index(&database)?;
    let tail = files.map(|it| Tail::open(it, applied)).transpose()?;
    let nodes = files.map(|it| nodes::read(it, it)).transpose()?;
    let log = tail.as_ref().map(|tail| (tail, checked));
    let backend = LayeredStore::from(Arc::new(Memory::new()));
    let mut store = load(&backend, &database, log, nodes.as_ref())?.store;
    loop {
        let report = store.check();
        assert!(report.is_ok(), "{report:?}");
        if !store.compaction_pending() {
            return Ok(());
        }
        let mut txn = store.begin(BatchOptions::default())?;
        txn.compact_step(CompactBudget::default())?;
        txn.publish(APPLIED)?;
    }
}

fn members(database: &Database) -> Result<Vec<Member>, MigrateError> {
    let entries = database.entries(bucket::MEMBERS)?;
    let members = entries.iter().map(|(_, json)| serde_json::from_slice(json));
    let members = members.collect::<Result<_, _>>();
    members.map_err(|error| database.damaged(format!("a member: {error}")))
}

fn describe(member: &Member) -> String {
    let learner = if member.is_learner { " (learner)" } else { "" };
    let urls = member.peer_urls.join(",");
    format!("{:x} {}={urls}{learner}", member.id, member.name)
}

/// Returns the last log entry whose effect the database has.
fn applied_index(database: &Database) -> Result<u64, MigrateError> {
    let index = database.value(bucket::META, bucket::APPLIED_INDEX)?;
    let index = index.map(|value| value.try_into().map(u64::from_be_bytes));
    let index = index.unwrap_or(Ok(0)).ok();
    // Reject an index so high that further log entries could overflow it.
    let index = index.filter(|index| *index < 1 << 62);
    index.ok_or_else(|| database.damaged("invalid consistent index"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_import_reports_the_needed_quota_if_the_existing_quota_may_be_too_small() {
        assert_eq!(quota_note(900, 900), None);
        let note = quota_note(900, 899).unwrap();
        assert!(note.contains("must be at least 1000 "), "{note}");
        let note = quota_note(9 << 30, 20 << 30).unwrap();
        assert!(note.contains("must be at least 10737418240 "), "{note}");
    }

    /// Random damage gives an error or other data, but never a panic or an endless loop.
    #[test]
    fn importing_corrupt_etcd_files_never_panics() {
        let data = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data");
        let dir = tempfile::tempdir().unwrap();
        let database = dir.path().join("db");
        let log = dir.path().join("0.wal");
        let mut random = 0x9e37_79b9_7f4a_7c15_u64;
        let mut next = |limit: usize| {
            random ^= random << 13;
            random ^= random >> 7;
            random ^= random << 17;
            (random % limit as u64) as usize
        };
        for (name, other, is_log) in [
            ("etcd-3.5.1.snapshot", None, false),
            (
                "etcd-3.4.23.crashed.db",
                Some("etcd-3.4.23.crashed.wal"),
                false,
            ),
            (
                "etcd-3.4.23.crashed.wal",
                Some("etcd-3.4.23.crashed.db"),
                true,
            ),
        ] {
            let (damaged, whole) = if is_log {
                (&log, &database)
            } else {
                (&database, &log)
            };
            let bytes = std::fs::read(data.join(name)).unwrap();
            let content = other.map(|other| std::fs::read(data.join(other)).unwrap());
            std::fs::write(whole, content.unwrap_or_default()).unwrap();
            std::fs::write(damaged, &bytes).unwrap();
            import_into_memory(&database, Some(dir.path())).unwrap();
            let mut refused = 0;
            for _ in 0..400 {
                let mut bytes = bytes.clone();
                for _ in 0..=next(4) {
                    // Headers and elements are at the start of a page.
                    let page = next(bytes.len() / 4096) * 4096;
                    let most = [64, 4096][next(2)];
                    let place = page + next(most);
                    bytes[place] = next(256) as u8;
                }
                std::fs::write(damaged, &bytes).unwrap();
                refused += usize::from(import_into_memory(&database, Some(dir.path())).is_err());
            }
            assert!(refused > 40, "{name}: only {refused} of 400 were noticed");
        }
    }
}
