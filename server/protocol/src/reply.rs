//! Encodes replies directly into the output buffer of a connection.

use varve_types::{EventRef, KeyValueRef, ResponseHeader};

use crate::message::Reply;
use crate::{
    Flags, HEADER_SIZE, REPLY_CHUNK, WatchResponse, WireError, begin_frame, encode_frame,
    finish_frame, opcode,
};

/// Appends a reply. A reply longer than [`REPLY_CHUNK`] is split into several frames with
/// [`Flags::MORE`], and the receiver joins their bodies.
pub fn encode_reply<R: Reply>(
    out: &mut Vec<u8>,
    opcode: u8,
    request_id: u64,
    header: &ResponseHeader,
    reply: &R,
) {
    let start = begin_frame(out, opcode, Flags::REPLY, request_id);
    header.encode(out);
    reply.encode_reply(out);
    if out.len() - start - HEADER_SIZE <= REPLY_CHUNK {
        finish_frame(out, start);
    } else {
        split_frame(out, start);
    }
}

/// Splits the frame at the end of `out` into several. The body moves within `out`, because a
/// second copy of a large reply would take as much memory again.
fn split_frame(out: &mut Vec<u8>, start: usize) {
    let body = out.len() - start - HEADER_SIZE;
    let last = (body - 1) / REPLY_CHUNK;
    out.resize(out.len() + last * HEADER_SIZE, 0);
    let mut end = out.len();
    for chunk in (0..=last).rev() {
        let from = start + HEADER_SIZE + chunk * REPLY_CHUNK;
        let length = REPLY_CHUNK.min(body - chunk * REPLY_CHUNK);
        let frame = end - length - HEADER_SIZE;
        out.copy_within(from..from + length, frame + HEADER_SIZE);
        out.copy_within(start..start + HEADER_SIZE, frame);
        if chunk < last {
            set_flags(out, frame, Flags::REPLY.with(Flags::MORE));
        }
        finish_frame(&mut out[..end], frame);
        end = frame;
    }
}

/// Appends an error reply.
pub fn encode_error(out: &mut Vec<u8>, opcode: u8, request_id: u64, error: &WireError) {
    let flags = Flags::REPLY.with(Flags::ERROR);
    encode_frame(out, opcode, flags, request_id, |out| error.encode(out));
}

/// Appends the last frame before this side closes the connection.
pub fn encode_connection_error(out: &mut Vec<u8>, error: &WireError) {
    let flags = Flags::REPLY.with(Flags::ERROR).with(Flags::END);
    encode_frame(out, opcode::CONNECTION, flags, 0, |out| error.encode(out));
}

/// Appends the reply to a put without `prev_kv`.
#[inline]
pub fn encode_put_reply(out: &mut Vec<u8>, request_id: u64, header: &ResponseHeader) {
    encode_frame(out, opcode::PUT, Flags::REPLY, request_id, |out| {
        header.encode(out);
        out.push(0);
    });
}

/// Appends the reply to a read of one key.
#[inline]
pub fn encode_get_reply(
    out: &mut Vec<u8>,
    request_id: u64,
    header: &ResponseHeader,
    found: Option<KeyValueRef<'_>>,
) {
    let mut writer = RangeWriter::new(out, request_id, *header);
    if let Some(kv) = found {
        writer.push(kv);
    }
    writer.finish(i64::from(found.is_some()), false);
}

/// Appends a chunk of a snapshot. The last one has [`Flags::END`].
pub(crate) fn encode_snapshot_part(
    out: &mut Vec<u8>,
    request_id: u64,
    header: &ResponseHeader,
    chunk: &[u8],
    is_last: bool,
) {
    encode_stream_part(out, (request_id, opcode::SNAPSHOT), header, chunk, is_last);
}

/// Appends a chunk of the stream that answers the request with this id and opcode.
pub fn encode_stream_part(
    out: &mut Vec<u8>,
    (request_id, opcode): (u64, u8),
    header: &ResponseHeader,
    chunk: &[u8],
    is_last: bool,
) {
    let end = if is_last { Flags::END } else { Flags::NONE };
    encode_frame(out, opcode, Flags::REPLY.with(end), request_id, |out| {
        header.encode(out);
        out.extend_from_slice(chunk);
    });
}

/// Encodes the reply to a range, one key at a time, and splits it into frames.
///
/// Every frame but the last has [`Flags::MORE`]. Each frame is a complete range response
/// with part of the keys. `more` and `count` are valid in the last one. Complete frames
/// may be sent while later keys are added: see [`RangeWriter::complete_bytes`].
#[derive(Debug)]
pub struct RangeWriter<'o> {
    out: &'o mut Vec<u8>,
    request_id: u64,
    header: ResponseHeader,
    start: usize,
    keys: u32,
}

/// Offset within a frame of the range response's flags.
const RANGE_FLAGS_AT: usize = HEADER_SIZE + ResponseHeader::SIZE;
/// Byte offset, in a frame of a range response, of the total count of keys in the range.
const RANGE_COUNT_AT: usize = RANGE_FLAGS_AT + 1;
/// Byte offset, in a frame of a range response, of the number of keys in that frame.
const RANGE_KEYS_AT: usize = RANGE_COUNT_AT + 8;

impl<'o> RangeWriter<'o> {
    /// Starts a reply at the end of `out`.
    #[inline]
    pub fn new(out: &'o mut Vec<u8>, request_id: u64, header: ResponseHeader) -> Self {
        let mut writer = Self {
            out,
            request_id,
            header,
            start: 0,
            keys: 0,
        };
        writer.begin();
        writer
    }

    #[inline]
    fn begin(&mut self) {
        self.start = begin_frame(self.out, opcode::RANGE, Flags::REPLY, self.request_id);
        self.header.encode(self.out);
        self.out.extend_from_slice(&[0; 1 + 8 + 4]);
        self.keys = 0;
    }

    /// Adds a key.
    #[inline]
    pub fn push(&mut self, kv: KeyValueRef<'_>) {
        if self.out.len() - self.start >= REPLY_CHUNK {
            set_flags(self.out, self.start, Flags::REPLY.with(Flags::MORE));
            self.close();
            self.begin();
        }
        kv.encode(self.out);
        self.keys += 1;
    }

    fn close(&mut self) {
        self.out[self.start + RANGE_KEYS_AT..][..4].copy_from_slice(&self.keys.to_le_bytes());
        finish_frame(self.out, self.start);
    }

    /// Returns how many bytes at the start of `out` are complete frames.
    pub fn complete_bytes(&self) -> usize {
        self.start
    }

    /// Removes the complete frames from `out`, so that they can be sent now.
    pub fn take_complete(&mut self) -> Vec<u8> {
        let open = self.out.split_off(self.start);
        self.start = 0;
        std::mem::replace(self.out, open)
    }

    /// Ends this part of the reply. Another writer with the same request id continues it.
    pub fn finish_part(mut self) {
        set_flags(self.out, self.start, Flags::REPLY.with(Flags::MORE));
        self.close();
    }

    /// Ends the reply.
    #[inline]
    pub fn finish(mut self, count: i64, more: bool) {
        let start = self.start;
        self.out[start + RANGE_FLAGS_AT] = u8::from(more);
        self.out[start + RANGE_COUNT_AT..][..8].copy_from_slice(&count.to_le_bytes());
        self.close();
    }
}

/// Appends a frame of a watch.
pub fn encode_watch(
    out: &mut Vec<u8>,
    watch: u64,
    header: &ResponseHeader,
    response: &WatchResponse,
) {
    let end = match response {
        WatchResponse::Canceled(_) => Flags::END,
        _ => Flags::NONE,
    };
    encode_frame(out, opcode::WATCH, Flags::REPLY.with(end), watch, |out| {
        header.encode(out);
        response.encode(out);
    });
}

/// Encodes a frame of events directly into an output buffer.
#[derive(Debug)]
pub struct EventsWriter<'o> {
    out: &'o mut Vec<u8>,
    start: usize,
    events: u32,
}

/// Byte offset, in a frame of a watch response, of the number of events in that frame.
const EVENT_COUNT_AT: usize = HEADER_SIZE + ResponseHeader::SIZE + 1;

impl<'o> EventsWriter<'o> {
    /// Starts a frame of `watch` at the end of `out`.
    pub fn new(out: &'o mut Vec<u8>, watch: u64, header: &ResponseHeader) -> Self {
        let start = begin_frame(out, opcode::WATCH, Flags::REPLY, watch);
        header.encode(out);
        WatchResponse::Events(Vec::new()).encode(out);
        Self {
            out,
            start,
            events: 0,
        }
    }

    /// Adds an event.
    #[inline]
    pub fn push(&mut self, event: &EventRef<'_>) {
        event.encode(self.out);
        self.events += 1;
    }

    /// Returns the number of events so far.
    pub fn events(&self) -> u32 {
        self.events
    }

    /// Returns the size of the body so far, which counts against the watch's flow-control credit.
    pub fn body_bytes(&self) -> usize {
        self.out.len() - self.start - HEADER_SIZE
    }

    /// Changes the revision in the frame's header.
    pub fn set_revision(&mut self, revision: i64) {
        const REVISION_AT: usize = HEADER_SIZE + 16;
        self.out[self.start + REVISION_AT..][..8].copy_from_slice(&revision.to_le_bytes());
    }

    /// Removes the frame, because there is nothing to send.
    pub fn abandon(self) {
        self.out.truncate(self.start);
    }

    /// Ends the frame and returns the credit that it uses. With `more`, the revision of
    /// the last event continues in the next frame.
    pub fn finish(self, more: bool) -> usize {
        let credit = self.body_bytes();
        if more {
            set_flags(self.out, self.start, Flags::REPLY.with(Flags::MORE));
        }
        let count = self.events.to_le_bytes();
        self.out[self.start + EVENT_COUNT_AT..][..4].copy_from_slice(&count);
        finish_frame(self.out, self.start);
        credit
    }
}

/// Changes the flags of the frame that starts at `start`.
fn set_flags(out: &mut [u8], start: usize, flags: Flags) {
    const FLAGS_AT: usize = 4;
    out[start + FLAGS_AT..][..2].copy_from_slice(&flags.bits().to_le_bytes());
}
