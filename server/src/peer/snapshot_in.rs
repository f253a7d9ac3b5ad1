//! Receives a snapshot from another member.
//!
//! A thread that may block on the disk loads the chunks. Each loaded chunk is acknowledged, which
//! limits how many are in flight. If the connection breaks, the loaded chunks are kept, and the
//! sender learns where to continue.

use bytes::Bytes;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use varve_client::tls::Stream;
use varve_protocol::peer::{self, PeerFrame, SnapshotAck};
use varve_raft::{NodeHandle, RaftError, SnapshotAnnouncement, SnapshotReceiver};

use super::TransportState;
use super::handshake::{FrameReader, PeerError, write};
use crate::runtime::waiters::spawn_waiting;
use crate::telemetry::metrics::add;
use crate::tuning::{SNAPSHOT_BUSY_POLL_INTERVAL, SNAPSHOT_BUSY_TIMEOUT, SNAPSHOT_SENDER_TIMEOUT};

/// Maximum number of received snapshot chunks that are queued to be written to the disk.
const BUFFERED: usize = 4;

/// A message from the loading thread.
enum LoaderOutput {
    /// All snapshot chunks before this number are loaded.
    Parts(u64),
    /// The snapshot is installed, or loading it failed.
    End(Result<(), RaftError>),
}

/// Receives one snapshot.
pub(super) async fn receive(
    shared: &TransportState,
    from: u64,
    stream: Stream,
) -> Result<(), PeerError> {
    let Some(node) = shared.node.get() else {
        return Ok(());
    };
    let counters = shared.metrics.peers.of(from);
    let mut transfer = counters.snapshots_in.begin();
    let mut reader = FrameReader::new(stream);
    let announcement = announcement(&mut reader).await?;
    let mut ack = SnapshotAck {
        id: announcement.id,
        ..SnapshotAck::default()
    };
    let receiver = match begin(node, from, announcement).await {
        Ok(receiver) => receiver,
        Err(error) => {
            tracing::warn!("snapshot from member {from:x} refused: {error}");
            ack.later = matches!(error, RaftError::SnapshotBusy);
            ack.failure = error.to_string();
            return say(reader.stream(), &ack).await;
        }
    };
    let mut expected = receiver.resumed_at();
    ack.next = expected;
    ack.position = receiver.position();
    say(reader.stream(), &ack).await?;
    ack.position.clear();

    let (parts_in, parts_out) = mpsc::channel(BUFFERED);
    // Unbounded, because the loader must never wait for this task, which waits for the loader. It
    // holds one message per chunk.
    let (loaded_in, mut loaded) = mpsc::unbounded_channel();
    spawn_waiting(move || load(receiver, expected, parts_out, &loaded_in));
    // Dropped after the last chunk, which tells the loader that the input has ended.
    let mut parts_in = Some(parts_in);
    loop {
        tokio::select! {
            frame = timeout(SNAPSHOT_SENDER_TIMEOUT, reader.next()), if parts_in.is_some() => {
                let frame = frame.map_err(|_| PeerError::Timeout)??;
                let Some(frame) = frame else {
                    return Err(std::io::Error::from(std::io::ErrorKind::UnexpectedEof).into());
                };
                add(&counters.received_bytes, reader.take_received_bytes());
                match PeerFrame::decode(frame.header.opcode, &frame.body)? {
                    PeerFrame::SnapshotChunk(chunk) if chunk.sequence == expected => {
                        expected += 1;
                        add(&shared.metrics.snapshot_received_bytes, chunk.data.len() as u64);
                        if let Some(parts) = &parts_in {
                            let part = LoaderInput::Data(frame.body.slice_ref(chunk.data));
                            // If the loader has exited early, it reports the error itself.
                            let _ = parts.send(part).await;
                        }
                    }
                    PeerFrame::SnapshotEnd(end) if end.chunks == expected => {
                        if let Some(parts) = parts_in.take() {
                            let _ = parts.send(LoaderInput::End).await;
                        }
                    }
                    _ => return Err(PeerError::Unexpected(frame.header.opcode)),
                }
            }
            word = loaded.recv() => match word {
                Some(LoaderOutput::Parts(next)) => {
                    ack.next = next;
                    say(reader.stream(), &ack).await?;
                }
                Some(LoaderOutput::End(result)) => {
                    match &result {
                        Ok(()) => {
                            ack.installed = true;
                            transfer.complete();
                            tracing::info!("snapshot from member {from:x} is installed");
                        }
                        Err(error) => {
                            ack.failure = error.to_string();
                            tracing::warn!("snapshot from member {from:x} failed: {error}");
                        }
                    }
                    return say(reader.stream(), &ack).await;
                }
                None => return Ok(()),
            },
        }
    }
}

async fn announcement(reader: &mut FrameReader<Stream>) -> Result<SnapshotAnnouncement, PeerError> {
    let frame = timeout(SNAPSHOT_SENDER_TIMEOUT, reader.next())
        .await
        .map_err(|_| PeerError::Timeout)??
        .ok_or_else(|| std::io::Error::from(std::io::ErrorKind::UnexpectedEof))?;
    match PeerFrame::decode(frame.header.opcode, &frame.body)? {
        PeerFrame::SnapshotBegin(begin) => Ok(SnapshotAnnouncement {
            id: begin.id,
            index: begin.index,
            term: begin.term,
            message: frame.body.slice_ref(begin.message),
        }),
        _ => Err(PeerError::Unexpected(frame.header.opcode)),
    }
}

/// Starts loading once no other snapshot is being loaded.
async fn begin(
    node: &NodeHandle,
    from: u64,
    announcement: SnapshotAnnouncement,
) -> Result<SnapshotReceiver, RaftError> {
    let deadline = Instant::now() + SNAPSHOT_BUSY_TIMEOUT;
    loop {
        let node = node.clone();
        let announced = announcement.clone();
        let started =
            tokio::task::spawn_blocking(move || node.snapshot_receiver(from, &announced)).await;
        match started.map_err(|error| RaftError::Stopped(error.to_string()))? {
            Err(RaftError::SnapshotBusy) if Instant::now() < deadline => {
                sleep(SNAPSHOT_BUSY_POLL_INTERVAL).await
            }
            result => return result,
        }
    }
}

async fn say(stream: &mut Stream, ack: &SnapshotAck) -> Result<(), PeerError> {
    let mut out = Vec::new();
    peer::encode_snapshot_ack(&mut out, ack);
    write(stream, &out, SNAPSHOT_SENDER_TIMEOUT).await
}

/// Input of the loading thread.
enum LoaderInput {
    Data(Bytes),
    /// All chunks were received. If this message is missing, the transfer broke and nothing is
    /// installed.
    End,
}

/// Loads snapshot chunks into the store, starting with number `next`.
fn load(
    mut receiver: SnapshotReceiver,
    mut next: u64,
    mut parts: mpsc::Receiver<LoaderInput>,
    loaded: &mpsc::UnboundedSender<LoaderOutput>,
) {
    let result = loop {
        match parts.blocking_recv() {
            Some(LoaderInput::Data(bytes)) => match receiver.chunk(&bytes) {
                Ok(()) => {
                    next += 1;
                    // The receiver is gone if the connection broke. The loaded chunks are kept
                    // anyway.
                    let _ = loaded.send(LoaderOutput::Parts(next));
                }
                Err(error) => break Err(error),
            },
            Some(LoaderInput::End) => break receiver.finish(),
            None => return,
        }
    };
    let _ = loaded.send(LoaderOutput::End(result));
}
