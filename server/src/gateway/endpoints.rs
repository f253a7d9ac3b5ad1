//! Finds and checks the endpoints of a gateway at its start.

use std::io;
use std::net::{SocketAddr, UdpSocket};

use tokio::net::lookup_host;
use tokio::time::timeout;
use varve_client::socket::{self, UnixUrl};
use varve_client::tls::{ClientTls, Connector};
use varve_client::{Endpoint, SrvLookup};

use super::balancer::Route;
use super::error::GatewayError;
use crate::config::GatewayConfig;
use crate::tuning::GATEWAY_DIAL_TIMEOUT;

/// Returns the usable endpoints from DNS, or else those of `--endpoints`. Fails if there are none.
pub(super) async fn find(config: &GatewayConfig) -> Result<Vec<Route>, GatewayError> {
    let uses_dns = !config.discovery_srv.is_empty();
    if config.trusted_ca_file.is_some() && (!uses_dns || config.insecure_discovery) {
        tracing::warn!(
            "no effect of --trusted-ca-file: it needs --discovery-srv without --insecure-discovery"
        );
    }
    let mut routes = Vec::new();
    if uses_dns {
        routes = discover(config).await?;
    }
    if routes.is_empty() {
        let route = |endpoint: &Endpoint| Route {
            address: endpoint.address().to_owned(),
            ..Route::default()
        };
        routes.extend(config.endpoints.iter().map(route));
    }
    if routes.is_empty() {
        return Err(GatewayError::NoEndpoints);
    }
    Ok(routes)
}

async fn discover(config: &GatewayConfig) -> Result<Vec<Route>, GatewayError> {
    let domain = &config.discovery_srv;
    let server = config.discovery_dns;
    let mut tls = ClientTls::default();
    tls.files.ca.clone_from(&config.trusted_ca_file);
    let verifies = tls.files.ca.is_some() && !config.insecure_discovery;
    let connector = verifies.then(|| Connector::new(tls)).transpose();
    let connector = connector.map_err(|error| GatewayError::TrustedCa { error })?;
    let found = SrvLookup { server }.client_targets(domain, &config.discovery_srv_name);
    let mut routes = Vec::new();
    for (scheme, target) in found.await? {
        let address = format!("{}:{}", target.host, target.port);
        if scheme == "http" && !config.insecure_discovery {
            tracing::warn!("ignoring {address}: without TLS, it needs --insecure-discovery");
        } else if let Some(connector) = &connector
            && let Err(error) = verify(connector, &address, domain).await
        {
            tracing::warn!("ignoring {address}: {error}");
        } else {
            routes.push(Route {
                address,
                priority: target.priority,
                weight: target.weight,
            });
        }
    }
    Ok(routes)
}

/// Checks that an endpoint has a certificate for the discovery domain. A certificate for its host
/// would prove nothing, because a forged SRV record can name any host.
async fn verify(connector: &Connector, address: &str, domain: &str) -> io::Result<()> {
    let handshake = async {
        let socket = socket::connect(address).await?;
        connector.connect(domain, socket).await
    };
    timeout(GATEWAY_DIAL_TIMEOUT, handshake).await?.map(drop)
}

/// Fails if an endpoint is the gateway itself, which would forward a connection in an endless loop.
pub(super) async fn refuse_loop(routes: &[Route], own: SocketAddr) -> Result<(), GatewayError> {
    let is_own = |other: SocketAddr| {
        let ip = other.ip().to_canonical();
        if own.ip().is_unspecified() {
            // A successful bind shows that the address belongs to this machine.
            UdpSocket::bind((ip, 0)).is_ok()
        } else {
            ip == own.ip() || (ip.is_unspecified() && own.ip().is_loopback())
        }
    };
    for Route { address, .. } in routes {
        if UnixUrl::parse(address).is_some() {
            continue;
        }
        match lookup_host(address).await {
            Ok(mut found) => {
                if found.any(|other| other.port() == own.port() && is_own(other)) {
                    return Err(GatewayError::Loop {
                        address: address.clone(),
                    });
                }
            }
            Err(error) => tracing::warn!("cannot resolve endpoint {address}: {error}"),
        }
    }
    Ok(())
}
