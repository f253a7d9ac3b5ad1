//! A custom storage engine: `cargo run -p varve-engine --example custom_engine`
//!
//! It keeps its trees in sorted maps and nothing on disk. `ENGINES.md` explains it.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use varve_engine::backend::conformance::{Traits, check_engine};
use varve_engine::backend::{
    Applied, Backend, Batch, Bounds, Direction, MAX_TREES, Read, Result, Snapshot, TreeId, Visitor,
    is_empty,
};

/// A state of the store. Once published, it never changes.
#[derive(Clone, Default)]
struct Maps {
    trees: [BTreeMap<Vec<u8>, Vec<u8>>; MAX_TREES],
    applied: Applied,
}

impl Read for Maps {
    fn get(&self, tree: TreeId, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>> {
        Ok(self.trees[tree.index()?].get(key).map(Cow::from))
    }

    fn scan(
        &self,
        tree: TreeId,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<()> {
        let tree = &self.trees[tree.index()?];
        if is_empty(bounds) {
            return Ok(()); // `BTreeMap::range` panics on inverted bounds.
        }
        let mut entries = tree.range::<[u8], _>(bounds);
        let mut next = || match direction {
            Direction::Forward => entries.next(),
            Direction::Backward => entries.next_back(),
        };
        while next().is_some_and(|(key, value)| visit(key, value).is_continue()) {}
        Ok(())
    }
}

impl Snapshot for Maps {
    fn applied(&self) -> Applied {
        self.applied
    }
}

#[derive(Default)]
struct MapEngine {
    published: Mutex<Arc<Maps>>,
    checkpoint: Mutex<Applied>,
    writer: Mutex<()>,
}

impl Backend for MapEngine {
    fn name(&self) -> &'static str {
        "maps"
    }

    fn snapshot(&self) -> Result<Arc<dyn Snapshot>> {
        Ok(self.published.lock().unwrap().clone())
    }

    fn begin(&self) -> Result<Box<dyn Batch + '_>> {
        let writer = self.writer.lock().unwrap();
        let maps = Maps::clone(&self.published.lock().unwrap());
        Ok(Box::new(MapBatch {
            engine: self,
            maps,
            _writer: writer,
        }))
    }

    fn checkpoint(&self) -> Result<Applied> {
        // A durable engine writes the published state to the disk here.
        let applied = self.published.lock().unwrap().applied;
        *self.checkpoint.lock().unwrap() = applied;
        Ok(applied)
    }

    fn durable(&self) -> Applied {
        *self.checkpoint.lock().unwrap()
    }
}

/// A copy of the published state with the changes so far.
struct MapBatch<'e> {
    engine: &'e MapEngine,
    maps: Maps,
    _writer: MutexGuard<'e, ()>,
}

impl Read for MapBatch<'_> {
    fn get(&self, tree: TreeId, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>> {
        self.maps.get(tree, key)
    }

    fn scan(
        &self,
        tree: TreeId,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> Result<()> {
        self.maps.scan(tree, bounds, direction, visit)
    }
}

impl Batch for MapBatch<'_> {
    fn put(&mut self, tree: TreeId, key: &[u8], value: &[u8]) -> Result<()> {
        self.maps.trees[tree.index()?].insert(key.to_vec(), value.to_vec());
        Ok(())
    }

    fn delete(&mut self, tree: TreeId, key: &[u8]) -> Result<bool> {
        Ok(self.maps.trees[tree.index()?].remove(key).is_some())
    }

    fn publish(mut self: Box<Self>, applied: Applied) -> Result<()> {
        self.maps.applied = applied;
        *self.engine.published.lock().unwrap() = Arc::new(self.maps);
        Ok(())
    }
}

pub(crate) fn main() {
    let traits = Traits {
        durable: false,
        max_key_bytes: usize::MAX,
    };
    check_engine(|_| Ok(Arc::new(MapEngine::default())), traits).expect("a correct engine");
    println!("all checks passed");
}
