//! Sends a snapshot to another member over a connection of its own.
//!
//! The receiver first says where to continue. A window of unacknowledged chunks and a rate limit
//! protect its disk and the network while the cluster serves.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, sleep_until, timeout};
use varve_client::tls::Stream;
use varve_protocol::peer::{
    self, Channel, PeerFrame, SnapshotAck, SnapshotBegin, SnapshotChunk, SnapshotEnd,
};
use varve_raft::{SnapshotAnnouncement, SnapshotOutcome, SnapshotStream};

use super::TransportState;
use super::compression::FramePacker;
use super::handshake::{FrameReader, PeerError, connect, write};
use crate::runtime::waiters::spawn_waiting;
use crate::telemetry::metrics::{Peer, add};
use crate::tuning::{
    SNAPSHOT_FAILURE_DELAY, SNAPSHOT_INSTALL_TIMEOUT, SNAPSHOT_PART_TIMEOUT,
    SNAPSHOT_REFUSAL_BACKOFF, SNAPSHOT_REFUSAL_DELAY_MAX,
};

/// Maximum number of snapshot chunks that are sent but not yet acknowledged as loaded by the receiver.
const WINDOW: u64 = 16;
/// Number of snapshot chunks that the sender reads ahead from the store.
const READ_AHEAD: usize = 2;

/// Sends the snapshot and reports the outcome.
pub(super) async fn send(shared: &TransportState, to: u64, mut stream: Box<dyn SnapshotStream>) {
    let counters = shared.metrics.peers.of(to);
    let mut transfer = counters.snapshots_out.begin();
    let mut sender = match Sender::begin(shared, to, &mut *stream).await {
        Ok(sender) => sender,
        Err(error) => return stream.finished(failed(to, &error, Duration::ZERO).await),
    };
    let (parts_in, parts_out) = mpsc::channel(READ_AHEAD);
    let (report, reported) = oneshot::channel();
    // Reads the store on a thread that may block.
    spawn_waiting(move || pull(stream, parts_in, reported));
    let outcome = match sender.transfer(parts_out).await {
        Ok(()) => {
            tracing::info!(
                "snapshot sent to member {to:x}: {} bytes in {} chunks in {:?}",
                sender.bytes,
                sender.sent - sender.first,
                sender.started.elapsed()
            );
            transfer.complete();
            SnapshotOutcome::Delivered
        }
        Err(error) => failed(to, &error, sender.started.elapsed()).await,
    };
    // Sending the outcome fails only when the process exits.
    let _ = report.send(outcome);
}

/// Returns the outcome of a failed transfer after a pause, because Raft retries immediately.
async fn failed(to: u64, error: &PeerError, took: Duration) -> SnapshotOutcome {
    let (outcome, pause) = outcome_and_pause(error, took);
    tracing::warn!("snapshot to member {to:x} failed: {error}; trying again in {pause:.1?}");
    sleep(pause).await;
    outcome
}

/// Returns the outcome of a failed transfer, and the delay before a retry. A broken transfer
/// resumes, but the time that a refused transfer `took` is wasted, so the delay grows with it.
fn outcome_and_pause(error: &PeerError, took: Duration) -> (SnapshotOutcome, Duration) {
    let PeerError::SnapshotRefused(_) = error else {
        return (SnapshotOutcome::Broken, SNAPSHOT_FAILURE_DELAY);
    };
    let pause = took * SNAPSHOT_REFUSAL_BACKOFF;
    let pause = pause.clamp(SNAPSHOT_FAILURE_DELAY, SNAPSHOT_REFUSAL_DELAY_MAX);
    (SnapshotOutcome::Refused, pause)
}

/// Reads the snapshot's chunks from the store, and sends them to a channel. `None` marks the end.
/// If that marker is missing, reading failed.
fn pull(
    mut stream: Box<dyn SnapshotStream>,
    parts: mpsc::Sender<Option<Bytes>>,
    reported: oneshot::Receiver<SnapshotOutcome>,
) {
    loop {
        let part = match stream.next_chunk() {
            Ok(part) => part,
            Err(error) => {
                tracing::error!("cannot read a snapshot for another member: {error}");
                break;
            }
        };
        let is_last = part.is_none();
        if parts.blocking_send(part).is_err() || is_last {
            break;
        }
    }
    drop(parts);
    stream.finished(reported.blocking_recv().unwrap_or(SnapshotOutcome::Broken));
}

struct Sender<'s> {
    shared: &'s TransportState,
    counters: Arc<Peer>,
    reader: FrameReader<Stream>,
    id: u64,
    /// The sequence number of the snapshot chunk at which this transfer began or resumed.
    first: u64,
    /// The sequence number of the next snapshot chunk to send.
    sent: u64,
    /// The number of snapshot chunks that the receiver has acknowledged as loaded.
    taken: u64,
    bytes: u64,
    started: Instant,
    /// The next frame.
    out: Vec<u8>,
    packer: FramePacker,
}

impl<'s> Sender<'s> {
    /// Connects and asks the receiver where to continue.
    async fn begin(
        shared: &'s TransportState,
        to: u64,
        stream: &mut dyn SnapshotStream,
    ) -> Result<Self, PeerError> {
        let (connection, _) = connect(shared, to, Channel::Snapshot).await?;
        let announcement = stream.announcement();
        let counters = shared.metrics.peers.of(to);
        let mut sender = Self::new(shared, counters, connection, announcement.id);
        let ack = sender.announce(&announcement).await?;
        let next = stream
            .go_on_from(&ack.position)
            .map_err(|error| PeerError::SnapshotRefused(error.to_string()))?;
        if next > 0 {
            tracing::info!(
                "member {to:x} already has {next} chunks of the snapshot at index {}",
                announcement.index
            );
        }
        sender.first = next;
        sender.sent = next;
        sender.taken = next;
        Ok(sender)
    }

    fn new(shared: &'s TransportState, counters: Arc<Peer>, stream: Stream, id: u64) -> Self {
        Self {
            shared,
            counters,
            reader: FrameReader::new(stream),
            id,
            first: 0,
            sent: 0,
            taken: 0,
            bytes: 0,
            started: Instant::now(),
            out: Vec::new(),
            packer: FramePacker::default(),
        }
    }

    async fn flush(&mut self) -> Result<(), PeerError> {
        let frame = self.shared.packed(&mut self.packer, &self.out);
        write(self.reader.stream(), frame, SNAPSHOT_PART_TIMEOUT).await?;
        add(&self.counters.sent_bytes, frame.len() as u64);
        self.out.clear();
        Ok(())
    }

    async fn announce(
        &mut self,
        announcement: &SnapshotAnnouncement,
    ) -> Result<SnapshotAck, PeerError> {
        peer::encode_snapshot_begin(
            &mut self.out,
            &SnapshotBegin {
                id: announcement.id,
                index: announcement.index,
                term: announcement.term,
                estimated_bytes: 0,
                message: &announcement.message,
            },
        );
        self.flush().await?;
        self.ack(SNAPSHOT_PART_TIMEOUT).await
    }

    async fn transfer(
        &mut self,
        mut parts: mpsc::Receiver<Option<Bytes>>,
    ) -> Result<(), PeerError> {
        loop {
            let part = parts.recv().await;
            match part.ok_or_else(|| PeerError::Other("the store could not be read".to_owned()))? {
                Some(part) => self.part(&part).await?,
                None => return self.end().await,
            }
        }
    }

    async fn part(&mut self, data: &[u8]) -> Result<(), PeerError> {
        while self.sent - self.taken >= WINDOW {
            self.taken = self.ack(SNAPSHOT_PART_TIMEOUT).await?.next;
        }
        if let Some(due) = self.shared.snapshot_pace.take(data.len()) {
            sleep_until(due.into()).await;
        }
        peer::encode_snapshot_chunk(
            &mut self.out,
            &SnapshotChunk {
                id: self.id,
                sequence: self.sent,
                data,
            },
        );
        self.sent += 1;
        self.bytes += data.len() as u64;
        add(&self.shared.metrics.snapshot_sent_bytes, data.len() as u64);
        self.flush().await
    }

    async fn end(&mut self) -> Result<(), PeerError> {
        peer::encode_snapshot_end(
            &mut self.out,
            &SnapshotEnd {
                id: self.id,
                chunks: self.sent,
                bytes: self.bytes,
                hash: 0,
            },
        );
        self.flush().await?;
        while !self.ack(SNAPSHOT_INSTALL_TIMEOUT).await?.installed {}
        Ok(())
    }

    /// Waits for the receiver's next message. Fails if it reports an error.
    async fn ack(&mut self, ack_timeout: Duration) -> Result<SnapshotAck, PeerError> {
        let frame = timeout(ack_timeout, self.reader.next())
            .await
            .map_err(|_| PeerError::Timeout)??
            .ok_or_else(|| std::io::Error::from(std::io::ErrorKind::UnexpectedEof))?;
        match PeerFrame::decode(frame.header.opcode, &frame.body)? {
            PeerFrame::SnapshotAck(ack) if ack.failure.is_empty() => Ok(ack),
            PeerFrame::SnapshotAck(ack) if ack.later => Err(PeerError::Other(ack.failure)),
            PeerFrame::SnapshotAck(ack) => Err(PeerError::SnapshotRefused(ack.failure)),
            PeerFrame::Refused(refusal) => Err(PeerError::RefusedByPeer(refusal)),
            _ => Err(PeerError::Unexpected(frame.header.opcode)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_retry_delay_grows_with_the_transfer_time_only_if_the_snapshot_was_refused() {
        let refused = PeerError::SnapshotRefused("the disk is full".to_owned());
        let pause = |error, took| outcome_and_pause(error, Duration::from_secs(took)).1;
        let millis = [0, 3, 600].map(|took| pause(&refused, took).as_millis());
        assert_eq!(millis, [500, 30_000, 120_000]);
        assert_eq!(pause(&PeerError::Unexpected(0), 3).as_millis(), 500);
    }
}
