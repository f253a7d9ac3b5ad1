//! The liveness check for connections that carry Raft messages. A connection is alive while the
//! receiver confirms that bytes arrive.
//!
//! A write proves nothing, because the kernel or a proxy takes the bytes. Nor does a slow write
//! prove a fault. So the sender pings, and replaces the connection if the receiver stays silent. A
//! ping can wait behind long messages. The receiver therefore also sends ping replies while those
//! bytes arrive.

use std::io::ErrorKind;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::time::{Interval, MissedTickBehavior, interval};
use varve_protocol::Empty;
use varve_protocol::peer::{self, PeerFrame};

use super::handshake::{FrameReader, PeerError};
use crate::telemetry::metrics::Peer;
use crate::tuning::{
    PEER_ANSWER_ELECTION_TIMEOUTS, PEER_ARRIVAL_INTERVAL, PEER_PING_INTERVAL,
    PEER_RECEIPT_INTERVAL, PEER_TIMEOUT,
};

/// Returns the ping timer. It does not make up for ticks that were missed during a pause of this
/// process.
pub(super) fn ping_ticks() -> Interval {
    let mut ticks = interval(PEER_PING_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// Returns a ping frame. The reply to a ping is the same frame.
pub(super) fn ping() -> Vec<u8> {
    let mut frame = Vec::new();
    peer::encode_ping(&mut frame, &Empty);
    frame
}

/// The sender's side of the liveness check.
#[derive(Default)]
pub(super) struct Pings {
    /// When the outstanding ping was sent, or `None` if no ping awaits a reply.
    asked: Mutex<Option<Instant>>,
}

/// Returns the ping timeout. An operator who has raised the election timeout expects slower answers.
pub(super) fn answer_timeout(election_timeout: Duration) -> Duration {
    PEER_TIMEOUT.max(election_timeout * PEER_ANSWER_ELECTION_TIMEOUTS)
}

impl Pings {
    /// Sends a ping, unless one is unanswered.
    pub(super) async fn ask(
        &self,
        output: &mut (impl AsyncWrite + Unpin),
    ) -> Result<(), PeerError> {
        if self.asked.lock().is_none() {
            *self.asked.lock() = Some(Instant::now());
            output.write_all(&ping()).await?;
            output.flush().await?;
        }
        Ok(())
    }

    /// Reads ping replies until the connection is closed, the receiver refuses it, or a reply is
    /// overdue.
    pub(super) async fn await_answers(
        &self,
        input: impl AsyncRead + Unpin,
        peer: &Peer,
        timeout: Duration,
    ) -> Result<!, PeerError> {
        let mut reader = FrameReader::new(input);
        let mut ticks = ping_ticks();
        let mut silent_ticks = 0;
        // The comparison is `<=`, because `silent_ticks` includes the tick at which the ping was
        // sent.
        while silent_ticks * PEER_PING_INTERVAL <= timeout {
            let frame = tokio::select! {
                biased;
                frame = reader.next() => frame?,
                _ = ticks.tick() => {
                    silent_ticks += 1;
                    continue;
                }
            };
            let frame = frame.ok_or_else(|| std::io::Error::from(ErrorKind::ConnectionReset))?;
            match PeerFrame::decode(frame.header.opcode, &frame.body)? {
                PeerFrame::Ping(_) => silent_ticks = 0,
                PeerFrame::Refused(refusal) => return Err(PeerError::RefusedByPeer(refusal)),
                _ => return Err(PeerError::Unexpected(frame.header.opcode)),
            }
            if let Some(asked) = self.asked.lock().take() {
                peer.round_trips.observe(asked.elapsed(), 1);
            }
        }
        Err(PeerError::Unanswered(timeout))
    }
}

/// The receiver's side of the liveness check.
pub(super) struct Receipts {
    /// When this member last sent a ping reply on this incoming peer connection. It also sends them unasked
    /// while data arrives, to show that the connection is alive.
    answered: Instant,
    /// When the local Raft replica was last told that a long frame is arriving, and so that the peer is
    /// alive.
    reported: Instant,
    /// The arrival time and the length in bytes of the first part of the frame that is being
    /// received.
    first_part: Option<(Instant, usize)>,
}

impl Receipts {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            answered: now,
            reported: now,
            first_part: None,
        }
    }

    /// Records that bytes have arrived. Returns whether a reply is due.
    pub(super) fn must_answer(&mut self, now: Instant, is_ping: bool) -> bool {
        let is_due = is_ping || now - self.answered >= PEER_RECEIPT_INTERVAL;
        if is_due {
            self.answered = now;
        }
        is_due
    }

    /// Notes that a frame is complete.
    pub(super) fn end_frame(&mut self) {
        self.first_part = None;
    }

    /// Records that `received` of a frame's `length` bytes have arrived. If a report to the replica
    /// is due, returns how long the whole frame takes at that rate.
    pub(super) fn report(
        &mut self,
        now: Instant,
        received: usize,
        length: usize,
    ) -> Option<Duration> {
        let (began, first) = *self.first_part.get_or_insert((now, received));
        if now - self.reported < PEER_ARRIVAL_INTERVAL {
            return None;
        }
        self.reported = now;
        // The rate excludes the first part of the frame, whose transfer time is unknown.
        let ratio =
            length.saturating_sub(first) as f64 / received.saturating_sub(first).max(1) as f64;
        Some((now - began).mul_f64(ratio))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frames_transfer_time_is_extrapolated_from_its_bytes_received_so_far() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let mut receipts = Receipts::new(start);
        assert_eq!(receipts.report(at(100), 500, 4500), Some(Duration::ZERO));
        assert_eq!(receipts.report(at(101), 600, 4500), None);
        let expected = receipts.report(at(1100), 1000, 4500);
        assert_eq!(expected, Some(Duration::from_secs(8)));
        receipts.end_frame();
        assert_eq!(receipts.report(at(9000), 1, 4500), Some(Duration::ZERO));
    }
}
