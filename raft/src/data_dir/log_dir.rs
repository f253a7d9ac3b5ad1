//! Checks that the flags name the directory that has this member's log.
//!
//! The member file records the directory if it is not below the data directory. A log in another
//! directory may be the remains of a former member, and a missing one is not lost if it is in the
//! recorded directory. In both cases startup fails before it opens or changes any file.

use std::path::{Path, PathBuf};

use varve_engine::disk::Disk;
use varve_engine::wal::{Case, Identity, WalError, is_segment_name};

use crate::config::Config;
use crate::data_dir::member_file::Owner;
use crate::error::RaftError;

/// Returns the directory of the log.
pub(crate) fn wal_dir(config: &Config) -> PathBuf {
    let dir = config.wal_dir.clone();
    dir.unwrap_or_else(|| default(config))
}

fn default(config: &Config) -> PathBuf {
    config.data_dir.join("wal")
}

/// Returns the directory to record in the member file, or `None` for the default one. A path below
/// the data directory is relative to it, so both can move together.
pub(super) fn recorded(config: &Config) -> Option<PathBuf> {
    let path = std::path::absolute(config.wal_dir.as_ref()?).ok()?;
    let data_dir = std::path::absolute(&config.data_dir).ok()?;
    let path = path.strip_prefix(data_dir).unwrap_or(&path);
    let is_one_line = path.to_str().is_some_and(|text| !text.contains('\n'));
    is_one_line.then(|| path.to_owned())
}

/// Fails if this member's log is in another directory than the flags name. An unreadable directory
/// counts as having no log, so a member whose disk failed can heal with a new log directory.
///
/// If both directories have a log, the one in the flags is used, because an operator may have
/// copied it there. The exception is a restored member that has not started yet: the check fails,
/// because the restore wrote only the log in the recorded directory.
pub(super) fn check(config: &Config, owner: &Owner) -> Result<(), RaftError> {
    let disk = &*config.disk;
    let used = wal_dir(config);
    let own = match &owner.wal_dir {
        Some(recorded) => {
            // In the flat layout the recorded path was relative to the parent directory.
            let mut places = config
                .data_dir
                .ancestors()
                .take(2)
                .map(|dir| dir.join(recorded));
            let found = places.find(|dir| has_log(disk, dir).unwrap_or(false));
            found.unwrap_or_else(|| used.clone())
        }
        None => default(config),
    };
    if !owner.has_begun || is_same(&own, &used) || !has_log(disk, &own).unwrap_or(false) {
        return Ok(());
    }
    let flag = match owner.wal_dir {
        Some(_) => format!("with --wal-dir {}", own.display()),
        None => "without --wal-dir".to_owned(),
    };
    let is_missing = !has_log(disk, &used)?;
    let data_dir = config.data_dir.display();
    let own = own.display();
    let used = used.display();
    if is_missing {
        return Err(RaftError::LogDir(format!(
            "{data_dir}: the log of this member is in {own}, but the flags name {used}, which has \
             none: start it {flag}, or move the files there"
        )));
    }
    if owner.is_restored() {
        return Err(RaftError::LogDir(format!(
            "{data_dir} was restored with its log in {own}, but the flags name {used}, which has \
             the log of a former member: start this one {flag}, or empty {used} and move the \
             restored log there"
        )));
    }
    Ok(())
}

/// Adds the configured and the recorded log directory to the error, if the log belongs to another
/// member or cluster.
pub(super) fn explain(config: &Config, own: Identity, error: WalError) -> RaftError {
    match error {
        WalError::Unrecoverable {
            case: Case::ForeignCluster | Case::ForeignMember,
            ..
        } => RaftError::LogDir(format!(
            "{} belongs to member {:x} of cluster {:x}, but {} has the log of another one. Nothing \
             was changed: use the --wal-dir of this member, or remove the files there if they are \
             left over from a former one ({error})",
            config.data_dir.display(),
            own.member_id,
            own.cluster_id,
            wal_dir(config).display()
        )),
        error => error.into(),
    }
}

/// Returns whether a directory has segments of a log.
fn has_log(disk: &dyn Disk, dir: &Path) -> Result<bool, RaftError> {
    Ok(disk.exists(dir)? && disk.list(dir)?.iter().any(|name| is_segment_name(name)))
}

/// Returns whether two paths lead to the same directory, also through links.
fn is_same(one: &Path, other: &Path) -> bool {
    let resolved = |path: &Path| {
        path.canonicalize()
            .or_else(|_| std::path::absolute(path))
            .ok()
    };
    one == other || resolved(one) == resolved(other)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use varve_engine::disk::{OpenMode, SimDisk};

    use super::*;
    use crate::data_dir::member_file::tests::owner;

    #[test]
    fn an_unreadable_former_wal_dir_does_not_prevent_startup_with_a_new_one() {
        let disk = SimDisk::new();
        disk.create_dir(Path::new("/disk")).unwrap();
        // Listing this path fails, because it is not a directory.
        let old = Path::new("/disk/log");
        disk.open(old, OpenMode::Create).unwrap();
        assert!(has_log(&disk, old).is_err());
        let open = |_: &Path| unreachable!("the store is not opened");
        let mut config = Config::new("/data", Arc::new(disk), Arc::new(open));
        config.wal_dir = Some("/new".into());
        let owner = Owner {
            has_begun: true,
            wal_dir: Some(old.to_owned()),
            ..owner(true)
        };
        check(&config, &owner).unwrap();
    }
}
