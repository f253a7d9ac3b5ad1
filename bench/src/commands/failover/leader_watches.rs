//! Watches that require a leader, as those of kube-apiserver and `etcdctl watch` do. Go's client reopens
//! such a watch after a broken stream, and ends it for good after the error `no leader`.

use std::cell::Cell;
use std::future::pending;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::sleep;
use varve_etcd_api::WatchRequest;
use varve_types::ApiError;

use crate::drivers::balancer::Balancer;
use crate::drivers::etcd::{WATCH, framed, next_chunk};
use crate::tuning::WATCH_REOPEN_STEP;

/// The number of watches. A third of them is at each member.
pub(super) const WATCHES: u32 = 48;

/// Runs the watches, and counts those that end.
pub(super) async fn run(client: &Balancer, ended: &Cell<usize>) -> ! {
    let watch = async |number: u32| {
        while !is_refused(client).await.unwrap_or(false) {
            // Clients at different distances notice a failure one after the other.
            sleep(WATCH_REOPEN_STEP * number).await;
        }
        ended.set(ended.get() + 1);
    };
    join_all((1..=WATCHES).map(watch)).await;
    pending().await
}

/// Watches a key until the stream ends. Returns whether its status is `no leader`, or `None` if it
/// broke without a status.
async fn is_refused(client: &Balancer) -> Option<bool> {
    let mut request = WatchRequest::default();
    request.create_request.get_or_insert_default().key = Bytes::from_static(b"quiet");
    let response = client.stream_with(&[("hasleader", "true")], WATCH, framed(&request));
    let (head, mut body) = response.await?.into_parts();
    while next_chunk(&mut body).await.is_some() {}
    // A call that fails at once has its status in the headers.
    let status = body.trailers().await.ok()?.unwrap_or(head.headers);
    Some(*status.get("grpc-message")? == ApiError::NoLeader.to_string())
}
