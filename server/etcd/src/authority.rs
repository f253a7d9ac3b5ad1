//! Makes every `:authority` acceptable to `h2`.
//!
//! etcd ignores this header, and its clients send values that are not valid hosts:
//! `http://host:2379` (3.4), `#initially=[host:2379]` (3.5.0), or the path of a socket. `h2`
//! refuses such calls. So each byte of an invalid value is replaced by `x` before `h2` reads it.
//! The length stays the same, which keeps the HPACK tables (RFC 7541) of both sides the same size.
//! All other bytes pass unchanged, even invalid ones, because `h2` validates them.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use httlib_huffman::DecoderSpeed;
use tokio::io::{AsyncRead, ReadBuf};

/// Size in bytes of the HTTP/2 connection preface, which a client sends before its first frame.
const PREFACE_BYTES: usize = 24;
/// Size of an HTTP/2 frame header: the length in three bytes, the type, the flags and the stream id.
const HEAD_BYTES: usize = 9;
const MAX_FRAME_BYTES: usize = 16 << 10;
const HEADERS: u8 = 1;
/// The `PADDED` flag of an HTTP/2 `HEADERS` frame.
const PADDED: u8 = 0x08;
/// Size in bytes of the pad length field in an HTTP/2 `HEADERS` frame with the `PADDED` flag.
const PADDED_BYTES: usize = 1;
/// The `PRIORITY` flag of an HTTP/2 `HEADERS` frame.
const PRIORITY: u8 = 0x20;
/// Size in bytes of the priority fields in an HTTP/2 `HEADERS` frame with the `PRIORITY` flag.
const PRIORITY_BYTES: usize = 5;
/// The index of `:authority` in HPACK's static table.
const AUTHORITY: usize = 1;

/// The reading half of a socket. It rewrites requests so that their `:authority` is valid.
pub(crate) struct AnyAuthority<S> {
    stream: S,
    /// Bytes read from the socket and not yet passed to the HTTP/2 server.
    input: BytesMut,
    /// Number of upcoming input bytes that go straight to the HTTP/2 server, because they need no further
    /// check for an `:authority` header to rewrite.
    passing: usize,
}

impl<S> AnyAuthority<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self {
            stream,
            input: BytesMut::new(),
            passing: PREFACE_BYTES,
        }
    }

    /// Releases the buffered frames to the HTTP/2 server, up to the first incomplete `HEADERS`
    /// frame.
    fn inspect(&mut self) {
        while let Some(rest @ &[high, middle, low, kind, ..]) = self.input.get(self.passing..) {
            let mut length = HEAD_BYTES + u32::from_be_bytes([0, high, middle, low]) as usize;
            if kind == HEADERS && length <= HEAD_BYTES + MAX_FRAME_BYTES {
                let Some(frame) = rest.get(..length) else {
                    return;
                };
                if let Some(frame) = replaced(frame) {
                    let rest = self.input.split_off(self.passing);
                    self.input.extend_from_slice(&frame);
                    self.input.extend_from_slice(&rest[length..]);
                    length = frame.len();
                }
            }
            self.passing += length;
        }
    }
}

/// Returns a copy of a `HEADERS` frame in which the invalid `:authority` is replaced. Returns
/// `None` if the frame has no invalid literal `:authority`.
fn replaced(frame: &[u8]) -> Option<Vec<u8>> {
    let flags = frame[4];
    let mut start = HEAD_BYTES;
    if flags & PADDED != 0 {
        start += PADDED_BYTES;
    }
    if flags & PRIORITY != 0 {
        start += PRIORITY_BYTES;
    }
    let mut rest = frame.get(start..)?;
    skip_to_authority(&mut rest)?;
    let before = &frame[..frame.len() - rest.len()];
    let value = decoded(string(&mut rest)?)?;
    if http::uri::Authority::try_from(&value[..]).is_ok() {
        return None;
    }
    let mut out = before.to_vec();
    out.push(value.len().min(0x7f) as u8);
    if let Some(more) = value.len().checked_sub(0x7f) {
        prost::encoding::encode_varint(more as u64, &mut out);
    }
    out.resize(out.len() + value.len(), b'x');
    out.extend_from_slice(rest);
    let length = (out.len() - HEAD_BYTES) as u32;
    out[..3].copy_from_slice(&length.to_be_bytes()[1..]);
    Some(out)
}

/// Skips fields up to the value of `:authority`.
fn skip_to_authority(rest: &mut &[u8]) -> Option<()> {
    loop {
        // HPACK: an indexed field, a literal with indexing, a table size update, or a literal
        // without indexing.
        let (mask, has_value) = match rest.first()? {
            0x80.. => (0x7f, false),
            0x40.. => (0x3f, true),
            0x20.. => (0x1f, false),
            _ => (0x0f, true),
        };
        let is_authority = match integer(rest, mask)? {
            _ if !has_value => continue,
            0 => decoded(string(rest)?)? == b":authority",
            name => name == AUTHORITY,
        };
        if is_authority {
            return Some(());
        }
        string(rest)?;
    }
}

/// Reads an HPACK integer whose prefix is in the bits of `mask`.
fn integer(rest: &mut &[u8], mask: u8) -> Option<usize> {
    let first = rest.split_off_first()? & mask;
    let more = if first == mask {
        prost::encoding::decode_varint(rest).ok()?
    } else {
        0
    };
    usize::try_from(more).ok()?.checked_add(first.into())
}

/// Reads an HPACK string. Returns whether it is Huffman-coded, and its bytes.
fn string<'f>(rest: &mut &'f [u8]) -> Option<(bool, &'f [u8])> {
    let is_coded = rest.first()? & 0x80 != 0;
    let length = integer(rest, 0x7f)?;
    Some((is_coded, rest.split_off(..length)?))
}

fn decoded((is_coded, bytes): (bool, &[u8])) -> Option<Vec<u8>> {
    let mut text = Vec::new();
    if is_coded {
        httlib_huffman::decode(bytes, &mut text, DecoderSpeed::FourBits).ok()?;
    } else {
        text.extend_from_slice(bytes);
    }
    Some(text)
}

impl<S: AsyncRead + Unpin> AsyncRead for AnyAuthority<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let filled = out.filled().len();
        while self.passing == 0 || self.input.is_empty() {
            ready!(Pin::new(&mut self.stream).poll_read(context, out))?;
            if out.filled().len() == filled {
                return Poll::Ready(Ok(()));
            }
            self.input.extend_from_slice(&out.filled()[filled..]);
            out.set_filled(filled);
            self.inspect();
        }
        let count = self.passing.min(self.input.len()).min(out.remaining());
        out.put_slice(&self.input[..count]);
        self.input.advance(count);
        self.passing -= count;
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tokio::io::AsyncReadExt;

    use super::*;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = (payload.len() as u32).to_be_bytes();
        [&length[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
    }

    /// Returns the bytes that `h2` gets for these frames, if it reads `step` bytes at a time.
    fn passed(frames: &[u8], step: usize) -> Vec<u8> {
        let input = [&[0; PREFACE_BYTES], frames].concat();
        let mut reader = AnyAuthority::new(&input[..]);
        let mut all = Vec::new();
        let mut part = vec![0; step];
        loop {
            match futures_util::FutureExt::now_or_never(reader.read(&mut part)) {
                Some(Ok(0)) => return all.split_off(PREFACE_BYTES),
                count => all.extend_from_slice(&part[..count.unwrap().unwrap()]),
            }
        }
    }

    #[test]
    fn an_http2_authority_header_is_replaced_only_if_it_is_invalid() {
        let long = |byte| [&b"\x41\x7f\x01"[..], &[byte; 128]].concat();
        let cases: [(u8, &[u8], &[u8]); 6] = [
            (0, b"\x83\x41\x03a:1\x86", b"\x83\x41\x03a:1\x86"),
            (
                0,
                b"\x3f\x01\x44\x01/\x01\x02#a\x86",
                b"\x3f\x01\x44\x01/\x01\x02xx\x86",
            ),
            (0, b"\x40\x0a:authority\x02/a", b"\x40\x0a:authority\x02xx"),
            // Four Huffman-coded slashes.
            (0, b"\x41\x83\x61\x86\x18\x86", b"\x41\x04xxxx\x86"),
            (0x28, b"\x01AAAAA\x41\x01/\0", b"\x01AAAAA\x41\x01x\0"),
            (0, &long(b'/'), &long(b'x')),
        ];
        for (flags, sent, expected) in cases {
            let around = |fields| [frame(0, flags, sent), frame(HEADERS, flags, fields)].concat();
            for step in [1, 7, 1000] {
                assert_eq!(
                    passed(&around(sent).repeat(2), step),
                    around(expected).repeat(2)
                );
            }
        }
    }

    proptest! {
        #[test]
        fn rewriting_any_headers_frame_yields_one_well_formed_frame(
            flags: u8,
            fields in prop::collection::vec(prop_oneof![any::<u8>(), 0..4_u8, Just(0x41)], 0..40),
            step in 1..50_usize,
        ) {
            let out = passed(&frame(HEADERS, flags, &fields), step);
            prop_assert_eq!(&out, &frame(HEADERS, flags, &out[HEAD_BYTES..]));
            prop_assert_eq!(&out, &passed(&out, 1000));
        }
    }
}
