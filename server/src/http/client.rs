//! Finds out which client sends a request over HTTP.
//!
//! The header `Authorization` has a token, with or without `Bearer` in front, or name and password in
//! the form `Basic`. Without it, the client is the user in its certificate.

use hyper::HeaderMap;
use hyper::header::{HeaderValue, ORIGIN};
use varve_client::tls::Stream;

use super::cors::is_own_page;
use crate::api::{Credentials, Peer};

/// The headers in which etcd's gateway looks for a token.
const HEADERS: [&str; 3] = [
    "authorization",
    "grpc-metadata-authorization",
    "grpc-metadata-token",
];

impl Peer {
    /// Returns the client of a connection.
    pub(crate) fn of(stream: &Stream, certificate_user: Option<String>) -> Self {
        Self {
            address: crate::socket::peer_name(stream.tcp()).unwrap_or_default(),
            certificate_user,
        }
    }

    /// Returns the user in the certificate. Browsers send it with the requests of any page, so it
    /// counts only for this node's own page and for those that `--cors` names.
    pub fn user(&self, origins: &[String], headers: &HeaderMap) -> Option<&str> {
        let user = self.certificate_user.as_deref()?;
        let may_act = |page: &HeaderValue| {
            origins.iter().any(|origin| page == origin) || is_own_page(headers, true)
        };
        headers.get(ORIGIN).is_none_or(may_act).then_some(user)
    }
}

impl Credentials {
    pub(super) fn of(headers: &HeaderMap) -> Self {
        let value = HEADERS.iter().find_map(|name| headers.get(*name));
        value.map_or(Self::None, |value| Self::parse(value.as_bytes()))
    }
}

#[cfg(test)]
mod tests {
    use hyper::header::HOST;

    use super::*;

    #[test]
    fn a_certificate_counts_only_for_known_pages() {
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
    fn tokens_and_passwords() {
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
