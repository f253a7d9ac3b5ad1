//! The connection that carries messages to one member: a queue, and the task that empties it.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::io::{AsyncWriteExt, WriteHalf};
use tokio::sync::Notify;
use tokio::time::sleep;
use varve_client::Backoff;
use varve_client::tls::Stream;
use varve_protocol::peer::{Channel, MessagesWriter, Refusal};
use varve_types::ClusterVersion;

use super::TransportState;
use super::compression::FramePacker;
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
/// Size in bytes at which a frame takes no further Raft messages, so that the receiver can start on it.
const FRAME_BYTES: usize = 1 << 20;

#[derive(Debug, Default)]
struct Queue {
    messages: Vec<Bytes>,
    bytes: usize,
    /// Messages were dropped since the member was last reported as unreachable.
    dropped: bool,
    closed: bool,
    /// Whether the peer's URLs have changed, so that the sending task must reconnect.
    moved: bool,
}

/// The queued messages for one member, and the task that sends them.
#[derive(Debug)]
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

    /// Queues messages. Drops them if the queue is full.
    pub(super) fn push(&self, messages: Vec<Bytes>) {
        let mut queue = self.lock();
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
        shared: &TransportState,
        to: u64,
        stream: Stream,
        follows: ClusterVersion,
    ) -> Result<(), PeerError> {
        let (input, output) = tokio::io::split(stream);
        let pings = Pings::default();
        let timeout = liveness::answer_timeout(follows, shared.election_timeout);
        tokio::select! {
            biased;
            // This branch comes first, because the member may have sent its reason for closing the
            // connection.
            Err(error) = pings.await_answers(input, &self.peer, timeout) => Err(error),
            ended = self.send(shared, to, output, follows, &pings) => ended,
        }
    }

    /// Writes messages and pings until the link is closed. A write may take any time, because a
    /// slow link is not necessarily broken.
    async fn send(
        &self,
        shared: &TransportState,
        to: u64,
        mut output: WriteHalf<Stream>,
        follows: ClusterVersion,
        pings: &Pings,
    ) -> Result<(), PeerError> {
        let mut out = Vec::new();
        let mut packer = FramePacker::paced();
        let mut ticks = ping_ticks();
        self.wake.notify_one();
        loop {
            tokio::select! {
                _ = ticks.tick() => {
                    pings.ask(&mut output).await?;
                    continue;
                }
                () = self.wake.notified() => {}
            }
            let queued = self.take_queued();
            if queued.dropped {
                shared.unreachable(to);
            }
            shared.check_follows(follows)?;
            let mut messages = queued.messages.iter();
            while push_frame(&mut messages, &mut out) {
                let frame = shared.packed(&mut packer, &out);
                let started = Instant::now();
                output.write_all(frame).await?;
                output.flush().await?;
                add(&self.peer.sent_bytes, frame.len() as u64);
                add(&shared.metrics.peer_sent_frames, 1);
                shared.metrics.peer_times.note(to, Some(started.elapsed()));
                // Yield to the Raft replica explicitly. A frame that compresses well never fills
                // the socket buffer, so its write does not yield.
                if frame.len() < out.len() && out.len() >= FRAME_BYTES {
                    tokio::task::yield_now().await;
                }
                out.clear();
            }
            out.shrink_to(4 * FRAME_BYTES);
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

/// Appends a frame with the next messages to `out`. Returns whether there were any.
fn push_frame(messages: &mut std::slice::Iter<'_, Bytes>, out: &mut Vec<u8>) -> bool {
    if messages.as_slice().is_empty() {
        return false;
    }
    let mut writer = MessagesWriter::new(out);
    while writer.len() < FRAME_BYTES
        && let Some(message) = messages.next()
    {
        writer.push(|out| out.extend_from_slice(message));
    }
    writer.finish();
    true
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
    use varve_protocol::peer::PeerFrame;
    use varve_protocol::{DEFAULT_PEER_LIMIT, Decoder};

    use super::*;

    #[test]
    fn peer_messages_that_span_several_frames_are_all_decoded_in_order() {
        let messages: Vec<_> = (0..40_u8).map(|i| Bytes::from(vec![i; 100_000])).collect();
        let mut bytes = Vec::new();
        let mut left = messages.iter();
        while push_frame(&mut left, &mut bytes) {}
        let mut buffer = bytes.as_slice().into();
        let mut decoder = Decoder::new(DEFAULT_PEER_LIMIT);
        let mut received = Vec::new();
        let mut frames = 0;
        while let Some(frame) = decoder.next_owned(&mut buffer).unwrap() {
            frames += 1;
            match PeerFrame::decode(frame.header.opcode, &frame.body).unwrap() {
                PeerFrame::Messages(found) => received.extend(found.map(<[u8]>::to_vec)),
                other => panic!("{other:?}"),
            }
        }
        assert!(frames > 2);
        assert_eq!(received, messages);
    }

    #[test]
    fn a_full_send_queue_to_a_peer_drops_messages_and_counts_them_as_failures() {
        let link = PeerLink {
            queue: Mutex::default(),
            wake: Notify::new(),
            peer: Arc::default(),
        };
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
