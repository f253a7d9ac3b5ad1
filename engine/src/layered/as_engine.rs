//! Presents a store with compression as an engine. [`backend::open`](crate::backend::open) returns it,
//! and the conformance suite tests the compression through it. Nodes and embedded stores do not use it.
#![deny(clippy::missing_trait_methods)]

use std::borrow::Cow;
use std::sync::Arc;

use super::{LayeredBatch, LayeredStore, Put};
use crate::backend::{
    Applied, Backend, Batch, BatchHint, BatchUpkeep, Bounds, CheckReport, CheckpointReason, Damage,
    Direction, Entry, Keep, ListVisitor, Peek, PeekVisitor, Placement, Read, Result, Scrub,
    ScrubStep, Snapshot, Space, Stats, StoreHint, Sums, TreeId, VacuumExtent, ValueStats, Visitor,
};
use crate::forward::forward;

pub(super) struct AsEngine<T>(pub(super) T);

impl Backend for AsEngine<LayeredStore> {
    fn begin(&self) -> Result<Box<dyn Batch + '_>> {
        Ok(Box::new(AsEngine(self.0.begin()?)))
    }

    fn space(&self) -> &dyn Space {
        self
    }

    fn scrub(&self) -> &dyn Scrub {
        self
    }

    forward! { 0:
        fn name(&self) -> &'static str;
        fn snapshot(&self) -> Result<Arc<dyn Snapshot>>;
        fn checkpoint(&self) -> Result<Applied>;
        fn durable(&self) -> Applied;
        fn hint(&self, hint: StoreHint) -> bool;
        fn stats(&self) -> Stats;
        fn check(&self) -> Result<CheckReport>;
    }
}

impl Space for AsEngine<LayeredStore> {
    forward! { 0:
        fn lacks_room(&self) -> bool;
        fn free_bytes(&self) -> u64;
        fn is_collection_due(&self) -> bool;
        fn checkpoint_reason(&self, has_time: bool) -> Option<CheckpointReason>;
        fn wants_vacuum(&self, idle: bool) -> bool;
        fn start_vacuum(&self, extent: VacuumExtent);
        fn vacuums(&self) -> bool;
        fn truncate_step(&self, max_bytes: u64) -> Result<bool>;
        fn inline_bytes(&self) -> usize;
        fn value_stats(&self) -> ValueStats;
    }
}

impl Scrub for AsEngine<LayeredStore> {
    fn scrub_step(&self, position: &mut Vec<u8>, budget_bytes: u64) -> ScrubStep {
        self.0.resume_scrub(position);
        let step = self.0.scrub_step(budget_bytes);
        *position = self.0.scrub_position();
        step
    }

    fn scrub_snapshot(&self) -> Result<Option<Arc<dyn Snapshot>>> {
        self.0.scrub_snapshot().map(Some)
    }

    fn damage(&self) -> Damage {
        self.0.damage()
    }

    fn list_keys(&self, tree: TreeId, visit: &mut ListVisitor<'_>) -> Result<bool> {
        self.0.list_keys(tree, visit).map(|()| true)
    }
}

impl Read for AsEngine<LayeredBatch<'_>> {
    forward! { 0:
        fn get(&self, tree: TreeId, key: &[u8]) -> Result<Option<Cow<'_, [u8]>>>;
        fn scan(&self, tree: TreeId, bounds: Bounds<'_>, direction: Direction, visit: &mut Visitor<'_>) -> Result<()>;
        fn peek(&self, tree: TreeId, key: &[u8]) -> Result<Option<Peek<'_>>>;
        fn peek_scan(&self, tree: TreeId, bounds: Bounds<'_>, direction: Direction, visit: &mut PeekVisitor<'_>) -> Result<()>;
        fn sums(&self, tree: TreeId, bounds: Bounds<'_>) -> Result<Sums>;
    }
}

impl Batch for AsEngine<LayeredBatch<'_>> {
    fn put_and_keep(
        &mut self,
        tree: TreeId,
        key: &[u8],
        value: &[u8],
        keep: Keep<'_>,
    ) -> Result<()> {
        (self.0.put_with(tree, key, value, Put::Keeping(keep))).map(drop)
    }

    fn put_placed(&mut self, tree: TreeId, key: &[u8], value: &[u8], at: Placement) -> Result<()> {
        self.0.put_with(tree, key, value, Put::Placed(at)).map(drop)
    }

    fn publish(self: Box<Self>, applied: Applied) -> Result<()> {
        self.0.publish(applied)
    }

    fn upkeep(&mut self) -> &mut dyn BatchUpkeep {
        self
    }

    forward! { 0:
        fn put(&mut self, tree: TreeId, key: &[u8], value: &[u8]) -> Result<()>;
        fn delete(&mut self, tree: TreeId, key: &[u8]) -> Result<bool>;
        fn delete_range(&mut self, tree: TreeId, bounds: Bounds<'_>) -> Result<u64>;
        fn append(&mut self, tree: TreeId, entries: &[Entry<'_>]) -> Result<()>;
        fn hint(&mut self, hint: BatchHint<'_>) -> bool;
    }
}

impl BatchUpkeep for AsEngine<LayeredBatch<'_>> {
    forward! { 0:
        fn reserve(&mut self, bytes: usize) -> Result<()>;
        fn use_reserve(&mut self);
        fn vacuum_step(&mut self) -> Result<bool>;
        fn discard_lost(&mut self, tree: TreeId, key: &[u8]) -> Result<()>;
        fn outdate_lost(&mut self);
    }
}
