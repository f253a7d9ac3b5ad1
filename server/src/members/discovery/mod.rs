//! Finds the other members of a new cluster: in DNS, or in a registry that another cluster
//! keeps.
//!
//! A registry holds the cluster's size and one entry for each member, which that member adds
//! itself. The first `size` members form the cluster. Registration is idempotent, so a node that
//! was stopped while it waited for the others continues.

mod dns;
mod v2;
mod v3;

use tokio::time::{sleep, timeout};
use varve_client::tls::TlsError;
use varve_client::{Backoff, ClientError, SrvError, V2Error};
use varve_raft::InitialCluster;

use crate::config::Config;
use crate::tuning::{DISCOVERY_BACKOFF_MAX, DISCOVERY_BACKOFF_MIN, DISCOVERY_POLL_INTERVAL};

/// Why the members could not be found. The messages are etcd's, if etcd has them.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DiscoveryError {
    #[error("discovery: invalid URL: expected http://HOST:PORT/v2/keys/DIRECTORY")]
    InvalidUrl,
    #[error("discovery: invalid peer URL in {0:?}")]
    InvalidPeer(String),
    #[error("discovery: size key is bad")]
    BadSize,
    #[error("discovery: size key not found")]
    NoSize,
    #[error("discovery: found duplicate id")]
    DuplicateId,
    #[error("discovery: found duplicate name")]
    DuplicateName,
    #[error("discovery: cluster is full")]
    Full,
    #[error("discovery: {0}")]
    V2(#[from] V2Error),
    #[error("discovery: {0}")]
    Client(#[from] ClientError),
    #[error("discovery: {0}")]
    Tls(#[from] TlsError),
    #[error("error querying DNS SRV records: {0}")]
    Srv(#[from] SrvError),
    #[error("cannot resolve {host}, a member according to DNS: {source}")]
    Unresolved {
        host: String,
        source: std::io::Error,
    },
    #[error("cannot find local etcd member {0:?} in SRV records")]
    NotListed(String),
}

impl DiscoveryError {
    /// Returns whether another attempt can succeed without a change of the settings.
    fn is_temporary(&self) -> bool {
        match self {
            Self::V2(error) => matches!(error, V2Error::Unavailable(_)),
            Self::Client(error) => !matches!(error, ClientError::InvalidEndpoint(_)),
            Self::Srv(error) => matches!(error, SrvError::Query { .. }),
            Self::Unresolved { .. } => true,
            _ => false,
        }
    }
}

/// Returns the settings with the members that discovery finds. Without discovery flags they are
/// unchanged.
///
/// With DNS, the name of each member is its position in the list, so that all members agree on the
/// names. They publish their real names when they have started.
pub(crate) async fn find_members(config: &Config) -> Result<Config, DiscoveryError> {
    let mut found = config.clone();
    let flags = &config.discovery;
    if !flags.srv.is_empty() {
        found = with_backoff(async || dns::find_members(config.clone()).await).await?;
    } else if !flags.url.is_empty() {
        found.initial_cluster_token.clone_from(&flags.url);
        let registry = v2::V2Registry::new(flags)?;
        found.initial_cluster = join(&registry, &found).await?;
    } else if !flags.endpoints.is_empty() {
        found.initial_cluster_token.clone_from(&flags.token);
        let registry = v3::V3Registry::new(flags)?;
        found.initial_cluster = join(&registry, &found).await?;
    }
    if flags.is_set() {
        tracing::info!("discovery found the cluster {}", found.initial_cluster);
    }
    Ok(found)
}

/// A member's entry in a registry.
#[derive(Debug, Clone, PartialEq, Eq)]
struct RegistryEntry {
    /// The member's id in hex.
    id: String,
    /// The member's peer URLs, as comma-separated `name=url` pairs.
    urls: String,
}

/// A discovery registry: a list of the new cluster's members that is stored in another cluster.
trait MemberRegistry {
    /// Returns the number of members that the cluster will have.
    fn size(&self) -> impl Future<Output = Result<usize, DiscoveryError>> + Send;

    /// Returns the members in the order in which they were added, and the registry's revision.
    fn entries(
        &self,
    ) -> impl Future<Output = Result<(Vec<RegistryEntry>, u64), DiscoveryError>> + Send;

    /// Adds a member. Does nothing if its id is there already.
    fn add(&self, entry: &RegistryEntry)
    -> impl Future<Output = Result<(), DiscoveryError>> + Send;

    /// Waits for a change after the given revision.
    fn changed(&self, after: u64) -> impl Future<Output = Result<(), DiscoveryError>> + Send;
}

/// Adds this member to the registry, and waits until the cluster is complete.
async fn join(
    registry: &impl MemberRegistry,
    config: &Config,
) -> Result<InitialCluster, DiscoveryError> {
    let own = config
        .initial_cluster
        .membership(&config.initial_cluster_token);
    let invalid = |_| DiscoveryError::InvalidPeer(config.initial_cluster.to_string());
    let own = own.map_err(invalid)?;
    let id = own.members().next().map_or(0, |member| member.id);
    let own = RegistryEntry {
        id: format!("{id:x}"),
        urls: config.initial_cluster.to_string(),
    };
    loop {
        if let Some(cluster) = with_backoff(async || step(registry, &own).await).await? {
            return Ok(cluster);
        }
    }
}

/// Retries an attempt with backoff while it fails with temporary errors.
async fn with_backoff<T>(
    attempt: impl AsyncFn() -> Result<T, DiscoveryError>,
) -> Result<T, DiscoveryError> {
    let mut backoff = Backoff::new(DISCOVERY_BACKOFF_MIN, DISCOVERY_BACKOFF_MAX);
    loop {
        match attempt().await {
            Err(error) if error.is_temporary() => {
                let delay = backoff.advance();
                tracing::warn!("{error}; trying again in {delay:?}");
                sleep(delay).await;
            }
            outcome => return outcome,
        }
    }
}

/// Runs one step of discovery. Returns the member list if it is complete. Otherwise registers this
/// member or waits for other members.
async fn step(
    registry: &impl MemberRegistry,
    own: &RegistryEntry,
) -> Result<Option<InitialCluster>, DiscoveryError> {
    let size = registry.size().await?;
    let (mut entries, revision) = registry.entries().await?;
    let place = entries.iter().position(|entry| entry.id == own.id);
    match place {
        // Another member has registered this id. Members with the same URLs have the same id.
        Some(place) if entries[place].urls != own.urls => return Err(DiscoveryError::DuplicateId),
        Some(place) if place >= size => return Err(DiscoveryError::Full),
        Some(_) => {}
        None if entries.len() >= size => return Err(DiscoveryError::Full),
        None => {
            registry.add(own).await?;
            return Ok(None);
        }
    }
    if entries.len() < size {
        tracing::info!(
            "discovery found {} of {size} members; waiting for the others",
            entries.len()
        );
        if let Ok(changed) = timeout(DISCOVERY_POLL_INTERVAL, registry.changed(revision)).await {
            changed?;
        }
        return Ok(None);
    }
    entries.truncate(size);
    let list: Vec<_> = entries.into_iter().map(|entry| entry.urls).collect();
    let list = list.join(",");
    let Ok(cluster) = InitialCluster::parse(&list) else {
        return Err(DiscoveryError::InvalidPeer(list));
    };
    if cluster.members().count() == size {
        return Ok(Some(cluster));
    }
    Err(DiscoveryError::DuplicateName)
}

fn parse_size(text: &str) -> Result<usize, DiscoveryError> {
    let size = text.parse().ok().filter(|size| *size > 0);
    size.ok_or(DiscoveryError::BadSize)
}
