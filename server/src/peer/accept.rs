//! The peer port, which accepts connections from other members.

use std::collections::HashMap;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;
use varve_client::tls::Stream;
use varve_protocol::opcode;
use varve_protocol::peer::{self, Channel, PeerFrame, PeerHello, Refusal};
use varve_raft::NodeHandle;
use varve_types::ClusterVersion;

use super::handshake::{
    Arrival, FrameReader, PeerError, prepare, read_hello, refusal_of, welcome, write,
};
use super::liveness::{Receipts, ping};
use super::thread::adopt;
use super::{Peers, TransportState, snapshot_in};
use crate::config::Port;
use crate::frontend::http;
use crate::members::FormerCluster;
use crate::net::admission::{Admission, MAX_UNIDENTIFIED_PEERS, Slot};
use crate::net::socket::Arrivals;
use crate::net::tls::{self, Acceptor, MemberCertificate};
use crate::service::Service;
use crate::telemetry::metrics::{OpenGuard, add};
use crate::tuning::PEER_TIMEOUT;

/// Limit of connections that bring snapshots. Only one snapshot is loaded at a time.
const MAX_SNAPSHOTS: usize = 16;

/// Accepts connections from other members.
pub(crate) struct PeerPort {
    pub(super) shared: Arc<TransportState>,
    service: Arc<Service>,
    /// The sequence number of each member's newest incoming Raft connection, by member id. Only that
    /// connection may deliver messages, and older ones close.
    newest: Mutex<HashMap<u64, watch::Sender<u64>>>,
    connections: AtomicU64,
    /// Admission control for peer port connections that speak HTTP or have not completed the member
    /// handshake. Members are exempt after their handshake, so a flood cannot evict their connections.
    unidentified: Arc<Admission>,
    snapshots: Semaphore,
}

impl PeerPort {
    /// Creates the peer port of a node.
    pub(crate) fn new(peers: &Peers, service: Arc<Service>) -> Arc<Self> {
        Arc::new(Self {
            shared: Arc::clone(&peers.shared),
            service,
            newest: Mutex::default(),
            connections: AtomicU64::new(1),
            unidentified: Admission::new("unidentified members", MAX_UNIDENTIFIED_PEERS),
            snapshots: Semaphore::new(MAX_SNAPSHOTS),
        })
    }

    /// Accepts connections until the node stops. Encrypts them with `tls`.
    pub(crate) async fn run(self: Arc<Self>, listener: Arrivals, tls: Option<Arc<Acceptor>>) {
        let take = |socket, from: String| {
            let has_room = self.unidentified.admit(|slot| {
                let port = Arc::clone(&self);
                let tls = tls.clone();
                let task = tokio::spawn(async move {
                    if let Err(error) = port.serve(socket, tls, slot).await {
                        port.note(&from, &error);
                    }
                });
                task.abort_handle()
            });
            if !has_room {
                add(&self.shared.metrics.peer_refused, 1);
            }
        };
        let report = |error| {
            if self.shared.log_limit.pass().is_some() {
                tracing::warn!("cannot accept a connection on the peer port: {error}");
            }
        };
        listener.accept_all(take, report).await;
    }

    pub(super) fn note(&self, from: &str, error: &PeerError) {
        match error {
            PeerError::Replaced => tracing::debug!("peer connection from {from}: {error}"),
            PeerError::Refused(refusal) => {
                add(&self.shared.metrics.peer_refused, 1);
                if self.shared.log_limit.pass().is_some() {
                    let advice = error.advice();
                    tracing::warn!(
                        "peer connection from {from} refused: request {refusal}{advice}"
                    );
                }
            }
            error => {
                if self.shared.log_limit.pass().is_some() {
                    tracing::warn!("peer connection from {from}: {error}");
                }
            }
        }
    }

    async fn serve(
        self: &Arc<Self>,
        socket: TcpStream,
        tls: Option<Arc<Acceptor>>,
        slot: Slot,
    ) -> Result<(), PeerError> {
        prepare(&socket)?;
        let opened = timeout(PEER_TIMEOUT, tls::open(socket, tls.as_ref(), &[])).await;
        let Some((mut stream, first)) = opened.map_err(|_| PeerError::Timeout)?? else {
            return Ok(());
        };
        if first.is_ascii_uppercase() {
            http::serve(Arc::clone(&self.service), stream, Port::Peer, None).await;
            return Ok(());
        }
        let greeting = timeout(PEER_TIMEOUT, read_hello(&mut stream)).await;
        let greeting = greeting.unwrap_or(Err(PeerError::Timeout));
        self.serve_member(stream, greeting, Some(slot)).await
    }

    /// Serves a connection after its first frame. Holds `slot` until the member handshake is
    /// complete.
    pub(super) async fn serve_member(
        self: &Arc<Self>,
        mut stream: Stream,
        greeting: Result<(PeerHello, bool), PeerError>,
        slot: Option<Slot>,
    ) -> Result<(), PeerError> {
        let welcomed = async {
            let (hello, is_offer) = greeting?;
            self.look_for_former_cluster(&stream, &hello).await?;
            let follows = welcome(&self.shared, &mut stream, &hello, is_offer).await?;
            Ok((hello, is_offer, follows))
        };
        let (hello, is_offer, follows) = match welcomed.await {
            Ok(welcomed) => welcomed,
            Err(error) => {
                refuse(&mut stream, &error).await;
                return Err(error);
            }
        };
        // An incoming connection confirms that this node is reachable at its peer URL. A connection
        // without a slot does not, because it is a reverse connection that this node has opened.
        if slot.is_some() {
            self.shared.presence.settle();
        }
        drop(slot);
        if is_offer {
            // The map is bounded, because only members and a few nodes that are about to join get
            // here.
            self.shared.offered().insert(hello.from, stream);
            return Ok(());
        }
        let from = hello.from;
        match hello.channel {
            Channel::Messages => {
                tracing::info!(
                    "member {from:x} (version {}) connected",
                    hello.server_version
                );
                let port = Arc::clone(self);
                let taking = self.shared.core_thread.spawn(async move {
                    adopt(&mut stream)?;
                    port.take_messages(from, follows, stream).await
                });
                // The task is cancelled when the node stops.
                let taken = taking.await.unwrap_or(Ok(()));
                let is_wanted = |error: &PeerError| {
                    matches!(error, PeerError::Replaced | PeerError::Refused(_))
                };
                if !taken.as_ref().err().is_none_or(is_wanted) {
                    add(&self.shared.metrics.peers.of(from).receive_failures, 1);
                }
                taken
            }
            Channel::Snapshot => match self.snapshots.try_acquire() {
                Ok(_permit) => snapshot_in::receive(&self.shared, from, stream).await,
                Err(_) => Err(PeerError::Other(format!(
                    "{MAX_SNAPSHOTS} other connections bring snapshots"
                ))),
            },
        }
    }

    /// Stops serving clients if `hello` shows that this member has lost the data of its former
    /// cluster. Fails from then on, because the member must not take part under its old id.
    async fn look_for_former_cluster(
        &self,
        stream: &Stream,
        hello: &PeerHello,
    ) -> Result<(), PeerError> {
        let node = &self.service.node;
        let dialer = &self.service.cluster.dialer;
        let certificate = MemberCertificate::of(stream, dialer);
        if certificate.is_none_or(|it| it.is_for(&hello.peer_urls))
            && let Some(former) = FormerCluster::of_caller(node, dialer, hello).await
        {
            self.service.drain();
            let reason = former.reason();
            if self.service.lifecycle.former_cluster.set(former).is_ok() {
                tracing::error!("refusing all requests: {reason}");
            }
        }
        if self.service.lifecycle.former_cluster.initialized() {
            let why = "this member has lost its data directory".to_owned();
            return Err(PeerError::Refused(Refusal::Other(why)));
        }
        Ok(())
    }

    async fn take_messages(
        &self,
        from: u64,
        follows: ClusterVersion,
        stream: Stream,
    ) -> Result<(), PeerError> {
        let number = self.connections.fetch_add(1, Ordering::Relaxed);
        let newest = {
            let mut all = self.newest.lock();
            // The map is bounded: only members and a limited number of newcomers get
            // here.
            let newest = all.entry(from).or_insert_with(|| watch::Sender::new(0));
            newest.send_modify(|newest| *newest = number.max(*newest));
            newest.subscribe()
        };
        let Some(node) = self.shared.node.get() else {
            return Ok(());
        };
        let counters = self.shared.metrics.peers.of(from);
        let _open = OpenGuard::new(&counters.connections);
        let mut reader = FrameReader::new(stream);
        let mut changes = self.shared.changes.subscribe();
        let mut receipts = Receipts::new(Instant::now());
        let mut newer = newest.clone();
        let mut replaced = pin!(async { newer.wait_for(|it| *it > number).await.is_ok() });
        let mut removed = pin!(removal(from, node, &mut changes));
        loop {
            let arrival = tokio::select! {
                arrival = reader.next_arrival() => arrival?,
                // The member has reconnected, so this connection is dead even if it is
                // still open.
                _ = &mut replaced => return Err(PeerError::Replaced),
                () = &mut removed => {
                    self.newest.lock().remove(&from);
                    let refusal = Refusal::Removed { member: from };
                    let mut out = Vec::new();
                    peer::encode_refusal(&mut out, &refusal);
                    write(reader.stream(), &out, PEER_TIMEOUT).await?;
                    return Err(PeerError::Refused(refusal));
                }
            };
            let frame = match arrival {
                Arrival::Frame(frame) => Some(frame),
                Arrival::Part => None,
                Arrival::End => return Ok(()),
            };
            self.shared.check_follows(follows)?;
            let now = Instant::now();
            let kind = frame.as_ref().map(|frame| frame.header.opcode);
            if receipts.must_answer(now, kind == Some(opcode::PEER_PING)) {
                write(reader.stream(), &ping(), PEER_TIMEOUT).await?;
            }
            let Some(frame) = frame else {
                if let Some(time) = receipts.report(now, reader.buffered(), reader.awaited_bytes())
                {
                    node.peer_message_arrives(from, time);
                }
                continue;
            };
            receipts.end_frame();
            add(&counters.received_bytes, reader.take_received_bytes());
            add(&self.shared.metrics.peer_received_frames, 1);
            let messages = match PeerFrame::decode(frame.header.opcode, &frame.body)? {
                PeerFrame::Messages(messages) => messages,
                PeerFrame::Ping(_) => continue,
                _ => return Err(PeerError::Unexpected(frame.header.opcode)),
            };
            // The lock is held during delivery, so the first message of a newer
            // connection waits for it.
            let newest = newest.borrow();
            if *newest > number {
                return Err(PeerError::Replaced);
            }
            node.peer_messages(from, messages.map(|message| share(&frame.body, message)));
        }
    }
}

/// Waits until member `from` is removed.
async fn removal(from: u64, node: &NodeHandle, changes: &mut watch::Receiver<u64>) {
    while !node.members().is_removed(from) {
        if changes.changed().await.is_err() {
            // The node is stopping.
            return std::future::pending().await;
        }
    }
}

/// Returns the part of `whole` that `part` refers to, without copying it.
fn share(whole: &Bytes, part: &[u8]) -> Bytes {
    whole.slice_ref(part)
}

/// Sends the peer the reason for a refusal before the connection is closed. The peer might not read
/// it.
async fn refuse(stream: &mut Stream, error: &PeerError) {
    if let PeerError::Io(error) = error
        && error.kind() == io::ErrorKind::UnexpectedEof
    {
        return;
    }
    let mut out = Vec::new();
    peer::encode_refusal(&mut out, &refusal_of(error));
    let _ = timeout(PEER_TIMEOUT, async {
        stream.write_all(&out).await?;
        stream.shutdown().await?;
        // Drain the input, because closing a socket with unread input resets the connection, and
        // the peer would lose the reason.
        let mut rest = [0; 4096];
        let mut thrown = 0;
        while thrown < 1 << 20 {
            match stream.read(&mut rest).await? {
                0 => break,
                count => thrown += count,
            }
        }
        Ok::<_, io::Error>(())
    })
    .await;
}
