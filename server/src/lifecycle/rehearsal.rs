//! A dry run of a node's startup, up to the point of listening, beside the running etcd that the
//! node will replace.

use std::io::ErrorKind;

use super::assembly::start_audit_log;
use super::error::NodeError;
use super::ports::Credentials;
use super::takeover::etcd_dir;
use crate::config::{Config, Url};
use crate::login::Login;
use crate::net::socket::BoundSocket;
use crate::net::tls::trial;
use crate::telemetry::logging::Log;

/// The result of a dry run of the node's startup.
#[derive(Debug, Default)]
pub struct Findings {
    /// The reasons why the node would not start, or not serve.
    pub problems: Vec<String>,
    /// Further remarks for the operator.
    pub notes: Vec<String>,
}

/// Checks whether the node could start with the files, permissions and network of this process.
/// `own_urls` and `other_urls` are the peer URLs that etcd has for this member and for the others.
/// Must be called on a tokio runtime.
pub async fn run(config: &Config, own_urls: &[String], other_urls: &[String]) -> Findings {
    let mut found = Findings::default();
    found.check(etcd_dir(config).try_takeover());
    found.check(Log::try_outputs(&config.log));
    found.check(load_files(config));
    found.check(try_addresses(config));
    if config.force_new_cluster {
        let why = "--force-new-cluster would remove the other members: start etcd without it";
        found.problems.push(why.to_owned());
    }
    if let Some(credentials) = found.check(Credentials::load(config)) {
        found.meet_members(&credentials, own_urls, other_urls).await;
    }
    found
}

/// Returns whether the settings have `--experimental-enable-v2v3`.
pub fn names_v2_prefix(config: &Config) -> bool {
    config.v2_prefix.is_some()
}

/// Fails if a file that the settings name cannot be used, apart from those of TLS and the log.
pub(super) fn load_files(config: &Config) -> Result<(), NodeError> {
    Login::new(config).map_err(|error| NodeError::Login(error.to_string()))?;
    start_audit_log(&config.audit).map(drop)
}

/// Fails if the node could not listen even after etcd has exited.
fn try_addresses(config: &Config) -> Result<(), NodeError> {
    let lists = [
        ("clients", &config.listen_client_urls),
        ("HTTP clients", &config.listen_client_http_urls),
        ("members", &config.listen_peer_urls),
        ("metrics", &config.listen_metrics_urls),
    ];
    for (users, urls) in lists {
        for url in urls.iter().filter(|url| url.socket_file().is_none()) {
            let address = url.bind_address().map_err(NodeError::Url)?;
            // Without `SO_REUSEPORT`, this socket takes no connections away from etcd.
            if let Err(source) = BoundSocket::tcp(address, false)
                && source.kind() != ErrorKind::AddrInUse
            {
                let url = url.to_string();
                return Err(NodeError::Listen { users, url, source });
            }
        }
    }
    Ok(())
}

impl Findings {
    fn check<T>(&mut self, outcome: Result<T, impl ToString>) -> Option<T> {
        let noted = outcome.map_err(|error| self.problems.push(error.to_string()));
        noted.ok()
    }

    /// Tries a connection to each other member with this node's TLS settings, and one from this
    /// node to itself. Every host runs this check, so both directions of each connection are
    /// covered.
    async fn meet_members(
        &mut self,
        own: &Credentials,
        own_urls: &[String],
        other_urls: &[String],
    ) {
        if let Some(acceptor) = &own.members {
            let note = self.check(trial::call_self(&own.dialer, acceptor, own_urls).await);
            self.notes.extend(note.flatten());
        }
        for url in other_urls {
            let Some(url) = self.check(Url::parse(url)) else {
                continue;
            };
            let note = self.check(trial::call(&own.dialer, &url).await);
            self.notes.extend(note.flatten());
        }
    }
}
