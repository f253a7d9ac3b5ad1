//! `--join`: all nodes of a cluster have the same command line, apart from their names.

use std::time::Duration;

use super::{Config, Url};

/// The prefix of a `--join` value that names a DNS host instead of listing peer URLs.
const DNS: &str = "dns:///";

/// `--join`, `--expect` and `--forget-after`.
#[derive(Debug, Clone, Default)]
pub struct Formation {
    /// The DNS name from `--join dns:///HOST`, as a URL with the peer scheme and port. It resolves to the
    /// addresses of all nodes.
    pub host: Option<Url>,
    /// The peer URLs of all nodes, if `--join` lists them.
    pub urls: Vec<Url>,
    /// The `HOST` or `HOST:PORT` of `--join dns:///`, as given.
    given: String,
    /// Minimum number of nodes to form a cluster. With 0, this node forms none.
    pub expect: usize,
    /// The time after which a member that is no longer in DNS is removed. Zero means never.
    pub forget_after: Duration,
}

/// Why `--join` cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum JoinFlagError {
    #[error("expected dns:///HOST or dns:///HOST:PORT")]
    NoHost,
    /// A listed URL or the derived client URL is invalid.
    #[error("{0}")]
    Url(String),
    #[error(
        "--join finds the members: remove --initial-cluster, --discovery, \
         --discovery-endpoints and --discovery-srv"
    )]
    SeveralMethods,
    #[error("--listen-peer-urls is empty")]
    NoPeerUrl,
    /// The host in `--join dns:///HOST` gives no valid peer URL.
    #[error("--join: {0}")]
    InvalidHost(String),
    #[error("--join: invalid port")]
    InvalidPort,
    #[error("--join must list all nodes, but {url} of --initial-advertise-peer-urls is missing")]
    NotListed { url: Url },
}

impl Formation {
    /// Returns whether `--join` was given.
    pub(crate) fn is_set(&self) -> bool {
        self.host.is_some() || !self.urls.is_empty()
    }

    /// Parses and stores the value of `--join`.
    pub(super) fn parse(&mut self, text: &str) -> Result<(), JoinFlagError> {
        self.given = String::new();
        self.urls = Vec::new();
        match text.trim() {
            "" => {}
            text => match text.strip_prefix(DNS) {
                Some("") => return Err(JoinFlagError::NoHost),
                Some(host) => self.given = host.to_owned(),
                None => self.urls = Url::parse_list(text).map_err(JoinFlagError::Url)?,
            },
        }
        Ok(())
    }
}

/// Validates the cluster formation flags. With `--join dns:///HOST`, also derives from `HOST` each
/// advertised URL that no flag sets.
pub(super) fn finish(config: &mut Config, given: &[&str]) -> Result<(), JoinFlagError> {
    let has_host = !config.formation.given.is_empty();
    if !has_host && config.formation.urls.is_empty() {
        return Ok(());
    }
    if config.cluster_given || config.discovery.is_set() {
        return Err(JoinFlagError::SeveralMethods);
    }
    if has_host {
        let advertises = given.contains(&"initial-advertise-peer-urls");
        let own = if advertises {
            config.advertise_peer_urls.first()
        } else {
            config.listen_peer_urls.first()
        };
        let own = own.ok_or(JoinFlagError::NoPeerUrl)?;
        let (host, port) = match config.formation.given.rsplit_once(':') {
            Some((host, port)) => (host, port.parse().map_err(|_| JoinFlagError::InvalidPort)?),
            None => (&*config.formation.given, own.port()),
        };
        let all = own.with(host, port).map_err(JoinFlagError::InvalidHost)?;
        let name = format!("{}.{}", config.name, host.trim_end_matches('.'));
        if !advertises {
            config.advertise_peer_urls =
                vec![all.with(&name, port).map_err(JoinFlagError::InvalidHost)?];
        }
        if !given.contains(&"advertise-client-urls")
            && let Some(listens) = config.listen_client_urls.first()
        {
            config.advertise_client_urls = vec![match listens.socket_file() {
                Some(_) => listens.clone(),
                None => listens
                    .with(&name, listens.port())
                    .map_err(JoinFlagError::Url)?,
            }];
        }
        config.formation.host = Some(all);
        return Ok(());
    }
    let listed = &config.formation.urls;
    let own = &config.advertise_peer_urls;
    match own.iter().find(|url| !listed.contains(url)) {
        Some(url) => Err(JoinFlagError::NotListed { url: url.clone() }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Invocation, join, load};
    use super::*;

    fn config(line: &str) -> Result<Config, String> {
        let arguments: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
        match load(&arguments, std::iter::empty()).map_err(|error| error.to_string())? {
            Invocation::Run(config) => Ok(*config),
            Invocation::Print(text) => Err(text),
        }
    }

    #[test]
    fn advertised_urls_are_derived_from_the_dns_name_in_the_join_flag() {
        let listens = "--name v-0 --listen-peer-urls https://0.0.0.0:1 --peer-auto-tls \
                       --listen-client-urls http://0.0.0.0:2";
        for (join_flag, host, peer) in [
            (
                "dns:///v.ns.svc",
                "https://v.ns.svc:1",
                "https://v-0.v.ns.svc:1",
            ),
            (
                "dns:///v.ns.svc.:9",
                "https://v.ns.svc.:9",
                "https://v-0.v.ns.svc:9",
            ),
        ] {
            let config = config(&format!("{listens} --join {join_flag} --expect 3")).unwrap();
            assert_eq!(config.formation.host.unwrap().as_str(), host);
            assert_eq!(join(&config.advertise_peer_urls), peer);
            assert_eq!(join(&config.advertise_client_urls), "http://v-0.v.ns.svc:2");
            assert_eq!(config.initial_cluster.to_string(), format!("v-0={peer}"));
            assert_eq!(config.formation.expect, 3);
        }
        let given = "--initial-advertise-peer-urls http://10.0.0.1:7 --join dns:///v";
        let config = config(given).unwrap();
        assert_eq!(config.formation.host.unwrap().as_str(), "http://v:7");
        assert_eq!(join(&config.advertise_peer_urls), "http://10.0.0.1:7");
    }

    #[test]
    fn contradictory_cluster_formation_flags_are_rejected() {
        for (line, text) in [
            (
                "--join dns:///",
                "invalid value \"dns:///\" for flag -join: expected dns:///HOST",
            ),
            ("--join dns:///h:x", "--join: invalid port"),
            ("--join dns:///a/b", "--join: URL must not contain a path"),
            (
                "--join h:1",
                "invalid value \"h:1\" for flag -join: URL scheme must be",
            ),
            (
                "--join dns:///h --discovery-srv x",
                "--join finds the members: remove ",
            ),
            (
                "--join dns:///h --initial-cluster a=http://h:1",
                "--join finds the members: ",
            ),
            (
                "--join http://h:1",
                "--join must list all nodes, but http://localhost:2380 of ",
            ),
        ] {
            let error = config(line).unwrap_err();
            assert!(error.starts_with(text), "{line}: {error}");
        }
        let listed = config("--join http://localhost:2380,http://h:1").unwrap();
        assert_eq!(listed.formation.urls.len(), 2);
        assert!(!config("").unwrap().formation.is_set());
    }
}
