//! The HTTP frontend. The client port serves etcd's JSON API (`v3`), health checks, probes, the
//! version, metrics and the web console. The port of `--listen-metrics-urls` serves only health
//! checks, probes, the version and metrics. The peer port serves requests from other nodes, such as
//! for the member list, membership changes, load and features.

mod absence;
mod body;
mod client;
mod console;
mod cors;
mod departure;
mod health;
mod hosts;
mod join;
mod members;
mod metrics_page;
mod monitoring;
mod probes;
mod replace;
mod request;
mod response;
mod standby;
mod v2;
mod v3;
mod version;
mod websocket;

use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::body::Bytes;
use hyper::header::{CACHE_CONTROL, HOST, HeaderValue, ORIGIN, UPGRADE, X_CONTENT_TYPE_OPTIONS};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode, Uri};
use hyper_util::rt::{TokioIo, TokioTimer};
use varve_client::tls::Stream;
use varve_etcd_api::json::{self, Style};

pub use self::absence::Withheld;
pub use self::body::Incoming;
use self::departure::Observed;
use self::members::members;
use self::monitoring::{is_monitoring, route_monitoring};
use self::response::{JSON, PLAIN, Reply, not_found, ok, reply, without_body, wrong_method};
use self::version::version;
use self::websocket::Successor;
use crate::api::{Peer, own_load};
use crate::config::Port;
use crate::members::StandbyNotice;
use crate::memory::Stall;
use crate::net::tls::MemberCertificate;
use crate::service::Service;
use crate::tuning::{HTTP_CLIENT_IDLE_TIMEOUT, HTTP_REQUEST_TIMEOUT};

/// Maximum size in bytes of the request line and headers of an HTTP request.
const HEAD_BYTES: usize = 64 << 10;

/// Serves one connection until it is closed. A request without credentials runs as the user in the
/// client's certificate.
pub async fn serve(
    service: Arc<Service>,
    stream: Stream,
    port: Port,
    certificate_user: Option<String>,
) {
    let peer = Peer::of(&stream, certificate_user);
    let certificate =
        MemberCertificate::of(&stream, &service.cluster.dialer).filter(|_| port == Port::Peer);
    serve_site(&Site::Member(service, peer, certificate), stream, port).await;
}

/// The state of the node that serves a connection: a running member, or a node on standby.
enum Site {
    /// A running member, with the client's identity and, if the client is another member, its
    /// certificate.
    Member(Arc<Service>, Peer, Option<MemberCertificate>),
    Standby(Arc<StandbyNotice>),
}

impl Site {
    async fn answer(&self, mut request: Request<Incoming>, port: Port, is_plain: bool) -> Reply {
        let (service, peer, certificate) = match self {
            Self::Member(service, peer, certificate) => (service, peer, certificate),
            Self::Standby(notice) => return standby::answer(notice, port, request.uri().path()),
        };
        if let Some(certificate) = certificate {
            request.extensions_mut().insert(certificate.clone());
        }
        match port {
            Port::Client => answer_client(service, request, peer, is_plain).await,
            Port::Peer => route_peer(service, request, peer).await,
            Port::Metrics => route_monitoring(service, request).await,
        }
    }
}

/// Answers a request of HTTP/2 on the client port, as over HTTP/1. The reply may be [`Withheld`].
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
    answer_client(service, request, peer, is_plain).await
}

/// Answers a request on the client port, unless it is from a web page that may not send it.
async fn answer_client(
    service: &Arc<Service>,
    request: Request<Incoming>,
    peer: &Peer,
    is_plain: bool,
) -> Reply {
    let path = request.uri().path();
    let headers = request.headers();
    let allowed = cors::allowed(&service.http.cors, headers);
    let mut answer = if is_plain && let Some(refusal) = hosts::refusal(service, path, headers) {
        refusal
    } else if !is_monitoring(path)
        && let Some(refusal) = cors::refusal(
            &service.http.cors,
            headers,
            !is_plain,
            &service.http.refused_log,
        )
    {
        refusal
    } else if request.method() == Method::OPTIONS {
        without_body(StatusCode::OK)
    } else if let Some(page) = console::page(service, &request) {
        page
    } else if let Some(path) = v3::path(path).filter(|_| service.http.access.v3) {
        let path = path.to_owned();
        let patience = v3::patience(service, headers);
        let answer = v3::answer(service, &path, request, peer);
        absence::answer(service, patience, answer).await
    } else if service.http.access.v2 && v2::has(path) {
        let answer = v2::answer(service, request, peer);
        absence::answer(service, Some(Duration::MAX), answer).await
    } else {
        route_monitoring(service, request).await
    };
    let headers = answer.headers_mut();
    if let Some(origin) = allowed {
        cors::allow(headers, origin);
    }
    // Replies contain values and tokens, so they must not be cached. Only the console overrides
    // this.
    let no_store = HeaderValue::from_static("no-store");
    headers.entry(CACHE_CONTROL).or_insert(no_store);
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    answer
}

/// Serves one connection of a node on standby.
pub(crate) async fn serve_standby(notice: Arc<StandbyNotice>, stream: Stream, port: Port) {
    serve_site(&Site::Standby(notice), stream, port).await;
}

/// Returns whether a request may wait forever for other clients, as a watch or a lock does.
pub fn waits(uri: &Uri) -> bool {
    v3::waits(uri) || v2::waits(uri)
}

async fn serve_site(site: &Site, stream: Stream, port: Port) {
    let is_plain = matches!(stream, Stream::Plain(_));
    let (service, idle) = match site {
        Site::Member(service, ..) if port == Port::Client => {
            (Some(service), HTTP_CLIENT_IDLE_TIMEOUT)
        }
        Site::Member(service, ..) => (Some(service), HTTP_REQUEST_TIMEOUT),
        Site::Standby(_) => (None, HTTP_REQUEST_TIMEOUT),
    };
    let stream = Observed::new(stream, service.map(|it| Stall::new(&it.account())));
    let successor = Successor::default();
    let has_finite_request = AtomicBool::new(false);
    let answer = service_fn(|mut request: Request<hyper::body::Incoming>| {
        if request.headers().contains_key(UPGRADE) {
            request.extensions_mut().insert(successor.clone());
        }
        let uri = request.uri();
        let waits = waits(uri);
        has_finite_request.store(!waits, Ordering::Relaxed);
        let writes = v3::writes(uri) || v2::has(uri.path()) && !request.method().is_safe();
        stream.end_with_client(waits || writes);
        let stream = &stream;
        let request = request.map(|body| body.map_err(std::io::Error::other).boxed());
        async move {
            let reply = site.answer(request, port, is_plain).await;
            // From here on, a disconnect cancels only long-polling requests. A write has finished,
            // and its reply may take any time to be sent.
            stream.end_with_client(waits);
            match reply.extensions().get::<Withheld>() {
                Some(withheld) => Err(*withheld),
                None => Ok(reply),
            }
        }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(idle)
        .max_buf_size(HEAD_BYTES)
        .half_close(true)
        .serve_connection(TokioIo::new(stream.clone()), answer)
        .with_upgrades();
    let serving = async {
        let mut connection = pin!(connection);
        let mut finishing = service
            .filter(|_| port == Port::Client)
            .map(|it| it.finishing());
        let is_stopping = async {
            match &mut finishing {
                Some(finishing) => drop(finishing.wait_for(|has_begun| *has_begun).await),
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            ended = &mut connection => return ended,
            () = is_stopping => {}
        }
        // The connection closes after the current reply. The member waits for that, unless no
        // request has arrived, or it may never finish.
        connection.as_mut().graceful_shutdown();
        finishing.take_if(|_| !has_finite_request.load(Ordering::Relaxed));
        connection.await
    };
    let ended = tokio::select! {
        biased;
        ended = serving => ended,
        () = stream.departure() => return,
    };
    match ended {
        Ok(()) => successor.run().await,
        Err(error) => tracing::debug!("HTTP connection: {error}"),
    }
}

async fn route_peer(service: &Service, request: Request<Incoming>, peer: &Peer) -> Reply {
    if request.headers().contains_key(ORIGIN) {
        let text = "the peer port is not for web pages\n";
        return reply(StatusCode::FORBIDDEN, PLAIN, text);
    }
    match (request.method(), request.uri().path()) {
        (&Method::POST, "/members/replace") => replace::replace(service, request, peer).await,
        (&Method::POST, "/members/join") => join::join(service, request, peer).await,
        (&Method::POST | &Method::DELETE, "/members/retire") => members::retire(service, &request),
        (&Method::POST, "/members/leader") => members::move_leader(service, &request).await,
        (&Method::GET, "/members") => members(service, &request).await,
        (&Method::GET, "/load") => ok(JSON, json::to_vec(&own_load(service), Style::Gateway)),
        (&Method::GET, "/tokens") => ok(PLAIN, service.login.uses()),
        (&Method::GET, "/settled") => {
            let revision = request.uri().query().and_then(|query| query.parse().ok());
            let is_settled = revision.is_some_and(|it| service.queues.settled.contains(it));
            ok(PLAIN, is_settled.to_string())
        }
        (&Method::GET, "/features") => ok(PLAIN, service.cluster.wishes.answer()),
        (&Method::GET, "/version") => version(service.identity.etcd_version),
        (_, "/members" | "/load" | "/tokens" | "/settled" | "/features" | "/version") => {
            wrong_method("GET")
        }
        _ => not_found(),
    }
}
