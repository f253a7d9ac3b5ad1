//! Compares peer URLs by the addresses behind them, because a host can have several names.
//!
//! The peer URLs in `--initial-cluster` take precedence, because the member ids are derived from
//! them.

use std::io;
use std::net::SocketAddr;

use tokio::net::lookup_host;
use tokio::time::{Instant, sleep};
use varve_raft::{InitialCluster, Membership};

use crate::config::{ClusterState, Config, Scheme, Url};
use crate::tuning::{PEER_DNS_RETRY_INTERVAL, PEER_DNS_TIMEOUT};

/// Why a peer URL has no addresses.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerHostError {
    /// [`Url::parse`] refuses a peer URL.
    #[error("{0}")]
    Url(String),
    #[error("cannot find the host of peer URL {url}: {error}")]
    UnknownHost { url: Url, error: io::Error },
}

/// Replaces the peer URLs that this member advertises by those in `--initial-cluster`.
///
/// A member of a new cluster keeps its advertised URLs if they resolve to other addresses than the
/// listed ones. Startup reports that mismatch later. For a member that joins a cluster, only the
/// list counts, as in etcd.
pub(crate) async fn use_listed_urls(config: &mut Config) -> Result<(), PeerHostError> {
    let mut members = config.initial_cluster.members();
    let own = members.find(|(name, _)| *name == config.listed_name);
    let Some((_, listed)) = own else {
        return Ok(());
    };
    let advertised = config.peer_urls();
    let joins = config.initial_cluster_state == ClusterState::Existing;
    if joins || have_same_addresses(&advertised, listed, Instant::now() + PEER_DNS_TIMEOUT).await? {
        let listed = listed
            .iter()
            .map(|url| Url::parse(url).map_err(PeerHostError::Url));
        config.advertise_peer_urls = listed.collect::<Result<_, _>>()?;
    }
    Ok(())
}

/// Returns `list` with each member's peer URLs replaced by those that the running cluster has for
/// the same addresses. A host that does not resolve by the deadline matches no URL.
pub(crate) async fn with_urls_of(
    running: &Membership,
    list: &InitialCluster,
    deadline: Instant,
) -> InitialCluster {
    if list.matches(running).is_ok() || running.members().count() != list.members().count() {
        return list.clone();
    }
    // Only members whose URLs do not appear literally in `list` need a DNS lookup.
    let is_listed = |found: &[String]| list.members().any(|(_, urls)| urls == found);
    let others = running.members().map(|member| &member.peer_urls[..]);
    let others: Vec<_> = others.filter(|found| !is_listed(found)).collect();
    let mut pairs = Vec::new();
    for (name, urls) in list.members() {
        let mut known = urls;
        if running.members().all(|member| member.peer_urls != urls) {
            for other in &others {
                let same = have_same_addresses(urls, other, deadline).await;
                if same.unwrap_or(false) {
                    known = other;
                    break;
                }
            }
        }
        pairs.extend(known.iter().map(|url| format!("{name}={url}")));
    }
    InitialCluster::parse(&pairs.join(",")).unwrap_or_else(|_| list.clone())
}

/// Returns whether each URL of one list has a URL with the same address in the other. Fails if a
/// host is still unknown at the deadline.
async fn have_same_addresses(
    some: &[String],
    others: &[String],
    deadline: Instant,
) -> Result<bool, PeerHostError> {
    if some.len() != others.len() {
        return Ok(false);
    }
    let mut left = Vec::new();
    for url in others.iter().filter(|url| !some.contains(url)) {
        left.push(resolve(url, deadline).await?);
    }
    for url in some.iter().filter(|url| !others.contains(url)) {
        let (scheme, addresses) = resolve(url, deadline).await?;
        let is_same = |(other, found): &(Scheme, Vec<SocketAddr>)| {
            *other == scheme && found.iter().any(|address| addresses.contains(address))
        };
        match left.iter().position(is_same) {
            Some(place) => drop(left.swap_remove(place)),
            None => return Ok(false),
        }
    }
    Ok(left.is_empty())
}

/// Returns the addresses of a URL. Asks again until the deadline if the host is unknown.
async fn resolve(url: &str, deadline: Instant) -> Result<(Scheme, Vec<SocketAddr>), PeerHostError> {
    let url = Url::parse(url).map_err(PeerHostError::Url)?;
    loop {
        let error = match lookup_host(url.authority()).await {
            Ok(found) => return Ok((url.scheme(), found.collect())),
            Err(error) => error,
        };
        if Instant::now() >= deadline {
            return Err(PeerHostError::UnknownHost { url, error });
        }
        tracing::warn!("cannot find the host of peer URL {url} yet: {error}");
        sleep(PEER_DNS_RETRY_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn urls(list: &str) -> Vec<String> {
        list.split(',').map(str::to_owned).collect()
    }

    #[tokio::test]
    async fn urls_compare_equal_if_their_host_names_resolve_to_the_same_address() {
        for (some, others, expected) in [
            ("http://a.invalid:1", "http://a.invalid:1", true),
            ("http://localhost:1", "http://127.0.0.1:1", true),
            ("http://localhost:1", "http://127.0.0.1:2", false),
            ("http://localhost:1", "https://127.0.0.1:1", false),
            (
                "http://127.0.0.1:1",
                "http://127.0.0.1:1,http://127.0.0.1:2",
                false,
            ),
            (
                "http://127.0.0.1:2,http://localhost:1",
                "http://127.0.0.1:1,http://localhost:2",
                true,
            ),
            (
                "http://127.0.0.1:1,http://localhost:1",
                "http://127.0.0.1:1,http://localhost:2",
                false,
            ),
        ] {
            let same = have_same_addresses(&urls(some), &urls(others), Instant::now()).await;
            let same = same.map_err(|error| error.to_string());
            assert_eq!(same, Ok(expected), "{some} {others}");
        }
        let unknown = urls("http://a.invalid:1");
        let known = urls("http://127.0.0.1:1");
        let failed = have_same_addresses(&unknown, &known, Instant::now()).await;
        let error = failed.unwrap_err().to_string();
        assert!(error.contains("http://a.invalid:1"), "{error}");
    }

    #[tokio::test]
    async fn peer_urls_match_a_running_cluster_that_uses_other_names_for_the_same_hosts() {
        let list = InitialCluster::parse("a=http://127.0.0.1:1,b=http://127.0.0.1:2").unwrap();
        let running = InitialCluster::parse("x=http://localhost:2,y=http://127.0.0.1:1").unwrap();
        let running = running.membership("t").unwrap();
        let found = with_urls_of(&running, &list, Instant::now()).await;
        assert_eq!(
            found.to_string(),
            "a=http://127.0.0.1:1,b=http://localhost:2"
        );
        found.matches(&running).unwrap();
        let other = InitialCluster::parse("a=http://127.0.0.1:1,b=http://127.0.0.1:3").unwrap();
        assert_eq!(with_urls_of(&running, &other, Instant::now()).await, other);
    }
}
