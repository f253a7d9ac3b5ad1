//! Range replies in JSON. A long reply is sent in chunks, each as soon as the client has read the
//! previous one.

use hyper::body::Bytes;
use varve_etcd_api::json::{self, Style};

use super::{BodyResult, whole};
use crate::api::{Failure, RangeReply};
use crate::frontend::http::body::{Pieces, Sender};
use crate::runtime::task::boxed;
use crate::telemetry::metrics::add;

pub(super) async fn answer(reply: RangeReply) -> BodyResult {
    let service = reply.service.clone();
    let mut out = Vec::with_capacity(512);
    json::object(Style::Gateway, &mut out, |object| {
        object.value("header", &reply.header);
    });
    // Reopen the JSON object, because more fields follow.
    out.pop();
    let has_keys = false;
    let mut reply = PartialReply { reply, has_keys };
    if reply.piece(&mut out).await? {
        return whole(&service, out, false);
    }
    let first = service.account().keep(out)?;
    let (pieces, body) = Pieces::new();
    tokio::spawn(boxed(reply.send(first, pieces)));
    Ok(body)
}

/// A range reply that is being encoded chunk by chunk.
struct PartialReply {
    reply: RangeReply,
    has_keys: bool,
}

impl PartialReply {
    /// Appends keys until `out` holds a full chunk. Returns whether the reply is complete.
    async fn piece(&mut self, out: &mut Vec<u8>) -> Result<bool, Failure> {
        let has_keys = &mut self.has_keys;
        let end = self.reply.piece(out, |kv, out| {
            if std::mem::replace(has_keys, true) {
                out.push(b',');
            } else {
                out.extend_from_slice(b",\"kvs\":[");
            }
            json::key_value(kv, out);
        });
        let Some(end) = end.await? else {
            return Ok(false);
        };
        if self.has_keys {
            out.push(b']');
        }
        if end.more {
            out.extend_from_slice(b",\"more\":true");
        }
        if end.count != 0 {
            out.extend_from_slice(format!(",\"count\":\"{}\"", end.count).as_bytes());
        }
        out.push(b'}');
        Ok(true)
    }

    /// Sends the chunk `first`, and then the remaining chunks. An error aborts the reply, because
    /// its status is sent already.
    async fn send(mut self, first: Bytes, pieces: Sender) {
        let mut piece = Ok(first);
        let mut is_last = false;
        while pieces.send(piece).await.is_ok() && !is_last {
            piece = self.next(&mut is_last).await.inspect_err(|failure| {
                add(&self.reply.service.metrics.own().failed, 1);
                tracing::debug!("broke off the reply to a range: {}", failure.message);
                is_last = true;
            });
        }
    }

    /// Returns the next chunk of the range reply.
    async fn next(&mut self, is_last: &mut bool) -> Result<Bytes, Failure> {
        let mut out = Vec::with_capacity(RangeReply::PIECE_CAPACITY);
        *is_last = self.piece(&mut out).await?;
        Ok(self.reply.service.account().keep_soon(out).await?)
    }
}
