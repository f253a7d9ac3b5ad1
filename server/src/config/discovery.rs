//! `--discovery*`: how a node finds the other members before its first start.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use varve_client::Credentials;
use varve_client::display::addresses_without_passwords;
use varve_client::tls::{ClientTls, TlsFiles};
use varve_migrate::connection::ConnectionFlags;

/// The discovery settings. An empty string means that the flag is not set.
#[derive(Clone, Default)]
#[allow(missing_docs)] // Each is the flag of its name, with `discovery-` before it.
pub struct Discovery {
    /// `--discovery`: the URL of a cluster's directory in a v2 API.
    pub url: String,
    pub proxy: String,
    pub token: String,
    pub endpoints: Vec<String>,
    pub dial_timeout: Duration,
    pub request_timeout: Duration,
    pub keepalive_time: Duration,
    pub keepalive_timeout: Duration,
    /// The TLS files for connections to the discovery service (`--discovery-cert`, `--discovery-key` and
    /// `--discovery-cacert`).
    pub files: TlsFiles,
    /// The credentials for the discovery service, as `NAME` or `NAME:PASSWORD` (`--discovery-user`).
    pub user: String,
    pub password: String,
    pub insecure_transport: bool,
    pub insecure_skip_tls_verify: bool,
    pub srv: String,
    pub srv_name: String,
    pub dns: Option<SocketAddr>,
}

impl fmt::Debug for Discovery {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Discovery")
            .field("url", &addresses_without_passwords(&self.url))
            .field("endpoints", &self.endpoints)
            .field("srv", &self.srv)
            .finish_non_exhaustive()
    }
}

/// A contradiction between the flags of discovery.
#[derive(Debug, thiserror::Error)]
pub(super) enum DiscoveryConflict {
    #[error(
        "multiple discovery or bootstrap flags are set. Choose one of \
         \"initial-cluster\", \"discovery\", \"discovery-endpoints\" or \"discovery-srv\""
    )]
    SeveralMethods,
    #[error(
        "both v2 discovery settings (discovery, discovery-proxy) and v3 discovery \
         settings (discovery-token, discovery-endpoints) are set"
    )]
    BothVersions,
    #[error("both --discovery-token and --discovery-endpoints must be set")]
    Incomplete,
}

impl Discovery {
    /// Returns whether the node looks for members before its first start.
    pub(crate) fn is_set(&self) -> bool {
        !self.url.is_empty() || !self.endpoints.is_empty() || !self.srv.is_empty()
    }

    /// Returns how to connect to `endpoints` with TLS, if a flag or one of them asks for it.
    pub fn tls(&self) -> Option<ClientTls> {
        self.connection().tls(&self.endpoints)
    }

    /// Returns the credentials for the discovery service, if any are set.
    pub fn credentials(&self) -> Option<Credentials> {
        let no_password = || Ok::<_, !>(String::new());
        let Ok(credentials) = self.connection().credentials(no_password);
        credentials
    }

    fn connection(&self) -> ConnectionFlags {
        let mut flags = ConnectionFlags {
            insecure_transport: Some(self.insecure_transport && !self.insecure_skip_tls_verify),
            insecure_skip_tls_verify: Some(self.insecure_skip_tls_verify),
            user: Some(self.user.clone()),
            password: Some(self.password.clone()),
            ..ConnectionFlags::default()
        };
        flags.set_files(self.files.clone());
        flags
    }

    /// Checks the flags against each other. The error messages are etcd's.
    pub(super) fn check(&self, cluster_given: bool) -> Result<(), DiscoveryConflict> {
        let ways = [
            cluster_given,
            !self.url.is_empty(),
            !self.endpoints.is_empty(),
            !self.srv.is_empty(),
        ];
        if ways.iter().filter(|way| **way).count() > 1 {
            return Err(DiscoveryConflict::SeveralMethods);
        }
        let has_v3 = !self.token.is_empty() || !self.endpoints.is_empty();
        if !self.proxy.is_empty() && has_v3 {
            return Err(DiscoveryConflict::BothVersions);
        }
        if self.token.is_empty() != self.endpoints.is_empty() {
            return Err(DiscoveryConflict::Incomplete);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Config, Invocation, load};

    fn config(line: &str) -> Result<Config, String> {
        let arguments: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
        match load(&arguments, std::iter::empty()).map_err(|error| error.to_string())? {
            Invocation::Run(config) => Ok(*config),
            Invocation::Print(text) => Err(text),
        }
    }

    #[test]
    fn conflicting_discovery_flags_are_refused_as_by_etcd() {
        for (line, text) in [
            (
                "--discovery http://a:1/x --initial-cluster default=http://localhost:2380",
                "multiple discovery or bootstrap flags are set. ",
            ),
            (
                "--discovery-srv example.com --discovery-endpoints a:1 --discovery-token x",
                "multiple discovery or bootstrap flags are set. ",
            ),
            (
                "--discovery-proxy a:1 --discovery-endpoints a:1 --discovery-token x",
                "both v2 discovery settings ",
            ),
            (
                "--discovery-token x",
                "both --discovery-token and --discovery-endpoints must be set",
            ),
            (
                "--discovery-endpoints ,, --discovery-token x",
                "both --discovery-token and --discovery-endpoints must be set",
            ),
            (
                "--discovery-fallback wait",
                "invalid value \"wait\" for flag -discovery-fallback: ",
            ),
        ] {
            let error = config(line).unwrap_err();
            assert!(error.starts_with(text), "{line}: {error}");
        }
        let config = config("--discovery http://a:1/x --initial-cluster-token t").unwrap();
        assert!(config.discovery.is_set() && !config.token_given);
    }
}
