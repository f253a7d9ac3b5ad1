//! Streams a snapshot to a client.
//!
//! A client that is too slow gets an error, and the view is released.

use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use std::time::Instant;

use tokio::time::Sleep;
use varve_engine::backend::Applied;
use varve_engine::mvcc::{SnapshotInfo, SnapshotSource};
use varve_protocol::{
    ErrorCode, FrameHeader, SnapshotBase, WireError, encode_error, encode_stream_part,
};
use varve_types::{ApiError, ResponseHeader};

use super::Connection;
use crate::metrics::Metrics;
use crate::service::snapshots::{CHUNK_BYTES, LEAST_BYTES_PER_SECOND, PATIENCE, due};

/// A snapshot in transfer.
pub(super) struct SnapshotOut {
    request_id: u64,
    opcode: u8,
    header: ResponseHeader,
    source: SnapshotSource,
    /// Bytes that the client allows to send. `None` without flow control.
    credit: Option<i64>,
    started: Instant,
    last: Instant,
    bytes: u64,
    due: Pin<Box<Sleep>>,
}

impl Connection {
    /// Starts to send the newest state, or the changes since `base`.
    pub(super) fn open_snapshot(
        &mut self,
        request: &FrameHeader,
        credit: u32,
        base: Option<SnapshotBase>,
    ) -> Result<(), WireError> {
        if self.streams.snapshot.is_some() {
            let text = "a connection can stream only one snapshot at a time";
            return Err(WireError::new(ErrorCode::TooManyInFlight, text));
        }
        let (service, now) = (&self.service, Instant::now());
        let view = service.node.view();
        let source = match base {
            None => SnapshotSource::new(Arc::clone(&view)),
            Some(base) => {
                let older = SnapshotInfo {
                    applied: Applied {
                        index: base.index,
                        ..Applied::default()
                    },
                    revision: base.revision,
                    hash: base.hash,
                    ..SnapshotInfo::default()
                };
                let source = SnapshotSource::since(Arc::clone(&view), &older);
                source.map_err(|error| service.wire_error(&error, &view))?
            }
        };
        self.streams.snapshot = Some(SnapshotOut {
            request_id: request.request_id,
            opcode: request.opcode,
            header: service.header(view.revision(), service.term()),
            source,
            credit: (credit > 0).then_some(i64::from(credit)),
            started: now,
            last: now,
            bytes: 0,
            due: Box::pin(tokio::time::sleep_until((now + PATIENCE).into())),
        });
        Ok(())
    }
}

impl SnapshotOut {
    /// Returns id and opcode of the request.
    pub(super) fn request(&self) -> (u64, u8) {
        (self.request_id, self.opcode)
    }

    /// Adds credit, if `request_id` is this snapshot's.
    pub(super) fn add_credit(&mut self, request_id: u64, bytes: u32) {
        if let Some(credit) = &mut self.credit
            && request_id == self.request_id
        {
            *credit = credit.saturating_add(bytes.into());
        }
    }

    /// Returns whether the client accepts more.
    pub(super) fn may_send(&self) -> bool {
        self.credit.is_none_or(|credit| credit > 0)
    }

    /// Appends the next chunk. Returns whether it was the last.
    pub(super) fn send(&mut self, metrics: &Metrics, out: &mut Vec<u8>) -> bool {
        // Reading a chunk may wait for the disk, and the last one counts all entries.
        let next = tokio::task::block_in_place(|| self.source.next_chunk(CHUNK_BYTES));
        let failed = match next {
            Ok(Some(chunk)) => {
                let length = chunk.len();
                let is_last = self.source.is_done();
                encode_stream_part(out, self.request(), &self.header, &chunk, is_last);
                if let Some(credit) = &mut self.credit {
                    *credit = credit.saturating_sub_unsigned(length as u64);
                }
                self.last = Instant::now();
                self.bytes += length as u64;
                if is_last {
                    let took = (self.last - self.started).as_millis();
                    metrics.snapshot_ms.record(took as u64);
                }
                return is_last;
            }
            Ok(None) => WireError::internal("a snapshot continued after its end"),
            Err(error) => {
                tracing::error!("cannot read a snapshot from the store: {error}");
                WireError::internal(error.to_string())
            }
        };
        encode_error(out, self.opcode, self.request_id, &failed);
        true
    }

    /// Ends the snapshot if the client is too slow. Otherwise wakes the task when it is
    /// time to check again.
    pub(super) fn poll_overdue(&mut self, context: &mut Context<'_>, out: &mut Vec<u8>) -> bool {
        while self.due.as_mut().poll(context).is_ready() {
            let due = due(self.started, self.last, self.bytes);
            if Instant::now() >= due {
                let text = format!(
                    "{}: the snapshot was taken in too slowly (nothing for {PATIENCE:?}, or less \
                     than {LEAST_BYTES_PER_SECOND} bytes a second); ask again",
                    ApiError::Timeout
                );
                tracing::warn!("{text}");
                let error = WireError::new(ErrorCode::Api(ApiError::Timeout), text);
                encode_error(out, self.opcode, self.request_id, &error);
                return true;
            }
            self.due.as_mut().reset(due.into());
        }
        false
    }
}
