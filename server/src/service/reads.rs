//! The read path: read views for batches of reads, the chunks of range replies, and expensive
//! reads.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Instant;

use tokio::task::block_in_place;
use varve_engine::mvcc::{BorrowedView, CommandResponse, RangeEnd, RangeLimits, View};
use varve_protocol::{Request, WireError, opcode};
use varve_raft::{ReadView, Responder};
use varve_types::{Command, KeyValueRef, RangeRequest, TxnRequest, TxnResponse};

use super::{Answer, Guarded, Needs, Service, WriteOutcome, ask, cold};
use crate::history::paging::ReplyProgress;
use crate::telemetry::metrics::add;
use crate::tuning::{SHORT_SCAN_BYTES, SHORT_SCAN_KEYS, SHORT_TXN_KEYS};

/// Size in bytes at which one chunk of a streamed range reply takes no further keys.
pub(crate) const PIECE_BYTES: usize = 256 << 10;

impl Service {
    /// Answers with one view for linearizable reads that arrived together.
    pub(crate) fn read_batch(&self, responder: Responder<ReadView>) {
        add(&self.metrics.own().read_batches, 1);
        self.node.read(responder);
    }
}

impl Guarded {
    /// Returns a view. Unless `serializable` is set, it contains every write that any member
    /// acknowledged before this call.
    pub(crate) async fn newest_view(&self, serializable: bool) -> Result<ReadView, WireError> {
        if serializable {
            let view = self.node.view();
            let term = self.term();
            return Ok(ReadView { view, term });
        }
        self.patiently(|| ask(|responder| self.node.read(responder)))
            .await
    }

    /// Returns a view as [`Guarded::newest_view`]. Fails if the client may not read it, or if this member
    /// serves no data. The request must have been admitted, so a stopping member still serves it.
    pub(crate) async fn read(
        &self,
        serializable: bool,
        needs: &Needs<'_>,
    ) -> Result<ReadView, WireError> {
        if let Some(refusal) = self.refusal_of(opcode::RANGE, &[u8::from(serializable)], false) {
            return Err(refusal);
        }
        let read = self.newest_view(serializable).await?;
        self.check(self.auth().as_deref(), &read.view, needs)?;
        Ok(read)
    }

    /// Returns the newest view for a read that is `serializable` or confirmed. Fails if the client
    /// may not read it.
    pub(super) fn view_for(
        &self,
        request: &Request<'_>,
        serializable: bool,
    ) -> Result<BorrowedView, WireError> {
        if serializable {
            self.node.catch_up();
        }
        let view = self.node.borrow_view();
        self.check(self.auth().as_deref(), &view, &|check| request.needs(check))?;
        Ok(view)
    }

    /// Returns the newest view of this member. Fails if the client may not read it.
    pub(crate) fn next_view(&self, needs: &Needs<'_>) -> Result<Arc<View>, WireError> {
        let view = self.node.view();
        self.check(self.auth().as_deref(), &view, needs)?;
        Ok(view)
    }

    /// Answers a cheap read request from a view that contains every acknowledged write.
    pub(super) async fn read_short<T>(
        &self,
        request: &Request<'_>,
        read: impl FnOnce(&View) -> Result<T, WireError>,
    ) -> Answer<T> {
        let ReadView { view, term } = self.newest_view(false).await?;
        self.check(self.auth().as_deref(), &view, &|check| request.needs(check))?;
        Ok((self.header(view.revision(), term), read(&view)?))
    }

    /// Answers a request that may scan many keys in one step. It waits for one of the node's permits for
    /// such reads, and holds no view meanwhile. The read blocks its thread, so that thread's other
    /// tasks move to another one.
    pub(super) async fn read_long<T>(
        &self,
        request: &Request<'_>,
        serializable: bool,
        read: impl FnOnce(&View) -> Result<T, WireError>,
    ) -> Answer<T> {
        drop(self.newest_view(serializable).await?);
        let _permit = self.memory.long_reads.wait(1).await;
        let view = self.next_view(&|check| request.needs(check))?;
        let reply = block_in_place(|| read(&view))?;
        Ok((self.header(view.revision(), self.term()), reply))
    }

    /// Answers a transaction without writes from a view that the client may read. Returns `None` if it
    /// needs [`Guarded::read_long_txn`].
    pub(crate) fn read_short_txn(
        &self,
        view: &Arc<View>,
        txn: &TxnRequest<'_>,
    ) -> Result<Option<WriteOutcome>, WireError> {
        if txn.steps() > SHORT_SCAN_KEYS {
            return Ok(None);
        }
        if !txn.names_ranges() {
            return self.read_txn(view, txn).map(Some);
        }
        if view.may_wait(None) {
            return Ok(None);
        }
        self.check_command(&Command::Txn(txn.clone()), 0)?;
        let limits = RangeLimits {
            scanned: SHORT_TXN_KEYS,
            bytes: SHORT_SCAN_BYTES.min(self.memory.reply_bytes),
        };
        let reply = view.read_short_txn(txn, limits);
        Ok(reply.map(|reply| self.txn_outcome(view, reply)))
    }

    fn read_txn(&self, view: &Arc<View>, txn: &TxnRequest<'_>) -> Result<WriteOutcome, WireError> {
        let command = Command::Txn(txn.clone());
        self.check_command(&command, 0)?;
        self.check_reply(&command, || Arc::clone(view))?;
        let reply = cold::scan(view, || view.read_txn_as_etcd(txn));
        let reply = reply.map_err(|it| self.wire_error(&it, view))?;
        Ok(self.txn_outcome(view, reply))
    }

    fn txn_outcome(&self, view: &View, reply: TxnResponse) -> WriteOutcome {
        WriteOutcome {
            header: self.header(view.revision(), self.term()),
            response: CommandResponse::Txn(reply),
            reservation: None,
            stages: None,
        }
    }

    /// Answers a transaction that only reads, but may read much, from the newest view. Its
    /// permit for a long read also serves as its memory reservation.
    pub(crate) async fn read_long_txn(
        &self,
        txn: &TxnRequest<'_>,
    ) -> Result<WriteOutcome, WireError> {
        let permit = self.memory.long_reads.wait(1).await;
        let reservation = Some(Arc::new(super::ReplyReservation::new(self, permit)));
        let view = self.next_view(&|check| txn.needs(check))?;
        let outcome = block_in_place(|| self.read_txn(&view, txn))?;
        Ok(WriteOutcome {
            reservation,
            ..outcome
        })
    }

    /// Passes the next keys of a range to `write`, which returns the size of the reply chunk so
    /// far. Returns `None` if more keys remain.
    ///
    /// The first chunk is read from `first`. No view is held between two chunks, so a client that
    /// stops reading keeps no old pages in use. Later chunks read the same revision in the newest
    /// view, and fail if the client has lost access.
    #[inline]
    pub(crate) fn range_piece(
        &self,
        first: Option<&Arc<View>>,
        request: &RangeRequest<'_>,
        position: &mut ReplyProgress,
        mut write: impl FnMut(KeyValueRef<'_>) -> usize,
    ) -> Result<Option<RangeEnd>, WireError> {
        let view = match first {
            Some(view) if is_plain_get(request) => {
                let found = view.get(request.key, write);
                let count = found
                    .map_err(|it| self.wire_error(&it, view))?
                    .map_or(0, |_| 1);
                return Ok(Some(RangeEnd { count, more: false }));
            }
            Some(view) => view,
            None => &self.next_view(&|check| request.needs(check))?,
        };
        let mut visit = |kv: KeyValueRef<'_>| match write(kv) {
            PIECE_BYTES.. => ControlFlow::Break(()),
            _ => ControlFlow::Continue(()),
        };
        let started = (!request.range_end.is_empty()).then(Instant::now);
        let end = cold::scan(view, || {
            self.paging.step(view, request, position, &mut visit)
        });
        started.inspect(|started| self.metrics.own().range_times.observe(started.elapsed(), 1));
        end.map_err(|error| self.wire_error(&error, view))
    }
}

/// Returns whether the request reads a single key with its value, at the newest revision and
/// without filters.
pub(crate) fn is_plain_get(request: &RangeRequest<'_>) -> bool {
    request.range_end.is_empty()
        && request.revision <= 0
        && !request.keys_only
        && !request.count_only
        && request.min_mod_revision == 0
        && request.max_mod_revision == 0
        && request.min_create_revision == 0
        && request.max_create_revision == 0
}
