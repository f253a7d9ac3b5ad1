//! A client for Varve clusters.
//!
//! [`Client`] sends requests to a cluster: it finds a node that answers, runs many calls
//! over one connection and retries if that is safe. [`Client::watch`] returns a
//! [`Watch`], which yields [`WatchUpdate`]s, and [`Client::snapshot`] a [`Snapshot`].
//! A [`Session`] holds a [`Lock`] or takes part in an [`Election`].
//! Load generators use [`RawConnection`], a bare socket that speaks the protocol.
//!
//! With feature `srv`, a client finds its endpoints in DNS. With feature `http`, `V2Client`
//! speaks the HTTP API of etcd 2.
//!
//! `examples/client.rs` shows a put, a get and a watch. `session.rs`, `lock.rs` and `election.rs`
//! show coordination.
//!
//! Items that these docs hide serve Varve's other crates, and may change in any release.
#![warn(clippy::missing_errors_doc)]

mod answer;
mod auth;
mod backoff;
mod boot_clock;
mod client;
mod config;
mod connection;
mod coordination;
mod credentials;
#[doc(hidden)]
pub mod display;
mod endpoints;
mod error;
mod history;
#[cfg(feature = "srv")]
mod host;
#[cfg(feature = "http")]
pub mod http;
#[doc(hidden)]
pub mod input;
mod raw;
mod refusal;
mod reply;
mod snapshot;
#[doc(hidden)]
pub mod socket;
#[cfg(feature = "srv")]
mod srv;
pub mod tls;
mod tuning;
#[doc(hidden)]
pub mod url_list;
#[cfg(feature = "http")]
mod v2;
mod watch;

pub use answer::Answer;
// Exported for use by the node and varvectl.
#[doc(hidden)]
pub use backoff::Backoff;
#[doc(hidden)]
pub use boot_clock::boot_clock;
pub use client::Client;
pub use config::{ClientConfig, Endpoint};
pub use coordination::{Election, Leaders, Leadership, Lock, Session};
pub use credentials::Credentials;
pub use error::{ClientError, ConnectionError};
pub use raw::RawConnection;
pub use snapshot::Snapshot;
#[cfg(feature = "srv")]
pub use srv::{SrvError, SrvLookup, SrvTarget, srv_service};
#[cfg(feature = "http")]
pub use v2::{V2ApiError, V2Client, V2Error, V2Member, V2Node, V2Request, V2Response};
pub use watch::{Watch, WatchUpdate};

/// The messages about members, leases, users and nodes.
pub use varve_protocol as protocol;
pub use varve_protocol::{Request, SnapshotBase, WatchRequest};
/// The parts of requests about keys, their responses, and errors.
pub use varve_types as types;
pub use varve_types::{
    Access, AuthChange, CompactionRequest, DeleteRangeRequest, Event, KeyValue, Permission,
    PutRequest, RangeRequest, TxnRequest,
};
