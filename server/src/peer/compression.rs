//! Compresses the frames of a snapshot transfer, each of which can refer to earlier ones.
//!
//! Raft messages are never sent this way, because their sizes would tell an observer how much one
//! key's value resembles another's. Members of release 0.5.0 do send them so, and any connection can
//! therefore read compressed frames.

use bytes::Bytes;
use varve_engine::compression::{Packer, Unpacker};
use varve_protocol::{Flags, HEADER_SIZE, OwnedFrame, begin_frame, finish_frame, opcode};

use super::handshake::PeerError;

/// Minimum length in bytes of a frame body that is compressed.
const MIN_BODY_BYTES: usize = 256;
/// The byte offset of the opcode in a frame header.
const OPCODE_AT: usize = 3;

/// Compresses the frames that a connection sends.
#[derive(Default)]
pub(super) struct FramePacker {
    packer: Packer,
    out: Vec<u8>,
}

impl FramePacker {
    /// Returns the bytes to send for `frame`: a compressed frame, or `frame` itself.
    pub(super) fn pack<'f>(&'f mut self, frame: &'f [u8]) -> &'f [u8] {
        let body = &frame[HEADER_SIZE..];
        if body.len() < MIN_BODY_BYTES {
            return frame;
        }
        self.out.clear();
        let start = begin_frame(&mut self.out, opcode::PEER_COMPRESSED, Flags::NONE, 0);
        self.out.push(frame[OPCODE_AT]);
        if !self.packer.pack(body, &mut self.out) {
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
