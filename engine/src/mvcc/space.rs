//! Space used by the keys under a prefix, by path component.
//!
//! The *directories* of a key are its parts up to each separator after the prefix. The
//! report has a line for each directory down to some depth, and for each key that ends
//! before another separator. A directory is followed by the lines inside it. A line costs
//! one seek and one lookup of sums, because the contents of a directory at the last level
//! are skipped.

use std::ops::{Bound, ControlFlow};

use varve_types::KeyRange;

use super::LATEST;
use super::error::Result;
use super::view::{LiveSums, View};
use crate::backend::{Direction, Read, first_key, is_empty};

/// The parameters of a space usage report: its key prefix, depth and page.
#[derive(Debug, Clone, Copy)]
pub struct SpaceQuery<'a> {
    /// The key prefix whose space usage is reported.
    pub prefix: &'a [u8],
    /// The delimiter that splits keys into path components, such as `/`. If it is empty, there are no
    /// directories.
    pub separator: &'a [u8],
    /// Number of directory levels below the queried prefix that the space usage report lists. 0 is treated as
    /// 1.
    pub depth: usize,
    /// The pagination cursor: the name of the last key or directory reported, and whether it is a
    /// directory.
    pub after: Option<(&'a [u8], bool)>,
}

/// One row of a space usage report: a directory or a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpaceLine {
    /// The key, or the directory with the separator that ends it.
    pub name: Vec<u8>,
    /// Whether this row of the space usage report covers a directory (a key prefix) instead of a single key.
    pub is_directory: bool,
    /// The count and total bytes of the live keys that this row of the space usage report covers.
    pub sums: LiveSums,
}

impl SpaceQuery<'_> {
    /// Returns the lengths of the directories of `key`, outermost first, down to the
    /// depth.
    fn directories<'k>(&'k self, key: &'k [u8]) -> impl Iterator<Item = usize> + 'k {
        let separator = self.separator;
        let mut at = self.prefix.len();
        let next = move || {
            let rest = key.get(at..)?;
            let mut windows = rest.windows(separator.len().max(1));
            let found = windows.position(|window| window == separator)?;
            at += found + separator.len();
            Some(at)
        };
        std::iter::from_fn(next).take(self.depth.max(1))
    }
}

impl View {
    /// Calls `visit` for the rows of the space usage report that `query` selects, until it returns
    /// `Break`. A line takes O(log n) on the B+tree, like [`View::live_sums`].
    ///
    /// # Errors
    /// Those [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn space(
        &self,
        query: &SpaceQuery<'_>,
        visit: &mut dyn FnMut(SpaceLine) -> ControlFlow<()>,
    ) -> Result<()> {
        let mut after = query.after.map(|(name, kind)| (name.to_vec(), kind));
        while let Some(line) = next_line(self, query, after.as_ref())? {
            after = Some((line.name.clone(), line.is_directory));
            if visit(line).is_break() {
                break;
            }
        }
        Ok(())
    }
}

fn next_line(
    view: &View,
    query: &SpaceQuery<'_>,
    after: Option<&(Vec<u8>, bool)>,
) -> Result<Option<SpaceLine>> {
    let Some(key) = next_key(view.read(), query, after)? else {
        return Ok(None);
    };
    // The directories that contain the previous line have already been reported.
    let is_new = |end: &usize| after.is_none_or(|(name, _)| !name.starts_with(&key[..*end]));
    let directory = query.directories(&key).find(is_new);
    let range_end;
    let (name, range) = match directory {
        Some(end) => {
            let name = &key[..end];
            range_end = KeyRange::prefix_end(name);
            (name, KeyRange::new(name, &range_end))
        }
        None => (&key[..], KeyRange::One(&key)),
    };
    Ok(Some(SpaceLine {
        name: name.to_vec(),
        is_directory: directory.is_some(),
        sums: view.live_sums(range)?,
    }))
}

/// Returns the first key that may produce a report row after `after`.
fn next_key(
    read: &dyn Read,
    query: &SpaceQuery<'_>,
    after: Option<&(Vec<u8>, bool)>,
) -> Result<Option<Vec<u8>>> {
    let prefix_end = KeyRange::prefix_end(query.prefix);
    let (_, end) = KeyRange::new(query.prefix, &prefix_end).bounds();
    let passed_end;
    let start = match after {
        None => Bound::Included(query.prefix),
        Some((key, false)) => Bound::Excluded(&key[..]),
        Some((name, true)) if query.directories(name).count() < query.depth.max(1) => {
            Bound::Included(&name[..])
        }
        Some((name, true)) => {
            passed_end = KeyRange::prefix_end(name);
            if passed_end == [0] {
                return Ok(None); // no key sorts after it
            }
            Bound::Included(&passed_end[..])
        }
    };
    if is_empty((start, end)) {
        return Ok(None);
    }
    let found = first_key(read, LATEST, (start, end), Direction::Forward)?;
    // If `after` is outside the prefix, the key found may be outside it too.
    Ok(found.filter(|key| key.starts_with(query.prefix)))
}
