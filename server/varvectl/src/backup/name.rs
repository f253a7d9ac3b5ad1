//! The names of a backup's folders and files.

use std::fmt::{self, Display};
use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;

use crate::time::format_time;

const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";

/// Returns the path of the note beside the snapshot file `file`. The note holds the last second, counted
/// from 1970, in which the backup saw the cluster still in that file's state. It is a hidden file, so that
/// the shell's `*` names only snapshots.
pub(super) fn idle_note(file: &Path) -> PathBuf {
    let name = file.file_stem().unwrap_or_default().display();
    file.with_file_name(format!(".{name}.idle"))
}

/// Returns a random id of eight hexadecimal digits.
pub(super) fn random_id() -> u32 {
    RandomState::new().hash_one(0) as u32 | 0x1000_0000
}

/// The id of a backup history. Histories whose chains have no [`ChainId`] are numbered from 0,
/// newest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HistoryId(pub(super) u32);

impl HistoryId {
    /// Shifts a random id into the range that marks a history as the continuation of backups from
    /// release 0.1.0, whose chains have no [`ChainId`].
    pub(super) fn after_unnamed(self) -> Self {
        Self(self.0 >> 4)
    }

    /// Returns whether this history continues the history `older`: either the ids are equal, or
    /// `older` is from release 0.1.0 and this id marks a continuation of such backups.
    pub(super) fn continues(self, older: Self) -> bool {
        let began_unnamed = (1 << 24..1 << 28).contains(&self.0);
        self == older || began_unnamed && older.0 < 1 << 24
    }
}

impl Display for HistoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

impl FromStr for HistoryId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let id = u32::from_str_radix(text.trim(), 16).map(Self);
        id.map_err(|_| "expected eight hexadecimal digits, as `snapshot status` prints them")
    }
}

/// The id of a chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ChainId {
    /// The upper 32 bits of the cluster's id, see [`short_cluster_id`].
    pub(super) cluster: u32,
    pub(super) history: HistoryId,
    pub(super) chain: u32,
}

/// Returns the upper 32 bits of a cluster's id.
pub(super) fn short_cluster_id(id: u64) -> u32 {
    (id >> 32) as u32
}

impl ChainId {
    fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split('.').map(|it| u32::from_str_radix(it, 16).ok());
        Some(Self {
            cluster: numbers.next()??,
            history: HistoryId(numbers.next()??),
            chain: numbers.next()??,
        })
    }
}

/// A file of a chain, as its name describes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ChainFile {
    /// The id of the backup chain (a full snapshot and its increments) that the file belongs to. `None` for
    /// files of release 0.1.0, which wrote no id.
    pub(super) id: Option<ChainId>,
    /// The file's position in its chain. 0 is the full snapshot.
    pub(super) number: u32,
    pub(super) revision: i64,
    /// The file's timestamp in seconds since 1970.
    pub(super) time: i64,
}

impl ChainFile {
    pub(super) fn name(self) -> String {
        let time = Timestamp::from_second(self.time).unwrap_or_default();
        let time = time.strftime(TIME_FORMAT);
        let id = match self.id {
            Some(id) => format!("{:08x}.{}.{:08x}-", id.cluster, id.history, id.chain),
            None => String::new(),
        };
        format!("{:08}-{time}-{id}{}.snap", self.number, self.revision)
    }

    pub(super) fn parse(name: &str) -> Option<Self> {
        let (number, rest) = name.strip_suffix(".snap")?.split_once('-')?;
        let (time, rest) = rest.split_once('-')?;
        let (id, revision) = match rest.split_once('-') {
            Some((id, revision)) => (Some(ChainId::parse(id)?), revision),
            None => (None, rest),
        };
        let time = DateTime::strptime(TIME_FORMAT, time).ok()?;
        let file = Self {
            id,
            number: number.parse().ok()?,
            revision: revision.parse().ok()?,
            time: Offset::UTC.to_timestamp(time).ok()?.as_second(),
        };
        (file.name() == name).then_some(file)
    }
}

impl Display for ChainFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = format_time(self.time).unwrap_or_default();
        write!(f, "{time} (revision {})", self.revision)
    }
}

pub(super) fn folder_name(number: u32) -> String {
    format!("{number:06}")
}

pub(super) fn folder_number(name: &str) -> Option<u32> {
    let number = name.parse().ok()?;
    (name.len() == 6 && folder_name(number) == name).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_file_name_with_a_changed_character_does_not_parse_to_the_same_file() {
        for name in [
            "00000012-20261224T180000Z-77.snap",
            "00000012-20261224T180000Z-000a9cd7.51c2e0b4.9e8f7a6b-77.snap",
        ] {
            let file = ChainFile::parse(name).unwrap();
            assert_eq!(
                (file.number, file.time, file.revision),
                (12, 1_798_135_200, 77)
            );
            for at in 0..name.len() {
                for other in [
                    "",
                    "0",
                    "9",
                    "-",
                    "+",
                    ".",
                    " ",
                    "ä",
                    "99999999999999999999",
                ] {
                    let changed = format!("{}{other}{}", &name[..at], &name[at + 1..]);
                    assert_eq!(ChainFile::parse(&changed) == Some(file), changed == name);
                }
            }
            assert_eq!(ChainFile::parse(&format!("{name}.part")), None);
        }
    }
}
