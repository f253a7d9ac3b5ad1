//! The frontends decode requests and encode replies. They have no rules of their own, and call the service.
//!
//! [`client_port`] gives each connection to [`binary`] or [`http`], by its first bytes. The frontend for gRPC is
//! in the program `varve-etcd`.

pub mod binary;
pub mod client_port;
pub mod http;
