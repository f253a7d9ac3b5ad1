//! Incremental snapshots: the changes since an older snapshot, the *base*.
//!
//! The stream has the chunks of a full snapshot, with other entries:
//!
//! | tree | entries |
//! |---|---|
//! | UNDO_LOG | each change after the base, with the version that it wrote |
//! | TIMES | the marks after the base |
//! | LEASES, META | all, because they have no history |
//!
//! The receiver writes the changes again, instead of copying stored records. The records' depths
//! and anchors (skip pointers) differ between members, and the files of a chain may come from any
//! member.
//!
//! Invariant: an increment is made from, and loaded into, only a store that has the state hash of
//! the base at the base's revision.

use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use varve_types::{
    Action, ApiError, EventKind, EventRef, KeyRange, LeaseGrantRequest, PutRequest, Reader,
};

use super::{SnapshotCheck, SnapshotInfo, SnapshotSource, put_entry, refused};
use crate::backend::TreeId;
use crate::layered::LayeredStore;
use crate::mvcc::compaction::compact;
use crate::mvcc::error::{MvccError, Result};
use crate::mvcc::keys::{RESERVED, Revision};
use crate::mvcc::lease::{is_stored, key_from, lease_hash};
use crate::mvcc::reply::ReplyBudget;
use crate::mvcc::times::{TimeMark, copy_mark};
use crate::mvcc::usage::lease_bytes;
use crate::mvcc::write::{BatchWriter, Special};
use crate::mvcc::{
    BatchOptions, CompactBudget, EventLimits, LEASES, META, Store, TIMES, UNDO_LOG, View,
};
use crate::varint;

/// The format byte in the first chunk of an incremental snapshot: 128 plus the version. A program that
/// knows only full snapshots reports an unknown format.
const FORMAT: u8 = 128 + 1;

/// The state that an incremental snapshot continues.
#[derive(Debug, Clone, Copy)]
pub(super) struct Base {
    pub(super) revision: i64,
    hash: u128,
}

impl Base {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.push(FORMAT);
        out.extend_from_slice(&self.revision.to_le_bytes());
        out.extend_from_slice(&self.hash.to_le_bytes());
    }

    /// Splits the body of a first chunk into the base, if it has one, and the rest.
    pub(super) fn split(body: &[u8]) -> Result<(Option<Self>, &[u8])> {
        let [FORMAT, fields @ ..] = body else {
            return Ok((None, body));
        };
        let mut reader = Reader::new(fields);
        let (Ok(revision), Ok(hash)) = (reader.i64("revision"), reader.u128("hash")) else {
            return Err(refused("the first chunk is too short"));
        };
        let rest = &body[body.len() - reader.remaining()..];
        Ok((Some(Self { revision, hash }), rest))
    }
}

/// The progress of a source that streams an incremental snapshot.
pub(super) struct Increment {
    pub(super) base: Base,
    /// Number of key changes that the incremental snapshot has emitted so far.
    pub(super) changes: u64,
    next: Revision,
    first_mark: [u8; 8],
}

impl Increment {
    /// Appends about `max_bytes` of changes. Returns whether there were any.
    pub(super) fn put_changes(
        &mut self,
        view: &View,
        chunk: &mut Vec<u8>,
        max_bytes: usize,
    ) -> Result<bool> {
        let limits = EventLimits {
            events: usize::MAX,
            bytes: max_bytes,
            scanned: usize::MAX,
            gap: usize::MAX,
        };
        let mut at = self.next;
        let mut change = Vec::new();
        let visit = &mut |event: EventRef<'_>| {
            at = at.max(Revision::first_of(event.kv.mod_revision));
            encode_change(&event, &mut change);
            put_entry(chunk, UNDO_LOG.0, &at.log_key(), &change);
            at.sub += 1;
            ControlFlow::Continue(())
        };
        let end = view.events(KeyRange::From(b"\0"), self.next, limits, false, visit)?;
        self.next = end.next;
        self.changes += end.events as u64;
        Ok(end.events > 0)
    }

    /// Returns the start bound of the entries of `tree` that the incremental snapshot copies
    /// unchanged, if there are any.
    pub(super) fn start_in(&self, tree: TreeId) -> Option<Bound<&[u8]>> {
        match tree {
            LEASES | META => Some(Bound::Unbounded),
            TIMES => Some(Bound::Included(&self.first_mark)),
            _ => None,
        }
    }
}

fn encode_change(event: &EventRef<'_>, out: &mut Vec<u8>) {
    let kv = &event.kv;
    let is_deletion = event.kind == EventKind::Delete;
    out.clear();
    out.push(u8::from(is_deletion) | (event.action as u8) << 1);
    varint::put(out, kv.key.len() as u64);
    out.extend_from_slice(kv.key);
    if !is_deletion {
        for number in [kv.create_revision, kv.version, kv.lease] {
            varint::put(out, number as u64);
        }
        out.extend_from_slice(kv.value);
    }
}

/// Reads a change of revision `main`. A deletion has no create revision and version (`life`).
fn decode_change(main: i64, mut input: &[u8]) -> Option<(PutRequest<'_>, Special<'_>)> {
    let kind = *varint::take_bytes(&mut input, 1)?.first()?;
    let length = varint::take_usize(&mut input)?;
    let key = varint::take_bytes(&mut input, length).filter(|key| !key.is_empty())?;
    let mut put = PutRequest::new(key, &[]);
    let mut life = None;
    if kind & 1 == 0 {
        let create = varint::take_i64(&mut input).filter(|create| *create <= main)?;
        let version = varint::take_i64(&mut input).filter(|version| *version < i64::MAX)?;
        life = Some((create, version));
        put.lease = varint::take(&mut input)? as i64;
        put.value = input;
    }
    let action = Action::from_number(kind >> 1)?;
    let compressed = None;
    Some((
        put,
        Special {
            action,
            life,
            compressed,
        },
    ))
}

impl SnapshotSource {
    /// Streams the changes since the snapshot `older`. Only its revision, hash and applied index
    /// are used.
    ///
    /// # Errors
    /// `Compacted` if some of the changes are compacted, `FutureRevision` if `view` is behind
    /// `older`, `ClusterIdMismatch` if `view` has a different hash at the revision of `older`, and
    /// those [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn since(view: Arc<View>, older: &SnapshotInfo) -> Result<Self> {
        let SnapshotInfo { revision, hash, .. } = *older;
        if revision < 1 || view.hash_at(revision)? != hash {
            return Err(ApiError::ClusterIdMismatch.into());
        }
        // Leases and users change without a new revision, so the log indexes are compared too.
        if view.applied().index < older.applied.index {
            return Err(ApiError::FutureRevision.into());
        }
        let increment = Some(Increment {
            base: Base { revision, hash },
            changes: 0,
            next: Revision::first_of(revision + 1),
            first_mark: (revision + 1).to_be_bytes(),
        });
        Ok(Self {
            increment,
            ..Self::new(view)
        })
    }
}

impl SnapshotCheck {
    /// Verifies, after the first chunk, that the snapshot can be loaded after `older`, or into an
    /// empty store if that is `None`.
    ///
    /// # Errors
    /// `Chain`, which says what to load instead.
    pub fn follows(&self, older: Option<&SnapshotInfo>) -> Result<()> {
        const ORDER: &str = "name the full snapshot first, then all incremental ones, oldest first";
        let index = self.info.unwrap_or_default().applied.index;
        let problem = match (self.base, older) {
            (None, None) => return Ok(()),
            (None, Some(_)) => format!("it is a full snapshot and follows no other file; {ORDER}"),
            (Some(Base { revision, .. }), None) => format!(
                "it is incremental and has only the changes after revision {revision}; give it to \
                 `varvectl snapshot restore`, and {ORDER}"
            ),
            (Some(Base { revision, .. }), Some(older)) if revision != older.revision => format!(
                "it continues revision {revision}, but the file before it ends at revision {}, so \
                 a file is missing or out of order; {ORDER}",
                older.revision
            ),
            (Some(base), Some(older)) if base.hash != older.hash => format!(
                "it continues other keys than the file before it has at revision {}, so they are \
                 of different clusters or restores; use the file that it was saved since",
                older.revision
            ),
            (_, Some(older)) if index < older.applied.index => {
                format!("it is older than the file before it; {ORDER}")
            }
            _ => return Ok(()),
        };
        Err(MvccError::Chain(problem))
    }
}

/// Loads an incremental snapshot into a store that is not in use. After an error the store must be
/// removed.
pub struct IncrementSink {
    store: Store,
    older: SnapshotInfo,
    check: SnapshotCheck,
    /// Number of changes loaded so far for the latest revision, or 0 before any is loaded. A further change
    /// of that revision must have this sub-revision, which detects gaps even across chunks.
    changes: u32,
    until: Option<i64>,
}

impl IncrementSink {
    /// Starts to load into `backend`, which holds the base.
    ///
    /// # Errors
    /// Returns the errors of [`Store::open`].
    pub fn new(backend: LayeredStore) -> Result<Self> {
        let store = Store::open(backend)?;
        Ok(Self {
            older: SnapshotSource::new(store.view()).info(),
            store,
            check: SnapshotCheck::default(),
            changes: 0,
            until: None,
        })
    }

    /// Loads only the changes up to `revision`. Leases and the records of other layers have no
    /// history. They keep their content from the base snapshot, plus any later leases that a key is
    /// attached to.
    #[must_use]
    pub fn until(self, revision: i64) -> Self {
        let until = Some(revision);
        Self { until, ..self }
    }

    /// Loads the next chunk.
    ///
    /// # Errors
    /// Returns the errors of [`SnapshotCheck::accept`] and [`SnapshotCheck::follows`], and those
    /// [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn push(&mut self, chunk: &[u8]) -> Result<()> {
        let is_first = self.check.info.is_none();
        let mut txn = self.store.begin(BatchOptions::default())?;
        let writer = &mut txn.writer;
        let changes = &mut self.changes;
        let load = &mut |tree, key: &[u8], value: &[u8]| match tree {
            _ if !writer.needs(tree, key, self.until)? => Ok(()),
            UNDO_LOG => writer.redo(key, value, changes),
            _ => writer.copy(tree, key, value),
        };
        self.check.accept(chunk, load)?;
        if is_first {
            self.check.follows(Some(&self.older))?;
            if self.until.is_none() {
                txn.writer.clear_copied()?;
            }
        }
        txn.publish(self.older.applied).map(drop)
    }

    /// Verifies that the store has the revision and the hash of the source, and compacts the store
    /// to the source's compacted revision.
    ///
    /// # Errors
    /// `Snapshot` if chunks are missing or the result differs, and those
    /// [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn finish(mut self) -> Result<SnapshotInfo> {
        let info = self.check.finish()?;
        let mut txn = self.store.begin(BatchOptions::default())?;
        if self.until == Some(txn.revision()) {
            // Recreates the missing leases that keys are attached to, with a fixed time to live.
            // They were granted and revoked within the increment, so no file records the real one.
            for id in txn.missing_leases()? {
                txn.writer.grant_lease(&LeaseGrantRequest { id, ttl: 60 })?;
            }
            return Ok(SnapshotSource::new(txn.publish(self.older.applied)?.view).info());
        }
        let BatchWriter { batch, state, .. } = &mut txn.writer;
        if (state.revision, state.hash) != (info.revision, info.hash) {
            return Err(refused(format!(
                "the changes lead to revision {} and hash {:032x}, the source has {} and {:032x}",
                state.revision, state.hash, info.revision, info.hash
            )));
        }
        if info.compacted > state.compacted {
            compact(&**batch, state, info.compacted)?;
        }
        txn.publish(info.applied)?;
        // Compacted history is removed after each increment. Otherwise the store's file would grow
        // by the history of the whole chain.
        while self.store.compaction_pending() {
            let mut txn = self.store.begin(BatchOptions::default())?;
            txn.compact_step(CompactBudget::default())?;
            txn.publish(info.applied)?;
        }
        Ok(info)
    }
}

impl BatchWriter<'_> {
    /// Returns whether a load that ends at revision `until` needs this entry.
    fn needs(&self, tree: TreeId, key: &[u8], until: Option<i64>) -> Result<bool> {
        let (Some(until), read) = (until, &*self.batch) else {
            return Ok(true);
        };
        let number = key.first_chunk().copied().map_or(0, i64::from_be_bytes);
        Ok(match tree {
            UNDO_LOG => Revision::from_log_key(key).is_none_or(|at| at.main <= until),
            TIMES => number <= until,
            LEASES => !is_stored(read, number)? && key_from(read, number, &[])?.is_some(),
            _ => false,
        })
    }

    /// Replays a change. Each change closes its revision, and the next change may reopen it,
    /// because a revision can span chunks. `changes` counts the changes of the last revision.
    fn redo(&mut self, log_key: &[u8], change: &[u8], changes: &mut u32) -> Result<()> {
        let last = self.state.revision;
        let is_next = |at: &Revision| match at.sub {
            0 => at.main - 1 == last,
            sub => (at.main, sub) == (last, *changes),
        };
        let invalid = || refused(format!("the change after revision {last} is invalid"));
        let at = Revision::from_log_key(log_key).filter(is_next);
        let at = at.ok_or_else(invalid)?;
        let (put, special) = decode_change(at.main, change).ok_or_else(invalid)?;
        self.state.revision = at.main - 1;
        self.changes = at.sub;
        let budget = &mut ReplyBudget::new(&self.state, false, 0);
        if special.life.is_some() {
            self.put_version(&put, special, budget)?;
        } else {
            if self
                .delete_range(KeyRange::One(put.key), special.action, false, budget)?
                .deleted
                == 0
            {
                return Err(invalid());
            }
        }
        *changes = self.changes;
        self.end_command();
        Ok(())
    }

    /// Removes the leases and the records of other layers. An increment contains a complete copy of
    /// both.
    fn clear_copied(&mut self) -> Result<()> {
        let all = Bound::Unbounded;
        let batch = &mut self.batch;
        let leases = batch.delete_range(LEASES, (all, all))?;
        self.state.usage.remove_live(leases * lease_bytes());
        self.state.lease_hash = 0;
        let behind = KeyRange::prefix_end(RESERVED);
        batch.delete_range(META, (all, Bound::Excluded(RESERVED)))?;
        batch.delete_range(META, (Bound::Included(&behind), all))?;
        Ok(())
    }

    /// Stores an entry that is not a change.
    fn copy(&mut self, tree: TreeId, key: &[u8], value: &[u8]) -> Result<()> {
        let state = &mut self.state;
        match tree {
            LEASES => {
                state.lease_hash = state.lease_hash.wrapping_add(lease_hash(key, value));
                state.usage.add_live(lease_bytes());
            }
            TIMES => {
                let mark = TimeMark::decode(key, value)?;
                return copy_mark(&mut state.dating, self.batch.stored_mut(), mark);
            }
            META if key.starts_with(RESERVED) => return Ok(()),
            META => return crate::mvcc::entries::put_meta(self.batch.stored_mut(), key, value),
            _ => return Err(refused(format!("an entry of tree {}", tree.0))),
        }
        Ok(self.batch.put(tree, key, value)?)
    }
}
