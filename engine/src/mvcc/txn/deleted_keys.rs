//! Counts the keys that the deletions of a transaction remove from a range, in O(log n) for each
//! deletion and each range.
//!
//! The bounds of all deletions and ranges cut the key space into segments, and the store counts each
//! deleted segment once. A key's *rank* is the number of counted keys before it. A deletion is then an
//! interval of ranks, and a Fenwick tree sums the overlaps of these intervals with a range.

use std::ops::Bound;

use varve_types::KeyRange;

use crate::backend::Read;
use crate::mvcc::LATEST;
use crate::mvcc::error::Result;

/// A position between two keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Cut<'a> {
    At(&'a [u8], Side),
    /// After all keys.
    End,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Side {
    Before,
    After,
}

impl<'a> Cut<'a> {
    /// Returns the start and the end of `range`. They are equal if the range is empty.
    fn around(range: KeyRange<'a>) -> [Self; 2] {
        let before = |key| Self::At(key, Side::Before);
        match range {
            KeyRange::One(key) => [before(key), Self::At(key, Side::After)],
            KeyRange::From(key) => [before(key), Self::End],
            KeyRange::Between(key, end) => [before(key), before(end.max(key))],
        }
    }

    /// Returns the number of live keys between this cut and a later one.
    fn keys_until(self, end: Self, read: &dyn Read) -> Result<i64> {
        let start = match self {
            Self::At(key, Side::Before) => Bound::Included(key),
            Self::At(key, Side::After) => Bound::Excluded(key),
            Self::End => return Ok(0),
        };
        let end = match end {
            Self::At(key, Side::Before) => Bound::Excluded(key),
            Self::At(key, Side::After) => Bound::Included(key),
            Self::End => Bound::Unbounded,
        };
        Ok(read.sums(LATEST, (start, end))?.entries as i64)
    }
}

/// A sum over the bounds of deletions, in which a start is positive and an end negative.
#[derive(Debug, Clone, Copy, Default)]
struct BoundSum {
    bounds: i64,
    ranks: i64,
}

/// The keys that the deletions so far remove. A key counts once for each deletion that names it.
pub(in crate::mvcc) struct DeletedKeys<'a> {
    /// The bounds of all deletions and ranges, in order.
    cuts: Vec<Cut<'a>>,
    /// The rank of each cut.
    ranks: Vec<i64>,
    /// A Fenwick tree over the cuts.
    sums: Vec<BoundSum>,
}

impl<'a> DeletedKeys<'a> {
    /// Prepares to [add](Self::add) any of `deletions` and to [count](Self::count) any of `ranges`.
    /// Reads nothing if there is no range.
    pub(in crate::mvcc) fn new(
        read: &dyn Read,
        deletions: &[KeyRange<'a>],
        ranges: &[KeyRange<'a>],
    ) -> Result<Self> {
        let all = deletions.iter().chain(ranges);
        let mut cuts: Vec<_> = all.flat_map(|range| Cut::around(*range)).collect();
        cuts.sort_unstable();
        cuts.dedup();
        let mut deleted = Self {
            ranks: vec![0; cuts.len()],
            sums: vec![BoundSum::default(); cuts.len()],
            cuts,
        };
        if !ranges.is_empty() {
            deleted.rank_cuts(read, deletions)?;
        }
        Ok(deleted)
    }

    fn rank_cuts(&mut self, read: &dyn Read, deletions: &[KeyRange<'_>]) -> Result<()> {
        // For each cut, the last cut of the deletions that start there.
        let mut ends = vec![0; self.cuts.len()];
        for deletion in deletions {
            let [start, end] = self.positions(*deletion);
            ends[start] = ends[start].max(end);
        }
        let mut deleted_until = 0;
        for (at, pair) in self.cuts.windows(2).enumerate() {
            deleted_until = deleted_until.max(ends[at]);
            self.ranks[at + 1] = self.ranks[at];
            if at < deleted_until {
                self.ranks[at + 1] += pair[0].keys_until(pair[1], read)?;
            }
        }
        Ok(())
    }

    /// Returns the positions of the start and the end of `range` among the cuts.
    fn positions(&self, range: KeyRange<'_>) -> [usize; 2] {
        Cut::around(range).map(|cut| self.cuts.partition_point(|other| *other < cut))
    }

    pub(in crate::mvcc) fn add(&mut self, deletion: KeyRange<'_>) {
        let [start, end] = self.positions(deletion);
        for (position, sign) in [(start, 1), (end, -1)] {
            let mut node = position;
            while let Some(sum) = self.sums.get_mut(node) {
                sum.bounds += sign;
                sum.ranks += sign * self.ranks[position];
                node |= node + 1;
            }
        }
    }

    /// Returns the number of keys of `range` that the added deletions remove.
    pub(in crate::mvcc) fn count(&self, range: KeyRange<'_>) -> usize {
        let [start, end] = self.positions(range);
        (self.count_before(end) - self.count_before(start)) as usize
    }

    /// Returns the number of deleted keys before the cut at `position`. Each earlier start of a
    /// deletion adds its distance in ranks, and each earlier end subtracts its own.
    fn count_before(&self, position: usize) -> i64 {
        let mut keys = 0;
        let mut left = position;
        while left > 0 {
            let sum = self.sums[left - 1];
            keys += sum.bounds * self.ranks[position] - sum.ranks;
            left &= left - 1;
        }
        keys
    }
}
