//! A small HTTP/1 client for `/metrics`, `/health` and the v2 API.
//!
//! Each request opens a connection, because commands and discovery send only a few.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue};
use hyper::{HeaderMap, Request, Uri};
use hyper_util::rt::TokioIo;
use percent_encoding::percent_decode_str;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

pub use hyper::Method;

use crate::ConnectionError;
use crate::config::LOCAL_HOST;
use crate::display::addresses_without_passwords;
use crate::socket::{self, UnixUrl};
use crate::tls::{ClientTls, Connector, Stream};

/// Maximum size in bytes of an HTTP response body that the client accepts.
const MAX_BODY_BYTES: usize = 1 << 30;
/// Maximum size in bytes of the status line and headers in a proxy's reply to `CONNECT`.
const MAX_HEAD_BYTES: usize = 16 * 1024;

/// Why an HTTP request got no reply.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum HttpError {
    /// The URL cannot be used.
    #[error("{url}: {why}")]
    Url {
        /// The URL that cannot be used.
        url: String,
        /// Why the URL cannot be used.
        why: String,
    },
    /// The connection could not be opened, or broke.
    #[error("{url}: {why}")]
    Connection {
        /// The URL of the request that failed.
        url: String,
        /// Why the connection failed.
        why: String,
    },
    /// The reply did not start in time.
    #[error("{url}: no reply within {limit:?}")]
    Timeout {
        /// The URL of the request that timed out.
        url: String,
        /// The timeout that expired.
        limit: Duration,
    },
}

/// An HTTP response, with any status code.
#[derive(Debug, Clone)]
pub struct HttpReply {
    /// The status code.
    pub status: u16,
    /// The headers.
    pub headers: HeaderMap,
    /// The body.
    pub body: Bytes,
}

impl HttpReply {
    /// Returns the value of the header `name`, if it exists and is valid text.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }
}

/// Returns whether a reply to `/metrics` is from etcd or from Varve, or `None` if it is from neither.
#[doc(hidden)]
pub fn is_etcd(metrics: &HttpReply) -> Option<bool> {
    let page = String::from_utf8_lossy(&metrics.body);
    let is_varve = page.contains("\nvarve_");
    (is_varve || page.contains("\netcd_server_")).then_some(!is_varve)
}

/// Returns the URL of `path` at an endpoint. The path of a Unix socket becomes the URL's host, with
/// its slashes percent-encoded.
pub fn url_at(endpoint: &str, path: &str) -> String {
    let Some(url) = UnixUrl::parse(endpoint) else {
        return format!("{}{path}", endpoint.trim_end_matches('/'));
    };
    let scheme = if url.is_tls { "unixs" } else { "unix" };
    let file = url.path.replace('%', "%25").replace('/', "%2F");
    format!("{scheme}://{file}{path}")
}

/// Sends requests, directly or through a proxy.
#[derive(Debug, Clone)]
pub struct HttpClient {
    /// Timeout for connecting. It applies once more to the wait for the start of the response.
    pub timeout: Duration,
    /// `host:port` of an HTTP proxy.
    pub proxy: Option<String>,
    /// How to connect to `https` URLs. `None` trusts the system's authorities.
    pub tls: Option<Arc<Connector>>,
    authorization: Option<HeaderValue>,
}

impl HttpClient {
    /// Creates a client without a proxy.
    pub fn new(timeout: Duration) -> Self {
        Self {
            timeout,
            proxy: None,
            tls: None,
            authorization: None,
        }
    }

    /// Makes the client send this user name and password with each request.
    pub fn with_user(self, name: &str, password: &str) -> Self {
        let user = STANDARD.encode(format!("{name}:{password}"));
        self.authorized(format!("Basic {user}"))
    }

    /// Makes the client send this auth token with each request. A token that is not a valid header
    /// value is ignored.
    pub fn with_token(self, token: &str) -> Self {
        self.authorized(format!("Bearer {token}"))
    }

    fn authorized(mut self, header: String) -> Self {
        self.authorization = HeaderValue::try_from(header).ok();
        if let Some(value) = &mut self.authorization {
            value.set_sensitive(true);
        }
        self
    }

    /// Sends a request and reads the whole reply. `body` and its content type may be empty.
    ///
    /// # Errors
    /// [`HttpError`] if the URL is invalid, the connection fails, or the reply does not start in
    /// time. A reply is returned as `Ok` whatever its status code.
    pub async fn send(
        &self,
        method: Method,
        url: &str,
        content_type: &'static str,
        body: String,
    ) -> Result<HttpReply, HttpError> {
        self.exchange(method, url, content_type, body, Some(self.timeout))
            .await
    }

    /// Sends a long-polling GET, without a timeout for the start of the reply.
    ///
    /// # Errors
    /// [`HttpError`] if the URL is invalid or the connection fails.
    pub async fn wait(&self, url: &str) -> Result<HttpReply, HttpError> {
        self.exchange(Method::GET, url, "", String::new(), None)
            .await
    }

    fn proxy_for(&self, server: &Server) -> Option<&str> {
        self.proxy
            .as_deref()
            .filter(|_| !socket::is_unix(&server.address))
    }

    async fn connect(&self, server: &Server) -> Result<Stream, ConnectionError> {
        if !server.is_tls {
            let address = self.proxy_for(server).unwrap_or(&server.address);
            return Ok(Stream::Plain(socket::connect(address).await?));
        }
        let connector = match &self.tls {
            Some(connector) => Arc::clone(connector),
            None => Connector::new(ClientTls::default())?,
        };
        let socket = match self.proxy_for(server) {
            Some(proxy) => tunnel(proxy, &server.address).await?,
            None => socket::connect(&server.address).await?,
        };
        Ok(connector.connect(&server.host, socket).await?)
    }

    async fn exchange(
        &self,
        method: Method,
        url: &str,
        content_type: &'static str,
        body: String,
        request_timeout: Option<Duration>,
    ) -> Result<HttpReply, HttpError> {
        let broken = |why: &dyn std::fmt::Display| HttpError::Connection {
            url: addresses_without_passwords(url),
            why: why.to_string(),
        };
        let late = |_| HttpError::Timeout {
            url: addresses_without_passwords(url),
            limit: self.timeout,
        };
        let server = Server::parse(url)?;
        let target = if self.proxy_for(&server).is_some() && !server.is_tls {
            // A request to a proxy carries the full URL, so that the proxy learns the host.
            url
        } else {
            &server.path
        };
        let mut request = Request::builder()
            .method(method)
            .uri(target)
            .header(HOST, &server.authority);
        if !content_type.is_empty() {
            request = request.header(CONTENT_TYPE, content_type);
        }
        if let Some(authorization) = &self.authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        let request = request
            .body(Full::new(Bytes::from(body)))
            .map_err(|error| broken(&error))?;
        let stream = timeout(self.timeout, self.connect(&server)).await;
        let stream = stream.map_err(late)?.map_err(|error| broken(&error))?;
        let opened = http1::handshake(TokioIo::new(stream)).await;
        let (mut sender, connection) = opened.map_err(|error| broken(&error))?;
        // The task finishes when `sender` and the body are dropped.
        tokio::spawn(connection);
        let asked = sender.send_request(request);
        let reply = match request_timeout {
            Some(limit) => timeout(limit, asked).await.map_err(late)?,
            None => asked.await,
        };
        let (head, body) = reply.map_err(|error| broken(&error))?.into_parts();
        let body = Limited::new(body, MAX_BODY_BYTES).collect().await;
        Ok(HttpReply {
            status: head.status.as_u16(),
            headers: head.headers,
            body: body.map_err(|error| broken(&error))?.to_bytes(),
        })
    }
}

/// Connects through a proxy.
async fn tunnel(proxy: &str, address: &str) -> io::Result<TcpStream> {
    let mut socket = socket::connect_tcp(proxy).await?;
    let request = format!("CONNECT {address} HTTP/1.1\r\nHost: {address}\r\n\r\n");
    socket.write_all(request.as_bytes()).await?;
    let mut reply = Vec::new();
    // Reading ahead is safe: the server sends nothing before the client starts the TLS handshake,
    // so all these bytes come from the proxy.
    while !reply.ends_with(b"\r\n\r\n") {
        if reply.len() > MAX_HEAD_BYTES || socket.read_buf(&mut reply).await? == 0 {
            return Err(io::Error::other("the proxy does not answer CONNECT"));
        }
    }
    let reply = String::from_utf8_lossy(&reply);
    let status = reply.lines().next().unwrap_or_default();
    match status.split(' ').nth(1) {
        Some("200") => Ok(socket),
        _ => Err(io::Error::other(format!("the proxy answers {status:?}"))),
    }
}

/// The parts of a URL.
struct Server {
    is_tls: bool,
    /// The value of the `Host` header.
    authority: String,
    host: String,
    /// The address to connect to: `host:port`, or `unix://PATH`.
    address: String,
    /// The URL's path, including the query.
    path: String,
}

impl Server {
    fn parse(url: &str) -> Result<Self, HttpError> {
        if let Some(url) = UnixUrl::parse(url) {
            return Ok(Self::unix(url));
        }
        let invalid = |why: String| HttpError::Url {
            url: addresses_without_passwords(url),
            why,
        };
        let with_host = url.replacen("://:", &format!("://{LOCAL_HOST}:"), 1);
        let parsed: Uri = with_host
            .parse()
            .map_err(|error| invalid(format!("{error}")))?;
        let (is_tls, port) = match parsed.scheme_str() {
            Some("http") => (false, 80),
            Some("https") => (true, 443),
            _ => {
                return Err(invalid(
                    "expected a URL with http:// or https://".to_owned(),
                ));
            }
        };
        let Some(authority) = parsed.authority().filter(|found| !found.host().is_empty()) else {
            return Err(invalid("the host is missing".to_owned()));
        };
        let port = authority.port_u16().unwrap_or(port);
        let path = parsed.path_and_query().map_or("/", |path| path.as_str());
        let without_user = authority.as_str().rsplit('@').next().unwrap_or_default();
        Ok(Self {
            is_tls,
            authority: without_user.to_owned(),
            host: authority.host().to_owned(),
            address: format!("{}:{port}", authority.host()),
            path: path.to_owned(),
        })
    }

    /// Parses a URL from [`url_at`].
    fn unix(url: UnixUrl<'_>) -> Self {
        let (file, path) = url.path.split_once('/').unwrap_or((url.path, ""));
        let file = percent_decode_str(file).decode_utf8_lossy();
        let url = UnixUrl { path: &file, ..url };
        Self {
            is_tls: url.is_tls,
            authority: "localhost".to_owned(),
            host: url.host().to_owned(),
            address: url.address(),
            path: format!("/{path}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_parses_to_address_and_path_and_an_invalid_one_is_rejected() {
        let server = Server::parse("http://a:1/v2/keys/x?wait=true").unwrap();
        assert_eq!(
            (server.address.as_str(), server.path.as_str()),
            ("a:1", "/v2/keys/x?wait=true")
        );
        let address = |url| Server::parse(url).unwrap().address;
        assert_eq!(address("http://[::1]"), "[::1]:80");
        assert_eq!(address("https://a"), "a:443");
        for (url, why) in [
            ("a:1", "http://"),
            ("/x", "http://"),
            ("http://a b", "invalid"),
        ] {
            let Err(error) = Server::parse(url) else {
                panic!("{url} is accepted");
            };
            let error = error.to_string();
            assert!(error.contains(why), "{url}: {error}");
        }
    }
}
