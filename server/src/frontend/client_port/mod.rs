//! The ports for clients. On the client port, the first bytes of a connection tell HTTP/1, HTTP/2 and
//! the binary protocol apart. The port for metrics and health checks speaks only HTTP.

mod no_grpc;

use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use socket2::TcpKeepalive;
use tokio::io::AsyncBufReadExt;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::sleep;
use varve_client::tls::Stream;

use crate::api::Peer;
use crate::config::{Config, Port, SERVES_GRPC};
use crate::frontend::binary::Connection;
use crate::frontend::http;
use crate::net::admission::Admission;
use crate::net::socket::{Arrivals, set_options};
use crate::net::tls::{self, Acceptor};
use crate::runtime::repoll::repolled;
use crate::service::Service;
use crate::telemetry::log_limit::LogLimit;
use crate::telemetry::metrics::{OpenGuard, add};
use crate::tuning::{PREFACE_POLL_INTERVAL, WARNING_INTERVAL};

#[doc(inline)]
pub use crate::net::admission::Slot;

/// Number of unanswered probes before the connection of a silent client is closed.
const KEEPALIVE_PROBES: u32 = 6;
/// The smallest TCP keepalive idle time or probe interval that Linux accepts.
const TCP_PROBE_TIME_MIN: Duration = Duration::from_secs(1);
/// The largest TCP keepalive idle time or probe interval that Linux accepts.
const TCP_PROBE_TIME_MAX: Duration = Duration::from_secs(32_767);

/// The first bytes of HTTP/2. No method of HTTP/1 begins with them.
const PREFACE: &[u8] = b"PRI";
/// Maximum number of polls of a socket for the rest of the HTTP/2 preface.
const PREFACE_POLLS: u32 = 200;

/// A connection that begins with the preface of HTTP/2.
#[non_exhaustive]
pub struct Http2Client {
    /// The node's shared state, which executes the client's requests.
    pub service: Arc<Service>,
    /// The connection. Nothing is read from it yet.
    pub stream: Stream,
    /// The connection's slot in the port's limit of connections.
    pub slot: Slot,
    /// The client's address, and the user in its certificate.
    pub peer: Peer,
    /// Whether the listener that accepted the connection serves the HTTP API as well as gRPC.
    pub serves_http: bool,
    /// Whether the connection has no TLS.
    pub is_plain: bool,
}

/// Serves an HTTP/2 connection until it is closed.
pub type Http2Front = fn(Http2Client) -> Pin<Box<dyn Future<Output = ()> + Send>>;

static HTTP2: OnceLock<Http2Front> = OnceLock::new();

/// Registers the HTTP/2 frontend for the nodes of this process. Call it once, before they start.
pub fn serve_http2_with(frontend: Http2Front) {
    HTTP2.get_or_init(|| frontend);
    SERVES_GRPC.store(true, Ordering::Relaxed);
}

/// Returns the protocols that the client port offers in TLS ALPN, the preferred one first. The
/// order matters because proxies offer both versions of HTTP, but forward gRPC only over `h2`.
fn offered_protocols() -> &'static [&'static str] {
    match HTTP2.get() {
        Some(_) => &["h2", "http/1.1", "http/1.0"],
        None => tls::HTTP1_FIRST,
    }
}

/// Returns whether a connection speaks HTTP/2, and leaves its bytes unread.
async fn is_http2(stream: &mut Stream) -> io::Result<bool> {
    if let Stream::Tls(tls) = stream {
        let is_chosen = tls.get_ref().1.alpn_protocol() == Some(b"h2");
        return Ok(is_chosen || tls.fill_buf().await?.starts_with(PREFACE));
    }
    let mut first = [0; PREFACE.len()];
    for _ in 0..PREFACE_POLLS {
        let count = stream.tcp().peek(&mut first).await?;
        if count == first.len() || !PREFACE.starts_with(&first[..count]) {
            break;
        }
        // Poll, because a socket with unread bytes does not signal that more have arrived.
        sleep(PREFACE_POLL_INTERVAL).await;
    }
    Ok(first == PREFACE)
}

/// The protocols that a listener serves. gRPC is served together with the binary protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protocols {
    /// The binary protocol and HTTP.
    Both,
    /// Only the binary protocol.
    Binary,
    /// Only HTTP.
    Http,
}

/// Accepts client connections.
pub(crate) struct ClientPort {
    service: Arc<Service>,
    port: Port,
    protocols: Protocols,
    /// How the kernel checks that a silent client is alive.
    keepalive: Option<TcpKeepalive>,
    admission: Arc<Admission>,
    log_limit: Arc<LogLimit>,
}

/// Returns the TCP keepalive settings for `--grpc-keepalive-interval` and
/// `--grpc-keepalive-timeout`.
fn keepalive(config: &Config) -> Option<TcpKeepalive> {
    let interval = config.keepalive_timeout / KEEPALIVE_PROBES;
    let probes = TcpKeepalive::new()
        .with_time(
            config
                .keepalive_interval
                .clamp(TCP_PROBE_TIME_MIN, TCP_PROBE_TIME_MAX),
        )
        .with_interval(interval.clamp(TCP_PROBE_TIME_MIN, TCP_PROBE_TIME_MAX))
        .with_retries(KEEPALIVE_PROBES);
    (!config.keepalive_interval.is_zero()).then_some(probes)
}

impl ClientPort {
    /// Returns a port for clients, or for metrics and health checks.
    pub(crate) fn new(
        service: Arc<Service>,
        config: &Config,
        port: Port,
        protocols: Protocols,
        admission: Arc<Admission>,
    ) -> Arc<Self> {
        Arc::new(Self {
            service,
            port,
            protocols,
            keepalive: keepalive(config),
            admission,
            log_limit: Arc::new(LogLimit::new(WARNING_INTERVAL)),
        })
    }

    /// Accepts connections until the node stops, which also closes them. Encrypts them with `tls`.
    pub(crate) async fn run(self: Arc<Self>, listener: Arrivals, tls: Option<Arc<Acceptor>>) {
        let mut connections = JoinSet::new();
        let take = |socket, from| {
            while connections.try_join_next().is_some() {}
            self.take(socket, tls.clone(), from, &mut connections);
        };
        let report = |error| {
            if self.log_limit.pass().is_some() {
                tracing::warn!("cannot accept a client connection: {error}");
            }
        };
        listener.accept_all(take, report).await;
    }

    fn take(
        self: &Arc<Self>,
        socket: TcpStream,
        tls: Option<Arc<Acceptor>>,
        from: String,
        connections: &mut JoinSet<()>,
    ) {
        let metrics = &self.service.metrics;
        let has_room = self.admission.admit(|slot| {
            let port = Arc::clone(self);
            connections.spawn(async move {
                let _open = OpenGuard::new(&port.service.metrics.connections);
                if let Err(error) = port.serve(socket, tls, slot).await {
                    tracing::debug!("connection of {from}: {error}");
                }
            })
        });
        if !has_room {
            add(&metrics.connections_refused, 1);
        }
    }

    async fn serve(
        &self,
        socket: TcpStream,
        tls: Option<Arc<Acceptor>>,
        slot: Slot,
    ) -> io::Result<()> {
        set_options(&socket, self.keepalive.as_ref())?;
        let tls = tls.as_ref();
        let has_http2 = self.protocols != Protocols::Http;
        let offered = if has_http2 { offered_protocols() } else { &[] };
        let Some((mut stream, first)) = tls::open(socket, tls, offered).await? else {
            return Ok(());
        };
        let user = tls.and_then(|tls| tls.user_of(&stream));
        if first == PREFACE[0] && has_http2 && is_http2(&mut stream).await? {
            return self.serve_http2(stream, slot, user).await;
        }
        let is_http = match self.protocols {
            // HTTP methods start with a capital letter, and frames of the binary protocol do not.
            Protocols::Both => first.is_ascii_uppercase(),
            protocols => protocols == Protocols::Http,
        };
        if is_http {
            let service = Arc::clone(&self.service);
            repolled(pin!(http::serve(service, stream, self.port, user))).await;
        } else {
            let limit = Arc::clone(&self.log_limit);
            Connection::new(&self.service, stream, slot, limit, user)
                .run()
                .await;
        }
        Ok(())
    }

    async fn serve_http2(
        &self,
        stream: Stream,
        slot: Slot,
        user: Option<String>,
    ) -> io::Result<()> {
        let peer = Peer::of(&stream, user);
        let Some(frontend) = HTTP2.get() else {
            if self.log_limit.pass().is_some() {
                tracing::warn!("{} speaks gRPC: {}", peer.address, no_grpc::ADVICE);
            }
            return no_grpc::refuse(stream).await;
        };
        let client = Http2Client {
            service: Arc::clone(&self.service),
            serves_http: self.protocols == Protocols::Both,
            is_plain: matches!(stream, Stream::Plain(_)),
            stream,
            slot,
            peer,
        };
        repolled(frontend(client).as_mut()).await;
        Ok(())
    }
}
