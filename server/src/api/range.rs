//! Ranges. A front writes their keys straight from the pages into its output, piece by piece. No view
//! is held between two pieces.

use std::ops::ControlFlow;
use std::sync::Arc;

use varve_engine::mvcc::{View, validate_range};
use varve_etcd_api::{RangeRequest, RangeResponse, ResponseHeader};
use varve_protocol::Request;
use varve_types::{ApiError, Check, KeyValueRef};

use super::Failure;
use super::keys::counted;
use crate::memory::Share;
use crate::metrics::{Kind, add};
use crate::paging::Position;
use crate::service::{Gate, Guarded};

/// A piece gets no further keys once it has this size.
const PIECE_BYTES: usize = 256 << 10;

/// The reply to a range request.
pub struct RangeReply {
    pub(crate) service: Guarded,
    pub(crate) header: ResponseHeader,
    range: RangeRequest,
    /// The view for the first step.
    view: Option<Arc<View>>,
    /// The cursor, and the revision of the reply.
    position: Position,
    /// Covers the keys that are collected to be sorted.
    share: Share,
}

impl RangeReply {
    /// A buffer of this size holds a piece, unless its last value is long.
    pub const PIECE_CAPACITY: usize = PIECE_BYTES * 5 / 4;

    /// Passes the reply to `begin`, and counts the request until that has ended.
    pub async fn with<T, F: Future<Output = Result<T, Failure>>>(
        gate: &Gate,
        range: RangeRequest,
        begin: impl FnOnce(Self) -> F,
    ) -> Result<T, Failure> {
        let kind = match range.serializable {
            true => Kind::SerializableRange,
            false => Kind::Range,
        };
        let answer = async { begin(Self::new(gate, range).await?).await };
        counted(gate.metrics(), kind, answer).await
    }

    async fn new(gate: &Gate, range: RangeRequest) -> Result<Self, Failure> {
        let request = range.request()?;
        validate_range(&request)?;
        let service = gate.admit(&Request::Range(request)).await?;
        let needs = |check: &mut Check<'_>| request.needs(check);
        let read = service.read(range.serializable, &needs).await?;
        Ok(Self {
            service: service.clone(),
            header: (&service.header(read.view.revision(), read.term)).into(),
            range,
            view: Some(read.view),
            position: Default::default(),
            share: Share::new(Arc::clone(&service.memory)),
        })
    }

    /// Appends keys to `out` with `write` until it is a piece. After the last key, returns the reply
    /// without its keys.
    pub async fn piece(
        &mut self,
        out: &mut Vec<u8>,
        mut write: impl FnMut(KeyValueRef<'_>, &mut Vec<u8>),
    ) -> Result<Option<RangeResponse>, Failure> {
        while out.len() < PIECE_BYTES {
            if self.view.is_none() {
                tokio::task::yield_now().await;
            }
            let end = self.step(&mut |kv| {
                write(kv, out);
                match out.len() {
                    PIECE_BYTES.. => ControlFlow::Break(()),
                    _ => ControlFlow::Continue(()),
                }
            })?;
            if end.is_some() {
                return Ok(end);
            }
        }
        Ok(None)
    }

    /// Passes keys to `take` until it breaks off, or the step has scanned its share.
    fn step(
        &mut self,
        take: &mut dyn FnMut(KeyValueRef<'_>) -> ControlFlow<()>,
    ) -> Result<Option<RangeResponse>, Failure> {
        let (request, service) = (self.range.request()?, &self.service);
        let view = match self.view.take() {
            Some(view) => view,
            None => service.next_view(&|check| request.needs(check))?,
        };
        let paging = &service.paging;
        let end = paging.step(&view, &request, &mut self.position, take);
        let end = end.map_err(|error| service.wire_error(&error, &view))?;
        if !self.share.cover(self.position.cursor.held_bytes()) {
            add(&service.metrics.memory_refusals, 1);
            return Err(ApiError::TooManyRequests.into());
        }
        Ok(end.map(|end| RangeResponse {
            header: Some(self.header.clone()),
            kvs: Vec::new(),
            more: end.more,
            count: end.count,
        }))
    }
}
