//! Obfuscates the keys in a trace, and preserves their lengths and their order.
//!
//! The keys form a trie. Each byte is replaced by its rank among the bytes that follow the same
//! prefix, which keeps the length of each common prefix. But if all ten digits occur after a
//! prefix, the rank would reveal the digit. So if many different bytes follow a prefix (a wide
//! branch), the next bytes count as one id, and the ids are numbered in their order. The numbers do
//! not show at which id a digit changes.
//!
//! The order still shows the value of a counter without gaps. It also places each of `n` random ids to
//! within about `1 / sqrt(n)` of their range. No mapping that keeps the order can hide that.

use std::collections::TryReserveError;
use std::ops::Range;

use super::Call;
use crate::btree::page::common_bytes;

/// Minimum number of distinct bytes after a common prefix for the obfuscation to assume that an id
/// starts there. Decimal ids have up to 10.
const WIDE_BRANCH: usize = 8;
/// Maximum number of key bytes that the obfuscation replaces as one id. That many bytes distinguish
/// most random ids in a trace.
const ID_BYTES: usize = 8;

/// The position of a key in the encoded calls.
type Place = Range<u32>;

/// Returns the position of a key without its first `depth` bytes.
fn tail(place: &Place, depth: usize) -> Range<usize> {
    place.start as usize + depth..place.end as usize
}

/// Replaces all keys in these encoded calls. Fails if it cannot allocate 8 bytes for each key.
pub(super) fn hide_keys(calls: &mut [u8]) -> Result<(), TryReserveError> {
    let mut places = key_places(calls)?;
    places.sort_unstable_by(|a, b| calls[tail(a, 0)].cmp(&calls[tail(b, 0)]));
    // Runs of keys, each with the number of leading bytes that are hidden already.
    let mut pending = vec![(&places[..], 0)];
    while let Some((keys, depth)) = pending.pop() {
        if !keys.is_empty() {
            let (subtree, rest) = split_run(calls, keys, 0, depth);
            pending.push((rest, depth));
            pending.push(hide_branch(calls, subtree, depth));
        }
    }
    Ok(())
}

/// Splits `keys` after those that have the same `width` bytes at `depth` as the first.
fn split_run<'k>(
    calls: &[u8],
    keys: &'k [Place],
    depth: usize,
    width: usize,
) -> (&'k [Place], &'k [Place]) {
    let part = |key: &Place| &calls[tail(key, depth)][..width];
    keys.split_at(keys.partition_point(|key| part(key) == part(&keys[0])))
}

/// Obfuscates keys that share `depth` bytes, up to and including the next position where they
/// differ (a branch). Returns the keys that reach the branch, and the depth after it.
fn hide_branch<'k>(calls: &mut [u8], keys: &'k [Place], depth: usize) -> (&'k [Place], usize) {
    let last = &keys[keys.len() - 1];
    let common = common_bytes(&calls[tail(&keys[0], depth)], &calls[tail(last, depth)]);
    for key in keys {
        calls[tail(key, depth)][..common].fill(0);
    }
    let depth = depth + common;
    let keys = &keys[keys.partition_point(|key| key.len() == depth)..];
    let count = |width| {
        let part = |key: &Place| &calls[tail(key, depth)][..width];
        keys.chunk_by(|a, b| part(a) == part(b)).count()
    };
    let branches = count(1);
    let width = if branches < WIDE_BRANCH {
        1
    } else {
        id_width(calls, keys, depth)
    };
    let ids = count(width);
    // The ids are numbered in a base equal to the number of branches, so that common prefixes stay
    // about as long as they were.
    let digits_in = |base: usize| (1..=width).find(|it| base.saturating_pow(*it as u32) >= ids);
    let (base, digits) = digits_in(branches).map_or((256, width), |digits| (branches, digits));
    let mut rest = keys;
    for mut number in 0..ids {
        let mut id = [0; ID_BYTES];
        for digit in id[..digits].iter_mut().rev() {
            *digit = (number % base) as u8;
            number /= base;
        }
        let (same, later) = split_run(calls, rest, depth, width);
        for key in same {
            calls[tail(key, depth)][..width].copy_from_slice(&id[..width]);
        }
        rest = later;
    }
    (keys, depth + width)
}

/// Returns the length of the ids at `depth`: the most common number of bytes that the keys have
/// left, up to `ID_BYTES`. Returns 1 if any key has fewer bytes left. The keys are then split by
/// one byte, and only the group with the short key continues to be obfuscated byte by byte.
fn id_width(calls: &[u8], keys: &[Place], depth: usize) -> usize {
    let mut counts = [0_usize; ID_BYTES + 1];
    for same in keys.chunk_by(|a, b| calls[tail(a, depth)] == calls[tail(b, depth)]) {
        counts[(same[0].len() - depth).min(ID_BYTES)] += 1;
    }
    let shortest = counts.iter().position(|count| *count > 0);
    shortest
        .filter(|width| counts.iter().max() == Some(&counts[*width]))
        .unwrap_or(1)
}

fn key_places(calls: &[u8]) -> Result<Vec<Place>, TryReserveError> {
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
