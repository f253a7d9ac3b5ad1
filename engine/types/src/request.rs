//! Requests. They borrow their data from the bytes that they are decoded from.

use crate::codec::{DecodeError, Reader, flags, put_bytes, put_count, put_i64, tagged};
use crate::fields::{Field, byte_enums, messages, nested, variants};
use crate::{Action, KeyRange, MAX_TXN_DEPTH, NodePut};

byte_enums! {
    /// The direction of sorting.
    #[derive(Default)]
    SortOrder or InvalidSortOption {
        /// Not sorted: keys come in ascending order.
        #[default]
        None = 0,
        /// Smallest first.
        Ascend = 1,
        /// Largest first.
        Descend = 2,
    }

    /// The field to sort by.
    #[derive(Default)]
    SortTarget or InvalidSortOption {
        /// The key.
        #[default]
        Key = 0,
        /// The version.
        Version = 1,
        /// The create revision.
        Create = 2,
        /// The mod revision.
        Mod = 3,
        /// The value.
        Value = 4,
    }

    /// The relation that a [`Compare`] requires.
    #[derive(Default)]
    CompareResult {
        /// The key's field equals the given one.
        #[default]
        Equal = 0,
        /// The key's field is greater than the given one.
        Greater = 1,
        /// The key's field is less than the given one.
        Less = 2,
        /// The key's field differs from the given one.
        NotEqual = 3,
    }
}

messages! {
    /// Reads keys at one revision.
    RangeRequest<'a>: Copy, Default [
        /// Answer from this member's own state, without asking the leader. The answer may be
        /// outdated.
        serializable,
        /// Return keys without values.
        keys_only,
        /// Return only the count.
        count_only,
    ] {
        /// The direction of sorting.
        sort_order: SortOrder,
        /// The field to sort by.
        sort_target: SortTarget,
        /// Maximum number of keys to return. 0 is no limit.
        limit: i64,
        /// The revision to read. 0 or less is the newest.
        revision: i64,
        /// Smallest mod revision to return. 0 is no filter.
        min_mod_revision: i64,
        /// Largest mod revision to return. 0 is no filter.
        max_mod_revision: i64,
        /// Smallest create revision to return. 0 is no filter.
        min_create_revision: i64,
        /// Largest create revision to return. 0 is no filter.
        max_create_revision: i64,
        /// The key to read, or the first key of the range.
        key: &'a [u8],
        /// The exclusive end of the key range. Empty selects only the one key, and `\0` all keys from it on
        /// ([`KeyRange`]).
        range_end: &'a [u8],
    }
}

impl<'a> RangeRequest<'a> {
    /// Reads the keys of a [`KeyRange`].
    pub fn new(key: &'a [u8], range_end: &'a [u8]) -> Self {
        Self {
            key,
            range_end,
            ..Self::default()
        }
    }

    /// Reads one key.
    pub fn key(key: &'a [u8]) -> Self {
        Self::new(key, &[])
    }

    /// Returns the key range that the request selects.
    pub fn range(&self) -> KeyRange<'a> {
        KeyRange::new(self.key, self.range_end)
    }

    /// Whether an encoded request has an empty key. Reads only the length of the key.
    pub fn lacks_key(encoding: &[u8]) -> bool {
        // Flags, order and target, and six numbers come before the length of the key.
        const KEY: usize = 3 + 6 * 8;
        encoding.get(KEY..KEY + 4) == Some(&[0; 4])
    }
}

/// Writes one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PutRequest<'a> {
    /// The key to write.
    pub key: &'a [u8],
    /// The key's new value.
    pub value: &'a [u8],
    /// The lease to attach. 0 attaches none, and detaches the current one.
    pub lease: i64,
    /// Return the key as it was before.
    pub prev_kv: bool,
    /// Whether to keep the key's current value and ignore the one in this request.
    pub ignore_value: bool,
    /// Whether to keep the key's current lease and ignore the one in this request.
    pub ignore_lease: bool,
    /// The additional options of a put through the `/v2` API.
    pub node: NodePut,
}

impl<'a> PutRequest<'a> {
    /// Writes a value without a lease.
    pub fn new(key: &'a [u8], value: &'a [u8]) -> Self {
        Self {
            key,
            value,
            ..Self::default()
        }
    }

    /// Appends the encoding.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let is_node = self.node != NodePut::default();
        let bits = [self.prev_kv, self.ignore_value, self.ignore_lease, is_node];
        out.push(flags(bits));
        if is_node {
            self.node.encode(out);
        }
        put_i64(out, self.lease);
        put_bytes(out, self.key);
        put_bytes(out, self.value);
    }

    /// Reads one encoding.
    pub fn decode(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        let bits = reader.u8("put flags")?;
        Ok(Self {
            prev_kv: bits & 1 != 0,
            ignore_value: bits & 2 != 0,
            ignore_lease: bits & 4 != 0,
            node: match bits & 8 {
                0 => NodePut::default(),
                _ => NodePut::decode(reader)?,
            },
            lease: reader.i64("lease")?,
            key: reader.bytes("key")?,
            value: reader.bytes("value")?,
        })
    }
}

/// Deletes keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DeleteRangeRequest<'a> {
    /// The key to delete, or the first key of the range.
    pub key: &'a [u8],
    /// The exclusive end of the key range. Empty selects only the one key, and `\0` all keys from it on
    /// ([`KeyRange`]).
    pub range_end: &'a [u8],
    /// Return the deleted keys.
    pub prev_kv: bool,
    /// The action that watchers of etcd's v2 API see for this deletion.
    pub action: Action,
}

impl<'a> DeleteRangeRequest<'a> {
    /// Deletes the keys of a [`KeyRange`].
    pub fn new(key: &'a [u8], range_end: &'a [u8]) -> Self {
        Self {
            key,
            range_end,
            ..Self::default()
        }
    }

    /// Deletes one key.
    pub fn key(key: &'a [u8]) -> Self {
        Self::new(key, &[])
    }

    /// Returns the key range that the request selects.
    pub fn range(&self) -> KeyRange<'a> {
        KeyRange::new(self.key, self.range_end)
    }

    /// Appends the encoding.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(flags([self.prev_kv]) | (self.action as u8) << 1);
        put_bytes(out, self.key);
        put_bytes(out, self.range_end);
    }

    /// Reads one encoding.
    pub fn decode(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        let bits = reader.u8("delete flags")?;
        let action = Action::from_number(bits >> 1 & 7);
        Ok(Self {
            prev_kv: bits & 1 != 0,
            action: action.ok_or_else(|| reader.error("action"))?,
            key: reader.bytes("key")?,
            range_end: reader.bytes("range_end")?,
        })
    }
}

/// The field that a [`Compare`] reads, and the value to compare it with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CompareTarget<'a> {
    /// The key's version.
    Version(i64),
    /// The key's create revision.
    Create(i64),
    /// The key's mod revision.
    Mod(i64),
    /// The key's value.
    Value(&'a [u8]),
    /// The key's lease.
    Lease(i64),
}

variants! {
    CompareTarget<'a>, "compare target";
    0 => Version(version),
    1 => Create(create_revision),
    2 => Mod(mod_revision),
    3 => Value(value),
    4 => Lease(lease),
}
nested!(CompareTarget<'a>, 1 + 4);

messages! {
    /// One condition of a transaction.
    Compare<'a>: Copy {
        /// The comparison operator, such as equal or less.
        result: CompareResult,
        /// The attribute of the key to compare, such as its version or value, with the operand to compare it
        /// against.
        target: CompareTarget<'a>,
        /// The key, or the first key of a range. The relation must hold for all keys of the
        /// range.
        key: &'a [u8],
        /// The exclusive end of the key range. Empty selects only the one key, and `\0` all keys from it on
        /// ([`KeyRange`]).
        range_end: &'a [u8],
    }
}

impl<'a> Compare<'a> {
    /// Requires that a field of one key has this value.
    pub fn equal(key: &'a [u8], target: CompareTarget<'a>) -> Self {
        Self {
            result: CompareResult::Equal,
            target,
            key,
            range_end: &[],
        }
    }
}

/// One operation of a transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestOp<'a> {
    /// A read.
    Range(RangeRequest<'a>),
    /// A write.
    Put(PutRequest<'a>),
    /// A deletion.
    DeleteRange(DeleteRangeRequest<'a>),
    /// A transaction inside this one.
    Txn(TxnRequest<'a>),
}

/// A transaction: the compares choose one of two lists of operations, which run at one
/// revision.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TxnRequest<'a> {
    /// The conditions that must all hold for the success branch to run.
    pub compare: Vec<Compare<'a>>,
    /// Operations to run if all conditions hold.
    pub success: Vec<RequestOp<'a>>,
    /// Operations to run if any condition fails.
    pub failure: Vec<RequestOp<'a>>,
}

impl<'a> TxnRequest<'a> {
    /// Returns whether the transaction contains no writes, at any depth.
    pub fn is_read_only(&self) -> bool {
        self.success.iter().chain(&self.failure).all(|op| match op {
            RequestOp::Range(_) => true,
            RequestOp::Txn(txn) => txn.is_read_only(),
            RequestOp::Put(_) | RequestOp::DeleteRange(_) => false,
        })
    }

    /// Returns whether all reads in the transaction are serializable, at any depth.
    pub fn is_serializable(&self) -> bool {
        self.success.iter().chain(&self.failure).all(|op| match op {
            RequestOp::Range(range) => range.serializable,
            RequestOp::Txn(txn) => txn.is_serializable(),
            RequestOp::Put(_) | RequestOp::DeleteRange(_) => false,
        })
    }

    /// Returns the number of compares and operations, in both branches and at any depth.
    pub fn steps(&self) -> usize {
        let ops = self.success.iter().chain(&self.failure);
        let steps = ops.map(|op| match op {
            RequestOp::Txn(txn) => 1 + txn.steps(),
            RequestOp::Range(_) | RequestOp::Put(_) | RequestOp::DeleteRange(_) => 1,
        });
        self.compare.len() + steps.sum::<usize>()
    }

    /// Whether a compare or an operation selects a range of keys, at any depth.
    pub fn names_ranges(&self) -> bool {
        let mut compares = self.compare.iter();
        let mut ops = self.success.iter().chain(&self.failure);
        compares.any(|compare| !compare.range_end.is_empty())
            || ops.any(|op| match op {
                RequestOp::Range(range) => !range.range_end.is_empty(),
                RequestOp::DeleteRange(delete) => !delete.range_end.is_empty(),
                RequestOp::Put(_) => false,
                RequestOp::Txn(txn) => txn.names_ranges(),
            })
    }

    /// Appends the encoding.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.compare.encode_field(out);
        for branch in [&self.success, &self.failure] {
            put_count(out, branch.len());
            for op in branch {
                match op {
                    RequestOp::Range(range) => range.encode(tagged(out, 0)),
                    RequestOp::Put(put) => put.encode(tagged(out, 1)),
                    RequestOp::DeleteRange(delete) => delete.encode(tagged(out, 2)),
                    RequestOp::Txn(txn) => txn.encode(tagged(out, 3)),
                }
            }
        }
    }

    /// Reads one encoding. Fails if transactions are nested deeper than
    /// [`MAX_TXN_DEPTH`].
    pub fn decode(reader: &mut Reader<'a>) -> Result<Self, DecodeError> {
        Self::decode_at(reader, 0)
    }

    fn decode_at(reader: &mut Reader<'a>, depth: usize) -> Result<Self, DecodeError> {
        if depth > MAX_TXN_DEPTH {
            return Err(reader.error("transaction nesting"));
        }
        let compare = Field::decode_field(reader, "compare count")?;
        let mut branch = || -> Result<Vec<RequestOp<'a>>, DecodeError> {
            let count = reader.count(10, "operation count")?;
            // Most branches have one operation, and the count is not trusted.
            let mut ops = Vec::with_capacity(count.min(1));
            for _ in 0..count {
                ops.push(match reader.u8("operation")? {
                    0 => RequestOp::Range(RangeRequest::decode(reader)?),
                    1 => RequestOp::Put(PutRequest::decode(reader)?),
                    2 => RequestOp::DeleteRange(DeleteRangeRequest::decode(reader)?),
                    3 => RequestOp::Txn(Self::decode_at(reader, depth + 1)?),
                    _ => return Err(reader.error("operation")),
                });
            }
            Ok(ops)
        };
        let success = branch()?;
        let failure = branch()?;
        Ok(Self {
            compare,
            success,
            failure,
        })
    }
}

messages! {
    /// Drops the history below a revision.
    CompactionRequest: Copy, Default [
        /// Whether to reply only after this member has physically removed the old revisions.
        physical,
    ] {
        /// The revision to compact to. Versions that were replaced at or before it are dropped, and the
        /// revision itself stays readable.
        revision: i64,
    }
}
