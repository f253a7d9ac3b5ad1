//! A minimal gRPC client that exposes statuses and resets, and never retries.

use bytes::{Buf, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::{HeaderMap, Request};
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use varve_etcd_api::{PutRequest, PutResponse, RangeRequest, RangeResponse};

use crate::common::http::{Answer, send_as};
use crate::common::{Cluster, Member, PATIENCE};

/// The status code and message with which a call finishes.
pub(crate) type Status = (u8, String);

#[derive(Clone)]
pub(crate) struct Grpc {
    pub(crate) send: SendRequest<Bytes>,
    metadata: HeaderMap,
}

/// Starts one node, and connects to it.
pub(crate) async fn node(flags: &[&str]) -> (Cluster, Grpc) {
    let cluster = Cluster::start(1, flags);
    let grpc = Grpc::to(&cluster.members[0]).await;
    (cluster, grpc)
}

pub(crate) fn framed(message: &[u8]) -> Vec<u8> {
    [&[0], &(message.len() as u32).to_be_bytes()[..], message].concat()
}

pub(crate) fn everything() -> RangeRequest {
    RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        ..RangeRequest::default()
    }
}

impl Grpc {
    pub(crate) async fn to(member: &Member) -> Self {
        let socket = TcpStream::connect(member.endpoint()).await.unwrap();
        socket.set_nodelay(true).unwrap();
        Self::over(socket).await
    }

    pub(crate) async fn over(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> Self {
        let mut builder = h2::client::Builder::new();
        builder.initial_connection_window_size(1 << 30);
        let (send, connection) = builder.handshake(stream).await.unwrap();
        tokio::spawn(connection);
        let metadata = HeaderMap::new();
        Self { send, metadata }.with("content-type", "application/grpc")
    }

    /// Returns the same connection, for calls with this metadata.
    pub(crate) fn with(&self, name: &'static str, value: &str) -> Self {
        let mut other = self.clone();
        other.metadata.insert(name, value.parse().unwrap());
        other
    }

    /// Begins a call. A method without a package is one of `etcdserverpb`.
    pub(crate) fn open(&self, method: &str) -> Call {
        let package = if method.contains('.') {
            ""
        } else {
            "etcdserverpb."
        };
        let request = Request::post(format!("http://test/{package}{method}"));
        let mut request = request.body(()).unwrap();
        *request.headers_mut() = self.metadata.clone();
        let (head, requests) = self.send.clone().send_request(request, false).unwrap();
        Call {
            requests,
            head,
            body: None,
            unread: BytesMut::new(),
        }
    }

    /// Begins a call with its only message.
    pub(crate) fn start(&self, method: &str, request: impl Message) -> Call {
        let mut call = self.open(method);
        call.send_bytes(&framed(&request.encode_to_vec()), true);
        call
    }

    pub(crate) async fn call<R: Message + Default>(
        &self,
        method: &str,
        request: impl Message,
    ) -> Result<R, Status> {
        let mut call = self.start(method, request);
        let reply = call.next().await?;
        assert_eq!(call.status().await, (0, String::new()));
        Ok(reply)
    }

    /// Returns the revision of the put.
    pub(crate) async fn put(&self, key: &str, value: &str) -> Result<i64, Status> {
        let key = key.to_owned().into();
        let value = value.to_owned().into();
        let put = PutRequest {
            key,
            value,
            ..PutRequest::default()
        };
        let reply: PutResponse = self.call("KV/Put", put).await?;
        Ok(reply.header.unwrap().revision)
    }

    pub(crate) async fn all(&self) -> Result<RangeResponse, Status> {
        self.call("KV/Range", everything()).await
    }
}

pub(crate) struct Call {
    requests: SendStream<Bytes>,
    pub(crate) head: ResponseFuture,
    body: Option<RecvStream>,
    unread: BytesMut,
}

impl Call {
    pub(crate) fn send(&mut self, message: impl Message) {
        self.send_bytes(&framed(&message.encode_to_vec()), false);
    }

    pub(crate) fn send_bytes(&mut self, bytes: &[u8], is_last: bool) {
        // The node may have refused the call already.
        let _ = self.requests.send_data(bytes.to_vec().into(), is_last);
    }

    /// Returns the next message, or the status at the end.
    pub(crate) async fn next<R: Message + Default>(&mut self) -> Result<R, Status> {
        let message = timeout(PATIENCE, self.receive()).await.expect("no reply")?;
        Ok(R::decode(message).unwrap())
    }

    /// Discards the reply's data until the node resets the stream, and returns the reset's reason.
    pub(crate) async fn reset(self) -> Option<h2::Reason> {
        let mut body = self.head.await.unwrap().into_body();
        loop {
            if let Err(error) = body.data().await? {
                return error.reason();
            }
        }
    }

    /// Returns the status, which must come next.
    pub(crate) async fn status(&mut self) -> Status {
        self.next::<()>().await.unwrap_err()
    }

    async fn receive(&mut self) -> Result<Bytes, Status> {
        if self.body.is_none() {
            let (head, body) = (&mut self.head).await.unwrap().into_parts();
            assert_eq!(head.status, 200);
            assert_eq!(head.headers["content-type"], "application/grpc");
            if head.headers.contains_key("grpc-status") {
                return Err(status(&head.headers));
            }
            self.body = Some(body);
        }
        let body = self.body.as_mut().unwrap();
        loop {
            let length = self
                .unread
                .get(1..5)
                .map(|mut it| 5 + it.get_u32() as usize);
            if let Some(length) = length.filter(|length| self.unread.len() >= *length) {
                return Ok(self.unread.split_to(length).freeze().slice(5..));
            }
            let Some(data) = body.data().await.transpose().unwrap() else {
                return Err(status(&body.trailers().await.unwrap().unwrap()));
            };
            body.flow_control().release_capacity(data.len()).unwrap();
            self.unread.extend_from_slice(&data);
        }
    }
}

fn status(headers: &HeaderMap) -> Status {
    let text = |name| {
        headers
            .get(name)
            .map_or("", |value| value.to_str().unwrap())
    };
    (
        text("grpc-status").parse().unwrap(),
        text("grpc-message").to_owned(),
    )
}

/// Sends a request to the JSON API. Its reply may be a stream.
pub(crate) fn post(member: &Member, path: &str, body: &str) -> Answer {
    let path = format!("/v3/{path}");
    let body = ("application/json", body);
    send_as(member.client_port, "POST", &path, body)
}
