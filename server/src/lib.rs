//! The Varve node. The program `varve` is [`main`].
//!
//! [`config::load`] returns a [`config::Config`], and [`lifecycle::node::RunningNode`] starts a
//! node from it. The node opens a data directory, starts the replica of `varve_raft` with a
//! store of `varve_engine`, and listens on two ports:
//!
//! - [`client_port::ClientPort`] accepts clients. Each client that speaks the binary protocol
//!   gets a [`connection::Connection`], and [`http`] answers the others.
//! - [`peer::PeerPort`] accepts other members. [`peer::Peers`] carries messages and snapshots.
//!
//! An [`admission::Admission`] limits the open connections of each port, and `tls` encrypts those of
//! `https` URLs.
//!
//! All connections share one [`service::Service`]: the replica's handle, the limits, the
//! [`metrics::Metrics`] and the [`watch::Hub`], which finds the watches that a change concerns.
//! Each request of a client passes its gate, `service::gate`. The [`login`] finds out who a client is.
//! Locks and elections are in `coordination`. The [`audit`] log records who changed what.
//! Before its first start, a node can find the other members through `discovery`.
//! The [`logging`] writes the log of the process, and [`slow_log`] reports slow requests.
//! [`lifecycle`] also has everything that happens before and after serving, such as joining a
//! cluster and healing a damaged member.

pub mod admission;
pub mod api;
pub mod audit;
pub mod client_port;
pub mod config;
pub mod connection;
mod discovery;
mod gateway;
pub mod http;
pub mod lifecycle;
mod line_queue;
pub mod log_limit;
pub mod logging;
pub mod login;
pub mod members;
pub mod memory;
mod methods;
pub mod metrics;
mod paging;
pub mod peer;
mod program;
mod rotation;
pub mod service;
pub mod slow_log;
mod socket;
mod task;
mod tls;
mod tuning;
mod wakes;
pub mod watch;

pub use program::main;

/// The version of the node.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
