//! Varve's data model: requests, responses, and their byte encoding.
//!
//! A client sends a [`Command`] or a read request such as [`RangeRequest`], and gets the
//! matching response. [`KeyValue`] and [`Event`] own their bytes, [`KeyValueRef`] and
//! [`EventRef`] borrow them from a page. [`KeyRange`] interprets the `key` and
//! `range_end` of a request. The meaning of fields and their defaults follow etcd's
//! `rpc.proto`.
//!
//! A request has the same encoding on the wire and in the Raft log, so a node copies the
//! bytes of a client into the log without re-encoding them. Integers are little-endian
//! with a fixed width. Byte strings have a `u32` length in front.
//!
//! Items that these docs hide serve Varve's other crates, and may change in any release.

mod alarm;
mod auth;
mod cluster_version;
mod codec;
mod command;
mod duration;
mod error;
#[doc(hidden)]
pub mod fields;
mod key_range;
mod lease;
mod node;
mod request;
mod response;
mod rule;
mod text;
mod view;

pub use alarm::{Alarm, AlarmAction, AlarmKind, AlarmRequest, AlarmResponse};
pub use auth::{Access, AuthChange, Caller, Check, Need, Permission};
pub use cluster_version::ClusterVersion;
pub use codec::{DecodeError, Reader, flags, put_bytes, put_count, put_i64};
pub use command::{Command, Commands, MemberAttributes, Quota, opcode, push_command};
#[doc(hidden)]
pub use duration::parse_duration;
pub use error::ApiError;
pub use key_range::KeyRange;
pub use lease::{
    LeaseExpireRequest, LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, MAX_LEASE_TTL,
};
pub use node::{Action, IN_ORDER_DIGITS, NodePut, in_order_key};
pub use request::{
    CompactionRequest, Compare, CompareResult, CompareTarget, DeleteRangeRequest, PutRequest,
    RangeRequest, RequestOp, SortOrder, SortTarget, TxnRequest,
};
pub use response::{
    DeleteRangeResponse, Event, EventKind, KeyValue, PutResponse, RangeResponse, ResponseHeader,
    ResponseOp, TxnResponse,
};
pub use rule::Rule;
#[doc(hidden)]
pub use text::counted;
pub use view::{EventRef, KeyValueRef};

/// Maximum key length in bytes in an embedded store.
pub const MAX_KEY_BYTES: usize = 1920;
/// Longest key that a node accepts (16 KiB), with any storage engine.
pub const MAX_LONG_KEY_BYTES: usize = 16 << 10;
/// Key length in bytes that every storage engine must support: a user key, plus the 8-byte lease id that
/// prefixes it in the lease-to-key index.
pub const MAX_STORED_KEY_BYTES: usize = MAX_KEY_BYTES + 8;
/// Default of `--max-request-bytes`: the longest request that a node accepts, in bytes
/// (1.5 MiB).
pub const DEFAULT_MAX_REQUEST_BYTES: usize = 1_572_864;
/// Maximum bytes of keys and values in the reply to one write (64 MiB). Members refuse a write with
/// larger previous values. They must all decide alike, so this is not a setting, and changing it
/// requires a new version of the log.
pub const MAX_REPLY_BYTES: usize = 64 << 20;
/// Maximum number of keys that a transaction's compares may visit, and separately its range reads.
/// Beyond it, the transaction fails. In an embedded store, and in a transaction with writes below
/// cluster version 3, range reads instead stop early and set `more` (at an old revision, their count
/// is then a lower bound). At version 3, such a transaction takes effect and returns an error. All
/// members must agree on the limit, so changing it requires a new log version.
pub const MAX_TXN_KEYS: usize = 1_000_000;
/// Maximum bytes of values that a transaction's compares may read (256 MiB). Its range reads have a separate
/// budget of the same size.
pub const MAX_TXN_VALUE_BYTES: usize = 256 << 20;
/// Default limit on the compares, and on the operations, in one transaction (`--max-txn-ops`).
pub const DEFAULT_MAX_TXN_OPS: usize = 128;
/// Deepest nesting of transactions.
pub const MAX_TXN_DEPTH: usize = 16;
