//! The data directory of the node on this host.
//!
//! Invariant: `bundle install` never starts a node without data while a member's data lies in another
//! folder of `/var/lib/etcd`, or in a data directory that an overridden setting names.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use clap::{Args, Command, FromArgMatches};
use varve_migrate::new_member::files_of_node;
use varve_migrate::service::Owner;
use varve_raft::layout::{LOCK_FILE, Layout, MEMBER_DIR};

use super::UNIT;
use super::settings::Place;
use crate::arguments::SnapshotRestoreArgs;
use crate::authority::unwritable;
use crate::commands::snapshot;
use crate::failure::{CtlError, CtlResult, bail, failed};

/// The working directory of the packaged unit.
const STATE: &str = "/var/lib/etcd";
const DIR_MODE: u32 = 0o700;
const PARENT_MODE: u32 = 0o755;

/// The directories that the unit's next node uses.
pub(super) struct DataDir {
    pub(super) path: PathBuf,
    wal_dir: Option<PathBuf>,
}

impl DataDir {
    pub(super) fn of(place: &Place) -> CtlResult<Self> {
        let path = |flag| Ok::<_, CtlError>(UNIT.setting(flag).map_err(failed)?.map(in_state));
        let given = path("data-dir")?.or(path("default-data-dir")?);
        Ok(Self {
            path: given.unwrap_or(in_state(format!("{}.etcd", place.name))),
            wal_dir: path("wal-dir")?,
        })
    }

    pub(super) fn has_member(&self) -> bool {
        has_member(&self.path)
    }

    /// Fails if the node would start empty beside a member's data.
    pub(super) fn check_nothing_beside(&self) -> CtlResult {
        if self.has_member() {
            return Ok(());
        }
        let mut folders = vec![PathBuf::from(STATE)];
        let entries = fs::read_dir(STATE).into_iter().flatten().flatten();
        folders.extend(entries.map(|entry| entry.path()));
        for variables in UNIT.layers_of_variables().map_err(failed)? {
            let named = variables
                .into_iter()
                .filter(|it| it.0.ends_with("_DATA_DIR"));
            folders.extend(named.map(|(_, path)| in_state(path)));
        }
        let Some(other) = folders.iter().find(|it| has_member(it)) else {
            return Ok(());
        };
        bail!(
            "{other} has a member's data, but the node would start empty in {own}. Move the folder \
             `{MEMBER_DIR}` there, or set ETCD_DATA_DIR={other} in /etc/etcd/etcd.conf. If that data is \
             obsolete, move it out of {STATE}",
            other = other.display(),
            own = self.path.display()
        )
    }

    /// Returns the arguments that restore a backup here as the only member, which the other hosts then
    /// join. `words` name the backup, and may add flags of `snapshot restore`.
    pub(super) fn plan_restore(
        &self,
        place: &Place,
        words: impl Iterator<Item = OsString>,
    ) -> CtlResult<SnapshotRestoreArgs> {
        if self.has_member() {
            bail!(
                "{} has a member's data. To replace it by the backup, stop {} on all hosts, and move that \
                 folder out of {STATE} on each",
                self.path.display(),
                UNIT.0
            );
        }
        let command = Command::new("varvectl snapshot restore").no_binary_name(true);
        let matches = SnapshotRestoreArgs::augment_args(command).try_get_matches_from(words);
        let args = matches.and_then(|it| SnapshotRestoreArgs::from_arg_matches(&it));
        let mut args = args.map_err(CtlError::bad_args)?;
        args.name.clone_from(&place.name);
        args.initial_cluster = format!("{}={}", place.name, place.peer_url);
        args.initial_advertise_peer_urls.clone_from(&place.peer_url);
        args.data_dir = Some(self.path.clone().into());
        args.wal_dir = self.wal_dir.clone().map(Into::into);
        args.engine = args.engine.or(UNIT.setting("engine").map_err(failed)?);
        Ok(args)
    }

    /// Restores a backup. Stops a node that waits here for the other hosts.
    pub(super) fn restore(&self, args: &SnapshotRestoreArgs) -> CtlResult {
        UNIT.change_alone("stop").map_err(failed)?;
        let member = self.path.join(MEMBER_DIR);
        if !self.has_member() && member.exists() {
            fs::remove_dir_all(&member).map_err(|error| unwritable(&member, &error))?;
        }
        // The restore needs an empty data directory, but an earlier call may have made the log's folder in it.
        // A folder behind a link is elsewhere.
        let is_inside = |it: &&Path| it.starts_with(&self.path);
        let inside = self.folders().flat_map(Path::ancestors).filter(is_inside);
        let inside = Vec::from_iter(inside.filter(|it| *it != self.path));
        if !inside.iter().any(|it| it.is_symlink()) {
            for folder in inside {
                let _ = fs::remove_dir(folder);
            }
        }
        // The restore would create these for root alone.
        let parents = self.folders().filter_map(Path::parent);
        for parent in parents.filter(|it| !is_inside(it)) {
            create_open(parent).map_err(|error| unwritable(parent, &error))?;
        }
        snapshot::restore_to(args)
    }

    /// Makes the directories usable for the service's user, which may be unable to create them. Root may
    /// also have restored or copied the files.
    pub(super) fn give_to(&self, owner: Owner) -> CtlResult {
        // Both are created first, because one may lie in the other.
        for folder in self.folders().filter(|it| !it.exists()) {
            let created = create_open(folder.parent().unwrap_or(folder))
                .and_then(|()| DirBuilder::new().mode(DIR_MODE).create(folder));
            created.map_err(|error| unwritable(folder, &error))?;
        }
        let all = Vec::from_iter(self.folders());
        for folder in &all {
            give(folder, &all, owner).map_err(|error| unwritable(folder, &error))?;
        }
        // A restore makes the folders between the two for root alone.
        let above = all.iter().flat_map(|it| it.ancestors().skip(1));
        for folder in above.filter(|it| all.iter().any(|outer| it.starts_with(outer))) {
            give_way(folder, &all, owner).map_err(|error| unwritable(folder, &error))?;
        }
        Ok(())
    }

    fn folders(&self) -> impl Iterator<Item = &Path> {
        [&*self.path].into_iter().chain(self.wal_dir.as_deref())
    }
}

/// Gives root's files of the node in a directory to `owner`. Gives it a directory of root too, if that has
/// nothing but the way to another of `all` the node's directories, or has such files and is closed to `owner`.
fn give(folder: &Path, all: &[&Path], owner: Owner) -> io::Result<()> {
    let own = files_of_node(folder)?;
    for path in &own {
        if path.metadata().is_ok_and(|it| it.uid() == 0) {
            owner.take(path)?;
        }
    }
    let about = folder.metadata()?;
    let is_open = rights(&about, owner) == 0o7;
    if about.uid() == 0 && (is_only_a_way(folder, all)? || !own.is_empty() && !is_open) {
        chown(folder, Some(owner.user), Some(owner.group))?;
    }
    Ok(())
}

/// Gives a folder of root to `owner`, if it has nothing but the way to one of `all` the node's directories,
/// and `owner` cannot pass it.
fn give_way(folder: &Path, all: &[&Path], owner: Owner) -> io::Result<()> {
    let about = folder.metadata()?;
    let is_open = rights(&about, owner) & 0o5 == 0o5;
    if about.uid() == 0 && !is_open && is_only_a_way(folder, all)? {
        chown(folder, Some(owner.user), Some(owner.group))?;
    }
    Ok(())
}

/// Returns the three bits of permission that `owner` has for a file of another user.
fn rights(about: &Metadata, owner: Owner) -> u32 {
    (about.mode() >> if about.gid() == owner.group { 3 } else { 0 }) & 0o7
}

/// Returns whether each entry of a folder leads to one of `all` the node's directories.
fn is_only_a_way(folder: &Path, all: &[&Path]) -> io::Result<bool> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if !path.ends_with("lost+found") && !all.iter().any(|it| it.starts_with(&path)) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Creates a folder and those above it, if they are missing, so that all users can enter them under any umask.
fn create_open(folder: &Path) -> io::Result<()> {
    folder.parent().map_or(Ok(()), create_open)?;
    if !folder.exists() {
        fs::create_dir(folder)?;
        fs::set_permissions(folder, Permissions::from_mode(PARENT_MODE))?;
    }
    Ok(())
}

fn in_state(path: String) -> PathBuf {
    Path::new(STATE).join(path)
}

/// Returns whether a directory has files of a member. A node that waits for its cluster has only a lock.
fn has_member(path: &Path) -> bool {
    match Layout::of(path) {
        Layout::Empty => false,
        Layout::Nested => fs::read_dir(path.join(MEMBER_DIR)).map_or(true, |mut entries| {
            entries.any(|entry| entry.map_or(true, |it| it.file_name() != LOCK_FILE))
        }),
        _ => true,
    }
}
