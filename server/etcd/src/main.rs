//! `varve-etcd`: the node of [`varve`] with one more frontend, etcd's gRPC API.
//!
//! A [`connection`] speaks HTTP/2, and each of its streams is a [`call`]. [`methods`] decodes the
//! [`requests`], calls the method of [`varve::api`], and encodes the [`replies`]. Most writes wait in
//! a [`write_table`] meanwhile. A stream that is not gRPC gets the node's [`pages`].

mod authority;
mod call;
mod connection;
mod context;
mod methods;
mod output;
mod pages;
mod replies;
mod requests;
mod returns;
mod tuning;
mod turn_away;
mod write_table;

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    varve::client_port::serve_http2_with(|client| Box::pin(connection::serve(client)));
    varve::main()
}
