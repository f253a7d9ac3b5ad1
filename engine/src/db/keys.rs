//! [`Keys`]: a range of keys, from any of Rust's ranges or a prefix.

use std::ops::{
    Bound, Range, RangeBounds, RangeFrom, RangeFull, RangeInclusive, RangeTo, RangeToInclusive,
};

use varve_types::KeyRange;

use crate::backend::successor;

/// A range of keys. Methods that take one also take any of Rust's ranges, and a [`KeyRange`].
///
/// Both ends of a range must have the same type: strings, slices, vectors, or arrays of one length.
/// A range whose end is before its start is empty.
///
/// ```
/// use varve_engine::db::{Keys, Kv, Options};
///
/// # let dir = tempfile::tempdir()?;
/// let kv = Kv::open(dir.path(), Options::default())?;
/// for key in ["group/staff", "user/ada", "user/grace"] {
///     kv.put(key, "")?;
/// }
/// assert_eq!(kv.range("group".."user/b")?.count(), 2);
/// assert_eq!(kv.range(..="user/grace")?.count(), 3);
/// kv.delete_range(Keys::prefix("user/"))?;
/// assert_eq!(kv.range(..)?.count(), 1);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, Clone)]
pub struct Keys {
    start: Vec<u8>,
    /// The upper bound. It is inclusive only for [`KeyRange::One`].
    end: Bound<Vec<u8>>,
}

impl Keys {
    /// Returns the keys that begin with `prefix`.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Self {
        KeyRange::new(prefix.as_ref(), &KeyRange::prefix_end(prefix.as_ref())).into()
    }

    /// Returns the same keys as a [`KeyRange`].
    pub fn as_range(&self) -> KeyRange<'_> {
        match &self.end {
            Bound::Included(_) => KeyRange::One(&self.start),
            Bound::Excluded(end) => KeyRange::Between(&self.start, end),
            Bound::Unbounded => KeyRange::From(&self.start),
        }
    }

    fn within<K: AsRef<[u8]>>(range: impl RangeBounds<K>) -> Self {
        let start = match range.start_bound() {
            Bound::Included(key) => key.as_ref().to_vec(),
            Bound::Excluded(key) => successor(key.as_ref()),
            Bound::Unbounded => Vec::new(),
        };
        let end = match range.end_bound() {
            Bound::Included(key) => Bound::Excluded(successor(key.as_ref())),
            end => end.map(|key| key.as_ref().to_vec()),
        };
        Self { start, end }
    }
}

impl From<KeyRange<'_>> for Keys {
    fn from(range: KeyRange<'_>) -> Self {
        let (KeyRange::One(start) | KeyRange::From(start) | KeyRange::Between(start, _)) = range;
        let start = start.to_vec();
        let end = range.bounds().1.map(<[u8]>::to_vec);
        Self { start, end }
    }
}

impl From<RangeFull> for Keys {
    fn from(all: RangeFull) -> Self {
        Self::within::<&[u8]>(all)
    }
}

macro_rules! from_ranges {
    ($($range:ty),+) => {$(
        impl<K: AsRef<[u8]>> From<$range> for Keys {
            fn from(range: $range) -> Self {
                Self::within::<K>(range)
            }
        }
    )+};
}

from_ranges! {
    Range<K>, RangeInclusive<K>, RangeFrom<K>, RangeTo<K>, RangeToInclusive<K>, (Bound<K>, Bound<K>)
}
