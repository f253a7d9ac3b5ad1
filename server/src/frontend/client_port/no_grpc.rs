//! Tells a gRPC client that this binary does not serve gRPC. Every call gets the same fixed reply.

use std::io;

use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, sink};
use varve_client::tls::Stream;

pub(super) const ADVICE: &str = "for such clients, start varve-etcd instead of varve";

/// The HTTP/2 frame type `HEADERS` (RFC 9113).
const HEADERS: u8 = 1;
const RESET: u8 = 3;
const SETTINGS: u8 = 4;
/// The HTTP/2 error code with which a stream is reset to ask for HTTP/1.1.
const HTTP_1_1_REQUIRED: [u8; 4] = [0, 0, 0, 13];
/// The flag that acknowledges an HTTP/2 `SETTINGS` frame.
const ACK: u8 = 1;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// Fails each gRPC call with UNIMPLEMENTED and a hint, until the client closes the connection.
pub(super) async fn refuse(mut stream: Stream) -> io::Result<()> {
    let message = format!("this program does not serve gRPC: {ADVICE}");
    // `:status: 200`, and three literal header fields (RFC 7541).
    let mut fields = b"\x88\0\x0ccontent-type\x10application/grpc\0\x0bgrpc-status\x0212".to_vec();
    fields.extend(
        [
            b"\0\x0cgrpc-message",
            &[message.len() as u8][..],
            message.as_bytes(),
        ]
        .concat(),
    );
    let frame = |kind, flags, id: &[u8], body: &[u8]| {
        [&[0, 0, body.len() as u8, kind, flags], id, body].concat()
    };
    let mut preface = [0; 24];
    let mut head = [0; 9];
    stream.read_exact(&mut preface).await?;
    let mut reply = frame(SETTINGS, 0, &[0; 4], &[]);
    loop {
        stream.write_all(&reply).await?;
        stream.flush().await?;
        stream.read_exact(&mut head).await?;
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        copy(&mut (&mut stream).take(length.into()), &mut sink()).await?;
        reply = match (head[3], head[4]) {
            (SETTINGS, 0) => frame(SETTINGS, ACK, &[0; 4], &[]),
            // A request without a body is not a gRPC call, so its stream is reset. A health probe
            // would mistake the HTTP status 200 of the gRPC error for success.
            (HEADERS, flags) if flags & END_STREAM != 0 => {
                frame(RESET, 0, &head[5..], &HTTP_1_1_REQUIRED)
            }
            (HEADERS, _) => frame(HEADERS, END_STREAM | END_HEADERS, &head[5..], &fields),
            _ => Vec::new(),
        };
    }
}
