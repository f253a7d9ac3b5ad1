//! Detects and upgrades the layout of a data directory.
//!
//! As in etcd, all files of a member are in `DATA/member`, so that directory can be copied, moved
//! and removed as a whole. In the flat layout of earlier releases they are in `DATA` itself, and
//! `DATA/member` is the member file.
//!
//! The upgrade only renames. The files on disk determine the next step, so the upgrade resumes
//! after a crash. Earlier releases refuse the directory from step 3 on, before any data has moved.
//!
//! 1. Create `member.upgrade/upgrading`.
//! 2. Move the member file into `member.upgrade`.
//! 3. Rename `member.upgrade` to `member`.
//! 4. Move one of the other files into `member`, until none is left.
//! 5. Remove `member/upgrading`.

use std::fs::{self, File};
use std::io::{self, ErrorKind::CrossesDevices, ErrorKind::ResourceBusy};
use std::os::unix::fs::symlink;
use std::path::Path;

use varve_engine::disk::frozen::FrozenDisk;
use varve_engine::disk::psync::{PsyncDisk, create_dirs};
use varve_engine::layered::scrub::BOOKMARK_FILE;
use varve_engine::wal::{is_segment_name, is_spare_name};

use crate::data_dir::member_file::{self, MEMBER_FILE};
use crate::data_dir::summary_file::SUMMARY_FILE;
use crate::paths::{HEALING_FILE, LEASE_FILE, REMOVED, SET_ASIDE};
pub use crate::paths::{MEMBER_DIR, member_dir};

/// The name of the lock file that keeps a second process out of a data directory.
pub const LOCK_FILE: &str = "lock";
/// The temporary name of [`MEMBER_DIR`] while a backup is being restored into it.
pub const RESTORING: &str = "member.restore";
/// The directory beside [`MEMBER_DIR`] in which etcd keeps self-signed certificates.
pub const FIXTURES: &str = "fixtures";
/// The temporary name of [`MEMBER_DIR`] during an upgrade from the flat layout, in which a file has the
/// name `member`.
const STAGED: &str = "member.upgrade";
/// The name of the marker file that exists until an upgrade of the layout has moved all files.
const UPGRADING: &str = "upgrading";

/// The content of a data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Layout {
    /// The directory holds no member's files, or does not exist.
    Empty,
    /// The current layout: the member's files are in the subdirectory [`MEMBER_DIR`].
    Nested,
    /// The directory holds a member's files directly: it is of an earlier release, or it is a
    /// [`MEMBER_DIR`].
    Flat,
    /// A flat layout whose upgrade has begun.
    Upgrading,
    /// The directory holds the data of an etcd member.
    Etcd,
}

impl Layout {
    /// Detects the layout of a directory without modifying it.
    pub fn of(data_dir: &Path) -> Self {
        let member = data_dir.join(MEMBER_DIR);
        if data_dir.join(STAGED).exists() || member.join(UPGRADING).exists() {
            return Self::Upgrading;
        }
        if member.is_dir() {
            // etcd's WAL file names consist of two numbers, unlike Varve's.
            let has_its_log = names(&member.join("wal")).any(|name| name.contains('-'));
            let has_its_store = member.join("snap").exists() && !member.join(MEMBER_FILE).exists();
            if has_its_log || has_its_store {
                return Self::Etcd;
            }
            return Self::Nested;
        }
        // A log and a store without a member file are left over after the removal of `member`.
        let is_wiped = names(data_dir).any(|name| name.starts_with("store-"));
        let had_member = !is_wiped && names(data_dir).any(|name| is_set_aside(&name));
        if member.exists() || data_dir.join(HEALING_FILE).exists() || had_member {
            return Self::Flat;
        }
        Self::Empty
    }
}

/// Returns whether `path` is one of the node's files in the directory of its log. Other programs may
/// have files there too.
pub fn is_file_of_log(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_beside_log = [SUMMARY_FILE, BOOKMARK_FILE, LEASE_FILE].contains(&&*name);
    (is_segment_name(&name) || is_spare_name(&name) || is_beside_log) && !path.is_dir()
}

/// Returns whether a data directory has a restored or imported member that has never started.
pub fn has_unused_restore(data_dir: &Path) -> bool {
    let path = data_dir.join(MEMBER_DIR).join(MEMBER_FILE);
    member_file::read(&FrozenDisk, &path).is_ok_and(|owner| owner.is_restored())
}

/// Takes the next step from the flat layout to the nested one, durably. Returns whether there was one.
/// The caller holds the lock in `data_dir`. `wal_dir` is the directory for the log that the flags name.
pub fn upgrade_step(data_dir: &Path, wal_dir: Option<&Path>) -> io::Result<bool> {
    if !matches!(Layout::of(data_dir), Layout::Flat | Layout::Upgrading) {
        return Ok(false);
    }
    let member = data_dir.join(MEMBER_DIR);
    let staged = data_dir.join(STAGED);
    let is_left =
        |name: &String| is_flat_file(name) && member.join(name).symlink_metadata().is_err();
    if member.is_dir() && staged.exists() {
        let why = format!("both {MEMBER_DIR} and {STAGED} exist; remove the one that is left over");
        return Err(io::Error::other(why));
    } else if member.is_dir() {
        // A failed listing must be an error, because otherwise files would be left behind.
        let all = fs::read_dir(data_dir)?.collect::<io::Result<Vec<_>>>()?;
        let all = all
            .iter()
            .filter_map(|entry| entry.file_name().into_string().ok());
        match all.filter(is_left).min() {
            Some(name) => move_below(data_dir, &name, wal_dir)?,
            None => fs::remove_file(member.join(UPGRADING))?,
        }
    } else if !staged.join(UPGRADING).exists() {
        create_dirs(&staged)?;
        File::create(staged.join(UPGRADING))?;
    } else if !member.exists() {
        fs::rename(&staged, &member)?;
    } else if !staged.join(MEMBER_FILE).exists() || is_in_use(&member) {
        fs::rename(&member, staged.join(MEMBER_FILE))?;
    } else {
        // An earlier release has created this member file from its flags after step 2, and then
        // rejected the log.
        fs::remove_file(&member)?;
    }
    // Sync the destination first: otherwise a power loss could lose the file.
    for directory in [&staged, &member, data_dir] {
        if directory.is_dir() {
            File::open(directory)?.sync_all()?;
        }
    }
    Ok(true)
}

/// Returns whether the member file at `path` belongs to a member that has already run, or has
/// replaced a damaged one.
fn is_in_use(path: &Path) -> bool {
    let owner = member_file::read(&PsyncDisk::new(), path);
    owner.is_ok_and(|owner| owner.has_begun || owner.healed.is_some() || owner.is_removed)
}

/// Moves a file or directory into `member`. Creates a link there instead if the file must stay in
/// place: it is the `--wal-dir`, it is a link that may be relative, or it is on another file
/// system.
fn move_below(data_dir: &Path, name: &str, wal_dir: Option<&Path>) -> io::Result<()> {
    let from = data_dir.join(name);
    let to = data_dir.join(MEMBER_DIR).join(name);
    let link = || symlink(Path::new("..").join(name), &to);
    let wal_dir = wal_dir.and_then(|dir| dir.canonicalize().ok());
    if from.is_symlink()
        || wal_dir.is_some_and(|dir| from.canonicalize().is_ok_and(|it| dir.starts_with(it)))
    {
        return link();
    }
    match fs::rename(&from, &to) {
        Err(error) if matches!(error.kind(), ResourceBusy | CrossesDevices) => link(),
        moved => moved,
    }
}

/// Returns whether `name` is one of a member's files in the flat layout, other than the member file
/// and the lock file.
fn is_flat_file(name: &str) -> bool {
    ["wal", "tokens", HEALING_FILE].contains(&name)
        || name.starts_with("store-")
        || is_set_aside(name)
}

fn is_set_aside(name: &str) -> bool {
    name == REMOVED || name.starts_with(SET_ASIDE)
}

/// Returns the file names in a directory, or none if it cannot be read.
fn names(directory: &Path) -> impl Iterator<Item = String> + use<> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok())
}
