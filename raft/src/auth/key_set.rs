//! Sets of keys, as sorted intervals that do not touch.

use std::sync::{Arc, OnceLock};

use varve_engine::mvcc::MvccError;
use varve_types::{Access, KeyRange, Permission};

use super::FoundKey;

/// The keys that a set of roles allows to read and to write. They are computed on first use, and
/// clones share them.
#[derive(Debug, Clone, Default)]
pub(super) struct AllowedKeys(Arc<OnceLock<KeySets>>);

#[derive(Debug)]
pub(super) struct KeySets {
    pub(super) reads: KeySet,
    pub(super) writes: KeySet,
}

impl AllowedKeys {
    /// Returns the keys. Visits `permissions` only at the first call.
    pub(super) fn get<'a>(
        &self,
        permissions: impl Iterator<Item = &'a Permission> + Clone,
    ) -> &KeySets {
        self.0.get_or_init(|| KeySets {
            reads: KeySet::readable(permissions.clone()),
            writes: KeySet::writable(permissions),
        })
    }

    #[cfg(test)]
    pub(super) fn is_computed(&self) -> bool {
        self.0.get().is_some()
    }
}

/// The keys follow from the roles, so they never tell two users apart.
impl PartialEq for AllowedKeys {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for AllowedKeys {}

/// A set of keys.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct KeySet(Vec<Interval>);

/// A key range that starts at `first`. `end` is its exclusive upper bound, if it has one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Interval {
    first: Vec<u8>,
    end: Option<Vec<u8>>,
}

impl Interval {
    fn new(range: KeyRange<'_>) -> Self {
        let (first, end) = match range {
            KeyRange::One(key) => (key, Some([key, b"\0"].concat())),
            KeyRange::From(key) => (key, None),
            KeyRange::Between(key, end) => (key, Some(end.to_vec())),
        };
        Self {
            first: first.to_vec(),
            end,
        }
    }

    /// Returns whether the interval ends before the exclusive bound `end`. `None` means unbounded.
    fn ends_before(&self, end: Option<&[u8]>) -> bool {
        match (&self.end, end) {
            (None, _) => false,
            (Some(_), None) => true,
            (Some(own), Some(end)) => own[..] < *end,
        }
    }
}

impl KeySet {
    /// Returns the keys that the permissions allow to read.
    pub(super) fn readable<'a>(permissions: impl Iterator<Item = &'a Permission>) -> Self {
        Self::new(permissions.filter(|one| one.access != Access::Write))
    }

    /// Returns the keys that the permissions allow to write.
    pub(super) fn writable<'a>(permissions: impl Iterator<Item = &'a Permission>) -> Self {
        Self::new(permissions.filter(|one| one.access != Access::Read))
    }

    fn new<'a>(permissions: impl Iterator<Item = &'a Permission>) -> Self {
        let mut intervals: Vec<_> = permissions.map(|one| Interval::new(one.range())).collect();
        intervals.sort_unstable();
        let mut merged: Vec<Interval> = Vec::new();
        for next in intervals {
            match merged.last_mut() {
                Some(last) if !last.ends_before(Some(&next.first)) => {
                    if last.ends_before(next.end.as_deref()) {
                        last.end = next.end;
                    }
                }
                _ => merged.push(next),
            }
        }
        Self(merged)
    }

    /// Returns the interval that contains `key`.
    fn around(&self, key: &[u8]) -> Option<&Interval> {
        let behind = self.0.partition_point(|one| one.first[..] <= *key);
        let last = self.0[..behind].last()?;
        let is_inside = last.end.as_ref().is_none_or(|end| *key < end[..]);
        is_inside.then_some(last)
    }

    /// Returns whether all keys of `range` are in the set.
    pub(super) fn contains(&self, range: KeyRange<'_>) -> bool {
        let wanted = Interval::new(range);
        let around = || self.around(&wanted.first);
        range.is_empty() || around().is_some_and(|one| !one.ends_before(wanted.end.as_deref()))
    }

    /// Returns whether the set contains every key that `next` yields. `next` returns the first key
    /// at or after its argument. After a key in one of the intervals, the search skips to the end
    /// of that interval.
    pub(super) fn contains_all(&self, next: &dyn Fn(&[u8]) -> FoundKey) -> Result<bool, MvccError> {
        let mut from: &[u8] = b"";
        while let Some(key) = next(from)? {
            match self.around(&key) {
                Some(Interval { end: Some(end), .. }) => from = end,
                around => return Ok(around.is_some()),
            }
        }
        Ok(true)
    }
}
