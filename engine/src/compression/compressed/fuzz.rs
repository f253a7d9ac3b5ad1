//! Code that the fuzz target `compressed_value` runs on arbitrary bytes.

use std::sync::Arc;

use super::form::{self, Delta};
use super::shared_bases::samples;
use super::{Compression, MAX_PLAIN_BYTES, OWN_TREE, bases, ledger};
use crate::backend::{Applied, Backend, Result, TreeId};
use crate::compression::{delta, frame};
use crate::engines::memory::Memory;
use crate::layered::LayeredStore;

const TREE: TreeId = TreeId(1);
/// Number of values in the sample store. The first [`SHARED`] have shared bases.
pub(super) const VALUES: usize = 6;
pub(super) const SHARED: usize = 3;
/// Number of entries in the sample store: the values, and the bases of all but the last. The first
/// byte of a fuzz input selects one entry.
pub(super) const PLACES: usize = 2 * VALUES - 1;

/// Returns the values of the sample store.
pub(super) fn values() -> [Vec<u8>; VALUES] {
    let lines = |count: u32, step| {
        Vec::from_iter((0..count).flat_map(|it| format!("line {}\n", it * step).into_bytes()))
    };
    let first = lines(60, 1);
    let second = [&first[..], &lines(20, 7919)].concat();
    let others = [3, 5, 7, 11].map(|step| lines(50, step));
    let [third, fourth, fifth, sixth] = others;
    [first, second, third, fourth, fifth, sixth]
}

pub(super) fn place(number: usize) -> (TreeId, Vec<u8>) {
    let number = number % PLACES;
    match number.checked_sub(VALUES) {
        None => (TREE, vec![number as u8]),
        Some(value @ ..SHARED) => (OWN_TREE, samples::key(value as u64 + 1, false).to_vec()),
        Some(value) => (OWN_TREE, bases::key_of(value as u64 + 1).to_vec()),
    }
}

/// Returns an engine with each form of a value and of a base.
pub(super) fn sample() -> Result<Arc<dyn Backend>> {
    let values = values();
    let shared = |index: usize| samples::value(&values[index], index as u64 + 1, &values[index]);
    let as_delta = |index: usize| {
        let length = values[index].len();
        let delta = Delta {
            length,
            base: index as u64 + 1,
            base_length: length,
            is_base: index.is_multiple_of(2),
            bytes: &delta::of_range(0..length),
        };
        delta.encode(&[])
    };
    let frame = frame::pack(&values[5]);
    let stored = [
        shared(0),
        shared(1),
        shared(2),
        as_delta(3),
        as_delta(4),
        form::pack(&[], &values[5], 6, frame.as_deref()).unwrap_or_default(),
        samples::base(&values[0], false, None),
        samples::base(&values[1], false, Some((1, &values[0]))),
        samples::base(&values[2], true, None),
        form::pack(&[], &values[3], 4, None).unwrap_or_default(),
        values[4].clone(),
    ];
    let engine = Arc::new(Memory::new());
    let mut batch = engine.begin()?;
    batch.put(OWN_TREE, ledger::KEY, &[])?;
    for ((tree, key), stored) in (0..PLACES).map(place).zip(stored) {
        batch.put(tree, &key, &stored)?;
    }
    batch.publish(Applied::default())?;
    Ok(engine)
}

/// Returns a fuzz input for each entry of the sample store. Each input rewrites its entry
/// unchanged.
///
/// # Panics
///
/// If the sample store lacks one of its entries.
pub fn seeds() -> Vec<Vec<u8>> {
    let stored = sample().and_then(|it| it.snapshot()).expect("a store");
    let seed = |number| {
        let (tree, key) = place(number);
        let bytes = stored.get(tree, &key).ok().flatten().expect("an entry");
        [&[number as u8], &*bytes].concat()
    };
    (0..PLACES).map(seed).collect()
}

/// Replaces a value or a base of the sample store by the rest of `data`, and reads all values. Returns whether
/// all could be read.
///
/// # Panics
///
/// If a value exceeds the size limit, or the change reaches another key's value.
pub fn read_values(data: &[u8]) -> bool {
    let Some((number, bytes)) = data.split_first() else {
        return false;
    };
    let (tree, key) = place((*number).into());
    let damaged = sample().and_then(|engine| {
        let mut batch = engine.begin()?;
        batch.put(tree, &key, bytes)?;
        batch.publish(Applied::default())?;
        LayeredStore::new(engine, Compression::Dense)?.snapshot()
    });
    let damaged = damaged.expect("a store");
    let mut is_valid = true;
    for (number, expected) in (0..).zip(values()) {
        let peeked = damaged.peek(TREE, &[number]);
        let Ok(Some(value)) = damaged.get(TREE, &[number]) else {
            is_valid = false;
            continue;
        };
        assert!(value.len() <= MAX_PLAIN_BYTES + bytes.len());
        // Only a shared base has a checksum of its own. The engine's covers the others.
        assert!(
            *value == expected || key == [number] || key == bases::key_of(u64::from(number) + 1)
        );
        let peeked = peeked.ok().flatten().expect("the beginning of a value");
        assert!(peeked.length == value.len() && value.starts_with(&peeked.bytes));
    }
    is_valid
}
