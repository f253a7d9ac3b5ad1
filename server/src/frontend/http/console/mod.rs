//! The web console: one page at `/` that uses only the JSON API.
//!
//! Invariants:
//! - The page is self-contained. Its content security policy forbids browsers to load or run
//!   anything else.
//! - Keys and values are untrusted. The scripts insert them as text, never as markup.
//! - An action applies to the state that the user saw, or it does not happen.
//! - The page has only the permissions of its user. `--console` only selects the actions that it
//!   offers.

use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{ACCEPT, HeaderMap};
use hyper::{Method, Request};
use ring::digest::{SHA256, digest};

use super::response::{Reply, ok, with_header};
use crate::config::Console;
use crate::service::Service;

const STYLE: &str = include_str!("console.css");
/// The web console's JavaScript: its source files concatenated, so that they share one scope.
const SCRIPT: &str = concat!(
    include_str!("api.js"),
    include_str!("errors.js"),
    include_str!("session.js"),
    include_str!("timing.js"),
    include_str!("watch.js"),
    include_str!("names.js"),
    include_str!("text.js"),
    include_str!("commands.js"),
    include_str!("address.js"),
    include_str!("elements.js"),
    include_str!("question.js"),
    include_str!("charts.js"),
    include_str!("overview.js"),
    include_str!("keys.js"),
    include_str!("search.js"),
    include_str!("diff.js"),
    include_str!("value.js"),
    include_str!("versions.js"),
    include_str!("editor.js"),
    include_str!("drawer.js"),
    include_str!("changes.js"),
    include_str!("leases.js"),
    include_str!("main.js"),
);

/// The web console's HTML template. Its `data-mode` attribute is set to read-only or read-write when it is
/// served.
static PAGE: LazyLock<String> = LazyLock::new(|| {
    let page = include_str!("console.html");
    let page = page.replace("<style></style>", &format!("<style>{STYLE}</style>"));
    page.replace("<script></script>", &format!("<script>{SCRIPT}</script>"))
});

/// The console's content security policy. It allows the page's own script and style by their hashes, and
/// requests to this node.
static POLICY: LazyLock<String> = LazyLock::new(|| {
    let hash = |text: &str| STANDARD.encode(digest(&SHA256, text.as_bytes()));
    format!(
        "default-src 'none'; script-src 'sha256-{}'; style-src 'sha256-{}'; connect-src 'self'; \
         img-src data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
        hash(SCRIPT),
        hash(STYLE)
    )
});

/// Returns the page if a browser asks for it. Other clients get the answer of etcd, which has
/// nothing at `/`.
pub(super) fn page<B>(service: &Service, request: &Request<B>) -> Option<Reply> {
    let is_asked = request.uri().path() == "/" && request.method() == Method::GET;
    let mode = match service.http.console {
        Console::ReadOnly => "read-only",
        Console::ReadWrite => "read-write",
        Console::Off => return None,
    };
    (is_asked && is_browser(request.headers())).then(|| {
        let page = PAGE.replace("data-mode=\"\"", &format!("data-mode=\"{mode}\""));
        let page = ok("text/html; charset=utf-8", page);
        let page = with_header(page, "content-security-policy", &POLICY);
        // With `no-referrer`, some browsers also omit the origin from requests to this node.
        let page = with_header(page, "referrer-policy", "same-origin");
        let page = with_header(page, "cache-control", "no-cache");
        with_header(page, "vary", "accept")
    })
}

/// Returns whether the client names HTML among the types that it accepts.
fn is_browser(headers: &HeaderMap) -> bool {
    let accept = headers.get(ACCEPT).and_then(|value| value.to_str().ok());
    accept.is_some_and(|types| types.contains("text/html"))
}
