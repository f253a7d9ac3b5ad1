//! Writes a snapshot for `etcdutl snapshot restore` from the data of Varve.

mod changes;
mod sort;
mod source;

use std::fs::{File, OpenOptions};
use std::io::{self, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use indicatif::ProgressBar;
use prost::Message;
use serde::Serialize;
use varve_engine::backend::Applied;
use varve_engine::layered::Loss;
use varve_engine::mvcc::View;
use varve_etcd_api::{AlarmMember, Permission, UserAddOptions};
use varve_raft::{Auth, stored_auth, stored_members, v2_prefix};
use varve_types::KeyRange;

pub use self::source::Source;
use crate::bbolt::BoltWriter;
use crate::error::{MigrateError, io_failed};
use crate::etcd::members::{ConfState, Member};
use crate::etcd::messages::{Lease, Role, User};
use crate::etcd::snapshot::SummedDatabase;
use crate::etcd::{ChangeKey, bucket};
use crate::new_member::put_in_place;
use crate::output::{Target, open_stream};
use crate::paced::Paced;
use crate::progress;

/// Permissions of the snapshot file. It holds all keys, so only its owner may read it.
const FILE_MODE: u32 = 0o600;

/// An export to etcd.
#[derive(Debug)]
pub struct Export {
    /// The source to export from: a Varve data directory, snapshot file or running node.
    pub source: Source,
    /// The path of the etcd snapshot to write.
    pub to: PathBuf,
}

/// The result of an export.
#[derive(Debug, Clone, Copy)]
pub struct Exported {
    /// The revision of the snapshot.
    pub revision: i64,
    /// Number of key versions in the snapshot.
    pub changes: u64,
    /// Size of the snapshot file in bytes.
    pub bytes: u64,
    /// Always 0, because the export of a stopped member has all entries of its log.
    pub left_out: u64,
}

impl Export {
    /// Writes the snapshot. The file is renamed into place once it is complete and synced.
    ///
    /// If the store or the log is damaged, writes its readable keys without their history, and fails with
    /// [`MigrateError::Rescued`].
    pub fn run(&self) -> Result<Exported, MigrateError> {
        Ok(self.run_to_last_entry()?.0)
    }

    /// Runs the export, and also returns the last log entry that it includes.
    pub(crate) fn run_to_last_entry(&self) -> Result<(Exported, Applied), MigrateError> {
        let target = Target::of(&self.to).map_err(io_failed("write", &self.to))?;
        let temporary = std::env::temp_dir();
        let parent = match &target {
            Target::File(path) => path.parent().unwrap_or(Path::new("/")),
            Target::Stream(_) => &temporary,
        };
        // The temporary directory and its contents are removed on drop.
        let scratch = tempfile::Builder::new()
            .prefix(".varve-export-")
            .tempdir_in(parent)
            .map_err(io_failed("create a directory in", parent))?;
        let mut opened = self.source.recover(scratch.path())?;
        let path = scratch.path().join("db");
        let failed = io_failed("write", &path);
        let view = opened.store.view();
        let mut lost = Vec::from_iter(opened.log_damage.as_ref().map(|_| Loss::LastWrites));
        let written = match opened.log_damage.take() {
            Some(damage) => Err(MigrateError::Raft(damage)),
            None => write_file(&view, scratch.path(), &path),
        };
        let mut rescued = None;
        let (mut file, changes) = match written {
            Err(damage) if !lost.is_empty() || damage.is_damaged_store() => {
                let mut copy = source::empty_store(&scratch.path().join("rescued"))?;
                lost.extend(opened.store.rescue(&mut copy, view.applied())?);
                rescued = Some(MigrateError::Rescued {
                    path: self.to.clone(),
                    damage: Box::new(damage),
                    revision: view.revision(),
                    lost,
                });
                write_file(&copy.view(), scratch.path(), &path)?
            }
            written => written?,
        };
        let bytes = file.metadata().map_err(&failed)?.len();
        match &target {
            Target::File(target) => {
                file.sync_all().map_err(&failed)?;
                put_in_place(&path, target)?;
            }
            Target::Stream(target) => {
                open_stream(target)
                    .and_then(|stream| io::copy(&mut file, &mut Paced::new(stream)))
                    .map_err(io_failed("write", &self.to))?;
            }
        }
        let exported = Exported {
            revision: view.revision(),
            changes,
            bytes,
            left_out: opened.left_out,
        };
        rescued.map_or(Ok((exported, view.applied())), Err)
    }
}

/// Writes the snapshot of `view` to `path`. Returns the file, rewound, and the number of changes.
fn write_file(view: &View, directory: &Path, path: &Path) -> Result<(File, u64), MigrateError> {
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(true)
        .mode(FILE_MODE)
        .open(path)
        .map_err(io_failed("write", path))?;
    let keys = view.count(KeyRange::From(b"\0"), 0)? as u64;
    let revisions = view.revision() - view.compacted().max(1);
    let job = ExportJob {
        directory,
        go_on: &|| true,
        bar: progress::of_changes("exporting", keys + revisions.unsigned_abs()),
    };
    let (database, changes) = job.write(view, file)?;
    let append_checksum = || {
        let (checksum, mut file) = database.finish(|_| ())?;
        file.write_all(checksum.as_ref())?;
        file.rewind()?;
        Ok(file)
    };
    Ok((append_checksum().map_err(job.failed())?, changes))
}

/// Returns a snapshot of `view` in etcd's format. Its database is written to a file in `directory`,
/// which has no name, so a crash leaves nothing behind.
///
/// Calls `go_on` for each key, and fails once that returns false.
pub fn export_view(
    view: &View,
    directory: &Path,
    go_on: &dyn Fn() -> bool,
) -> Result<SummedDatabase, MigrateError> {
    let bar = ProgressBar::hidden();
    let job = ExportJob {
        directory,
        go_on,
        bar,
    };
    let file = tempfile::tempfile_in(directory).map_err(job.failed())?;
    Ok(job.write(view, file)?.0)
}

/// An export under way.
struct ExportJob<'j> {
    /// The directory for temporary files.
    directory: &'j Path,
    go_on: &'j dyn Fn() -> bool,
    /// The progress bar, which counts exported key versions.
    bar: ProgressBar,
}

impl ExportJob<'_> {
    /// Writes the database into an empty file. Returns it, and the number of changes.
    fn write(&self, view: &View, file: File) -> Result<(SummedDatabase, u64), MigrateError> {
        let failed = self.failed();
        let mut writer = BoltWriter::new(file).map_err(&failed)?;
        let changes = changes::write(view, &mut writer, self)?;
        for (name, entries) in small_buckets(view)? {
            write_bucket(&mut writer, name, entries).map_err(&failed)?;
        }
        let (file, length) = writer.finish().map_err(&failed)?;
        self.bar.finish_and_clear();
        Ok((SummedDatabase::new(file, length).map_err(&failed)?, changes))
    }

    /// Fails if the caller has cancelled the export.
    fn check(&self) -> io::Result<()> {
        if (self.go_on)() {
            Ok(())
        } else {
            Err(io::Error::other("the export was canceled"))
        }
    }

    fn failed(&self) -> impl Fn(io::Error) -> MigrateError + use<> {
        io_failed("write a snapshot in", self.directory)
    }
}

type Entries = Vec<(Vec<u8>, Vec<u8>)>;

fn write_bucket(writer: &mut BoltWriter, name: &[u8], mut entries: Entries) -> io::Result<()> {
    entries.sort_unstable();
    let mut bucket = writer.bucket(name);
    for (key, value) in &entries {
        bucket.put(key, value)?;
    }
    bucket.finish()
}

/// Returns the entries of all etcd buckets except `key`. The members do not matter, because a
/// restore replaces them.
fn small_buckets(view: &View) -> Result<Vec<(&'static [u8], Entries)>, MigrateError> {
    let auth = stored_auth(view)?;
    let mut members = Entries::new();
    let mut alarms = Entries::new();
    let mut voters = ConfState::default();
    if let Some(membership) = stored_members(view)? {
        for member in membership.members() {
            if member.is_learner {
                voters.learners.push(member.id);
            } else {
                voters.voters.push(member.id);
            }
            let member = Member {
                id: member.id,
                peer_urls: member.peer_urls.clone(),
                is_learner: member.is_learner,
                name: member.name.clone(),
                client_urls: member.client_urls.clone(),
            };
            members.push((format!("{:x}", member.id).into_bytes(), json(&member)?));
        }
        for alarm in membership.alarms() {
            alarms.push((AlarmMember::from(*alarm).encode_to_vec(), Vec::new()));
        }
    }
    let leases = view.leases()?.into_iter().map(|lease| {
        // An expired or revoked lease may still have keys. It gets a TTL of 1 s, so that its keys
        // expire soon after the restore.
        let id = lease.id;
        let ttl = lease.ttl.unwrap_or(0).max(1);
        let remaining_ttl = 0;
        let value = Lease {
            id,
            ttl,
            remaining_ttl,
        };
        (id.to_be_bytes().to_vec(), value.encode_to_vec())
    });
    Ok(vec![
        (bucket::META, meta(view, &auth, json(&voters)?)?),
        (bucket::LEASE, leases.collect()),
        (bucket::ALARM, alarms),
        (bucket::AUTH, auth_flags(&auth)),
        (bucket::USERS, users(&auth)),
        (bucket::ROLES, roles(&auth)),
        (bucket::MEMBERS, members),
        (bucket::REMOVED_MEMBERS, Entries::new()),
        (bucket::CLUSTER, Entries::new()),
    ])
}

fn json(value: &impl Serialize) -> Result<Vec<u8>, MigrateError> {
    serde_json::to_vec(value).map_err(|error| MigrateError::Refused(format!("a member: {error}")))
}

/// Returns the entries of the bucket `meta`. etcd 3.6 mistakes a database without a term for one of
/// etcd 3.4, which it refuses to upgrade. Up to 3.6.4, etcd also needs the voters, but only checks
/// that they exist. etcd's restore overwrites the applied index and term. The real index is written
/// because it lets [`Import::restore`](crate::Import::restore) distinguish backups with equal keys.
fn meta(view: &View, auth: &Auth, voters: Vec<u8>) -> Result<Entries, MigrateError> {
    let compacted = view.compacted();
    let number = |name: &[u8], value: u64| (name.to_vec(), value.to_be_bytes().to_vec());
    let mut meta = vec![
        number(bucket::APPLIED_INDEX, view.applied().index.max(1)),
        number(bucket::APPLIED_TERM, 1),
        (bucket::CONF_STATE.to_vec(), voters),
    ];
    if compacted > 0 {
        let revision = ChangeKey {
            main: compacted,
            sub: 0,
            is_deletion: false,
        };
        for name in [bucket::SCHEDULED_COMPACTION, bucket::FINISHED_COMPACTION] {
            meta.push((name.to_vec(), revision.encode()));
        }
    }
    if let Some(prefix) = v2_prefix::stored(view)? {
        meta.push((bucket::V2_PREFIX.to_vec(), [&prefix[..], b"/"].concat()));
    }
    if auth.is_enabled() {
        let has_guests = u8::from(auth.allows_guests());
        meta.push((bucket::V2_GUESTS.to_vec(), vec![has_guests]));
    }
    Ok(meta)
}

fn auth_flags(auth: &Auth) -> Entries {
    let revision = auth.revision().to_be_bytes().to_vec();
    vec![
        (
            bucket::IS_AUTH_ENABLED.to_vec(),
            vec![u8::from(auth.is_enabled())],
        ),
        (bucket::AUTH_REVISION.to_vec(), revision),
    ]
}

fn users(auth: &Auth) -> Entries {
    let users = auth
        .users()
        .filter_map(|name| Some((name, auth.user(name)?)));
    let users = users.map(|(name, user)| {
        let value = User {
            name: name.into(),
            password: user.password.clone().into_bytes(),
            roles: user.roles.iter().cloned().collect(),
            options: Some(UserAddOptions {
                no_password: user.password.is_empty(),
            }),
        };
        (name.into(), value.encode_to_vec())
    });
    users.collect()
}

fn roles(auth: &Auth) -> Entries {
    let roles = auth
        .roles()
        .filter_map(|name| Some((name, auth.role(name)?)));
    let roles = roles.map(|(name, role)| {
        let permissions = role.iter().cloned().map(Permission::from);
        let value = Role {
            name: name.into(),
            permissions: permissions.collect(),
        };
        (name.into(), value.encode_to_vec())
    });
    roles.collect()
}
