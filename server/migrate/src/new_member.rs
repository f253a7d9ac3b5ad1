//! Creates the data directory of a new member, completely or not at all.

use std::ffi::OsString;
use std::fs::{DirBuilder, File};
use std::io;
use std::ops::ControlFlow;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use varve_client::url_list::plain;
use varve_engine::backend::{Compression, Options};
use varve_engine::disk::psync::PsyncDisk;
use varve_engine::disk::psync::create_dirs;
use varve_engine::engines::memory;
use varve_engine::engines::registry;
use varve_engine::wal::inspect::{self, Item};
use varve_engine::wal::{MAX_KIND, is_segment_name, is_spare_name};
use varve_raft::layout::{FIXTURES, MEMBER_DIR, RESTORING, is_file_of_log};
use varve_raft::{Config, InitialCluster, InitialClusterError, Restored, parse_urls};

use crate::etcd::wal::first_index;
use crate::gift::Gift;

const DIR_MODE: u32 = 0o700;
/// Number of records in the log of a restored member that has never run: a marker and a hard state.
const RESTORED_RECORDS: u32 = 2;
/// The folders in a node's directories.
const NODE_FOLDERS: [&str; 2] = [MEMBER_DIR, FIXTURES];

/// The member to create.
#[derive(Debug, Clone)]
pub struct NewMember {
    /// The data directory. It must be missing or empty.
    pub data_dir: PathBuf,
    /// The name of the new member's storage engine.
    pub engine: &'static str,
    /// The name of the new member (`--name`).
    pub name: String,
    /// The members of the new cluster, as comma-separated `NAME=PEER_URL` pairs (`--initial-cluster`).
    pub initial_cluster: String,
    /// The token that distinguishes the new cluster from others (`--initial-cluster-token`).
    pub initial_cluster_token: String,
    /// The comma-separated URLs at which other members reach the new one (`--initial-advertise-peer-urls`).
    pub advertise_peer_urls: String,
    /// How much to increase the revision. All earlier revisions are then compacted. 0
    /// keeps the revision.
    pub bump_revision: i64,
}

/// Why the member was not created. Errors that etcd has too use etcd's text.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NewMemberError {
    /// The data directory is not empty.
    #[error("data-dir {:?} not empty or could not be read", .0.display().to_string())]
    DataDirInUse(PathBuf),
    /// The directory for the log already contains a log.
    #[error(
        "{} has the log of a former member already: remove the files there if they are left over, \
         or choose another directory",
        .0.display()
    )]
    LogDirInUse(PathBuf),
    /// A temporary directory of an earlier restore exists.
    #[error("{} exists: another restore is running or was interrupted; remove it first", .0.display())]
    Unfinished(PathBuf),
    /// The engine stores nothing on disk.
    #[error("engine {0} stores nothing on disk, so nothing can be restored into it")]
    Engine(&'static str),
    /// A file or directory cannot be used.
    #[error("{action} {}: {source}", path.display())]
    Io {
        /// The operation that failed.
        action: &'static str,
        /// The file or directory on which the operation failed.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The flags do not describe a valid cluster.
    #[error(transparent)]
    InitialCluster(#[from] InitialClusterError),
}

impl NewMember {
    /// Creates the directory. `fill` gets the configuration of a member in a temporary directory,
    /// which is renamed into place once everything in it is synced.
    pub fn create<E: From<NewMemberError>>(
        &self,
        fill: impl FnOnce(&Config) -> Result<Restored, E>,
    ) -> Result<Restored, E> {
        self.create_with_log_in(None, fill)
    }

    /// Like [`NewMember::create`], for a node with this `--wal-dir`. The directory may exist, but must
    /// not have a log. An empty path means none, as in the flags of the node.
    pub fn create_with_log_in<E: From<NewMemberError>>(
        &self,
        wal_dir: Option<&Path>,
        fill: impl FnOnce(&Config) -> Result<Restored, E>,
    ) -> Result<Restored, E> {
        let target = self.target()?;
        let wal_dir = wal_dir.filter(|dir| !dir.as_os_str().is_empty());
        let wal_dir = wal_dir.map(free_wal_dir).transpose()?;
        let is_new = !target.exists();
        let gift = Gift::if_due(&target, wal_dir.as_deref());
        gift.as_ref().map(Gift::open_way).transpose()?;
        let unfinished = begin(&target)?;
        let member = target.join(MEMBER_DIR);
        // A log directory inside the member's directory is renamed together with it.
        let log = wal_dir.map(|dir| match dir.strip_prefix(&member) {
            Ok(below) => unfinished.join(below),
            Err(_) => dir,
        });
        let create = || -> Result<Restored, E> {
            let mut config = self.config(&unfinished)?;
            config.wal_dir.clone_from(&log);
            let restored = fill(&config)?;
            put_in_place(&unfinished, &member)?;
            gift.as_ref().map(Gift::give).transpose()?;
            Ok(restored)
        };
        let mut outcome = create();
        // Clean up only if the rename has not happened. If only the sync after it has failed, the
        // member is in place and needs its log.
        if outcome.is_err() && unfinished.exists() {
            // Cleanup errors are ignored, because they would hide the original error.
            let _ = std::fs::remove_dir_all(&unfinished);
            if let Some(dir) = &log {
                if !remove_unless_used(dir) {
                    outcome = Err(NewMemberError::LogDirInUse(dir.clone()).into());
                }
                for made in dir
                    .ancestors()
                    .take_while(|it| it.starts_with(&target) && *it != target)
                {
                    let _ = std::fs::remove_dir(made);
                }
            }
            if is_new {
                let _ = std::fs::remove_dir(&target);
            }
        }
        outcome
    }

    /// Returns the absolute path of the directory, which must be missing or empty.
    fn target(&self) -> Result<PathBuf, NewMemberError> {
        if self.engine == memory::NAME {
            return Err(NewMemberError::Engine(self.engine));
        }
        let target =
            std::path::absolute(&self.data_dir).map_err(io_failed("find", &self.data_dir))?;
        if target.exists() && !is_unused(&target) {
            return Err(NewMemberError::DataDirInUse(self.data_dir.clone()));
        }
        // Errors in the flags are reported before anything is created.
        self.config(&target)?;
        Ok(target)
    }

    fn config(&self, directory: &Path) -> Result<Config, NewMemberError> {
        Ok(Config {
            name: self.name.clone(),
            advertise_peer_urls: parse_urls(&plain(&self.advertise_peer_urls))?,
            initial_cluster: InitialCluster::parse(&plain(&self.initial_cluster))?,
            initial_cluster_token: self.initial_cluster_token.clone(),
            restore_bump: self.bump_revision,
            ..offline_config(directory, self.engine, Compression::Dense)
        })
    }
}

/// Returns the settings with which a tool opens the files of a member in `directory`.
pub(crate) fn offline_config(
    directory: &Path,
    engine: &'static str,
    compression: Compression,
) -> Config {
    let open_store = move |path: &Path| {
        let options = Options {
            compression,
            ..Options::default()
        };
        registry::open_store(engine, &PsyncDisk::new(), path, &options)
    };
    Config::new(directory, Arc::new(PsyncDisk::new()), Arc::new(open_store))
}

/// Returns the entries that a node has made in its data directory or its log's directory.
pub(crate) fn files_of_node(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let is_nodes = |path: &PathBuf| {
        let is_folder = path.is_dir() && NODE_FOLDERS.iter().any(|name| path.ends_with(name));
        is_folder || is_file_of_log(path)
    };
    let paths = std::fs::read_dir(dir)?.map(|entry| Ok(entry?.path()));
    paths
        .filter(|path| path.as_ref().map_or(true, is_nodes))
        .collect()
}

/// Creates the temporary directory. It is inside `target`, which may be a mount point.
fn begin(target: &Path) -> Result<PathBuf, NewMemberError> {
    create_dirs(target).map_err(io_failed("create", target))?;
    let unfinished = target.join(RESTORING);
    match DirBuilder::new().mode(DIR_MODE).create(&unfinished) {
        Ok(()) => Ok(unfinished),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            Err(NewMemberError::Unfinished(unfinished))
        }
        Err(error) => Err(io_failed("create", &unfinished)(error)),
    }
}

/// Durably renames a complete file or directory into place.
pub(crate) fn put_in_place(unfinished: &Path, target: &Path) -> Result<(), NewMemberError> {
    std::fs::rename(unfinished, target).map_err(io_failed("rename to", target))?;
    let parent = target.parent().unwrap_or(Path::new("/"));
    File::open(parent)
        .and_then(|parent| parent.sync_all())
        .map_err(io_failed("sync", parent))
}

/// Returns the absolute path of a log directory. Fails if it already contains a log.
fn free_wal_dir(path: &Path) -> Result<PathBuf, NewMemberError> {
    match log_files(path) {
        Ok(files) if files.is_empty() => std::path::absolute(path).map_err(io_failed("find", path)),
        Ok(_) => Err(NewMemberError::LogDirInUse(path.to_owned())),
        Err(error) => Err(io_failed("read", path)(error)),
    }
}

/// Removes the log that a failed restore has written. Keeps the log and returns false if it has
/// more records than a restore writes, because a node has then started to use the directory.
fn remove_unless_used(dir: &Path) -> bool {
    let mut records = 0;
    let walked = inspect::walk(&PsyncDisk::new(), dir, &mut |item| {
        if matches!(item, Item::Record { header, .. } if header.kind <= MAX_KIND) {
            records += 1;
        }
        ControlFlow::Continue(())
    });
    if records > RESTORED_RECORDS {
        return false;
    }
    if walked.is_ok() {
        for file in log_files(dir).unwrap_or_default() {
            let _ = std::fs::remove_file(file);
        }
    }
    true
}

/// Returns the segments of a log of Varve or etcd in a directory, which may be missing.
pub(crate) fn log_files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match std::fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let paths = entries.map(|entry| Ok(entry?.path()));
    let is_log = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let is_of_etcd = name.ends_with(".wal") && first_index(path).is_some();
        is_segment_name(&name) || is_spare_name(&name) || is_of_etcd
    };
    paths
        .filter(|path| path.as_ref().map_or(true, is_log))
        .collect()
}

/// Returns whether a directory holds nothing that a restore could replace.
fn is_unused(path: &Path) -> bool {
    let is_harmless = |name: OsString| {
        [RESTORING, "lost+found", FIXTURES]
            .iter()
            .any(|it| name == *it)
    };
    let entries = std::fs::read_dir(path);
    entries.is_ok_and(|mut all| all.all(|entry| entry.is_ok_and(|it| is_harmless(it.file_name()))))
}

pub(crate) fn io_failed(
    action: &'static str,
    path: &Path,
) -> impl Fn(io::Error) -> NewMemberError + use<> {
    let path = path.to_owned();
    move |source| NewMemberError::Io {
        action,
        path: path.clone(),
        source,
    }
}

#[cfg(test)]
mod tests {
    use varve_engine::wal::{Group, Identity, Wal, WalConfig};

    use super::*;

    /// Runs a restore that writes a log of `records` records and then fails. Returns whether the
    /// log is still there.
    fn is_log_kept(records: u32) -> bool {
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("log");
        let member = NewMember {
            data_dir: folder.path().join("data"),
            engine: registry::default_name(),
            name: "a".to_owned(),
            initial_cluster: "a=http://localhost:2380".to_owned(),
            initial_cluster_token: "token".to_owned(),
            advertise_peer_urls: "http://localhost:2380".to_owned(),
            bump_revision: 0,
        };
        let outcome = member.create_with_log_in(Some(&log), |config| {
            let identity = Identity {
                cluster_id: 1,
                member_id: 1,
            };
            let disk = config.disk.clone();
            let opened = Wal::open(
                disk,
                &log,
                WalConfig::default(),
                identity,
                &mut |_, _, _| (),
            );
            let mut group = Group::new();
            for _ in 0..records {
                group.push(1, &[b"record"]).unwrap();
            }
            opened.unwrap().0.commit(&mut group).unwrap();
            Err(NewMemberError::LogDirInUse(log.clone()))
        });
        assert!(outcome.is_err() && !member.data_dir.exists());
        !log_files(&log).unwrap().is_empty()
    }

    #[test]
    fn a_failed_restore_removes_the_log_that_it_wrote_but_keeps_a_log_that_a_node_has_used() {
        assert!(!is_log_kept(RESTORED_RECORDS));
        assert!(is_log_kept(RESTORED_RECORDS + 1));
    }
}
