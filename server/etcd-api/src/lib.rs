//! The messages of etcd's API, each declared once with its field numbers and its names in JSON.
//!
//! [`prost::Message`] reads and writes their protobuf. [`json`] does the same for JSON, in the
//! forms of etcd's gateway and of `etcdctl`. The method `request` converts a request to Varve's own
//! type, and `new` builds a reply from Varve's own type.
//!
//! Source: `api/etcdserverpb`, `api/mvccpb` and `api/authpb` of `etcd-io/etcd`.
//!
//! Only the messages in the signatures of the crate `varve` are stable. The rest may change in any release.

mod enums;
mod field;
pub mod json;
mod messages;
pub mod own;
pub mod protobuf;
mod reply;
mod request;

pub use enums::{AlarmType, CompareField, DowngradeAction, Enum, EventType, Filter, Words};
pub use field::{Body, Field, Kind, Shape};
pub use messages::*;
pub use reply::inner_headers;
