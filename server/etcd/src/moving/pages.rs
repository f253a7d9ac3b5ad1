//! Lists all keys of etcd in pages, without quadratic cost.
//!
//! etcd counts all keys of a range, whatever the limit. So each request covers only the keys that
//! share some leading bits with its first key. A full page shows how many bits its keys share.
//! After a page that is not full, the next request uses a shorter prefix.

/// Bits by which the shared prefix shrinks after a page that was not full.
const WIDENING_BITS: usize = 4;

/// The range of the next page.
pub(super) struct PageRange {
    pub(super) first: Vec<u8>,
    shared_bits: usize,
}

impl PageRange {
    pub(super) fn of_first_page() -> Self {
        Self {
            first: vec![0],
            shared_bits: 0,
        }
    }

    /// Returns the first key after the range, or `None` if the range has no upper bound.
    pub(super) fn end(&self) -> Option<Vec<u8>> {
        let mut end = self.first.clone();
        end.resize(self.shared_bits.div_ceil(8), 0);
        let spare_bits = end.len() * 8 - self.shared_bits;
        *end.last_mut()? |= (1 << spare_bits) - 1;
        let place = end.iter().rposition(|byte| *byte != u8::MAX)?;
        end.truncate(place + 1);
        end[place] += 1;
        Some(end)
    }

    /// Returns the next range, after a page that contained all keys of this range.
    pub(super) fn after_all(&self) -> Option<Self> {
        Some(Self {
            first: self.end()?,
            shared_bits: self.shared_bits.saturating_sub(WIDENING_BITS),
        })
    }

    /// Returns the next range, after a full page with these first and last keys.
    pub(super) fn after(first: &[u8], last: &[u8]) -> Self {
        let bytes = first.iter().zip(last).take_while(|(a, b)| a == b).count();
        let differing = first.get(bytes).zip(last.get(bytes));
        let bits = differing.map_or(0, |(a, b)| (a ^ b).leading_zeros());
        Self {
            first: [last, &[0]].concat(),
            shared_bits: 8 * bytes + bits as usize,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;
    use varve_engine::random::mix;

    use super::*;

    /// Lists sorted keys. Also returns the number of requests, and of the keys that etcd would count.
    fn list(keys: &[Vec<u8>], limit: usize) -> (Vec<Vec<u8>>, usize, usize) {
        let mut listed = Vec::new();
        let mut requests = 0;
        let mut counted = 0;
        let mut next = Some(PageRange::of_first_page());
        while let Some(range) = next {
            let place = |key: &Vec<u8>| keys.partition_point(|it| it < key);
            let all = &keys[place(&range.first)..range.end().as_ref().map_or(keys.len(), place)];
            let page = &all[..all.len().min(limit)];
            requests += 1;
            counted += all.len();
            listed.extend_from_slice(page);
            next = if all.len() > limit {
                Some(PageRange::after(&page[0], &page[limit - 1]))
            } else {
                range.after_all()
            };
        }
        (listed, requests, counted)
    }

    proptest! {
        #[test]
        fn paging_through_etcds_keys_lists_each_key_once(
            keys in btree_set(vec(prop_oneof![Just(0), Just(255), any::<u8>()], 1..5), 0..200),
            limit in 1..9_usize,
        ) {
            let keys = Vec::from_iter(keys);
            prop_assert_eq!(list(&keys, limit).0, keys);
        }
    }

    /// If the requests had no upper bound, etcd would count each of these keys 500 times.
    #[test]
    fn paging_makes_etcd_scan_fewer_than_20_keys_for_each_key_that_it_returns() {
        let shapes: [fn(u64) -> Vec<u8>; 4] = [
            |it| format!("/key/{it}").into(),
            |it| mix(it).to_be_bytes().into(),
            |it| format!("/registry/pods/team-{}/web-{:x}", it % 300, mix(it)).into(),
            |it| format!("/{:x}/a/long/way/down/{it:020}", mix(it / 150)).into(),
        ];
        for shape in shapes {
            let keys = Vec::from_iter((0..100_000).map(shape).collect::<BTreeSet<_>>());
            let (listed, requests, counted) = list(&keys, 100);
            assert_eq!(listed.len(), keys.len());
            assert!(
                counted < 20 * keys.len() && requests < keys.len(),
                "{requests} {counted}"
            );
        }
    }
}
