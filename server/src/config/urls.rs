//! URLs as etcd accepts them: `scheme://host:port` without a path. Clients can also use Unix
//! sockets: `unix://PATH` and `unixs://PATH`.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

use varve_client::display::addresses_without_passwords;
use varve_client::socket::UnixUrl;
use varve_client::url_list::plain;

/// Longest path of a Unix socket on Linux.
const MAX_SOCKET_PATH: usize = 107;

/// The protocol of a URL.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Scheme {
    /// No encryption: `http` or `unix`.
    Http,
    /// TLS: `https` or `unixs`.
    Https,
}

/// A URL of a listener or a member.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Url {
    text: String,
    scheme: Scheme,
    host: String,
    port: u16,
}

impl Url {
    /// Parses a URL with a host and a port. Errors have etcd's texts.
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = &*addresses_without_passwords(text.trim());
        let (scheme, rest) = match text.split_once("://") {
            Some(("http", rest)) => (Scheme::Http, rest),
            Some(("https", rest)) => (Scheme::Https, rest),
            Some(("unix" | "unixs", _)) => {
                return Err(format!(
                    "Unix sockets are only for clients and metrics; use http:// or https://: {text}"
                ));
            }
            _ => {
                return Err(format!(
                    "URL scheme must be http, https, unix, or unixs: {text}"
                ));
            }
        };
        if rest.contains('@') {
            return Err(format!("URL must not contain a user or a password: {text}"));
        }
        if rest.contains(['/', '?', '#']) {
            return Err(format!("URL must not contain a path: {text}"));
        }
        let malformed = || format!("URL address does not have the form \"host:port\": {text}");
        let (host, port) = rest.rsplit_once(':').ok_or_else(malformed)?;
        let host = match host.strip_prefix('[') {
            Some(host) => host.strip_suffix(']').ok_or_else(malformed)?,
            None if host.contains(':') => return Err(malformed()),
            None => host,
        };
        if host.contains(['[', ']', ' ']) {
            return Err(malformed());
        }
        let port = port.parse().map_err(|_| malformed())?;
        Ok(Self {
            text: text.to_owned(),
            scheme,
            host: host.to_owned(),
            port,
        })
    }

    /// Parses a URL for clients, which may name a Unix socket.
    fn parse_client(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let Some(url) = UnixUrl::parse(text).filter(|_| text.contains("://")) else {
            return Self::parse(text);
        };
        if url.host().is_empty() || url.path.contains('\0') || url.path.len() > MAX_SOCKET_PATH {
            return Err(format!(
                "URL must name a file, with a path of at most {MAX_SOCKET_PATH} bytes: {text}"
            ));
        }
        Ok(Self {
            text: text.to_owned(),
            scheme: if url.is_tls {
                Scheme::Https
            } else {
                Scheme::Http
            },
            host: url.host().to_owned(),
            port: 0,
        })
    }

    /// Parses a list [as scripts build it](plain), and sorts it as etcd does.
    pub(crate) fn parse_list(text: &str) -> Result<Vec<Self>, String> {
        sorted(plain(text).split(',').map(Self::parse))
    }

    /// Parses a list of URLs for clients, which may name Unix sockets.
    pub(crate) fn parse_client_list(text: &str) -> Result<Vec<Self>, String> {
        sorted(plain(text).split(',').map(Self::parse_client))
    }

    /// Returns the file of a Unix socket.
    pub(crate) fn socket_file(&self) -> Option<&Path> {
        UnixUrl::parse(&self.text).map(|url| Path::new(url.path))
    }

    /// Returns the original text.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Returns the scheme.
    pub(crate) fn scheme(&self) -> Scheme {
        self.scheme
    }

    /// Returns the host without brackets.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns the port, which is 0 for a Unix socket.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns a URL with the same scheme for another host and port.
    pub fn with(&self, host: &str, port: u16) -> Result<Self, String> {
        let scheme = match self.scheme {
            Scheme::Http => "http",
            Scheme::Https => "https",
        };
        Self::parse(&format!("{scheme}://{host}:{port}"))
    }

    /// Returns `host:port`, as a resolver accepts it.
    pub fn authority(&self) -> String {
        if self.host.contains(':') {
            format!("[{}]:{}", self.host, self.port)
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }

    /// Returns the address to listen on. The host must be an IP address or `localhost`.
    pub(crate) fn bind_address(&self) -> Result<SocketAddr, String> {
        let ip = if self.host == "localhost" {
            IpAddr::V4(Ipv4Addr::LOCALHOST)
        } else {
            self.host
                .parse()
                .map_err(|_| format!("expected IP in URL for binding ({self})"))?
        };
        Ok(SocketAddr::new(ip, self.port))
    }

    /// Returns whether only programs on this machine can connect to a listener with this URL.
    pub(crate) fn is_local(&self) -> bool {
        let is_loopback = |address: SocketAddr| address.ip().is_loopback();
        self.socket_file().is_some() || self.bind_address().is_ok_and(is_loopback)
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

fn sorted(urls: impl Iterator<Item = Result<Url, String>>) -> Result<Vec<Url>, String> {
    let mut urls = urls.collect::<Result<Vec<_>, _>>()?;
    urls.sort();
    Ok(urls)
}

/// Joins URLs with commas.
pub fn join(urls: &[Url]) -> String {
    urls.iter().map(Url::as_str).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_parsed_into_scheme_host_and_bind_address() {
        let url = Url::parse(" http://localhost:2379 ").unwrap();
        assert_eq!(url.as_str(), "http://localhost:2379");
        assert_eq!(url.bind_address().unwrap().to_string(), "127.0.0.1:2379");
        let url = Url::parse("https://[::1]:1").unwrap();
        assert_eq!((url.host(), url.authority().as_str()), ("::1", "[::1]:1"));
        assert_eq!(url.scheme(), Scheme::Https);
        assert_eq!(
            Url::parse("http://a.example:80").unwrap().bind_address(),
            Err("expected IP in URL for binding (http://a.example:80)".to_owned())
        );
    }

    #[test]
    fn a_url_with_a_bad_scheme_a_bad_port_or_a_path_is_rejected() {
        for text in ["", "127.0.0.1:1", "ftp://h:1", "unixx://h:1"] {
            let error = Url::parse(text).unwrap_err();
            assert!(error.starts_with("URL scheme must be"), "{error}");
        }
        for text in [
            "http://h",
            "http://h:",
            "http://h:70000",
            "http://::1:1",
            "http://[::1:1",
        ] {
            let error = Url::parse(text).unwrap_err();
            assert!(error.starts_with("URL address does not"), "{error}");
        }
        assert!(
            Url::parse("http://h:1/p")
                .unwrap_err()
                .starts_with("URL must not contain")
        );
    }
}
