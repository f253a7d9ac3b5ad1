//! Range requests. A frontend encodes the keys directly from the store's pages into its output, one
//! chunk at a time. No read view is held between two chunks.

use std::sync::Arc;
use std::time::Instant;

use varve_engine::mvcc::{BorrowedView, RangeEnd, validate_range};
use varve_etcd_api::{RangeRequest, RangeResponse, ResponseHeader};
use varve_protocol::Request;
use varve_types::{ApiError, KeyValueRef};

use super::Failure;
use super::keys::counted;
use crate::history::paging::ReplyProgress;
use crate::memory::Share;
use crate::service::{Gate, Guarded, PIECE_BYTES, cold, is_plain_get};
use crate::telemetry::metrics::{Kind, add};

/// Room for the fields that follow the last key of a reply.
const CLOSING_BYTES: usize = 128;

/// Reserves room for one more key of `bytes`. A long reply gets a whole chunk at once, because doubling
/// its buffer would copy each value once more.
fn make_room(out: &mut Vec<u8>, bytes: usize) {
    if out.len() >= PIECE_BYTES / 16 {
        out.reserve_exact(RangeReply::PIECE_CAPACITY.saturating_sub(out.len()));
    }
    out.reserve(bytes + CLOSING_BYTES);
}

fn kind_of(range: &RangeRequest) -> Kind {
    if range.serializable {
        Kind::SerializableRange
    } else {
        Kind::Range
    }
}

/// Returns the fields of a reply other than its keys.
fn closing(header: ResponseHeader, end: RangeEnd) -> RangeResponse {
    RangeResponse {
        header: Some(header),
        kvs: Vec::new(),
        more: end.more,
        count: end.count,
    }
}

/// Returns whether `range` is a valid request for the newest version of one key.
pub fn is_get(range: &RangeRequest) -> bool {
    range
        .request()
        .is_ok_and(|request| is_plain_get(&request) && validate_range(&request).is_ok())
}

/// Answers a [get](is_get) as [`RangeReply::piece`] does. Unless the get is serializable, the caller
/// must know that this member has applied each write that was acknowledged before it `started`.
///
/// Returns `None` if the get fails or needs waiting. The caller then uses a [`RangeReply`] with a new gate.
pub fn get_at_once(
    gate: &Gate,
    range: &RangeRequest,
    started: Instant,
    out: &mut Vec<u8>,
    write: impl Fn(KeyValueRef<'_>, &mut Vec<u8>),
) -> Option<RangeResponse> {
    let request = range.request().ok()?;
    let (service, view) = gate.read_at_once(&Request::Range(request), range.serializable)?;
    if cold::is_cold_get(&view, &request) {
        return None;
    }
    let end = service.range_piece(Some(&view), &request, &mut ReplyProgress::default(), |kv| {
        make_room(out, kv.encoded_len());
        write(kv, out);
        out.len()
    });
    let end = end.ok()??;
    counted(&service.metrics, kind_of(range), started)(true);
    let header = service.header(view.revision(), service.term());
    Some(closing((&header).into(), end))
}

/// The reply to a range request.
pub struct RangeReply {
    pub(crate) service: Guarded,
    pub(crate) header: ResponseHeader,
    range: RangeRequest,
    /// The read view of the store from which the first keys are read. `None` once reading has begun.
    view: Option<BorrowedView>,
    /// The progress of the range scan: its cursor, and the revision at which it reads.
    position: ReplyProgress,
    /// The memory reservation for the keys that a sorted range read buffers before it sends them.
    share: Option<Share>,
}

impl RangeReply {
    /// Buffer capacity in bytes for one chunk of a range reply. A chunk fits unless its last value is long.
    pub const PIECE_CAPACITY: usize = PIECE_BYTES * 5 / 4;

    /// Starts a range read, and passes its reply to `begin`. The metrics count the request as
    /// running until `begin` has finished.
    pub async fn with<T, F: Future<Output = Result<T, Failure>>>(
        gate: &Gate,
        range: RangeRequest,
        begin: impl FnOnce(Self) -> F,
    ) -> Result<T, Failure> {
        let answered = counted(&gate.node().metrics, kind_of(&range), Instant::now());
        let answer = async { begin(Self::new(gate, range).await?).await }.await;
        answered(answer.is_ok());
        answer
    }

    async fn new(gate: &Gate, range: RangeRequest) -> Result<Self, Failure> {
        let request = range.request()?;
        validate_range(&request)?;
        let (service, mut view) = gate
            .read(&Request::Range(request), range.serializable)
            .await?;
        if cold::is_cold_get(&view, &request) {
            drop(view);
            Box::pin(service.fetch(request.key.to_vec())).await;
            view = service.next_view(&|check| request.needs(check))?.into();
        }
        Ok(Self {
            service: service.clone(),
            header: (&service.header(view.revision(), service.term())).into(),
            range,
            view: Some(view),
            position: Default::default(),
            share: None,
        })
    }

    /// Appends keys to `out` with `write` until `out` holds a full chunk of the reply. After the
    /// last key, returns a response with the reply's other fields, and no keys.
    pub async fn piece(
        &mut self,
        out: &mut Vec<u8>,
        mut write: impl FnMut(KeyValueRef<'_>, &mut Vec<u8>),
    ) -> Result<Option<RangeResponse>, Failure> {
        let request = self.range.request()?;
        let service = &self.service;
        while out.len() < PIECE_BYTES {
            if self.view.is_none() {
                tokio::task::yield_now().await;
            }
            let mut _permit = None;
            if !request.range_end.is_empty() && service.node.view().may_wait(None) {
                _permit = Some(service.memory.cold_scans.wait(1).await);
            }
            let first = self.view.take();
            let position = &mut self.position;
            let end = service.range_piece(first.as_deref(), &request, position, |kv| {
                make_room(out, kv.encoded_len());
                write(kv, out);
                out.len()
            })?;
            let held = position.cursor.held_bytes();
            if held > 0 && self.share.is_none() {
                self.share = Some(Share::new(Arc::clone(&service.memory)));
            }
            if self.share.as_mut().is_some_and(|share| !share.cover(held)) {
                add(&service.metrics.memory_refusals, 1);
                return Err(ApiError::TooManyRequests.into());
            }
            if let Some(end) = end {
                if out.capacity() >= Self::PIECE_CAPACITY && out.len() < PIECE_BYTES / 4 {
                    out.shrink_to(out.len() + CLOSING_BYTES);
                }
                return Ok(Some(closing(self.header.clone(), end)));
            }
        }
        Ok(None)
    }
}
