//! A dry run that determines, before the first write, whether the ranges of a transaction can be
//! answered in full.
//!
//! Each range is read in the state before the transaction, without copying its keys. An earlier
//! write of the transaction can enlarge the range's result in only two ways: it adds its own key,
//! or each key that it deletes or changes makes room for one more key within the range's `limit`.
//! The dry run allows for both, so its result is an upper bound.
//!
//! Invariants:
//! - All members reach the same decision, whether or not they build the reply.
//! - A range visits no earlier write that does not count against the transaction's limits.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use varve_types::{ApiError, KeyRange, KeyValue, PutRequest, RangeRequest, RequestOp, TxnRequest};

use super::deleted_keys::DeletedKeys;
use super::{Path, check_path};
use crate::backend::{Read, Sums, break_if};
use crate::compression::compressed::{MAX_RATIO, plain_sums};
use crate::mvcc::LATEST;
use crate::mvcc::budget::StepBudget;
use crate::mvcc::entries::range_sums;
use crate::mvcc::error::{MvccError, Result};
use crate::mvcc::range::{OnBreak, RangeCursor, ReadAt};
use crate::mvcc::reply::PreviousValues;
use crate::mvcc::state::MvccState;

/// Rejects a transaction whose ranges would read more than its budget, or return `room` bytes or
/// more.
pub(in crate::mvcc) fn check_ranges(
    read: &dyn Read,
    state: &MvccState,
    txn: &TxnRequest<'_>,
    path: &Path,
    room: usize,
) -> Result<()> {
    let by_sums = |range: KeyRange<'_>| {
        let mut sums = range_sums(read, LATEST, range)?;
        sums.bytes *= MAX_RATIO as u64;
        Ok(sums)
    };
    if is_clearly_small(state, txn, path, room, by_sums)? {
        return Ok(());
    }
    let rehearsed = rehearse(read, state, &path.operations(txn)?, room);
    // A damaged value must not stop the member if its length alone decides.
    let by_lengths = |range: KeyRange<'_>| Ok(plain_sums(read, LATEST, range.bounds())?);
    let is_damage = matches!(&rehearsed, Err(MvccError::Backend(error)) if error.is_damage());
    if is_damage && is_clearly_small(state, txn, path, room, by_lengths)? {
        return Ok(());
    }
    rehearsed
}

fn rehearse(read: &dyn Read, state: &MvccState, ops: &[&RequestOp<'_>], room: usize) -> Result<()> {
    let mut deletions = Vec::new();
    let mut affected = Vec::new();
    for op in ops {
        match op {
            RequestOp::DeleteRange(delete) => deletions.push(delete.range()),
            RequestOp::Range(request) if !is_free(request) => {
                affected.extend(affected_by_deletions(request));
            }
            _ => {}
        }
    }
    let mut rehearsal = Rehearsal {
        read,
        state,
        reads: StepBudget::of_txn(state),
        room,
        puts: BTreeMap::new(),
        deleted: DeletedKeys::new(read, &deletions, &affected)?,
    };
    for op in ops {
        match op {
            RequestOp::Put(put) => {
                rehearsal.puts.insert(put.key, put);
            }
            RequestOp::DeleteRange(delete) => rehearsal.deleted.add(delete.range()),
            RequestOp::Range(request) if !is_free(request) => rehearsal.range(request)?,
            RequestOp::Range(_) | RequestOp::Txn(_) => {}
        }
    }
    Ok(())
}

/// Returns the keys whose deletion makes `request` cost more, if there are any.
fn affected_by_deletions<'a>(request: &RangeRequest<'a>) -> Option<KeyRange<'a>> {
    if request.revision > 0 {
        // Counting at an old revision may scan all changes since then.
        return Some(KeyRange::From(b"\0"));
    }
    (request.limit > 0).then(|| request.range())
}

/// Returns true only if the dry run would certainly pass. `most_in` bounds the keys and plain bytes of
/// a range, and may differ between members. By the engine's sums, this check visits no key, so most
/// transactions cost a follower nothing more.
fn is_clearly_small(
    state: &MvccState,
    txn: &TxnRequest<'_>,
    path: &Path,
    room: usize,
    most_in: impl Fn(KeyRange<'_>) -> Result<Sums>,
) -> Result<bool> {
    let mut has_ranges = false;
    let mut is_plain = true;
    let mut put_bytes = 0;
    let mut keys = 0_u64;
    let mut bytes = 0_u64;
    check_path(txn, &mut path.steps(), &mut |op| {
        match op {
            RequestOp::Put(put) => {
                is_plain &= !put.ignore_value;
                put_bytes += size_of(put) as u64;
            }
            RequestOp::Range(request) if !is_free(request) => {
                let sums = most_in(request.range())?;
                let most = sums.bytes + sums.entries * KeyValue::LEAST_SIZE as u64;
                has_ranges = true;
                is_plain &= request.revision <= 0;
                keys = keys.saturating_add(sums.entries + 1);
                bytes = bytes.saturating_add(most + put_bytes);
            }
            _ => {}
        }
        Ok(())
    })?;
    let limits = state.limits;
    let is_small = keys < limits.keys as u64 && bytes < room.min(limits.value_bytes) as u64;
    Ok(!has_ranges || is_plain && is_small)
}

/// Returns whether a range uses none of the read budget and none of the reply budget.
fn is_free(request: &RangeRequest<'_>) -> bool {
    request.count_only && request.revision <= 0
}

/// Returns the bytes that the key and value of `put` take in a reply.
fn size_of(put: &PutRequest<'_>) -> usize {
    KeyValue::LEAST_SIZE + put.key.len() + put.value.len()
}

struct Rehearsal<'r, 'a> {
    read: &'r dyn Read,
    state: &'r MvccState,
    reads: StepBudget,
    /// Bytes left of the size limit for the transaction's reply.
    room: usize,
    /// The puts so far, by key. A valid transaction puts no key twice.
    puts: BTreeMap<&'a [u8], &'r PutRequest<'a>>,
    deleted: DeletedKeys<'a>,
}

impl Rehearsal<'_, '_> {
    fn range(&mut self, request: &RangeRequest<'_>) -> Result<()> {
        let at = ReadAt::new(request.revision, self.state, false)?;
        let mut widened = *request;
        let mut bytes = 0;
        let deleted = affected_by_deletions(request).map_or(0, |keys| self.deleted.count(keys));
        if request.revision > 0 {
            self.reads.spend_entries(deleted);
        } else if !request.range().is_empty() {
            let mut displaced = deleted;
            for (_, put) in self.puts.range::<[u8], _>(request.range().bounds()) {
                displaced += 1;
                bytes += self.size_in(request, put)?;
            }
            if request.limit > 0 {
                widened.limit = request.limit.saturating_add(displaced as i64);
            }
        }
        let visit = &mut |kv: varve_types::KeyValueRef<'_>| -> ControlFlow<()> {
            bytes += kv.encoded_len();
            break_if(bytes >= self.room)
        };
        let mut cursor = RangeCursor::default();
        match cursor.step(
            self.read,
            at,
            &widened,
            &mut self.reads,
            OnBreak::Cut,
            visit,
        ) {
            Ok(Some(_)) if bytes < self.room && !self.reads.is_spent() => {
                self.room -= bytes;
                Ok(())
            }
            // `RequestTooLarge` means that a sort does not fit into memory.
            Ok(_) | Err(MvccError::Api(ApiError::RequestTooLarge)) => {
                Err(ApiError::TxnReadsTooMuch.into())
            }
            Err(error) => Err(error),
        }
    }

    /// Returns the bytes that the key of `put` takes in the answer to `request`.
    fn size_in(&self, request: &RangeRequest<'_>, put: &PutRequest<'_>) -> Result<usize> {
        if request.keys_only {
            return Ok(KeyValue::LEAST_SIZE + put.key.len());
        }
        let mut kept = PreviousValues::default();
        kept.add(&RequestOp::Put(PutRequest {
            prev_kv: put.ignore_value,
            ..*put
        }));
        Ok(size_of(put) + kept.size(self.read, usize::MAX)?)
    }
}
