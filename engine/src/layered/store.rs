//! [`LayeredStore`]: a handle of an engine and of the layers above it.

use std::sync::Arc;

use super::LayeredBatch;
use super::as_engine::AsEngine;
use crate::backend::{
    ALL_KEYS, Applied, Backend, CheckReport, CheckpointReason, Damage, DamageLog, Direction,
    ListVisitor, Listed, Peek, Result, ScrubStep, Snapshot, Stats, StoreHint, TreeId, VacuumExtent,
    ValueStats,
};
use crate::compression::compressed::{self, CompressedBatch, CompressedStore, Compression, Tag};
use crate::threads::{Mutex, lock};

/// An engine whose users see only plain values. Clones share it.
///
/// Its methods mean the same as those of [`Backend`], [`Space`](crate::backend::Space) and
/// [`Scrub`](crate::backend::Scrub), and have the same errors.
#[derive(Clone)]
pub struct LayeredStore(Arc<Layers>);

struct Layers {
    engine: Arc<dyn Backend>,
    /// `None` if compression is off, and has never been on.
    compression: Option<CompressedStore>,
    /// The values that the engine has returned, but that their reader could not decode.
    damage: Arc<DamageLog>,
    inline_bytes: usize,
    scrub_position: Mutex<Vec<u8>>,
}

/// Adds no layer to an engine whose values are plain, or that decodes them itself.
impl From<Arc<dyn Backend>> for LayeredStore {
    fn from(engine: Arc<dyn Backend>) -> Self {
        Self::of(engine, None, Arc::default())
    }
}

impl<B: Backend + 'static> From<Arc<B>> for LayeredStore {
    fn from(engine: Arc<B>) -> Self {
        Self::of(engine, None, Arc::default())
    }
}

impl LayeredStore {
    /// Puts compression in front of the `engine` of a revisioned store, if it is on now or was on before.
    pub fn new(engine: Arc<dyn Backend>, compression: Compression) -> Result<Self> {
        Self::tagged(engine, compression, None)
    }

    /// Puts compression in front of `engine`, so that a [check](Self::check) decodes all values.
    /// `has_revisions` is true for the store of a node or a `Db`, and false for that of a `Kv`.
    pub fn to_check(engine: Arc<dyn Backend>, has_revisions: bool) -> Result<Self> {
        match compressed::read_tag(&*engine)? {
            None if !has_revisions => Ok(engine.into()),
            tag => Self::tagged(engine, Compression::None, tag),
        }
    }

    /// Puts compression in front of a revisioned store, or of a `Kv` that has `tag`.
    pub(crate) fn tagged(
        engine: Arc<dyn Backend>,
        compression: Compression,
        tag: Option<Tag>,
    ) -> Result<Self> {
        let damage = Arc::default();
        let compression = CompressedStore::if_needed(&engine, compression, tag, &damage)?;
        Ok(Self::of(engine, compression, damage))
    }

    fn of(
        engine: Arc<dyn Backend>,
        compression: Option<CompressedStore>,
        damage: Arc<DamageLog>,
    ) -> Self {
        Self(Arc::new(Layers {
            inline_bytes: engine.space().inline_bytes(),
            engine,
            compression,
            damage,
            scrub_position: Mutex::default(),
        }))
    }

    /// Returns an engine that has the same entries as this store.
    pub fn into_engine(self) -> Arc<dyn Backend> {
        match self.compression() {
            None => Arc::clone(&self.0.engine),
            Some(_) => Arc::new(AsEngine(self)),
        }
    }

    /// Returns whether this handle has a clone.
    pub fn is_shared(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    pub(crate) fn compression(&self) -> Option<&CompressedStore> {
        self.0.compression.as_ref()
    }

    pub(super) fn inline_bytes(&self) -> usize {
        self.0.inline_bytes
    }

    /// Returns the name of the engine.
    pub fn name(&self) -> &'static str {
        self.0.engine.name()
    }

    /// Returns the newest published state.
    pub fn snapshot(&self) -> Result<Arc<dyn Snapshot>> {
        match self.compression() {
            None => self.0.engine.snapshot(),
            Some(layer) => layer.snapshot(),
        }
    }

    /// Starts a batch.
    pub fn begin(&self) -> Result<LayeredBatch<'_>> {
        Ok(match self.compression() {
            None => LayeredBatch::plain(self.0.engine.begin()?, self.inline_bytes()),
            Some(layer) => {
                LayeredBatch::compressed(CompressedBatch::begin(layer)?, self.inline_bytes())
            }
        })
    }

    /// Makes the newest published state durable, and returns its log position.
    pub fn checkpoint(&self) -> Result<Applied> {
        self.0.engine.checkpoint()
    }

    /// Returns the log position of the last checkpoint.
    pub fn durable(&self) -> Applied {
        self.0.engine.durable()
    }

    /// Passes a hint to the engine. Returns whether the engine follows it.
    pub fn hint(&self, hint: StoreHint) -> bool {
        self.0.engine.hint(hint)
    }

    // ---- Space. ----

    /// Returns sizes and the number of readers.
    pub fn stats(&self) -> Stats {
        self.0.engine.stats()
    }

    /// Returns statistics of the value log and of compression.
    pub fn value_stats(&self) -> ValueStats {
        match self.compression() {
            None => self.0.engine.value_stats(),
            Some(layer) => layer.value_stats(),
        }
    }

    /// Whether the disk is full, and only the reserve has free space.
    pub fn lacks_room(&self) -> bool {
        self.0.engine.space().lacks_room()
    }

    /// Whether the next batch would first collect garbage.
    pub(crate) fn is_collection_due(&self) -> bool {
        self.0.engine.space().is_collection_due()
    }

    /// Returns the free bytes of the store's disk, or `u64::MAX` if they are unknown.
    pub fn free_bytes(&self) -> u64 {
        self.0.engine.space().free_bytes()
    }

    /// Returns why the engine needs a checkpoint, if it does.
    pub fn checkpoint_reason(&self, has_time: bool) -> Option<CheckpointReason> {
        // The upkeep asks several times a second, also in a store without writes.
        self.compression().inspect(|layer| layer.follow_memory());
        self.0.engine.space().checkpoint_reason(has_time)
    }

    /// Whether a vacuum would free much disk space.
    pub fn wants_vacuum(&self, idle: bool) -> bool {
        self.0.engine.space().wants_vacuum(idle)
            || self.compression().is_some_and(|it| it.wants_sweep(idle))
    }

    /// Asks for a vacuum, and for a sweep of unused bases before it.
    pub fn start_vacuum(&self, extent: VacuumExtent) {
        match self.compression() {
            None => self.0.engine.start_vacuum(extent),
            Some(layer) => layer.start_vacuum(extent),
        }
    }

    /// Whether a vacuum or a sweep is running.
    pub fn vacuums(&self) -> bool {
        match self.compression() {
            None => self.0.engine.space().vacuums(),
            Some(layer) => layer.vacuums(),
        }
    }

    /// Gives up to `max_bytes` back to the file system. Returns false if there was nothing to give back.
    pub fn truncate_step(&self, max_bytes: u64) -> Result<bool> {
        self.0.engine.space().truncate_step(max_bytes)
    }

    // ---- Damage. ----

    /// Checks everything stored, and decodes all values.
    pub fn check(&self) -> Result<CheckReport> {
        match self.compression() {
            None => self.0.engine.check(),
            Some(layer) => layer.check(),
        }
    }

    /// Returns the damage found since the store was opened.
    pub fn damage(&self) -> Damage {
        self.0.engine.scrub().damage().and(self.0.damage.damage())
    }

    /// Returns the place for values that the engine has returned, but that their reader cannot decode.
    pub(crate) fn damage_log(&self) -> &Arc<DamageLog> {
        &self.0.damage
    }

    /// Tells of damage that a cache may hide: a scrub of the entries has found it, or an earlier
    /// process. Later values will be readable without the values that are stored now.
    pub fn suspect_damage(&self) {
        self.compression().inspect(|layer| layer.suspect_damage());
    }

    /// Returns the position of the engine's own scrub, which has no bytes at the start of a pass.
    pub(super) fn scrub_position(&self) -> Vec<u8> {
        lock(&self.0.scrub_position).clone()
    }

    pub(super) fn resume_scrub(&self, position: &[u8]) {
        position.clone_into(&mut lock(&self.0.scrub_position));
    }

    /// Verifies the next part of the engine's files, about `budget_bytes`.
    pub fn scrub_step(&self, budget_bytes: u64) -> ScrubStep {
        let position = &mut lock(&self.0.scrub_position);
        self.0.engine.scrub().scrub_step(position, budget_bytes)
    }

    /// Returns the newest published state, with reads that avoid the caches.
    pub fn scrub_snapshot(&self) -> Result<Arc<dyn Snapshot>> {
        match self.compression() {
            None => self.0.engine.scrub_snapshot(),
            Some(layer) => layer.scrub_snapshot(),
        }
    }

    /// Lists the keys of `tree` in the newest state in order, until `visit` returns `Break`. Goes on
    /// after a damaged page if the engine can.
    pub fn list_keys(&self, tree: TreeId, visit: &mut ListVisitor<'_>) -> Result<()> {
        if self.0.engine.scrub().list_keys(tree, visit)? {
            return Ok(());
        }
        let visit = &mut |key: &[u8], _: Peek<'_>| visit(Listed::Key(key));
        (self.0.engine.snapshot()?).peek_scan(tree, ALL_KEYS, Direction::Forward, visit)
    }
}
