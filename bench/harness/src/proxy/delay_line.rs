//! One direction of a connection through a proxy.
//!
//! # Invariants
//! 1. Bytes and the end of the stream are forwarded in order, no earlier than the delay after they
//!    arrived. The delays of several chunks overlap. Only a fault of the link loses bytes.
//! 2. The queue holds at most [`WINDOW_BYTES`] plus one chunk. While it is full, the sender waits.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant};

use crate::wait;

/// Maximum bytes that the proxy buffers for one direction of a delayed connection. It equals Linux's
/// default limit for a TCP send buffer.
const WINDOW_BYTES: usize = 4 << 20;
const PIECE_BYTES: usize = 256 << 10;
/// Bytes of memory overhead that are counted for each chunk in the proxy's delay queue, on top of its
/// length.
const OVERHEAD_BYTES: usize = 64;

/// The action that a simulated link takes on bytes whose delay has elapsed.
pub(super) enum Passage {
    /// The link delivers the given number of the due bytes now.
    Deliver(usize),
    /// The bytes are dropped, and neither end of the connection is told.
    Discard,
    /// The bytes are dropped, and the connection is closed.
    Close,
}

/// Copies data from `source` to `sink` until the end of the stream. Calls `await_link` before each
/// delivery, with the number of bytes that are due.
pub(super) fn carry(
    source: &TcpStream,
    sink: &TcpStream,
    delay: Duration,
    await_link: impl Fn(usize) -> Passage,
) {
    let mut line = DelayLine {
        delay,
        pieces: VecDeque::new(),
        held_bytes: 0,
        has_ended: false,
    };
    if line.run(source, sink, await_link).is_err() {
        let _ = source.shutdown(Shutdown::Both);
    }
}

/// Writes a chunk to `sink`, in as many parts as the link's throttling requires. An empty chunk
/// signals the end of the stream.
fn deliver(
    mut piece: &[u8],
    mut sink: &TcpStream,
    await_link: impl Fn(usize) -> Passage,
) -> io::Result<()> {
    loop {
        let count = match await_link(piece.len()) {
            Passage::Deliver(count) => count,
            Passage::Discard => return Ok(()),
            Passage::Close => return Err(io::ErrorKind::ConnectionReset.into()),
        };
        if piece.is_empty() {
            let _ = sink.shutdown(Shutdown::Write);
            return Ok(());
        }
        sink.write_all(&piece[..count])?;
        piece = &piece[count..];
        if piece.is_empty() {
            return Ok(());
        }
    }
}

struct DelayLine {
    delay: Duration,
    /// The queue of delayed chunks, each with its delivery time. An empty chunk marks the end of the
    /// stream.
    pieces: VecDeque<(Instant, Vec<u8>)>,
    held_bytes: usize,
    has_ended: bool,
}

impl DelayLine {
    /// Forwards data until the end of the stream. Fails if a write to `sink` fails, or the link
    /// closes the connection.
    fn run(
        &mut self,
        source: &TcpStream,
        sink: &TcpStream,
        await_link: impl Fn(usize) -> Passage,
    ) -> io::Result<()> {
        let mut buffer = vec![0; PIECE_BYTES];
        loop {
            self.receive(source, &mut buffer);
            let now = Instant::now();
            while let Some((_, piece)) = self.pieces.pop_front_if(|(due, _)| *due <= now) {
                deliver(&piece, sink, &await_link)?;
                if piece.is_empty() {
                    return Ok(());
                }
                self.held_bytes -= piece.len() + OVERHEAD_BYTES;
            }
        }
    }

    /// Waits until a queued chunk is due for delivery, or reads a new chunk if one arrives first.
    fn receive(&mut self, mut source: &TcpStream, buffer: &mut [u8]) {
        let due = self.pieces.front().map(|(due, _)| *due);
        if let Some(due) = due.filter(|_| self.has_ended || self.held_bytes >= WINDOW_BYTES) {
            return std::thread::sleep(due.saturating_duration_since(Instant::now()));
        }
        if due.is_some() && wait::input_or(source, due).is_empty() {
            return;
        }
        let length = match source.read(buffer) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return,
            read => read.unwrap_or(0),
        };
        self.has_ended = length == 0;
        self.held_bytes += length + OVERHEAD_BYTES;
        let due = Instant::now() + self.delay;
        self.pieces.push_back((due, buffer[..length].to_vec()));
    }
}
