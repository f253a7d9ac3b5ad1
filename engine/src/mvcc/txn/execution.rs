//! Executes a transaction that may write.

use std::collections::VecDeque;

use varve_types::{
    ApiError, KeyValue, PutRequest, RangeRequest, RangeResponse, RequestOp, ResponseOp, TxnRequest,
    TxnResponse,
};

use super::rehearsal::check_ranges;
use super::{CompressedValues, Path, Steps, check, check_path, next_branch, read_within};
use crate::layered::lookahead::{FAR, NEAR};
use crate::mvcc::budget::StepBudget;
use crate::mvcc::error::{MvccError, Result};
use crate::mvcc::range::ReadAt;
use crate::mvcc::reply::ReplyBudget;
use crate::mvcc::write::BatchWriter;

/// The compressed values of the branch that runs. Such a branch has no nested transaction.
#[derive(Default)]
struct CheckedValues<'a> {
    compressed: Option<&'a CompressedValues<'a>>,
    /// The content of each frame, by the position of its put.
    contents: Vec<Vec<u8>>,
}

impl CheckedValues<'_> {
    /// Runs the put at `position` of its branch.
    fn put(
        &self,
        writer: &mut BatchWriter<'_>,
        position: usize,
        put: &PutRequest<'_>,
        budget: &mut ReplyBudget,
    ) -> Result<Option<KeyValue>> {
        let Some(compressed) = self.compressed.and_then(|all| all.get(position)) else {
            return writer.put(put, None, budget);
        };
        if compressed.is_delta() {
            writer.counts.deltas += 1;
            return writer.put(put, Some(compressed), budget);
        }
        writer.counts.frames += 1;
        let value = &self.contents[position];
        writer.put(&PutRequest { value, ..*put }, Some(compressed), budget)
    }
}

/// The responses to the ranges that name a revision, in order. `None` stands for a damaged one.
type OldRanges = VecDeque<Option<RangeResponse>>;

/// Applies a transaction. If it returns an API error, nothing was written. The exception is
/// `ReplyDropped`, for a reply in which a range was truncated.
pub(crate) fn apply(
    writer: &mut BatchWriter<'_>,
    txn: &TxnRequest<'_>,
    compressed: &CompressedValues<'_>,
    budget: &mut ReplyBudget,
) -> Result<TxnResponse> {
    let compared = txn.compare.iter().take(FAR);
    writer.prefetch(compared.map(|compare| compare.key));
    let path = Path::choose(&*writer.batch, &writer.state, txn)?;
    let mut values = CheckedValues::default();
    let mut growth = 0;
    if path.0[0] {
        values.contents = compressed.check(&*writer.batch, txn)?;
        values.compressed = Some(compressed);
        growth = compressed.plain_bytes();
    } else {
        writer.counts.outdated_transactions += u64::from(compressed.plain_bytes() > 0);
    }
    check_path(txn, &mut path.steps(), &mut |op| {
        if let RequestOp::Put(put) = op {
            growth += writer.growth(put)?;
        }
        Ok(())
    })?;
    writer.check_space(growth)?;
    check(&*writer.batch, &writer.state, txn, &path, writer.as_etcd)?;
    let previous = path.previous_values(txn)?;
    let reserved = previous.check(&*writer.batch, &writer.state, writer.rules)?;
    budget.range_bytes = budget.range_bytes.saturating_sub(reserved);
    let mut old = OldRanges::new();
    if writer.as_etcd && writer.rules.rehearses_txns {
        let room = writer.state.limits.reply_bytes.saturating_sub(reserved);
        check_ranges(&*writer.batch, &writer.state, txn, &path, room)?;
        budget.range_reads = StepBudget::unbounded();
        if budget.wanted {
            old = read_old_ranges(writer, txn, &path, budget).map_err(too_late)?;
        }
    }
    let steps = &mut path.steps();
    let response = execute(writer, txn, &values, steps, &mut old, budget).map_err(too_late)?;
    if writer.as_etcd && budget.is_cut {
        return Err(ApiError::ReplyDropped.into());
    }
    Ok(response)
}

/// Turns a refusal into a failure of the store. The checks have passed, so rejecting the transaction
/// now would leave it half applied.
fn too_late(error: MvccError) -> MvccError {
    match error {
        MvccError::Api(error) => {
            MvccError::Check(format!("a checked transaction was refused: {error}"))
        }
        error => error,
    }
}

/// Reads the ranges that name a revision, before the first write. They see none of the writes, and
/// each would have to skip them all later.
fn read_old_ranges(
    writer: &BatchWriter<'_>,
    txn: &TxnRequest<'_>,
    path: &Path,
    budget: &mut ReplyBudget,
) -> Result<OldRanges> {
    let mut old = OldRanges::new();
    check_path(txn, &mut path.steps(), &mut |op| {
        if let RequestOp::Range(request @ RangeRequest { revision: 1.., .. }) = op {
            old.push_back(read_range(writer, request, budget)?);
        }
        Ok(())
    })?;
    Ok(old)
}

/// Returns the response to a range, or `None` if a value is damaged.
fn read_range(
    writer: &BatchWriter<'_>,
    request: &RangeRequest<'_>,
    budget: &mut ReplyBudget,
) -> Result<Option<RangeResponse>> {
    let at = ReadAt::new(request.revision, &writer.state, writer.wrote())?;
    match read_within(&*writer.batch, at, request, budget) {
        Err(MvccError::Backend(error)) if writer.as_etcd && error.is_damage() => {
            budget.is_damaged = true;
            Ok(None)
        }
        response => response.map(Some),
    }
}

fn key_of_put<'a>(op: &RequestOp<'a>) -> Option<&'a [u8]> {
    match op {
        RequestOp::Put(put) => Some(put.key),
        _ => None,
    }
}

fn execute(
    writer: &mut BatchWriter<'_>,
    txn: &TxnRequest<'_>,
    values: &CheckedValues<'_>,
    steps: &mut Steps<'_>,
    old: &mut OldRanges,
    budget: &mut ReplyBudget,
) -> Result<TxnResponse> {
    let (succeeded, ops) = next_branch(txn, steps);
    writer.counts.compares += txn.compare.len() as u64;
    let mut responses = Vec::new();
    if budget.wanted {
        responses.reserve(ops.len());
    }
    for (position, op) in ops.iter().enumerate() {
        if position % NEAR == 0 {
            writer.prefetch(ops[position..].iter().take(NEAR).filter_map(key_of_put));
        }
        let response = match op {
            RequestOp::Put(put) => {
                let prev_kv = values.put(writer, position, put, budget)?;
                ResponseOp::Put(varve_types::PutResponse { prev_kv })
            }
            RequestOp::DeleteRange(delete) => {
                let response =
                    writer.delete_range(delete.range(), delete.action, delete.prev_kv, budget)?;
                ResponseOp::DeleteRange(response)
            }
            // Without a reply, reads can be skipped.
            RequestOp::Range(_) if !budget.wanted => continue,
            RequestOp::Range(request) => {
                writer.counts.ranges += 1;
                let response = match old.pop_front_if(|_| request.revision > 0) {
                    Some(response) => response,
                    None => read_range(writer, request, budget)?,
                };
                let Some(response) = response else { continue };
                ResponseOp::Range(response)
            }
            RequestOp::Txn(nested) => {
                ResponseOp::Txn(execute(writer, nested, values, steps, old, budget)?)
            }
        };
        if budget.wanted {
            responses.push(response);
        }
    }
    Ok(TxnResponse {
        succeeded,
        responses,
    })
}
