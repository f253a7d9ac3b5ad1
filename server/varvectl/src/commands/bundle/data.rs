//! The data directory of the node on this host.
//!
//! Invariant: `bundle install` never starts a node without data while a member's data lies in another
//! folder of `/var/lib/etcd`, or in a data directory that an overridden setting names.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use clap::{Args, Command, FromArgMatches};
use varve_migrate::gift::Gift;
use varve_migrate::inquiry::Answer;
use varve_migrate::location::has_member;
use varve_migrate::service::Owner;
use varve_raft::Restored;
use varve_raft::layout::MEMBER_DIR;

use super::UNIT;
use super::settings::Place;
use crate::arguments::SnapshotRestoreArgs;
use crate::authority::unwritable;
use crate::commands::snapshot;
use crate::failure::{CtlError, CtlResult, bail, failed};

/// The working directory of the packaged unit.
const STATE: &str = "/var/lib/etcd";

/// The directories that the unit's next node uses.
pub(super) struct DataDir {
    pub(super) path: PathBuf,
    wal_dir: Option<PathBuf>,
    engine: Option<String>,
    gift: Gift,
}

impl DataDir {
    pub(super) fn of(next: &Answer, owner: Owner) -> Self {
        Self {
            path: next.data_dir.clone(),
            wal_dir: next.wal_dir.clone(),
            engine: next.engine.clone(),
            gift: Gift::new(owner, &next.data_dir, next.wal_dir.as_deref()),
        }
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
        folders.extend(mentioned_folders()?);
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

    /// Fails if a restore would meet a member's data.
    pub(super) fn check_unused(&self) -> CtlResult {
        if self.has_member() {
            bail!(
                "{} has a member's data. To replace it by the backup, stop {} on all hosts, and move that \
                 folder out of {STATE} on each",
                self.path.display(),
                UNIT.0
            );
        }
        Ok(())
    }

    /// Restores a backup as the only member, which the other hosts then join. `words` name the backup, and
    /// may add flags of `snapshot restore`. The node must be stopped.
    pub(super) fn restore(
        &self,
        place: &Place,
        words: impl Iterator<Item = OsString>,
    ) -> CtlResult<Restored> {
        let command = Command::new("varvectl snapshot restore").no_binary_name(true);
        let matches = SnapshotRestoreArgs::augment_args(command).try_get_matches_from(words);
        let args = matches.and_then(|it| SnapshotRestoreArgs::from_arg_matches(&it));
        let mut args = args.map_err(CtlError::bad_args)?;
        args.name.clone_from(&place.name);
        args.initial_cluster = format!("{}={}", place.name, place.peer_url);
        args.initial_advertise_peer_urls.clone_from(&place.peer_url);
        args.data_dir = Some(self.path.clone().into());
        args.wal_dir = self.wal_dir.clone().map(Into::into);
        args.engine = args.engine.or_else(|| self.engine.clone());
        self.remove_empty_folders()?;
        self.gift.open_way()?;
        snapshot::restore_to(&args)
    }

    /// Removes the folders that a waiting node or an earlier call has made in the data directory, because
    /// a restore needs an empty one.
    fn remove_empty_folders(&self) -> CtlResult {
        self.check_unused()?;
        let member = self.path.join(MEMBER_DIR);
        if member.exists() {
            fs::remove_dir_all(&member).map_err(|error| unwritable(&member, &error))?;
        }
        let is_inside = |it: &&Path| it.starts_with(&self.path) && *it != self.path;
        let above_log = self.wal_dir.iter().flat_map(|it| it.ancestors());
        let inside = Vec::from_iter(above_log.filter(is_inside));
        // A folder behind a link is elsewhere.
        if !inside.iter().any(|it| it.is_symlink()) {
            for folder in inside {
                let _ = fs::remove_dir(folder);
            }
        }
        Ok(())
    }

    /// Makes the directories usable for the service's user, which may be unable to create them. Root may
    /// also have restored or copied the files.
    pub(super) fn give(&self) -> CtlResult {
        Ok(self.gift.give()?)
    }
}

/// Returns the folders that the unit's variables mention as a data directory, even if the node gets
/// another one. They are only places to search for data.
fn mentioned_folders() -> CtlResult<Vec<PathBuf>> {
    let mut texts = vec![UNIT.property("Environment").map_err(failed)?];
    for (path, _) in UNIT.environment_files().map_err(failed)? {
        texts.extend(fs::read_to_string(path));
    }
    let lines = texts.iter().flat_map(|text| text.lines());
    let words = (lines.filter(|it| !it.starts_with('#'))).flat_map(str::split_whitespace);
    let values = words.filter_map(|word| Some(word.split_once("_DATA_DIR=")?.1));
    Ok(Vec::from_iter(values.map(|it| {
        Path::new(STATE).join(it.trim_matches(['"', '\'']))
    })))
}
