//! An HTTP/2 connection. One task runs the connection and all its calls, so requests that arrive
//! together form one batch, and replies that are ready together are sent in one write.
//!
//! gRPC clients spread their calls over all members that have sent their SETTINGS frame. So a
//! member delays that frame until it is ready, and sends GOAWAY before it stops. It also withholds
//! SETTINGS and sends GOAWAY while it cannot serve clients ([`turn_away`](crate::turn_away)).

use std::error::Error;
use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::future::{BoxFuture, Either, FusedFuture};
use futures_util::stream::{FuturesUnordered, repeat};
use futures_util::{FutureExt, StreamExt};
use h2::server::{Builder, Connection, SendResponse};
use h2::{Reason, RecvStream};
use http::Request;
use tokio::io::{AsyncRead, AsyncWrite, copy, sink};
use tokio::time::{sleep, timeout, timeout_at};
use varve::client_port::Http2Client;
use varve::memory::Stall;
use varve::service::Service;

use crate::authority::AnyAuthority;
use crate::context::CallContext;
use crate::finish::StopDelay;
use crate::flow::{CALL_WINDOW_BYTES, CONNECTION_WINDOW_BYTES};
use crate::output::SocketWriter;
use crate::requests::CALL_BYTES;
use crate::tuning::{CONNECTION_LINGER_TIMEOUT, SETTINGS_HOLD_PERIOD};
use crate::{call, pages};

/// Maximum number of streams per connection that were reset before the node accepted them.
/// Clients cancel many calls at once when a deadline passes.
const MAX_CANCELED: usize = 10_000;
/// Memory budget in bytes for a connection's small, unread HTTP/2 `DATA` frames, beyond which `h2` closes it.
/// At up to 256 bytes of overhead per frame, it fits a flow-control window full of lease keep-alives.
const SHORT_FRAME_BYTES: usize = 16 << 20;
/// Maximum size in bytes of a gRPC call's metadata (its HTTP/2 header list).
const METADATA_BYTES: u32 = 16 << 10;

/// Serves a connection until it is closed.
pub(crate) async fn serve(client: Http2Client) {
    if let Err(error) = run(client).await {
        tracing::debug!("gRPC connection: {error}");
    }
}

async fn run(mut client: Http2Client) -> Result<(), Box<dyn Error>> {
    let service = &client.service;
    let mut leaving = service.leaving();
    if *leaving.borrow() {
        return Ok(());
    }
    let link = CallContext::new(service, client.peer, client.serves_http, client.is_plain);
    let (mut input, output) = tokio::io::split(client.stream);
    let output = SocketWriter::new(output, Stall::new(&link.session.account));
    let stream = tokio::io::join(AnyAuthority::new(&mut input), &output);
    let mut connection = settings(service).handshake(stream).await?;
    let mut is_ready = pin!(until_open(&link).fuse());
    let mut leaves = pin!(leaving.wait_for(|leaves| *leaves).map(drop).fuse());
    let mut dismissals = pin!(repeat(()).then(|()| service.next_dismissal()));
    let mut timer = pin!(link.deadlines.run());
    let mut calls = FuturesUnordered::new();
    let mut tables = call::Tables::default();
    let mut is_open = false;
    let mut delay = StopDelay::default();
    let turns = poll_fn(|context| {
        is_open |= is_ready.poll_unpin(context).is_ready();
        if leaves.poll_unpin(context).is_ready() {
            if !is_open {
                return Poll::Ready(Ok::<_, Box<dyn Error>>(()));
            }
            announce_stop(&link, &mut connection);
        }
        while dismissals.poll_next_unpin(context).is_ready() {
            if is_open && service.sends_clients_away() {
                link.turn_away.decide();
            }
        }
        let turn_away = || link.turn_away.send(|frame| output.insert_frame(frame));
        let send = |context: &mut Context<'_>, is_open| {
            turn_away();
            if is_open {
                output.poll_send(context)
            } else {
                Poll::Ready(Ok(()))
            }
        };
        loop {
            while let Poll::Ready(Some(())) = calls.poll_next_unpin(context) {}
            let _ = timer.poll_unpin(context);
            let running = calls.len();
            if leaves.is_terminated() {
                delay.update(service, &link.finite_calls, running > 0);
            }
            let batches = link.session.take_batches().into_iter();
            calls.extend(batches.map(|batch| Either::Right(batch as BoxFuture<'_, ()>)));
            if calls.len() > running {
                continue;
            }
            link.long_writes.fit_window(&mut connection);
            // Send before accepting, so that a client that does not read cannot pile up calls.
            ready!(send(context, is_open))?;
            while let Poll::Ready(accepted) = connection.poll_accept(context)? {
                let Some((request, mut respond)) = accepted else {
                    return Poll::Ready(Ok(()));
                };
                // Stop delaying SETTINGS, because this client has sent a request without waiting
                // for the frame. Health probes over HTTP/2 never wait for it.
                is_open = true;
                if !admits(&link, &request) {
                    turn_away();
                    respond.send_reset(Reason::REFUSED_STREAM);
                } else if call::is_grpc(&request) {
                    client.slot.identified();
                    let call = call::answer(&link, request, respond, &mut tables);
                    calls.extend(call.map(Either::Left));
                } else {
                    calls.push(Either::Right(begin_page(&link, request, respond)));
                }
            }
            calls.extend(tables.take_futures(&link).map(Either::Right));
            if calls.len() == running {
                ready!(send(context, is_open))?;
                return Poll::Pending;
            }
        }
    });
    turns.await?;
    drop((calls, tables, connection));
    if is_open {
        linger(service, &delay, input).await;
    }
    Ok(())
}

/// Sends `h2`'s GOAWAY, unless a redirect sends its own. A second GOAWAY must not name a later call
/// than the first.
fn announce_stop(
    link: &CallContext,
    connection: &mut Connection<impl AsyncRead + AsyncWrite + Unpin, Bytes>,
) {
    if !link.turn_away.is_decided() {
        connection.graceful_shutdown();
    }
}

/// Starts a request that is not gRPC. Returns the future that answers it.
fn begin_page(
    link: &CallContext,
    request: Request<RecvStream>,
    respond: SendResponse<Bytes>,
) -> BoxFuture<'_, ()> {
    let id = respond.stream_id().as_u32();
    link.turn_away.begin(&link.service, id, None);
    Box::pin(pages::answer(link, request, respond))
}

/// Drains the input until the client closes the connection. Otherwise the kernel would reset the
/// connection, and the client would lose the last replies.
async fn linger(service: &Service, delay: &StopDelay, mut input: impl AsyncRead + Unpin) {
    let patience = if delay.is_claimed() {
        service.request_timeout()
    } else {
        CONNECTION_LINGER_TIMEOUT
    };
    let _ = timeout(patience, copy(&mut input, &mut sink())).await;
}

/// Returns whether a request may begin. Most clients retry a refused request, even a write.
fn admits(link: &CallContext, request: &Request<RecvStream>) -> bool {
    let has_missed_goaway = link.service.is_draining() && call::is_grpc(request);
    !has_missed_goaway && !link.turn_away.is_decided()
}

/// Waits until the SETTINGS frame may be sent on a new connection.
async fn until_open(link: &CallContext) {
    let service = &link.service;
    service.ready().await;
    if service.sends_clients_away()
        && let Some(end) = link.turn_away.take_hesitation()
    {
        let _ = timeout_at(end, service.recovery()).await;
    }
    if service.sends_clients_away() {
        sleep(SETTINGS_HOLD_PERIOD).await;
    }
}

fn settings(service: &Service) -> Builder {
    // `h2` buffers each new call until the node accepts it, so the memory limit also caps the
    // number of streams.
    let fitting = u32::try_from(service.memory.usage().1 / CALL_BYTES).unwrap_or(u32::MAX);
    let wanted = Some(service.max_streams).filter(|most| *most > 0);
    let mut builder = Builder::new();
    builder
        .max_concurrent_streams(wanted.map_or(fitting, |most| most.min(fitting)))
        .max_pending_accept_reset_streams(MAX_CANCELED)
        .max_local_error_reset_streams(None)
        .initial_window_size(CALL_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .data_frame_budget(SHORT_FRAME_BYTES)
        .max_header_list_size(METADATA_BYTES);
    builder
}
