//! The client side of gRPC, for one connection.

use std::fmt::Display;

use bytes::{Buf, Bytes, BytesMut};
use h2::client::{Builder, SendRequest};
use h2::{RecvStream, SendStream};
use http::header::{CONTENT_TYPE, TE};
use http::{HeaderMap, Request};
use percent_encoding::percent_decode;
use prost::Message;
use tokio::time::timeout;
use varve_client::tls::{Connector, Stream};
use varve_client::{Endpoint, socket};

use super::error::{MoveError, Result, refuse};
use crate::replies::{GRPC, PREFIX_BYTES, framed};
use crate::tuning::ETCD_CALL_TIMEOUT;

/// Bytes that etcd may send ahead on one call. This bounds the memory of a watch that is not read.
const CALL_WINDOW_BYTES: u32 = 2 << 20;
/// Bytes that etcd may send ahead on all calls together. The window is large, so that an unread
/// watch delays no other call.
const CONNECTION_WINDOW_BYTES: u32 = 64 << 20;
/// Maximum length of a reply. It has room for Varve's longest value.
const MAX_MESSAGE_BYTES: usize = 64 << 20;

pub(super) struct Channel {
    requests: SendRequest<Bytes>,
    scheme: &'static str,
}

/// The replies to a call. Dropping it cancels the call.
pub(super) struct ReplyStream {
    method: &'static str,
    body: RecvStream,
    unread: BytesMut,
    _requests: SendStream<Bytes>,
}

fn lost(error: impl Display) -> MoveError {
    MoveError::Unreachable(error.to_string())
}

/// Waits, with a timeout, for an operation that etcd should complete at once.
pub(super) async fn soon<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let done = timeout(ETCD_CALL_TIMEOUT, work).await;
    done.map_err(|_| lost(format!("no reply within {ETCD_CALL_TIMEOUT:?}")))?
}

impl Channel {
    pub(super) async fn open(endpoint: &Endpoint, tls: Option<&Connector>) -> Result<Self> {
        let failed = |error| lost(format!("{}: {error}", endpoint.text()));
        let socket = socket::connect(endpoint.address()).await.map_err(failed)?;
        let (scheme, stream) = match tls {
            Some(tls) => (
                "https",
                tls.connect(endpoint.host(), socket).await.map_err(failed)?,
            ),
            None => ("http", Stream::Plain(socket)),
        };
        let handshake = Builder::new()
            .initial_window_size(CALL_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .handshake(stream);
        let (requests, connection) = handshake.await.map_err(lost)?;
        tokio::spawn(connection);
        Ok(Self { requests, scheme })
    }

    /// Begins a call of a method such as `KV/Range`, with one request.
    pub(super) async fn start(
        &self,
        method: &'static str,
        token: Option<&str>,
        request: &impl Message,
    ) -> Result<ReplyStream> {
        let mut head = Request::post(format!("{}://localhost/etcdserverpb.{method}", self.scheme))
            .header(CONTENT_TYPE, GRPC)
            .header(TE, "trailers")
            // This header makes a member without a leader fail the call instead of keeping it
            // waiting.
            .header("hasleader", "true");
        if let Some(token) = token {
            head = head.header("token", token);
        }
        let head = head.body(()).map_err(lost)?;
        let mut ready = self.requests.clone().ready().await.map_err(lost)?;
        let (reply, mut requests) = ready.send_request(head, false).map_err(lost)?;
        // If etcd has refused the call already, the reply says why.
        let _ = requests.send_data(framed(request).into(), true);
        let (head, body) = reply.await.map_err(lost)?.into_parts();
        if !head.status.is_success() {
            refuse!(
                "the endpoint answers gRPC with {}: name a client URL of etcd",
                head.status
            );
        }
        check_status(method, &head.headers)?;
        Ok(ReplyStream {
            method,
            body,
            unread: BytesMut::new(),
            _requests: requests,
        })
    }
}

impl ReplyStream {
    /// Returns the next reply, or `None` after the last one. No reply is lost if the future is
    /// dropped.
    pub(super) async fn next<R: Message + Default>(&mut self) -> Result<Option<R>> {
        loop {
            if let Some(reply) = take_message(&mut self.unread)? {
                return Ok(Some(reply));
            }
            let Some(data) = self.body.data().await.transpose().map_err(lost)? else {
                let trailers = self.body.trailers().await.map_err(lost)?;
                return check_status(self.method, &trailers.unwrap_or_default()).map(|()| None);
            };
            let window = self.body.flow_control();
            window.release_capacity(data.len()).map_err(lost)?;
            self.unread.extend_from_slice(&data);
        }
    }

    /// Returns the next reply. Fails if the call finishes instead.
    pub(super) async fn expect<R: Message + Default>(&mut self) -> Result<R> {
        let reply = self.next().await?;
        reply.ok_or_else(|| lost(format!("it has ended {}", self.method)))
    }
}

/// Removes the first message from `input`, if it is complete.
pub(super) fn take_message<R: Message + Default>(input: &mut BytesMut) -> Result<Option<R>> {
    let Some(length) = input
        .get(1..PREFIX_BYTES)
        .map(|mut it| it.get_u32() as usize)
    else {
        return Ok(None);
    };
    if length > MAX_MESSAGE_BYTES {
        refuse!(
            "etcd sends a reply of {length} bytes, and a move takes at most {MAX_MESSAGE_BYTES}"
        );
    }
    if input.len() < PREFIX_BYTES + length {
        return Ok(None);
    }
    input.advance(PREFIX_BYTES);
    match R::decode(input.split_to(length).freeze()) {
        Ok(message) => Ok(Some(message)),
        Err(error) => refuse!("a reply is not one of etcd: {error}"),
    }
}

fn check_status(method: &'static str, headers: &HeaderMap) -> Result<()> {
    let code = headers
        .get("grpc-status")
        .and_then(|it| it.to_str().ok()?.parse().ok());
    let Some(code @ 1..) = code else {
        return Ok(());
    };
    let message = headers
        .get("grpc-message")
        .map_or(&[][..], |it| it.as_bytes());
    Err(MoveError::Status {
        method,
        code,
        message: percent_decode(message).decode_utf8_lossy().into_owned(),
    })
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use varve_etcd_api::{UnlockRequest, WatchResponse};

    use super::*;

    proptest! {
        #[test]
        fn grpc_messages_that_arrive_in_pieces_are_reassembled(
            keys in vec(vec(any::<u8>(), 0..40), 0..6), piece in 1..20_usize,
        ) {
            let sent: Vec<_> = keys.into_iter().map(|key| UnlockRequest { key: key.into() }).collect();
            let bytes: Vec<u8> = sent.iter().flat_map(framed).collect();
            let mut input = BytesMut::new();
            let mut found = Vec::<UnlockRequest>::new();
            for piece in bytes.chunks(piece) {
                input.extend_from_slice(piece);
                found.extend(std::iter::from_fn(|| take_message(&mut input).unwrap()));
            }
            prop_assert_eq!(found, sent);
        }

        #[test]
        fn the_decoder_waits_for_the_rest_of_a_grpc_message_only_if_its_length_is_within_the_limit(
            bytes in vec(prop_oneof![Just(0), any::<u8>()], 5..40),
        ) {
            let length = (&bytes[1..]).get_u32() as usize;
            let is_awaited = matches!(take_message::<WatchResponse>(&mut bytes[..].into()), Ok(None));
            prop_assert_eq!(is_awaited, (bytes.len() - 4..=MAX_MESSAGE_BYTES).contains(&length));
        }
    }
}
