//! Finds the files to inspect, and checks whether a process uses them.

use std::fs::{File, TryLockError};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use varve_engine::btree;
use varve_engine::disk::frozen::FrozenDisk;
use varve_engine::wal::inspect::{Item, walk};
use varve_raft::inspect::summary;
use varve_raft::layout::{LOCK_FILE, Layout, member_dir};

use super::TargetArgs;
use crate::failure::{CtlError, CtlResult, bail, failed};
use crate::output::note;

/// The files of a data directory, or one store file.
pub(super) struct InspectTarget {
    store: Option<PathBuf>,
    wal: Option<PathBuf>,
    path: PathBuf,
    /// A process has the directory open, so its files may change during the inspection.
    pub(super) is_in_use: bool,
    /// The file lock that prevents a node from starting on the directory during the inspection.
    _lock: Option<File>,
}

impl InspectTarget {
    pub(super) fn find(args: &TargetArgs) -> CtlResult<Self> {
        let path = &member_dir(&args.path);
        if Layout::of(&args.path) == Layout::Upgrading {
            let path = args.path.display();
            bail!("{path} is half upgraded: start the node once");
        }
        if !path.exists() {
            bail!("{}: no such file or directory", path.display());
        }
        let mut target = Self {
            store: None,
            wal: args.wal_dir.clone(),
            path: path.clone(),
            is_in_use: false,
            _lock: None,
        };
        let directory = if path.is_dir() {
            path.as_path()
        } else {
            target.store = Some(path.clone());
            path.parent().unwrap_or(Path::new("."))
        };
        target.lock(directory)?;
        if !path.is_dir() {
            return Ok(target);
        }
        let names = names(path)?;
        if target.wal.is_none() {
            let own = path.join("wal");
            let is_log = names.iter().any(|name| name.ends_with(".wal"));
            target.wal = if own.is_dir() {
                Some(own)
            } else {
                is_log.then(|| path.clone())
            };
        }
        target.store = store_of(path, &names, target.wal.as_deref());
        Ok(target)
    }

    fn lock(&mut self, directory: &Path) -> CtlResult {
        let path = directory.join(LOCK_FILE);
        let Ok(file) = File::open(&path) else {
            return Ok(()); // No node has used the directory, or it is a copy.
        };
        match file.try_lock_shared() {
            Ok(()) => self._lock = Some(file),
            Err(TryLockError::WouldBlock) => {
                self.is_in_use = true;
                note!(
                    "warning: a process uses {}: its files may change during the inspection, and an \
                     unfinished write may look like damage",
                    directory.display()
                );
            }
            Err(TryLockError::Error(error)) => {
                bail!("lock {}: {error}", path.display());
            }
        }
        Ok(())
    }

    /// Returns why the store cannot be inspected, if it belongs to another engine than the B+tree.
    pub(super) fn other_engine(&self) -> Option<String> {
        let path = self.store.as_ref().unwrap_or(&self.path);
        let engine =
            varve_engine::engines::engine_of(path).filter(|engine| engine != btree::NAME)?;
        Some(format!(
            "{} belongs to the engine {engine:?}, and inspect reads only stores of --engine btree",
            path.display()
        ))
    }

    pub(super) fn store(&self) -> CtlResult<&Path> {
        if let Some(why) = self.other_engine() {
            bail!("{why}");
        }
        let what = "B+tree store (store-NUMBER.db or tree.btree) here";
        self.store.as_deref().ok_or_else(|| self.lacks(what))
    }

    pub(super) fn wal(&self) -> CtlResult<&Path> {
        let what = "log here; give its directory with --wal-dir";
        self.wal.as_deref().ok_or_else(|| self.lacks(what))
    }

    fn lacks(&self, what: &str) -> CtlError {
        failed(format!("{}: there is no {what}", self.path.display()))
    }
}

fn names(directory: &Path) -> CtlResult<Vec<String>> {
    let reading = |error| failed(format!("list {}: {error}", directory.display()));
    let mut names = Vec::new();
    for entry in std::fs::read_dir(directory).map_err(reading)? {
        names.extend(entry.map_err(reading)?.file_name().into_string());
    }
    names.sort_unstable();
    Ok(names)
}

/// Returns the path of the store in use in `directory`, whose sorted entries are `names`. Prefers
/// the store file that the write-ahead log last refers to, then the store file with the highest
/// number, then the store of an embedded database.
fn store_of(directory: &Path, names: &[String], wal: Option<&Path>) -> Option<PathBuf> {
    let is_there = |name: &String| names.contains(name);
    let named = wal.and_then(newest_marker);
    let named = named.map(|number| format!("store-{number:06}.db"));
    if let Some(name) = named.filter(is_there) {
        return Some(directory.join(name));
    }
    let newest = names
        .iter()
        .rfind(|name| name.starts_with("store-") && name.ends_with(".db"));
    let embedded = names.iter().find(|name| *name == "tree.btree");
    let is_store = |name: &&String| {
        name.starts_with("tree.")
            && varve_engine::engines::engine_of(&directory.join(name)).is_some()
    };
    let embedded = embedded.or_else(|| names.iter().find(is_store));
    newest.or(embedded).map(|name| directory.join(name))
}

fn newest_marker(wal: &Path) -> Option<u64> {
    let mut newest = None;
    let walked = walk(&FrozenDisk::new(), wal, &mut |item| {
        if let Item::Record {
            header, payload, ..
        } = item
            && let Ok(summary) = summary(header.lsn, header.kind, payload)
        {
            newest = summary.store.or(newest);
        }
        ControlFlow::Continue(())
    });
    walked.ok().and(newest)
}
