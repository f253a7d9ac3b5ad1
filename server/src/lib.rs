//! The Varve node. A program needs little of this crate:
//!
//! | to | use |
//! |---|---|
//! | be the program `varve`, for example with one more storage engine | [`main`] |
//! | run a node inside another program | [`config::load`] for a [`config::Config`], then [`lifecycle::node::RunningNode`] |
//! | add a frontend, as `varve-etcd` does | [`client_port`], [`service::Gate`] and [`api`] |
//! | send requests to a node | the crate `varve-client` |
//!
//! A node opens a data directory, starts the replica of `varve_raft` with a store of `varve_engine`, and listens
//! on a port for clients and on one for other members. All connections share one [`service::Service`].
//! `ARCHITECTURE.md` has the layers.
//!
//! Items that these docs hide serve Varve's other crates, and may change in any release.

// The program, and the lifecycle of its node.
mod gateway;
pub mod lifecycle;
mod program;

// The ports.
#[doc(hidden)]
pub mod frontend;
#[doc(hidden)]
pub mod peer;

// The implementation of each request.
pub mod api;
mod history;
#[doc(hidden)]
pub mod login;
#[doc(hidden)]
pub mod members;
#[doc(hidden)]
pub mod memory;
pub mod service;

// Building blocks for all of the above.
pub mod config;
mod net;
mod runtime;
#[doc(hidden)]
pub mod telemetry;
mod tuning;

#[doc(inline)]
pub use frontend::client_port;
pub use program::main;

/// The version of the node.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
