//! Transactions: the compares choose a branch at each nesting level (the path). The chosen
//! operations are validated, and then executed.
//!
//! As in etcd, all compares, nested ones too, see the state before the transaction.
//! Everything that can refuse the transaction is checked along the chosen path before the
//! first write. Reads see the writes before them.

mod compression;
pub(super) mod deleted_keys;
mod execution;
pub(super) mod rehearsal;

use std::cmp::Ordering;
use std::collections::BTreeSet;

use varve_types::{
    ApiError, Compare, CompareResult, CompareTarget, KeyRange, KeyValueRef, PutRequest,
    RangeRequest, RangeResponse, RequestOp, ResponseOp, TxnRequest, TxnResponse, in_order_key,
};

pub(super) use self::compression::CompressedValue;
pub use self::compression::CompressedValues;
pub(super) use self::execution::apply;
use super::budget::StepBudget;
use super::entries::{decode, has_fields, key_value, peek_range, range_sums, whole_unless};
use super::error::{MvccError, Result};
use super::options::RangeLimits;
use super::range::{self, ReadAt};
use super::reply::{PreviousValues, ReplyBudget};
use super::state::MvccState;
use super::{LATEST, lease};
use crate::backend::{Peek, Read, break_if};

/// The chosen branch of the transaction, then those of the nested transactions in that
/// branch, in order.
pub(super) struct Path(Vec<bool>);

impl Path {
    /// Evaluates the compares of `txn` and of the transactions nested in its chosen
    /// branch.
    ///
    /// A short request can name a large range many times. So the total number of keys that the
    /// compares visit is limited. The limit depends only on the request and the keys, so all
    /// members reject the same transactions.
    pub(super) fn choose(read: &dyn Read, state: &MvccState, txn: &TxnRequest<'_>) -> Result<Self> {
        let mut path = Self(Vec::new());
        path.extend(read, txn, &mut StepBudget::of_txn(state))?;
        Ok(path)
    }

    fn extend(
        &mut self,
        read: &dyn Read,
        txn: &TxnRequest<'_>,
        budget: &mut StepBudget,
    ) -> Result<()> {
        let mut succeeded = true;
        for compare in &txn.compare {
            succeeded = succeeded && holds(read, compare, budget)?;
        }
        self.0.push(succeeded);
        for op in branch(txn, succeeded) {
            if let RequestOp::Txn(nested) = op {
                self.extend(read, nested, budget)?;
            }
        }
        Ok(())
    }

    pub(super) fn previous_values<'a>(&self, txn: &TxnRequest<'a>) -> Result<PreviousValues<'a>> {
        let mut previous = PreviousValues::default();
        check_path(txn, &mut self.steps(), &mut |op| {
            previous.add(op);
            Ok(())
        })?;
        Ok(previous)
    }

    /// Returns the operations of the chosen branches in order, other than nested transactions.
    fn operations<'t, 'a>(&self, txn: &'t TxnRequest<'a>) -> Result<Vec<&'t RequestOp<'a>>> {
        let mut ops = Vec::new();
        check_path(txn, &mut self.steps(), &mut |op| {
            ops.push(op);
            Ok(())
        })?;
        Ok(ops)
    }

    fn steps(&self) -> Steps<'_> {
        self.0.iter().copied()
    }
}

type Steps<'p> = std::iter::Copied<std::slice::Iter<'p, bool>>;

fn branch<'t, 'a>(txn: &'t TxnRequest<'a>, succeeded: bool) -> &'t [RequestOp<'a>] {
    if succeeded {
        &txn.success
    } else {
        &txn.failure
    }
}

/// Takes the next compare result from `steps`, and returns it with the branch of `txn` that it
/// chooses. `steps` has one result for each transaction on the chosen path.
fn next_branch<'t, 'a>(
    txn: &'t TxnRequest<'a>,
    steps: &mut Steps<'_>,
) -> (bool, &'t [RequestOp<'a>]) {
    let succeeded = steps.next().unwrap_or(false);
    (succeeded, branch(txn, succeeded))
}

/// Whether `compare` holds for every key that it names. If no key exists, a value compare
/// fails, and the others see a key whose fields are all 0.
fn holds(read: &dyn Read, compare: &Compare<'_>, budget: &mut StepBudget) -> Result<bool> {
    let needs_value = matches!(compare.target, CompareTarget::Value(_));
    let mut seen = false;
    let mut all = true;
    let mut visit = |key: &[u8], found: Peek<'_>| {
        if budget.is_spent() {
            return Err(ApiError::TxnReadsTooMuch.into());
        }
        let suffices = |bytes: &[u8]| !needs_value && has_fields(bytes);
        let found = whole_unless(read, LATEST, key, found, suffices)?;
        let record = decode(LATEST, key, &found.bytes)?;
        budget.spend(if needs_value { record.value.len() } else { 0 });
        seen = true;
        all = relation(compare, &key_value(key, &record));
        Ok(break_if(!all))
    };
    let range = KeyRange::new(compare.key, compare.range_end);
    peek_range(read, range, &mut visit)?;
    Ok(match (seen, needs_value) {
        (true, _) => all,
        (false, true) => false,
        (false, false) => relation(compare, &KeyValueRef::default()),
    })
}

fn relation(compare: &Compare<'_>, kv: &KeyValueRef<'_>) -> bool {
    let order = match compare.target {
        CompareTarget::Version(version) => kv.version.cmp(&version),
        CompareTarget::Create(revision) => kv.create_revision.cmp(&revision),
        CompareTarget::Mod(revision) => kv.mod_revision.cmp(&revision),
        CompareTarget::Value(value) => kv.value.cmp(value),
        CompareTarget::Lease(lease) => kv.lease.cmp(&lease),
    };
    match compare.result {
        CompareResult::Equal => order == Ordering::Equal,
        CompareResult::NotEqual => order != Ordering::Equal,
        CompareResult::Greater => order == Ordering::Greater,
        CompareResult::Less => order == Ordering::Less,
    }
}

/// Rejects a put that is invalid in the current state, which is at `revision`.
pub(super) fn check_put(read: &dyn Read, revision: i64, put: &PutRequest<'_>) -> Result<()> {
    if (put.ignore_value || put.ignore_lease) && read.peek(LATEST, put.key)?.is_none() {
        return Err(ApiError::KeyNotFound.into());
    }
    if put.node.in_order
        && read
            .peek(LATEST, &in_order_key(put.key, revision + 1)?)?
            .is_some()
    {
        return Err(ApiError::InOrderKey.into());
    }
    if put.node.ttl > 0 {
        return lease::check_new(read, put.lease);
    }
    if put.lease != 0 && !lease::accepts(read, put.lease, put.key)? {
        return Err(ApiError::LeaseNotFound.into());
    }
    Ok(())
}

/// Validates a put of a key that the same transaction has deleted earlier. Rejects the put if it
/// needs the key's old value or lease, or a lease that belongs to a key. etcd panics instead.
fn check_put_after_deletion(read: &dyn Read, put: &PutRequest<'_>) -> Result<()> {
    if put.ignore_value || put.ignore_lease {
        return Err(ApiError::KeyNotFound.into());
    }
    if put.lease != 0 && lease::belongs_to_key(read, put.lease)? {
        return Err(ApiError::LeaseNotFound.into());
    }
    Ok(())
}

/// Calls `check` for each operation in the chosen branches, other than nested transactions.
fn check_path<'t, 'a>(
    txn: &'t TxnRequest<'a>,
    steps: &mut Steps<'_>,
    check: &mut dyn FnMut(&'t RequestOp<'a>) -> Result<()>,
) -> Result<()> {
    let (_, ops) = next_branch(txn, steps);
    ops.iter().try_for_each(|op| match op {
        RequestOp::Txn(nested) => check_path(nested, steps, check),
        _ => check(op),
    })
}

/// Validates the operations in the chosen branches. With `as_etcd`, a negative revision is treated
/// as an old revision. Otherwise it means the newest.
fn check(
    read: &dyn Read,
    state: &MvccState,
    txn: &TxnRequest<'_>,
    path: &Path,
    as_etcd: bool,
) -> Result<()> {
    let (mut cleared_from, mut granted): (Option<&[u8]>, _) = (None, BTreeSet::new());
    check_path(txn, &mut path.steps(), &mut |op| {
        match op {
            RequestOp::Put(put) => {
                check_put(read, state.revision, put)?;
                // A lease that a put creates belongs to one key.
                if put.node.ttl > 0 && !granted.insert(put.lease) {
                    return Err(ApiError::LeaseExists.into());
                }
                if cleared_from.is_some_and(|first| first <= put.key) {
                    check_put_after_deletion(read, put)?;
                }
            }
            // A transaction may put a key that it has deleted only if the deleted range has no
            // upper bound: see `validate`.
            RequestOp::DeleteRange(delete) if delete.range_end == b"\0" => {
                let first = cleared_from.unwrap_or(delete.key);
                cleared_from = Some(first.min(delete.key));
            }
            _ => {}
        }
        Ok(())
    })?;
    let mut sorted_keys = 0;
    check_path(txn, &mut path.steps(), &mut |op| {
        let RequestOp::Range(range) = op else {
            return Ok(());
        };
        ReadAt::new(range.revision, state, false)?;
        if as_etcd && range.revision < state.compacted.min(0) {
            return Err(ApiError::Compacted.into());
        }
        if range::sorts(range) {
            // Sorting needs all keys, so such a range cannot stop early.
            sorted_keys += range_sums(read, LATEST, range.range())?.entries;
        }
        if sorted_keys > state.limits.keys as u64 {
            Err(ApiError::TxnReadsTooMuch.into())
        } else {
            Ok(())
        }
    })
}

/// Returns the key ranges that `txn` reads in any of its branches, except for single-key reads.
pub(super) fn counted_ranges<'a>(txn: &TxnRequest<'a>) -> Vec<KeyRange<'a>> {
    let mut ranges = Vec::new();
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            RequestOp::Range(request) if !request.range_end.is_empty() => {
                ranges.push(request.range());
            }
            RequestOp::Txn(nested) => ranges.extend(counted_ranges(nested)),
            _ => {}
        }
    }
    ranges
}

/// Returns whether `txn` sorts a range in any of its branches.
pub(super) fn sorts(txn: &TxnRequest<'_>) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match op {
        RequestOp::Range(request) => range::sorts(request),
        RequestOp::Txn(nested) => sorts(nested),
        RequestOp::Put(_) | RequestOp::DeleteRange(_) => false,
    })
}

/// Returns how much memory the reply to `txn` takes in this state, or any number above `max_bytes`
/// if it exceeds that limit.
pub(super) fn reply_size(
    read: &dyn Read,
    state: &MvccState,
    txn: &TxnRequest<'_>,
    max_bytes: usize,
) -> Result<usize> {
    let path = Path::choose(read, state, txn)?;
    let mut bytes = 0;
    let mut reads = StepBudget::of_txn(state);
    // A sort at the newest revision is limited by its keys alone.
    let mut sorted = StepBudget::from(RangeLimits {
        scanned: state.limits.keys,
        bytes: usize::MAX,
    });
    check_path(txn, &mut path.steps(), &mut |op| {
        if let (RequestOp::Range(request), true) = (op, bytes <= max_bytes) {
            let at = ReadAt::new(request.revision, state, false)?;
            let reads = match at {
                ReadAt::Latest if range::sorts(request) => &mut sorted,
                _ => &mut reads,
            };
            bytes += range::size(read, at, request, max_bytes, reads)?;
        }
        Ok(())
    })?;
    Ok(bytes + path.previous_values(txn)?.size(read, max_bytes)?)
}

/// Reads the keys that fit into the reply, and sets `more` if there are others.
fn read_within(
    read: &dyn Read,
    at: ReadAt,
    request: &RangeRequest<'_>,
    budget: &mut ReplyBudget,
) -> Result<RangeResponse> {
    if budget.range_bytes > 0 || request.count_only {
        let mut unbounded = StepBudget::unbounded();
        let reads = match at {
            ReadAt::Latest if range::sorts(request) => &mut unbounded,
            _ => &mut budget.range_reads,
        };
        match range::range(read, at, request, budget.range_bytes, reads) {
            Ok(range::Answer {
                response,
                bytes,
                is_whole,
            }) => {
                budget.take(bytes);
                budget.is_cut |= !is_whole;
                return Ok(response);
            }
            // The sort does not fit into memory. It is too late to reject the transaction, because
            // writes may have been done. Only the count is returned.
            Err(MvccError::Api(ApiError::RequestTooLarge)) => {}
            Err(error) => return Err(error),
        }
    }
    let counted = RangeRequest {
        count_only: true,
        ..*request
    };
    let response = range::range(read, at, &counted, 0, &mut budget.range_reads)?.response;
    let more = response.more || response.count > 0;
    budget.is_cut |= more;
    Ok(RangeResponse { more, ..response })
}

/// Executes a read-only transaction. With `as_etcd`, rejects the transaction if its reply would be
/// truncated. Returns the reply, and the bytes of its keys and values.
pub(super) fn read(
    read: &dyn Read,
    state: &MvccState,
    txn: &TxnRequest<'_>,
    as_etcd: bool,
) -> Result<(TxnResponse, usize)> {
    let path = Path::choose(read, state, txn)?;
    check(read, state, txn, &path, as_etcd)?;
    let mut budget = ReplyBudget::new(state, true, super::BatchOptions::default().max_reply_bytes);
    let response = read_path(read, state, txn, &mut path.steps(), &mut budget)?;
    if as_etcd && budget.is_cut {
        return Err(ApiError::TxnReadsTooMuch.into());
    }
    Ok((response, budget.used))
}

fn read_path(
    read: &dyn Read,
    state: &MvccState,
    txn: &TxnRequest<'_>,
    steps: &mut Steps<'_>,
    budget: &mut ReplyBudget,
) -> Result<TxnResponse> {
    let (succeeded, ops) = next_branch(txn, steps);
    let responses = ops
        .iter()
        .map(|op| match op {
            RequestOp::Range(request) => {
                let at = ReadAt::new(request.revision, state, false)?;
                read_within(read, at, request, budget).map(ResponseOp::Range)
            }
            RequestOp::Txn(nested) => {
                read_path(read, state, nested, steps, budget).map(ResponseOp::Txn)
            }
            RequestOp::Put(_) | RequestOp::DeleteRange(_) => Err(MvccError::WriteInReadTxn),
        })
        .collect::<Result<_>>()?;
    Ok(TxnResponse {
        succeeded,
        responses,
    })
}
