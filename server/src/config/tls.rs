//! The TLS settings of the ports, with etcd's names and checks.

use std::path::PathBuf;

use varve_client::tls::{TlsError, TlsFiles, TlsPolicy};

use super::{Config, Scheme, Url};

/// The TLS settings of a node.
#[derive(Debug, Clone, Default)]
#[allow(missing_docs)] // Each is the flag of its name, with `tls-` before the versions.
pub struct TlsSettings {
    /// The TLS settings of the client port.
    pub clients: PortTls,
    /// The TLS settings of the peer port, and of outgoing connections to other members.
    pub peers: PortTls,
    pub min_version: String,
    pub max_version: String,
    pub cipher_suites: Vec<String>,
    /// Validity in years of generated self-signed certificates (`--self-signed-cert-validity`).
    pub self_signed_years: u16,
    /// Whether to skip the check that a connecting member's certificate names a host of its peer URLs
    /// (`--peer-skip-client-san-verification`).
    pub members_name_no_host: bool,
}

/// The TLS settings of one kind of port. The flags for the peer port begin with `--peer-`.
#[derive(Debug, Clone, Default)]
pub struct PortTls {
    /// The paths of the port's certificate, key, trusted CAs and revocation list (`--cert-file`,
    /// `--key-file`, `--trusted-ca-file` and `--client-crl-file`).
    pub files: TlsFiles,
    /// `--client-cert-file`: this node's certificate on connections that it opens.
    pub client_cert: Option<PathBuf>,
    /// The path of the private key for connections that this node opens (`--client-key-file`).
    pub client_key: Option<PathBuf>,
    /// Whether clients must present a certificate (`--client-cert-auth`). As in etcd, they also must as soon
    /// as a trusted CA is set.
    pub client_cert_auth: bool,
    /// Whether the node uses a self-signed certificate if no certificate file is set (`--auto-tls`).
    pub auto_tls: bool,
    /// The allowlist of common names for client certificates (`--client-cert-allowed-cn`). Empty allows any.
    pub allowed_names: Vec<String>,
    /// The allowlist of hosts for client certificates (`--client-cert-allowed-hostname`). A certificate must
    /// name one of them, unless the list is empty.
    pub allowed_hosts: Vec<String>,
}

/// A contradiction in the TLS settings. `peer`, `kind` and `side` are prefixes of the flag names in
/// the error messages.
#[derive(Debug, thiserror::Error)]
pub(super) enum TlsConflict {
    #[error(transparent)]
    Policy(#[from] TlsError),
    #[error("--{peer}{kind}cert-file and --{peer}{kind}key-file must be set together")]
    IncompletePair {
        peer: &'static str,
        kind: &'static str,
    },
    #[error("--{side}cert-allowed-cn and --{side}cert-allowed-hostname exclude each other")]
    NamesAndHosts { side: &'static str },
    #[error("{url}: https needs --{peer}cert-file and --{peer}key-file, or --{peer}auto-tls")]
    NoCertificate { url: Url, peer: &'static str },
    #[error("{url}: {flag} needs --{peer}trusted-ca-file")]
    NoCa {
        url: Url,
        flag: String,
        peer: &'static str,
    },
    #[error(
        "{url}: no member has a certificate from --peer-trusted-ca-file with \
         --peer-auto-tls; set --peer-cert-file and --peer-key-file"
    )]
    SelfSignedWithCa { url: Url },
    #[error("{url} would admit everybody in spite of {flag}: use {tls}://, or remove the flag")]
    Unprotected {
        url: Url,
        flag: String,
        tls: &'static str,
    },
}

impl PortTls {
    /// Returns whether the node generates a self-signed certificate at startup.
    pub(crate) fn is_self_signed(&self) -> bool {
        self.auto_tls && self.files.cert.is_none()
    }

    /// Checks the settings against each other and against the port's URLs. `peer` is the prefix of
    /// the flag names: `peer-` for the peer port, and empty for the client port.
    fn check(&self, peer: &'static str, urls: &[&Url]) -> Result<(), TlsConflict> {
        for (kind, cert, key) in [
            ("", &self.files.cert, &self.files.key),
            ("client-", &self.client_cert, &self.client_key),
        ] {
            if cert.is_some() != key.is_some() {
                return Err(TlsConflict::IncompletePair { peer, kind });
            }
        }
        if !self.allowed_names.is_empty() && !self.allowed_hosts.is_empty() {
            let side = if peer.is_empty() { "client-" } else { peer };
            return Err(TlsConflict::NamesAndHosts { side });
        }
        let Some(url) = urls.iter().find(|url| url.scheme() == Scheme::Https) else {
            return Ok(());
        };
        if self.files.cert.is_none() && !self.auto_tls {
            return Err(TlsConflict::NoCertificate {
                url: Url::clone(url),
                peer,
            });
        }
        if let Some(flag) = self.restriction(peer)
            && self.files.ca.is_none()
        {
            return Err(TlsConflict::NoCa {
                url: Url::clone(url),
                flag,
                peer,
            });
        }
        if !peer.is_empty() && self.is_self_signed() && self.files.ca.is_some() {
            return Err(TlsConflict::SelfSignedWithCa {
                url: Url::clone(url),
            });
        }
        Ok(())
    }

    /// Returns the flag that restricts the port to clients with certain certificates, if one is
    /// set.
    fn restriction(&self, peer: &str) -> Option<String> {
        let side = if peer.is_empty() { "client-" } else { peer };
        let flags = [
            (peer, "client-cert-auth", self.client_cert_auth),
            (side, "cert-allowed-cn", !self.allowed_names.is_empty()),
            (
                side,
                "cert-allowed-hostname",
                !self.allowed_hosts.is_empty(),
            ),
            (side, "crl-file", self.files.crl.is_some()),
        ];
        let set = flags.into_iter().find(|(.., is_set)| *is_set);
        set.map(|(prefix, flag, _)| format!("--{prefix}{flag}"))
    }

    /// Returns the name of a flag that implies TLS on this port, if one is set.
    fn wish(&self, peer: &str) -> Option<String> {
        let flags = [
            ("trusted-ca-file", self.files.ca.is_some()),
            ("cert-file", self.files.cert.is_some()),
            ("auto-tls", self.auto_tls),
        ];
        let set = flags.into_iter().find(|(_, is_set)| *is_set);
        let set = set.map(|(flag, _)| format!("--{peer}{flag}"));
        self.restriction(peer).or(set)
    }

    /// Checks the plaintext (`http`) URLs of a port. If the port requires client certificates, such
    /// a URL must be local to this machine, and the port must also have an `https` URL. Otherwise
    /// the check fails. Returns a warning if a TLS flag is set that does not protect these URLs.
    fn check_plain(&self, peer: &str, urls: &[&Url]) -> Result<Option<String>, TlsConflict> {
        let (plain, encrypted): (Vec<&Url>, Vec<_>) =
            urls.iter().partition(|url| url.scheme() == Scheme::Http);
        let may_stay = |url: &Url| !encrypted.is_empty() && url.is_local();
        if let Some(flag) = self.restriction(peer)
            && let Some(url) = plain.iter().find(|url| !may_stay(url))
        {
            let tls = url.socket_file().map_or("https", |_| "unixs");
            return Err(TlsConflict::Unprotected {
                url: Url::clone(url),
                flag,
                tls,
            });
        }
        let flag = self.wish(peer).filter(|_| !plain.is_empty());
        let plain: Vec<_> = plain.into_iter().map(Url::as_str).collect();
        Ok(flag.map(|flag| {
            let plain = plain.join(", ");
            format!("{plain} admits everybody without encryption: {flag} only concerns https://")
        }))
    }
}

/// Returns a warning if an advertised URL has a scheme that no listener uses.
fn check_advertised(flag: &str, advertised: &[Url], listens: &[&Url]) -> Option<String> {
    let kind = |url: &Url| (url.scheme(), url.socket_file().is_some());
    let is_spoken = |url: &&Url| listens.iter().any(|own| kind(own) == kind(url));
    let url = advertised.iter().find(|url| !is_spoken(url))?;
    let listens = listens.first()?;
    Some(format!(
        "{flag} has {url}, but this node listens on {listens}: others cannot connect, unless a \
         proxy translates"
    ))
}

impl TlsSettings {
    /// Returns the accepted versions and cipher suites.
    pub(crate) fn policy(&self) -> Result<TlsPolicy, TlsError> {
        TlsPolicy::parse(&self.min_version, &self.max_version, &self.cipher_suites)
    }
}

/// Checks the TLS settings of a node. Returns warnings.
pub(super) fn check(config: &Config) -> Result<Vec<String>, TlsConflict> {
    config.tls.policy()?;
    let clients = config.listen_client_urls.iter();
    let clients: Vec<_> = clients.chain(&config.listen_client_http_urls).collect();
    let peers: Vec<_> = config.listen_peer_urls.iter().collect();
    // An `http` URL for metrics is no contradiction, because probes present no certificates.
    let metrics = config.listen_metrics_urls.iter();
    let with_metrics: Vec<_> = clients.iter().copied().chain(metrics).collect();
    config.tls.clients.check("", &with_metrics)?;
    config.tls.peers.check("peer-", &peers)?;
    let advertised = &config.advertise_client_urls;
    let advertised_peers = &config.advertise_peer_urls;
    let warnings = [
        config.tls.clients.check_plain("", &clients)?,
        config.tls.peers.check_plain("peer-", &peers)?,
        check_advertised("--advertise-client-urls", advertised, &clients),
        check_advertised("--initial-advertise-peer-urls", advertised_peers, &peers),
    ];
    Ok(warnings.into_iter().flatten().collect())
}

#[cfg(test)]
mod tests {
    use super::super::{Invocation, load};

    const HTTPS: &str = "--advertise-client-urls https://a:1 --listen-client-urls ";

    fn run(line: &str) -> Result<Vec<String>, String> {
        let arguments: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
        match load(&arguments, std::iter::empty()).map_err(|error| error.to_string())? {
            Invocation::Run(config) => Ok(config.warnings),
            Invocation::Print(text) => Err(text),
        }
    }

    #[test]
    fn ineffective_or_contradictory_tls_settings_are_refused() {
        let https = format!("{HTTPS}https://127.0.0.1:1");
        for (line, text) in [
            (
                https.clone(),
                "https://127.0.0.1:1: https needs --cert-file",
            ),
            (
                "--listen-metrics-urls https://127.0.0.1:1".to_owned(),
                "needs --cert-file",
            ),
            (
                "--listen-peer-urls https://127.0.0.1:1".to_owned(),
                "needs --peer-cert-file",
            ),
            (format!("{https} --cert-file c"), "must be set together"),
            (
                "--peer-client-key-file k".to_owned(),
                "--peer-client-cert-file and --peer-client-key-file must be set together",
            ),
            (
                format!("{https} --auto-tls --client-cert-auth"),
                "--trusted-ca-file",
            ),
            (
                format!("{https} --auto-tls --client-cert-allowed-hostname a"),
                "--trusted-ca-file",
            ),
            (
                "--peer-cert-allowed-cn a --peer-cert-allowed-hostname b".to_owned(),
                "exclude each other",
            ),
            (
                "--tls-min-version TLS1.3 --tls-max-version TLS1.2".to_owned(),
                "TLS1.3 is above the maximum TLS1.2",
            ),
            (
                "--tls-min-version TLS1.3 --cipher-suites \
                 TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"
                    .to_owned(),
                "cipher suites cannot be configured when only TLS1.3 is enabled",
            ),
            (
                "--self-signed-cert-validity -1".to_owned(),
                "invalid value \"-1\" for flag -self-signed-cert-validity",
            ),
        ] {
            let error = run(&line).unwrap_err();
            assert!(error.contains(text), "{line}: {error}");
        }
    }

    #[test]
    fn listen_urls_may_mix_http_and_https() {
        let both = format!("{HTTPS}https://127.0.0.1:1,http://127.0.0.1:2");
        run(&format!("{both} --auto-tls --cert-file c --key-file k")).unwrap();
        run(&format!("{both} --auto-tls")).unwrap();
    }

    #[test]
    fn an_advertised_url_whose_scheme_matches_no_listen_url_causes_a_warning() {
        let line = "--auto-tls --listen-client-urls https://127.0.0.1:1 --advertise-client-urls ";
        assert_eq!(run(&format!("{line} https://a:1")), Ok(Vec::new()));
        let warnings = run(&format!("{line} http://a:1")).unwrap();
        let text = "--advertise-client-urls has http://a:1, but this node listens on https://";
        assert!(warnings[0].starts_with(text), "{warnings:?}");
        // Without certificates, an advertised `https` URL is only a warning: a proxy may add TLS.
        let line = "--initial-advertise-peer-urls https://a:1";
        assert_eq!(run(line).unwrap().len(), 1);
    }
}
