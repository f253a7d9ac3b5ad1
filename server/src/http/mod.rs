//! HTTP beside the binary protocol. The client port has etcd's JSON API (`v3`). It also has
//! health, probes, version, metrics and the web console. The port of `--listen-metrics-urls` has
//! no more than health, probes, version and metrics. The peer port has members, load and version.

mod body;
mod client;
mod console;
mod cors;
mod departure;
mod health;
mod hosts;
mod join;
mod metrics_page;
mod probes;
mod replace;
mod room;
mod standby;
mod v2;
mod v3;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http_body_util::{BodyExt, Either, Full};
use hyper::body::Bytes;
use hyper::header::{
    ALLOW, CACHE_CONTROL, CONTENT_TYPE, HOST, HeaderValue, ORIGIN, X_CONTENT_TYPE_OPTIONS,
};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use varve_client::tls::Stream;
use varve_etcd_api::json::{self, Style};
use varve_protocol::ETCD_VERSION;
use varve_raft::Membership;

use self::body::Body;
pub use self::body::Incoming;
use self::departure::Observed;
use crate::VERSION;
use crate::api::{Peer, own_load};
use crate::config::{Called, Port};
use crate::members::StandbyNotice;
use crate::members::peer_client::{Certainty, DAMAGED_HEADER, MemberJson};
use crate::memory::Stall;
use crate::metrics::text;
use crate::service::Service;
use crate::tls::MemberCertificate;

const ETCD_CLUSTER_VERSION: &str = "3.5.0";
const JSON: &str = "application/json";
const PLAIN: &str = "text/plain; charset=utf-8";
/// How long a client may take to send the head of its request, and then the body. An idle
/// connection is closed after the same time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The same for the head on the client port. Many programs reuse a connection every 10, 30 or 60
/// seconds, and it must not end just then.
const CLIENT_IDLE: Duration = Duration::from_secs(75);
/// Timeout of the linearizable read that confirms the list of members.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(1);
/// Largest head of a request.
const HEAD_BYTES: usize = 64 << 10;

type Reply = Response<Body>;

/// Serves one connection until it ends. A request that names no user is one of the client's
/// certificate.
pub async fn serve(
    service: Arc<Service>,
    stream: Stream,
    port: Port,
    certificate_user: Option<String>,
) {
    let idle = match port {
        Port::Client => CLIENT_IDLE,
        _ => REQUEST_TIMEOUT,
    };
    let peer = Arc::new(Peer::of(&stream, certificate_user));
    let certificate =
        MemberCertificate::of(&stream, &service.dialer).filter(|_| port == Port::Peer);
    let is_plain = matches!(stream, Stream::Plain(_));
    let stream = Observed::new(stream, Some(Stall::new(&service.memory)));
    serve_with(stream, idle, |mut request| {
        let service = Arc::clone(&service);
        let peer = Arc::clone(&peer);
        if let Some(certificate) = &certificate {
            request.extensions_mut().insert(certificate.clone());
        }
        async move {
            match port {
                Port::Client => answer_client(service, request, &peer, is_plain).await,
                Port::Peer if request.headers().contains_key(ORIGIN) => {
                    let text = "the peer port is not for web pages\n";
                    reply(StatusCode::FORBIDDEN, PLAIN, text)
                }
                _ => route(service, port, request, &peer).await,
            }
        }
    })
    .await;
}

/// Answers a request of HTTP/2 on the client port, as over HTTP/1.
pub async fn answer(
    service: &Arc<Service>,
    mut request: Request<Incoming>,
    peer: &Peer,
    is_plain: bool,
) -> Response<impl hyper::body::Body<Data = Bytes, Error: Send> + Unpin + use<>> {
    let host = request.uri().authority().map(|host| host.as_str().parse());
    if let Some(Ok(host)) = host {
        request.headers_mut().insert(HOST, host);
    }
    answer_client(Arc::clone(service), request, peer, is_plain).await
}

/// Answers a request on the client port, unless it is from a web page that may not send it.
async fn answer_client(
    service: Arc<Service>,
    request: Request<Incoming>,
    peer: &Peer,
    is_plain: bool,
) -> Reply {
    let (path, headers) = (request.uri().path(), request.headers());
    let allowed = cors::allowed(&service.cors, headers);
    let refusal = match is_plain {
        true => hosts::refusal(&service, path, headers),
        false => None,
    };
    let refusal = refusal.or_else(|| match is_monitoring(path) {
        true => None,
        false => cors::refusal(&service.cors, headers, !is_plain, &service.refused_log),
    });
    let mut answer = match refusal {
        Some(refusal) => refusal,
        None if request.method() == Method::OPTIONS => Reply::new(Either::Left(Full::default())),
        None => route(service, Port::Client, request, peer).await,
    };
    let headers = answer.headers_mut();
    if let Some(origin) = allowed {
        cors::allow(headers, origin);
    }
    // Replies have values and tokens. Only the console says otherwise.
    let no_store = HeaderValue::from_static("no-store");
    headers.entry(CACHE_CONTROL).or_insert(no_store);
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    answer
}

/// Serves one connection of a node on standby.
pub(crate) async fn serve_standby(notice: Arc<StandbyNotice>, stream: Stream, port: Port) {
    serve_with(Observed::new(stream, None), REQUEST_TIMEOUT, |request| {
        let answer = standby::answer(&notice, port, request.uri().path());
        async move { answer }
    })
    .await;
}

async fn serve_with<F: Future<Output = Reply>>(
    stream: Observed,
    idle: Duration,
    answer: impl Fn(Request<Incoming>) -> F,
) {
    let answer = service_fn(|request: Request<hyper::body::Incoming>| {
        stream.begin(v3::waits(request.uri()) || v2::waits(request.uri()));
        let answer = answer(request.map(|body| body.map_err(std::io::Error::other).boxed()));
        async move { Ok::<_, Infallible>(answer.await) }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(idle)
        .max_buf_size(HEAD_BYTES)
        .half_close(true)
        .serve_connection(TokioIo::new(stream.clone()), answer);
    tokio::select! {
        biased;
        ended = connection => if let Err(error) = ended {
            tracing::debug!("HTTP connection: {error}");
        },
        () = stream.departure() => {}
    }
}

async fn route(
    service: Arc<Service>,
    port: Port,
    request: Request<Incoming>,
    peer: &Peer,
) -> Reply {
    if port == Port::Client
        && let Some(page) = console::page(&service, &request)
    {
        return page;
    }
    if port == Port::Client
        && service.http.v3
        && let Some(path) = v3::path(request.uri().path())
    {
        let path = path.to_owned();
        return v3::answer(&service, &path, request, peer).await;
    }
    if port == Port::Client && service.http.v2 && v2::has(request.uri().path()) {
        return v2::answer(&service, request, peer).await;
    }
    let service = &*service;
    if (port, request.uri().path()) == (Port::Peer, "/members/replace")
        && request.method() == Method::POST
    {
        return replace::replace(service, request, peer).await;
    }
    if (port, request.uri().path()) == (Port::Peer, "/members/join")
        && request.method() == Method::POST
    {
        return join::join(service, request, peer).await;
    }
    let known = match (port, request.uri().path()) {
        (Port::Peer, path) => {
            matches!(
                path,
                "/version" | "/members" | "/load" | "/tokens" | "/features"
            )
        }
        (_, path) => is_monitoring(path),
    };
    if !known {
        return not_found();
    }
    if request.method() != Method::GET {
        let mut refused = reply(
            StatusCode::METHOD_NOT_ALLOWED,
            PLAIN,
            "Method Not Allowed\n",
        );
        refused
            .headers_mut()
            .insert(ALLOW, HeaderValue::from_static("GET"));
        return refused;
    }
    let query = request.uri().query().unwrap_or("");
    match request.uri().path() {
        "/health" => health::health(service, query).await,
        "/metrics" => reply(
            StatusCode::OK,
            text::CONTENT_TYPE,
            metrics_page::render(service),
        ),
        "/load" => reply(
            StatusCode::OK,
            JSON,
            json::to_vec(&own_load(service), Style::Gateway),
        ),
        "/debug/vars" => reply(StatusCode::OK, JSON, variables(service)),
        "/tokens" => reply(StatusCode::OK, PLAIN, service.login.uses()),
        "/features" => reply(StatusCode::OK, PLAIN, service.wishes.answer()),
        "/members" => members(service, &request).await,
        path => match probes::Probe::of(path) {
            Some(probe) => probe.answer(service, query).await,
            None => version(),
        },
    }
}

/// Returns those variables of etcd's `/debug/vars` that are not about Go. Flags may hold secrets, so the
/// command line has only the program.
fn variables(service: &Service) -> String {
    let status = service.node.status();
    let leads = status.leader == status.member_id;
    let variables = serde_json::json!({
        "cmdline": [std::env::args_os().next().unwrap_or_default().to_string_lossy()],
        "file_descriptor_limit": rustix::process::getrlimit(rustix::process::Resource::Nofile).current,
        "raft.status": {
            "id": format!("{:x}", status.member_id),
            "term": status.term,
            "commit": status.commit_index,
            "lead": format!("{:x}", status.leader),
            "raftState": if leads { "StateLeader" } else { "StateFollower" },
            "applied": status.applied_index,
        },
    });
    format!("{variables:#}\n")
}

/// Lists the members for another node, which may ask whether it can leave or whether the list is
/// confirmed.
async fn members(service: &Service, request: &Request<Incoming>) -> Reply {
    let query = request.uri().query().unwrap_or("");
    let pairs = || query.split('&');
    let leaving = pairs().find_map(|pair| pair.strip_prefix("leaves="));
    let stays = leaving.is_none_or(|id| {
        let id = u64::from_str_radix(id, 16);
        let id = id.ok().filter(|id| is_from(service, request, *id));
        id.is_some_and(|id| service.leave.promise(id, Instant::now()))
    });
    let certainty = match stays && pairs().any(|pair| pair == "confirm=true") {
        true => certainty(service).await,
        false => Certainty::Unconfirmed,
    };
    let mut answer = list_members(service, &service.node.members());
    let certainty = HeaderValue::from_static(certainty.name());
    answer.headers_mut().insert(Certainty::HEADER, certainty);
    if service.node.found_damage().is_some() {
        let yes = HeaderValue::from_static("true");
        answer.headers_mut().insert(DAMAGED_HEADER, yes);
    }
    answer
}

/// Returns whether a path is for monitoring. It shows no data and changes nothing.
fn is_monitoring(path: &str) -> bool {
    matches!(path, "/health" | "/metrics" | "/version" | "/debug/vars")
        || probes::Probe::of(path).is_some()
}

/// Returns whether a request on the peer port is from this member. Without client certificates
/// there is no way to tell, so every request passes.
fn is_from(service: &Service, request: &Request<Incoming>, id: u64) -> bool {
    let members = service.node.members();
    let urls = members
        .get(id)
        .map_or(&[][..], |member| &member.peer_urls[..]);
    certificate(request).is_none_or(|certificate| certificate.is_for(urls))
}

/// Returns the certificate with which a request arrived on the peer port.
fn certificate(request: &Request<Incoming>) -> Option<&MemberCertificate> {
    request.extensions().get()
}

fn reply(status: StatusCode, kind: &'static str, body: impl Into<Bytes>) -> Reply {
    let mut response = Response::new(Either::Left(Full::new(body.into())));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

fn not_found() -> Reply {
    reply(StatusCode::NOT_FOUND, PLAIN, "404 page not found\n")
}

/// Returns the version of etcd that clients expect behind this API. A program that is not called `etcd`
/// adds its own: strict clients of etcd fail on a third field.
fn version() -> Reply {
    let own = match Called::by(std::env::args_os().next().as_deref()) {
        Called::Etcd => String::new(),
        Called::Varve => format!(r#","varve":"{VERSION}""#),
    };
    let etcd = format!(r#""etcdserver":"{ETCD_VERSION}","etcdcluster":"{ETCD_CLUSTER_VERSION}""#);
    reply(StatusCode::OK, JSON, format!("{{{etcd}{own}}}"))
}

/// Returns how reliable this member's list of members is.
async fn certainty(service: &Service) -> Certainty {
    let status = service.node.status();
    // The bootstrap entry has index 1 and term 1. Every vote and every leader's first
    // entry has a higher term.
    if (status.term, status.last_index) == (1, 1) {
        return Certainty::BootstrapOnly;
    }
    let read = health::read_index(service);
    match tokio::time::timeout(CONFIRM_TIMEOUT, read).await {
        Ok(Ok(_)) if status.leader != 0 => Certainty::Confirmed,
        _ => Certainty::Unconfirmed,
    }
}

fn list_members(service: &Service, members: &Membership) -> Reply {
    let members: Vec<_> = members.members().map(MemberJson::from).collect();
    // Writing to a string cannot fail.
    let body = serde_json::to_string(&members).unwrap_or_default() + "\n";
    let mut response = reply(StatusCode::OK, JSON, body);
    if let Ok(id) = HeaderValue::from_str(&format!("{:x}", service.cluster_id)) {
        response.headers_mut().insert("x-etcd-cluster-id", id);
    }
    response
}
