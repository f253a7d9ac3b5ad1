//! Removes old chains.
//!
//! No clock is asked for the age of a chain, because a wrong one would remove all but the newest. The age
//! is the time that the later files cover, and a long pause between two of them counts as a short one.
//!
//! Invariant: a chain is removed only if a later one of its history was verified. So the last chain before
//! a break stays until the operator removes it.

use std::cell::OnceCell;
use std::fs;
use std::path::Path;

use crate::backup::chain::{Chain, cannot, names};
use crate::backup::name::{folder_name, folder_number};
use crate::failure::Outcome;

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
    /// Returns for each chain how long ago both it ended and the next one began.
    fn ages(self, chains: &[Chain]) -> Vec<i64> {
        let mut covered = 0;
        let mut ends = Vec::new();
        let mut latest = None::<i64>;
        for chain in chains {
            // The clock went back if a chain ends before the one before it.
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

    /// Removes unfinished chains and old ones. `chains` are those of `directory`. A folder that cannot be
    /// removed keeps no other one.
    pub(super) fn remove_old(self, directory: &Path, chains: &[Chain]) -> Removal {
        let ages = self.ages(chains);
        let verified: Vec<_> = chains.iter().map(|_| OnceCell::new()).collect();
        let is_old = |position: usize| {
            let chain = &chains[position];
            let replaces_it = |other: usize| {
                let later = &chains[other];
                later.history == chain.history
                    && later.last().revision >= chain.last().revision
                    && *verified[other].get_or_init(|| later.verify(later.files.len()).is_ok())
            };
            let mut later = (position + 1..chains.len()).rev();
            self.age > 0 && ages[position] > self.age && later.any(replaces_it)
        };
        let mut outcome = Ok(());
        let positions: Vec<_> = (0..chains.len()).collect();
        for together in positions.chunk_by(|a, b| chains[*a].folder == chains[*b].folder) {
            if together.iter().copied().all(is_old) {
                let folder = &chains[together[0]].folder;
                let unfinished = folder.with_extension("part");
                let renamed = fs::rename(folder, unfinished);
                outcome = outcome.and(renamed.map_err(cannot("remove", folder)));
            }
        }
        Removal {
            outcome: outcome.and(remove_unfinished(directory)),
            is_newest_damaged: verified.last().is_some_and(|it| it.get() == Some(&false)),
        }
    }
}

/// The result of a run of the retention.
pub(super) struct Removal {
    /// The first error in removing expired or unfinished backups, or `Ok` if there was none.
    pub(super) outcome: Outcome,
    /// Whether the newest backup chain failed verification. False if it was not checked.
    pub(super) is_newest_damaged: bool,
}

fn remove_unfinished(directory: &Path) -> Outcome {
    let mut outcome = Ok(());
    for number in names(directory, |name| folder_number(name.strip_suffix(".part")?))? {
        let folder = directory.join(folder_name(number)).with_extension("part");
        outcome = outcome.and(fs::remove_dir_all(&folder).map_err(cannot("remove", &folder)));
    }
    outcome
}

#[cfg(test)]
mod tests {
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
    fn a_chain_ages_from_its_end_or_from_the_start_of_the_next() {
        assert_eq!(ages(&[&[0, 60], &[50, 90], &[120, 130]]), [75, 15, 5]);
    }

    #[test]
    fn a_folder_that_cannot_be_removed_keeps_no_other() {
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

    #[test]
    fn a_jump_of_the_clock_counts_as_a_short_pause() {
        let day = 86_400;
        assert_eq!(ages(&[&[0], &[10, day], &[day + 10]]), [115, 5, 5]);
        assert_eq!(ages(&[&[day], &[10, 20], &[30, 90]]), [75, 65, 5]);
    }
}
