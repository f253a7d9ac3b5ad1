//! The client's settings and endpoints.

use std::sync::Arc;
use std::time::Duration;

use varve_protocol::DEFAULT_REPLY_LIMIT;

use crate::display::addresses_without_passwords;
use crate::socket::UnixUrl;
use crate::tls::{ClientTls, Connector, TlsError};
use crate::{ClientError, Credentials, url_list};

/// Settings of a [`crate::Client`]. The defaults are etcdctl's.
#[derive(Debug, Clone)]
pub struct ClientConfig {
    /// Timeout for connecting to one endpoint.
    pub dial_timeout: Duration,
    /// Timeout of a call, including retries.
    pub command_timeout: Duration,
    /// Ping the server after this much silence.
    pub keepalive_time: Duration,
    /// Close the connection if the server does not answer a ping within this time.
    pub keepalive_timeout: Duration,
    /// Interval at which the client refreshes its endpoints from the cluster's member list, as
    /// [`crate::Client::sync`] does. Zero turns the refresh off.
    pub sync_interval: Duration,
    /// Longest request in bytes.
    pub max_request_bytes: usize,
    /// Maximum size in bytes of a reply frame that the client accepts.
    pub max_reply_frame_bytes: usize,
    /// Bytes of events that the node may send before the application reads them.
    pub watch_window_bytes: u32,
    /// The client's name in the node's log.
    pub name: String,
    /// The TLS connector for `https` endpoints and for endpoints without a scheme. With `None`,
    /// `https` endpoints need a certificate that the system trusts, and endpoints without a scheme
    /// use no TLS.
    pub tls: Option<Arc<Connector>>,
    /// The credentials that the client logs in with, for clusters with authentication enabled.
    pub credentials: Option<Credentials>,
}

impl Default for ClientConfig {
    fn default() -> Self {
        Self {
            dial_timeout: Duration::from_secs(2),
            command_timeout: Duration::from_secs(5),
            keepalive_time: Duration::from_secs(2),
            keepalive_timeout: Duration::from_secs(6),
            sync_interval: Duration::ZERO,
            max_request_bytes: 512 * 1024 * 1024,
            max_reply_frame_bytes: DEFAULT_REPLY_LIMIT,
            watch_window_bytes: 4 * 1024 * 1024,
            name: concat!("varve-client/", env!("CARGO_PKG_VERSION")).to_owned(),
            tls: None,
            credentials: None,
        }
    }
}

/// The host of addresses without one, such as `:2379`.
pub(crate) const LOCAL_HOST: &str = "127.0.0.1";

/// The address of a node's client port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    text: String,
    address: String,
    /// Whether the endpoint's URL scheme asks for TLS. `None` if it has no scheme.
    is_tls: Option<bool>,
}

impl Endpoint {
    /// Parses `host:port`, optionally with `http://` or `https://` before it and a path after it.
    /// Quotes and the case of the scheme do not matter. IPv6 addresses need brackets. Without a host,
    /// it is this machine. `unix://PATH` and `unixs://PATH` name a Unix socket.
    ///
    /// # Errors
    /// [`ClientError::InvalidEndpoint`] for any other text.
    pub fn parse(text: &str) -> Result<Self, ClientError> {
        let text = &*url_list::tidy(text);
        let invalid = || ClientError::InvalidEndpoint(addresses_without_passwords(text));
        if let Some(url) = UnixUrl::parse(text) {
            let endpoint = Self {
                text: text.to_owned(),
                address: url.address(),
                is_tls: Some(url.is_tls),
            };
            return (!url.host().is_empty())
                .then_some(endpoint)
                .ok_or_else(invalid);
        }
        let (is_tls, address) = match text.split_once("://") {
            Some(("http", rest)) => (Some(false), rest),
            Some(("https", rest)) => (Some(true), rest),
            _ => (None, text),
        };
        if addresses_without_passwords(text) != text {
            return Err(invalid());
        }
        let address = address.split(['/', '?', '#']).next().unwrap_or_default();
        let (host, port) = address.rsplit_once(':').ok_or_else(invalid)?;
        let host_fits = match host.strip_prefix('[') {
            Some(rest) => rest.ends_with(']') && rest.len() > 1,
            None => !host.contains([':', '@', ' ']),
        };
        if !host_fits || port.parse::<u16>().is_err() {
            return Err(invalid());
        }
        let host = if host.is_empty() { LOCAL_HOST } else { host };
        Ok(Self {
            text: text.to_owned(),
            address: format!("{host}:{port}"),
            is_tls,
        })
    }

    /// Returns the endpoint as it was written, without quotes.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// Returns `host:port`, or `unix://PATH`.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the host, without the brackets of an IPv6 address.
    pub fn host(&self) -> &str {
        if let Some(url) = UnixUrl::parse(&self.address) {
            return url.host();
        }
        let host = self.address.rsplit_once(':').map_or("", |(host, _)| host);
        host.trim_matches(['[', ']'])
    }

    /// Returns whether a client with `config` uses TLS for this endpoint.
    pub(crate) fn uses_tls(&self, config: &ClientConfig) -> bool {
        self.is_tls.unwrap_or(config.tls.is_some())
    }

    /// Returns how to connect with TLS, or `None` for plain TCP.
    pub(crate) fn connector(
        &self,
        config: &ClientConfig,
    ) -> Result<Option<Arc<Connector>>, TlsError> {
        match (self.uses_tls(config), &config.tls) {
            (false, _) => Ok(None),
            (true, Some(connector)) => Ok(Some(Arc::clone(connector))),
            (true, None) => Connector::new(ClientTls::default()).map(Some),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_parse_to_addresses_and_invalid_ones_are_rejected() {
        for (text, address) in [
            ("127.0.0.1:2379", "127.0.0.1:2379"),
            ("http://node1:2379", "node1:2379"),
            ("http://node1:2379/", "node1:2379"),
            ("https://node1:2379", "node1:2379"),
            ("'HTTPS://node1:2379/v3/kv?a=b'", "node1:2379"),
            ("node1:2379/health", "node1:2379"),
            (":2379", "127.0.0.1:2379"),
            ("http://:2379", "127.0.0.1:2379"),
            (" [::1]:2379 ", "[::1]:2379"),
            ("unix://node1:2379", "unix://node1:2379"),
            ("unixs:///run/a.sock", "unix:///run/a.sock"),
            ("unix:a.sock", "unix://a.sock"),
            ("unix:2379", "unix:2379"),
        ] {
            assert_eq!(Endpoint::parse(text).unwrap().address(), address);
        }
        for text in [
            "",
            "node1",
            ":",
            "node1:port",
            "ftp://node1:2379",
            "https://node1",
            "a:b:1",
            "node1:70000",
            "[:1",
            "unix://",
            "unix:///run/",
        ] {
            let error = Endpoint::parse(text).unwrap_err();
            assert!(error.to_string().contains("host:port"), "{text}: {error}");
        }
    }
}
