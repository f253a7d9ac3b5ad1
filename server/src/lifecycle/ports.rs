//! The listeners of a node, and their limits.

use std::io;
use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::task::JoinSet;
use varve_client::tls::TlsError;

use super::error::NodeError;
use crate::config::{Config, Port, Scheme, Url};
use crate::frontend::client_port::{ClientPort, Protocols};
use crate::net::admission::{Admission, MAX_METRICS_CLIENTS};
use crate::net::socket::BoundSocket;
use crate::net::tls::{Acceptor, Certificates, Dialer};
use crate::peer::{PeerPort, Peers};
use crate::runtime::task::boxed;
use crate::service::Service;

/// The listeners. They stay open while the process lives, also across healing.
pub(crate) struct Ports {
    pub(crate) clients: Vec<Listener>,
    /// The listeners for HTTP clients (`--listen-client-http-urls`). If there are any, those of
    /// `--listen-client-urls` serve no HTTP.
    pub(crate) http: Vec<Listener>,
    pub(crate) members: Vec<Listener>,
    pub(crate) metrics: Vec<Listener>,
    /// Opens connections to the ports of other members.
    pub(crate) dialer: Dialer,
}

/// The listener of a URL.
pub(crate) struct Listener {
    pub(crate) socket: Arc<BoundSocket>,
    /// The TLS acceptor, if the listener's URL has the scheme `https` or `unixs`.
    pub(crate) tls: Option<Arc<Acceptor>>,
}

/// The certificates and keys of all ports. A port without an `https` URL has none.
pub(super) struct Credentials {
    clients: Option<Arc<Acceptor>>,
    http: Option<Arc<Acceptor>>,
    pub(super) members: Option<Arc<Acceptor>>,
    metrics: Option<Arc<Acceptor>>,
    pub(super) dialer: Dialer,
}

impl Credentials {
    pub(super) fn load(config: &Config) -> Result<Self, TlsError> {
        let tls = |port, urls: &[Url]| {
            let has_https = urls.iter().any(|url| url.scheme() == Scheme::Https);
            has_https.then(|| Acceptor::new(config, port)).transpose()
        };
        Ok(Self {
            clients: tls(Port::Client, &config.listen_client_urls)?,
            http: tls(Port::Client, &config.listen_client_http_urls)?,
            members: tls(Port::Peer, &config.listen_peer_urls)?,
            metrics: tls(Port::Metrics, &config.listen_metrics_urls)?,
            dialer: Dialer::new(config)?,
        })
    }
}

/// Returns the dialer for other members, without opening a port.
pub(super) fn dialer(config: &Config) -> Result<Dialer, NodeError> {
    Ok(Credentials::load(config)?.dialer)
}

impl Ports {
    /// Listens on all URLs of the configuration. Must be called on a thread of the runtime.
    pub(crate) fn open(config: &Config) -> Result<Self, NodeError> {
        let Credentials {
            clients,
            http,
            members,
            metrics,
            dialer,
        } = Credentials::load(config)?;
        let mut bound = Vec::new();
        let mut listen = |users, urls, tls| listen(users, config, urls, tls, &mut bound);
        Ok(Self {
            clients: listen("clients", &config.listen_client_urls, clients)?,
            http: listen("HTTP clients", &config.listen_client_http_urls, http)?,
            members: listen("members", &config.listen_peer_urls, members)?,
            metrics: listen("metrics", &config.listen_metrics_urls, metrics)?,
            dialer,
        })
    }

    pub(crate) fn certificates(&self) -> Certificates {
        let clients = self.clients.iter().chain(&self.http).chain(&self.metrics);
        let acceptor = |listener: &Listener| listener.tls.clone();
        Certificates {
            clients: clients.filter_map(acceptor).collect(),
            members: self.members.iter().filter_map(acceptor).collect(),
            dialer: self.dialer.clone(),
        }
    }

    /// Starts the tasks that accept other members. They have a thread of their own, so busy clients do
    /// not delay them.
    pub(crate) fn serve_members(
        &self,
        peers: &Peers,
        service: &Arc<Service>,
        tasks: &mut JoinSet<()>,
    ) -> io::Result<()> {
        let peer_port = PeerPort::new(peers, Arc::clone(service));
        let _context = peers.runtime().enter();
        for listener in &self.members {
            let socket = listener.socket.incoming()?;
            let tls = listener.tls.clone();
            tasks.spawn(boxed(Arc::clone(&peer_port).run(socket, tls)));
        }
        tasks.spawn(boxed(peer_port.offer()));
        Ok(())
    }

    /// Starts the tasks that accept clients. The port for metrics and health checks runs on the
    /// thread of the peer port.
    pub(crate) fn serve_clients(
        &self,
        config: &Config,
        peers: &Peers,
        service: &Arc<Service>,
        tasks: &mut JoinSet<()>,
    ) -> io::Result<()> {
        let most = config.max_connections as usize;
        let clients = Admission::new("clients (--max-connections)", most);
        let metrics = Admission::new("the metrics port", MAX_METRICS_CLIENTS);
        let usual = &Handle::current();
        let own = peers.runtime();
        let main = if self.http.is_empty() {
            Protocols::Both
        } else {
            Protocols::Binary
        };
        for (listeners, port, protocols, admission, runtime) in [
            (&self.clients, Port::Client, main, clients.clone(), usual),
            (&self.http, Port::Client, Protocols::Http, clients, usual),
            (&self.metrics, Port::Metrics, Protocols::Http, metrics, own),
        ] {
            let port = ClientPort::new(Arc::clone(service), config, port, protocols, admission);
            let _context = runtime.enter();
            for listener in listeners {
                let socket = listener.socket.incoming()?;
                let tls = listener.tls.clone();
                tasks.spawn(boxed(Arc::clone(&port).run(socket, tls)));
            }
        }
        Ok(())
    }
}

/// Listens on the URLs of one flag. `bound` collects the URLs that this node already listens on,
/// each with its purpose.
fn listen(
    users: &'static str,
    config: &Config,
    urls: &[Url],
    tls: Option<Arc<Acceptor>>,
    bound: &mut Vec<(&'static str, Url)>,
) -> Result<Vec<Listener>, NodeError> {
    let mut listeners = Vec::new();
    let mut urls = urls.to_vec();
    urls.sort_by_key(|url| !is_wildcard(url));
    for url in &urls {
        let socket = match url.socket_file() {
            Some(path) => BoundSocket::unix(path),
            None => {
                let address = url.bind_address().map_err(NodeError::Url)?;
                BoundSocket::tcp(address, config.reuse_port)
            }
        };
        let is_in_use = |error: &io::Error| error.kind() == io::ErrorKind::AddrInUse;
        if socket.as_ref().is_err_and(is_in_use)
            && let Some((other_users, other)) = bound.iter().find(|(_, one)| overlap(one, url))
        {
            if *other_users == users && other.scheme() == url.scheme() {
                tracing::info!("{other} includes {url}");
                continue;
            }
            return Err(NodeError::Url(format!(
                "{url} for {users} collides with {other} for {other_users}: give each its own port"
            )));
        }
        let failed = |source| NodeError::Listen {
            users,
            url: url.to_string(),
            source,
        };
        let socket = socket.map_err(failed)?;
        let is_encrypted = url.scheme() == Scheme::Https;
        let how = if is_encrypted { " with TLS" } else { "" };
        tracing::info!("listening for {users} on {}{how}", socket.name());
        bound.push((users, url.clone()));
        listeners.push(Listener {
            socket,
            tls: tls.clone().filter(|_| is_encrypted),
        });
    }
    Ok(listeners)
}

/// Returns whether a URL stands for all addresses of the host.
fn is_wildcard(url: &Url) -> bool {
    url.bind_address()
        .is_ok_and(|address| address.ip().is_unspecified())
}

/// Returns whether the listeners of two URLs would get the same connections.
fn overlap(one: &Url, other: &Url) -> bool {
    if one.socket_file().is_some() || other.socket_file().is_some() {
        return one.socket_file() == other.socket_file();
    }
    let (Ok(first), Ok(second)) = (one.bind_address(), other.bind_address()) else {
        return false;
    };
    first == second || one.port() == other.port() && (is_wildcard(one) || is_wildcard(other))
}
