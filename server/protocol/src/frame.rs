//! Frames: a header of fixed size and a body. The [`Decoder`] splits a byte stream into
//! frames.
//!
//! Invariants: the decoder checks the length against the limit before it buffers any of
//! the body, and it uses nothing else of a frame before the checksum is verified. It
//! copies nothing.

use bytes::{Buf, Bytes, BytesMut};

use crate::FrameError;

/// First two bytes of every frame. The first one can start neither HTTP (an ASCII letter)
/// nor TLS (0x16).
pub const MAGIC: [u8; 2] = [0xd6, b'V'];
/// The wire protocol's version, which covers both framing and message bodies.
pub const VERSION: u8 = 1;
/// Size of a frame header in bytes.
pub const HEADER_SIZE: usize = 24;
/// Bytes by which the body of a request frame may exceed `--max-request-bytes`, as in etcd.
pub(crate) const REQUEST_OVERHEAD: usize = 512 * 1024;
/// Target size in bytes of the body of a reply frame. A server splits a longer reply into several frames.
pub const REPLY_CHUNK: usize = 1024 * 1024;
/// Default maximum size in bytes of a reply frame that a client accepts. It is far above the server's target
/// frame size ([`REPLY_CHUNK`]), which a frame may exceed by one key-value pair or event.
pub const DEFAULT_REPLY_LIMIT: usize = 256 * 1024 * 1024;
/// Default size limit in bytes for frames between members.
pub const DEFAULT_PEER_LIMIT: usize = 64 * 1024 * 1024;

const LENGTH_AT: usize = 16;
const CRC_AT: usize = 20;

/// The flags of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Hash)]
pub struct Flags(u16);

impl Flags {
    /// No flag.
    pub const NONE: Self = Self(0);
    /// The frame answers a request.
    pub const REPLY: Self = Self(1);
    /// The frame is the last of a stream.
    pub const END: Self = Self(2);
    /// The body is an error.
    pub const ERROR: Self = Self(4);
    /// The reply continues in the next frame with this request id.
    pub const MORE: Self = Self(8);
    const ALL: u16 = 15;

    /// Returns the bits.
    pub fn bits(self) -> u16 {
        self.0
    }

    /// Returns the flags for these bits, or `None` if an undefined bit is set.
    pub(crate) fn from_bits(bits: u16) -> Option<Self> {
        (bits & !Self::ALL == 0).then_some(Self(bits))
    }

    /// Returns whether every flag of `other` is set.
    pub fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns the union of both sets of flags.
    #[must_use]
    pub const fn with(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

/// The header of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct FrameHeader {
    /// The frame's message type, see [`crate::opcode`].
    pub opcode: u8,
    /// The flag bits, which mark replies, errors, continued replies and the end of a stream.
    pub flags: Flags,
    /// The id that matches replies to their request. The client chooses it.
    pub request_id: u64,
    /// Size of the frame's body in bytes.
    pub body_length: u32,
}

/// A frame that borrows the input buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Frame<'a> {
    /// The decoded frame header.
    pub header: FrameHeader,
    /// The frame's payload, still encoded.
    pub body: &'a [u8],
}

/// A frame that shares ownership of the input buffer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnedFrame {
    /// The decoded frame header.
    pub header: FrameHeader,
    /// The frame's payload, still encoded.
    pub body: Bytes,
}

/// Starts a frame at the end of `out`. Append the body, then call [`finish_frame`].
#[inline]
pub fn begin_frame(out: &mut Vec<u8>, opcode: u8, flags: Flags, request_id: u64) -> usize {
    let start = out.len();
    let mut header = [0; HEADER_SIZE];
    header[..2].copy_from_slice(&MAGIC);
    header[2] = VERSION;
    header[3] = opcode;
    header[4..6].copy_from_slice(&flags.0.to_le_bytes());
    header[8..LENGTH_AT].copy_from_slice(&request_id.to_le_bytes());
    out.extend_from_slice(&header);
    start
}

/// Sets the length and checksum of the frame that starts at `start`.
#[inline]
pub fn finish_frame(out: &mut [u8], start: usize) {
    let frame = &mut out[start..];
    // Senders keep bodies far below 4 GiB; see the limits above.
    let length = (frame.len() - HEADER_SIZE) as u32;
    frame[LENGTH_AT..CRC_AT].copy_from_slice(&length.to_le_bytes());
    let crc = checksum(frame);
    frame[CRC_AT..HEADER_SIZE].copy_from_slice(&crc.to_le_bytes());
}

/// Appends a frame. `body` writes its body.
#[inline]
pub fn encode_frame(
    out: &mut Vec<u8>,
    opcode: u8,
    flags: Flags,
    request_id: u64,
    body: impl FnOnce(&mut Vec<u8>),
) {
    let start = begin_frame(out, opcode, flags, request_id);
    body(out);
    finish_frame(out, start);
}

#[inline]
fn checksum(frame: &[u8]) -> u32 {
    let crc = crc32c::crc32c(&frame[..CRC_AT]);
    crc32c::crc32c_append(crc, &frame[HEADER_SIZE..])
}

/// Reads the fields of a header without checking them.
#[inline]
fn parse_header(bytes: &[u8; HEADER_SIZE]) -> FrameHeader {
    FrameHeader {
        opcode: bytes[3],
        flags: Flags(u16::from_le_bytes(field_at(bytes, 4))),
        request_id: u64::from_le_bytes(field_at(bytes, 8)),
        body_length: u32::from_le_bytes(field_at(bytes, LENGTH_AT)),
    }
}

#[inline]
fn field_at<const N: usize>(header: &[u8; HEADER_SIZE], at: usize) -> [u8; N] {
    let mut field = [0; N];
    field.copy_from_slice(&header[at..at + N]);
    field
}

/// Returns the first frame of `output` and its length. This side has encoded the frame itself, so
/// the checksum is not verified.
#[inline]
pub fn first_encoded(output: &[u8]) -> Option<(Frame<'_>, usize)> {
    let (start, rest) = output.split_first_chunk::<HEADER_SIZE>()?;
    let header = parse_header(start);
    let body = rest.get(..header.body_length as usize)?;
    Some((Frame { header, body }, HEADER_SIZE + body.len()))
}

/// The result of one decoding step at the start of the input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step<'a> {
    /// A complete frame in the first `usize` bytes.
    Frame(Frame<'a>, usize),
    /// A frame whose body exceeds the limit. Drop the first `usize` bytes and answer the
    /// request with an error. The decoder skips the rest of the frame as it arrives.
    TooLarge(FrameHeader, usize),
    /// The first `usize` bytes belong to a skipped frame.
    Skipped(usize),
    /// No complete frame. Holds the minimum number of bytes needed, counted from the start of the input.
    NeedMore(usize),
}

/// Splits a byte stream into frames.
///
/// Call [`Decoder::step`] with the unread bytes, drop as many as [`Step`] says, and
/// repeat until [`Step::NeedMore`]. After an error the position of the next frame is
/// unknown, so close the connection.
#[derive(Debug, Clone)]
pub struct Decoder {
    limit: usize,
    skip: usize,
}

impl Decoder {
    /// Creates a decoder for bodies of up to `limit` bytes.
    pub fn new(limit: usize) -> Self {
        Self { limit, skip: 0 }
    }

    /// Creates a decoder for the client port of a node with this `--max-request-bytes`.
    pub fn for_requests(max_request_bytes: usize) -> Self {
        Self::new(max_request_bytes.saturating_add(REQUEST_OVERHEAD))
    }

    /// Returns the longest accepted body in bytes.
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// Decodes the start of `input`.
    #[inline]
    pub fn step<'a>(&mut self, input: &'a [u8]) -> Result<Step<'a>, FrameError> {
        if self.skip > 0 {
            let skipped = self.skip.min(input.len());
            self.skip -= skipped;
            return Ok(match skipped {
                0 => Step::NeedMore(1),
                _ => Step::Skipped(skipped),
            });
        }
        let Some(header_bytes) = input.first_chunk::<HEADER_SIZE>() else {
            check_start(input)?;
            return Ok(Step::NeedMore(HEADER_SIZE));
        };
        check_start(header_bytes)?;
        let header = parse_header(header_bytes);
        let flags = header.flags.bits();
        if Flags::from_bits(flags).is_none() || header_bytes[6..8] != [0, 0] {
            return Err(FrameError::ReservedBits { flags });
        }
        let length = header.body_length as usize;
        if length > self.limit {
            self.skip = length;
            return Ok(Step::TooLarge(header, HEADER_SIZE));
        }
        let total = HEADER_SIZE + length;
        let Some(frame) = input.get(..total) else {
            return Ok(Step::NeedMore(total));
        };
        let expected = u32::from_le_bytes(field_at(header_bytes, CRC_AT));
        let actual = checksum(frame);
        if expected != actual {
            return Err(FrameError::BadChecksum { expected, actual });
        }
        let body = &frame[HEADER_SIZE..];
        Ok(Step::Frame(Frame { header, body }, total))
    }

    /// Skips the partly received frame in `input`, and the rest of that frame as it arrives.
    /// Returns the frame's header, or `None` if the header is incomplete too. The caller must then
    /// discard `input`.
    pub fn skip_unfinished(&mut self, input: &[u8]) -> Option<FrameHeader> {
        let Ok(Step::TooLarge(header, start)) = Self::new(0).step(input) else {
            return None;
        };
        self.skip = (start + header.body_length as usize).saturating_sub(input.len());
        Some(header)
    }

    /// Removes the next frame from `buffer`, if it is complete. Fails if a frame exceeds
    /// the limit.
    pub fn next_owned(&mut self, buffer: &mut BytesMut) -> Result<Option<OwnedFrame>, FrameError> {
        let (header, total) = match self.step(buffer)? {
            Step::Frame(frame, total) => (frame.header, total),
            Step::NeedMore(_) => return Ok(None),
            Step::TooLarge(header, _) => {
                return Err(FrameError::TooLarge {
                    length: header.body_length,
                    limit: self.limit,
                });
            }
            // This does not occur in practice: the decoder skips bytes only after `TooLarge`, and
            // that error closes the stream.
            Step::Skipped(_) => return Ok(None),
        };
        let mut frame = buffer.split_to(total);
        frame.advance(HEADER_SIZE);
        Ok(Some(OwnedFrame {
            header,
            body: frame.freeze(),
        }))
    }

    /// Call this at the end of the stream, with the unread bytes in `rest`. Fails if the stream
    /// ended inside a frame.
    pub fn finish(&self, rest: &[u8]) -> Result<(), FrameError> {
        match rest.len() + self.skip {
            0 => Ok(()),
            buffered => Err(FrameError::Truncated { buffered }),
        }
    }
}

/// Rejects input that cannot be the start of a frame, even if only its first byte has arrived.
fn check_start(input: &[u8]) -> Result<(), FrameError> {
    let magic = &input[..input.len().min(MAGIC.len())];
    if !MAGIC.starts_with(magic) {
        let mut found = [0; 2];
        found[..magic.len()].copy_from_slice(magic);
        return Err(FrameError::BadMagic { found });
    }
    match input.get(2) {
        Some(&version) if version != VERSION => Err(FrameError::UnsupportedVersion { version }),
        _ => Ok(()),
    }
}
