//! Encodes errors as etcd's gRPC gateway does.

use hyper::StatusCode;
use hyper::body::Bytes;
use varve_etcd_api::json::{self, Style};
use varve_types::ApiError;

use crate::api::{Failure, code};
use crate::frontend::http::response::{JSON, Reply, reply};

/// Returns the HTTP reply for a failure.
pub(super) fn refusal(failure: &Failure) -> Reply {
    reply(status(failure.code), JSON, body(failure))
}

/// Returns the body of the HTTP reply for a failure.
pub(super) fn body(failure: &Failure) -> Vec<u8> {
    let mut body = Vec::new();
    json::object(Style::Gateway, &mut body, |object| {
        object.field("error", &failure.message);
        object.field("code", &u32::from(failure.code));
        object.field("message", &failure.message);
    });
    body
}

/// Returns the error message for a stream whose HTTP status has already been sent.
pub(super) fn line(failure: &Failure) -> Option<Bytes> {
    let mut out = Vec::new();
    let status = status(failure.code);
    json::object(Style::Gateway, &mut out, |object| {
        object.object("error", |object| {
            object.field("grpc_code", &u32::from(failure.code));
            object.field("http_code", &u32::from(status.as_u16()));
            // etcd 3.6 has only `code` and `message`.
            object.field("code", &u32::from(failure.code));
            object.field("message", &failure.message);
            let reason = status.canonical_reason().unwrap_or_default();
            object.field("http_status", &reason.to_owned());
        });
    });
    out.push(b'\n');
    Some(out.into())
}

/// Like [`line`], but returns `None` if the client should open its stream again, here or at another member.
/// The connection is then broken, because clients written for etcd take an error line as final.
pub(super) fn line_unless_resumable(failure: &Failure) -> Option<Bytes> {
    if failure.is(ApiError::LeaderChanged) || failure.is(ApiError::Stopped) {
        return None;
    }
    line(failure)
}

fn status(code: u8) -> StatusCode {
    match code {
        code::CANCELED => StatusCode::REQUEST_TIMEOUT,
        code::INVALID_ARGUMENT | code::FAILED_PRECONDITION | 11 => StatusCode::BAD_REQUEST,
        code::DEADLINE_EXCEEDED => StatusCode::GATEWAY_TIMEOUT,
        code::NOT_FOUND => StatusCode::NOT_FOUND,
        6 | 10 => StatusCode::CONFLICT,
        7 => StatusCode::FORBIDDEN,
        code::RESOURCE_EXHAUSTED => StatusCode::TOO_MANY_REQUESTS,
        code::UNIMPLEMENTED => StatusCode::NOT_IMPLEMENTED,
        code::UNAVAILABLE => StatusCode::SERVICE_UNAVAILABLE,
        16 => StatusCode::UNAUTHORIZED,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
