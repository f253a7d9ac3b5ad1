//! The puts and transactions of a connection that wait for their batch.
//!
//! A thousand writes may wait at a time. As rows of a table they need no futures, and one wakeup
//! and one timer serve a whole batch (`papers/etcd-comparison.md`). A write that has to wait for
//! anything else, such as the rest of its message or a login, runs as an ordinary
//! [call](crate::call).
//!
//! A row is removed early if its call's deadline passes or the client cancels the call. Its write
//! is then not sent to a leader any more.

use std::future::poll_fn;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join_all};
use prost::Message;
use tokio::time::Instant;
use varve::api::{self, Failure, Gate, TwoStepWrite};
use varve::memory::Charge;
use varve::service::BatchedWrite;
use varve::telemetry::metrics::{Call, Method};
use varve_etcd_api::{PutRequest, TxnRequest};

use crate::call::{CallMetadata, OpenCall};
use crate::context::CallContext;
use crate::methods::{self, Route};
use crate::replies::gone;
use crate::requests::CallReceiver;

/// Returns the encoded reply to a write whose batch has finished.
type Encode = fn(AdmittedWrite, Option<&Call>) -> Result<Bytes, Failure>;

/// A put or transaction that was started synchronously. It has either joined a batch or been
/// refused.
pub(crate) struct BegunWrite {
    gate: Gate,
    write: Result<BatchedWrite, Failure>,
    encode: Encode,
}

struct AdmittedWrite {
    gate: Gate,
    write: BatchedWrite,
    request_bytes: usize,
    charge: Charge,
}

struct Row {
    call: OpenCall,
    admitted: AdmittedWrite,
    encode: Encode,
}

/// The writes in the open batches of a connection, by batch.
#[derive(Default)]
pub(crate) struct WriteTable {
    batches: Vec<Vec<Row>>,
    /// Number of this connection's writes in the last batch, as a capacity hint for the next one.
    last_rows: usize,
}

impl BegunWrite {
    /// Starts a put or a transaction without waiting. Returns `None`, and leaves the message
    /// unread, if the write cannot start that way.
    pub(crate) fn of(
        link: &CallContext,
        route: Route,
        metadata: &CallMetadata<'_>,
        incoming: &mut CallReceiver,
    ) -> Option<Self> {
        let begin = match route {
            Route::Etcd(Method::Put) => Self::begin::<PutRequest>,
            Route::Etcd(Method::Txn) => Self::begin::<TxnRequest>,
            _ => return None,
        };
        begin(metadata.gate_at_once(link)?, incoming)
    }

    fn begin<W: TwoStepWrite<Response: Message>>(
        gate: Gate,
        incoming: &mut CallReceiver,
    ) -> Option<Self> {
        let write = incoming.peek_one::<W>()?.begin(&gate)?;
        let encode: Encode = |it, call| {
            let answer = W::answer(&it.gate, it.write);
            methods::encode(&it.gate, call, it.request_bytes, it.charge, answer)
        };
        Some(Self {
            gate,
            write,
            encode,
        })
    }
}

impl WriteTable {
    /// Adds a write, or fails its call if it was refused.
    pub(crate) fn add(
        &mut self,
        link: &CallContext,
        call: OpenCall,
        incoming: CallReceiver,
        begun: BegunWrite,
    ) {
        let BegunWrite {
            gate,
            write,
            encode,
        } = begun;
        let request_bytes = incoming.longest;
        let charge = incoming.take_peeked();
        let write = match write {
            Ok(write) => write,
            Err(failure) => {
                gate.finish(call.counted.as_ref(), request_bytes, Some(&failure.message));
                return call.end(link, Err(failure));
            }
        };
        let is_its_batch = |rows: &mut Vec<Row>| rows[0].admitted.write.is_beside(&write);
        let rows = self.batches.pop_if(is_its_batch);
        let mut rows =
            rows.unwrap_or_else(|| Vec::with_capacity(std::mem::take(&mut self.last_rows)));
        let admitted = AdmittedWrite {
            gate,
            write,
            request_bytes,
            charge,
        };
        rows.push(Row {
            call,
            admitted,
            encode,
        });
        self.batches.push(rows);
    }

    /// Empties the table. Returns a future for each batch, which answers its calls.
    pub(crate) fn take_batches<'l>(
        &mut self,
        link: &'l CallContext,
    ) -> impl Iterator<Item = BoxFuture<'l, ()>> {
        self.last_rows = self.batches.last().map_or(self.last_rows, Vec::len);
        self.batches
            .drain(..)
            .map(|rows| answer_batch(link, rows).boxed())
    }
}

async fn answer_batch(link: &CallContext, mut rows: Vec<Row>) {
    while let Some(first) = rows.first() {
        let deadline = rows.iter().filter_map(|row| row.call.deadline).min();
        let ended = first.admitted.write.end_of_batch();
        tokio::select! {
            biased;
            () = ended => break,
            () = link.deadlines.reached(deadline) => {}
            () = poll_fn(|context| end_canceled(link, &mut rows, context)) => {}
        }
        let now = Instant::now();
        for row in rows.extract_if(.., |row| row.call.deadline.is_some_and(|it| it <= now)) {
            row.call.end(link, Err(api::deadline_exceeded()));
        }
    }
    let mut long_replies = Vec::new();
    for Row {
        call,
        admitted,
        encode,
    } in rows
    {
        let reply = encode(admitted, call.counted.as_ref());
        long_replies.extend(call.reply(link, reply));
    }
    if !long_replies.is_empty() {
        join_all(long_replies).await;
    }
}

/// Finishes and removes the waiting writes whose calls were cancelled. Returns `Ready` if there
/// were any.
fn end_canceled(link: &CallContext, rows: &mut Vec<Row>, context: &mut Context<'_>) -> Poll<()> {
    let mut ended = Poll::Pending;
    for row in rows.extract_if(.., |row| row.call.replies.poll_canceled(context).is_ready()) {
        row.call.end(link, Err(gone(())));
        ended = Poll::Ready(());
    }
    ended
}
