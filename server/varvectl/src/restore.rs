//! Creates a data directory from snapshot files, completely or not at all.

use std::fmt::Display;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use varve_client::{ClientError, Snapshot};
use varve_engine::mvcc::{
    SnapshotCheck, SnapshotFileError, SnapshotFileReader, SnapshotFileWriter, SnapshotInfo,
};
use varve_migrate::mistaken;
use varve_migrate::new_member::NewMember;
use varve_migrate::paced::Paced;
use varve_protocol::SnapshotBase;
use varve_raft::{Loaded, RaftError, Restored, load_increment_until, load_snapshot, restore_with};

use crate::failure::{CtlError, CtlResult, failed};

/// Permissions of a snapshot file. It holds all keys, so only its owner may read it.
pub(crate) const FILE_MODE: u32 = 0o600;

/// Default amount that a restore adds to the revision (`--bump-revision`): more than a cluster writes between
/// a backup and its restore.
pub(crate) const DEFAULT_BUMP: i64 = 1_000_000_000;

/// The snapshot, and the member to create.
#[derive(Debug, Clone)]
pub(crate) struct RestoreOptions {
    /// The path of the full snapshot to restore.
    pub(crate) file: PathBuf,
    /// The incremental snapshots that continue the full one, oldest first.
    pub(crate) increments: Vec<PathBuf>,
    /// The revision at which loading the last incremental snapshot stops.
    pub(crate) until: Option<i64>,
    /// The directory for the log, if it is not below the data directory.
    pub(crate) wal_dir: Option<PathBuf>,
    /// The member to create.
    pub(crate) member: NewMember,
}

/// Returns a function that adds `path` to the error of a snapshot file.
pub(crate) fn of_file<E: Display>(path: &Path) -> impl Fn(E) -> CtlError {
    |error| failed(format!("snapshot {}: {error}", path.display()))
}

/// Opens the snapshot file at `path`. If it is another kind of file, the error gives advice.
pub(crate) fn open_snapshot(path: &Path) -> CtlResult<SnapshotFileReader<io::BufReader<File>>> {
    let unopened = |error| failed(format!("open {}: {error}", path.display()));
    // Reject anything but a regular file first, because opening a pipe could block forever.
    if !path.is_file()
        && let Some(what) = mistaken::describe(path)
    {
        return Err(of_file(path)(what));
    }
    let bytes = path.metadata().map_err(unopened)?.len();
    let file = File::open(path).map_err(unopened)?;
    SnapshotFileReader::new(io::BufReader::new(file), bytes)
        .map_err(|error| mistaken::describe(path).unwrap_or_else(|| error.to_string()))
        .map_err(of_file(path))
}

/// Writes the chunk `first` and the rest of a node's snapshot to a file.
pub(crate) async fn download<E: From<ClientError> + From<CtlError>>(
    snapshot: &mut Snapshot,
    first: &[u8],
    file: &File,
    unwritten: impl Fn(SnapshotFileError) -> CtlError,
) -> Result<(), E> {
    let file = file.try_clone().map_err(failed)?;
    let mut writer = SnapshotFileWriter::compressed(Paced::new(file)).map_err(&unwritten)?;
    writer.push(first).map_err(&unwritten)?;
    while let Some(chunk) = snapshot.next().await? {
        let pushed = beside_the_sockets(move || writer.push(&chunk).map(|()| writer));
        writer = pushed.await.map_err(&unwritten)?;
    }
    Ok(writer.finish().map(drop).map_err(unwritten)?)
}

/// Runs work that may block on the disk on another thread, so that connections are not stalled.
pub(crate) async fn beside_the_sockets<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}

/// Reads and verifies all of the snapshot file at `path`.
pub(crate) fn verify(path: &Path) -> CtlResult<SnapshotCheck> {
    open_snapshot(path)?.verify().map_err(of_file(path))
}

/// Reads the metadata of the snapshot file at `path`, without reading the whole file.
pub(crate) fn outline(path: &Path) -> CtlResult<SnapshotCheck> {
    open_snapshot(path)?.outline().map_err(of_file(path))
}

/// Returns the identity of a snapshot, to request the changes since that snapshot.
pub(crate) fn base_of(info: &SnapshotInfo) -> SnapshotBase {
    SnapshotBase {
        index: info.applied.index,
        revision: info.revision,
        hash: info.hash,
    }
}

/// Returns the store state after the snapshot file at `path`. Fails unless the file continues the
/// state `older`.
pub(crate) fn continues(
    path: &Path,
    check: &SnapshotCheck,
    older: Option<SnapshotInfo>,
) -> CtlResult<Option<SnapshotInfo>> {
    let follows = check.follows(older.as_ref()).map(|()| check.info());
    follows.map_err(|error| of_file(path)(SnapshotFileError::Content(error)))
}

/// Fails if a file does not continue the one before it.
pub(crate) fn check_chain(files: &[PathBuf]) -> CtlResult {
    let mut older = None;
    for path in files {
        older = continues(path, &outline(path)?, older)?;
    }
    Ok(())
}

/// Restores a snapshot. The directory is renamed into place once everything in it is synced.
pub(crate) fn restore(options: &RestoreOptions) -> CtlResult<Restored> {
    let mut full = open_snapshot(&options.file)?;
    let failed = |path: &Path, error| match error {
        RaftError::SnapshotFile(source) => of_file(path)(source),
        RaftError::Store(source) => of_file(path)(SnapshotFileError::Content(source)),
        other => other.into(),
    };
    let member = &options.member;
    member.create_with_log_in(options.wal_dir.as_deref(), |config| {
        restore_with(config, |backend| {
            let loaded = load_snapshot(config, backend, &mut full);
            let mut snapshot = loaded.map_err(|error| failed(&options.file, error))?;
            for path in &options.increments {
                let until = options
                    .until
                    .filter(|_| options.increments.last() == Some(path));
                let loaded =
                    load_increment_until(config, backend, &mut open_snapshot(path)?, until);
                snapshot = loaded.map_err(|error| failed(path, error))?;
            }
            Ok(Loaded {
                snapshot,
                ..Loaded::default()
            })
        })
    })
}
