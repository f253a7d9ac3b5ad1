//! A real history for tests.

use std::sync::Arc;

use varve_engine::backend::Applied;
use varve_engine::engines::memory::Memory;
use varve_engine::mvcc::{BatchOptions, CompactBudget, EventBatch, LiveEvents, Store, View};
use varve_types::{
    Command, CompactionRequest, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest,
};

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

    pub(super) fn view(&self) -> Arc<View> {
        self.store.view()
    }

    /// Puts each key in a revision of its own, in one batch.
    pub(super) fn put_all(&mut self, keys: &[&str]) -> Arc<EventBatch> {
        let puts = keys.iter().map(|key| Command::Put(put(key)));
        self.apply(puts).unwrap()
    }

    /// Puts all keys in one revision.
    pub(super) fn put_together(&mut self, keys: &[&str]) -> Arc<EventBatch> {
        let txn = TxnRequest {
            success: keys.iter().map(|key| RequestOp::Put(put(key))).collect(),
            ..TxnRequest::default()
        };
        self.apply([Command::Txn(txn)]).unwrap()
    }

    /// Deletes the keys from `first` up to `end`. Returns `None` if there are none.
    pub(super) fn delete(&mut self, first: &str, end: &str) -> Option<Arc<EventBatch>> {
        self.apply([Command::DeleteRange(DeleteRangeRequest {
            key: first.as_bytes(),
            range_end: end.as_bytes(),
            ..DeleteRangeRequest::default()
        })])
    }

    /// Compacts the history, unless it is compacted that far. The history stays stored until [`TestStore::prune`].
    pub(super) fn compact(&mut self, revision: i64) {
        if revision > self.view().compacted().max(0) {
            let physical = false;
            self.apply([Command::Compaction(CompactionRequest {
                revision,
                physical,
            })]);
        }
    }

    /// Removes a part of the compacted history.
    pub(super) fn prune(&mut self) {
        let budget = CompactBudget {
            entries: 300,
            bytes: usize::MAX,
        };
        let mut txn = self.store.begin(BatchOptions::default()).unwrap();
        txn.compact_step(budget).unwrap();
        let index = self.index;
        txn.publish(Applied { term: 1, index }).unwrap();
    }

    fn apply<'c>(
        &mut self,
        commands: impl IntoIterator<Item = Command<'c>>,
    ) -> Option<Arc<EventBatch>> {
        let options = BatchOptions {
            collect_events: true,
            max_event_bytes: usize::MAX,
            ..BatchOptions::default()
        };
        self.index += 1;
        let mut txn = self.store.begin(options).unwrap();
        for command in commands {
            txn.apply(&command).unwrap().result.unwrap();
        }
        let applied = Applied {
            term: 1,
            index: self.index,
        };
        match txn.publish(applied).unwrap().events {
            LiveEvents::Batch(batch) => Some(batch),
            LiveEvents::None => None,
            other => panic!("{other:?}"),
        }
    }
}

fn put(key: &str) -> PutRequest<'_> {
    PutRequest::new(key.as_bytes(), b"v")
}
