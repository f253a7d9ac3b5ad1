//! `varve-etcd`: the node of [`varve`] with one more frontend, etcd's gRPC API.
//!
//! A [`connection`] speaks HTTP/2, and each of its streams is a [`call`]. [`methods`] decodes the
//! [`requests`], calls the method of [`varve::api`], and encodes the [`replies`]. Most writes wait for
//! their commit in a [`write_table`]. Other requests go to the node's HTTP endpoints ([`pages`]).
//!
//! [`moving`] is the command `move`, which is a client of etcd's gRPC API.

mod authority;
mod call;
mod connection;
mod context;
mod deadlines;
mod finish;
mod flow;
mod get_table;
mod methods;
mod moving;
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
    if std::env::args_os().nth(1).is_some_and(|it| it == "move") {
        return moving::main();
    }
    varve::client_port::serve_http2_with(|client| Box::pin(connection::serve(client)));
    varve::main()
}
