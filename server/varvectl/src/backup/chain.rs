//! Finds the backup chains (each a full snapshot and its increments) in a directory, and verifies
//! their files.

use std::io;
use std::path::{Path, PathBuf};

use varve_engine::mvcc::{SnapshotFact, SnapshotInfo};

use super::name::{ChainFile, HistoryId, folder_name, folder_number, idle_note};
use crate::failure::{CtlError, CtlResult, bail, failed};
use crate::restore::{continues, of_file, open_snapshot, outline};

/// The files of a chain, in order. It has at least one.
#[derive(Debug, Clone)]
pub(super) struct Chain {
    /// The folder with the chain's snapshot files. It may hold other chains too, if several backup
    /// directories were copied into one.
    pub(super) folder: PathBuf,
    pub(super) history: HistoryId,
    pub(super) files: Vec<ChainFile>,
}

impl Chain {
    /// Returns the chains in `directory`, in the order of their folders. `directory` may also be
    /// the folder of a single chain.
    pub(super) fn all(directory: &Path) -> CtlResult<Vec<Self>> {
        let numbers = names(directory, folder_number)?.into_iter();
        let folders = numbers.map(|number| directory.join(folder_name(number)));
        let mut chains = Vec::new();
        for folder in folders.chain([directory.to_owned()]) {
            if !folder.is_dir() {
                continue;
            }
            let files = names(&folder, ChainFile::parse)?;
            for files in files.chunk_by(|one, other| one.id == other.id) {
                chains.push(Self {
                    folder: folder.clone(),
                    history: files[0].id.map_or(HistoryId(0), |id| id.history),
                    files: without_doubles(&folder, files),
                });
            }
        }
        number_unnamed_histories(&mut chains);
        Ok(chains)
    }

    pub(super) fn first(&self) -> ChainFile {
        self.files[0]
    }

    pub(super) fn last(&self) -> ChainFile {
        self.files[self.files.len() - 1]
    }

    pub(super) fn path(&self, position: usize) -> PathBuf {
        self.folder.join(self.files[position].name())
    }

    /// Returns the last second in which the backup saw the cluster in the state of a file.
    pub(super) fn last_seen(&self, position: usize) -> i64 {
        let note = std::fs::read_to_string(idle_note(&self.path(position)));
        let second = note.ok().and_then(|text| text.trim().parse().ok());
        self.files[position].time.max(second.unwrap_or(0))
    }

    /// Returns whether no file of the chain is missing, and the full snapshot is not truncated at
    /// either end.
    pub(super) fn looks_whole(&self) -> bool {
        self.last().number as usize == self.files.len() - 1 && outline(&self.path(0)).is_ok()
    }

    /// Reads the whole file at `position` in the chain, and verifies that it continues `older`.
    /// Returns the store state after that file.
    pub(super) fn verify_file(
        &self,
        position: usize,
        older: Option<SnapshotInfo>,
        tell: impl FnMut(SnapshotFact<'_>),
    ) -> CtlResult<SnapshotInfo> {
        let file = self.files[position];
        if file.number as usize != position {
            let folder = self.folder.display();
            bail!("{folder} has a gap: file {position} is missing");
        }
        let path = self.path(position);
        let check = open_snapshot(&path)?.verify_and_tell(tell);
        match continues(&path, &check.map_err(of_file(&path))?, older)? {
            Some(info) if info.revision == file.revision => Ok(info),
            _ => bail!("{} has another revision than its name", path.display()),
        }
    }

    /// Verifies the first `count` files. Returns the store state after them, or the position and
    /// the error of the first bad file.
    pub(super) fn verify(&self, count: usize) -> Result<SnapshotInfo, (usize, CtlError)> {
        let mut state = None;
        for position in 0..count {
            let verified = self.verify_file(position, state, |_| {});
            state = Some(verified.map_err(|fault| (position, fault))?);
        }
        Ok(state.unwrap_or_default())
    }
}

/// Keeps one file per sequence number: the file that the next file continues. Two backup processes
/// may both write the same number before one notices the other.
fn without_doubles(folder: &Path, files: &[ChainFile]) -> Vec<ChainFile> {
    let mut kept: Vec<ChainFile> = Vec::with_capacity(files.len());
    for doubles in files
        .chunk_by(|one, other| one.number == other.number)
        .rev()
    {
        let next = kept.last().filter(|_| doubles.len() > 1);
        let since = next.and_then(|next| outline(&folder.join(next.name())).ok()?.since());
        let continued = doubles.iter().find(|it| Some(it.revision) == since);
        kept.extend(continued.or(doubles.last()));
    }
    kept.reverse();
    kept
}

/// Groups the backup chains of release 0.1.0, which have no ids, into histories. A new history
/// begins wherever the revision has decreased. The newest history takes the id of the chains that
/// continue it.
fn number_unnamed_histories(chains: &mut [Chain]) {
    let mut history = HistoryId(0);
    let mut named = chains.iter().filter_map(|chain| chain.first().id);
    let heir = named
        .find(|id| id.history.continues(history))
        .map(|id| id.history);
    let mut successor = None::<ChainFile>;
    for chain in chains.iter_mut().rev().filter(|it| it.first().id.is_none()) {
        if let Some(next) = successor {
            let reached = chain.files.iter().rfind(|it| it.time < next.time);
            history.0 += u32::from(next.revision < reached.unwrap_or(&chain.first()).revision);
        }
        chain.history = heir.filter(|_| history.0 == 0).unwrap_or(history);
        successor = Some(chain.first());
    }
}

/// Returns the file names in a folder that `parse` accepts, parsed and sorted.
pub(super) fn names<T: Ord>(folder: &Path, parse: impl Fn(&str) -> Option<T>) -> CtlResult<Vec<T>> {
    let mut known = Vec::new();
    for entry in folder.read_dir().map_err(cannot("read", folder))? {
        let name = entry.map_err(cannot("read", folder))?.file_name();
        known.extend(name.to_str().and_then(&parse));
    }
    known.sort_unstable();
    Ok(known)
}

pub(super) fn cannot(action: &str, path: &Path) -> impl Fn(io::Error) -> CtlError {
    move |error| failed(format!("cannot {action} {}: {error}", path.display()))
}
