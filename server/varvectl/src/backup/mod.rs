//! Continuous backups: a directory that [`follow`] writes, and from which any [`moment`] is restored.
//!
//! It has a folder for each *chain*: a full snapshot, and the incremental ones that continue it.
//!
//! ```text
//! 000007/00000000-20261224T180000Z-5120.snap     number, time, revision
//! 000007/00000001-20261224T180001Z-5188.snap
//! ```
//!
//! Invariants:
//! - A file or folder is unfinished if its name ends with `.part`. A finished file never changes.
//! - A file has no change that was made after the second in its name.

pub(crate) mod follow;
pub(crate) mod moment;

use std::fmt::{self, Display};
use std::io;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;

use crate::failure::{CtlError, Outcome, failed};
use crate::time::format_time;

const TIME_FORMAT: &str = "%Y%m%dT%H%M%SZ";
/// A chain gets a file after so many seconds even without changes, as a sign of life.
const QUIET_SECONDS: i64 = 60;

/// A file of a chain, as its name describes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ChainFile {
    /// 0 is the full snapshot.
    number: u32,
    /// Seconds since 1970.
    time: i64,
    revision: i64,
}

impl ChainFile {
    fn name(self) -> String {
        let time = Timestamp::from_second(self.time).unwrap_or_default();
        let time = time.strftime(TIME_FORMAT);
        format!("{:08}-{time}-{}.snap", self.number, self.revision)
    }

    fn parse(name: &str) -> Option<Self> {
        let (number, rest) = name.strip_suffix(".snap")?.split_once('-')?;
        let (time, revision) = rest.split_once('-')?;
        let time = DateTime::strptime(TIME_FORMAT, time).ok()?;
        let file = Self {
            number: number.parse().ok()?,
            time: Offset::UTC.to_timestamp(time).ok()?.as_second(),
            revision: revision.parse().ok()?,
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

/// A folder, and its files in order. It has at least one.
struct Chain {
    folder: PathBuf,
    files: Vec<ChainFile>,
}

impl Chain {
    /// Returns the chains in `directory`, oldest first. It may be the folder of one chain.
    fn all(directory: &Path) -> Outcome<Vec<Self>> {
        let numbers = names(directory, chain_number)?.into_iter();
        let folders = numbers.map(|number| directory.join(format!("{number:06}")));
        let mut chains = Vec::new();
        for folder in folders
            .chain([directory.to_owned()])
            .filter(|it| it.is_dir())
        {
            let files = names(&folder, ChainFile::parse)?;
            chains.extend((!files.is_empty()).then_some(Self { folder, files }));
        }
        Ok(chains)
    }

    fn last(&self) -> ChainFile {
        self.files[self.files.len() - 1]
    }

    fn path(&self, position: usize) -> PathBuf {
        self.folder.join(self.files[position].name())
    }

    /// Returns the position of the first file that is missing.
    fn gap(&self) -> Option<usize> {
        (0..).zip(&self.files).position(|(at, it)| it.number != at)
    }
}

/// Returns the last chain, unless the one before it got further while both were written.
fn newest(chains: &[Chain]) -> Option<&Chain> {
    let (last, older) = chains.split_last()?;
    let is_ahead = |it: &&Chain| {
        it.last().revision > last.last().revision
            && (last.files[0].time..=now()).contains(&it.last().time)
    };
    older.last().filter(is_ahead).or(Some(last))
}

fn chain_number(name: &str) -> Option<u32> {
    name.parse()
        .ok()
        .filter(|it| name.len() == 6 && format!("{it:06}") == name)
}

/// Returns the names in a folder that `parse` knows, in order.
fn names<T: Ord>(folder: &Path, parse: impl Fn(&str) -> Option<T>) -> Outcome<Vec<T>> {
    let mut known = Vec::new();
    for entry in folder.read_dir().map_err(cannot("read", folder))? {
        let name = entry.map_err(cannot("read", folder))?.file_name();
        known.extend(name.to_str().and_then(&parse));
    }
    known.sort_unstable();
    Ok(known)
}

fn cannot(action: &str, path: &Path) -> impl Fn(io::Error) -> CtlError {
    move |error| failed(format!("cannot {action} {}: {error}", path.display()))
}

fn now() -> i64 {
    Timestamp::now().as_second()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_one_spelling() {
        let name = "00000012-20261224T180000Z-77.snap";
        let file = ChainFile::parse(name).unwrap();
        assert_eq!(
            (file.number, file.time, file.revision),
            (12, 1_798_135_200, 77)
        );
        for at in 0..name.len() {
            for other in ["", "0", "9", "-", "+", " ", "ä", "99999999999999999999"] {
                let changed = format!("{}{other}{}", &name[..at], &name[at + 1..]);
                assert_eq!(ChainFile::parse(&changed) == Some(file), changed == name);
            }
        }
        assert_eq!(ChainFile::parse(&format!("{name}.part")), None);
    }
}
