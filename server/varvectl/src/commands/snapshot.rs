//! `snapshot save`, `snapshot status`, `snapshot restore`.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use varve_client::{Client, ClientError};
use varve_engine::engines::registry;
use varve_migrate::new_member::NewMember;
use varve_migrate::output::Output;
use varve_migrate::{EtcdSnapshotStatus, Import, location, mistaken};
use varve_protocol::{ErrorCode, EtcdVersion, HashKvResponse, SnapshotBase};
use varve_raft::Restored;
use varve_types::ApiError;

use crate::arguments::{SnapshotCommand, SnapshotFileArgs, SnapshotRestoreArgs, SnapshotSaveArgs};
use crate::backup::moment::{Moment, Selection};
use crate::backup::{Backup, follow};
use crate::called::Called;
use crate::failure::{CtlError, CtlResult, EXIT_INTERRUPTED, bail, bail_args, exit_unless, failed};
use crate::output::{note, say, to_stderr, to_stdout};
use crate::printer::{Printer, SnapshotStatus};
use crate::restore::{
    DEFAULT_BUMP, FILE_MODE, RestoreOptions, base_of, check_chain, download, open_snapshot,
    outline, restore, verify,
};
use crate::settings::Settings;

pub(super) async fn run(command: &SnapshotCommand, settings: &Settings) -> CtlResult {
    match command {
        SnapshotCommand::Save(args) => save(args, settings).await,
        SnapshotCommand::Follow(args) => match follow::run(args, settings).await? {},
        SnapshotCommand::Status(args) => status(args, settings),
        SnapshotCommand::Restore(args) => restore_to(args).map(drop),
    }
}

/// Saves a snapshot. The file is renamed into place once it is complete and synced.
async fn save(args: &SnapshotSaveArgs, settings: &Settings) -> CtlResult {
    let [path] = args.args.as_slice() else {
        bail_args!("snapshot save expects one argument");
    };
    let endpoint = match settings.endpoints.as_slice() {
        [endpoint] => endpoint,
        several if Called::now() == Called::Varvectl => healthiest(several, settings).await?,
        several => {
            let several = several.join(" ");
            let why = format!(
                "snapshot must be requested to one selected node, not multiple [{several}]"
            );
            return Err(interrupted(why));
        }
    };
    let path = if path == "-" {
        Path::new("/dev/stdout")
    } else {
        Path::new(path)
    };
    let older = args.since.as_ref().map(Path::new);
    let base = older.map(|older| continued(older, path)).transpose()?;
    let cannot_write = |error| interrupted(format!("could not write {} ({error})", path.display()));
    let output = Output::create(path, FILE_MODE).map_err(cannot_write)?;
    fetch(output.file(), endpoint, &settings.client()?, base).await?;
    let is_stream = matches!(output, Output::Stream(_));
    output.finish().map_err(cannot_write)?;
    let saved = format!("Snapshot saved at {}", path.display());
    if is_stream {
        // The stream may be standard output, and the message must not end up in the snapshot.
        to_stderr(&saved)
    } else {
        say!("{saved}")?
    }
    Ok(())
}

/// Returns the best endpoint for a backup. Prefers a member with a leader, then a member without a
/// problem, then the highest applied index.
async fn healthiest<'a>(endpoints: &'a [String], settings: &Settings) -> CtlResult<&'a String> {
    let client = settings.client()?;
    let mut ranked = Vec::new();
    let mut last = interrupted("there is no endpoint");
    for endpoint in endpoints {
        match client.status(endpoint).await.map(|answer| answer.body) {
            Ok(it) => ranked.push((
                (it.leader != 0, it.errors.is_empty(), it.raft_applied_index),
                endpoint,
            )),
            Err(error) => last = error.into(),
        }
    }
    ranked
        .into_iter()
        .max()
        .map(|(_, endpoint)| endpoint)
        .ok_or(last)
}

/// Returns the base for an incremental snapshot that continues the file `older`. Fails if the
/// output file `new` would overwrite `older`.
fn continued(older: &Path, new: &Path) -> CtlResult<SnapshotBase> {
    let check = outline(older)?;
    if new.exists() && new.canonicalize().ok() == older.canonicalize().ok() {
        bail_args!(
            "the changes would replace {}, which a restore needs as well; choose another name",
            older.display()
        );
    }
    Ok(base_of(&check.info().unwrap_or_default()))
}

/// Writes a snapshot of a node to a file: the changes since `base`, or everything.
pub(crate) async fn fetch(
    file: &File,
    endpoint: &str,
    client: &Client,
    base: Option<SnapshotBase>,
) -> CtlResult {
    let mut snapshot = match base {
        None => client.snapshot(endpoint).await?,
        Some(base) => client.snapshot_since(endpoint, base).await?,
    };
    let first = snapshot.next().await.map_err(|error| advise(error, base))?;
    let first = first.unwrap_or_default();
    download(&mut snapshot, &first, file, interrupted).await
}

/// Adds advice to the error with which a node refuses an incremental snapshot since `base`.
fn advise(error: ClientError, base: Option<SnapshotBase>) -> CtlError {
    let (ClientError::Server(refusal), Some(base)) = (&error, base) else {
        return error.into();
    };
    let reason = match refusal.code {
        ErrorCode::Api(ApiError::Compacted) => format!(
            "the history is compacted up to revision {}, by a compaction or a restore; save a full \
             snapshot, and keep history for longer than the time between two backups",
            refusal.detail
        ),
        ErrorCode::Api(ApiError::FutureRevision) => {
            "the node is behind the older file; try again if it lags, and save a full snapshot if \
             it was restored or belongs to another cluster"
                .to_owned()
        }
        ErrorCode::Api(ApiError::ClusterIdMismatch) => {
            "the node had other keys at that revision, so it was restored or belongs to another \
             cluster; check --endpoints, or save a full snapshot"
                .to_owned()
        }
        ErrorCode::UnknownOpcode => {
            "the node does not know incremental snapshots; upgrade it, or save a full snapshot"
                .to_owned()
        }
        _ => return error.into(),
    };
    let text = format!(
        "cannot save the changes since revision {}: {reason}",
        base.revision
    );
    failed(text)
}

fn interrupted(error: impl std::fmt::Display) -> CtlError {
    CtlError::new(EXIT_INTERRUPTED, error)
}

fn status(args: &SnapshotFileArgs, settings: &Settings) -> CtlResult {
    let [path] = args.args.as_slice() else {
        bail_args!("snapshot status requires exactly one argument");
    };
    let path = Path::new(path);
    let printer = settings.printer()?;
    if let Some(backup) = Backup::open(path)? {
        return status_of_backup(&backup, args.max_age, &printer);
    }
    if args.max_age.is_some() {
        let path = path.display();
        bail!("--max-age needs a directory that `snapshot follow` wrote, and {path} is none");
    }
    let mut status = if announce_etcd_format(path) {
        status_of_etcd(path)?
    } else {
        status_of_varve(path)?
    };
    status.version.take_if(|_| !printer.is_etcdctl);
    to_stdout(&printer.snapshot_status(&status))
}

/// Prints the valid chains of a backup. Fails if a chain is invalid, or if the newest restorable
/// state is older than `max_age`.
fn status_of_backup(backup: &Backup, max_age: Option<Duration>, printer: &Printer) -> CtlResult {
    let mut spans = Vec::new();
    let mut is_intact = true;
    for span in backup.spans() {
        match span.inspect_err(CtlError::report) {
            Ok(span) => spans.push(span),
            Err(_) => is_intact = false,
        }
    }
    to_stdout(&printer.backup_status(&spans))?;
    if let Some(breaks) = backup.describe_breaks() {
        note!("warning: {breaks}");
    }
    // Use the absolute age, because a timestamp in the future does not prove that the backup is
    // recent.
    let ages = spans.iter().map(|span| span.age_seconds.unsigned_abs());
    if let (Some(age), Some(most)) = (ages.min(), max_age)
        && age > most.as_secs()
    {
        bail!(
            "the newest good state is {age} s away from now, more than --max-age; is the follower running?"
        );
    }
    exit_unless(is_intact)
}

/// Returns whether a file is in etcd's format, and tells the user if it is.
fn announce_etcd_format(path: &Path) -> bool {
    let is_of_etcd = mistaken::is_of_etcd(path);
    if is_of_etcd {
        note!(
            "{} is in etcd's format: `snapshot restore` imports it",
            path.display()
        );
    }
    is_of_etcd
}

fn status_of_etcd(path: &Path) -> CtlResult<SnapshotStatus> {
    let status = EtcdSnapshotStatus::read(path).map_err(failed)?;
    Ok(SnapshotStatus {
        hash: status.hash,
        revision: status.revision,
        total_keys: status.entries,
        total_size: status.bytes,
        version: Some(EtcdSnapshotStatus::storage_version(path).map_err(failed)?),
        since: None,
    })
}

fn status_of_varve(path: &Path) -> CtlResult<SnapshotStatus> {
    let total_size = open_snapshot(path)?.file_bytes();
    let check = verify(path)?;
    // A complete file always has this information.
    let info = check.info().unwrap_or_default();
    let hash = HashKvResponse {
        hash: info.hash,
        ..HashKvResponse::default()
    };
    Ok(SnapshotStatus {
        hash: hash.hash32(),
        revision: info.revision,
        total_keys: match check.since() {
            None => check.live_keys(),
            Some(_) => check.changes(),
        },
        total_size,
        version: EtcdVersion::default().storage(),
        since: check.since(),
    })
}

pub(super) fn restore_to(args: &SnapshotRestoreArgs) -> CtlResult<Restored> {
    if args.args.is_empty() {
        bail_args!(
            "snapshot restore requires exactly one argument, or a full snapshot and incremental ones"
        );
    }
    let engine = match &args.engine {
        Some(name) => registry::named(name)
            .map_err(|error| CtlError::bad_args(format!("--engine: {error}")))?,
        None => registry::default_name(),
    };
    let data_dir = match &args.data_dir {
        Some(directory) => PathBuf::from(directory),
        None => location::find(&Called::now().data_dir(&args.name)).map_err(failed)?,
    };
    // Validate `--bump-revision` and `--mark-compacted` as etcdutl does, except that both are
    // enabled by default.
    match (
        args.bump_revision.unwrap_or(DEFAULT_BUMP),
        args.mark_compacted,
    ) {
        (..0, _) => bail_args!("--bump-revision must not be negative"),
        (0, Some(true)) => bail_args!("--mark-compacted required --bump-revision"),
        (1.., Some(false)) => bail_args!("--bump-revision required --mark-compacted"),
        _ => {}
    }
    let (Selection { mut files, until }, backup) = select(args)?;
    let bump_revision = match backup {
        Some(backup) => {
            let last = outline(&files[files.len() - 1])?.info().unwrap_or_default();
            let restored = until.unwrap_or(last.revision);
            bump_past(backup.highest_revision(), restored, args.bump_revision)
        }
        None => args.bump_revision.unwrap_or(DEFAULT_BUMP),
    };
    let options = RestoreOptions {
        file: files.remove(0),
        increments: files,
        until,
        wal_dir: args.wal_dir.as_ref().map(PathBuf::from),
        member: NewMember {
            data_dir,
            engine,
            name: args.name.clone(),
            initial_cluster: args.initial_cluster.clone(),
            initial_cluster_token: args.initial_cluster_token.clone(),
            advertise_peer_urls: args.initial_advertise_peer_urls.clone(),
            bump_revision,
        },
    };
    let restored = restore_any(&options, args.skip_hash_check)?;
    note!(
        "restored snapshot {} of revision {} into {} at revision {}: member {:x} of cluster {:x}",
        options.increments.last().unwrap_or(&options.file).display(),
        restored.snapshot.revision,
        options.member.data_dir.display(),
        restored.revision,
        restored.member_id,
        restored.cluster_id
    );
    Ok(restored)
}

/// Returns the files that the arguments name, and their backup if `snapshot follow` wrote them.
fn select(args: &SnapshotRestoreArgs) -> CtlResult<(Selection, Option<Backup>)> {
    let files: Vec<_> = args.args.iter().map(PathBuf::from).collect();
    let moment = args.at.map(Moment::Time).or(args.rev.map(Moment::Revision));
    if let [path] = &files[..]
        && let Some(backup) = Backup::open(path)?
    {
        let selection = backup.select(moment.unwrap_or(Moment::Newest), args.history)?;
        return Ok((selection, Some(backup)));
    }
    if moment.is_some() || args.history.is_some() {
        bail_args!(
            "--at and --rev need one argument: a directory that `snapshot follow` wrote. So does --history"
        );
    }
    match &files[..] {
        [path] => {
            if let Some((backup, selection)) = Backup::up_to(path)? {
                return Ok((selection, Some(backup)));
            }
        }
        // Check first that the files continue each other. The restore would detect a gap too, but
        // only after minutes.
        _ => check_chain(&files)?,
    }
    // A shell glob may have expanded to the files of a backup chain.
    let folder = files.last().and_then(|last| last.parent());
    let backup = folder.and_then(|folder| Backup::open(folder).ok()?);
    Ok((
        Selection { files, until: None },
        backup.filter(|_| args.args.len() > 1),
    ))
}

/// Returns the revision bump for a restore of revision `restored`, if clients may have seen
/// `highest`.
///
/// The bump is a multiple of the default, with a margin of half the default. So all members get the
/// same bump, even if the continuous backup saves further writes between their restores.
fn bump_past(highest: i64, restored: i64, given: Option<i64>) -> i64 {
    let passed = (highest - restored).max(0);
    let steps = passed.saturating_add(DEFAULT_BUMP / 2) / DEFAULT_BUMP + 1;
    let needed = steps.saturating_mul(DEFAULT_BUMP);
    match given {
        Some(given) if given < passed => note!(
            "warning: the backup has revisions up to {highest}, and the new cluster will use some of \
             them again; without --bump-revision it would not"
        ),
        None if steps > 1 => note!(
            "the backup has revisions up to {highest}, so the revision rises by {needed}; a member that \
             is restored after the new cluster has started needs --bump-revision {needed}"
        ),
        _ => {}
    }
    given.unwrap_or(needed)
}

/// Restores a snapshot in either format.
fn restore_any(options: &RestoreOptions, skip_hash_check: bool) -> CtlResult<Restored> {
    if !options.increments.is_empty() || !announce_etcd_format(&options.file) {
        if skip_hash_check {
            to_stderr("--skip-hash-check has no effect: every snapshot of varve has checksums");
        }
        return restore(options);
    }
    let import = Import {
        from: options.file.clone(),
        wal_dir: None,
        member: options.member.clone(),
    };
    let imported = import.restore(options.wal_dir.as_deref(), skip_hash_check);
    let imported = imported.map_err(failed)?;
    for note in &imported.notes {
        note!("note: {note}.");
    }
    Ok(imported.restored)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_bumps_past_all_backed_up_revisions_by_the_same_amount_after_a_few_more_writes() {
        let billions = |highest| bump_past(highest, 12, None) / DEFAULT_BUMP;
        assert_eq!([12, 400_000_000].map(billions), [1, 1]);
        assert_eq!([1_000_000_002, 1_000_000_062].map(billions), [2, 2]);
        assert_eq!(billions(2_000_000_062), 3);
        assert_eq!(bump_past(1_000_000_062, 12, Some(5)), 5);
    }
}
