//! The store and its single writer.

use std::sync::Arc;
use std::time::Instant;

use arc_swap::ArcSwap;
use varve_types::{
    AlarmResponse, ApiError, ClusterVersion, Command, DeleteRangeResponse, KeyValue,
    LeaseGrantResponse, PutResponse, TxnResponse,
};

use super::check::MvccReport;
use super::damage::{Guesses, is_trie_vacant, report_marks};
use super::deletion::{DeletionLimits, KEEP_PIECES_TWICE, MaskedBatch, Survey};
use super::entries::oldest_change;
use super::entries::put_meta;
use super::entry_rules::EntryRules;
use super::error::{MvccError, Result};
use super::events::{EventCollector, LiveEvents};
use super::keys::{MEMBER, RESERVED, Revision, numbered};
use super::layers::{StoredBatch, StoredSnapshot};
use super::lease::{self, LeaseChange};
use super::options::{BatchOptions, CommandLimits, CompactBudget};
use super::reader::Reader;
use super::reply::{self, PreviousValues, ReplyBudget};
use super::state::MvccState;
use super::times::{Dating, TimeMark, date};
use super::txn::CompressedValues;
use super::validate::check_shape;
use super::view::View;
use super::write::{BatchWriter, OperationCounts, Scratch};
use super::{LATEST, META, compaction, txn, upgrade};
use crate::activity::Activity;
use crate::backend::{Applied, StoreHint};
use crate::layered::{LayeredStore, Lookahead, Upkeep};

/// The response to a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CommandResponse {
    /// The response to a put.
    Put(PutResponse),
    /// The response to a deletion.
    DeleteRange(DeleteRangeResponse),
    /// The response to a transaction.
    Txn(TxnResponse),
    /// The response to a compaction.
    Compaction,
    /// The response to a member that published its attributes.
    MemberAttributes,
    /// The response to the creation of a lease.
    LeaseGrant(LeaseGrantResponse),
    /// The response to the revocation or expiry of leases.
    LeaseEnd {
        /// Whether a revoked lease still has keys, because there were too many to delete in one
        /// command. If so, the command must be repeated.
        more: bool,
    },
    /// The response to a request about alarms. The layer above keeps the alarms.
    Alarm(AlarmResponse),
    /// The response to a new quota. The layer above keeps the quota.
    Quota,
    /// The response to a change of users or roles. The layer above keeps them.
    Auth,
}

impl CommandResponse {
    /// Returns the size of the response's keys and values, as [`reply_bytes`](super::reply_bytes)
    /// counts them.
    pub fn reply_bytes(&self) -> usize {
        match self {
            Self::Put(put) => reply::size_of(put.prev_kv.as_slice()),
            Self::DeleteRange(delete) => reply::size_of(&delete.prev_kvs),
            Self::Txn(txn) => reply::size_of_txn(txn),
            _ => 0,
        }
    }
}

/// The outcome of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reply {
    /// The store's revision after the command.
    pub revision: i64,
    /// The response, or the reason for refusing the command. A refused command changes nothing.
    pub result: std::result::Result<CommandResponse, ApiError>,
}

/// The revisioned store. This handle is its only writer.
pub struct Store {
    backend: LayeredStore,
    state: MvccState,
    newest: Arc<ArcSwap<View>>,
    pub(super) scratch: Scratch,
    pub(super) survey: Survey,
    limits: DeletionLimits,
    /// The entries and bytes of history written since the last cleanup step ([`Store::tidy`]), used to size
    /// the next step. During a deferred range deletion, the bytes of puts count too, so that cleanup outpaces
    /// them.
    added: CompactBudget,
    /// The oldest revision that a read in progress still needs. History from there on stays on disk even if
    /// it is compacted.
    needed: i64,
    /// Number of history entries that compaction has removed since the store was opened.
    removed: u64,
    /// Whether the last write batch was begun but not committed. The next batch then renews the store's read
    /// snapshot, because an old one keeps space from being freed.
    is_unpublished: bool,
    /// The number of damaged places that [`Store::mend`] has dealt with.
    pub(super) mended_places: u64,
    /// Whether the page of the long keys is damaged, and the state hash proves that it had no live one.
    pub(super) is_trie_vacant: bool,
    guesses: Guesses,
}

impl Store {
    /// Opens the store in `backend`. An empty backend becomes a new store at revision 1. Opening
    /// takes the same time for a store of any size, unless the store has an earlier release's
    /// format and must be upgraded first.
    ///
    /// # Errors
    /// [`MvccError::Format`] if a newer version wrote the store, [`MvccError::HalfLoaded`], and
    /// those [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn open(backend: impl Into<LayeredStore>) -> Result<Self> {
        let backend = backend.into();
        backend.hint(StoreHint::KeepTwice(META));
        backend.hint(KEEP_PIECES_TWICE);
        upgrade::upgrade(&backend)?;
        let state = MvccState::load(&*StoredSnapshot::newest(&backend)?)?;
        let is_trie_vacant = is_trie_vacant(&backend, state)?;
        let view = view_of(&backend, state, is_trie_vacant)?;
        report_marks(view.read(), backend.damage_log())?;
        Ok(Self {
            backend,
            state,
            newest: Arc::new(ArcSwap::from_pointee(view)),
            scratch: Scratch::default(),
            survey: Survey::default(),
            limits: DeletionLimits::default(),
            added: CompactBudget::NONE,
            needed: i64::MAX,
            removed: 0,
            is_unpublished: false,
            mended_places: 0,
            guesses: Guesses::default(),
            is_trie_vacant,
        })
    }

    /// Renews the view, after damaged pages were found or replaced.
    pub(super) fn reload(&mut self) -> Result<()> {
        self.is_trie_vacant = self.is_trie_vacant || is_trie_vacant(&self.backend, self.state)?;
        let view = view_of(&self.backend, self.state, self.is_trie_vacant)?;
        self.state.dating = Dating::of(view.read())?;
        self.newest.store(Arc::new(view));
        Ok(())
    }

    /// Returns the storage engine, for checkpoints and sizes.
    pub fn backend(&self) -> &LayeredStore {
        &self.backend
    }

    /// Returns a handle for readers.
    pub fn reader(&self) -> Reader {
        Reader {
            newest: Arc::clone(&self.newest),
        }
    }

    /// Returns the newest published state.
    pub fn view(&self) -> Arc<View> {
        self.newest.load_full()
    }

    /// Sets how later range deletions are split into pieces, and how many pieces are written at
    /// once instead of in the background.
    pub fn limit_deletions(&mut self, limits: DeletionLimits) {
        self.limits = limits;
    }

    /// Lowers the limits for later commands, so that a test reaches them with little data.
    #[doc(hidden)]
    pub fn limit_commands(&mut self, limits: CommandLimits) {
        self.state.limits = limits;
    }

    /// Whether [`Store::tidy`] still has to precompute the hash and size of the keys of a deletion
    /// with an [`announcement`](super::announcement). Once it has, the deletion is fast.
    pub fn survey_pending(&self) -> bool {
        self.survey.is_pending()
    }

    /// Whether [`WriteTxn::compact_step`] has work to do.
    pub fn compaction_pending(&self) -> bool {
        if self.state.has_pieces {
            return true;
        }
        let is_kept = || {
            let oldest = oldest_change(self.view().read());
            // An error is ignored here, because the step will report it.
            oldest.is_ok_and(|oldest| oldest >= Some(Revision::first_of(self.needed)))
        };
        self.state.compaction_pending() && (self.needed >= self.state.compacted || !is_kept())
    }

    /// Keeps history from `revision` on, even if it is compacted, until the next call. Reads in
    /// progress access that history with [`View::resumed`].
    pub fn keep_from(&mut self, revision: i64) {
        self.needed = revision;
    }

    /// Returns how many changes compaction has removed since the store was opened.
    pub fn removed_changes(&self) -> u64 {
        self.removed
    }

    /// Returns whether [`Store::tidy`] must come before the next batch, for compaction to keep up
    /// with the writes.
    pub fn is_tidy_due(&self) -> bool {
        self.added.is_large() && self.state.compaction_pending()
    }

    /// Does one step of background work for each job: it prepares or completes a
    /// large deletion, removes compacted history, and gives free space back to the file system.
    /// Returns whether there may be more to do.
    ///
    /// The caller calls it after every few batches of commands. A step removes more
    /// history than these batches added, so history stays bounded under load. `idle` says
    /// that no command came for a while.
    ///
    /// # Errors
    /// Those [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn tidy(&mut self, upkeep: &mut Upkeep, now: Instant, idle: bool) -> Result<bool> {
        let added = std::mem::replace(&mut self.added, CompactBudget::NONE);
        self.survey.expire(now);
        if self.survey.is_pending() {
            let stored = StoredSnapshot::newest_unless(self.is_trie_vacant, &self.backend)?;
            self.survey.step(&*stored, self.limits, now)?;
            return Ok(true);
        }
        let is_compacting = self.compaction_pending();
        if is_compacting {
            let mut compact = |budget| self.upkeep_step(|txn| txn.compact_step(budget));
            match compact(added.doubled()) {
                // A step copies the pages that it changes, so a small one may fit on a full disk.
                Err(MvccError::Backend(error)) if error.is_no_space() => {
                    return compact(CompactBudget::MIN).map(|_| true);
                }
                result => result?,
            };
        }
        // Early compaction may have new work after each batch, so the vacuum cannot wait for its end.
        if !upkeep.is_vacuum_on(&self.backend, now, idle) {
            return Ok(is_compacting);
        }
        match self.upkeep_step(|txn| txn.vacuum_step()) {
            Err(MvccError::Backend(error)) if is_compacting && error.is_no_space() => Ok(true),
            more => Ok(more? || is_compacting),
        }
    }

    /// Runs `step` in a batch of its own.
    pub(super) fn upkeep_step(
        &mut self,
        step: impl FnOnce(&mut WriteTxn<'_>) -> Result<bool>,
    ) -> Result<bool> {
        let _busy = Activity::Compaction.begin();
        let as_of = self.view().applied();
        let mut txn = self.begin(BatchOptions::default())?;
        let more = step(&mut txn)?;
        txn.publish(as_of).map(|_| more)
    }

    /// Starts a batch of commands. Dropping the batch without publishing it undoes its
    /// changes.
    ///
    /// # Errors
    /// Those [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn begin(&mut self, options: BatchOptions) -> Result<WriteTxn<'_>> {
        let dated = self.state.revision;
        let batch = StoredBatch::begin_unless(self.is_trie_vacant, &self.backend)?;
        // Renews the view if the last batch was dropped. On a full disk, the engine's maintenance
        // frees nothing while the view pins an older state.
        if std::mem::replace(&mut self.is_unpublished, true) {
            let view = view_of(&self.backend, self.state, self.is_trie_vacant)?;
            self.newest.store(Arc::new(view));
        }
        let writer = BatchWriter {
            batch: MaskedBatch::new(batch, self.state.has_pieces),
            state: self.state,
            scratch: &mut self.scratch,
            collector: options
                .collect_events
                .then(|| EventCollector::new(options.max_event_bytes)),
            survey: std::mem::take(&mut self.survey),
            limits: self.limits,
            changes: 0,
            added: CompactBudget::NONE,
            leases: Vec::new(),
            max_bytes: u64::MAX,
            rules: EntryRules::newest(),
            as_etcd: false,
            passes_lost_leases: false,
            keeps_marks: false,
            put_bytes: 0,
            counts: OperationCounts::default(),
        };
        Ok(WriteTxn {
            writer,
            published: &mut self.state,
            survey: &mut self.survey,
            backend: &self.backend,
            newest: &self.newest,
            added: &mut self.added,
            needed: self.needed,
            removed: &mut self.removed,
            is_unpublished: &mut self.is_unpublished,
            time: options.time,
            is_leaders_time: false,
            dated,
            max_reply_bytes: options.max_reply_bytes,
            reply_bytes: 0,
            is_trie_vacant: self.is_trie_vacant,
            guesses: &mut self.guesses,
        })
    }

    /// Checks the whole store: runs the engine's check, then [`View::check`].
    ///
    /// # Errors
    /// Returns the errors of [`LayeredStore::check`] and [`View::check`].
    pub fn check(&self) -> Result<MvccReport> {
        self.backend.check()?;
        self.view().check()
    }
}

fn view_of(backend: &LayeredStore, state: MvccState, is_trie_vacant: bool) -> Result<View> {
    let snapshot = StoredSnapshot::newest_unless(is_trie_vacant, backend)?;
    Ok(View::new(snapshot, state))
}

/// A batch of commands that becomes visible as a whole.
///
/// If a method returns an error, the caller must drop the batch: it may be half done.
pub struct WriteTxn<'s> {
    pub(super) writer: BatchWriter<'s>,
    published: &'s mut MvccState,
    /// The store's cache of hashes and sizes precomputed for large deletions. The transaction takes its
    /// content, and puts it back only if it commits.
    survey: &'s mut Survey,
    pub(super) backend: &'s LayeredStore,
    newest: &'s ArcSwap<View>,
    added: &'s mut CompactBudget,
    needed: i64,
    removed: &'s mut u64,
    is_unpublished: &'s mut bool,
    /// The wall-clock time to record for the revisions that this transaction creates, in seconds since 1970.
    /// With `None`, no time is recorded.
    time: Option<i64>,
    /// Whether the time recorded for new revisions comes from the Raft leader's clock instead of this
    /// member's.
    is_leaders_time: bool,
    dated: i64,
    max_reply_bytes: usize,
    reply_bytes: usize,
    is_trie_vacant: bool,
    pub(super) guesses: &'s mut Guesses,
}

/// The result of a published batch.
pub struct Published {
    /// The state after the batch.
    pub view: Arc<View>,
    /// The events of the batch.
    pub events: LiveEvents,
    /// The leases that the batch granted or revoked, in order.
    pub leases: Vec<LeaseChange>,
    /// Bytes of the keys and values that the batch has put.
    pub put_bytes: u64,
}

impl WriteTxn<'_> {
    /// Returns the revision of the last command.
    pub fn revision(&self) -> i64 {
        self.writer.state.revision
    }

    /// Returns how many operations of each kind the batch has executed so far.
    pub fn operation_counts(&self) -> OperationCounts {
        self.writer.counts
    }

    /// Skips `count` revisions. This is only for a store that is not in use yet. The
    /// caller must then compact at a revision after the gap, because UNDO_LOG may have no gap
    /// above the compacted revision.
    ///
    /// # Errors
    /// `FutureRevision` if `count` is negative, or would leave too few revisions.
    pub fn skip_revisions(&mut self, count: i64) -> Result<()> {
        let state = &mut self.writer.state;
        // Leaves half of the revision numbers for later commands.
        let limit = i64::MAX / 2;
        match state.revision.checked_add(count) {
            Some(revision) if count >= 0 && revision <= limit => state.revision = revision,
            _ => return Err(ApiError::FutureRevision.into()),
        }
        Ok(())
    }

    /// Refuses further commands that would raise the bytes in use above `max_bytes`, unless they
    /// only delete. All members must set the same limit before the same command.
    pub fn limit_bytes(&mut self, max_bytes: u64) {
        self.writer.max_bytes = max_bytes;
    }

    /// Lets the rest of the batch use the space that the engine reserves for a full disk. Large
    /// deletions and compactions do this automatically.
    pub fn use_reserve(&mut self) {
        self.writer.batch.stored_mut().below().use_reserve();
    }

    /// Lets the rest of the batch save time rather than space, because many writes wait.
    pub fn prefer_speed(&mut self) {
        self.writer.batch.stored_mut().below().prefer_speed();
    }

    /// Applies further commands by the rules of `version` instead of the newest ones.
    pub fn follow(&mut self, version: ClusterVersion) {
        self.writer.rules = EntryRules::of(version);
        self.writer.as_etcd = self.writer.rules.reads_ranges_as_etcd;
    }

    /// Applies further commands by the rules of an embedded store.
    pub(crate) fn follow_embedded_rules(&mut self) {
        self.writer.rules = EntryRules::embedded();
    }

    /// Gives further commands the time at which the leader appended them, in seconds since 1970, instead of
    /// [`BatchOptions::time`].
    ///
    /// # Errors
    /// Those [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn set_time(&mut self, time: i64) -> Result<()> {
        if self.time != Some(time) {
            self.date_revisions()?;
            self.time = Some(time);
        }
        self.is_leaders_time = true;
        Ok(())
    }

    /// Stores the time of the revisions that have none yet.
    fn date_revisions(&mut self) -> Result<()> {
        let BatchWriter { batch, state, .. } = &mut self.writer;
        let revision = std::mem::replace(&mut self.dated, state.revision) + 1;
        match self.time {
            Some(time) if time > 0 && revision <= state.revision => {
                let mark = TimeMark { revision, time };
                date(
                    &mut state.dating,
                    batch.stored_mut(),
                    mark,
                    self.is_leaders_time,
                )
            }
            _ => Ok(()),
        }
    }

    /// Returns the bytes in use after the last command: see [`View::bytes_in_use`].
    pub fn bytes_in_use(&self) -> u64 {
        self.writer.state.usage.total()
    }

    /// Returns whether the caller should publish the batch now, so that compaction can keep up with
    /// the writes.
    pub fn is_tidy_due(&self) -> bool {
        self.writer.added.is_large() && self.writer.state.compaction_pending()
    }

    /// Prefetches the keys that the upcoming commands need. The caller calls it before each command
    /// that `ahead` lists.
    pub fn look_ahead<'a>(
        &mut self,
        ahead: &mut Lookahead<'a, impl Iterator<Item = (u8, &'a [u8])>>,
    ) {
        // A put reads the value that it replaces only to report it in an event.
        let collector = self.writer.collector.as_ref();
        let whole = collector.is_some_and(EventCollector::is_open);
        ahead.step(self.writer.batch.stored_mut().below(), LATEST, whole);
    }

    /// Returns the bytes of keys and values in all answers so far.
    pub fn reply_bytes(&self) -> usize {
        self.reply_bytes
    }

    /// Applies a command and returns the response.
    ///
    /// The same commands in the same order give the same state, hashes and revisions on
    /// every engine. An `Err` is a failure of the store, never of the command.
    ///
    /// # Errors
    /// Those [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn apply(&mut self, command: &Command<'_>) -> Result<Reply> {
        self.apply_with(command, &CompressedValues::default(), true)
    }

    /// Applies a command and returns a response without keys, for members that have no client
    /// waiting for it.
    ///
    /// # Errors
    /// Those [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn apply_silent(&mut self, command: &Command<'_>) -> Result<Reply> {
        self.apply_with(command, &CompressedValues::default(), false)
    }

    /// Applies a command like [`WriteTxn::apply`] if `wants_keys`, and otherwise like
    /// [`WriteTxn::apply_silent`]. `values` must be empty, or have been
    /// [split](CompressedValues::split) from the command.
    ///
    /// # Errors
    /// Those [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn apply_with(
        &mut self,
        command: &Command<'_>,
        values: &CompressedValues<'_>,
        wants_keys: bool,
    ) -> Result<Reply> {
        let max_bytes = if wants_keys { self.max_reply_bytes } else { 0 };
        let mut budget = ReplyBudget::new(&self.writer.state, wants_keys, max_bytes);
        let steps_before = self.writer.counts.steps();
        let outcome = check_shape(command, self.writer.rules)
            .map_err(MvccError::from)
            .and_then(|()| self.perform(command, values, &mut budget));
        self.reply_bytes += budget.used;
        let counts = &mut self.writer.counts;
        counts.transactions += u64::from(counts.steps() > steps_before + 1);
        let result = match outcome {
            Ok(_) if budget.is_damaged && self.writer.wrote() => Err(ApiError::ReplyDamaged),
            Ok(_) if budget.is_damaged => Err(ApiError::Corrupt),
            Ok(response) => Ok(response),
            Err(MvccError::Api(error)) => Err(error),
            Err(error) => return Err(error),
        };
        Ok(Reply {
            revision: self.writer.end_command(),
            result,
        })
    }

    /// Executes a command. An API error means that nothing was changed, except for `ReplyDropped`.
    fn perform(
        &mut self,
        command: &Command<'_>,
        values: &CompressedValues<'_>,
        budget: &mut ReplyBudget,
    ) -> Result<CommandResponse> {
        let writer = &mut self.writer;
        Ok(match command {
            Command::Put(put) => {
                writer.check_space(writer.growth(put)?)?;
                txn::check_put(&*writer.batch, writer.state.revision, put)?;
                let prev_kv: Option<KeyValue> = writer.put(put, None, budget)?;
                CommandResponse::Put(PutResponse { prev_kv })
            }
            Command::DeleteRange(delete) => {
                let read = &*writer.batch;
                let state = &writer.state;
                PreviousValues::of(read, state, command)?.check(read, state, writer.rules)?;
                let response =
                    writer.delete_range(delete.range(), delete.action, delete.prev_kv, budget)?;
                CommandResponse::DeleteRange(response)
            }
            Command::Txn(request) => {
                writer.survey.note(request);
                CommandResponse::Txn(txn::apply(writer, request, values, budget)?)
            }
            Command::Compaction(request) => {
                compaction::compact(&*writer.batch, &mut writer.state, request.revision)?;
                writer.batch.stored_mut().below().use_reserve();
                CommandResponse::Compaction
            }
            Command::MemberAttributes(member) => {
                let mut body = Vec::new();
                command.encode_body(&mut body);
                let name = numbered(MEMBER, member.member_id);
                put_meta(writer.batch.stored_mut(), &name, &body)?;
                CommandResponse::MemberAttributes
            }
            Command::LeaseGrant(request) => {
                CommandResponse::LeaseGrant(writer.grant_lease(request)?)
            }
            Command::LeaseRevoke(request) => CommandResponse::LeaseEnd {
                more: writer.revoke_lease(request.id)?,
            },
            Command::LeaseExpire(request) => CommandResponse::LeaseEnd {
                more: writer.expire_leases(&request.ids)?,
            },
            // The layer above handles these commands.
            Command::Alarm(_) | Command::Quota(_) | Command::Auth(_) | Command::Caller(_) => {
                return Err(ApiError::NotCapable.into());
            }
        })
    }

    /// Stores a record of another layer with the batch. Names that start with `mvcc/` are reserved
    /// for the store. `member/` holds the members' attributes, by member id.
    ///
    /// # Errors
    /// [`MvccError::ReservedName`], and those
    /// [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn put_meta(&mut self, name: &[u8], value: &[u8]) -> Result<()> {
        if name.starts_with(RESERVED) {
            return Err(MvccError::ReservedName(name.to_vec()));
        }
        put_meta(self.writer.batch.stored_mut(), name, value)
    }

    /// Returns the record stored under `name`, changes of this batch included.
    ///
    /// # Errors
    /// Those [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn meta(&self, name: &[u8]) -> Result<Option<Vec<u8>>> {
        let found = self.writer.batch.get(META, name)?;
        Ok(found.map(|bytes| bytes.into_owned()))
    }

    /// Returns the first key of a lease from `from` on, changes of this batch included.
    ///
    /// # Errors
    /// Those [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn lease_key_from(&self, id: i64, from: &[u8]) -> Result<Option<Vec<u8>>> {
        lease::key_from(&*self.writer.batch, id, from)
    }

    /// Removes some compacted history, then writes some of the per-key entries that a large
    /// deletion has deferred. Returns whether there is more to do.
    ///
    /// # Errors
    /// Those [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn compact_step(&mut self, budget: CompactBudget) -> Result<bool> {
        self.use_reserve();
        let writer = &mut self.writer;
        let budget = &mut budget.into();
        let more = compaction::step(writer, self.needed, budget, self.removed)?;
        if !more {
            writer.sweep(budget)?;
        }
        Ok(more || writer.batch.is_on)
    }

    /// Gives some free space back to the file system if a vacuum is running. Returns
    /// whether there is more to do. See [`LayeredStore::start_vacuum`].
    ///
    /// # Errors
    /// Those [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn vacuum_step(&mut self) -> Result<bool> {
        Ok(self.writer.batch.stored_mut().below().vacuum_step()?)
    }

    /// Makes the batch visible. `applied` is the last log entry whose effect it includes.
    ///
    /// # Errors
    /// Those [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn publish(mut self, applied: Applied) -> Result<Published> {
        self.date_revisions()?;
        let BatchWriter {
            mut batch,
            mut state,
            collector,
            survey,
            added,
            leases,
            put_bytes,
            ..
        } = self.writer;
        state.has_pieces = batch.is_on;
        state.store(self.published, batch.stored_mut())?;
        batch.publish(applied)?;
        *self.survey = survey;
        *self.is_unpublished = false;
        let before = std::mem::replace(self.published, state);
        self.added.entries += added.entries;
        self.added.bytes += added.bytes + usize::from(state.has_pieces) * put_bytes as usize;
        let view = Arc::new(view_of(self.backend, state, self.is_trie_vacant)?);
        self.newest.store(Arc::clone(&view));
        let events = collector.map(EventCollector::finish);
        let changed = (state.revision > before.revision).then_some(state.revision);
        debug_assert!(
            events
                .as_ref()
                .is_none_or(|events| events.last_revision() == changed),
            "watchers would miss revision {changed:?}"
        );
        debug_assert!(added.entries == 0 || view.has_its_last_change());
        Ok(Published {
            view,
            events: events.unwrap_or(LiveEvents::None),
            leases,
            put_bytes,
        })
    }
}
