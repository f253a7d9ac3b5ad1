//! etcd's messages, and single calls over gRPC. [`super::grpc`] carries the calls of a load.

use std::pin::Pin;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::FutureExt;
use h2::client::{Connection, ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::{Method, Request, Response, Version};
use prost::Message;
use varve_client::tls::Stream as Socket;
use varve_etcd_api::{
    CompactionRequest, Compare, CompareField, DeleteRangeRequest, DeleteRangeResponse,
    EmptyRequest, EmptyResponse, Enum, LeaseGrantRequest, LeaseIdRequest, MemberAddRequest,
    PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, StatusResponse, TxnRequest,
    TxnResponse, WatchRequest, WatchResponse,
};
use varve_harness::http::authority;

use super::chore::{Chore, ChorePage, LEASE_SECONDS, Notice};
use super::wire::Answers;
use crate::workload::keys::keys_end;
use crate::workload::operation::{LoadOp, OpKind, OpReply, RangeEntry};

pub(crate) const PUT: &str = "/etcdserverpb.KV/Put";
pub(crate) const RANGE: &str = "/etcdserverpb.KV/Range";
pub(crate) const DELETE_RANGE: &str = "/etcdserverpb.KV/DeleteRange";
const DEFRAGMENT: &str = "/etcdserverpb.Maintenance/Defragment";
pub(crate) const TXN: &str = "/etcdserverpb.KV/Txn";
pub(crate) const COMPACT: &str = "/etcdserverpb.KV/Compact";
pub(crate) const WATCH: &str = "/etcdserverpb.Watch/Watch";
pub(crate) const STATUS: &str = "/etcdserverpb.Maintenance/Status";
pub(crate) const LEASE_GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
const LEASE_REVOKE: &str = "/etcdserverpb.Lease/LeaseRevoke";
pub(crate) const LEASE_KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
pub(crate) const HEALTH_CHECK: &str = "/grpc.health.v1.Health/Check";
const MEMBER_ADD: &str = "/etcdserverpb.Cluster/MemberAdd";
const WINDOW: u32 = 16 << 20;
/// A sentinel for the HTTP/2 limit of concurrent streams. No server announces this number, so any other value
/// shows that the server's SETTINGS frame has arrived.
const STREAMS_BEFORE_SETTINGS: usize = 1_000_003;

/// The response message of a gRPC call, or its error.
pub(crate) type Answer = Result<Bytes, CallError>;

pub(crate) enum CallError {
    /// The server refused the call. The connection is fine.
    Status(String),
    /// The connection is broken.
    Broken(String),
}

impl From<CallError> for String {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Status(what) | CallError::Broken(what) => what,
        }
    }
}

/// The future that performs the I/O of an HTTP/2 connection. Calls progress only while it is
/// polled.
pub(crate) type Http2 = Pin<Box<Connection<Socket, Bytes>>>;

/// Opens an HTTP/2 connection.
pub(crate) async fn open(endpoint: &str) -> Result<(SendRequest<Bytes>, Http2), String> {
    let stream = super::stream::open(endpoint, Some("h2")).await?;
    let (send, connection) = h2::client::Builder::new()
        .initial_window_size(WINDOW)
        .initial_connection_window_size(WINDOW)
        .initial_max_send_streams(STREAMS_BEFORE_SETTINGS)
        .enable_push(false)
        .handshake::<_, Bytes>(stream)
        .await
        .map_err(|error| format!("HTTP/2 handshake: {error}"))?;
    Ok((send, Box::pin(connection)))
}

/// Returns whether the server's settings have arrived on a connection from [`open`].
pub(crate) fn has_settings(send: &SendRequest<Bytes>) -> bool {
    send.current_max_send_streams() != STREAMS_BEFORE_SETTINGS
}

/// One HTTP/2 connection.
pub(crate) struct EtcdLink {
    send: SendRequest<Bytes>,
    connection: Http2,
    authority: String,
    /// The gRPC stream that all watches of this connection share, once it is open: its sender, its receiver,
    /// and a buffer for a partly received message.
    watches: Option<(SendStream<Bytes>, RecvStream, BytesMut)>,
}

impl EtcdLink {
    pub(crate) async fn connect(endpoint: &str) -> Result<Self, String> {
        let (send, connection) = open(endpoint).await?;
        let authority = authority(endpoint).to_owned();
        Ok(Self {
            send,
            connection,
            authority,
            watches: None,
        })
    }

    pub(crate) async fn perform(&mut self, chore: Chore<'_>) -> Result<ChorePage, String> {
        let (path, body) = match chore {
            Chore::Put { pairs, lease } => {
                let mut txn = TxnRequest::default();
                for (key, value) in pairs {
                    let mut op = RequestOp::default();
                    let put = op.request_put.get_or_insert_default();
                    put.key = key.clone().into();
                    put.value = value.clone().into();
                    put.lease = lease;
                    txn.success.push(op);
                }
                (TXN, framed(&txn))
            }
            Chore::Delete { from, end } => (DELETE_RANGE, delete_request(from, end)),
            Chore::Compact { revision, physical } => {
                (COMPACT, framed(&CompactionRequest { revision, physical }))
            }
            Chore::Grant(id) => {
                let ttl = LEASE_SECONDS;
                (LEASE_GRANT, framed(&LeaseGrantRequest { id, ttl }))
            }
            Chore::Revoke(id) => (LEASE_REVOKE, framed(&LeaseIdRequest { id })),
            Chore::Defragment => (DEFRAGMENT, framed(&EmptyRequest {})),
            Chore::Range(from, end, limit) => (RANGE, range_request(from, end, limit, false)),
            Chore::Status => (STATUS, framed(&EmptyRequest {})),
            Chore::AddLearner(url) => {
                let add = MemberAddRequest {
                    peer_urls: vec![url.to_owned()],
                    is_learner: true,
                };
                (MEMBER_ADD, framed(&add))
            }
        };
        let response = start(&mut self.send, &request(&self.authority, path)?, body)?;
        let answer = carry(&mut self.connection, receive(response)).await??;
        page(chore, &answer).map_err(|error| error.to_string())
    }

    pub(super) async fn watch(&mut self, watchers: &[(usize, Vec<u8>)]) -> Result<(), String> {
        let head = request(&self.authority, WATCH)?;
        let (response, mut requests) = self.send.send_request(head, false).map_err(of_watch)?;
        for (watcher, key) in watchers {
            let mut watch = WatchRequest::default();
            let create = watch.create_request.get_or_insert_default();
            // Watch ids start at 1, because 0 lets the server choose.
            create.key = key.clone().into();
            create.watch_id = *watcher as i64 + 1;
            requests
                .send_data(framed(&watch), false)
                .map_err(of_watch)?;
        }
        let response = carry(&mut self.connection, response).await?;
        let body = response.map_err(of_watch)?.into_body();
        self.watches = Some((requests, body, BytesMut::new()));
        Ok(())
    }

    pub(super) async fn notices(
        &mut self,
        take: &mut impl FnMut(Notice<'_>),
    ) -> Result<(), String> {
        let (_, body, input) = self.watches.as_mut().ok_or("no watch is open")?;
        let mut arrived = Some(carry(&mut self.connection, body.data()).await?);
        while let Some(chunk) = arrived {
            let chunk = chunk
                .ok_or("the server ended the watches")?
                .map_err(of_watch)?;
            let released = body.flow_control().release_capacity(chunk.len());
            released.map_err(of_watch)?;
            input.extend_from_slice(&chunk);
            notices(input, take)?;
            arrived = body.data().now_or_never();
        }
        Ok(())
    }
}

fn of_watch(error: h2::Error) -> String {
    format!("watch: {error}")
}

/// Sends and receives frames until `work` is done. Fails if the connection closes first.
async fn carry<T>(connection: &mut Http2, work: impl Future<Output = T>) -> Result<T, String> {
    tokio::select! {
        biased;
        end = connection => Err(match end {
            Ok(()) => "the server closed the connection".into(),
            Err(error) => format!("connection: {error}"),
        }),
        done = work => Ok(done),
    }
}

fn page(chore: Chore<'_>, answer: &Bytes) -> Result<ChorePage, prost::DecodeError> {
    let header = EmptyResponse::decode(&answer[..])?.header;
    let header = header.unwrap_or_default();
    let mut page = ChorePage {
        revision: header.revision,
        ..ChorePage::default()
    };
    if let Chore::Range(..) = chore {
        let range = RangeResponse::decode(answer.clone())?;
        let kvs = range.kvs.iter().map(|kv| varve_types::KeyValue {
            key: kv.key.to_vec(),
            create_revision: kv.create_revision,
            mod_revision: kv.mod_revision,
            version: kv.version,
            value: kv.value.to_vec(),
            lease: kv.lease,
        });
        page.kvs = kvs.collect();
        page.more = range.more;
    } else if let Chore::Status = chore {
        page.leads = StatusResponse::decode(answer.clone())?.leader == header.member_id;
        page.term = header.raft_term;
    }
    Ok(page)
}

/// Removes the complete watch messages from `input`, and passes them to `take`.
fn notices(input: &mut BytesMut, take: &mut impl FnMut(Notice<'_>)) -> Result<(), String> {
    while let Some(response) = next_events(input)? {
        if response.created {
            take(Notice::Opened);
        }
        let watcher = response.watch_id.wrapping_sub(1) as usize;
        for kv in response.events.iter().filter_map(|event| event.kv.as_ref()) {
            take(Notice::Event(watcher, kv.mod_revision, &kv.value));
        }
    }
    Ok(())
}

/// Returns the gRPC method path and the request message for an operation.
pub(super) fn call_of(op: &LoadOp<'_>) -> (&'static str, Bytes) {
    match op.kind {
        OpKind::Put { .. } => (PUT, put_request(op.key, op.value)),
        OpKind::Get { serializable } => (RANGE, range_request(op.key, b"", 0, serializable)),
        OpKind::Range { limit } => (
            RANGE,
            range_request(op.key, &keys_end(op.key), limit.into(), false),
        ),
        OpKind::Update { expected } => (TXN, update_request(op.key, op.value, expected)),
        OpKind::Delete => (DELETE_RANGE, delete_request(op.key, b"")),
        OpKind::Scripted => unreachable!("scripts speak the binary protocol"),
    }
}

/// Returns the HTTP headers of a call.
pub(crate) fn request(authority: &str, path: &str) -> Result<Request<()>, String> {
    Request::builder()
        .version(Version::HTTP_2)
        .method(Method::POST)
        .uri(format!("http://{authority}{path}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers")
        .body(())
        .map_err(|error| error.to_string())
}

/// Returns a message with gRPC's five-byte prefix: a zero for "not compressed", and the length.
pub(crate) fn framed(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut out = BytesMut::with_capacity(5 + length);
    out.put_u8(0);
    out.put_u32(length as u32);
    message.encode_raw(&mut out);
    out.freeze()
}

pub(crate) fn put_request(key: &[u8], value: &[u8]) -> Bytes {
    framed(&PutRequest {
        key: Bytes::copy_from_slice(key),
        value: Bytes::copy_from_slice(value),
        ..PutRequest::default()
    })
}

pub(crate) fn range_request(key: &[u8], end: &[u8], limit: i64, serializable: bool) -> Bytes {
    framed(&RangeRequest {
        key: Bytes::copy_from_slice(key),
        range_end: Bytes::copy_from_slice(end),
        limit,
        serializable,
        ..RangeRequest::default()
    })
}

fn delete_request(key: &[u8], end: &[u8]) -> Bytes {
    framed(&DeleteRangeRequest {
        key: Bytes::copy_from_slice(key),
        range_end: Bytes::copy_from_slice(end),
        prev_kv: false,
    })
}

/// Returns the transaction with which Kubernetes updates an object.
fn update_request(key: &[u8], value: &[u8], mod_revision: i64) -> Bytes {
    let key = Bytes::copy_from_slice(key);
    let mut write = RequestOp::default();
    let mut read = RequestOp::default();
    let put = write.request_put.get_or_insert_default();
    put.key = key.clone();
    put.value = Bytes::copy_from_slice(value);
    read.request_range.get_or_insert_default().key = key.clone();
    framed(&TxnRequest {
        compare: vec![Compare {
            target: Enum::of(CompareField::Mod),
            key,
            mod_revision,
            ..Compare::default()
        }],
        success: vec![write],
        failure: vec![read],
    })
}

/// Starts a call with one message.
pub(crate) fn start(
    send: &mut SendRequest<Bytes>,
    template: &Request<()>,
    body: Bytes,
) -> Result<ResponseFuture, String> {
    let (response, mut stream) = send
        .send_request(template.clone(), false)
        .map_err(|error| format!("request: {error}"))?;
    stream
        .send_data(body, true)
        .map_err(|error| format!("request body: {error}"))?;
    Ok(response)
}

/// Waits for the answer to a call and returns its message.
pub(crate) async fn receive(response: ResponseFuture) -> Answer {
    receive_rest(response.await.map_err(broken)?).await
}

pub(crate) fn broken(error: h2::Error) -> CallError {
    CallError::Broken(format!("response: {error}"))
}

/// Returns the message of an answer whose headers have arrived.
pub(crate) async fn receive_rest(response: Response<RecvStream>) -> Answer {
    let (head, mut body) = response.into_parts();
    let mut message = Bytes::new();
    while let Some(chunk) = body.data().await {
        let chunk = chunk.map_err(broken)?;
        body.flow_control()
            .release_capacity(chunk.len())
            .map_err(broken)?;
        if message.is_empty() {
            message = chunk;
        } else {
            let mut joined = BytesMut::from(message);
            // Reserve the announced length, so that a long response is copied only once.
            if let Some([_, length @ ..]) = joined.first_chunk::<5>() {
                let whole = 5 + u32::from_be_bytes(*length).min(WINDOW) as usize;
                joined.reserve(whole.saturating_sub(joined.len()));
            }
            joined.extend_from_slice(&chunk);
            message = joined.freeze();
        }
    }
    // A call that fails at once has its status in the headers.
    let status = match body.trailers().await.map_err(broken)? {
        Some(trailers) => trailers,
        None => head.headers,
    };
    let text = |name| status.get(name).and_then(|value| value.to_str().ok());
    let code = text("grpc-status").and_then(|code| code.parse().ok());
    check_status(code, text("grpc-message").unwrap_or(""))?;
    unframed(message)
}

/// Returns the only message of an answer without gRPC's five-byte prefix.
pub(super) fn unframed(mut message: Bytes) -> Answer {
    if message.len() < 5 || message[0] != 0 {
        return Err(CallError::Broken("response without a plain message".into()));
    }
    message.advance(1);
    if message.get_u32() as usize != message.len() {
        return Err(CallError::Broken("response with a wrong length".into()));
    }
    Ok(message)
}

/// Returns the next bytes of a stream, unless it has ended or broken.
pub(crate) async fn next_chunk(body: &mut RecvStream) -> Option<Bytes> {
    let chunk = body.data().await?.ok()?;
    body.flow_control().release_capacity(chunk.len()).ok()?;
    Some(chunk)
}

/// Removes the next watch message from `input`, if it is complete. Fails if the message cancels the
/// watch.
pub(crate) fn next_events(input: &mut BytesMut) -> Result<Option<WatchResponse>, String> {
    let end = input
        .first_chunk::<5>()
        .map(|[_, length @ ..]| 5 + u32::from_be_bytes(*length) as usize);
    let Some(end) = end.filter(|end| *end <= input.len()) else {
        return Ok(None);
    };
    let response = WatchResponse::decode(unframed(input.split_to(end).freeze())?);
    let response = response.map_err(|error| format!("malformed events: {error}"))?;
    if response.compact_revision > 0 {
        return Err("too slow: a watch fell behind a compaction".to_owned());
    }
    if response.canceled {
        return Err(format!("watch canceled: {}", response.cancel_reason));
    }
    Ok(Some(response))
}

pub(super) fn check_status(code: Option<i64>, text: &str) -> Result<(), CallError> {
    match code {
        Some(0) => Ok(()),
        Some(code) => Err(CallError::Status(format!("gRPC status {code}: {text}"))),
        None => Err(CallError::Broken("response without a gRPC status".into())),
    }
}

/// Reports the response to the simulated client `slot`. Fails if the connection is broken.
pub(super) fn complete(
    answers: &mut Answers<'_>,
    slot: usize,
    answer: Answer,
) -> Result<(), String> {
    let message = match answer {
        Ok(message) => message,
        Err(CallError::Status(what)) => return answers.take(slot, OpReply::Failed(&what)),
        Err(CallError::Broken(what)) => return Err(what),
    };
    let malformed = |error: prost::DecodeError| format!("malformed answer: {error}");
    let kind = answers.kind(slot)?;
    if let OpKind::Put { .. } = kind {
        let put = PutResponse::decode(message).map_err(malformed)?;
        let revision = put.header.map_or(0, |header| header.revision);
        return answers.take(slot, OpReply::Put(revision));
    }
    if kind == OpKind::Delete {
        let deletion = DeleteRangeResponse::decode(message).map_err(malformed)?;
        let revision = deletion.header.map_or(0, |header| header.revision);
        return answers.take(slot, OpReply::of_deletion(deletion.deleted, revision));
    }
    let range = if let OpKind::Update { .. } = kind {
        let mut txn = TxnResponse::decode(message).map_err(malformed)?;
        if txn.succeeded {
            let revision = txn.header.map_or(0, |header| header.revision);
            return answers.take(slot, OpReply::Put(revision));
        }
        let read = txn.responses.pop().and_then(|op| op.response_range);
        *read.unwrap_or_default()
    } else {
        RangeResponse::decode(message).map_err(malformed)?
    };
    let reply = match (kind, range.kvs.first()) {
        (OpKind::Range { .. }, _) => {
            let revision = range.header.map_or(0, |header| header.revision);
            for kv in &range.kvs {
                let entry = RangeEntry {
                    key: &kv.key,
                    mod_revision: kv.mod_revision,
                    value: &kv.value,
                };
                answers.entry(slot, &entry, revision)?;
            }
            OpReply::RangeEnd {
                revision,
                more: range.more,
            }
        }
        (_, Some(kv)) => OpReply::Found(kv.mod_revision, &kv.value),
        (_, None) => OpReply::Absent,
    };
    answers.take(slot, reply)
}

#[cfg(test)]
mod tests {
    use varve_etcd_api::{Event, KeyValue};

    use super::*;

    #[test]
    fn watch_responses_are_decoded_from_chunks_of_any_size() {
        let event = |revision, value| Event {
            kv: Some(KeyValue {
                mod_revision: revision,
                value: Bytes::from_static(value),
                ..KeyValue::default()
            }),
            ..Event::default()
        };
        let created = WatchResponse {
            watch_id: 8,
            created: true,
            ..WatchResponse::default()
        };
        let events = WatchResponse {
            watch_id: 8,
            events: vec![event(3, b"a"), event(4, b"b")],
            ..WatchResponse::default()
        };
        let bytes = [framed(&created), framed(&events)].concat();
        for size in 1..=bytes.len() {
            let mut input = BytesMut::new();
            let mut seen = Vec::new();
            for chunk in bytes.chunks(size) {
                input.extend_from_slice(chunk);
                let read = notices(&mut input, &mut |message| {
                    seen.push(match message {
                        Notice::Event(watcher, revision, value) => {
                            (watcher, revision, value.to_vec())
                        }
                        _ => (0, 0, Vec::new()),
                    });
                });
                read.unwrap();
            }
            let events = [(7, 3, b"a".to_vec()), (7, 4, b"b".to_vec())];
            assert_eq!(seen[0], (0, 0, Vec::new()));
            assert_eq!(seen[1..], events);
        }
        let canceled = WatchResponse {
            canceled: true,
            ..created
        };
        let mut input = BytesMut::from(&framed(&canceled)[..]);
        assert!(notices(&mut input, &mut |_| {}).is_err());
    }
}
