//! Finds the last revision of a given second for a point-in-time restore, using two clocks that may
//! both be wrong.
//!
//! The leader timestamps each write. The backup process timestamps each file, so a write lies
//! between the time of its file and that of the previous file. If the two clocks agree, the
//! leader's time is used. Otherwise a write counts as before or after the requested second only if
//! both clocks say so, or if the order of revisions proves it.

use super::name::ChainFile;
use crate::tuning::BACKUP_CLOCK_SKEW_SECONDS;

/// The leader's timestamp for the revisions from `revision` up to the next mark. `time` is `None`
/// if it is unknown.
#[derive(Debug, Clone, Copy)]
pub(super) struct Mark {
    pub(super) revision: i64,
    pub(super) time: Option<i64>,
}

/// The result of a search for the revision at a given time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Found {
    Revision(i64),
    /// The full snapshot already has writes from after the requested second.
    TooEarly,
    /// The requested second ends at one of the revisions from `least` to `most`.
    Unknown {
        least: i64,
        most: i64,
    },
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Before,
    After,
    Unknown,
}

/// A search for the revision at the end of a given second, in the files of one chain.
pub(super) struct Timeline {
    second: i64,
    /// The backup file that was last added to this timeline.
    previous: Option<ChainFile>,
    /// The time, in Unix seconds, of the newest revision in the backup files read so far, if known.
    last_time: Option<i64>,
    /// Lower bound of the revision for a point-in-time restore: the newest one certainly written by the
    /// requested time (`--at`).
    least: Option<i64>,
    /// Upper bound of the revision for a point-in-time restore: the newest one possibly written by the
    /// requested time (`--at`).
    most: Option<i64>,
    /// Whether a revision has been seen that was certainly written after the restore's target time.
    is_over: bool,
}

impl Timeline {
    pub(super) fn new(second: i64) -> Self {
        Self {
            second,
            previous: None,
            last_time: None,
            least: None,
            most: None,
            is_over: false,
        }
    }

    /// Returns whether further files cannot change the result.
    pub(super) fn is_over(&self) -> bool {
        self.is_over
    }

    /// Adds the next file of the backup chain. For a full snapshot, only the last timestamp is
    /// used.
    pub(super) fn add(&mut self, file: ChainFile, marks: &[Mark]) {
        match self.previous {
            None => {
                self.last_time = marks.last().and_then(|mark| mark.time);
                self.pass(file, file.revision);
            }
            Some(previous) => {
                let mut passed = previous.revision;
                for mark in marks {
                    if mark.revision - 1 > passed {
                        passed = mark.revision - 1;
                        self.pass(file, passed);
                    }
                    self.last_time = mark.time;
                }
                if file.revision > passed {
                    self.pass(file, file.revision);
                }
            }
        }
        self.previous = Some(file);
    }

    /// Updates the search's bounds with the revisions of `file` up to `last`, which all have the
    /// timestamp `last_time`.
    fn pass(&mut self, file: ChainFile, last: i64) {
        let side = self.side(file);
        self.is_over |= side == Side::After;
        if !self.is_over {
            self.most = Some(last);
            if side == Side::Before {
                self.least = Some(last);
            }
        }
    }

    fn side(&self, file: ChainFile) -> Side {
        let opened = self.previous.map_or(0, |previous| previous.time);
        let by_follower = if file.time <= self.second {
            Side::Before
        } else if opened > self.second {
            Side::After
        } else {
            Side::Unknown
        };
        let Some(time) = self.last_time else {
            return by_follower;
        };
        let by_leader = if time <= self.second {
            Side::Before
        } else {
            Side::After
        };
        let plausible = opened - BACKUP_CLOCK_SKEW_SECONDS..=file.time + BACKUP_CLOCK_SKEW_SECONDS;
        if plausible.contains(&time) || by_leader == by_follower {
            by_leader
        } else {
            Side::Unknown
        }
    }

    pub(super) fn found(&self) -> Found {
        match (self.least, self.most) {
            (_, None) => Found::TooEarly,
            (Some(least), Some(most)) if least == most => Found::Revision(most),
            (least, Some(most)) => Found::Unknown {
                least: least.unwrap_or(1),
                most,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const YEAR: i64 = 365 * 86_400;

    /// Searches files that are each given by their time and the times of their writes. The first
    /// write has revision 2.
    fn find(second: i64, files: &[(i64, &[i64])]) -> Found {
        let mut timeline = Timeline::new(second);
        let mut revision = 1;
        for (number, (time, writes)) in (0..).zip(files) {
            let marks = writes.iter().map(|time| {
                revision += 1;
                let time = (*time > 0).then_some(*time);
                Mark { revision, time }
            });
            let marks: Vec<_> = marks.collect();
            let file = ChainFile {
                id: None,
                number,
                revision,
                time: *time,
            };
            timeline.add(file, &marks);
        }
        timeline.found()
    }

    #[test]
    fn a_point_in_time_restore_uses_the_leaders_timestamps_if_the_backup_hosts_clock_agrees() {
        let files: &[(_, &[_])] = &[(100, &[90, 103]), (200, &[150, 160]), (201, &[195])];
        let found = [102, 103, 149, 150, 194, 195].map(|second| find(second, files));
        let later = [3, 3, 4, 5, 6].map(Found::Revision);
        assert_eq!((found[0], &found[1..]), (Found::TooEarly, &later[..]));
    }

    #[test]
    fn writes_without_timestamps_make_the_restore_revision_unknown_only_between_backup_files() {
        let files: &[(_, &[_])] = &[(100, &[90]), (200, &[0, 0]), (201, &[201])];
        assert_eq!(find(150, files), Found::Unknown { least: 2, most: 4 });
        assert_eq!(find(200, files), Found::Revision(4));
    }

    #[test]
    fn a_wrong_timestamp_makes_the_restore_revision_unknown_only_until_a_correct_one_follows() {
        let files: &[(_, &[_])] = &[(100, &[YEAR]), (110, &[110]), (112, &[112])];
        assert_eq!(find(105, files), Found::Unknown { least: 1, most: 2 });
        assert_eq!(find(111, files), Found::Revision(3));
    }

    #[test]
    fn after_a_clock_jump_on_the_backup_host_the_restore_revision_is_unknown_instead_of_too_old() {
        let files: &[(_, &[_])] = &[(100, &[90]), (YEAR, &[101]), (YEAR + 1, &[102, 103])];
        assert_eq!(
            find(102, files),
            Found::Unknown {
                least: 3,
                most: 5 - 1
            }
        );
    }

    /// In each run, one clock is right and the other makes large jumps.
    #[test]
    fn a_point_in_time_restore_finds_no_wrong_revision_despite_random_clock_jumps() {
        let mut seed = 62;
        let mut below = |bound: u64| (varve_engine::random::next(&mut seed) % bound) as i64;
        let mut exact = 0;
        for run in 0..2000 {
            let mut now = 2 * YEAR;
            let mut truth = vec![];
            let mut files = vec![(now, vec![])];
            for _ in 0..8 {
                let jump = [0, 0, 0, YEAR, -YEAR][below(5) as usize];
                let mut writes = Vec::new();
                for _ in 0..below(4) {
                    now += below(3) * below(30);
                    truth.push(now);
                    let dated = if run % 2 == 0 { now + jump } else { now };
                    let is_lost = run % 2 == 0 && below(10) == 0;
                    writes.push(if is_lost { 0 } else { dated });
                }
                now += below(3);
                files.push((if run % 2 == 1 { now + jump } else { now }, writes));
            }
            let files: Vec<_> = files.iter().map(|(time, it)| (*time, &it[..])).collect();
            let second = 2 * YEAR + below((now - 2 * YEAR + 1) as u64);
            let expected = 1 + truth.iter().filter(|time| **time <= second).count() as i64;
            let is_true = match find(second, &files) {
                Found::Revision(revision) => {
                    exact += 1;
                    revision == expected
                }
                Found::Unknown { least, most } => (least..=most).contains(&expected),
                Found::TooEarly => false,
            };
            assert!(is_true, "run {run}: {second} in {files:?}");
        }
        assert!(exact > 700, "{exact}");
    }
}
