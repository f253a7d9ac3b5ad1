//! Hides the text of the keys in a trace.
//!
//! The keys form a trie. Each byte is replaced by its rank among the bytes that follow the same prefix. So
//! lengths, order and the length of each common prefix stay. If all digits follow a prefix, as in a
//! counter, each rank shows its digit. No mapping that keeps the order can hide that.

use std::collections::TryReserveError;
use std::ops::Range;

use super::Call;
use crate::btree::page::common_bytes;

/// Replaces all keys in these encoded calls. Fails unless there are 8 bytes of memory for each.
pub(super) fn hide_keys(calls: &mut [u8]) -> Result<(), TryReserveError> {
    let range = |place: &Range<u32>| place.start as usize..place.end as usize;
    let mut places = key_places(calls)?;
    places.sort_unstable_by(|a, b| calls[range(a)].cmp(&calls[range(b)]));
    let mut previous = Vec::new();
    let mut hidden: Vec<u8> = Vec::new();
    for place in &places {
        let key = &mut calls[range(place)];
        let common = common_bytes(key, &previous);
        hidden.truncate(common + 1);
        if let Some(rank) = hidden.get_mut(common) {
            *rank += 1;
        }
        hidden.resize(key.len(), 0);
        previous.clear();
        previous.extend_from_slice(key);
        key.copy_from_slice(&hidden);
    }
    Ok(())
}

fn key_places(calls: &[u8]) -> Result<Vec<Range<u32>>, TryReserveError> {
    let mut places = Vec::new();
    let mut rest = calls;
    while !rest.is_empty() {
        let call = Call::decode(&mut rest).expect("this process has encoded the call");
        places.try_reserve(2)?;
        call.keys(&mut |key| {
            let start = key.as_ptr().addr() - calls.as_ptr().addr();
            places.push(start as u32..(start + key.len()) as u32);
        });
    }
    Ok(places)
}
