//! Real event batches for tests.

use std::sync::Arc;

use varve_engine::backend::Applied;
use varve_engine::engines::memory::Memory;
use varve_engine::mvcc::{BatchOptions, EventBatch, LiveEvents, Store};
use varve_types::{Command, PutRequest};

/// A store in memory that records its batches.
pub(super) struct TestStore {
    store: Store,
    index: u64,
}

impl TestStore {
    pub(super) fn new() -> Self {
        Self {
            store: Store::open(Arc::new(Memory::new())).unwrap(),
            index: 0,
        }
    }

    /// Puts each key in a revision of its own, in one batch.
    pub(super) fn put_all(&mut self, keys: &[&str]) -> Arc<EventBatch> {
        let options = BatchOptions {
            collect_events: true,
            ..BatchOptions::default()
        };
        self.index += 1;
        let mut txn = self.store.begin(options).unwrap();
        for key in keys {
            let put = PutRequest::new(key.as_bytes(), b"v");
            txn.apply(&Command::Put(put)).unwrap().result.unwrap();
        }
        let applied = Applied {
            term: 1,
            index: self.index,
        };
        match txn.publish(applied).unwrap().events {
            LiveEvents::Batch(batch) => batch,
            other => panic!("{other:?}"),
        }
    }
}
