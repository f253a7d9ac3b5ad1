//! The connection that carries messages to one member: a queue, and the task that empties it.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::sleep;
use varve_client::Backoff;
use varve_client::tls::Stream;
use varve_protocol::peer::{Channel, Refusal};
use varve_types::ClusterVersion;

use super::TransportState;
use super::frame_writer::FrameWriter;
use super::handshake::{PeerError, connect};
use super::liveness::{self, Pings, ping_ticks};
use super::thread::adopt;
use crate::members::peer_client::{self, AskError};
use crate::telemetry::metrics::{OpenGuard, Peer, add};
use crate::tuning::{
    PROCESS_DOWN_BACKOFF_MAX, PROCESS_DOWN_NEWS_PERIOD, RECONNECT_BACKOFF_MAX,
    RECONNECT_BACKOFF_MIN,
};

/// Limit of queued messages per member, in bytes. The largest entry fits, and heartbeats beside it.
const MAX_QUEUED_BYTES: usize = varve_raft::MAX_PROPOSAL_BYTES + (2 << 20);

#[derive(Default)]
struct Queue {
    messages: Vec<Bytes>,
    bytes: usize,
    /// Messages were dropped since the member was last reported as unreachable.
    dropped: bool,
    closed: bool,
    /// Whether the peer's URLs have changed, so that the sending task must reconnect.
    moved: bool,
    /// The connection, while the sending task has nothing to write.
    idle: Option<Box<FrameWriter>>,
}

/// The queued messages for one member, and the task that sends them.
pub(super) struct PeerLink {
    queue: Mutex<Queue>,
    wake: Notify,
    peer: Arc<Peer>,
}

impl PeerLink {
    /// Starts the task that connects to member `to` and sends.
    pub(super) fn start(shared: &Arc<TransportState>, to: u64) -> Arc<Self> {
        let link = Arc::new(Self {
            queue: Mutex::default(),
            wake: Notify::new(),
            peer: shared.metrics.peers.of(to),
        });
        let shared = Arc::clone(shared);
        let task = Arc::clone(&link);
        shared
            .core_thread
            .clone()
            .spawn(async move { task.run(&shared, to).await });
        link
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(|e| e.into_inner())
    }

    /// Writes short messages at once if the connection is idle, and otherwise queues them. Drops them
    /// if the queue is full.
    pub(super) fn push(&self, messages: Vec<Bytes>) {
        let mut queue = self.lock();
        if queue.messages.is_empty()
            && !queue.dropped
            && let Some(writer) = &mut queue.idle
            && writer.try_write(&messages)
        {
            if !writer.is_flushed() {
                self.wake.notify_one();
            }
            return;
        }
        for message in messages {
            if queue.bytes + message.len() > MAX_QUEUED_BYTES {
                queue.dropped = true;
                add(&self.peer.send_failures, 1);
            } else {
                queue.bytes += message.len();
                queue.messages.push(message);
            }
        }
        drop(queue);
        self.wake.notify_one();
    }

    /// Stops the sending task.
    pub(super) fn close(&self) {
        self.lock().closed = true;
        self.wake.notify_one();
    }

    /// Reconnects, because the member's URLs have changed.
    pub(super) fn reconnect(&self) {
        self.lock().moved = true;
        self.wake.notify_one();
    }

    /// Empties the queue, and returns its contents. A closed link stays closed.
    fn take_queued(&self) -> Queue {
        let mut queue = self.lock();
        let queued = std::mem::take(&mut *queue);
        queue.closed = queued.closed;
        queued
    }

    /// Drops the queued messages. Returns false if the link is closed.
    fn drop_queued(&self) -> bool {
        let queued = self.take_queued();
        add(&self.peer.send_failures, queued.messages.len() as u64);
        !queued.closed
    }

    async fn run(&self, shared: &Arc<TransportState>, to: u64) {
        let mut backoff = Backoff::new(RECONNECT_BACKOFF_MIN, RECONNECT_BACKOFF_MAX);
        let mut reported = String::new();
        let mut lost_at = None;
        // Outgoing connections are allowed only after the transport has the replica's handle.
        shared.presence.until_may_call().await;
        loop {
            let began = Instant::now();
            let mut was_connected = false;
            match connect_elsewhere(shared, to).await {
                Ok((stream, follows)) => {
                    // The wording is etcd's, because Bitnami's start script waits for it.
                    tracing::info!("established TCP streaming connection with remote peer {to:x}");
                    backoff.reset();
                    reported = String::new();
                    let open = OpenGuard::new(&self.peer.connections);
                    let ended = self.serve(shared, to, stream, follows).await;
                    drop(open);
                    was_connected = true;
                    lost_at = Some(Instant::now());
                    match ended {
                        Ok(()) => {}
                        Err(error) => {
                            add(&self.peer.disconnects, 1);
                            shared.metrics.peer_times.note(to, None);
                            shared.refused_by(to, &error);
                            tracing::warn!("lost the connection to member {to:x}: {error}");
                        }
                    }
                }
                Err(error) => {
                    shared.refused_by(to, &error);
                    if error.is_process_down() {
                        backoff.shorten_to(PROCESS_DOWN_BACKOFF_MAX);
                        if lost_at.is_some_and(|at| at.elapsed() < PROCESS_DOWN_NEWS_PERIOD) {
                            shared.down(to);
                        }
                    }
                    // Each reason for an outage is logged once. Refusals are logged as often as the
                    // limit allows, except for a removal, which the replica handles.
                    let refused = match &error {
                        PeerError::RefusedByPeer(refusal) => {
                            !matches!(refusal, Refusal::Removed { .. })
                        }
                        error => matches!(error, PeerError::Refused(_)),
                    };
                    let reason = format!("{error}{}", error.advice());
                    if reason != reported || (refused && shared.log_limit.pass().is_some()) {
                        tracing::warn!("cannot connect to member {to:x}: {reason}");
                        reported = reason;
                        if !refused && !error.is_process_down() {
                            shared.runtime.spawn(warn_of_etcd(Arc::clone(shared), to));
                        }
                    }
                }
            }
            shared.unreachable(to);
            if !self.drop_queued() {
                return;
            }
            // The first attempt after a broken connection has no delay, because an election may
            // depend on it.
            if !was_connected || began.elapsed() < RECONNECT_BACKOFF_MIN {
                sleep(jittered(backoff.advance(), to ^ shared.member_id())).await;
            }
        }
    }

    /// Sends until the connection breaks, stays unanswered, or the link is closed.
    async fn serve(
        &self,
        shared: &Arc<TransportState>,
        to: u64,
        stream: Stream,
        follows: ClusterVersion,
    ) -> Result<(), PeerError> {
        let (input, output) = tokio::io::split(stream);
        let pings = Pings::default();
        let timeout = liveness::answer_timeout(shared.election_timeout);
        let writer = Box::new(FrameWriter::new(shared, to, follows, output));
        let ended = tokio::select! {
            biased;
            // This branch comes first, because the member may have sent its reason for closing the
            // connection.
            Err(error) = pings.await_answers(input, &self.peer, timeout) => Err(error),
            ended = self.send(shared, to, writer, &pings) => ended,
        };
        self.lock().idle = None;
        ended
    }

    /// Writes messages and pings until the link is closed. A write may take any time, because a
    /// slow link is not necessarily broken.
    async fn send(
        &self,
        shared: &TransportState,
        to: u64,
        mut writer: Box<FrameWriter>,
        pings: &Pings,
    ) -> Result<(), PeerError> {
        let mut ticks = ping_ticks();
        self.wake.notify_one();
        loop {
            self.lock().idle = Some(writer);
            let is_ping_due = tokio::select! {
                _ = ticks.tick() => true,
                () = self.wake.notified() => false,
            };
            let queued = self.take_queued();
            writer = queued.idle.expect("only this task takes the writer");
            writer.flush().await?;
            if is_ping_due {
                pings.ask(writer.stream()).await?;
            }
            if queued.dropped {
                shared.unreachable(to);
            }
            writer.write(&queued.messages).await?;
            // A closed link returns only after sending its queue, so a removed member learns of its
            // removal.
            if queued.closed {
                return Ok(());
            }
            if queued.moved {
                tracing::info!("member {to:x} has moved to {:?}", shared.urls_of(to));
                return Ok(());
            }
        }
    }
}

/// Logs a warning if etcd runs at a member's peer URL. That explains a failed handshake, because
/// etcd does not answer Varve's hello.
async fn warn_of_etcd(shared: Arc<TransportState>, to: u64) {
    for (url, answer) in peer_client::survey(&shared.dialer, shared.urls_of(to)).await {
        if let Err(error @ AskError::Etcd) = answer {
            tracing::warn!("{url}: {error}");
        }
    }
}

/// Connects on the peer port's thread, because a TLS handshake takes time and may read files. The
/// messages then pass through the current thread.
async fn connect_elsewhere(
    shared: &Arc<TransportState>,
    to: u64,
) -> Result<(Stream, ClusterVersion), PeerError> {
    let here = Arc::clone(shared);
    let connecting = async move { connect(&here, to, Channel::Messages).await };
    let connected = shared.runtime.spawn(connecting).await;
    let (mut stream, follows) =
        connected.map_err(|error| PeerError::Other(error.to_string()))??;
    adopt(&mut stream)?;
    Ok((stream, follows))
}

/// Shortens the delay by up to half, so that members do not all reconnect to a restarted
/// member at the same time. The hash is seeded per process.
fn jittered(delay: Duration, salt: u64) -> Duration {
    use std::hash::{BuildHasher, RandomState};
    let part = RandomState::new().hash_one(salt) % 1000;
    delay.mul_f64(1.0 - part as f64 / 2000.0)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpSocket;
    use tokio::runtime::Handle;
    use varve_protocol::peer::PeerFrame;

    use super::*;
    use crate::net::tls::Dialer;
    use crate::peer::Peers;
    use crate::peer::handshake::FrameReader;

    fn unconnected() -> PeerLink {
        PeerLink {
            queue: Mutex::default(),
            wake: Notify::new(),
            peer: Arc::default(),
        }
    }

    #[tokio::test]
    async fn messages_keep_their_order_if_a_direct_write_fills_the_socket() {
        let listener = TcpSocket::new_v4().unwrap();
        listener.set_recv_buffer_size(16 << 10).unwrap();
        listener.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let listener = listener.listen(1).unwrap();
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_send_buffer_size(16 << 10).unwrap();
        let socket = socket.connect(listener.local_addr().unwrap()).await;
        let mut reader = FrameReader::new(listener.accept().await.unwrap().0);

        let runtime = Handle::current();
        let patience = Duration::from_secs(60);
        let dialer = Dialer::default();
        let peers = Peers::new(
            runtime.clone(),
            runtime,
            Arc::default(),
            dialer,
            0,
            patience,
            false,
        );
        let link = unconnected();
        let stream = Stream::Plain(socket.unwrap());
        let sending = link.serve(&peers.shared, 2, stream, ClusterVersion::NEWEST);
        let messages: Vec<_> = (0..100_u8).map(|i| Bytes::from(vec![i; 9999])).collect();
        let receiving = async {
            reader.next().await.unwrap(); // the first ping
            // The sending task cannot run during this loop.
            messages.iter().for_each(|it| link.push(vec![it.clone()]));
            assert!((1..messages.len()).contains(&link.lock().messages.len()));
            let mut received = Vec::new();
            while received.len() < messages.len() {
                let frame = reader.next().await.unwrap().unwrap();
                if let Ok(PeerFrame::Messages(found)) =
                    PeerFrame::decode(frame.header.opcode, &frame.body)
                {
                    received.extend(found.map(<[u8]>::to_vec));
                }
            }
            assert!(received == messages);
        };
        tokio::select! {
            ended = sending => panic!("{ended:?}"),
            () = receiving => {}
        }
    }

    #[test]
    fn a_full_send_queue_to_a_peer_drops_messages_and_counts_them_as_failures() {
        let link = unconnected();
        let message = Bytes::from(vec![0; 8 << 20]);
        link.push(vec![message; 6]);
        assert_eq!(link.lock().messages.len(), 4);
        assert!(link.lock().dropped);
        assert_eq!(crate::telemetry::metrics::get(&link.peer.send_failures), 2);
        assert!(link.drop_queued());
        let queue = link.lock();
        assert_eq!((queue.bytes, queue.dropped), (0, false));
        drop(queue);
        link.close();
        assert!(!link.drop_queued());
    }

    #[test]
    fn jitter_shortens_a_backoff_by_at_most_half() {
        for salt in 0..100 {
            let delay = jittered(RECONNECT_BACKOFF_MAX, salt);
            assert!(delay <= RECONNECT_BACKOFF_MAX && delay >= RECONNECT_BACKOFF_MAX / 2);
        }
    }
}
