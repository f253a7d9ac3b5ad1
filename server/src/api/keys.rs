//! Keys: writes and transactions.

use std::time::Instant;

use varve_engine::mvcc::CommandResponse;
use varve_etcd_api::{
    CompactionRequest, DeleteRangeRequest, DeleteRangeResponse, EmptyResponse, PutRequest,
    PutResponse, TxnRequest, TxnResponse,
};
use varve_protocol::{Empty, Request};
use varve_types::Command;

use super::{Answer, Failure, replied};
use crate::metrics::{Kind, Kinds, Metrics};
use crate::service::{Gate, WriteOutcome};

/// Counts a read. The result is called when its reply begins.
pub(super) fn counted(metrics: &Metrics, kind: Kind) -> impl FnOnce() {
    let mut kinds = Kinds::default();
    kinds[kind as usize] = 1;
    metrics.count_requests(&kinds);
    let started = Instant::now();
    move || metrics.observe(&kinds, started.elapsed())
}

pub async fn put(gate: &Gate, put: PutRequest) -> Answer<PutResponse> {
    gate.admit(&Request::Put(put.request())).await?;
    let written = gate.write(&Command::Put(put.request()));
    drop(put);
    replied!(written.await?, true, CommandResponse::Put(put) => PutResponse(put))
}

pub async fn delete_range(gate: &Gate, delete: DeleteRangeRequest) -> Answer<DeleteRangeResponse> {
    gate.admit(&Request::DeleteRange(delete.request())).await?;
    let outcome = gate.write(&Command::DeleteRange(delete.request())).await?;
    replied!(outcome, true, CommandResponse::DeleteRange(it) => DeleteRangeResponse(it))
}

pub async fn compact(gate: &Gate, compaction: CompactionRequest) -> Answer<EmptyResponse> {
    let CompactionRequest { revision, physical } = compaction;
    let request = varve_types::CompactionRequest { revision, physical };
    gate.admit(&Request::Compaction(request)).await?;
    let outcome = gate.write(&Command::Compaction(request)).await?;
    replied!(outcome, true, CommandResponse::Compaction => EmptyResponse(Empty))
}

pub async fn txn(gate: &Gate, message: TxnRequest) -> Answer<TxnResponse> {
    let written = {
        let txn = message.request()?;
        if txn.is_read_only() {
            let answered = counted(&gate.node().metrics, Kind::Txn);
            let read = Box::pin(read_txn(gate, &txn)).await;
            answered();
            return replied!(read?, false, CommandResponse::Txn(txn) => TxnResponse(txn));
        }
        gate.admit(&Request::Txn(txn.clone())).await?;
        gate.write(&Command::Txn(txn))
    };
    drop(message);
    replied!(written.await?, true, CommandResponse::Txn(txn) => TxnResponse(txn))
}

async fn read_txn(gate: &Gate, txn: &varve_types::TxnRequest<'_>) -> Result<WriteOutcome, Failure> {
    let (service, read) = (gate.read(&Request::Txn(txn.clone()), txn.is_serializable())).await?;
    if !txn.names_ranges() {
        return Ok(service.read_txn(&read.view, txn)?);
    }
    drop(read);
    Ok(service.read_long_txn(txn).await?)
}
