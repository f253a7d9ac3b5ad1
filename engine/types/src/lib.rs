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
#[doc(hidden)]
pub use text::counted;
pub use view::{EventRef, KeyValueRef};

/// Longest key that an embedded store accepts, and a node before cluster version 3, in bytes.
pub const MAX_KEY_BYTES: usize = 1920;
/// Longest key that a node accepts from cluster version 3 on (16 KiB), with any storage engine.
pub const MAX_LONG_KEY_BYTES: usize = 16 << 10;
/// Longest key that every storage engine can hold: a user key behind the id of its lease.
pub const MAX_STORED_KEY_BYTES: usize = MAX_KEY_BYTES + 8;
/// Default of `--max-request-bytes`: the longest request that a node accepts, in bytes
/// (1.5 MiB).
pub const DEFAULT_MAX_REQUEST_BYTES: usize = 1_572_864;
/// Maximum bytes of keys and values in the reply to one write (64 MiB). Members refuse a write with
/// larger previous values. They must all decide alike, so this is not a setting, and changing it
/// requires a new version of the log.
pub const MAX_REPLY_BYTES: usize = 64 << 20;
/// Maximum number of keys that the compares of one transaction may visit, and its ranges too. If
/// compares need more, the transaction is refused. Members must all decide alike, so this is not a
/// setting, and changing it requires a new version of the log. If ranges need more, they end early
/// and set `more`. The count of such a range is only a lower bound if it reads an old revision.
pub const MAX_TXN_KEYS: usize = 1_000_000;
/// Maximum bytes of values that the compares of one transaction may read, and its ranges too (256 MiB).
pub const MAX_TXN_VALUE_BYTES: usize = 256 << 20;
/// Default limit on the compares, and on the operations, in one transaction (`--max-txn-ops`).
pub const DEFAULT_MAX_TXN_OPS: usize = 128;
/// Deepest nesting of transactions.
pub const MAX_TXN_DEPTH: usize = 16;
