//! Access control (CORS) for web pages that use the API. A browser names the origin of the page in
//! each request that could change something. Other clients send no origin.
//!
//! Cross-origin resource sharing lets pages of other origins read the replies. A browser sends simple
//! requests of any page and only hides their replies, so the node must refuse those itself.

use hyper::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    HeaderValue, ORIGIN, SEC_WEBSOCKET_KEY, USER_AGENT,
};
use hyper::{HeaderMap, StatusCode};

use super::response::{PLAIN, Reply, reply};
use crate::telemetry::log_limit::OncePerText;

/// Returns the origin to allow for a request, or `None` if the web page that sent it may not use
/// the API. `origins` is the list in `--cors`.
pub(super) fn allowed(origins: &[String], request: &HeaderMap) -> Option<HeaderValue> {
    if origins.iter().any(|origin| origin == "*") {
        return Some(HeaderValue::from_static("*"));
    }
    let given = request.get(ORIGIN)?;
    let is_known = origins.iter().any(|origin| given == origin);
    is_known.then(|| given.clone())
}

/// Returns whether a request comes from a page of this node. A proxy may terminate TLS for a
/// plaintext node, so the scheme is compared only if `over_tls` is set.
pub(super) fn is_own_page(request: &HeaderMap, over_tls: bool) -> bool {
    let text = |name| request.get(name).and_then(|value| value.to_str().ok());
    // Web pages cannot forge this header. It identifies the node's own page behind a proxy that
    // rewrites `Host`.
    if text("sec-fetch-site") == Some("same-origin") {
        return true;
    }
    let (Some(host), Some(origin)) = (text("host"), text("origin")) else {
        return false;
    };
    let (page, port) = match origin.split_once("://") {
        Some(("https", page)) => (page, ":443"),
        Some(("http", page)) if !over_tls || is_websocket_library(request) => (page, ":80"),
        _ => return false,
    };
    page.eq_ignore_ascii_case(host.strip_suffix(port).unwrap_or(host))
}

/// Returns whether a WebSocket request comes from a client library and not from a browser. Some
/// libraries send the node's URL as their origin, with `http` even over TLS. From a browser, that
/// origin is unsafe, because a network attacker could have served the `http` page. A page cannot
/// hide the browser's `User-Agent`.
fn is_websocket_library(request: &HeaderMap) -> bool {
    let is_browser = |agent: &HeaderValue| agent.as_bytes().starts_with(b"Mozilla/");
    request.contains_key(SEC_WEBSOCKET_KEY) && !request.get(USER_AGENT).is_some_and(is_browser)
}

/// Returns an error reply if the request comes from a web page that may not use the API.
pub(super) fn refusal(
    origins: &[String],
    request: &HeaderMap,
    over_tls: bool,
    log: &OncePerText,
) -> Option<Reply> {
    let origin = request.get(ORIGIN)?;
    if allowed(origins, request).is_some() || is_own_page(request, over_tls) {
        return None;
    }
    let origin = String::from_utf8_lossy(origin.as_bytes());
    if log.pass(&origin) {
        tracing::warn!(
            "refusing requests from web pages of {origin:?}. If they may use this node, add the \
             origin to --cors"
        );
    }
    let text = format!(
        "web pages of {origin} may not use this node. To allow them, add the origin to --cors.\n"
    );
    Some(reply(StatusCode::FORBIDDEN, PLAIN, text))
}

/// Adds etcd's CORS response headers for an allowed origin.
pub(super) fn allow(reply: &mut HeaderMap, origin: HeaderValue) {
    let methods = HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE");
    let headers = HeaderValue::from_static("accept, content-type, authorization");
    reply.insert(ACCESS_CONTROL_ALLOW_METHODS, methods);
    reply.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    reply.insert(ACCESS_CONTROL_ALLOW_HEADERS, headers);
}

#[cfg(test)]
mod tests {
    use hyper::header::HOST;

    use super::*;

    #[test]
    fn cors_allows_an_origin_only_if_it_is_listed_or_the_list_is_a_wildcard() {
        let mut request = HeaderMap::new();
        let page = HeaderValue::from_static("https://a.example");
        let all = ["*".to_owned()];
        let some = [
            "https://b.example".to_owned(),
            "https://a.example".to_owned(),
        ];
        assert_eq!(allowed(&all, &request).unwrap(), "*");
        assert_eq!(allowed(&some, &request), None);
        request.insert(ORIGIN, page.clone());
        assert_eq!(allowed(&some, &request), Some(page));
        assert_eq!(allowed(&some[..1], &request), None);
        assert_eq!(allowed(&[], &request), None);
    }

    #[test]
    fn an_origin_is_the_nodes_own_if_it_matches_the_host_header() {
        let is_own = |origin: &'static str, host: &'static str, over_tls| {
            let mut request = HeaderMap::new();
            request.insert(ORIGIN, HeaderValue::from_static(origin));
            request.insert(HOST, HeaderValue::from_static(host));
            is_own_page(&request, over_tls)
        };
        for (origin, host) in [
            ("http://127.0.0.1:2379", "127.0.0.1:2379"),
            ("http://[::1]:2379", "[::1]:2379"),
            ("http://n1", "N1:80"),
            ("https://n1", "n1"),
            ("https://n1", "n1:443"),
        ] {
            assert!(is_own(origin, host, false), "{origin} {host}");
            let is_safe = origin.starts_with("https:");
            assert_eq!(is_own(origin, host, true), is_safe, "{origin} {host}");
        }
        for (origin, host) in [
            ("null", "null"),
            ("http://127.0.0.1:8080", "127.0.0.1:2379"),
            ("http://n1:443", "n1"),
            ("http://n1.example.com", "n1"),
            ("ftp://n1", "n1"),
            ("", ""),
        ] {
            assert!(!is_own(origin, host, false), "{origin} {host}");
        }
    }

    #[test]
    fn over_tls_an_http_origin_is_accepted_only_from_a_non_browser_websocket() {
        let is_own = |origin, agent| {
            let mut request = HeaderMap::new();
            request.insert(HOST, HeaderValue::from_static("n1:2379"));
            request.insert(SEC_WEBSOCKET_KEY, HeaderValue::from_static("key"));
            request.insert(ORIGIN, HeaderValue::from_static(origin));
            request.insert(USER_AGENT, HeaderValue::from_static(agent));
            is_own_page(&request, true)
        };
        assert!(is_own("http://n1:2379", "Python/3.11"));
        assert!(!is_own("http://n1:2379", "Mozilla/5.0 (X11; Linux x86_64)"));
        assert!(!is_own("http://n1", "Python/3.11"));
    }

    #[test]
    fn an_origin_that_differs_from_the_host_needs_sec_fetch_site_same_origin() {
        let mut request = HeaderMap::new();
        request.insert(ORIGIN, HeaderValue::from_static("https://console.example"));
        request.insert(HOST, HeaderValue::from_static("10.0.0.1:2379"));
        let log = OncePerText::default();
        for (site, status) in [
            ("cross-site", Some(StatusCode::FORBIDDEN)),
            ("same-site", Some(StatusCode::FORBIDDEN)),
            ("same-origin", None),
        ] {
            request.insert("sec-fetch-site", HeaderValue::from_static(site));
            let refusal = refusal(&[], &request, false, &log);
            assert_eq!(refusal.map(|reply| reply.status()), status, "{site}");
        }
    }
}
