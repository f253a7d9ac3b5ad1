//! Writes Raft messages to the connection to one member.
//!
//! Invariant: the rest of a partly written frame precedes all later bytes.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use bytes::Bytes;
use tokio::io::{AsyncWriteExt, WriteHalf};
use varve_client::tls::Stream;
use varve_protocol::peer::MessagesWriter;
use varve_types::ClusterVersion;

use super::TransportState;
use super::handshake::PeerError;
use crate::telemetry::metrics::{Peer, add};
use crate::tuning::LINK_LONG_FRAME_BYTES;

/// Size in bytes at which a frame takes no further Raft messages, so that the receiver can start on it.
const FRAME_BYTES: usize = 1 << 20;

/// The writing half of a connection for Raft messages.
pub(super) struct FrameWriter {
    shared: Arc<TransportState>,
    to: u64,
    peer: Arc<Peer>,
    /// The newest cluster version that the receiver supports.
    follows: ClusterVersion,
    stream: WriteHalf<Stream>,
    frame: Vec<u8>,
    /// The bytes that [`FrameWriter::try_write`] has left. TLS may hold a rest even if they are empty.
    unsent: Option<Vec<u8>>,
}

impl FrameWriter {
    pub(super) fn new(
        shared: &Arc<TransportState>,
        to: u64,
        follows: ClusterVersion,
        stream: WriteHalf<Stream>,
    ) -> Self {
        Self {
            shared: Arc::clone(shared),
            to,
            peer: shared.metrics.peers.of(to),
            follows,
            stream,
            frame: Vec::new(),
            unsent: None,
        }
    }

    /// Returns the stream, for a frame of another kind. The writer must be flushed.
    pub(super) fn stream(&mut self) -> &mut WriteHalf<Stream> {
        debug_assert!(self.is_flushed());
        &mut self.stream
    }

    pub(super) fn is_flushed(&self) -> bool {
        self.unsent.is_none()
    }

    /// Takes `messages` if they are short, and writes as much of them as is possible without a wait.
    /// Returns whether it took them. After an error, [`FrameWriter::flush`] repeats the write and
    /// fails. Any thread may call this.
    pub(super) fn try_write(&mut self, messages: &[Bytes]) -> bool {
        let bytes: usize = messages.iter().map(Bytes::len).sum();
        if !self.is_flushed()
            || bytes >= LINK_LONG_FRAME_BYTES
            || self.shared.check_follows(self.follows).is_err()
        {
            return false;
        }
        if !fill_frame(&mut messages.iter(), &mut self.frame) {
            return true;
        }
        let started = Instant::now();
        let mut rest = &self.frame[..];
        let length = rest.len();
        let write = async {
            self.stream.write_all_buf(&mut rest).await?;
            self.stream.flush().await
        };
        let written = pin!(write).poll(&mut Context::from_waker(Waker::noop()));
        if !matches!(written, Poll::Ready(Ok(()))) {
            self.unsent = Some(rest.to_vec());
        }
        self.count(length, started);
        true
    }

    /// Writes the rest of a partly written frame.
    pub(super) async fn flush(&mut self) -> Result<(), PeerError> {
        if let Some(rest) = self.unsent.take() {
            self.stream.write_all(&rest).await?;
            self.stream.flush().await?;
        }
        Ok(())
    }

    /// Writes `messages`. Fails if the connection breaks, or if the receiver is too old for the
    /// cluster. The writer must be flushed.
    pub(super) async fn write(&mut self, messages: &[Bytes]) -> Result<(), PeerError> {
        debug_assert!(self.is_flushed());
        self.shared.check_follows(self.follows)?;
        let mut messages = messages.iter();
        while fill_frame(&mut messages, &mut self.frame) {
            let started = Instant::now();
            self.stream.write_all(&self.frame).await?;
            self.stream.flush().await?;
            self.count(self.frame.len(), started);
        }
        self.frame.shrink_to(4 * FRAME_BYTES);
        Ok(())
    }

    fn count(&self, bytes: usize, started: Instant) {
        let metrics = &self.shared.metrics;
        add(&self.peer.sent_bytes, bytes as u64);
        add(&metrics.peer_sent_frames, 1);
        metrics.peer_times.note(self.to, Some(started.elapsed()));
    }
}

/// Replaces the content of `frame` by a frame with the next messages. Returns whether there were any.
fn fill_frame(messages: &mut std::slice::Iter<'_, Bytes>, frame: &mut Vec<u8>) -> bool {
    frame.clear();
    if messages.as_slice().is_empty() {
        return false;
    }
    let mut writer = MessagesWriter::new(frame);
    while writer.len() < FRAME_BYTES
        && let Some(message) = messages.next()
    {
        writer.push(|out| out.extend_from_slice(message));
    }
    writer.finish();
    true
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
        let mut frame = Vec::new();
        while fill_frame(&mut left, &mut frame) {
            bytes.extend_from_slice(&frame);
        }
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
}
