//! Finds out which client sends a request over HTTP.
//!
//! The header `Authorization` has a token, with or without `Bearer` in front, or name and password
//! in the form `Basic`. Without it, the client is the user in its certificate. A web page cannot
//! set the headers of a WebSocket, so its token may be in the subprotocol list or in a cookie.

use hyper::HeaderMap;
use hyper::header::{COOKIE, HeaderValue, ORIGIN, SEC_WEBSOCKET_PROTOCOL};
use varve_client::tls::Stream;

use super::cors::is_own_page;
use crate::api::{Credentials, Peer};

/// The HTTP headers that may carry an auth token, in order of precedence, as in etcd's gRPC gateway.
const HEADERS: [&str; 3] = [
    "grpc-metadata-token",
    "authorization",
    "grpc-metadata-authorization",
];

impl Peer {
    /// Returns the address and certificate user of a connection's client.
    pub(crate) fn of(stream: &Stream, certificate_user: Option<String>) -> Self {
        Self {
            address: crate::net::socket::peer_name(stream.tcp()).unwrap_or_default(),
            certificate_user,
        }
    }

    /// Returns the user in the client's certificate. Browsers send the certificate with requests
    /// from any page, so it is honoured only for this node's own page and for the origins in
    /// `--cors`.
    pub fn user(&self, origins: &[String], headers: &HeaderMap) -> Option<&str> {
        let user = self.certificate_user.as_deref()?;
        may_act(origins, headers).then_some(user)
    }
}

/// Returns whether a request may use the credentials that a browser adds automatically.
/// `--cors '*'` does not allow that.
fn may_act(origins: &[String], headers: &HeaderMap) -> bool {
    headers.get(ORIGIN).is_none_or(|page: &HeaderValue| {
        origins.iter().any(|origin| page == origin) || is_own_page(headers, true)
    })
}

fn protocols(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let values = headers.get_all(SEC_WEBSOCKET_PROTOCOL).into_iter();
    let names = values.flat_map(|value| value.to_str().unwrap_or_default().split(','));
    names.map(str::trim)
}

/// Returns whether the first WebSocket subprotocol is `Bearer`. If so, the second is the token.
pub(super) fn offers_bearer(headers: &HeaderMap) -> bool {
    protocols(headers).next() == Some("Bearer")
}

fn token_cookie(headers: &HeaderMap) -> Option<&[u8]> {
    let values = headers.get_all(COOKIE).into_iter();
    let mut cookies = values.flat_map(|value| value.as_bytes().split(|byte| *byte == b';'));
    cookies.find_map(|cookie| cookie.trim_ascii().strip_prefix(b"token="))
}

impl Credentials {
    pub(super) fn of(headers: &HeaderMap) -> Self {
        let value = HEADERS.iter().find_map(|name| headers.get(*name));
        value.map_or(Self::None, |value| Self::parse(value.as_bytes()))
    }

    /// Returns the credentials in the handshake of a WebSocket. `origins` is the list in `--cors`.
    pub(super) fn of_websocket(origins: &[String], headers: &HeaderMap) -> Self {
        let given = Self::of(headers);
        if given != Self::None {
            return given;
        }
        let offered = protocols(headers).nth(1).filter(|_| offers_bearer(headers));
        let cookie = token_cookie(headers).filter(|_| may_act(origins, headers));
        let token = offered.map(str::as_bytes).or(cookie);
        token.map_or(Self::None, Self::parse)
    }
}

#[cfg(test)]
mod tests {
    use hyper::header::HOST;

    use super::*;

    #[test]
    fn a_client_certificate_authenticates_browser_requests_only_from_known_origins() {
        let peer = Peer {
            address: String::new(),
            certificate_user: Some("root".to_owned()),
        };
        let all = ["*".to_owned()];
        let known = ["https://a.example".to_owned()];
        let mut headers = HeaderMap::new();
        assert_eq!(peer.user(&all, &headers), Some("root"));
        headers.insert(ORIGIN, HeaderValue::from_static("https://a.example"));
        assert_eq!(peer.user(&all, &headers), None);
        assert_eq!(peer.user(&known, &headers), Some("root"));
        headers.insert(HOST, HeaderValue::from_static("b.example"));
        assert_eq!(peer.user(&all, &headers), None);
        headers.insert(HOST, HeaderValue::from_static("a.example"));
        assert_eq!(peer.user(&all, &headers), Some("root"), "the console");
    }

    #[test]
    fn a_token_header_overrides_the_websocket_subprotocol_which_overrides_the_cookie() {
        let mut headers = HeaderMap::new();
        for (name, value, token) in [
            ("cookie", "mytoken=x; token=a; b=c", "a"),
            ("sec-websocket-protocol", "Bearer,b", "b"),
            ("authorization", "c", "c"),
            ("grpc-metadata-token", "d", "d"),
        ] {
            headers.insert(name, HeaderValue::from_static(value));
            let found = Credentials::of_websocket(&[], &headers);
            assert_eq!(found, Credentials::Token(token.to_owned()), "{name}");
        }
    }

    #[test]
    fn headers_are_parsed_into_a_token_or_basic_credentials() {
        let token = || Credentials::Token("abc".to_owned());
        let login = Credentials::Password("joe".to_owned(), "a:b".to_owned());
        for (header, value, expected) in [
            ("authorization", "abc", token()),
            ("authorization", "Bearer abc", token()),
            ("grpc-metadata-token", "abc", token()),
            ("authorization", "basic am9lOmE6Yg==", login),
            ("authorization", "Basic !", Credentials::Malformed),
            ("token", "abc", Credentials::None),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(header, HeaderValue::from_static(value));
            assert_eq!(Credentials::of(&headers), expected, "{header}: {value}");
        }
    }
}
