//! The batch writer, and the implementation of puts. [`super::deletion`] implements deletions.
//!
//! A put reads the record of the key, copies it to the new UNDO_LOG entry, and writes the new
//! record in its place. This costs one descent in LATEST and one append to UNDO_LOG, and short
//! values need no allocation. If the engine stores the old value apart from its key, the UNDO_LOG
//! entry refers to that stored value, and a long value is not even read. A put reads DEAD only if
//! the key is not live.

use varve_types::{Action, ApiError, KeyValue, NodePut, PutRequest};

use super::deletion::{DeletionLimits, MaskedBatch, PackedPeeks, Recount, Survey};
use super::entries::{complete_if_intact, decode, has_metadata, whole_unless};
use super::entry_rules::EntryRules;
use super::error::{MvccError, Result};
use super::events::EventCollector;
use super::events::event_of;
use super::hash::{known_hash, live_hash, stores_hash, value_hash};
use super::keys::Revision;
use super::lease::LeaseChange;
use super::options::CompactBudget;
use super::record::{ChangeKind, LiveFields, LogEntry, NewVersion, VersionRecord};
use super::reply::ReplyBudget;
use super::state::MvccState;
use super::txn::CompressedValue;
use super::usage::{Usage, growth_of_put};
use super::{DEAD, LATEST, UNDO_LOG};
use crate::backend::{BatchHint, Keep, Peek};
use crate::compression::compressed::Encoding;
use crate::layered::Put;

const MIN_PREFETCHED_KEYS: usize = 4;

/// Buffers that are reused for every write.
#[derive(Default)]
pub(super) struct Scratch {
    pub(super) record: Vec<u8>,
    pub(super) change: Vec<u8>,
    pub(super) deletions: PackedPeeks,
    /// A key of the deletion piece whose replacement has last failed because of damage.
    pub(super) stuck_key: Option<Vec<u8>>,
}

/// The version of a key that a put replaces.
struct OldVersion<'b> {
    /// The encoded record of the key's previous version, or only its first bytes if the value is not needed.
    found: Peek<'b>,
    place: OldPlace,
}

/// The location of the version that a put replaces.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OldPlace {
    /// The key has no version.
    None,
    /// In LATEST, beside its key.
    Inline,
    /// In LATEST, but the engine stores these `length` bytes apart from the key.
    Separated { length: usize },
    /// In DEAD.
    Tombstone,
}

/// The effects of a put whose records are encoded, but not written yet.
struct PreparedVersion<'k> {
    /// The value as it came compressed, and its description for the engine.
    compressed: Option<(CompressedValue<'k>, Encoding<'k>)>,
    old_place: OldPlace,
    /// The state hash after the put.
    hash: u128,
    usage: Usage,
    old_lease: i64,
    new_lease: i64,
    prev_kv: Option<KeyValue>,
}

impl<'b> OldVersion<'b> {
    fn find(batch: &'b MaskedBatch<'_>, key: &[u8], needs_value: bool) -> Result<Option<Self>> {
        let Some(found) = batch.peek(LATEST, key)? else {
            let tombstone = batch.get(DEAD, key)?;
            return Ok(tombstone.map(|bytes| Self {
                found: Peek::whole(bytes),
                place: OldPlace::Tombstone,
            }));
        };
        let length = found.length;
        let place = if !found.is_whole() || batch.keeps_without_copy(length) {
            OldPlace::Separated { length }
        } else {
            OldPlace::Inline
        };
        let suffices = |bytes: &[u8]| !needs_value && has_metadata(bytes);
        Ok(Some(Self {
            found: whole_unless(&**batch, LATEST, key, found, suffices)?,
            place,
        }))
    }

    fn decode(&self, key: &[u8]) -> Result<VersionRecord<'_>> {
        decode(LATEST, key, &self.found.bytes)
    }

    /// Appends this version to an undo entry, unless the entry can take over the stored value
    /// without a copy. Returns where the version is stored.
    fn add_to(&self, entry: &mut Vec<u8>) -> OldPlace {
        if !matches!(self.place, OldPlace::Separated { .. }) {
            entry.extend_from_slice(&self.found.bytes);
        }
        self.place
    }

    /// Returns the length of the value in `record`, which was decoded from these bytes.
    fn value_length(&self, record: &VersionRecord<'_>) -> usize {
        self.found.length - self.found.bytes.len() + record.value.len()
    }
}

/// Replaces the content of `out` with the LATEST entry for a new version of `key`.
fn encode_version(
    key: &[u8],
    modified: Revision,
    live: LiveFields<'_>,
    replaced: Option<&VersionRecord<'_>>,
    out: &mut Vec<u8>,
) -> Result<()> {
    out.clear();
    let version = NewVersion {
        modified,
        live: Some(live),
    };
    let encoded = version.encode(replaced, out);
    encoded.ok_or_else(|| MvccError::damaged(LATEST, key, "invalid anchors"))
}

/// Offers the engine a `record` whose value came compressed. If the engine needs the value of a delta,
/// appends it to `record`. Returns whether the engine has stored the record.
///
/// If the former value is damaged, the new one is lost too. The engine then stores the fields of the
/// record alone, so that this member stays in step with the others until it has healed.
fn put_compressed(
    batch: &mut MaskedBatch<'_>,
    key: &[u8],
    record: &mut Vec<u8>,
    keep: Option<Keep<'_>>,
    value: CompressedValue<'_>,
    encoding: Encoding<'_>,
) -> Result<bool> {
    let is_stored =
        (batch.stored_mut()).put_with(LATEST, key, record, Put::Encoded(encoding, keep))?;
    if is_stored || record.len() == encoding.start + encoding.length {
        return Ok(is_stored);
    }
    let built = match batch.get(LATEST, key) {
        Ok(former) => decode(LATEST, key, &former.unwrap_or_default())
            .and_then(|former| value.append(key, &former, record)),
        Err(error) if error.is_damage() => Err(error.into()),
        Err(error) => return Err(error.into()),
    };
    let is_lost = built.is_err();
    let put = Put::Encoded(
        Encoding {
            is_lost,
            ..encoding
        },
        keep,
    );
    let is_stored = batch.stored_mut().put_with(LATEST, key, record, put)?;
    if !is_stored {
        built?;
    }
    Ok(is_stored)
}

/// Returns the fields that `put` gives to its key. `current` is the live record of the key.
fn new_fields<'a>(
    put: &PutRequest<'a>,
    modified: Revision,
    current: Option<&VersionRecord<'a>>,
) -> LiveFields<'a> {
    LiveFields {
        create: current.map_or(modified.main, |current| current.create),
        version: current.map_or(0, |current| current.version) + 1,
        lease: match current {
            Some(current) if put.ignore_lease => current.lease,
            _ => put.lease,
        },
        value: match current {
            Some(current) if put.ignore_value => current.value,
            _ => put.value,
        },
        hash: None,
    }
}

/// Overrides for the fields of a new version that its put request does not determine.
#[derive(Clone, Copy, Default)]
pub(super) struct Special<'k> {
    /// The action that etcd's v2 API reports for this change.
    pub(super) action: Action,
    /// The create revision and version to give the key, instead of the computed ones.
    pub(super) life: Option<(i64, i64)>,
    /// The value, if it came compressed. For a delta, the put's own value is empty.
    pub(super) compressed: Option<CompressedValue<'k>>,
}

/// The writing side of an open batch.
pub(super) struct BatchWriter<'b> {
    pub(super) batch: MaskedBatch<'b>,
    pub(super) state: MvccState,
    pub(super) scratch: &'b mut Scratch,
    pub(super) collector: Option<EventCollector>,
    pub(super) survey: Survey,
    pub(super) limits: DeletionLimits,
    /// Number of changes that the current command has made.
    pub(super) changes: u32,
    /// Entries and bytes of MVCC history that the batch has added.
    pub(super) added: CompactBudget,
    /// Leases that the batch has granted or revoked.
    pub(super) leases: Vec<LeaseChange>,
    /// The storage quota: maximum logical size of the store, in bytes, after a write that adds data.
    pub(super) max_bytes: u64,
    pub(super) rules: EntryRules,
    /// Whether a transaction's range reads follow etcd and fail on a negative revision or a reply that would
    /// be truncated ([`View::read_txn_as_etcd`](super::View::read_txn_as_etcd)). False in an embedded store,
    /// because its log cannot record when such a rule changed.
    pub(super) as_etcd: bool,
    /// Whether a key may leave a lease whose entry is damaged. Only a detour of a sole member sets this.
    pub(super) passes_lost_leases: bool,
    /// Whether a put must not replace the mark of a lost key, because it first ran when that key was readable.
    pub(super) keeps_marks: bool,
    /// Bytes of the keys and values that the batch has put.
    pub(super) put_bytes: u64,
    pub(super) counts: OperationCounts,
}

/// The operations of a batch, also those inside transactions, as etcd's metrics count them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct OperationCounts {
    /// Puts.
    pub puts: u64,
    /// Deletions of a key or a range, whatever they found. Each key of a revoked or expired lease counts as one.
    pub deletions: u64,
    /// Reads of a key or a range.
    pub ranges: u64,
    /// Compares of transactions.
    pub compares: u64,
    /// Commands that had several puts, deletions or reads.
    pub transactions: u64,
    /// Puts whose value came as a delta.
    pub deltas: u64,
    /// Puts whose value came as a zstd frame.
    pub frames: u64,
    /// Transactions with compressed values whose compares failed.
    pub outdated_transactions: u64,
}

impl OperationCounts {
    pub(super) fn steps(&self) -> u64 {
        self.puts + self.deletions + self.ranges
    }
}

impl BatchWriter<'_> {
    /// Whether the current command has changed something.
    pub(super) fn wrote(&self) -> bool {
        self.changes > 0
    }

    /// Whether the next event is kept for watchers, which need the previous value.
    pub(super) fn is_watched(&self) -> bool {
        self.collector.as_ref().is_some_and(EventCollector::is_open)
    }

    /// Finishes the current command. Its changes, if any, become a revision. Returns the store's
    /// revision.
    pub(super) fn end_command(&mut self) -> i64 {
        if self.wrote() {
            self.state.revision += 1;
            self.changes = 0;
        }
        self.state.revision
    }

    pub(super) fn next_revision(&self) -> Revision {
        Revision {
            main: self.state.revision + 1,
            sub: self.changes,
        }
    }

    /// Loads the leaves of some keys into the processor's cache, unless there are too few for their cache
    /// misses to overlap.
    pub(super) fn prefetch<'k>(&mut self, keys: impl Iterator<Item = &'k [u8]>) {
        if keys
            .size_hint()
            .1
            .is_some_and(|most| most < MIN_PREFETCHED_KEYS)
        {
            return;
        }
        let keys = &Vec::from_iter(keys);
        let hint = BatchHint::Prefetch { tree: LATEST, keys };
        self.batch.stored_mut().below().hint(hint);
    }

    /// Rejects a command that may add `growth` bytes if they would exceed the quota. A growth of 0
    /// is always accepted.
    pub(super) fn check_space(&self, growth: u64) -> Result<()> {
        let needed = self.state.usage.total().saturating_add(growth);
        if growth > 0 && needed > self.max_bytes {
            return Err(ApiError::NoSpace.into());
        }
        Ok(())
    }

    /// Returns how many bytes a put may add to the usage.
    pub(super) fn growth(&self, put: &PutRequest<'_>) -> Result<u64> {
        let growth = growth_of_put(put);
        if !put.ignore_value {
            return Ok(growth);
        }
        let old = OldVersion::find(&self.batch, put.key, false)?;
        let Some(old) = old.filter(|old| old.place != OldPlace::Tombstone) else {
            return Ok(growth);
        };
        let kept = old.value_length(&old.decode(put.key)?);
        Ok(growth + kept as u64)
    }

    /// Writes a key. With `ignore_value` or `ignore_lease` the caller has checked that
    /// the key exists.
    pub(super) fn put(
        &mut self,
        put: &PutRequest<'_>,
        compressed: Option<CompressedValue<'_>>,
        budget: &mut ReplyBudget,
    ) -> Result<Option<KeyValue>> {
        if put.node == NodePut::default() {
            let special = Special {
                compressed,
                ..Special::default()
            };
            return self.put_version(put, special, budget);
        }
        self.put_node(put, budget)
    }

    /// Writes a version of a key.
    pub(super) fn put_version(
        &mut self,
        put: &PutRequest<'_>,
        special: Special<'_>,
        budget: &mut ReplyBudget,
    ) -> Result<Option<KeyValue>> {
        if !self.batch.is_on && !self.survey.has_tallies() {
            return self.write_version(put, special, budget);
        }
        self.settle(put.key)?;
        self.recount(put.key, Recount::Remove)?;
        let prev_kv = self.write_version(put, special, budget)?;
        self.recount(put.key, Recount::Add)?;
        Ok(prev_kv)
    }

    pub(super) fn write_version(
        &mut self,
        put: &PutRequest<'_>,
        special: Special<'_>,
        budget: &mut ReplyBudget,
    ) -> Result<Option<KeyValue>> {
        let modified = self.next_revision();
        let prepared = match self.prepare_version(put, special, modified, budget) {
            Err(error) if error.is_damage() && self.can_replace_mark(put) => {
                return self.replace_mark(put, special, budget);
            }
            prepared => prepared?,
        };
        let logged = self.store_version(put.key, modified, &prepared)?;
        self.count_change(logged, prepared.hash, prepared.usage);
        self.counts.puts += 1;
        if prepared.old_lease != prepared.new_lease {
            self.move_key(put.key, prepared.old_lease, prepared.new_lease)?;
        }
        Ok(prepared.prev_kv)
    }

    /// Reads the old version, and encodes the new one and the undo entry into the scratch buffers. Passes the
    /// event to the watchers' collector. Changes no tree.
    #[inline]
    fn prepare_version<'k>(
        &mut self,
        put: &PutRequest<'_>,
        special: Special<'k>,
        modified: Revision,
        budget: &mut ReplyBudget,
    ) -> Result<PreparedVersion<'k>> {
        let key = put.key;
        let mut is_watched = self.is_watched();
        let is_replied = put.prev_kv && budget.wanted;
        let needs_value = put.ignore_value || is_replied && !self.as_etcd;
        let mut old = OldVersion::find(&self.batch, key, needs_value)?;
        if let Some(old) = old.as_mut().filter(|_| is_watched || is_replied)
            && !complete_if_intact(&*self.batch, key, &mut old.found)?
        {
            budget.is_damaged |= is_replied;
            is_watched = false;
            if let Some(collector) = &mut self.collector {
                collector.skip(modified.main);
            }
        }
        let replaced = old.as_ref().map(|old| old.decode(key)).transpose()?;
        let current = replaced.filter(|record| record.live);

        let mut live = new_fields(put, modified, current.as_ref());
        (live.create, live.version) = special.life.unwrap_or((live.create, live.version));
        let old_value = old.as_ref().zip(current);
        let old_value = old_value.map(|(old, current)| old.value_length(&current));
        let (length, hash_of_value) = match special.compressed {
            Some(value) => (value.length, value.hash),
            None => (live.value.len(), value_hash(live.value)),
        };
        let new = live.record(modified);
        let new_hash = live_hash(key, &new, hash_of_value);
        let has_hash = stores_hash(key, length, self.rules);
        live.hash = has_hash.then_some(new_hash);
        let Scratch { record, change, .. } = &mut *self.scratch;
        encode_version(key, modified, live, replaced.as_ref(), record)?;
        let start = record.len() - live.value.len();

        if let Some(collector) = &mut self.collector {
            let delta = special.compressed.filter(|it| is_watched && it.is_delta());
            if let Some((delta, former)) = delta.zip(current)
                && delta.append(key, &former, record).is_err()
            {
                collector.skip(modified.main);
            }
            let new = new.with_value(&record[start..]);
            let old = replaced.as_ref();
            let event = event_of(
                ChangeKind::Put,
                special.action,
                key,
                modified,
                Some(&new),
                old,
            );
            collector.push(modified.sub, &event);
        }

        let old_hash = current.map_or(0, |current| known_hash(key, &current));
        let hash_change = new_hash.wrapping_sub(old_hash);
        let hash = self.state.hash.wrapping_add(hash_change);
        let mut usage = self.state.usage;
        usage.put(key.len(), length, old_value);
        self.put_bytes += (key.len() + length) as u64;

        LogEntry::start(
            ChangeKind::Put,
            special.action,
            hash,
            usage.history,
            key,
            change,
        );
        Ok(PreparedVersion {
            compressed: (special.compressed)
                .map(|it| (it, it.encoding(start, old_value.unwrap_or(0)))),
            old_place: old
                .as_ref()
                .map_or(OldPlace::None, |old| old.add_to(change)),
            hash,
            usage,
            old_lease: current.map_or(0, |current| current.lease),
            new_lease: live.lease,
            prev_kv: budget.keep(put.prev_kv, key, replaced.as_ref()),
        })
    }

    /// Writes the version and the undo entry that are in the scratch buffers. Returns the bytes that UNDO_LOG gains.
    #[inline]
    fn store_version(
        &mut self,
        key: &[u8],
        modified: Revision,
        prepared: &PreparedVersion<'_>,
    ) -> Result<usize> {
        let Scratch { record, change, .. } = &mut *self.scratch;
        let log_key = modified.log_key();
        let logged = log_key.len() + change.len();
        let old = prepared.old_place;
        let kept = match old {
            OldPlace::Separated { length } => Some(length),
            _ => None,
        };
        let keep = kept.map(|_| Keep {
            tree: UNDO_LOG,
            key: &log_key,
            head: change,
        });
        let batch = &mut self.batch;
        let is_stored = match prepared.compressed {
            Some((value, encoding)) => put_compressed(batch, key, record, keep, value, encoding)?,
            None => false,
        };
        if !is_stored {
            let put = keep.map_or(Put::Plain, Put::Keeping);
            batch.stored_mut().put_with(LATEST, key, record, put)?;
        }
        if let Some(length) = kept {
            return Ok(logged + length);
        }
        if old == OldPlace::Tombstone {
            let is_gone = self.batch.delete(DEAD, key)?;
            debug_assert!(is_gone, "a key is in one of LATEST and DEAD");
        }
        // The undo entry is stored inline in its leaf. If it were in the value log, compaction
        // would need a disk read to remove it.
        (self.batch.stored_mut()).put_with(UNDO_LOG, &log_key, change, Put::NEAR)?;
        Ok(logged)
    }

    /// Counts a change that added `logged` bytes to UNDO_LOG and led to this hash and usage.
    pub(super) fn count_change(&mut self, logged: usize, hash: u128, usage: Usage) {
        self.added.add_entry(logged);
        self.state.hash = hash;
        self.state.usage = usage;
        self.changes += 1;
    }
}
