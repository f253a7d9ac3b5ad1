//! Code that the fuzz target `compressed_value` runs on arbitrary bytes.

use std::sync::Arc;

use super::{MAX_PLAIN_BYTES, OWN_TREE, bases, wrap_with_deltas};
use crate::backend::memory::Memory;
use crate::backend::{Applied, Backend, Result, TreeId};

const TREE: TreeId = TreeId(1);
/// Number of entries in the sample store: two values and their bases. The first byte of a fuzz
/// input selects one entry.
const PLACES: usize = 4;

/// Returns two values, of which the second becomes a base with the first as its parent.
fn values() -> [Vec<u8>; 2] {
    let lines = |count: u32, step| {
        (0..count).flat_map(move |it| format!("line {}\n", it * step).into_bytes())
    };
    let first = Vec::from_iter(lines(200, 1));
    let second = [&first[..], &Vec::from_iter(lines(60, 7919))].concat();
    [first, second]
}

fn place(number: usize) -> (TreeId, Vec<u8>) {
    match number % PLACES {
        number @ (0 | 1) => (TREE, vec![number as u8]),
        number => (OWN_TREE, bases::key_of(number as u64 - 1).to_vec()),
    }
}

/// Writes the sample values through the compression layer, and returns the underlying engine.
fn sample() -> Result<Arc<dyn Backend>> {
    let engine = Arc::new(Memory::new());
    let store = wrap_with_deltas(engine.clone())?;
    let mut batch = store.begin()?;
    for (key, value) in (0..).zip(values()) {
        batch.put(TREE, &[key], &value)?;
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
/// If a value exceeds the size limit, or a changed base gives a wrong value.
pub fn read_values(data: &[u8]) -> bool {
    let Some((number, bytes)) = data.split_first() else {
        return false;
    };
    let (tree, key) = place((*number).into());
    let damaged = sample().and_then(|engine| {
        let mut batch = engine.begin()?;
        batch.put(tree, &key, bytes)?;
        batch.publish(Applied::default())?;
        wrap_with_deltas(engine)?.snapshot()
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
        assert!(*value == expected || key == [number]);
        let peeked = peeked.ok().flatten().expect("the beginning of a value");
        assert!(peeked.length == value.len() && value.starts_with(&peeked.bytes));
    }
    is_valid
}
