//! Varve over its binary protocol.

use std::time::Instant;

use varve_client::RawConnection;
use varve_protocol::{
    Flags, Frame, MemberAddRequest, Request, StatusResponse, WatchRequest, WatchResponse,
    WireError, decode_reply, opcode,
};
use varve_types::{
    CompactionRequest, DecodeError, DeleteRangeRequest, DeleteRangeResponse, KeyValue,
    LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RangeResponse, Reader,
    RequestOp, ResponseHeader, TxnRequest,
};

use super::chore::{Chore, ChorePage, LEASE_SECONDS, Notice};
use super::stream::open;
use super::wire::{Answers, UNSUPPORTED, Wire};
use crate::tuning::DIAL_TIMEOUT;
use crate::workload::keys::keys_end;
use crate::workload::operation::{LoadOp, OpKind, OpReply, RangeEntry};

/// The request id for administrative requests, which are not part of the measured load.
const ADMIN_ID: u64 = 1;

pub(crate) struct VarveLink {
    pub(super) raw: RawConnection,
}

impl VarveLink {
    pub(crate) async fn connect(endpoint: &str) -> Result<Self, String> {
        let opened = tokio::time::timeout(DIAL_TIMEOUT, open(endpoint, None)).await;
        let stream = opened.map_err(|_| format!("no connection within {DIAL_TIMEOUT:?}"))??;
        let raw = RawConnection::over(stream);
        Ok(Self { raw })
    }

    pub(crate) async fn perform(&mut self, chore: Chore<'_>) -> Result<ChorePage, String> {
        let request = match chore {
            Chore::Put { pairs, lease } => {
                let puts = pairs.iter().map(|(key, value)| PutRequest {
                    key,
                    value,
                    lease,
                    ..PutRequest::default()
                });
                Request::Txn(TxnRequest {
                    success: puts.map(RequestOp::Put).collect(),
                    ..TxnRequest::default()
                })
            }
            Chore::Delete { from, end } => Request::DeleteRange(DeleteRangeRequest::new(from, end)),
            Chore::Compact { revision, physical } => {
                Request::Compaction(CompactionRequest { revision, physical })
            }
            Chore::Grant(id) => {
                let ttl = LEASE_SECONDS;
                Request::LeaseGrant(LeaseGrantRequest { id, ttl })
            }
            Chore::Revoke(id) => Request::LeaseRevoke(LeaseRevokeRequest { id }),
            Chore::Defragment => Request::Defragment(varve_protocol::Empty),
            Chore::Range(from, end, limit) => range(from, end, limit),
            Chore::Status => Request::Status(varve_protocol::Empty),
            Chore::AddLearner(url) => Request::MemberAdd(MemberAddRequest {
                peer_urls: vec![url.to_owned()],
                is_learner: true,
            }),
        };
        self.raw.queue(ADMIN_ID, &request);
        let mut page = ChorePage::default();
        let mut goes_on = true;
        while goes_on {
            let received = self.frames(|frame| {
                let (header, _) = opened(frame)?;
                page.revision = header.revision;
                goes_on = frame.header.flags.has(Flags::MORE);
                if let Chore::Range(..) = chore {
                    let (_, part) = decode_reply::<RangeResponse>(frame.body).map_err(malformed)?;
                    page.kvs.extend(part.kvs);
                    page.more = part.more;
                } else if let Chore::Status = chore {
                    let status = decode_reply::<StatusResponse>(frame.body).map_err(malformed)?;
                    page.leads = status.1.leader == header.member_id;
                    page.term = header.raft_term;
                }
                Ok(())
            });
            received.await?;
        }
        Ok(page)
    }

    /// Queues watches. The request id is the number of the watcher.
    pub(super) fn watch(&mut self, watchers: &[(usize, Vec<u8>)]) {
        for (watcher, key) in watchers {
            let request = WatchRequest {
                key,
                ..WatchRequest::default()
            };
            self.raw.queue(*watcher as u64, &Request::Watch(request));
        }
    }

    /// Sends the queued requests, and passes the next batch of received frames to `take`. If `take`
    /// fails, skips the remaining frames and returns its error.
    pub(super) async fn frames(
        &mut self,
        mut take: impl FnMut(&Frame<'_>) -> Result<(), String>,
    ) -> Result<(), String> {
        let mut outcome = Ok(());
        let received = self.raw.receive(|frame| {
            if outcome.is_ok() {
                outcome = take(&frame);
            }
        });
        received.await.map_err(|error| error.to_string())?;
        outcome
    }
}

fn range<'a>(from: &'a [u8], end: &'a [u8], limit: i64) -> Request<'a> {
    Request::Range(RangeRequest {
        limit,
        ..RangeRequest::new(from, end)
    })
}

impl Wire for VarveLink {
    /// Queues a request. Its id is the index of the simulated client.
    fn queue(&mut self, slot: usize, op: &LoadOp<'_>, _: Instant) -> Result<(), String> {
        let id = slot as u64;
        match op.kind {
            OpKind::Put { .. } => self.raw.queue_put(id, op.key, op.value),
            OpKind::Get { serializable } => self.raw.queue_get(id, op.key, serializable),
            OpKind::Range { limit } => self
                .raw
                .queue(id, &range(op.key, &keys_end(op.key), limit.into())),
            OpKind::Delete => self.raw.queue(
                id,
                &Request::DeleteRange(DeleteRangeRequest::new(op.key, b"")),
            ),
            _ => return Err(UNSUPPORTED.to_owned()),
        }
        Ok(())
    }

    async fn receive(&mut self, answers: &mut Answers<'_>) -> Result<(), String> {
        self.frames(|frame| take(frame, answers)).await
    }
}

/// Decodes the answer in a frame, and reports it to `answers`.
fn take(frame: &Frame<'_>, answers: &mut Answers<'_>) -> Result<(), String> {
    let header = &frame.header;
    let slot = header.request_id as usize;
    if header.flags.has(Flags::ERROR) {
        let text = error_text(frame.body);
        return match header.opcode {
            opcode::CONNECTION => Err(text),
            _ => answers.take(slot, OpReply::Failed(&text)),
        };
    }
    let reply = match header.opcode {
        opcode::PUT => put_reply(frame.body),
        opcode::RANGE if answers.is_range(slot) => return take_range(frame, answers),
        opcode::RANGE => get_reply(frame.body),
        opcode::DELETE_RANGE => decode_reply::<DeleteRangeResponse>(frame.body)
            .map(|(header, it)| OpReply::of_deletion(it.deleted, header.revision)),
        other => return Err(format!("a reply with opcode {other}")),
    };
    answers.take(slot, reply.map_err(malformed)?)
}

/// Reports the keys in a frame, and the end of the range if no further frame follows.
fn take_range(frame: &Frame<'_>, answers: &mut Answers<'_>) -> Result<(), String> {
    let slot = frame.header.request_id as usize;
    let part = decode_reply::<RangeResponse>(frame.body);
    let (ResponseHeader { revision, .. }, part) = part.map_err(malformed)?;
    for kv in &part.kvs {
        let entry = RangeEntry {
            key: &kv.key,
            mod_revision: kv.mod_revision,
            value: &kv.value,
        };
        answers.entry(slot, &entry, revision)?;
    }
    if frame.header.flags.has(Flags::MORE) {
        return Ok(());
    }
    let more = part.more;
    answers.take(slot, OpReply::RangeEnd { revision, more })
}

fn malformed(error: DecodeError) -> String {
    format!("malformed reply: {error}")
}

/// Returns the message in the body of an error frame.
pub(crate) fn error_text(body: &[u8]) -> String {
    WireError::decode(&mut Reader::new(body)).map_or_else(
        |error| format!("an error that cannot be read: {error}"),
        |error| error.message,
    )
}

fn put_reply(body: &[u8]) -> Result<OpReply<'_>, DecodeError> {
    let header = ResponseHeader::decode(&mut Reader::new(body))?;
    Ok(OpReply::Put(header.revision))
}

/// Decodes the first key of a reply. Unlike `RangeResponse`, this does not copy the value.
fn get_reply(body: &[u8]) -> Result<OpReply<'_>, DecodeError> {
    let mut reader = Reader::new(body);
    ResponseHeader::decode(&mut reader)?;
    reader.u8("range flags")?;
    reader.i64("count")?;
    if reader.count(KeyValue::LEAST_SIZE, "key count")? == 0 {
        return Ok(OpReply::Absent);
    }
    let (mod_revision, value) = key_value(&mut reader)?;
    reader.finish()?;
    Ok(OpReply::Found(mod_revision, value))
}

/// Returns the mod revision and the value of the next key.
#[inline(always)]
fn key_value<'a>(reader: &mut Reader<'a>) -> Result<(i64, &'a [u8]), DecodeError> {
    reader.i64("create_revision")?;
    let mod_revision = reader.i64("mod_revision")?;
    reader.i64("version")?;
    reader.i64("lease")?;
    reader.bytes("key")?;
    Ok((mod_revision, reader.bytes("value")?))
}

/// Returns the header of a reply and a reader for the rest. Fails if the reply is an error.
#[inline]
fn opened<'a>(frame: &Frame<'a>) -> Result<(ResponseHeader, Reader<'a>), String> {
    if frame.header.flags.has(Flags::ERROR) {
        return Err(error_text(frame.body));
    }
    let mut reader = Reader::new(frame.body);
    let header = ResponseHeader::decode(&mut reader).map_err(malformed)?;
    Ok((header, reader))
}

/// Passes the watch messages in a frame to `take`. Unlike [`WatchResponse`], this does not copy the
/// events.
pub(super) fn notices(frame: &Frame<'_>, take: &mut impl FnMut(Notice<'_>)) -> Result<(), String> {
    /// The tag byte, right after the response header, that marks a watch response as carrying events.
    const EVENTS: u8 = 1;
    let (_, mut reader) = opened(frame)?;
    let watcher = frame.header.request_id as usize;
    let mut read_events = || {
        reader.u8("watch response")?;
        for _ in 0..reader.count(KeyValue::LEAST_SIZE, "event count")? {
            reader.u8("event kind")?;
            let (revision, value) = key_value(&mut reader)?;
            if reader.u8("presence")? != 0 {
                return Err(reader.error("previous value"));
            }
            take(Notice::Event(watcher, revision, value));
        }
        reader.finish()
    };
    if frame.body.get(ResponseHeader::SIZE) == Some(&EVENTS) {
        return read_events().map_err(malformed);
    }
    match WatchResponse::decode(&mut reader).map_err(malformed)? {
        WatchResponse::Created => take(Notice::Opened),
        WatchResponse::Canceled(error) => return Err(error.message),
        WatchResponse::Progress | WatchResponse::Events(_) => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use varve_protocol::{Decoder, Step, encode_get_reply, encode_put_reply, encode_watch};
    use varve_types::{ApiError, Event, EventKind, KeyValueRef};

    fn body(frame: &[u8]) -> &[u8] {
        match Decoder::new(1 << 20).step(frame) {
            Ok(Step::Frame(frame, _)) => frame.body,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_driver_decodes_the_replies_that_the_protocol_crate_encodes() {
        let header = ResponseHeader {
            revision: 9,
            ..ResponseHeader::default()
        };
        let mut out = Vec::new();
        encode_put_reply(&mut out, 4, &header);
        assert!(matches!(put_reply(body(&out)), Ok(OpReply::Put(9))));
        out.clear();
        encode_get_reply(&mut out, 4, &header, None);
        assert!(matches!(get_reply(body(&out)), Ok(OpReply::Absent)));
        out.clear();
        let kv = KeyValueRef {
            key: b"k",
            mod_revision: 7,
            value: b"v",
            ..KeyValueRef::default()
        };
        encode_get_reply(&mut out, 4, &header, Some(kv));
        assert!(matches!(get_reply(body(&out)), Ok(OpReply::Found(7, b"v"))));
        assert!(get_reply(&body(&out)[..60]).is_err());
    }

    /// Returns the messages in the frame of a response, and the outcome.
    fn messages(response: &WatchResponse) -> (Vec<String>, Result<(), String>) {
        let mut out = Vec::new();
        encode_watch(&mut out, 7, &ResponseHeader::default(), response);
        let Ok(Step::Frame(frame, _)) = Decoder::new(1 << 20).step(&out) else {
            panic!("no frame")
        };
        let mut seen = Vec::new();
        let outcome = notices(&frame, &mut |message| {
            seen.push(match message {
                Notice::Opened => "opened".to_owned(),
                Notice::Event(watcher, revision, value) => {
                    format!("{watcher} {revision} {}", value.escape_ascii())
                }
            });
        });
        (seen, outcome)
    }

    #[test]
    fn watch_frames_are_decoded_as_creations_events_or_cancellation_errors() {
        let event = |revision, value: &[u8]| Event {
            kind: EventKind::Put,
            kv: KeyValue {
                key: b"k".to_vec(),
                mod_revision: revision,
                value: value.to_vec(),
                ..KeyValue::default()
            },
            prev_kv: None,
        };
        let events = WatchResponse::Events(vec![event(3, b"a"), event(4, b"b")]);
        let seen = ["7 3 a", "7 4 b"].map(str::to_owned).to_vec();
        assert_eq!(messages(&events), (seen, Ok(())));
        let opened = vec!["opened".to_owned()];
        assert_eq!(messages(&WatchResponse::Created), (opened, Ok(())));
        let canceled = WatchResponse::Canceled(ApiError::WatchCanceled.into());
        assert!(messages(&canceled).1.is_err());
    }
}
