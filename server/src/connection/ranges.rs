//! Answers range requests in pieces of bounded size.
//!
//! A range pauses when it has filled [`PIECE_BYTES`] of output or scanned its share of
//! keys. It continues after the other requests had their turn and the output is sent, so
//! a reply of any size needs memory for one piece only.
//!
//! A paused range holds no view, so a client that stops reading keeps no old pages in
//! use. It continues in the newest view at its original revision. If that revision is compacted
//! meanwhile, the member keeps its history while the client makes progress
//! ([`Paging`](crate::service::Paging)). The same holds for a client that reads a range page by
//! page with a limit. If the keys are requested in another order, all of them are collected and
//! sorted first.

use std::ops::ControlFlow;
use std::sync::Arc;

use varve_engine::mvcc::View;
use varve_protocol::{RangeWriter, encode_error, encode_get_reply, opcode};
use varve_types::{Check, KeyValueRef, RangeRequest, ResponseHeader};

use super::slow::ReadTimes;
use crate::paging::Position;
use crate::service::{Guarded, Service};

/// A range pauses after this much output.
const PIECE_BYTES: usize = 256 << 10;

/// A range with an incomplete reply.
pub(crate) struct PausedRange {
    request_id: u64,
    header: ResponseHeader,
    key: Vec<u8>,
    range_end: Vec<u8>,
    /// The request without its borrowed parts.
    rest: RangeRequest<'static>,
    /// The cursor, and the revision of the reply.
    position: Position,
    pub(super) times: ReadTimes,
    pub(super) reply_bytes: usize,
}

/// Answers `request`. Returns the rest if the reply does not fit into one piece.
pub(crate) fn answer(
    service: &Service,
    out: &mut Vec<u8>,
    view: &Arc<View>,
    (request_id, times): (u64, ReadTimes),
    header: ResponseHeader,
    request: &RangeRequest<'_>,
) -> Option<PausedRange> {
    let start = out.len();
    if is_plain_get(request) {
        let found = view.get(request.key, |kv| {
            encode_get_reply(out, request_id, &header, Some(kv));
        });
        match found {
            Ok(Some(())) => {}
            Ok(None) => encode_get_reply(out, request_id, &header, None),
            Err(error) => {
                out.truncate(start);
                encode_error(
                    out,
                    opcode::RANGE,
                    request_id,
                    &service.wire_error(&error, view),
                );
            }
        }
        return None;
    }
    let mut position = Default::default();
    if piece(
        service,
        out,
        view,
        request_id,
        header,
        request,
        &mut position,
    ) {
        return None;
    }
    Some(PausedRange {
        request_id,
        header,
        key: request.key.to_vec(),
        range_end: request.range_end.to_vec(),
        rest: detached(request),
        position,
        times,
        reply_bytes: out.len() - start,
    })
}

impl PausedRange {
    pub(crate) fn request_id(&self) -> u64 {
        self.request_id
    }

    pub(super) fn request(&self) -> RangeRequest<'_> {
        RangeRequest {
            key: &self.key,
            range_end: &self.range_end,
            ..self.rest
        }
    }

    /// Returns the memory of the keys that are collected to be sorted.
    pub(crate) fn held_bytes(&self) -> usize {
        self.position.cursor.held_bytes()
    }

    /// Appends the next piece, read from `view`. Returns whether the reply is complete.
    pub(crate) fn resume(
        &mut self,
        service: &Guarded,
        out: &mut Vec<u8>,
        view: &Arc<View>,
    ) -> bool {
        let mut position = std::mem::take(&mut self.position);
        let request = self.request();
        let (id, header) = (self.request_id, self.header);
        // The client may have lost access since the last piece.
        let needs = |check: &mut Check<'_>| request.needs(check);
        if let Err(error) = service.check(service.auth().as_deref(), view, &needs) {
            encode_error(out, opcode::RANGE, id, &error);
            return true;
        }
        let is_complete = piece(service, out, view, id, header, &request, &mut position);
        self.position = position;
        is_complete
    }
}

/// Appends one piece of the reply, or an error. Returns whether the reply is complete.
fn piece(
    service: &Service,
    out: &mut Vec<u8>,
    view: &Arc<View>,
    request_id: u64,
    header: ResponseHeader,
    request: &RangeRequest<'_>,
    position: &mut Position,
) -> bool {
    let start = out.len();
    let mut writer = RangeWriter::new(out, request_id, header);
    let mut bytes = 0;
    let mut visit = |kv: KeyValueRef<'_>| {
        writer.push(kv);
        bytes += kv.encoded_len();
        if bytes >= PIECE_BYTES {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    };
    let end = service.paging.step(view, request, position, &mut visit);
    match end {
        Ok(Some(end)) => writer.finish(end.count, end.more),
        Ok(None) if bytes > 0 => writer.finish_part(),
        Ok(None) => out.truncate(start),
        Err(error) => {
            out.truncate(start);
            encode_error(
                out,
                opcode::RANGE,
                request_id,
                &service.wire_error(&error, view),
            );
            return true;
        }
    }
    matches!(end, Ok(Some(_)))
}

/// Returns whether the request is for one key at the newest revision. Such a reply is
/// encoded directly from the page.
fn is_plain_get(request: &RangeRequest<'_>) -> bool {
    request.range_end.is_empty()
        && request.revision <= 0
        && !request.keys_only
        && !request.count_only
        && request.min_mod_revision == 0
        && request.max_mod_revision == 0
        && request.min_create_revision == 0
        && request.max_create_revision == 0
}

/// Copies the request without its borrowed parts.
fn detached(request: &RangeRequest<'_>) -> RangeRequest<'static> {
    RangeRequest {
        key: &[],
        range_end: &[],
        limit: request.limit,
        revision: request.revision,
        sort_order: request.sort_order,
        sort_target: request.sort_target,
        serializable: request.serializable,
        keys_only: request.keys_only,
        count_only: request.count_only,
        min_mod_revision: request.min_mod_revision,
        max_mod_revision: request.max_mod_revision,
        min_create_revision: request.min_create_revision,
        max_create_revision: request.max_create_revision,
    }
}
