//! Validation of commands that does not depend on the store's state.
//!
//! A node checks the number of operations only before it proposes a command: the limit is
//! a setting of a member, and all members must apply the same commands. Everything else
//! is checked again when a command is applied.

use std::collections::{BTreeMap, HashMap};

use varve_types::{
    ApiError, Command, Compare, DeleteRangeRequest, MAX_LEASE_TTL, MAX_LONG_KEY_BYTES, PutRequest,
    RangeRequest, RequestOp, TxnRequest, in_order_key,
};

use super::entry_rules::EntryRules;
use super::options::Limits;

pub use varve_types::MAX_KEY_BYTES;

const _: () = assert!(varve_types::MAX_STORED_KEY_BYTES <= crate::btree::page::MAX_KEY_BYTES);

type Result<T> = std::result::Result<T, ApiError>;

/// Refuses a command that is invalid in every state: one with an empty key, a key given
/// twice, or too many operations. Call it before proposing a command.
///
/// # Errors
/// The refusal, such as `KeyNotProvided`, `DuplicateKey`, `TooManyOps` or `RequestTooLarge`.
pub fn validate(command: &Command<'_>, limits: &Limits) -> Result<()> {
    if let Command::Txn(txn) = command {
        check_op_counts(txn, limits.max_txn_ops)?;
    }
    check_shape(command, EntryRules::newest())
}

/// Returns whether `command` may put a key of more than [`MAX_KEY_BYTES`].
pub(crate) fn has_long_key(command: &Command<'_>) -> bool {
    fn within(txn: &TxnRequest<'_>) -> bool {
        txn.success.iter().chain(&txn.failure).any(|op| match op {
            RequestOp::Put(put) => put.key.len() > MAX_KEY_BYTES,
            RequestOp::Txn(nested) => within(nested),
            RequestOp::Range(_) | RequestOp::DeleteRange(_) => false,
        })
    }
    match command {
        Command::Put(put) => put.key.len() > MAX_KEY_BYTES,
        Command::Txn(txn) => within(txn),
        _ => false,
    }
}

/// Does the checks of [`validate`] that do not depend on a member's settings.
pub(super) fn check_shape(command: &Command<'_>, rules: EntryRules) -> Result<()> {
    match command {
        _ if !rules.allows_long_keys && has_long_key(command) => Err(ApiError::RequestTooLarge),
        Command::Put(put) => check_put(put),
        Command::DeleteRange(delete) => check_key(delete.key),
        Command::Txn(txn) => check_txn(txn),
        Command::LeaseGrant(grant) if grant.ttl > MAX_LEASE_TTL => Err(ApiError::LeaseTtlTooLarge),
        Command::LeaseGrant(_)
        | Command::Compaction(_)
        | Command::MemberAttributes(_)
        | Command::Alarm(_)
        | Command::Quota(_)
        | Command::LeaseRevoke(_)
        | Command::LeaseExpire(_)
        | Command::Auth(_)
        | Command::Caller(_) => Ok(()),
    }
}

/// Refuses a range request that is invalid in every state.
///
/// # Errors
/// `KeyNotProvided` if the key is empty.
pub fn validate_range(range: &RangeRequest<'_>) -> Result<()> {
    check_key(range.key)
}

/// Refuses a read-only transaction that is invalid in every state.
///
/// # Errors
/// Returns the errors of [`validate`].
pub(crate) fn validate_read_txn(txn: &TxnRequest<'_>, limits: &Limits) -> Result<()> {
    check_op_counts(txn, limits.max_txn_ops)?;
    check_txn(txn)
}

fn check_key(key: &[u8]) -> Result<()> {
    if key.is_empty() {
        return Err(ApiError::KeyNotProvided);
    }
    Ok(())
}

fn check_put(put: &PutRequest<'_>) -> Result<()> {
    check_key(put.key)?;
    if put.key.len() > MAX_LONG_KEY_BYTES {
        return Err(ApiError::RequestTooLarge);
    }
    if put.ignore_value && !put.value.is_empty() {
        return Err(ApiError::ValueProvided);
    }
    if put.ignore_lease && put.lease != 0 {
        return Err(ApiError::LeaseProvided);
    }
    if put.node.in_order {
        in_order_key(put.key, 0)?;
    }
    if put.node.ttl > MAX_LEASE_TTL {
        return Err(ApiError::LeaseTtlTooLarge);
    }
    Ok(())
}

/// Rejects a transaction that can run more than `most` compares or operations.
fn check_op_counts(txn: &TxnRequest<'_>, most: usize) -> Result<()> {
    let work = Work::of(txn);
    let mut counts = work.on_one_path.iter().chain(&work.over_ranges);
    if counts.any(|count| *count > most) {
        return Err(ApiError::TooManyOps);
    }
    Ok(())
}

/// The maximum numbers of compares and of operations that a transaction can run.
#[derive(Default, Clone, Copy)]
struct Work {
    /// Maximum counts of `[compares, operations]` along any one chain of nested transactions, including the
    /// outermost. This is how etcd counts them.
    on_one_path: [usize; 2],
    /// Counts of the `[compares, operations]` that cover a key range, summed over nested transactions. They
    /// are limited so that nesting cannot multiply scans of the store.
    over_ranges: [usize; 2],
}

impl Work {
    fn of(txn: &TxnRequest<'_>) -> Self {
        // Only one branch runs.
        let success = Self::of_branch(&txn.success);
        let failure = Self::of_branch(&txn.failure);
        let mut work = success.join(failure, usize::max);
        work.on_one_path[0] += txn.compare.len();
        let has_range = |compare: &&Compare<'_>| !compare.range_end.is_empty();
        work.over_ranges[0] += txn.compare.iter().filter(has_range).count();
        work
    }

    fn of_branch(ops: &[RequestOp<'_>]) -> Self {
        let mut work = Self::default();
        for op in ops {
            match op {
                RequestOp::Txn(nested) => work = work.join(Self::of(nested), |a, b| a + b),
                RequestOp::Range(RangeRequest { range_end, .. })
                | RequestOp::DeleteRange(DeleteRangeRequest { range_end, .. }) => {
                    work.over_ranges[1] += usize::from(!range_end.is_empty());
                }
                RequestOp::Put(_) => {}
            }
        }
        work.on_one_path[1] += ops.len();
        work
    }

    fn join(self, other: Self, ranges: fn(usize, usize) -> usize) -> Self {
        Self {
            on_one_path: [0, 1].map(|at| self.on_one_path[at].max(other.on_one_path[at])),
            over_ranges: [0, 1].map(|at| ranges(self.over_ranges[at], other.over_ranges[at])),
        }
    }
}

fn check_txn(txn: &TxnRequest<'_>) -> Result<()> {
    check_keys(txn)?;
    for branch in [&txn.success, &txn.failure] {
        if matches!(branch[..], [RequestOp::Txn(_)] | [_, _, ..]) {
            check_duplicates(branch)?;
        }
    }
    Ok(())
}

fn check_keys(txn: &TxnRequest<'_>) -> Result<()> {
    txn.compare
        .iter()
        .try_for_each(|compare| check_key(compare.key))?;
    txn.success
        .iter()
        .chain(&txn.failure)
        .try_for_each(|op| match op {
            RequestOp::Range(range) => check_key(range.key),
            RequestOp::Put(put) => check_put(put),
            RequestOp::DeleteRange(delete) => check_key(delete.key),
            RequestOp::Txn(txn) => check_keys(txn),
        })
}

/// The keys that a list of operations writes.
#[derive(Default)]
struct Writes<'a> {
    /// The keys that the branch puts, each with the index of the nested transaction that puts it, or `None`
    /// for a direct put.
    puts: HashMap<&'a [u8], Option<usize>>,
    deletes: Intervals<'a>,
}

/// Rejects a list of operations that puts a key twice, or both puts and deletes it. Only one branch
/// of a nested transaction runs, so both branches may put the same key. The order of the checks is
/// that of etcd's `checkIntervals`: a later nested transaction may delete a key that an earlier one
/// put.
fn check_duplicates<'a>(ops: &[RequestOp<'a>]) -> Result<Writes<'a>> {
    let mut writes = Writes::default();
    for op in ops {
        if let RequestOp::DeleteRange(delete) = op {
            writes.deletes.insert(delete.key, delete.range_end);
        }
    }
    for (number, op) in ops.iter().enumerate() {
        let RequestOp::Txn(txn) = op else { continue };
        let branches = [
            check_duplicates(&txn.success)?,
            check_duplicates(&txn.failure)?,
        ];
        for branch in &branches {
            for key in branch.puts.keys().copied() {
                let from_here = Some(number);
                let other = writes.puts.insert(key, from_here);
                if other.is_some_and(|other| other != from_here) || writes.deletes.contains(key) {
                    return Err(ApiError::DuplicateKey);
                }
            }
        }
        for branch in branches {
            writes.deletes.join(branch.deletes);
        }
    }
    writes.puts.reserve(ops.len());
    for op in ops {
        let RequestOp::Put(put) = op else { continue };
        if writes.puts.insert(put.key, None).is_some() || writes.deletes.contains(put.key) {
            return Err(ApiError::DuplicateKey);
        }
    }
    Ok(writes)
}

/// The end of an interval: a key, and whether that key is included.
type End<'a> = (&'a [u8], bool);

/// A set of keys as disjoint intervals, by their first key.
#[derive(Default)]
struct Intervals<'a>(BTreeMap<&'a [u8], End<'a>>);

impl<'a> Intervals<'a> {
    /// Adds the keys that a deletion names. etcd compares a range's end as a key, so an open range
    /// (`range_end` is `\0`) counts as empty here, and its transaction may put keys in it.
    fn insert(&mut self, key: &'a [u8], range_end: &'a [u8]) {
        match range_end {
            [] => self.add(key, (key, true)),
            end if end <= key => {}
            end => self.add(key, (end, false)),
        }
    }

    fn add(&mut self, mut first: &'a [u8], mut end: End<'a>) {
        if let Some((start, stop)) = self.0.range(..=first).next_back()
            && *stop >= (first, false)
        {
            first = start;
            end = end.max(*stop);
        }
        while let Some((start, stop)) = self.0.range(first..).next() {
            if (*start, false) > end {
                break;
            }
            let start = *start;
            end = end.max(*stop);
            self.0.remove(start);
        }
        self.0.insert(first, end);
    }

    fn join(&mut self, other: Self) {
        for (first, end) in other.0 {
            self.add(first, end);
        }
    }

    fn contains(&self, key: &[u8]) -> bool {
        let before = self.0.range(..=key).next_back();
        before.is_some_and(|(_, end)| *end > (key, false))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use varve_types::{Compare, CompareResult, CompareTarget, KeyRange};

    fn range() -> RangeRequest<'static> {
        RangeRequest::key(b"k")
    }

    fn put(key: &[u8]) -> RequestOp<'_> {
        RequestOp::Put(PutRequest {
            key,
            ..PutRequest::default()
        })
    }

    fn delete<'a>(key: &'a [u8], range_end: &'a [u8]) -> RequestOp<'a> {
        RequestOp::DeleteRange(DeleteRangeRequest {
            key,
            range_end,
            prev_kv: false,
            ..DeleteRangeRequest::default()
        })
    }

    fn txn<'a>(success: Vec<RequestOp<'a>>, failure: Vec<RequestOp<'a>>) -> RequestOp<'a> {
        RequestOp::Txn(TxnRequest {
            compare: vec![],
            success,
            failure,
        })
    }

    fn of(ops: Vec<RequestOp<'_>>) -> Result<()> {
        let command = Command::Txn(TxnRequest {
            success: ops,
            ..TxnRequest::default()
        });
        validate(&command, &Limits::default())
    }

    const DUPLICATE: Result<()> = Err(ApiError::DuplicateKey);

    #[test]
    fn an_empty_or_oversized_key_is_rejected() {
        for op in [put(b""), delete(b"", b"x"), txn(vec![put(b"")], vec![])] {
            assert_eq!(of(vec![op]), Err(ApiError::KeyNotProvided));
        }
        let range = RangeRequest::default();
        assert_eq!(validate_range(&range), Err(ApiError::KeyNotProvided));
        assert_eq!(
            of(vec![RequestOp::Range(range)]),
            Err(ApiError::KeyNotProvided)
        );
        let long = vec![b'k'; MAX_LONG_KEY_BYTES + 1];
        assert_eq!(of(vec![put(&long)]), Err(ApiError::RequestTooLarge));
        assert_eq!(of(vec![put(&long[1..])]), Ok(()));
    }

    #[test]
    fn ignore_value_with_a_value_and_ignore_lease_with_a_lease_are_rejected() {
        let mut request = PutRequest {
            key: b"k",
            value: b"v",
            ignore_value: true,
            ..PutRequest::default()
        };
        assert_eq!(check_put(&request), Err(ApiError::ValueProvided));
        request.ignore_value = false;
        request.ignore_lease = true;
        request.lease = 1;
        assert_eq!(check_put(&request), Err(ApiError::LeaseProvided));
        request.lease = 0;
        assert_eq!(check_put(&request), Ok(()));
    }

    #[test]
    fn a_txn_that_puts_a_key_twice_or_puts_and_deletes_it_is_rejected() {
        assert_eq!(of(vec![put(b"a"), put(b"b")]), Ok(()));
        assert_eq!(of(vec![put(b"a"), put(b"a")]), DUPLICATE);
        assert_eq!(of(vec![put(b"a"), delete(b"a", b"")]), DUPLICATE);
        assert_eq!(of(vec![delete(b"a", b"c"), put(b"b")]), DUPLICATE);
        assert_eq!(of(vec![delete(b"a", b"c"), put(b"c")]), Ok(()));
        assert_eq!(of(vec![delete(b"c", b"a"), put(b"b")]), Ok(()));
        assert_eq!(of(vec![delete(b"a", b"c"), delete(b"b", b"d")]), Ok(()));
    }

    #[test]
    fn a_txn_may_delete_an_open_range_and_put_a_key_in_it() {
        for from in [&b"\0"[..], b"a", b"b"] {
            let open = || delete(from, b"\0");
            assert_eq!(of(vec![open(), put(b"b")]), Ok(()));
            assert_eq!(of(vec![txn(vec![open()], vec![]), put(b"b")]), Ok(()));
            assert_eq!(of(vec![open(), txn(vec![], vec![put(b"b")])]), Ok(()));
            assert_eq!(of(vec![open(), delete(b"b", b""), put(b"b")]), DUPLICATE);
        }
    }

    #[test]
    fn the_two_branches_of_a_nested_txn_may_write_the_same_key() {
        let nested = || txn(vec![put(b"a")], vec![put(b"a")]);
        assert_eq!(of(vec![nested()]), Ok(()));
        assert_eq!(of(vec![nested(), put(b"a")]), DUPLICATE);
        assert_eq!(of(vec![nested(), nested()]), DUPLICATE);
        assert_eq!(of(vec![delete(b"a", b"b"), nested()]), DUPLICATE);
        assert_eq!(
            of(vec![txn(vec![], vec![delete(b"a", b"")]), put(b"a")]),
            DUPLICATE
        );
        let split = txn(vec![put(b"a")], vec![delete(b"a", b"")]);
        assert_eq!(of(vec![split]), Ok(()));
        assert_eq!(
            of(vec![txn(vec![delete(b"a", b"")], vec![]), nested()]),
            DUPLICATE
        );
        assert_eq!(
            of(vec![nested(), txn(vec![delete(b"a", b"")], vec![])]),
            Ok(())
        );
    }

    #[test]
    fn nested_txns_share_the_limit_on_operations() {
        let keys: Vec<_> = (0..=128u8).map(|n| vec![n, n]).collect();
        let puts = |count: usize| keys[..count].iter().map(|key| put(key)).collect::<Vec<_>>();
        assert_eq!(of(puts(128)), Ok(()));
        assert_eq!(of(puts(129)), Err(ApiError::TooManyOps));
        assert_eq!(of(vec![txn(puts(127), vec![])]), Ok(()));
        assert_eq!(of(vec![txn(vec![], puts(128))]), Err(ApiError::TooManyOps));
        assert_eq!(of(vec![txn(puts(127), puts(127))]), Ok(()));
    }

    #[test]
    fn nested_txns_may_total_over_128_single_key_operations_as_in_etcd_but_not_over_128_ranges() {
        for (range_end, beyond) in [(&b""[..], Ok(())), (b"z", Err(ApiError::TooManyOps))] {
            let read = RangeRequest {
                range_end,
                ..range()
            };
            let nested = |count| vec![txn(vec![RequestOp::Range(read); 32], vec![]); count];
            assert_eq!(of(nested(4)), Ok(()));
            assert_eq!(of(nested(5)), beyond);
            assert_eq!(of(nested(96)), beyond);
            assert_eq!(of(nested(97)), Err(ApiError::TooManyOps));
            let compare = Compare {
                result: CompareResult::Equal,
                target: CompareTarget::Version(0),
                key: b"k",
                range_end,
            };
            let comparing = RequestOp::Txn(TxnRequest {
                compare: vec![compare; 64],
                ..TxnRequest::default()
            });
            assert_eq!(of(vec![comparing.clone(); 2]), Ok(()));
            assert_eq!(of(vec![comparing; 3]), beyond);
        }
    }

    #[test]
    fn an_interval_set_contains_exactly_the_keys_of_its_ranges() {
        let keys: Vec<Vec<u8>> = (0..6u8).map(|n| vec![b'a' + n]).collect();
        let mut ends = keys.clone();
        ends.push(vec![]);
        let mut number = 1u64;
        for _ in 0..2000 {
            let mut ranges = Vec::new();
            for _ in 0..4 {
                number = number.wrapping_mul(6364136223846793005).wrapping_add(1);
                let pick = (number >> 33) as usize;
                ranges.push((&keys[pick % 6], &ends[pick / 6 % 7]));
            }
            let mut set = Intervals::default();
            ranges.iter().for_each(|(key, end)| set.insert(key, end));
            for key in &keys {
                let expected = ranges
                    .iter()
                    .any(|(k, end)| KeyRange::new(k, end).contains(key));
                assert_eq!(set.contains(key), expected, "{ranges:?} {key:?}");
            }
        }
    }
}
