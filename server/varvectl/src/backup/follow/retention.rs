//! Removes expired backup chains.
//!
//! The age of a chain is not taken from the wall clock, because a wrong clock would expire all
//! chains but the newest. The age is the sum of the gaps between the timestamps of all later files,
//! with each gap capped.
//!
//! Invariant: a chain is removed only if a later one of its history was verified. So the last chain
//! of each history stays until the operator removes it. Verifying can take minutes, so the folders
//! of both chains are read again just before the removal.

use std::cell::OnceCell;
use std::fs;
use std::path::Path;

use varve_engine::disk::Disk;
use varve_engine::disk::psync::PsyncDisk;

use crate::backup::chain::{Chain, cannot, names};
use crate::backup::name::{folder_name, folder_number};
use crate::failure::{CtlResult, bail};

/// How long chains are kept. All times are seconds.
#[derive(Clone, Copy)]
pub(super) struct Retention {
    /// The age in seconds above which a full snapshot and its increments may be removed. 0 keeps all.
    pub(super) age: i64,
    /// Cap in seconds on each gap between consecutive backup files, when the gaps are summed to give a
    /// backup's age. It keeps a clock jump from expiring all backups.
    pub(super) longest_pause: i64,
    /// Seconds since the last backup file was saved, by the monotonic clock. They add to the age of every
    /// backup.
    pub(super) idle: i64,
}

impl Retention {
    /// Returns the age of each chain: the time since it ended or since the next chain began,
    /// whichever is later.
    fn ages(self, chains: &[Chain]) -> Vec<i64> {
        let mut covered = 0;
        let mut ends = Vec::new();
        let mut latest = None::<i64>;
        for chain in chains {
            // If a chain ends earlier than its predecessor, the clock went back.
            latest = latest.map(|it| it.min(chain.last().time));
            for (position, file) in chain.files.iter().enumerate() {
                let pause = file.time - latest.unwrap_or(file.time);
                covered += pause.clamp(0, self.longest_pause);
                latest = latest.max(Some(file.time));
                if let (0, Some(end)) = (position, ends.last_mut()) {
                    *end = covered;
                }
            }
            ends.push(covered);
        }
        ends.iter().map(|end| covered - end + self.idle).collect()
    }

    /// Removes unfinished and expired chains. `chains` are the chains in `directory`. If a folder
    /// cannot be removed, the others are still removed.
    pub(super) fn remove_old(self, directory: &Path, chains: &[Chain]) -> Removal {
        let ages = self.ages(chains);
        let verified: Vec<_> = chains.iter().map(|_| OnceCell::new()).collect();
        let replacement_if_old = |position: usize| {
            let chain = &chains[position];
            let replaces_it = |&other: &usize| {
                let later = &chains[other];
                later.history == chain.history
                    && later.last().revision >= chain.last().revision
                    && *verified[other].get_or_init(|| later.verify(later.files.len()).is_ok())
            };
            if self.age == 0 || ages[position] <= self.age {
                return None;
            }
            let later = (position + 1..chains.len()).rev().find(replaces_it);
            later.map(|other| &chains[other])
        };
        let mut outcome = Ok(());
        let positions: Vec<_> = (0..chains.len()).collect();
        for together in positions.chunk_by(|a, b| chains[*a].folder == chains[*b].folder) {
            let replacements = together.iter().copied().map(replacement_if_old);
            if let Some(replacements) = replacements.collect::<Option<Vec<_>>>() {
                outcome = outcome.and(give_up(&chains[together[0]].folder, &replacements));
            }
        }
        Removal {
            outcome: outcome.and(remove_unfinished(directory)),
            is_newest_damaged: verified.last().is_some_and(|it| it.get() == Some(&false)),
        }
    }
}

/// The result of one retention run.
pub(super) struct Removal {
    /// The first error in removing expired or unfinished backups, or `Ok` if there was none.
    pub(super) outcome: CtlResult,
    /// Whether the newest backup chain failed verification. False if it was not checked.
    pub(super) is_newest_damaged: bool,
}

/// Marks `folder` for removal. Fails unless each chain in it ends no later than its counterpart in
/// `replacements`, and that counterpart is still complete in another folder.
fn give_up(folder: &Path, replacements: &[&Chain]) -> CtlResult {
    for (position, chain) in Chain::all(folder)?.iter().enumerate() {
        let is_replaced = replacements.get(position).is_some_and(|later| {
            later.folder != folder
                && later.last().revision >= chain.last().revision
                && is_still_whole(later)
        });
        if !is_replaced {
            bail!(
                "keeping {}: no later chain that is whole reaches its {}; find out what else changes \
                 this directory",
                folder.display(),
                chain.last()
            );
        }
    }
    let renamed = PsyncDisk.rename(folder, &folder.with_extension("part"));
    renamed.map_err(|error| cannot("remove", folder)(error.into_parts().3))
}

/// Returns whether all files of a chain exist, and its full snapshot is not truncated at either
/// end.
fn is_still_whole(chain: &Chain) -> bool {
    let mut paths = (0..chain.files.len()).map(|position| chain.path(position));
    paths.all(|path| path.exists()) && chain.looks_whole()
}

fn remove_unfinished(directory: &Path) -> CtlResult {
    let mut outcome = Ok(());
    for number in names(directory, |name| folder_number(name.strip_suffix(".part")?))? {
        let folder = directory.join(folder_name(number)).with_extension("part");
        outcome = outcome.and(fs::remove_dir_all(&folder).map_err(cannot("remove", &folder)));
    }
    outcome
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use varve_engine::engines::memory::Memory;
    use varve_engine::mvcc::{SnapshotFileWriter, SnapshotSource, Store};

    use super::*;
    use crate::backup::name::{ChainFile, HistoryId};

    fn ages(chains: &[&[i64]]) -> Vec<i64> {
        let file = |time: &i64| ChainFile {
            id: None,
            number: 0,
            revision: 1,
            time: *time,
        };
        let chain = |times: &&[i64]| Chain {
            folder: "".into(),
            history: HistoryId(0),
            files: times.iter().map(file).collect(),
        };
        let retention = Retention {
            age: 1,
            longest_pause: 100,
            idle: 5,
        };
        retention.ages(&chains.iter().map(chain).collect::<Vec<_>>())
    }

    #[test]
    fn a_backup_chains_age_counts_from_the_later_of_its_end_and_the_next_chains_start() {
        assert_eq!(ages(&[&[0, 60], &[50, 90], &[120, 130]]), [75, 15, 5]);
    }

    #[test]
    fn an_unfinished_backup_folder_that_cannot_be_removed_does_not_stop_the_removal_of_others() {
        let directory = tempfile::tempdir().unwrap();
        let unfinished = |number| {
            let folder = directory.path().join(folder_name(number));
            folder.with_extension("part")
        };
        fs::create_dir(unfinished(1)).unwrap();
        fs::write(unfinished(2), "no folder").unwrap();
        fs::create_dir(unfinished(3)).unwrap();
        assert!(remove_unfinished(directory.path()).is_err());
        assert!(!unfinished(1).exists() && !unfinished(3).exists());
    }

    fn empty_snapshot() -> Vec<u8> {
        let store = Store::open(Arc::new(Memory::new())).unwrap();
        let mut source = SnapshotSource::new(store.view());
        let mut writer = SnapshotFileWriter::new(Vec::new()).unwrap();
        while let Some(chunk) = source.next_chunk(1 << 16).unwrap() {
            writer.push(&chunk).unwrap();
        }
        writer.finish().unwrap().0
    }

    /// Writes a chain that has only a full snapshot, of an empty store.
    fn write_chain(folder: &Path, revision: i64) -> Chain {
        let file = ChainFile {
            id: None,
            number: 0,
            revision,
            time: revision,
        };
        fs::create_dir_all(folder).unwrap();
        fs::write(folder.join(file.name()), empty_snapshot()).unwrap();
        Chain {
            folder: folder.to_owned(),
            history: HistoryId(0),
            files: vec![file],
        }
    }

    #[test]
    fn a_backup_chain_is_removed_only_if_another_intact_chain_reaches_its_last_revision() {
        let directory = tempfile::tempdir().unwrap();
        let folder = |number| directory.path().join(folder_name(number));
        let old = write_chain(&folder(1), 5);
        let behind = write_chain(&folder(2), 4);
        let gone = write_chain(&folder(3), 6);
        fs::remove_dir_all(&gone.folder).unwrap();
        let cut = write_chain(&folder(4), 6);
        fs::write(cut.path(0), "").unwrap();
        for wrong in [&[][..], &[&old], &[&behind], &[&gone], &[&cut]] {
            let refusal = give_up(&old.folder, wrong).unwrap_err().to_string();
            assert!(refusal.contains("keeping "), "{refusal}");
            assert!(old.path(0).exists());
        }
        give_up(&old.folder, &[&write_chain(&folder(5), 5)]).unwrap();
        assert!(!old.folder.exists());
    }

    #[test]
    fn a_clock_jump_adds_only_a_capped_amount_to_the_age_of_a_backup_chain() {
        let day = 86_400;
        assert_eq!(ages(&[&[0], &[10, day], &[day + 10]]), [115, 5, 5]);
        assert_eq!(ages(&[&[day], &[10, 20], &[30, 90]]), [75, 65, 5]);
    }
}
