//! The recorded calls to a storage engine, with their results and their encoding.

use std::ops::Bound;

use crate::backend::{Bounds, Direction, MAX_TREES, Sums, TreeId};
use crate::varint;

/// The snapshot number that marks a traced read as made in the open write batch. Real snapshots have higher
/// numbers.
pub const BATCH: u64 = 0;

/// Maximum length of a value in a valid trace.
pub const MAX_VALUE_BYTES: usize = 256 << 20;

/// One recorded call to a storage engine. Fields named `length` hold the length of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(missing_docs)] // The fields are the parameters and the result of the method.
pub enum Call<'t> {
    /// An entry that the store had at the start. These come before all other calls.
    Stored {
        tree: TreeId,
        key: &'t [u8],
        length: usize,
    },
    /// The timestamp of the following calls, in microseconds since the start.
    Time(u64),
    /// Takes a snapshot, and gives it a number.
    Snapshot(u64),
    /// Drops the snapshot of this number.
    Release(u64),
    /// A `get`, or a `peek`.
    Get {
        from: u64,
        tree: TreeId,
        key: &'t [u8],
        is_peek: bool,
        length: Option<usize>,
    },
    /// A `scan`, or a `peek_scan`. Its visitor may have stopped it at the last entry that it `found`.
    Scan {
        from: u64,
        tree: TreeId,
        bounds: Bounds<'t>,
        direction: Direction,
        is_peek: bool,
        is_stopped: bool,
        found: Sums,
    },
    /// A call of `sums`.
    Sums {
        from: u64,
        tree: TreeId,
        bounds: Bounds<'t>,
        found: Sums,
    },
    /// Begins a batch. Only calls of this batch follow, until it is published or dropped.
    Begin,
    /// A `put`, or a `put_placed`.
    Put {
        tree: TreeId,
        key: &'t [u8],
        length: usize,
        is_near: bool,
    },
    /// A `put_and_keep`. The old value is stored under another key, after a prefix of `head_length`
    /// bytes.
    PutAndKeep {
        tree: TreeId,
        key: &'t [u8],
        length: usize,
        keep_tree: TreeId,
        keep_key: &'t [u8],
        head_length: usize,
    },
    /// A `delete`.
    Delete {
        tree: TreeId,
        key: &'t [u8],
        existed: bool,
    },
    /// A `delete_range`.
    DeleteRange {
        tree: TreeId,
        bounds: Bounds<'t>,
        count: u64,
    },
    /// Publishes the batch.
    Publish,
    /// Drops the batch.
    Abandon,
    /// Begins a checkpoint, which runs concurrently with the following calls.
    Checkpoint,
}

/// A field of a call.
trait Field<'t>: Sized {
    fn put(self, out: &mut Vec<u8>);
    fn take(input: &mut &'t [u8]) -> Option<Self>;

    /// Calls `each` with every key in the field.
    fn keys(self, _each: &mut impl FnMut(&'t [u8])) {}
}

/// Implements the encoding from a table: the first byte of each call, and its fields in their order.
macro_rules! calls {
    ($($tag:literal $name:ident { $($field:tt: $value:ident),* })*) => {
        impl<'t> Call<'t> {
            #[inline]
            pub(super) fn encode(self, out: &mut Vec<u8>) {
                match self {
                    $(Self::$name { $($field: $value),* } => {
                        out.push($tag);
                        $($value.put(out);)*
                    })*
                }
            }

            /// Takes a call off the front of `input`. Returns `None` if there is no valid one.
            pub(super) fn decode(input: &mut &'t [u8]) -> Option<Self> {
                match varint::take(input)? {
                    $($tag => Some(Self::$name { $($field: Field::take(input)?),* }),)*
                    _ => None,
                }
            }

            /// Calls `each` with every key of the call, including the keys of bounds.
            pub(super) fn keys(self, each: &mut impl FnMut(&'t [u8])) {
                match self {
                    $(Self::$name { $($field: $value),* } => { $($value.keys(each);)* })*
                }
            }
        }
    };
}

calls! {
    1 Stored { tree: a, key: b, length: c }
    2 Time { 0: a }
    3 Snapshot { 0: a }
    4 Release { 0: a }
    5 Get { from: a, tree: b, key: c, is_peek: d, length: e }
    6 Scan { from: a, tree: b, bounds: c, direction: d, is_peek: e, is_stopped: f, found: g }
    7 Sums { from: a, tree: b, bounds: c, found: d }
    8 Begin {}
    9 Put { tree: a, key: b, length: c, is_near: d }
    10 PutAndKeep { tree: a, key: b, length: c, keep_tree: d, keep_key: e, head_length: f }
    11 Delete { tree: a, key: b, existed: c }
    12 DeleteRange { tree: a, bounds: b, count: c }
    13 Publish {}
    14 Abandon {}
    15 Checkpoint {}
}

impl Field<'_> for u64 {
    fn put(self, out: &mut Vec<u8>) {
        varint::put(out, self);
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        varint::take(input)
    }
}

/// Encodes a length.
impl Field<'_> for usize {
    fn put(self, out: &mut Vec<u8>) {
        varint::put(out, self as u64);
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        varint::take_usize(input).filter(|length| *length <= MAX_VALUE_BYTES)
    }
}

impl Field<'_> for Option<usize> {
    fn put(self, out: &mut Vec<u8>) {
        self.map_or(0, |length| length + 1).put(out);
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        Some(varint::take_usize(input)?.checked_sub(1))
    }
}

impl Field<'_> for bool {
    fn put(self, out: &mut Vec<u8>) {
        out.push(self.into());
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        varint::take(input).filter(|it| *it <= 1).map(|it| it == 1)
    }
}

impl Field<'_> for Direction {
    fn put(self, out: &mut Vec<u8>) {
        (self == Self::Backward).put(out);
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        let is_backward = bool::take(input)?;
        Some(if is_backward {
            Self::Backward
        } else {
            Self::Forward
        })
    }
}

impl Field<'_> for TreeId {
    fn put(self, out: &mut Vec<u8>) {
        out.push(self.0);
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        let tree = varint::take_usize(input).filter(|tree| *tree < MAX_TREES)?;
        Some(Self(tree as u8))
    }
}

impl Field<'_> for Sums {
    fn put(self, out: &mut Vec<u8>) {
        self.entries.put(out);
        self.bytes.put(out);
    }

    fn take(input: &mut &[u8]) -> Option<Self> {
        let entries = varint::take(input)?;
        let bytes = varint::take(input)?;
        Some(Self { entries, bytes })
    }
}

/// Encodes a key.
impl<'t> Field<'t> for &'t [u8] {
    fn put(self, out: &mut Vec<u8>) {
        self.len().put(out);
        out.extend_from_slice(self);
    }

    fn take(input: &mut &'t [u8]) -> Option<Self> {
        let length = varint::take_usize(input)?;
        varint::take_bytes(input, length)
    }

    fn keys(self, each: &mut impl FnMut(&'t [u8])) {
        each(self);
    }
}

impl<'t> Field<'t> for Bounds<'t> {
    fn put(self, out: &mut Vec<u8>) {
        for bound in [self.0, self.1] {
            match bound {
                Bound::Unbounded => out.push(0),
                Bound::Included(key) | Bound::Excluded(key) => {
                    out.push(1 + u8::from(matches!(bound, Bound::Excluded(_))));
                    key.put(out);
                }
            }
        }
    }

    fn take(input: &mut &'t [u8]) -> Option<Self> {
        let mut bound = || match varint::take(input)? {
            0 => Some(Bound::Unbounded),
            1 => Field::take(input).map(Bound::Included),
            2 => Field::take(input).map(Bound::Excluded),
            _ => None,
        };
        Some((bound()?, bound()?))
    }

    fn keys(self, each: &mut impl FnMut(&'t [u8])) {
        for bound in [self.0, self.1] {
            if let Bound::Included(key) | Bound::Excluded(key) = bound {
                each(key);
            }
        }
    }
}
