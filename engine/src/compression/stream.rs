//! Stream compression: compresses a sequence of messages (pieces), so that each can refer to the
//! data of earlier ones.
//!
//! A compressed piece is `plain length u32 | zstd blocks`. All compressed pieces together form one
//! zstd frame that is never closed. Uncompressed pieces may be sent between them. The transport
//! must have a checksum, and must not lose a compressed piece.

use zstd::zstd_safe::zstd_sys::ZSTD_EndDirective::ZSTD_e_flush;
use zstd::zstd_safe::{CCtx, CParameter, DCtx, DParameter, InBuffer, OutBuffer, compress_bound};

use super::Backoff;
use crate::tuning::ZSTD_LEVEL;

/// Log2 of the compression window: a message may refer to the last MiB before it. The window is
/// part of the format, because it bounds the reader's memory.
const WINDOW_LOG: u32 = 20;
/// Maximum length of a message that is compressed. The limit bounds the reader's memory, and the
/// time of one call.
const MAX_PIECE_BYTES: usize = 4 << 20;

/// The compressing end of a stream. It takes about 2 MiB of memory after its first compressed
/// message.
#[derive(Default)]
pub struct Packer {
    context: Option<CCtx<'static>>,
    backoff: Backoff,
    /// Whether zstd has returned an error. The reader could not decode later messages after that,
    /// so they are left uncompressed.
    has_failed: bool,
}

debug!(Packer);

impl Packer {
    /// Appends the compressed form of `piece` to `out`. The caller must then deliver it to the
    /// reader. Returns false, and appends nothing, if the piece should be sent uncompressed.
    pub fn pack(&mut self, piece: &[u8], out: &mut Vec<u8>) -> bool {
        if self.has_failed || piece.len() > MAX_PIECE_BYTES || !self.backoff.admits(piece) {
            return false;
        }
        let start = out.len();
        self.has_failed = self.compress(piece, out).is_none();
        if self.has_failed {
            out.truncate(start);
            return false;
        }
        self.backoff.judge(piece.len(), out.len() - start);
        true
    }

    fn compress(&mut self, piece: &[u8], out: &mut Vec<u8>) -> Option<()> {
        if self.context.is_none() {
            let mut context = CCtx::try_create()?;
            (context.set_parameter(CParameter::CompressionLevel(ZSTD_LEVEL))).ok()?;
            (context.set_parameter(CParameter::WindowLog(WINDOW_LOG))).ok()?;
            self.context = Some(context);
        }
        let context = self.context.as_mut()?;
        out.extend_from_slice(&(piece.len() as u32).to_le_bytes());
        let mut input = InBuffer::around(piece);
        loop {
            out.reserve(compress_bound(piece.len() - input.pos()));
            let end = out.len();
            let mut output = OutBuffer::around_pos(out, end);
            let unflushed = context.compress_stream2(&mut output, &mut input, ZSTD_e_flush);
            if unflushed.ok()? == 0 && input.pos() == piece.len() {
                return Some(());
            }
        }
    }
}

/// The decompressing end of a stream. It takes about 1.5 MiB of memory after its first compressed
/// message.
#[derive(Default)]
pub struct Unpacker(Option<DCtx<'static>>);

debug!(Unpacker);

impl Unpacker {
    /// Decompresses the next message of the stream. Returns `None` if `packed` is invalid, after
    /// which no later message can be decompressed.
    pub fn unpack(&mut self, packed: &[u8]) -> Option<Vec<u8>> {
        let (length, blocks) = packed.split_first_chunk()?;
        let length = u32::from_le_bytes(*length) as usize;
        if length > MAX_PIECE_BYTES {
            return None;
        }
        if self.0.is_none() {
            let mut context = DCtx::try_create()?;
            (context.set_parameter(DParameter::WindowLogMax(WINDOW_LOG))).ok()?;
            self.0 = Some(context);
        }
        let context = self.0.as_mut()?;
        // The extra byte detects a piece that is longer than its declared length.
        let mut piece = Vec::with_capacity(length + 1);
        let mut input = InBuffer::around(blocks);
        let mut output = OutBuffer::around(&mut piece);
        while input.pos() < blocks.len() && output.pos() <= length {
            context.decompress_stream(&mut output, &mut input).ok()?;
        }
        (piece.len() == length).then_some(piece)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random;

    fn letters(length: usize, mut state: u64) -> Vec<u8> {
        Vec::from_iter((0..length).map(|_| b'a' + (random::next(&mut state) % 16) as u8))
    }

    #[test]
    fn data_repeated_from_earlier_in_the_stream_compresses_to_a_few_bytes() {
        let mut packer = Packer::default();
        let mut unpacker = Unpacker::default();
        let mut sizes = Vec::new();
        for (length, seed) in [(5000, 1), (0, 0), (5000, 1), (MAX_PIECE_BYTES, 2), (9, 3)] {
            let piece = letters(length, seed);
            let mut packed = b"head".to_vec();
            assert!(packer.pack(&piece, &mut packed));
            assert_eq!(unpacker.unpack(&packed[4..]), Some(piece));
            sizes.push(packed.len());
        }
        assert!(sizes[0] > 2500 && sizes[2] < 50, "{sizes:?}");
    }

    #[test]
    fn random_and_very_long_inputs_are_left_uncompressed() {
        let mut state = 5;
        let noise = Vec::from_iter((0..5000).map(|_| random::next(&mut state) as u8));
        for piece in [noise, vec![0; MAX_PIECE_BYTES + 1]] {
            let mut out = Vec::new();
            assert!(!Packer::default().pack(&piece, &mut out) && out.is_empty());
        }
    }

    #[test]
    fn compressed_data_with_a_wrong_declared_length_is_rejected() {
        let mut packed = Vec::new();
        assert!(Packer::default().pack(&[7; 300_000], &mut packed));
        for claim in [0, 299_999, 300_001, u32::MAX] {
            packed[..4].copy_from_slice(&claim.to_le_bytes());
            assert_eq!(Unpacker::default().unpack(&packed), None, "{claim}");
        }
    }

    #[test]
    fn a_zstd_frame_that_needs_a_window_above_1_mib_is_refused() {
        // A zstd frame: the magic number, no flags, the exponent of the window, and a block that
        // repeats one byte 5 times.
        let frame = |window_log: u8| {
            [
                5,
                0,
                0,
                0,
                0x28,
                0xb5,
                0x2f,
                0xfd,
                0,
                (window_log - 10) << 3,
                42,
                0,
                0,
                7,
            ]
        };
        assert_eq!(Unpacker::default().unpack(&frame(20)), Some(vec![7; 5]));
        assert_eq!(Unpacker::default().unpack(&frame(21)), None);
    }
}
