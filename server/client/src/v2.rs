//! A client for the HTTP API of etcd 2: `/v2/keys` and `/v2/members`.

use std::sync::atomic::{AtomicUsize, Ordering};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::display::HIDDEN;
use crate::http::{HttpClient, HttpError, HttpReply, Method, url_at};
use crate::socket::{is_tls, is_unix};

const FORM: &str = "application/x-www-form-urlencoded";
/// The bytes that are percent-encoded in a query, a form or a path segment: all but the unreserved ones.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
const PATH: &AsciiSet = &ESCAPED.remove(b'/');

/// A key or a directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[allow(missing_docs)] // The names are those of the API.
pub struct V2Node {
    pub key: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub dir: bool,
    pub value: String,
    pub nodes: Option<Vec<V2Node>>,
    pub created_index: u64,
    pub modified_index: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expiration: Option<String>,
    #[serde(skip_serializing_if = "is_zero")]
    pub ttl: i64,
}

#[allow(clippy::trivially_copy_pass_by_ref)] // serde wants a reference
fn is_zero(ttl: &i64) -> bool {
    *ttl == 0
}

/// The reply to a request for a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[allow(missing_docs)]
pub struct V2Response {
    pub action: String,
    #[serde(default)]
    pub node: V2Node,
    pub prev_node: Option<V2Node>,
    /// The v2 store's change counter at the time of the reply (header `X-Etcd-Index`), or 0 if it is missing.
    #[serde(skip)]
    pub index: u64,
}

/// A member of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
#[allow(missing_docs)]
pub struct V2Member {
    pub id: String,
    pub name: String,
    #[serde(rename = "peerURLs")]
    pub peer_urls: Vec<String>,
    #[serde(rename = "clientURLs")]
    pub client_urls: Vec<String>,
}

/// An error reply of the v2 API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "camelCase")]
#[error("{error_code}: {message} ({cause}) [{index}]")]
#[allow(missing_docs)]
pub struct V2ApiError {
    pub error_code: i64,
    pub message: String,
    #[serde(default)]
    pub cause: String,
    #[serde(default)]
    pub index: u64,
}

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum V2Error {
    /// The cluster refused the request.
    #[error(transparent)]
    Api(#[from] V2ApiError),
    /// The cluster refused a request about its members, users or roles.
    #[error("{0}")]
    Members(String),
    /// The reply is not valid for the v2 API.
    #[error(
        "client: response is invalid json. The endpoint is probably not valid etcd cluster endpoint"
    )]
    NotV2,
    /// The reply has an unexpected status.
    #[error("unexpected status code {0}")]
    Status(u16),
    /// No endpoint answered. Holds the reason for each.
    #[error("client: etcd cluster is unavailable or misconfigured{}", numbered(.0))]
    Unavailable(Vec<String>),
    /// The list of endpoints is empty, or the members publish none.
    #[error("client: no endpoints available")]
    NoEndpoints,
}

fn numbered(reasons: &[String]) -> String {
    let reasons = reasons.iter().enumerate();
    reasons
        .map(|(at, reason)| format!("; error #{at}: {reason}\n"))
        .collect()
}

/// A request for a key.
#[derive(Debug, Clone, Copy)]
pub struct V2Request<'a> {
    /// GET, PUT, POST or DELETE.
    pub method: &'a Method,
    /// The key, with or without a leading slash.
    pub key: &'a str,
    /// Parameters in the URL, such as `prevExist`.
    pub query: &'a [(&'a str, &'a str)],
    /// Parameters in the body, such as `value`.
    pub form: &'a [(&'a str, &'a str)],
}

/// A client of one cluster. It uses one endpoint until that fails.
#[derive(Debug)]
pub struct V2Client {
    endpoints: Vec<String>,
    current: AtomicUsize,
    http: HttpClient,
    /// Called with each request as a `curl` command.
    pub trace: Option<fn(&str)>,
}

impl V2Client {
    /// Creates a client for URLs such as `http://host:2379`.
    pub fn new(endpoints: Vec<String>, http: HttpClient) -> Self {
        Self {
            endpoints,
            current: AtomicUsize::new(0),
            http,
            trace: None,
        }
    }

    /// Returns the endpoints.
    pub fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    /// Replaces the endpoints by the client URLs of all members.
    ///
    /// # Errors
    /// [`V2Error::NoEndpoints`] if the members publish no usable URL, and those of
    /// [`V2Client::members`].
    pub async fn sync(&mut self) -> Result<(), V2Error> {
        let members = self.members().await?;
        // A client that is configured for TLS must not send a password in plain text.
        let needs_tls = self.endpoints.iter().all(|url| is_tls(url));
        // Skip published Unix sockets, which work only on the member's machine, unless the client
        // already uses a Unix socket.
        let is_local = self.endpoints.iter().any(|url| is_unix(url));
        let urls = members.into_iter().flat_map(|one| one.client_urls);
        let urls = urls.filter(|url| is_local || !is_unix(url));
        let urls: Vec<_> = urls.filter(|url| !needs_tls || is_tls(url)).collect();
        if urls.is_empty() {
            return Err(V2Error::NoEndpoints);
        }
        self.endpoints = urls;
        self.current = AtomicUsize::new(0);
        Ok(())
    }

    /// Sends a request for a key.
    ///
    /// # Errors
    /// [`V2Error::Api`] if the cluster refuses, [`V2Error::Unavailable`] if no endpoint answers,
    /// and [`V2Error::NotV2`].
    pub async fn key(&self, request: &V2Request<'_>) -> Result<V2Response, V2Error> {
        let path = keys_path(request.key, request.query);
        let form = encoded(request.form);
        let reply = self.send(request.method, &path, FORM, &form).await?;
        parse_key(&reply)?.ok_or(V2Error::NotV2)
    }

    /// Reads a key or a directory.
    ///
    /// # Errors
    /// Those of [`V2Client::key`].
    pub async fn get(&self, key: &str, query: &[(&str, &str)]) -> Result<V2Response, V2Error> {
        self.key(&V2Request {
            method: &Method::GET,
            key,
            query,
            form: &[],
        })
        .await
    }

    /// Waits for the first change of a key with at least this index. Index 0 stands for
    /// the next change.
    ///
    /// # Errors
    /// Those of [`V2Client::key`].
    pub async fn wait(
        &self,
        key: &str,
        index: u64,
        recursive: bool,
    ) -> Result<V2Response, V2Error> {
        let index = index.to_string();
        let recursive = recursive.to_string();
        let path = keys_path(
            key,
            &[
                ("recursive", &recursive),
                ("wait", "true"),
                ("waitIndex", &index),
            ],
        );
        loop {
            let reply = self.failover(&Method::GET, &path, "", "", true).await?;
            // A node that gives up waiting sends an empty body.
            if let Some(response) = parse_key(&reply)? {
                return Ok(response);
            }
        }
    }

    /// Lists the members.
    ///
    /// # Errors
    /// [`V2Error::Members`] or [`V2Error::Status`] if the cluster refuses, [`V2Error::Unavailable`]
    /// if no endpoint answers, and [`V2Error::NotV2`].
    pub async fn members(&self) -> Result<Vec<V2Member>, V2Error> {
        #[derive(Deserialize)]
        struct List {
            members: Vec<V2Member>,
        }
        let reply = self.send(&Method::GET, "/v2/members", "", "").await?;
        let list: List = parse_member(&reply, &[200])?;
        Ok(list.members)
    }

    /// Returns the leader.
    ///
    /// # Errors
    /// Those of [`V2Client::members`].
    pub async fn leader(&self) -> Result<V2Member, V2Error> {
        let path = "/v2/members/leader";
        parse_member(&self.send(&Method::GET, path, "", "").await?, &[200])
    }

    /// Adds a member, which must then be started.
    ///
    /// # Errors
    /// Those of [`V2Client::members`].
    pub async fn member_add(&self, peer_url: &str) -> Result<V2Member, V2Error> {
        let body = peer_urls(&[peer_url]);
        let json = "application/json";
        let reply = self.send(&Method::POST, "/v2/members", json, &body).await?;
        parse_member(&reply, &[201])
    }

    /// Changes the peer URLs of a member.
    ///
    /// # Errors
    /// Those of [`V2Client::members`].
    pub async fn member_update(&self, id: &str, urls: &[&str]) -> Result<(), V2Error> {
        let path = format!("/v2/members/{id}");
        let body = peer_urls(urls);
        let reply = self.send(&Method::PUT, &path, "application/json", &body);
        check_status(&reply.await?, &[204])
    }

    /// Removes a member. Succeeds if it has been removed before.
    ///
    /// # Errors
    /// Those of [`V2Client::members`].
    pub async fn member_remove(&self, id: &str) -> Result<(), V2Error> {
        let path = format!("/v2/members/{id}");
        let reply = self.send(&Method::DELETE, &path, "", "").await?;
        match reply.status {
            204 | 410 => Ok(()),
            other => Err(V2Error::Status(other)),
        }
    }

    /// Sends a request about users and roles, with JSON as its body. The path is relative to
    /// `/v2/auth`. Returns the reply, which may be null.
    ///
    /// # Errors
    /// Those of [`V2Client::members`].
    pub async fn auth(
        &self,
        method: &Method,
        path: &[&str],
        body: Option<&Value>,
    ) -> Result<Value, V2Error> {
        let path = path.iter().map(|part| utf8_percent_encode(part, ESCAPED));
        let path: String = path.map(|part| format!("/{part}")).collect();
        let (kind, body) = match body {
            Some(body) => ("application/json", body.to_string()),
            None => ("", String::new()),
        };
        let path = format!("/v2/auth{path}");
        let reply = self.send(method, &path, kind, &body).await?;
        check_status(&reply, &[200, 201])?;
        if reply.body.is_empty() {
            Ok(Value::Null)
        } else {
            serde_json::from_slice(&reply.body).map_err(|_| V2Error::NotV2)
        }
    }

    async fn send(
        &self,
        method: &Method,
        path: &str,
        content_type: &'static str,
        body: &str,
    ) -> Result<HttpReply, V2Error> {
        self.failover(method, path, content_type, body, false).await
    }

    /// Sends a request to each endpoint in turn, until one answers.
    async fn failover(
        &self,
        method: &Method,
        path: &str,
        content_type: &'static str,
        body: &str,
        waits: bool,
    ) -> Result<HttpReply, V2Error> {
        let first = self.current.load(Ordering::Relaxed);
        let count = self.endpoints.len();
        let mut failures = Vec::new();
        for at in (first..first + count).map(|at| at % count) {
            let endpoint = &self.endpoints[at];
            let url = url_at(endpoint, path);
            if let Some(trace) = self.trace {
                let data = match body {
                    "" => String::new(),
                    // The body may have a password.
                    _ if path.starts_with("/v2/auth/users") => format!(" -d {HIDDEN}"),
                    body => format!(" -d {body:?}"),
                };
                trace(&format!("curl -X {method} {url}{data}"));
            }
            let reply = if waits {
                self.http.wait(&url).await
            } else {
                let method = method.clone();
                let body = body.to_owned();
                self.http.send(method, &url, content_type, body).await
            };
            match reply {
                Ok(reply) if reply.status < 500 => {
                    self.current.store(at, Ordering::Relaxed);
                    return Ok(reply);
                }
                Ok(reply) => failures.push(match reply.status {
                    500 | 503 => format!("client: etcd member {endpoint} has no leader"),
                    other => format!("client: etcd member {endpoint} returns status {other}"),
                }),
                Err(HttpError::Timeout { .. }) => failures.push(format!(
                    "client: endpoint {endpoint} exceeded header timeout"
                )),
                Err(error) => failures.push(error.to_string()),
            }
        }
        Err(if failures.is_empty() {
            V2Error::NoEndpoints
        } else {
            V2Error::Unavailable(failures)
        })
    }
}

fn keys_path(key: &str, query: &[(&str, &str)]) -> String {
    let key = utf8_percent_encode(key.trim_start_matches('/'), PATH);
    let question = if query.is_empty() { "" } else { "?" };
    format!("/v2/keys/{key}{question}{}", encoded(query))
}

/// Encodes parameters for a query or a form.
fn encoded(parameters: &[(&str, &str)]) -> String {
    let pairs = parameters.iter().map(|(name, value)| {
        let value = utf8_percent_encode(value, ESCAPED);
        format!("{name}={value}")
    });
    pairs.collect::<Vec<_>>().join("&")
}

fn peer_urls(urls: &[&str]) -> String {
    serde_json::json!({ "peerURLs": urls }).to_string()
}

/// Parses the reply to a key request. Returns `None` for an empty body.
fn parse_key(reply: &HttpReply) -> Result<Option<V2Response>, V2Error> {
    if !matches!(reply.status, 200 | 201) {
        let error = serde_json::from_slice::<V2ApiError>(&reply.body);
        return Err(error.map_or(V2Error::NotV2, V2Error::Api));
    }
    if reply.body.is_empty() {
        return Ok(None);
    }
    let response = serde_json::from_slice::<V2Response>(&reply.body);
    let mut response = response.map_err(|_| V2Error::NotV2)?;
    let index = reply.header("x-etcd-index");
    response.index = index.and_then(|text| text.parse().ok()).unwrap_or(0);
    Ok(Some(response))
}

fn parse_member<T: for<'a> Deserialize<'a>>(
    reply: &HttpReply,
    expected: &[u16],
) -> Result<T, V2Error> {
    check_status(reply, expected)?;
    serde_json::from_slice(&reply.body).map_err(|_| V2Error::NotV2)
}

/// Fails with the reply's message if its status is unexpected.
fn check_status(reply: &HttpReply, expected: &[u16]) -> Result<(), V2Error> {
    #[derive(Deserialize)]
    struct Message {
        message: String,
    }
    if expected.contains(&reply.status) {
        return Ok(());
    }
    let message = serde_json::from_slice::<Message>(&reply.body);
    Err(match message {
        Ok(message) => V2Error::Members(message.message),
        Err(_) => V2Error::Status(reply.status),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_and_query_values_are_percent_encoded_in_v2_urls() {
        let path = keys_path("/a b/ü?", &[("prevValue", "x&y=1")]);
        assert_eq!(path, "/v2/keys/a%20b/%C3%BC%3F?prevValue=x%26y%3D1");
        assert_eq!(keys_path("/", &[]), "/v2/keys/");
    }

    #[test]
    fn v2_errors_are_formatted_as_in_etcd() {
        let reply = HttpReply {
            status: 404,
            headers: Default::default(),
            body: r#"{"errorCode":100,"message":"Key not found","cause":"/k","index":12}"#.into(),
        };
        let error = parse_key(&reply).unwrap_err();
        assert_eq!(error.to_string(), "100: Key not found (/k) [12]");
        let page = HttpReply {
            body: "<html>".into(),
            ..reply
        };
        assert!(matches!(parse_key(&page), Err(V2Error::NotV2)));
    }
}
