//! Ranges sorted by anything but the key.
//!
//! The store has keys in key order only, so these are sorted in memory. With a limit of
//! n, at most 2n keys are held at a time. Above [`MAX_SORT_BYTES`] the request is refused
//! with `request is too large`. The client can then set a limit or ask for a smaller
//! range.

use std::cmp::Ordering;

use varve_types::{ApiError, KeyValue, KeyValueRef, RangeRequest, SortOrder, SortTarget};

use super::{Filter, max_keys};

/// Maximum bytes of memory for sorting the results of one range request. A request that needs more is
/// refused.
pub(super) const MAX_SORT_BYTES: usize = 256 << 20;

/// Bytes of struct and allocator overhead charged per key-value pair against the memory limit for sorting. It
/// is a fixed number, so that all members refuse the same requests.
const OVERHEAD_BYTES: usize = 112;
const _: () = assert!(size_of::<KeyValue>() + 32 <= OVERHEAD_BYTES);

/// Collects keys and returns the first ones in the requested order.
pub(super) struct Sorter {
    target: SortTarget,
    descend: bool,
    keys_only: bool,
    limit: usize,
    kvs: Vec<KeyValue>,
    bytes: usize,
    /// The mod and create revisions of the best key that the limit has excluded, if there is one.
    cut: Option<(i64, i64)>,
    max_bytes: usize,
}

impl Sorter {
    pub(super) fn new(request: &RangeRequest<'_>) -> Self {
        Self {
            target: request.sort_target,
            descend: request.sort_order == SortOrder::Descend,
            keys_only: request.keys_only,
            limit: max_keys(request.limit),
            kvs: Vec::new(),
            bytes: 0,
            cut: None,
            max_bytes: MAX_SORT_BYTES,
        }
    }

    /// Returns how much memory the collected keys take.
    pub(super) fn held_bytes(&self) -> usize {
        self.bytes
    }

    /// Makes `filter` exclude keys that cannot be among the first, so that their values are not read.
    pub(super) fn narrow(&self, filter: &mut Filter) {
        let ((least, most), revision) = match (self.target, self.cut) {
            (SortTarget::Mod, Some((modified, _))) => (&mut filter.modified, modified),
            (SortTarget::Create, Some((_, created))) => (&mut filter.created, created),
            _ => return,
        };
        *(if self.descend { least } else { most }) = revision;
    }

    pub(super) fn push(&mut self, mut kv: KeyValueRef<'_>) -> Result<(), ApiError> {
        if self.keys_only && self.target != SortTarget::Value {
            kv.value = &[];
        }
        self.bytes += size(&kv);
        self.kvs.push(kv.to_owned());
        if self.kvs.len() >= self.limit.saturating_mul(2) || self.bytes > self.max_bytes {
            self.prune();
        }
        if self.bytes > self.max_bytes {
            return Err(ApiError::RequestTooLarge);
        }
        Ok(())
    }

    /// Drops the keys that cannot be among the first `limit`.
    fn prune(&mut self) {
        if self.kvs.len() <= self.limit {
            return;
        }
        let target = self.target;
        let descend = self.descend;
        self.kvs
            .select_nth_unstable_by(self.limit, |a, b| compare(target, descend, a, b));
        let excluded = &self.kvs[self.limit];
        self.cut = Some((excluded.mod_revision, excluded.create_revision));
        self.kvs.truncate(self.limit);
        self.bytes = self.kvs.iter().map(|kv| size(&kv.into())).sum();
    }

    /// Returns the first keys in order, and whether the limit cut off others.
    pub(super) fn finish(mut self) -> (Vec<KeyValue>, bool) {
        self.prune();
        let target = self.target;
        let descend = self.descend;
        self.kvs
            .sort_unstable_by(|a, b| compare(target, descend, a, b));
        if self.keys_only {
            self.kvs.iter_mut().for_each(|kv| kv.value.clear());
        }
        (self.kvs, self.cut.is_some())
    }
}

fn size(kv: &KeyValueRef<'_>) -> usize {
    kv.key.len() + kv.value.len() + OVERHEAD_BYTES
}

/// Compares in the requested order. Ties are broken by key.
fn compare(target: SortTarget, descend: bool, a: &KeyValue, b: &KeyValue) -> Ordering {
    let order = match target {
        SortTarget::Key => a.key.cmp(&b.key),
        SortTarget::Version => a.version.cmp(&b.version),
        SortTarget::Create => a.create_revision.cmp(&b.create_revision),
        SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
        SortTarget::Value => a.value.cmp(&b.value),
    };
    let order = if descend { order.reverse() } else { order };
    order.then_with(|| a.key.cmp(&b.key))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(limit: i64, max_bytes: usize) -> Result<Sorter, ApiError> {
        let mut sorter = Sorter::new(&RangeRequest {
            limit,
            sort_target: SortTarget::Value,
            sort_order: SortOrder::Descend,
            ..RangeRequest::default()
        });
        sorter.max_bytes = max_bytes;
        for n in 0..1000u32 {
            let key = n.to_be_bytes();
            let value = (n * 7919 % 1000).to_be_bytes();
            sorter.push(KeyValueRef {
                key: &key,
                value: &value,
                ..KeyValueRef::default()
            })?;
        }
        Ok(sorter)
    }

    #[test]
    fn a_sort_with_a_limit_holds_fewer_than_twice_that_many_keys() {
        let sorter = filled(10, 4096).unwrap();
        assert!(sorter.kvs.len() < 20);
        let (kvs, more) = sorter.finish();
        assert!(more);
        let values: Vec<_> = kvs.iter().map(|kv| kv.value.clone()).collect();
        let expected: Vec<_> = (990..1000u32)
            .rev()
            .map(|n| n.to_be_bytes().to_vec())
            .collect();
        assert_eq!(values, expected);
    }

    #[test]
    fn a_sort_that_exceeds_its_memory_is_rejected() {
        assert_eq!(filled(0, 4096).err(), Some(ApiError::RequestTooLarge));
        let (kvs, more) = filled(0, MAX_SORT_BYTES).unwrap().finish();
        assert_eq!((kvs.len(), more), (1000, false));
    }
}
