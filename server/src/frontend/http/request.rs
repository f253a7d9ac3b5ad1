//! Reads requests, with memory from the budget that all clients share.

use std::sync::Arc;

use http_body_util::BodyExt;
use hyper::Request;
use tokio::time::{Instant, timeout};
use varve_types::ApiError;

use crate::frontend::http::body::Incoming;
use crate::memory::Share;
use crate::service::Service;
use crate::telemetry::metrics::add;
use crate::tuning::HTTP_REQUEST_TIMEOUT;

/// Maximum bytes of an oversized request that are read and discarded. Many clients send everything before
/// they read the refusal.
const DISCARDED_BYTES: usize = 16 << 20;

/// Why a request could not be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReadError {
    #[error("the body is longer than {limit} bytes")]
    TooLong { limit: usize },
    /// The memory budget is used up.
    #[error("{}", ApiError::TooManyRequests)]
    NoMemory,
    /// The client stopped sending the body, or disconnected.
    #[error("{0}")]
    Broken(String),
}

/// Returns the body of a request that is always short. Fails if it is longer than `limit`.
pub(super) async fn read_short(
    service: &Service,
    request: Request<Incoming>,
    limit: usize,
) -> Result<Vec<u8>, ReadError> {
    let mut share = Share::new(Arc::clone(&service.memory));
    read(service, request, limit, 1, &mut share).await
}

/// Reads the body of a request, up to `limit` bytes. Reserves memory in `share` for `copies` copies
/// of it.
pub(super) async fn read(
    service: &Service,
    request: Request<Incoming>,
    limit: usize,
    copies: usize,
    share: &mut Share,
) -> Result<Vec<u8>, ReadError> {
    let mut incoming = request.into_body();
    let mut body = Vec::new();
    let mut length = 0;
    let began = Instant::now();
    loop {
        let Ok(frame) = timeout(HTTP_REQUEST_TIMEOUT, incoming.frame()).await else {
            let text = format!("no part of the body has arrived for {HTTP_REQUEST_TIMEOUT:?}");
            return Err(ReadError::Broken(text));
        };
        let Some(frame) = frame else { break };
        let frame = frame.map_err(|error| ReadError::Broken(error.to_string()))?;
        let Ok(data) = frame.into_data() else {
            continue;
        };
        length += data.len();
        let is_slow = began.elapsed() > HTTP_REQUEST_TIMEOUT;
        if length > limit + DISCARDED_BYTES || (length > limit && is_slow) {
            return Err(ReadError::TooLong { limit });
        }
        if length > limit {
            body = Vec::new();
            continue;
        }
        // A slow client keeps its memory only while no other client needs it.
        if (is_slow && service.memory.is_scarce()) || !share.cover(copies * length) {
            add(&service.metrics.memory_refusals, 1);
            return Err(ReadError::NoMemory);
        }
        body.extend_from_slice(&data);
    }
    if length > limit {
        return Err(ReadError::TooLong { limit });
    }
    Ok(body)
}
