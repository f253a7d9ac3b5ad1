//! Finds the data directory of a node. Nodes and tools share this rule, under every program name.
//!
//! The directories `NAME`, `NAME.etcd` and `NAME.varve` in one folder are *namesakes*. Each of them is
//! the default of some program or package.
//!
//! | `--data-dir` | namesakes | result |
//! |---|---|---|
//! | not given | none has data | the default |
//! | not given | one has data | that one |
//! | not given | several have data | refused |
//! | given | another one has a restore that has never started | refused, unless the given one has one too |
//! | given | otherwise | the given one |

use std::ffi::OsStr;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use varve_raft::layout::{LOCK_FILE, Layout, MEMBER_DIR, RESTORING, has_unused_restore};

use crate::in_place::EtcdDir;

const ENDINGS: [&str; 2] = ["etcd", "varve"];

/// Why it is unclear which data directory the operator means.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum LocationError {
    /// Two default directories have data.
    #[error(
        "both {} and {} have data, and either may be the data directory: name the right one with \
         --data-dir or ETCD_DATA_DIR, or move the other one away",
        .0.display(),
        .1.display()
    )]
    TwoWithData(PathBuf, PathBuf),
    /// The node would ignore a restore.
    #[error(
        "{restored} has a restore that has never started, but the data directory is {given}: to serve \
         the restore, set --data-dir or ETCD_DATA_DIR to {restored}. Otherwise move the restore away",
        restored = restored.display(),
        given = given.display()
    )]
    RestoreBeside {
        /// The directory that the settings name.
        given: PathBuf,
        /// The directory with the restore.
        restored: PathBuf,
    },
}

/// Returns the data directory if the settings name none. Fails if several candidates have data.
pub fn find(default: &Path) -> Result<PathBuf, LocationError> {
    let mut used = namesakes(default).into_iter().filter(|it| is_used(it));
    match (used.next(), used.next()) {
        (Some(one), Some(other)) => Err(LocationError::TwoWithData(one, other)),
        (one, _) => Ok(one.unwrap_or_else(|| default.to_owned())),
    }
}

/// Returns the data directory if the settings name `given`. Fails if the node would ignore a restore
/// in a default directory: beside `given`, inside it, or the one that a package has `configured`.
pub fn confirm(given: &Path, configured: Option<&Path>) -> Result<PathBuf, LocationError> {
    // A setting that only repeats the default must not hide the data of a namesake.
    if configured == Some(given) && !is_used(given) {
        return find(given);
    }
    let inside = given.join("default");
    let defaults = [given, &inside].into_iter().chain(configured);
    match defaults
        .flat_map(namesakes)
        .find(|it| is_unused_restore(it))
    {
        Some(restored) if !is_unused_restore(given) => Err(LocationError::RestoreBeside {
            given: given.to_owned(),
            restored,
        }),
        _ => Ok(given.to_owned()),
    }
}

/// Returns whether Varve or etcd has restored a member into a directory, and no node has run it since.
fn is_unused_restore(path: &Path) -> bool {
    let dir = etcd_dir(path);
    has_unused_restore(path) || dir.is_of_etcd() && dir.restored_members().is_some()
}

fn etcd_dir(path: &Path) -> EtcdDir {
    EtcdDir {
        path: path.to_owned(),
        wal_dir: None,
    }
}

/// Returns whether a directory has files of a member. A node that waits for its cluster has only a lock.
pub fn has_member(path: &Path) -> bool {
    match Layout::of(path) {
        Layout::Empty => false,
        Layout::Nested => fs::read_dir(path.join(MEMBER_DIR)).map_or(true, |mut entries| {
            entries.any(|entry| entry.map_or(true, |it| it.file_name() != LOCK_FILE))
        }),
        _ => true,
    }
}

/// Returns whether a directory has data, also in the middle of a restore or a move. A closed directory
/// and a link to an unmounted volume count, because they may have data. A closed `NAME` in the working
/// directory does not, because only packages have a default without an ending.
fn is_used(path: &Path) -> bool {
    let of_etcd = etcd_dir(path);
    let unfinished = [path.join(RESTORING), of_etcd.copy(), of_etcd.kept()];
    let may_be_default = path.is_absolute() || stem(path) != path;
    let is_closed = may_be_default
        && path.is_dir()
        && fs::read_dir(path).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied);
    let is_unmounted = path.is_symlink() && !path.exists();
    has_member(path) || unfinished.iter().any(|it| it.exists()) || is_closed || is_unmounted
}

fn stem(path: &Path) -> PathBuf {
    let ending = path.extension().and_then(OsStr::to_str);
    if ending.is_some_and(|it| ENDINGS.contains(&it)) {
        return path.with_extension("");
    }
    path.components().collect()
}

/// Returns `path` and then its namesakes. Several names of one directory count once.
fn namesakes(path: &Path) -> Vec<PathBuf> {
    let stem = stem(path);
    let others = ENDINGS.map(|ending| stem.with_added_extension(ending));
    let resolved = |it: &Path| it.canonicalize().unwrap_or_else(|_| it.to_owned());
    let mut all = vec![path.to_owned()];
    for other in others.into_iter().chain([stem]) {
        if !all.iter().any(|it| resolved(it) == resolved(&other)) {
            all.push(other);
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    const NAMES: [&str; 3] = ["a.1", "a.1.etcd", "a.1.varve"];

    fn with_files(names: &[&str]) -> tempfile::TempDir {
        let top = tempfile::tempdir().unwrap();
        for name in names {
            let path = top.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        top
    }

    #[test]
    fn each_default_leads_to_the_only_namesake_with_data() {
        let kinds = [
            "member/member",
            "member/snap/db",
            "member",
            "member.restore/store",
            "member.etcd/snap/db",
        ];
        for (used, file) in NAMES.iter().flat_map(|name| kinds.map(|it| (name, it))) {
            let top = with_files(&[&format!("{used}/{file}"), "a.etcd/member/member"]);
            for default in NAMES.map(|it| top.path().join(it)) {
                assert_eq!(find(&default).unwrap(), top.path().join(used));
                let repeated = confirm(&default, Some(&default));
                assert_eq!(repeated.unwrap(), top.path().join(used));
                assert_eq!(confirm(&default, None).unwrap(), default);
            }
        }
    }

    #[test]
    fn two_namesakes_with_data_are_refused_unless_one_is_given() {
        let top = with_files(&["a.1/member/member", "a.1.varve/member/member"]);
        for default in NAMES.map(|it| top.path().join(it)) {
            let refusal = find(&default).unwrap_err().to_string();
            assert!(refusal.contains("a.1.varve "), "{refusal}");
            assert_eq!(confirm(&default, None).unwrap(), default);
        }
    }

    #[test]
    fn a_lock_and_other_files_are_no_data() {
        let top = with_files(&["a/member.pem", "a.etcd/member/lock"]);
        let default = top.path().join("a.varve");
        assert_eq!(find(&default).unwrap(), default);
    }

    #[test]
    fn a_link_to_a_namesake_is_no_second_candidate_but_a_link_to_a_missing_volume_is_one() {
        let top = with_files(&["a/member/member"]);
        let link = top.path().join("a.etcd");
        symlink("a", &link).unwrap();
        assert_eq!(find(&link).unwrap(), link);
        symlink("volume", top.path().join("a.varve")).unwrap();
        find(&link).unwrap_err();
    }
}
