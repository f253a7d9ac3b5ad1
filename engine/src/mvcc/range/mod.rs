//! Range requests: a request is executed in one or more bounded steps.

mod count;
mod filter;
mod sort;

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::ControlFlow;

use varve_types::{
    ApiError, KeyRange, KeyValue, KeyValueRef, RangeRequest, RangeResponse, SortOrder, SortTarget,
};

use self::count::Count;
pub(super) use self::filter::Filter;
use self::sort::Sorter;
use super::LATEST;
use super::budget::StepBudget;
use super::damage::check_unmarked;
use super::entries::{key_value, range_sums};
use super::error::Result;
use super::history::{Detail, VersionVisitor, Walk, walk_at, walk_latest_from};
use super::options::RangeEnd;
use super::record::VersionRecord;
use super::state::MvccState;
use crate::backend::{Direction, Read, break_if};

/// The versions that a request reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadAt {
    /// The newest versions, changes of an open transaction included.
    Latest,
    /// The versions that were the newest at the end of this main revision.
    Revision(i64),
}

impl ReadAt {
    /// Interprets the revision of a request: 0 or less is the newest. `wrote` says
    /// whether an open transaction has changed something since `state`.
    pub(super) fn new(
        revision: i64,
        state: &MvccState,
        wrote: bool,
    ) -> std::result::Result<Self, ApiError> {
        if revision <= 0 {
            return Ok(Self::Latest);
        }
        if revision > state.revision {
            return Err(ApiError::FutureRevision);
        }
        if revision < state.compacted {
            return Err(ApiError::Compacted);
        }
        if revision == state.revision && !wrote {
            return Ok(Self::Latest);
        }
        Ok(Self::Revision(revision))
    }
}

/// Counts the keys of `range`.
pub(super) fn count(read: &dyn Read, at: ReadAt, range: KeyRange<'_>) -> Result<i64> {
    let count = &mut Count::default();
    let budget = &mut StepBudget::unbounded();
    // Without a limit one step is enough.
    Ok(count_step(read, at, range, count, budget)?.unwrap_or_default())
}

fn count_step(
    read: &dyn Read,
    at: ReadAt,
    range: KeyRange<'_>,
    count: &mut Count,
    budget: &mut StepBudget,
) -> Result<Option<i64>> {
    check_unmarked(read, range)?;
    match (at, range) {
        (ReadAt::Latest, KeyRange::One(key)) => {
            Ok(Some(i64::from(read.peek(LATEST, key)?.is_some())))
        }
        (ReadAt::Latest, _) => Ok(Some(range_sums(read, LATEST, range)?.entries as i64)),
        (ReadAt::Revision(revision), _) => count.step(read, range, revision, budget),
    }
}

/// Calls `visit` for the keys of `range` after `after`, in order and within `budget`. If
/// the budget ran out, returns the key to continue after.
pub(super) fn walk(
    read: &dyn Read,
    at: ReadAt,
    range: KeyRange<'_>,
    after: Option<&[u8]>,
    walk: Walk,
    budget: &mut StepBudget,
    visit: &mut VersionVisitor<'_>,
) -> Result<Option<Vec<u8>>> {
    match at {
        ReadAt::Latest => walk_latest_from(read, range, after, walk, budget, visit),
        ReadAt::Revision(revision) => walk_at(read, range, revision, after, walk, budget, visit),
    }
}

fn walk_for(request: &RangeRequest<'_>, direction: Direction) -> Walk {
    Walk {
        direction,
        detail: if holds_values(request) {
            Detail::Value
        } else {
            Detail::Fields
        },
        filter: Filter::of(request),
    }
}

/// Returns whether answering `request` takes the values of its keys, to return or to sort them.
pub(super) fn holds_values(request: &RangeRequest<'_>) -> bool {
    let sorts_values = request.sort_target == SortTarget::Value && !request.range_end.is_empty();
    !request.keys_only || sorts_values
}

/// Returns whether `request` names one key, which exists and does not pass the revision filters. Reads
/// no value, because a transaction may repeat such a request at no cost to its budget.
fn is_filtered_out(read: &dyn Read, at: ReadAt, request: &RangeRequest<'_>) -> Result<bool> {
    let filter = Filter::of(request);
    if filter == Filter::NONE || request.count_only || !request.range_end.is_empty() {
        return Ok(false);
    }
    let mut is_out = false;
    let visit = &mut |_: &[u8], record: &VersionRecord<'_>| {
        is_out = !filter.passes(record);
        Ok(ControlFlow::Break(()))
    };
    let way = Walk {
        direction: Direction::Forward,
        detail: Detail::Fields,
        filter,
    };
    let budget = &mut StepBudget::unbounded();
    walk(read, at, request.range(), None, way, budget, visit)?;
    Ok(is_out)
}

/// The progress of the response to a range request.
///
/// Every step reads the newest state. A paused request holds no state, so it does not
/// keep old pages in use. All steps answer from the same revision, and a step fails if
/// that revision was compacted in the meantime.
#[derive(Default)]
pub struct RangeCursor {
    phase: RangePhase,
    /// The last key that was read.
    after: Option<Vec<u8>>,
    /// Number of keys that may still be returned before the request's `limit` is reached.
    left: usize,
    /// Whether matching keys were left out because the request's `limit` was reached.
    more: bool,
    /// Number of live keys that were read.
    seen: i64,
    /// Number of keys in the range, if it is known already.
    count: Option<i64>,
}

#[derive(Default)]
enum RangePhase {
    #[default]
    Start,
    /// Keys are visited in their order.
    Keys(Direction),
    /// Keys are collected to be sorted.
    Collecting(Sorter),
    /// Sorted keys are visited. The number is their total memory in bytes.
    Sorted(std::vec::IntoIter<KeyValue>, usize),
    /// The keys of the whole range are being counted, for the response's `count`.
    Counting(Count),
}

/// The meaning of `Break` from a visitor.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnBreak {
    /// The response ends with this key, as if the limit had been reached.
    Cut,
    /// The step stops, and the next step continues after this key.
    Pause,
}

/// Called for each key of a response, until it returns `Break`.
pub(super) type KeyVisitor<'v> = dyn FnMut(KeyValueRef<'_>) -> ControlFlow<()> + 'v;

impl RangeCursor {
    /// Returns a cursor that need not count the keys of its range, because the caller knows their `count`.
    pub fn with_count(count: i64) -> Self {
        Self {
            count: Some(count),
            ..Self::default()
        }
    }

    /// Returns the memory of the keys that are collected to be sorted.
    pub fn held_bytes(&self) -> usize {
        match &self.phase {
            RangePhase::Collecting(sorter) => sorter.held_bytes(),
            RangePhase::Sorted(_, bytes) => *bytes,
            _ => 0,
        }
    }

    /// Continues the request in the same or a newer state. Returns `None` if the step stopped
    /// before the response is complete.
    pub(super) fn step(
        &mut self,
        read: &dyn Read,
        at: ReadAt,
        request: &RangeRequest<'_>,
        budget: &mut StepBudget,
        on_break: OnBreak,
        visit: &mut KeyVisitor<'_>,
    ) -> Result<Option<RangeEnd>> {
        let range = request.range();
        loop {
            match &mut self.phase {
                RangePhase::Start => {
                    if is_filtered_out(read, at, request)? {
                        return Ok(Some(RangeEnd {
                            more: false,
                            count: 1,
                        }));
                    }
                    self.left = max_keys(request.limit);
                    self.phase = first_phase(request);
                }
                RangePhase::Keys(direction) => {
                    let direction = *direction;
                    if self.keys(read, at, request, direction, budget, on_break, visit)? {
                        if at == ReadAt::Latest && self.count.is_none() {
                            // Counts the range before pausing. That is cheap at the newest
                            // revision, but a later step may have to count at an old one.
                            self.count = Some(count(read, at, range)?);
                        }
                        return Ok(None);
                    }
                    self.phase = RangePhase::Counting(Count::default());
                    if !self.more {
                        // The limit excluded no key, so the keys seen are the whole count.
                        self.count = Some(self.seen);
                    }
                }
                RangePhase::Collecting(sorter) => {
                    let after = self.after.take();
                    let seen = &mut self.seen;
                    let mut forward = walk_for(request, Direction::Forward);
                    sorter.narrow(&mut forward.filter);
                    let visit = &mut |key: &[u8], record: &VersionRecord<'_>| {
                        *seen += 1;
                        if forward.filter.passes(record) {
                            sorter.push(key_value(key, record))?;
                        }
                        Ok(ControlFlow::Continue(()))
                    };
                    self.after = walk(read, at, range, after.as_deref(), forward, budget, visit)?;
                    if self.after.is_some() {
                        return Ok(None);
                    }
                    let full = RangePhase::Counting(Count::default());
                    if let RangePhase::Collecting(sorter) = std::mem::replace(&mut self.phase, full)
                    {
                        let bytes = sorter.held_bytes();
                        let (kvs, more) = sorter.finish();
                        self.more = more;
                        self.count = Some(self.seen);
                        self.phase = RangePhase::Sorted(kvs.into_iter(), bytes);
                    }
                }
                RangePhase::Sorted(kvs, _) => {
                    while let Some(kv) = kvs.next() {
                        if visit((&kv).into()).is_break() {
                            if on_break == OnBreak::Pause {
                                return Ok(None);
                            }
                            self.more |= kvs.len() > 0;
                            break;
                        }
                    }
                    self.phase = RangePhase::Counting(Count::default());
                }
                RangePhase::Counting(counting) => {
                    if self.count.is_none() {
                        self.count = count_step(read, at, range, counting, budget)?;
                    }
                    let more = self.more;
                    return Ok(self.count.map(|count| RangeEnd { more, count }));
                }
            }
        }
    }

    /// Visits keys in order. Returns whether the step stopped before the last key.
    #[allow(clippy::too_many_arguments)]
    fn keys(
        &mut self,
        read: &dyn Read,
        at: ReadAt,
        request: &RangeRequest<'_>,
        direction: Direction,
        budget: &mut StepBudget,
        on_break: OnBreak,
        visit: &mut KeyVisitor<'_>,
    ) -> Result<bool> {
        let after = self.after.take();
        let mut broke_at = None;
        let way = walk_for(request, direction);
        let range = request.range();
        let visit = &mut |key: &[u8], record: &VersionRecord<'_>| {
            self.seen += 1;
            if !way.filter.passes(record) {
                return Ok(ControlFlow::Continue(()));
            }
            if self.left == 0 {
                self.more = true;
                return Ok(ControlFlow::Break(()));
            }
            self.left -= 1;
            let mut kv = key_value(key, record);
            if request.keys_only {
                kv.value = &[];
            }
            if visit(kv).is_break() {
                if on_break == OnBreak::Pause {
                    broke_at = Some(key.to_vec());
                    return Ok(ControlFlow::Break(()));
                }
                self.left = 0;
            }
            Ok(ControlFlow::Continue(()))
        };
        let paused_at = walk(read, at, range, after.as_deref(), way, budget, visit)?;
        // A read of a single key is complete after one step, so it saves no position.
        if !matches!(range, KeyRange::One(_)) {
            self.after = broke_at.or(paused_at);
        }
        Ok(self.after.is_some())
    }
}

/// Whether a request has to read all keys before it can return the first.
pub(super) fn sorts(request: &RangeRequest<'_>) -> bool {
    matches!(first_phase(request), RangePhase::Collecting(_))
}

fn first_phase(request: &RangeRequest<'_>) -> RangePhase {
    if request.count_only {
        return RangePhase::Counting(Count::default());
    }
    match (request.sort_target, request.sort_order) {
        (SortTarget::Key, SortOrder::None | SortOrder::Ascend) => {
            RangePhase::Keys(Direction::Forward)
        }
        (SortTarget::Key, SortOrder::Descend) => RangePhase::Keys(Direction::Backward),
        _ => RangePhase::Collecting(Sorter::new(request)),
    }
}

/// Returns how many keys the `limit` of a request allows.
pub(super) fn max_keys(limit: i64) -> usize {
    match usize::try_from(limit) {
        Ok(0) | Err(_) => usize::MAX,
        Ok(limit) => limit,
    }
}

/// Returns how much memory the response to `request` takes while it is built, or any number above
/// `max_bytes` if it exceeds that limit.
pub(super) fn size(
    read: &dyn Read,
    at: ReadAt,
    request: &RangeRequest<'_>,
    max_bytes: usize,
    reads: &mut StepBudget,
) -> Result<usize> {
    if request.count_only || is_filtered_out(read, at, request)? {
        return Ok(0);
    }
    let held = |key: &[u8], record: &VersionRecord<'_>| {
        let mut kv = key_value(key, record);
        if !holds_values(request) {
            kv.value = &[];
        }
        kv.encoded_len()
    };
    let (direction, is_sorted) = match first_phase(request) {
        RangePhase::Keys(direction) => (direction, false),
        _ => (Direction::Forward, true),
    };
    // A sort holds up to twice as many keys as it returns, and they may be the largest of the range.
    let most = max_keys(request.limit).saturating_mul(1 + usize::from(is_sorted));
    let way = walk_for(request, direction);
    let mut largest = BinaryHeap::new();
    let mut bytes = 0;
    let visit = &mut |key: &[u8], record: &VersionRecord<'_>| {
        if way.filter.passes(record) {
            let size = held(key, record);
            bytes += size;
            largest.push(Reverse(size));
        }
        if largest.len() > most {
            bytes -= largest.pop().unwrap_or_default().0;
        }
        Ok(break_if(
            bytes > max_bytes || !is_sorted && largest.len() == most,
        ))
    };
    walk(read, at, request.range(), None, way, reads, visit)?;
    Ok(bytes)
}

/// The response to a range in a transaction.
pub(super) struct Answer {
    pub(super) response: RangeResponse,
    pub(super) bytes: usize,
    /// Whether the response has all keys that the request asks for, and their count.
    pub(super) is_whole: bool,
}

/// Answers `request` in memory. Stops once the answer has `max_bytes` of keys and values, or
/// once `reads` is used up.
pub(super) fn range(
    read: &dyn Read,
    at: ReadAt,
    request: &RangeRequest<'_>,
    max_bytes: usize,
    reads: &mut StepBudget,
) -> Result<Answer> {
    let mut kvs = Vec::new();
    let mut bytes = 0;
    let mut cursor = RangeCursor::default();
    let end = cursor.step(read, at, request, reads, OnBreak::Cut, &mut |kv| {
        bytes += kv.encoded_len();
        kvs.push(kv.to_owned());
        break_if(bytes >= max_bytes)
    })?;
    let is_whole = end.is_some_and(|end| !end.more || kvs.len() == max_keys(request.limit));
    let (more, count) = match (end, at) {
        (Some(end), _) => (end.more, end.count),
        (None, ReadAt::Latest) => (true, count(read, at, request.range())?),
        // The count is only that of the keys seen so far. At an old revision, counting the other
        // keys would take as long as reading them.
        (None, ReadAt::Revision(_)) => (true, cursor.seen),
    };
    Ok(Answer {
        response: RangeResponse { kvs, more, count },
        bytes,
        is_whole,
    })
}
