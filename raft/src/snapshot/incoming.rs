//! The receiver's side of a snapshot transfer.
//!
//! 1. [`IncomingSnapshot`] loads the chunks into a new store file, next to the one in use.
//! 2. [`IncomingSnapshot::finish`] checks the new store and makes it durable.
//! 3. The replica gets Raft's message and the store, and writes a marker that names the store.
//! 4. When the marker is durable, the applier switches to the new store.
//!
//! # Invariants
//!
//! 1. There is at most one partial store.
//! 2. A partial store has its own progress, written in the same batch as the data. So a transfer
//!    can resume after a broken connection without loss, and after a crash from the last
//!    checkpoint.
//! 3. No marker names a store before it is complete and durable. So after a crash at any moment the
//!    log names either the old store or the complete new one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

use bytes::Bytes;
use parking_lot::Mutex;
use raft::eraftpb::{Message, MessageType};
use varve_engine::layered::LayeredStore;
use varve_engine::mvcc::{SnapshotSink, Store};
use varve_types::{Reader, put_bytes};

use crate::data_dir::meta;
use crate::data_dir::store_files::StoreFiles;
use crate::error::RaftError;
use crate::membership::Membership;
use crate::snapshot::outgoing::VERSION;
use crate::tuning::PARTIAL_STORE_TIMEOUT;
use crate::wire;

/// The highest log index that a received snapshot may have, so that later indexes cannot overflow.
const MAX_INDEX: u64 = u64::MAX / 2;

/// A complete and durable store from another member. It is not in use yet.
pub(crate) struct LoadedStore {
    /// The Raft message that announced the received snapshot, with the snapshot's metadata.
    pub(crate) message: Message,
    pub(crate) membership: Membership,
    pub(crate) store_number: u64,
    pub(crate) store: Store,
    /// The exclusive right to receive a snapshot. It keeps other transfers out until this store is installed
    /// or dropped.
    pub(crate) _permit: Permit,
}

/// A store into which a received snapshot is partly loaded.
struct PartialStore {
    label: Label,
    store_number: u64,
    backend: LayeredStore,
    sink: SnapshotSink,
    /// Bytes loaded since the last checkpoint.
    unsaved: usize,
}

impl PartialStore {
    /// Creates an empty partial store.
    fn new(label: Label, store_number: u64, files: &StoreFiles) -> Result<Self, RaftError> {
        let backend = files.open(store_number)?;
        Ok(Self {
            sink: SnapshotSink::labelled(backend.clone(), &label.encode())?,
            label,
            store_number,
            backend,
            unsaved: 0,
        })
    }

    fn load(&mut self, chunk: &[u8], checkpoint_bytes: usize) -> Result<(), RaftError> {
        self.sink.push(chunk)?;
        self.unsaved += chunk.len();
        if self.unsaved >= checkpoint_bytes {
            self.backend.checkpoint()?;
            self.unsaved = 0;
        }
        Ok(())
    }
}

/// Identifies the snapshot of a partial store. The label is saved in that store.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Label {
    from: u64,
    id: u64,
    message: Bytes,
}

impl Label {
    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.extend_from_slice(&self.from.to_le_bytes());
        out.extend_from_slice(&self.id.to_le_bytes());
        put_bytes(&mut out, &self.message);
        out
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(bytes);
        let label = Self {
            from: reader.u64("sender").ok()?,
            id: reader.u64("snapshot id").ok()?,
            message: Bytes::copy_from_slice(reader.bytes("message").ok()?),
        };
        reader.finish().ok()?;
        Some(label)
    }
}

/// Allows one transfer at a time, and keeps a partial store between two transfers.
#[derive(Default)]
pub(crate) struct Loading {
    is_taken: AtomicBool,
    /// The number for the file name of the next store that is loaded from a snapshot.
    next_store: AtomicU64,
    /// Bytes of a received snapshot to load between two checkpoints.
    checkpoint_bytes: usize,
    /// The partial store of a broken transfer, and the time at which it is removed.
    partial: Mutex<Option<(PartialStore, Instant)>>,
}

impl Loading {
    /// Removes the store files that an earlier process left next to the `current` one, except for
    /// the newest partial store.
    pub(crate) fn recover(
        files: &StoreFiles,
        current: u64,
        checkpoint_bytes: usize,
    ) -> Result<Self, RaftError> {
        let mut numbers = files.numbers()?;
        let next = numbers.last().map_or(current, |last| *last.max(&current)) + 1;
        let loading = Self {
            next_store: AtomicU64::new(next),
            checkpoint_bytes,
            ..Self::default()
        };
        while let Some(number) = numbers.pop() {
            if number == current {
                continue;
            }
            if number > current && !loading.has_partial() {
                match reopen(files, number) {
                    Ok(Some(partial)) => {
                        let position = partial.sink.position();
                        tracing::info!(
                            "store {number} has {} chunks of an unfinished snapshot from member {:x}",
                            position.chunks,
                            partial.label.from
                        );
                        loading.keep(partial);
                        continue;
                    }
                    Ok(None) => {}
                    Err(error) => {
                        tracing::warn!("cannot reopen the unfinished store {number}: {error}")
                    }
                }
            }
            tracing::info!("removing the leftover store {number}");
            files.remove(number)?;
        }
        Ok(loading)
    }

    fn has_partial(&self) -> bool {
        self.partial.lock().is_some()
    }

    fn keep(&self, partial: PartialStore) {
        *self.partial.lock() = Some((partial, Instant::now() + PARTIAL_STORE_TIMEOUT));
    }

    /// Acquires the permit to receive a snapshot. Returns `None` if a transfer is already in
    /// progress.
    fn permit(self: &Arc<Self>) -> Option<Permit> {
        let free = !self.is_taken.swap(true, Ordering::AcqRel);
        free.then(|| Permit(self.clone()))
    }

    /// Removes the partial store if no transfer has resumed it in time.
    pub(crate) fn expire(self: &Arc<Self>, files: &StoreFiles) {
        let now = Instant::now();
        let is_due = self
            .partial
            .lock()
            .as_ref()
            .is_some_and(|(_, until)| *until <= now);
        // Take the permit first, because a transfer in progress may be using the partial store.
        if is_due && let Some(_permit) = self.permit() {
            let partial = self.partial.lock().take();
            if let Some((partial, _)) = partial {
                tracing::info!("removing the unfinished store {}", partial.store_number);
                remove(partial, files);
            }
        }
    }
}

/// Opens a partial store after a restart. Returns `None` if the store is not a partial one.
fn reopen(files: &StoreFiles, number: u64) -> Result<Option<PartialStore>, RaftError> {
    let backend = files.open(number)?;
    let Some((sink, label)) = SnapshotSink::resume(backend.clone())? else {
        return Ok(None);
    };
    let label = Label::decode(&label)
        .ok_or_else(|| RaftError::Snapshot("its label is damaged".to_owned()))?;
    Ok(Some(PartialStore {
        label,
        store_number: number,
        backend,
        sink,
        unsaved: 0,
    }))
}

fn remove(partial: PartialStore, files: &StoreFiles) {
    let number = partial.store_number;
    let backend = partial.backend.clone();
    drop(partial);
    if let Err(error) = files.retire(number, backend) {
        tracing::warn!("cannot remove the unfinished store {number}: {error}");
    }
}

/// The right to load a snapshot. The next transfer can begin when it is dropped.
pub(crate) struct Permit(Arc<Loading>);

impl Drop for Permit {
    fn drop(&mut self) {
        self.0.is_taken.store(false, Ordering::Release);
    }
}

/// A transfer from another member. If it is dropped before its end, the partial store stays and the
/// next transfer can resume.
pub(crate) struct IncomingSnapshot {
    message: Message,
    files: StoreFiles,
    loading: Arc<Loading>,
    /// The store that is being loaded. `None` after the transfer has finished or failed.
    partial: Option<PartialStore>,
    /// The exclusive right to receive a snapshot. It is released last, so that the next transfer finds the
    /// partly loaded store and can resume.
    permit: Option<Permit>,
    /// The number of chunks that an interrupted transfer had already loaded when this one resumed it, or 0.
    resumed_at: u64,
}

impl std::fmt::Debug for IncomingSnapshot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("IncomingSnapshot")
            .field("resumed_at", &self.resumed_at)
            .finish_non_exhaustive()
    }
}

impl IncomingSnapshot {
    /// Begins or resumes the transfer of snapshot `id`, which member `from` announced with
    /// `message`. `applied` is this member's applied index.
    ///
    /// Fails with [`RaftError::SnapshotBusy`] if there is another transfer.
    pub(crate) fn begin(
        from: u64,
        id: u64,
        message: &Bytes,
        own_id: u64,
        applied: u64,
        files: StoreFiles,
        loading: Arc<Loading>,
    ) -> Result<Self, RaftError> {
        let refused = |what: &str| Err(RaftError::Snapshot(what.to_owned()));
        if message.first() != Some(&VERSION) {
            return refused("its sender has a newer version; upgrade this member");
        }
        let decoded = wire::decode(&message.slice(1..))
            .map_err(|error| RaftError::Snapshot(error.to_string()))?;
        let metadata = decoded.get_snapshot().get_metadata();
        if decoded.get_msg_type() != MessageType::MsgSnapshot
            || decoded.from != from
            || decoded.to != own_id
        {
            return refused("it is for another member");
        }
        if metadata.index <= applied {
            return refused("this member has applied a newer entry");
        }
        if metadata.index > MAX_INDEX {
            return refused("no log is that long");
        }
        let index = metadata.index;
        let Some(permit) = loading.permit() else {
            return Err(RaftError::SnapshotBusy);
        };
        let label = Label {
            from,
            id,
            message: message.clone(),
        };
        let kept = loading.partial.lock().take().map(|(partial, _)| partial);
        let partial = match kept {
            // Resume if the sender and the snapshot id match. The Raft messages are not compared,
            // because the sender's term may have changed since the first attempt.
            Some(partial) if (partial.label.from, partial.label.id) == (from, id) => partial,
            other => {
                if let Some(other) = other {
                    remove(other, &files);
                }
                let store_number = loading.next_store.fetch_add(1, Ordering::Relaxed);
                files.remove(store_number)?;
                match PartialStore::new(label, store_number, &files) {
                    Ok(partial) => partial,
                    Err(error) => {
                        // Remove the file, because the next attempt uses another number. On a full
                        // disk, each attempt would leave one behind.
                        if let Err(error) = files.remove(store_number) {
                            tracing::warn!("cannot remove the store {store_number}: {error}");
                        }
                        return Err(error);
                    }
                }
            }
        };
        let resumed_at = partial.sink.position().chunks;
        let number = partial.store_number;
        match resumed_at {
            0 => tracing::info!(
                "loading a snapshot of index {index} from member {from:x} into store {number}"
            ),
            chunks => tracing::info!(
                "going on with a snapshot of index {index} from member {from:x} in store \
                 {number}: {chunks} chunks are there"
            ),
        }
        Ok(Self {
            message: decoded,
            files,
            loading,
            partial: Some(partial),
            permit: Some(permit),
            resumed_at,
        })
    }

    /// Returns the number of chunks that an interrupted transfer had already loaded, or 0.
    pub(crate) fn resumed_at(&self) -> u64 {
        self.resumed_at
    }

    /// Returns the encoded position from which the sender must continue.
    pub(crate) fn position(&self) -> Vec<u8> {
        let mut out = Vec::new();
        if let Some(partial) = &self.partial {
            partial.sink.position().encode(&mut out);
        }
        out
    }

    /// Loads the next chunk.
    pub(crate) fn chunk(&mut self, bytes: &Bytes) -> Result<(), RaftError> {
        let Some(partial) = &mut self.partial else {
            return Err(RaftError::Snapshot("the transfer has ended".to_owned()));
        };
        let result = partial.load(bytes, self.loading.checkpoint_bytes);
        // On a full disk, discard the partial store, because the store in use needs the space.
        if let Err(error) = &result
            && error.is_no_space()
            && let Some(partial) = self.partial.take()
        {
            remove(partial, &self.files);
        }
        result
    }

    /// Checks the new store after the last chunk and makes it durable. Removes the store if it does
    /// not match the snapshot that the sender announced.
    pub(crate) fn finish(mut self) -> Result<LoadedStore, RaftError> {
        let (Some(partial), Some(permit)) = (self.partial.take(), self.permit.take()) else {
            return Err(RaftError::Snapshot("the transfer has ended".to_owned()));
        };
        let PartialStore {
            store_number,
            backend,
            sink,
            ..
        } = partial;
        let message = std::mem::take(&mut self.message);
        let load = || {
            let info = sink.finish()?;
            let metadata = message.get_snapshot().get_metadata();
            if (info.applied.index, info.applied.term) != (metadata.index, metadata.term) {
                return Err(RaftError::Snapshot(format!(
                    "its applied index is {}, but {} was announced",
                    info.applied.index, metadata.index
                )));
            }
            backend.checkpoint()?;
            let store = Store::open(backend)?;
            let membership = meta::members(&store.view())?
                .ok_or_else(|| RaftError::Snapshot("it has no membership".to_owned()))?;
            if membership.conf_state() != *metadata.get_conf_state() {
                return Err(RaftError::Snapshot(
                    "its membership differs from the announced one".to_owned(),
                ));
            }
            if membership.voters().next().is_none() || membership.get(0).is_some() {
                return Err(RaftError::Snapshot(
                    "its membership has no voters, or a member without an id".to_owned(),
                ));
            }
            self.files.keep_received(store_number, &store)?;
            Ok((store, membership))
        };
        match load() {
            Ok((store, membership)) => Ok(LoadedStore {
                message,
                membership: (*membership).clone(),
                store_number,
                store,
                _permit: permit,
            }),
            Err(error) => {
                self.files.remove(store_number)?;
                Err(error)
            }
        }
    }
}

impl Drop for IncomingSnapshot {
    fn drop(&mut self) {
        if let Some(partial) = self.partial.take() {
            match partial.sink.position().chunks {
                0 => remove(partial, &self.files),
                _ => self.loading.keep(partial),
            }
        }
        self.permit = None;
    }
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};
    use varve_engine::layered::LayeredStore;

    use raft::eraftpb::Snapshot;
    use varve_engine::backend::BackendError;
    use varve_engine::disk::{Disk, OpenMode, SimDisk};

    use super::*;

    #[test]
    fn an_incoming_snapshot_leaves_no_file_if_its_store_cannot_be_created() {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
        disk.create_dir(Path::new("/data")).unwrap();
        let opening = disk.clone();
        let error = "no space left";
        let opener = move |path: &Path| -> Result<LayeredStore, BackendError> {
            opening.open(path, OpenMode::Create).unwrap();
            Err(BackendError::Other {
                engine: "test",
                message: error.to_owned(),
            })
        };
        let files = StoreFiles::new(PathBuf::from("/data"), disk, Arc::new(opener));
        let loading = Arc::new(Loading::recover(&files, 1, 1 << 20).unwrap());
        let mut message = Message::default();
        message.set_msg_type(MessageType::MsgSnapshot);
        message.from = 2;
        message.to = 1;
        let mut snapshot = Snapshot::default();
        snapshot.mut_metadata().index = 9;
        message.set_snapshot(snapshot);
        let bytes = [&[VERSION][..], &wire::encode(&message)].concat();
        for id in 0..3 {
            let files = files.clone();
            let loading = loading.clone();
            let incoming =
                IncomingSnapshot::begin(2, id, &bytes.clone().into(), 1, 3, files, loading);
            let text = incoming.unwrap_err().to_string();
            assert!(text.contains(error), "{text}");
        }
        assert_eq!(files.numbers().unwrap(), []);
    }
}
