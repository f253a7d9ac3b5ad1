//! Discovers the members of a new cluster from DNS SRV records.

use std::net::SocketAddr;

use tokio::net::lookup_host;
use varve_client::{SrvError, SrvLookup, srv_service};
use varve_raft::InitialCluster;

use super::DiscoveryError;
use crate::config::{Config, Url};

/// Returns `config` with the initial cluster that the SRV records list. This member's record is the
/// one that resolves to the address of an advertised peer URL, and the record's URL becomes the
/// only advertised peer URL.
pub(super) async fn find_members(mut config: Config) -> Result<Config, DiscoveryError> {
    let flags = &config.discovery;
    let lookup = SrvLookup { server: flags.dns };
    let mut targets = Vec::new();
    let mut missing = None;
    for (scheme, service) in [("https", "etcd-server-ssl"), ("http", "etcd-server")] {
        let service = srv_service(service, &flags.srv_name);
        match lookup.targets(&service, &flags.srv).await {
            Ok(found) => targets.extend(found.into_iter().map(|target| (scheme, target))),
            Err(error @ SrvError::NotFound { .. }) => missing = Some(error),
            Err(error) => return Err(error.into()),
        }
    }
    if let Some(error) = missing.filter(|_| targets.is_empty()) {
        return Err(error.into());
    }
    let mut own = Vec::new();
    for url in &config.advertise_peer_urls {
        own.extend(resolve(url.authority()).await?);
    }
    let mut list = Vec::new();
    let mut found = None;
    for (place, (scheme, target)) in targets.iter().enumerate() {
        let authority = format!("{}:{}", target.host, target.port);
        let url = format!("{scheme}://{authority}");
        list.push(format!("{place}={url}"));
        let addresses = resolve(authority).await?;
        if addresses.iter().any(|address| own.contains(address)) {
            found = Some((place.to_string(), url));
        }
    }
    let list = list.join(",");
    let invalid = |_| DiscoveryError::InvalidPeer(list.clone());
    let (name, url) = found.ok_or_else(|| DiscoveryError::NotListed(config.name.clone()))?;
    config.initial_cluster = InitialCluster::parse(&list).map_err(invalid)?;
    let parsed = Url::parse(&url).map_err(|_| DiscoveryError::InvalidPeer(url))?;
    config.advertise_peer_urls = vec![parsed];
    config.listed_name = name;
    Ok(config)
}

async fn resolve(host: String) -> Result<Vec<SocketAddr>, DiscoveryError> {
    let found = lookup_host(&host).await.map(Iterator::collect);
    found.map_err(|source| DiscoveryError::Unresolved { host, source })
}
