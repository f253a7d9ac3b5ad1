//! The v3 JSON API over HTTP, which etcd and Varve both serve.
//!
//! HTTP/1 answers one request at a time, so each client has a connection of its own.

use std::cell::RefCell;
use std::time::Instant;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use futures_util::future::try_join_all;
use http_body_util::{BodyExt, Full};
use hyper::Request;
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::HOST;
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use varve_harness::http::authority;

use super::stream::open;
use super::wire::{Answers, UNSUPPORTED, Wire, drive};
use crate::workload::operation::{LoadOp, OpKind, OpReply};
use crate::workload::pace::OpPace;
use crate::workload::slots::{ClientSlot, Worker};

pub(crate) struct JsonLink {
    endpoint: String,
}

/// The parts of a reply that are checked.
#[derive(Deserialize)]
struct Answer {
    header: Header,
    #[serde(default)]
    kvs: Vec<Found>,
}

#[derive(Deserialize)]
struct Header {
    revision: String,
}

#[derive(Deserialize)]
struct Found {
    mod_revision: String,
    #[serde(default)]
    value: String,
}

impl JsonLink {
    pub(crate) async fn connect(endpoint: &str) -> Result<Self, String> {
        connect(endpoint).await?;
        let endpoint = endpoint.to_owned();
        Ok(Self { endpoint })
    }

    /// Runs the load as [`super::LoadLink::drive`] does. Each client sends its next request as soon
    /// as it has an answer.
    pub(crate) async fn drive(
        &self,
        all: &mut [ClientSlot],
        by: &RefCell<Worker>,
    ) -> Result<(), String> {
        let clients = all.chunks_mut(1).map(|slot| async {
            let mut wire = JsonWire {
                sender: connect(&self.endpoint).await?,
                authority: authority(&self.endpoint),
                request: Request::default(),
            };
            drive(&mut wire, slot, &mut OpPace::Closed, by).await
        });
        try_join_all(clients).await.map(drop)
    }
}

/// The HTTP connection of one client. In a closed-loop load, nothing cancels the wait for its
/// answer.
struct JsonWire<'a> {
    sender: SendRequest<Full<Bytes>>,
    authority: &'a str,
    request: Request<Full<Bytes>>,
}

impl Wire for JsonWire<'_> {
    async fn receive(&mut self, answers: &mut Answers<'_>) -> Result<(), String> {
        let reply = self.sender.send_request(std::mem::take(&mut self.request));
        let (head, body) = reply.await.map_err(|error| error.to_string())?.into_parts();
        let body = body.collect().await.map_err(|error| error.to_string())?;
        let body = body.to_bytes();
        let text = || String::from_utf8_lossy(&body);
        // Take the arrival time here, so that the latency excludes decoding the answer.
        answers.now();
        if !head.status.is_success() {
            return answers.take(0, OpReply::Failed(&text()));
        }
        complete(answers, &body).map_err(|error| format!("malformed reply: {error}: {}", text()))
    }

    fn queue(&mut self, _: usize, op: &LoadOp<'_>, _: Instant) -> Result<(), String> {
        let key = BASE64.encode(op.key);
        let (path, body) = match op.kind {
            OpKind::Put { .. } => {
                let value = BASE64.encode(op.value);
                let body = format!(r#"{{"key":"{key}","value":"{value}"}}"#);
                ("/v3/kv/put", body)
            }
            OpKind::Get { serializable } => {
                let body = format!(r#"{{"key":"{key}","serializable":{serializable}}}"#);
                ("/v3/kv/range", body)
            }
            _ => return Err(UNSUPPORTED.to_owned()),
        };
        let request = Request::post(path).header(HOST, self.authority);
        let request = request.body(Full::new(Bytes::from(body)));
        self.request = request.map_err(|error| error.to_string())?;
        Ok(())
    }
}

async fn connect(endpoint: &str) -> Result<SendRequest<Full<Bytes>>, String> {
    let stream = open(endpoint, Some("http/1.1")).await?;
    let opened = http1::handshake(TokioIo::new(stream)).await;
    let (sender, connection) = opened.map_err(|error| error.to_string())?;
    // The connection task exits when the sender is dropped.
    tokio::spawn(connection);
    Ok(sender)
}

fn complete(answers: &mut Answers<'_>, body: &[u8]) -> Result<(), Box<dyn std::error::Error>> {
    let answer: Answer = serde_json::from_slice(body)?;
    let value;
    let reply = match (answers.kind(0)?, answer.kvs.first()) {
        (OpKind::Put { .. }, _) => OpReply::Put(answer.header.revision.parse()?),
        (_, None) => OpReply::Absent,
        (_, Some(found)) => {
            value = BASE64.decode(&found.value)?;
            OpReply::Found(found.mod_revision.parse()?, &value)
        }
    };
    Ok(answers.take(0, reply)?)
}
