//! Recovery: opens the store as of its last checkpoint, and replays the log after it.
//!
//! | store | log | result |
//! |---|---|---|
//! | missing | missing | both are created |
//! | of another engine | any | refused |
//! | new or empty | complete | all batches are replayed |
//! | new or empty | without its first segment | refused: the store is lost, or of another engine |
//! | has applied a batch | contains that batch | the batches after it are replayed |
//! | has applied a batch | does not contain that batch | refused: the log is lost, or has lost batches |
//!
//! A rescue also opens a store whose log is damaged or lost. It replays up to the first missing batch.
//!
//! Earlier batches are not read, so their damage costs nothing. The scrub still reports it.
//!
//! If the replay meets a full disk or damage, a [`SecondPass`] takes the remaining batches.
//!
//! Invariant: nothing is replayed before recovery knows that log and store belong together.

use std::path::Path;
use std::sync::Arc;

use super::applier::{MAX_BATCHES, MAX_BYTES};
use super::batch;
use super::batch_store::{BatchStore, Logged, Room};
use super::directory::Directory;
use super::error::{DbError, Result};
use super::identity;
use super::options::Options;
use super::second_pass::SecondPass;
use super::tag;
use crate::backend::{Backend, Snapshot};
use crate::compression::compressed::{self, Compression, Tag};
use crate::disk::Disk;
use crate::layered::LayeredStore;
use crate::wal::{self, Case, Identity, Lsn, Wal, WalError, inspect};

/// A callback that receives the position, kind and payload of a log record.
type RecordVisitor<'v> = dyn FnMut(Lsn, u8, &[u8]) + 'v;

/// Opens or creates the store and the log in `directory`. A read-only store replays the log in
/// memory, and no log is returned. Fails with [`DbError::Inconsistent`] if store and log do not
/// belong together. Also fails if either is corrupt.
pub(super) fn open<S: BatchStore>(
    directory: &Directory,
    options: &Options,
    identity: Identity,
    make: impl FnOnce(LayeredStore) -> Result<S>,
) -> Result<(S, Option<Wal>)> {
    let disk = &directory.disk;
    let wal_dir = &directory.wal;
    let has_log = !directory.is_salvaged || disk.exists(wal_dir)?;
    if has_log {
        check_kind(&**disk, wal_dir, identity)?;
    }
    let is_whole = has_log && Wal::holds_its_start(&**disk, wal_dir)?;
    let backend = directory.open_backend(options, S::LOGGED)?;
    let applied = backend.snapshot()?.applied().index;
    let inconsistent = |what: String| DbError::Inconsistent {
        path: directory.path.clone(),
        what,
    };
    if applied == 0 && !is_whole {
        return Err(inconsistent(format!(
            "a checkpoint has released the first part of the log, but engine {} has no store here; \
             open it with the engine that created it, or restore a backup of both",
            options.engine
        )));
    }
    let mut tag = None;
    if identity == identity::KV {
        tag = kv_tag(&*backend, directory, options)?;
    }
    let is_new_format = match identity {
        identity::KV => tag.is_some(),
        _ => needs_new_format(&*backend.snapshot()?, options, tag)?,
    };
    let uncompressed = Arc::clone(&backend);
    let backend = with_compression(backend, options, identity, tag)?;
    let mut replay = Replay::new(make(backend)?, applied);
    let open_log = |visit: &mut RecordVisitor<'_>| -> Result<_> {
        if directory.is_salvaged {
            salvage_from(applied, directory, visit)?;
            return Ok((None, None));
        }
        if disk.is_frozen() {
            let recovered = inspect::check_from(applied, &**disk, wal_dir, identity, visit)?;
            return Ok((None, Some(recovered)));
        }
        let disk = Arc::clone(disk);
        let config = options.wal.clone();
        let (mut wal, recovered) =
            Wal::open_growing(applied, disk, wal_dir, config, identity, visit)?;
        if is_new_format {
            wal.raise_format_for_compression()?;
        }
        Ok((Some(wal), Some(recovered)))
    };
    let (mut wal, recovered) = open_log(&mut |lsn, kind, bytes| replay.visit(lsn, kind, bytes))?;
    if let Some(recovered) = recovered.as_ref().filter(|_| !replay.is_found) {
        return Err(inconsistent(format!(
            "the store contains the batch at lsn {applied}, but the log (from {} to {}) does not; \
             the log was removed or lost, so restore a backup of both, or call `rescue`",
            recovered.start_lsn, recovered.end_lsn
        )));
    }
    let (mut store, mut replayed, error) = replay.finish();
    match error {
        Some(error) if error.is_no_space() || error.is_damage() => {
            drop(wal); // Unlocks the segments, so that the second pass can reopen the log.
            let mut second = SecondPass::new(&mut store)?;
            (wal, _) = open_log(&mut |lsn, kind, bytes| second.visit(lsn, kind, bytes))?;
            second.result?;
            replayed += second.replayed;
        }
        Some(error) => return Err(error),
        None => {}
    }
    if let Some(tag) = tag.filter(|_| !disk.is_frozen()) {
        tag::keep_copy(&*uncompressed, tag)?;
    }
    if let Some(recovered) = recovered {
        tracing::info!(
            "log: {:?}, {replayed} batches replayed after lsn {applied}, {} bytes cut",
            recovered.case,
            recovered.truncated_bytes
        );
    }
    Ok((store, wal))
}

/// Visits the batch at `applied` and its successors, up to the first one that is missing.
fn salvage_from(applied: Lsn, directory: &Directory, visit: &mut RecordVisitor<'_>) -> Result<()> {
    let mut is_unbroken = applied == 0;
    wal::salvage(&*directory.disk, &directory.wal, &mut |record| {
        is_unbroken = record.lsn == applied || is_unbroken && !record.is_after_gap;
        if is_unbroken {
            visit(record.lsn, record.kind, record.payload);
        }
    })?;
    Ok(())
}

/// Returns the tag that marks compressed values in a `Kv`, if it has one. Creates the tag at the
/// first open that asks for compression and can write.
fn kv_tag(backend: &dyn Backend, directory: &Directory, options: &Options) -> Result<Option<Tag>> {
    let tag = match compressed::read_tag(backend) {
        Err(error) if error.is_damage() => {
            let copy = tag::read_copy(backend);
            // The log of a `Kv` gets a newer format before the store gets a tag, and only then.
            if copy.is_none() && inspect::has_newest_format(&*directory.disk, &directory.wal)? {
                return Err(error.into());
            }
            return Ok(copy);
        }
        tag => tag?,
    };
    let is_wanted = options.compression()? != Compression::None;
    if tag.is_some() || !is_wanted || directory.disk.is_frozen() {
        return Ok(tag);
    }
    match begin_compression(backend, directory, options) {
        // Even on a full disk the store must open, so that deletions can free space.
        Err(error) if error.is_no_space() => {
            tracing::warn!("storing values uncompressed until the next open: {error}");
            Ok(None)
        }
        begun => begun,
    }
}

/// Assigns a `Kv` the tag that marks its compressed values. Replay may already make compressed
/// values durable, so the log's format is raised first. Returns `None`, and changes neither store
/// nor log, if the log lacks the store's last batch, because that open will fail.
fn begin_compression(
    backend: &dyn Backend,
    directory: &Directory,
    options: &Options,
) -> Result<Option<Tag>> {
    let applied = backend.snapshot()?.applied().index;
    let mut is_found = applied == 0;
    let find = &mut |lsn, _, _: &[u8]| is_found |= lsn == applied;
    let disk = Arc::clone(&directory.disk);
    let config = options.wal.clone();
    let (mut wal, recovered) =
        Wal::open_growing(applied, disk, &directory.wal, config, identity::KV, find)?;
    if !is_found {
        return Ok(None);
    }
    tracing::info!(
        "log: {:?}, {} bytes cut; compressing values from now on, which releases up to 0.3.0 cannot read",
        recovered.case,
        recovered.truncated_bytes
    );
    wal.raise_format_for_compression()?;
    Ok(Some(compressed::create_tag(backend)?))
}

/// Returns whether the store has or will get values that releases up to 0.3.0 cannot read. Every
/// open of its log must then raise the log's format, so that those releases reject the store.
pub(super) fn needs_new_format(
    state: &dyn Snapshot,
    options: &Options,
    tag: Option<Tag>,
) -> Result<bool> {
    let has_deltas = compressed::has_had_bases(state)?;
    Ok(tag.is_some() || has_deltas || options.compression()?.has_deltas())
}

/// Wraps `backend` in the compression layer, if the store needs that. `tag` marks the compressed
/// values of a `Kv`.
pub(super) fn with_compression(
    backend: Arc<dyn Backend>,
    options: &Options,
    identity: Identity,
    tag: Option<Tag>,
) -> Result<LayeredStore> {
    if identity == identity::KV && tag.is_none() {
        return Ok(backend.into());
    }
    Ok(LayeredStore::tagged(backend, options.compression()?, tag)?)
}

/// Fails if the log belongs to another kind of store.
fn check_kind(disk: &dyn Disk, wal_dir: &Path, identity: Identity) -> Result<()> {
    let message = match inspect::identity(disk, wal_dir)? {
        None => return Ok(()),
        Some(found) if found == identity => return Ok(()),
        Some(identity::KV) => "this store is a `Kv`; open it with `Kv::open`",
        Some(identity::DB) => "this store is a `Db`; open it with `Db::open`",
        Some(_) => {
            "this is the data of a Varve node; start `varve` on it, or use another directory"
        }
    };
    Err(DbError::Wal(WalError::Unrecoverable {
        case: Case::ForeignCluster,
        path: wal_dir.to_owned(),
        message: message.to_owned(),
        lsn: None,
    }))
}

/// Applies the batches of the log that the store does not have yet.
struct Replay<S: BatchStore> {
    store: S,
    /// The LSN of the last batch that the store had applied before recovery, or 0. Replay starts after it.
    applied: Lsn,
    /// Whether the log scan has reached the store's last applied batch, after which replay starts. True from
    /// the start if the store has applied none.
    is_found: bool,
    /// The concatenated payloads of the log records that wait to be replayed.
    bytes: Vec<u8>,
    /// The log records that wait to be replayed: the LSN of each, and its end offset in the payload buffer.
    batches: Vec<(Lsn, usize)>,
    outputs: Vec<S::Output>,
    replayed: u64,
    failed: Option<DbError>,
}

impl<S: BatchStore> Replay<S> {
    fn new(store: S, applied: Lsn) -> Self {
        Self {
            store,
            applied,
            is_found: applied == 0,
            bytes: Vec::new(),
            batches: Vec::new(),
            outputs: Vec::new(),
            replayed: 0,
            failed: None,
        }
    }

    /// Processes a record of the log. Keeps the first error for [`Replay::finish`].
    fn visit(&mut self, lsn: Lsn, kind: u8, payload: &[u8]) {
        self.is_found |= lsn == self.applied;
        if self.failed.is_some() {
            return;
        }
        if let Err(error) = batch::of_record(lsn, kind, payload) {
            self.failed = Some(error);
            return;
        }
        if lsn <= self.applied || !self.is_found {
            return;
        }
        self.bytes.extend_from_slice(payload);
        self.batches.push((lsn, self.bytes.len()));
        if self.bytes.len() >= MAX_BYTES || self.batches.len() >= MAX_BATCHES {
            self.failed = self.apply().err();
        }
    }

    fn apply(&mut self) -> Result<()> {
        let mut start = 0;
        let logged = self.batches.iter().map(|&(lsn, end)| {
            let payload = &self.bytes[start..end];
            start = end;
            Logged {
                lsn,
                payload,
                wants_replies: false,
            }
        });
        let logged: Vec<_> = logged.collect();
        if logged.is_empty() {
            return Ok(());
        }
        self.store.apply(&logged, Room::Usual, &mut self.outputs)?;
        self.replayed += logged.len() as u64;
        self.outputs.clear();
        self.batches.clear();
        self.bytes.clear();
        Ok(())
    }

    /// Applies the remaining batches. Returns the store, the number of batches replayed, and the
    /// error that stopped the replay.
    fn finish(mut self) -> (S, u64, Option<DbError>) {
        let error = self.failed.take().or_else(|| self.apply().err());
        (self.store, self.replayed, error)
    }
}
