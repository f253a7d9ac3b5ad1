//! Answers on the ports of a node that waits for other members before it can serve.
//!
//! The node has no replica yet, so it cannot read, vote or acknowledge anything.
//!
//! | port | request | answer |
//! |---|---|---|
//! | client | `/health` | 503 with the reason |
//! | client | `/livez` | 200, because a restart would not help |
//! | client | `/readyz` | 503 with the reason |
//! | client | `/metrics` | `varve_healing` |
//! | metrics | any of the above | the same |
//! | client | HELLO, PING, STATUS | the usual reply; the status has the reason among its errors |
//! | client | any other frame | error 1006: not executed here, another member may execute it |
//! | peer | `/members` | 503 with the id that the member will have |
//! | peer | a member's hello | refused |

mod frames;

use std::sync::Arc;

use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::config::{Config, Port};
use crate::frontend::http;
use crate::lifecycle::ports::Ports;
use crate::members::StandbyNotice;
use crate::net::admission::{Admission, MAX_METRICS_CLIENTS, MAX_UNIDENTIFIED_PEERS};
use crate::net::socket::{Arrivals, set_options};
use crate::net::tls::{self, Acceptor};
use crate::runtime::task::boxed;

/// Answers on the ports of a node on standby. Dropping it closes the connections but
/// keeps the listeners.
#[derive(Debug)]
pub(crate) struct StandbyPorts {
    _tasks: JoinSet<()>,
}

impl StandbyPorts {
    /// Starts answering. The client port serves at most `--max-connections` clients at once.
    pub(crate) fn open(ports: &Ports, notice: &Arc<StandbyNotice>, config: &Config) -> Self {
        *notice.etcd_version.lock() = config.etcd_version;
        let max_connections = config.max_connections;
        let mut tasks = JoinSet::new();
        // Each port has a limit of its own, so that a flood of clients cannot lock out the
        // members that could end the wait.
        for (listeners, port, limit) in [
            (&ports.clients, Port::Client, max_connections as usize),
            (&ports.http, Port::Client, max_connections as usize),
            (&ports.members, Port::Peer, MAX_UNIDENTIFIED_PEERS),
            (&ports.metrics, Port::Metrics, MAX_METRICS_CLIENTS),
        ] {
            let admission = Admission::new("a node on standby", limit);
            for listener in listeners {
                let notice = Arc::clone(notice);
                let admission = Arc::clone(&admission);
                let tls = listener.tls.clone();
                match listener.socket.incoming() {
                    Ok(socket) => {
                        tasks.spawn(boxed(accept(socket, tls, port, notice, admission)));
                    }
                    Err(error) => {
                        tracing::warn!("cannot accept connections while waiting: {error}")
                    }
                }
            }
        }
        Self { _tasks: tasks }
    }
}

async fn accept(
    listener: Arrivals,
    tls: Option<Arc<Acceptor>>,
    port: Port,
    notice: Arc<StandbyNotice>,
    admission: Arc<Admission>,
) {
    // The set is dropped with this task, which closes the connections.
    let mut connections = JoinSet::new();
    let take = |socket, _| {
        while connections.try_join_next().is_some() {}

        let notice = Arc::clone(&notice);
        let tls = tls.clone();
        admission.admit(|slot| {
            connections.spawn(boxed(async move {
                let _slot = slot;
                // Errors are ignored, because a client whose connection breaks reconnects.
                let _ = serve(socket, tls, port, notice).await;
            }))
        });
    };
    listener.accept_all(take, drop).await;
}

async fn serve(
    socket: TcpStream,
    tls: Option<Arc<Acceptor>>,
    port: Port,
    notice: Arc<StandbyNotice>,
) -> std::io::Result<()> {
    set_options(&socket, None)?;
    let Some((stream, first)) = tls::open(socket, tls.as_ref(), tls::HTTP1_FIRST).await? else {
        return Ok(());
    };
    let is_frame = !first.is_ascii_uppercase();
    match port {
        Port::Client if is_frame => frames::serve(stream, &notice).await?,
        Port::Peer if is_frame => frames::refuse(stream, &notice).await?,
        _ => http::serve_standby(notice, stream, port).await,
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::lifecycle::ports::Listener;
    use crate::net::socket::BoundSocket;
    use crate::net::tls::Dialer;

    fn listener() -> (Listener, SocketAddr) {
        let socket = BoundSocket::tcp(([127, 0, 0, 1], 0).into(), false).unwrap();
        let address = socket.name().parse().unwrap();
        (Listener { socket, tls: None }, address)
    }

    #[tokio::test]
    async fn a_node_that_waits_for_its_peers_evicts_idle_connections_and_still_answers_probes() {
        let (clients, client_address) = listener();
        let (members, member_address) = listener();
        let (metrics, metrics_address) = listener();
        let ports = Ports {
            clients: vec![clients],
            http: Vec::new(),
            members: vec![members],
            metrics: vec![metrics],
            dialer: Dialer::default(),
        };
        let notice = StandbyNotice::new_member("a", 1, 2);
        let mut config = Config::default();
        config.max_connections = 2;
        let _room = StandbyPorts::open(&ports, &notice, &config);
        let mut silent = Vec::new();
        for _ in 0..3 {
            silent.push(TcpStream::connect(client_address).await.unwrap());
        }
        // One connection more than allowed closes the oldest one.
        assert_eq!(silent[0].read(&mut [0]).await.unwrap_or(0), 0);
        for (address, path, expected) in [
            (member_address, "/members", "\"newId\":\"2\""),
            (client_address, "/livez", "ok"),
            (metrics_address, "/health", "member 2 is new"),
        ] {
            let mut stream = TcpStream::connect(address).await.unwrap();
            let request = format!("GET {path} HTTP/1.0\r\n\r\n");
            stream.write_all(request.as_bytes()).await.unwrap();
            let mut answer = String::new();
            stream.read_to_string(&mut answer).await.unwrap();
            assert!(answer.contains(expected), "{answer}");
        }
    }
}
