//! Keys: writes and transactions.

use std::time::Instant;

use varve_engine::mvcc::CommandResponse;
use varve_etcd_api::{
    Body, CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, EmptyResponse, PutRequest,
    PutResponse, TxnRequest, TxnResponse,
};
use varve_protocol::{Empty, Request};
use varve_types::{Command, ResponseHeader};

use super::answer::command_reply;
use super::{Answer, Failure};
use crate::service::{BatchedWrite, Gate, WriteOutcome};
use crate::telemetry::metrics::{Kind, Kinds, Metrics};

/// Starts counting a read in the metrics. Call the returned function when the reply begins, and
/// pass whether the read succeeded.
pub(super) fn counted(metrics: &Metrics, kind: Kind, started: Instant) -> impl FnOnce(bool) {
    let mut kinds = Kinds::default();
    kinds[kind as usize] = 1;
    metrics.own().count_requests(&kinds);
    move |is_success| {
        // The read may have moved to another thread.
        let own = metrics.own();
        own.observe_reads(&kinds, started.elapsed(), is_success);
    }
}

pub async fn put(gate: &Gate, put: PutRequest) -> Answer<PutResponse> {
    gate.admit(&Request::Put(put.request())).await?;
    let written = gate.write(&Command::Put(put.request()));
    drop(put);
    command_reply(written.await?, true, put_message)
}

fn put_message(header: &ResponseHeader, response: CommandResponse) -> Option<PutResponse> {
    match response {
        CommandResponse::Put(put) => Some(PutResponse::new(header, put)),
        _ => None,
    }
}

pub async fn delete_range(gate: &Gate, delete: DeleteRangeRequest) -> Answer<DeleteRangeResponse> {
    gate.admit(&Request::DeleteRange(delete.request())).await?;
    let outcome = gate.write(&Command::DeleteRange(delete.request())).await?;
    command_reply(outcome, true, |header, response| match response {
        CommandResponse::DeleteRange(deleted) => Some(DeleteRangeResponse::new(header, deleted)),
        _ => None,
    })
}

pub async fn compact(gate: &Gate, compaction: CompactionRequest) -> Answer<EmptyResponse> {
    let CompactionRequest { revision, physical } = compaction;
    let request = varve_types::CompactionRequest { revision, physical };
    gate.admit(&Request::Compaction(request)).await?;
    let outcome = gate.write(&Command::Compaction(request)).await?;
    command_reply(outcome, true, |header, response| match response {
        CommandResponse::Compaction => Some(EmptyResponse::new(header, Empty)),
        _ => None,
    })
}

pub async fn txn(gate: &Gate, message: TxnRequest) -> Answer<TxnResponse> {
    let written = {
        let txn = message.request()?;
        if txn.is_read_only() {
            gate.node().metrics.own().count_read_txn(&txn);
            let answered = counted(&gate.node().metrics, Kind::Txn, Instant::now());
            let read = Box::pin(read_txn(gate, &txn)).await;
            answered(read.is_ok());
            return command_reply(read?, false, txn_message);
        }
        gate.admit(&Request::Txn(txn.clone())).await?;
        gate.write(&Command::Txn(txn))
    };
    drop(message);
    command_reply(written.await?, true, txn_message)
}

fn txn_message(header: &ResponseHeader, response: CommandResponse) -> Option<TxnResponse> {
    match response {
        CommandResponse::Txn(txn) => Some(TxnResponse::new(header, txn)),
        _ => None,
    }
}

/// A frequent kind of write that is split into `begin` and `answer`, so that a frontend needs no
/// future for each pending write.
pub trait TwoStepWrite: Body {
    /// The response message of this write.
    type Response;

    /// Adds this write to its connection's batch without waiting. Returns `None` if that is
    /// impossible. The caller must then run the write's regular async handler, with a new gate.
    fn begin(&self, gate: &Gate) -> Option<Result<BatchedWrite, Failure>>;

    /// Returns the answer, after the batch has [ended](BatchedWrite::ended).
    fn answer(gate: &Gate, write: BatchedWrite) -> Answer<Self::Response>;
}

impl TwoStepWrite for PutRequest {
    type Response = PutResponse;

    fn begin(&self, gate: &Gate) -> Option<Result<BatchedWrite, Failure>> {
        let put = self.request();
        let begun = gate.write_at_once(&Request::Put(put), &Command::Put(put))?;
        Some(begun.map_err(Failure::from))
    }

    fn answer(gate: &Gate, write: BatchedWrite) -> Answer<PutResponse> {
        command_reply(gate.outcome_of(write)?, true, put_message)
    }
}

impl TwoStepWrite for TxnRequest {
    type Response = TxnResponse;

    fn begin(&self, gate: &Gate) -> Option<Result<BatchedWrite, Failure>> {
        let txn = self.request().ok().filter(|txn| !txn.is_read_only())?;
        let begun = gate.write_at_once(&Request::Txn(txn.clone()), &Command::Txn(txn))?;
        Some(begun.map_err(Failure::from))
    }

    fn answer(gate: &Gate, write: BatchedWrite) -> Answer<TxnResponse> {
        command_reply(gate.outcome_of(write)?, true, txn_message)
    }
}

async fn read_txn(gate: &Gate, txn: &varve_types::TxnRequest<'_>) -> Result<WriteOutcome, Failure> {
    let (service, view) = gate
        .read(&Request::Txn(txn.clone()), txn.is_serializable())
        .await?;
    if let Some(outcome) = service.read_short_txn(&view, txn)? {
        return Ok(outcome);
    }
    drop(view);
    Ok(service.read_long_txn(txn).await?)
}

#[cfg(test)]
mod tests {
    use varve_engine::mvcc::CommandResponse;

    use varve_types::ResponseHeader;

    use super::*;
    use crate::api::answer::command_reply;
    use crate::api::code;
    use crate::service::WriteOutcome;

    #[test]
    fn a_response_of_the_wrong_command_type_is_an_internal_error() {
        let outcome = WriteOutcome {
            header: ResponseHeader::default(),
            response: CommandResponse::Quota,
            reservation: None,
            stages: None,
        };
        let answer = command_reply(outcome, true, txn_message);
        assert_eq!(answer.err().map(|it| it.code), Some(code::INTERNAL));
    }
}
