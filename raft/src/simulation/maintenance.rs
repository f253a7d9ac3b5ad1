//! Backups and defragmentation, while the clients keep running.
//!
//! The backup is a store in memory. It begins as a snapshot, and grows by increments from any
//! member. After each increment it must equal that member's store, and match the reference history.

use std::sync::Arc;

use varve_engine::engines::memory::Memory;
use varve_engine::layered::LayeredStore;
use varve_engine::mvcc::{IncrementSink, SnapshotSink, SnapshotSource, Store, View};
use varve_types::ApiError;

use super::world::{Checked, World};
use crate::responder::Responder;

impl World {
    /// Brings the backup up to a member's state, unless the member is behind it.
    pub(super) fn back_up(&mut self, id: u64) {
        let Some(view) = self.hosts[&id].node.as_ref().map(|node| node.view()) else {
            return;
        };
        let is_behind = |backup: &Store| view.applied().index <= backup.view().applied().index;
        if !self.backup.as_ref().is_some_and(is_behind) {
            let checked = self.save(&view);
            self.require_of_store(id, "a backup", checked);
        }
    }

    fn save(&mut self, view: &Arc<View>) -> Checked {
        let chunk_bytes = 1 + self.rng.below(8 << 10) as usize;
        let base = self.backup.take();
        let Some(base) = base.filter(|base| base.view().revision() >= view.compacted()) else {
            let backend = LayeredStore::from(Arc::new(Memory::new()));
            let mut source = SnapshotSource::new(Arc::clone(view));
            let mut sink = SnapshotSink::new(backend.clone())?;
            while let Some(chunk) = source.next_chunk(chunk_bytes)? {
                sink.push(&chunk)?;
            }
            sink.finish()?;
            self.backup = Some(Store::open(backend)?);
            return Ok(());
        };
        let older = SnapshotSource::new(base.view()).info();
        let mut source = SnapshotSource::since(Arc::clone(view), &older)?;
        let mut sink = IncrementSink::new(base.backend().clone())?;
        while let Some(chunk) = source.next_chunk(chunk_bytes)? {
            sink.push(&chunk)?;
        }
        sink.finish()?;
        let restored = Store::open(base.backend().clone())?;
        let [has, expected] = [&restored.view(), view].map(|view| {
            let info = SnapshotSource::new(Arc::clone(view)).info();
            (info, view.lease_hash(), view.bytes_in_use())
        });
        if has != expected {
            return Err(format!("an increment leads to {has:?} instead of {expected:?}").into());
        }
        let added = (view.revision() - older.revision) as u64;
        let revision = older.revision + self.rng.below(added + 1) as i64;
        self.check_store(&restored.view(), revision)?;
        self.count("increment restored");
        self.backup = Some(restored);
        Ok(())
    }

    /// Asks a member to defragment its store, unless it is doing so. It must answer before the run
    /// ends.
    pub(super) fn defragment(&mut self, id: u64) {
        self.with_node(id, |node| {
            if !std::mem::replace(&mut node.is_defragmenting, true) {
                let answers = node.defragmented.clone();
                let responder = Responder::new(move |answer| answers.push(answer));
                node.handle.defragment(responder);
            }
        });
    }

    /// Checks a member's store if it has just answered a request to defragment it.
    pub(super) fn check_defragmented(&mut self, id: u64) {
        let node = self.hosts.get_mut(&id).and_then(|host| host.node.as_mut());
        let Some(node) = node.filter(|node| node.is_defragmenting) else {
            return;
        };
        let Some(answer) = node.defragmented.take().pop() else {
            return;
        };
        node.is_defragmenting = false;
        match answer {
            Ok(()) => self.count("defrag"),
            Err(ApiError::NoSpace) if self.hosts[&id].had_disk_fault => {}
            // A slow reader has kept removed versions in the store.
            Err(ApiError::Timeout) => {}
            Err(error) => self.violation(&format!("{id:x} does not defragment: {error}")),
        }
        self.check_member(id);
    }
}
