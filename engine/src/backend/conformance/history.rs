//! An endless series of batches. Each follows from its log index alone, so any thread or process
//! knows the content of any state.

use super::session::failed;
use super::{Model, Random};
use crate::backend::{Applied, Backend, MAX_TREES, TreeId};

/// Returns one of the keys that the batches change, with its tree.
pub(super) fn key(random: &mut Random) -> (u8, Vec<u8>) {
    let tree = random.below(MAX_TREES) as u8;
    (tree, format!("key {:02}", random.below(30)).into_bytes())
}

/// Returns the puts and deletes of the batch at `index`.
fn changes(index: u64) -> impl Iterator<Item = (u8, Vec<u8>, Option<Vec<u8>>)> {
    let mut random = Random::new(index);
    (0..=random.below(12)).map(move |_| {
        let (tree, key) = key(&mut random);
        let value = (random.below(4) > 0).then(|| {
            // Some values span several blocks of the disk.
            let longest = if random.below(20) == 0 { 2500 } else { 75 };
            random.number().to_le_bytes().repeat(random.below(longest))
        });
        (tree, key, value)
    })
}

/// Publishes the batch at `index`.
pub(super) fn publish(backend: &dyn Backend, index: u64) -> Result<(), String> {
    let mut batch = backend.begin().map_err(failed("begin"))?;
    for (tree, key, value) in changes(index) {
        let changed = match value {
            Some(value) => batch.put(TreeId(tree), &key, &value),
            None => batch.delete(TreeId(tree), &key).map(drop),
        };
        changed.map_err(failed("write"))?;
    }
    let applied = Applied { term: 1, index };
    batch.publish(applied).map_err(failed("publish"))
}

/// Brings `model` forward to the state after the batch at `index`.
pub(super) fn advance(model: &mut Model, index: u64) {
    for (tree, key, value) in (model.applied.index + 1..=index).flat_map(changes) {
        match value {
            Some(value) => model.tree(tree).insert(key, value),
            None => model.tree(tree).remove(&key),
        };
    }
    model.applied = Applied { term: 1, index };
}
