//! A connection whose messages a [`Codec`] makes and reads: gRPC, Redis, NATS and ZooKeeper.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWrite};
use varve_client::tls::Stream;

use super::wire::{Answers, Wire};
use crate::workload::operation::LoadOp;

/// Bytes of free space that the receive buffer reserves before each socket read.
const READ_BYTES: usize = 256 * 1024;

/// Encodes the requests and decodes the responses of one wire protocol.
pub(crate) trait Codec {
    /// Returns the handshake bytes of a new connection, and the number of responses to expect.
    /// `port` is the connection's local port.
    fn greet(&mut self, port: u16) -> (Vec<u8>, usize);

    /// Appends the request of the simulated client `slot`. Fails if the system does not support the
    /// operation.
    fn encode(&mut self, slot: usize, op: &LoadOp<'_>, out: &mut Vec<u8>) -> Result<(), String>;

    /// Decodes the first message of `input`, and reports it if it answers a client's request.
    /// Returns its length, or `None` if it is incomplete. May queue bytes to send.
    fn decode(
        &mut self,
        input: &[u8],
        answers: Option<&mut Answers<'_>>,
        out: &mut Vec<u8>,
    ) -> Result<Option<PipeMessage>, String>;
}

/// A message that was read.
pub(crate) struct PipeMessage {
    pub(crate) length: usize,
    /// Whether the message completes a request. False for others, such as HTTP/2 control frames.
    pub(crate) is_answer: bool,
}

/// A pipelined connection, with its codec and its buffers.
pub(crate) struct Pipe {
    socket: Stream,
    codec: Box<dyn Codec>,
    input: BytesMut,
    /// The send buffer. The first `sent` bytes have been sent.
    output: Vec<u8>,
    sent: usize,
}

impl Pipe {
    pub(super) async fn connect(endpoint: &str, mut codec: Box<dyn Codec>) -> Result<Self, String> {
        let socket = super::stream::open(endpoint, Some("h2")).await?;
        let address = socket.tcp().local_addr();
        let (output, mut awaited) = codec.greet(address.map_or(0, |it| it.port()));
        let mut pipe = Self {
            socket,
            codec,
            input: BytesMut::with_capacity(READ_BYTES),
            output,
            sent: 0,
        };
        while awaited > 0 {
            awaited = awaited.saturating_sub(pipe.exchange(None).await?);
        }
        Ok(pipe)
    }

    /// Sends the queued requests, and reads messages until at least one is an answer. Returns the
    /// number of answers. Cancel-safe, because buffered messages are decoded without an await.
    async fn exchange(&mut self, mut answers: Option<&mut Answers<'_>>) -> Result<usize, String> {
        loop {
            let mut count = 0;
            loop {
                let answers = answers.as_deref_mut();
                let message = self.codec.decode(&self.input, answers, &mut self.output)?;
                let Some(message) = message else { break };
                self.input.advance(message.length);
                count += usize::from(message.is_answer);
            }
            if count > 0 {
                return Ok(count);
            }
            let read = poll_fn(|context| {
                let _ = self.poll_send(context)?;
                self.input.reserve(READ_BYTES);
                pin!(self.socket.read_buf(&mut self.input)).poll(context)
            });
            if read.await.map_err(|error| error.to_string())? == 0 {
                return Err("the server closed the connection".to_owned());
            }
        }
    }

    /// Writes the send buffer to the socket.
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let rest @ [_, ..] = &self.output[self.sent..] {
            self.sent += ready!(Pin::new(&mut self.socket).poll_write(context, rest))?;
        }
        self.output.clear();
        self.sent = 0;
        Pin::new(&mut self.socket).poll_flush(context)
    }
}

impl Wire for Pipe {
    fn queue(&mut self, slot: usize, op: &LoadOp<'_>, _: Instant) -> Result<(), String> {
        self.codec.encode(slot, op, &mut self.output)
    }

    async fn receive(&mut self, answers: &mut Answers<'_>) -> Result<(), String> {
        self.exchange(Some(answers)).await.map(drop)
    }
}

/// Returns the first line of `input` without its terminator, and its length including the
/// terminator.
pub(super) fn line(input: &[u8]) -> Option<(&[u8], usize)> {
    let end = input.windows(2).position(|pair| pair == b"\r\n")?;
    Some((&input[..end], end + 2))
}

/// Parses a decimal number.
pub(super) fn number(digits: &[u8]) -> Result<i64, String> {
    let text = std::str::from_utf8(digits).ok();
    let number = text.and_then(|text| text.trim().parse().ok());
    number.ok_or_else(|| format!("malformed number {:?}", String::from_utf8_lossy(digits)))
}
