//! `gateway start`: a TCP proxy that forwards each connection to a live member.
//!
//! It does not look at the bytes, so every protocol passes, and TLS terminates at the member.
//! `endpoints` finds the members at the start, and `balancer` chooses one for each connection.

mod balancer;
mod endpoints;
mod error;

use std::io;
use std::sync::Arc;

use socket2::TcpKeepalive;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};

use self::balancer::Balancer;
pub(crate) use self::error::GatewayError;
use crate::config::GatewayConfig;
use crate::lifecycle::systemd;
use crate::net::socket::{Arrivals, BoundSocket, set_options};
use crate::runtime::task::boxed;
use crate::telemetry::log_limit::LogLimit;
use crate::tuning::{GATEWAY_KEEPALIVE_INTERVAL, SHORTEST_MEANT_DURATION, WARNING_INTERVAL};

/// Forwards connections. Returns only if the gateway cannot start.
pub(crate) async fn run(config: &GatewayConfig) -> Result<!, GatewayError> {
    let delay = config.retry_delay;
    if delay < SHORTEST_MEANT_DURATION {
        tracing::warn!("--retry-delay counts as {delay:?}: if it has no unit, add one, as in 1m");
    }
    let routes = endpoints::find(config).await?;
    let failed = |error| GatewayError::Listen {
        address: config.listen_addr.clone(),
        error,
    };
    let listener = match config.listen_addr.parse() {
        Ok(address) => BoundSocket::tcp(address, false).and_then(|it| it.tcp_listener()),
        Err(_) => TcpListener::bind(&config.listen_addr).await,
    };
    let listener = listener.map_err(failed)?;
    let own = listener.local_addr().map_err(failed)?;
    endpoints::refuse_loop(&routes, own).await?;
    let addresses: Vec<_> = routes.iter().map(|route| &route.address).collect();
    tracing::info!("ready to proxy client requests on {own} to {addresses:?}");
    systemd::notify(systemd::READY);

    let balancer = Arc::new(Balancer::new(routes));
    tokio::spawn(boxed(Arc::clone(&balancer).recheck(config.retry_delay)));
    let log_limit = LogLimit::new(WARNING_INTERVAL);
    // The result of `forward` is ignored: an error closes both connections, which notifies both
    // sides.
    let take = |client, _| drop(tokio::spawn(forward(client, Arc::clone(&balancer))));
    let report = |error| {
        if log_limit.pass().is_some() {
            tracing::warn!("cannot accept a client connection: {error}");
        }
    };
    Arrivals::Tcp(listener).accept_all(take, report).await
}

async fn forward(mut client: TcpStream, balancer: Arc<Balancer>) -> io::Result<()> {
    let Some(mut member) = balancer.connect().await else {
        return Ok(());
    };
    let probes = TcpKeepalive::new()
        .with_time(GATEWAY_KEEPALIVE_INTERVAL)
        .with_interval(GATEWAY_KEEPALIVE_INTERVAL);
    set_options(&client, Some(&probes))?;
    set_options(&member, Some(&probes))?;
    copy_bidirectional(&mut client, &mut member).await.map(drop)
}
