//! Keeps a member that is out of service from answering the JSON APIs with quick errors.
//!
//! Patroni and python-etcd treat any answer as that of the whole cluster, and go to the next member
//! only after silence or a broken connection. They were written against etcd, which falls silent if
//! it is cut off, and exits if its disk is full.
//!
//! | the member | in place of an error, it |
//! |---|---|
//! | stops, or is out of service while a quorum of the others works | closes the connection |
//! | is out of service otherwise | stays silent. It closes the connection once it is back in service or a quorum of the others works, and sends the error if the request times out first |
//!
//! In the second case, reads, writes and keep-alives complete if the member recovers in time, unless
//! its disk is full. A client that requires a leader gets its error at once if the member knows none.

use std::time::Duration;

use hyper::StatusCode;
use tokio::time::{Instant, sleep};

use super::response::Reply;
use crate::service::Service;
use crate::tuning::ABSENCE_POLL_INTERVAL;

/// Marks a reply that must not be sent. Its connection or HTTP/2 stream is closed instead.
#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("this member leaves the request to another one")]
pub struct Withheld;

/// Returns the reply of `answer`. If that is a server error or status 429, and this member is
/// stopping or out of service, the reply is delayed or marked to close the connection, so that the
/// client tries another member. `patience` is how long the client is willing to wait, or `None` if
/// it wants each error at once.
pub(super) async fn answer(
    service: &Service,
    patience: Option<Duration>,
    answer: impl Future<Output = Reply>,
) -> Reply {
    let began = Instant::now();
    let mut reply = answer.await;
    let has_failed =
        reply.status().is_server_error() || reply.status() == StatusCode::TOO_MANY_REQUESTS;
    let is_absent = || service.is_draining() || service.sends_clients_away();
    let Some(patience) = patience.filter(|_| has_failed && is_absent()) else {
        return reply;
    };
    let deadline = began + patience.min(service.cluster.request_timeout);
    while service.sends_clients_away() && !service.node.do_others_serve() {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return reply;
        }
        sleep(left.min(ABSENCE_POLL_INTERVAL)).await;
    }
    reply.extensions_mut().insert(Withheld);
    reply
}
