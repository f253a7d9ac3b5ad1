//! Compresses the frames of one connection between members.
//!
//! Each frame can refer to earlier ones. So an update of an object compresses to about the size of
//! its change, although it is sent in a separate frame.

use std::time::Instant;

use bytes::Bytes;
use varve_engine::compression::{Packer, Unpacker};
use varve_protocol::{Flags, HEADER_SIZE, OwnedFrame, begin_frame, finish_frame, opcode};

use super::handshake::PeerError;
use crate::tuning::{
    LINK_LONG_FRAME_BYTES, LINK_LONG_PACKING_DIVISOR, LINK_PACKING_BURST, LINK_PACKING_DIVISOR,
    LINK_PACKING_PAUSE,
};

/// Minimum length in bytes of a frame body that is compressed. Heartbeats and acknowledgements are
/// shorter.
const MIN_BODY_BYTES: usize = 256;
/// The byte offset of the opcode in a frame header.
const OPCODE_AT: usize = 3;

/// Compresses the frames that a connection sends.
#[derive(Default)]
pub(super) struct FramePacker {
    packer: Packer,
    out: Vec<u8>,
    /// The state of the CPU time limit: compression has spent its allowance up to this instant.
    /// `None` if there is no limit.
    spent_until: Option<Instant>,
}

impl FramePacker {
    /// Returns a packer for the replica's thread. Under high load, that thread has no time to
    /// spare, so the packer sends frames uncompressed.
    pub(super) fn paced() -> Self {
        Self {
            spent_until: Some(Instant::now()),
            ..Self::default()
        }
    }

    /// Returns the bytes to send for `frame`: a compressed frame, or `frame` itself.
    pub(super) fn pack<'f>(&'f mut self, frame: &'f [u8]) -> &'f [u8] {
        let body = &frame[HEADER_SIZE..];
        if body.len() < MIN_BODY_BYTES {
            return frame;
        }
        let started = Instant::now();
        if self.spent_until > Some(started + LINK_PACKING_BURST) {
            return frame;
        }
        self.out.clear();
        let start = begin_frame(&mut self.out, opcode::PEER_COMPRESSED, Flags::NONE, 0);
        self.out.push(frame[OPCODE_AT]);
        let is_packed = self.packer.pack(body, &mut self.out);
        if let Some(until) = &mut self.spent_until {
            let divisor = match body.len() {
                LINK_LONG_FRAME_BYTES.. => LINK_LONG_PACKING_DIVISOR,
                _ => LINK_PACKING_DIVISOR,
            };
            // Cap the time that one frame is charged, so that a pause of the whole process does not
            // disable compression for minutes.
            let spent = (started.elapsed() * divisor).min(LINK_PACKING_BURST);
            *until = started.max(*until) + spent;
            if *until > started + LINK_PACKING_BURST {
                *until += LINK_PACKING_PAUSE;
            }
        }
        if !is_packed {
            return frame;
        }
        finish_frame(&mut self.out, start);
        &self.out
    }
}

/// Returns the frame inside a compressed one.
pub(super) fn unpack(
    unpacker: &mut Unpacker,
    mut frame: OwnedFrame,
) -> Result<OwnedFrame, PeerError> {
    let invalid = || PeerError::Other("a compressed frame is invalid".to_owned());
    let (inner, packed) = frame.body.split_first().ok_or_else(invalid)?;
    frame.header.opcode = *inner;
    frame.body = Bytes::from(unpacker.unpack(packed).ok_or_else(invalid)?);
    Ok(frame)
}

#[cfg(test)]
mod tests {
    use varve_protocol::encode_frame;

    use super::*;
    use crate::peer::handshake::FrameReader;

    #[test]
    fn compression_pauses_when_its_cpu_time_budget_is_spent_and_then_resumes() {
        let mut frame = Vec::new();
        let write = |out: &mut Vec<u8>| out.extend_from_slice(&[1; 100_000]);
        encode_frame(&mut frame, opcode::SNAPSHOT_CHUNK, Flags::NONE, 0, write);
        let mut packer = FramePacker::paced();
        assert!(packer.pack(&frame).len() < frame.len());
        assert!((0..1_000_000).any(|_| packer.pack(&frame) == frame));
        packer.spent_until = Some(Instant::now());
        assert!(packer.pack(&frame).len() < frame.len());
    }

    #[tokio::test]
    async fn compressed_and_uncompressed_peer_frames_arrive_intact_and_in_order() {
        let bodies = [
            vec![1; 5000],
            vec![2; 10],
            vec![1; 3 << 20],
            vec![3; 5 << 20],
            vec![4; 300],
        ];
        let mut packer = FramePacker::default();
        let mut wire = Vec::new();
        let mut opcodes = Vec::new();
        for body in &bodies {
            let mut frame = Vec::new();
            let write = |out: &mut Vec<u8>| out.extend_from_slice(body);
            encode_frame(&mut frame, opcode::SNAPSHOT_CHUNK, Flags::NONE, 0, write);
            let sent = packer.pack(&frame);
            opcodes.push(sent[OPCODE_AT]);
            wire.extend_from_slice(sent);
        }
        assert_eq!(opcodes, [137, 131, 137, 131, 137]);
        let mut reader = FrameReader::new(&wire[..]);
        for body in bodies {
            let frame = reader.next().await.unwrap().unwrap();
            assert_eq!(frame.header.opcode, opcode::SNAPSHOT_CHUNK);
            assert!(frame.body == body);
        }
        assert_eq!(
            reader.take_received_bytes(),
            (wire.len() - 5 * HEADER_SIZE) as u64
        );
    }
}
