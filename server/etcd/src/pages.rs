//! Requests that are not gRPC: probes, metrics, the JSON APIs and the console.

use std::io;

use bytes::Bytes;
use futures_util::stream::poll_fn;
use h2::server::SendResponse;
use h2::{Reason, RecvStream};
use http::{Method, Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use varve::api::{Failure, code};

use crate::context::CallContext;
use crate::replies::{Replies, gone};

/// Estimated memory in bytes of an HTTP request that is not gRPC, without its body. Each connection may use
/// this much even when the node's memory budget is exhausted, so health probes always work.
const REQUEST_BYTES: usize = 24 << 10;

/// Answers a request. The work is cancelled as soon as the client disconnects.
pub(crate) async fn answer(
    link: &CallContext,
    request: Request<RecvStream>,
    respond: SendResponse<Bytes>,
) {
    let mut replies = Replies::new(link, respond);
    if !link.serves_http {
        return replies.reset(Reason::HTTP_1_1_REQUIRED);
    }
    let Ok(_charge) = link.session.account.charge(REQUEST_BYTES) else {
        return replies.reset(Reason::REFUSED_STREAM);
    };
    let is_finite = !varve::frontend::http::waits(request.uri());
    let _finite = is_finite.then(|| link.finite_calls.begin());
    if run(link, request, &mut replies).await.is_err() {
        // Reset the stream, so that the client cannot mistake a partial body for a complete one.
        replies.reset(Reason::INTERNAL_ERROR);
    }
}

async fn run(
    link: &CallContext,
    request: Request<RecvStream>,
    replies: &mut Replies,
) -> Result<(), Failure> {
    let has_body = request.method() != Method::HEAD;
    let request = request.map(|mut body| {
        let frames = poll_fn(move |context| {
            let data = body.poll_data(context);
            let read = |data: Bytes| {
                body.flow_control()
                    .release_capacity(data.len())
                    .map(|()| data)
            };
            data.map(|data| {
                Some(
                    data?
                        .and_then(read)
                        .map(Frame::data)
                        .map_err(io::Error::other),
                )
            })
        });
        BodyExt::boxed(StreamBody::new(frames))
    });
    let answer = varve::frontend::http::answer(&link.service, request, &link.peer, link.is_plain);
    let (head, mut body) = replies
        .unless_canceled(std::pin::pin!(answer))
        .await?
        .into_parts();
    if let Some(withheld) = head.extensions.get::<varve::frontend::http::Withheld>() {
        return Err(Failure::new(code::UNAVAILABLE, withheld.to_string()));
    }
    replies.begin(Response::from_parts(head, ()))?;
    while has_body && let Some(frame) = replies.unless_canceled(body.frame()).await? {
        replies
            .send(frame.map_err(gone)?.into_data().unwrap_or_default())
            .await?;
    }
    replies.finish()
}
