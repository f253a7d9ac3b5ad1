//! The state machine: applies committed entries to the store, several as one batch.
//!
//! Invariants:
//! 1. A batch is published together with the index of its last entry, so the store always knows
//!    how much of the log it contains. Membership changes are part of the batch.
//! 2. Every member changes its store in the same way and gives the same replies, also for commands
//!    that do not decode. The result depends only on the log. Only a sole member with a damaged
//!    store deviates from that.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use varve_engine::backend::{Applied, StoreHint, Upkeep, VacuumExtent};
use varve_engine::layered::LayeredStore;
use varve_engine::mvcc::{BatchOptions, Failures, LiveEvents, Published, Store, View};
use varve_engine::wal::WalReader;
use varve_types::AlarmKind;

use crate::auth::Auth;
use crate::consensus::io::{AppliedLeases, ApplyJob, ToApply, TurnInput};
use crate::consensus::leases::LeaseTable;
use crate::consensus::reconfiguration::AppliedChange;
use crate::consensus::state_comparison::{StateHash, StateMark};
use crate::error::RaftError;
use crate::membership::Membership;
use crate::membership::change::Change;
use crate::node::batch::{ApplyBatch, ChangeOutcome, ProposalReplies};
use crate::node::clock::{WallClock, wall_clock};
use crate::node::metrics::Metrics;
use crate::node::open_batch::{BatchWork, OpenBatch, PublishedBatch};
use crate::node::watchers::Watchers;
use crate::responder::{Replies, Responder, Stages};
use crate::snapshot::incoming::LoadedStore;
use crate::tuning::{BUSY_APPLIER_COMMANDS, MIN_READER_HISTORY_BYTES, SLOW_APPLY_LOG_INTERVAL};

/// Applies committed entries to the store. It is the store's only writer.
pub(crate) struct StateMachine {
    store: Store,
    membership: Arc<Membership>,
    /// The membership as published to each `NodeHandle`.
    newest_members: Arc<ArcSwap<Membership>>,
    auth: Arc<Auth>,
    /// The current users and roles, shared with client connections so that they can authorize requests.
    newest_auth: Arc<ArcSwap<Auth>>,
    reader: WalReader,
    watchers: Box<dyn Watchers>,
    options: BatchOptions,
    metrics: Arc<Metrics>,
    applied: Applied,
    upkeep: Upkeep,
    /// When the compaction in progress began.
    compacting_since: Option<Instant>,
    clock: Option<WallClock>,
    /// The index of the last log entry at startup. Entries up to it may be replays of old writes, so they are
    /// not timestamped with the current time.
    replayed: u64,
    /// The number of waiting commands above which a batch saves time rather than space.
    pub(crate) busy_commands: usize,
    /// Replies to send once the batch is published. Kept to reuse the memory.
    answers: Vec<ProposalReplies>,
    /// A pending state comparison: the leader's id, and its applied index and state hash. It waits until
    /// this member has applied that index.
    to_compare: Option<(u64, StateMark)>,
    /// This member's id, or 0 if unset. It identifies the membership changes that this member proposed, so
    /// that their outcome is reported even if no caller is waiting.
    pub(crate) member_id: u64,
    /// Threshold above which a batch is logged as slow:
    /// [`Config::slow_apply`](crate::Config::slow_apply).
    pub(crate) slow_apply: Duration,
    /// When a slow batch was last logged.
    warned_at: Option<Instant>,
}

/// The caller of a membership change, and its outcome.
pub(crate) type ChangeAnswer = (Responder<Arc<Membership>>, ChangeOutcome);

/// The result of applying a batch.
pub(crate) struct AppliedBatch {
    /// The index of the batch's last entry.
    pub(crate) index: u64,
    /// The new membership, if the batch changed it.
    pub(crate) membership: Option<Arc<Membership>>,
    /// Whether the batch changed users or roles. Pinning the cluster version counts too, because that setting
    /// is stored as a role.
    pub(crate) has_new_auth: bool,
    /// The membership changes, in order.
    pub(crate) changes: Vec<AppliedChange>,
    /// How the batch changed the leases.
    pub(crate) leases: AppliedLeases,
    /// The revision and hashes of the store after the batch.
    pub(crate) state: StateHash,
    /// The pending replies to the batch's membership change requests, to send once the new membership is
    /// visible.
    pub(crate) answers: Vec<ChangeAnswer>,
}

impl StateMachine {
    /// Returns the state machine of an opened store.
    pub(crate) fn new(
        store: Store,
        newest_members: Arc<ArcSwap<Membership>>,
        reader: WalReader,
        watchers: Box<dyn Watchers>,
        newest_auth: Arc<ArcSwap<Auth>>,
        metrics: Arc<Metrics>,
    ) -> Self {
        let applied = store.view().applied();
        let membership = newest_members.load_full();
        let options = BatchOptions {
            collect_events: true,
            ..BatchOptions::default()
        };
        let mut machine = Self {
            store,
            membership: Arc::clone(&membership),
            newest_members,
            auth: newest_auth.load_full(),
            newest_auth,
            reader,
            watchers,
            options,
            metrics,
            applied,
            upkeep: Upkeep::default(),
            compacting_since: None,
            clock: None,
            replayed: 0,
            busy_commands: BUSY_APPLIER_COMMANDS,
            answers: Vec::new(),
            to_compare: None,
            member_id: 0,
            slow_apply: Duration::ZERO,
            warned_at: None,
        };
        machine.set_members(membership);
        machine
    }

    /// Adopts and publishes a new membership, including whether its NOSPACE alarm is on. This must
    /// happen before a client gets the reply to the command that changed the membership.
    fn set_members(&mut self, members: Arc<Membership>) {
        let is_on = members.is_on(AlarmKind::NoSpace);
        let used_up = &self.metrics.is_quota_used_up;
        used_up.store(is_on, Ordering::Relaxed);
        self.newest_members.store(Arc::clone(&members));
        self.membership = members;
    }

    /// Sets the `clock` that timestamps entries without a leader's timestamp. Entries up to index
    /// `replayed` were in the log at startup, and do not get the clock's time.
    pub(crate) fn tell_time(&mut self, clock: WallClock, replayed: u64) {
        self.clock = Some(clock);
        self.replayed = replayed;
    }

    /// Treats all entries as those of a log at startup.
    pub(crate) fn replay_all(&mut self) {
        self.replayed = u64::MAX - 1;
    }

    /// Returns the options of a batch that begins with the first of `jobs`.
    fn options(&self, jobs: &VecDeque<ApplyJob>) -> BatchOptions {
        let mut options = self.options;
        if !self.watchers.wanted() {
            options.max_event_bytes = 0;
        }
        let is_new =
            matches!(jobs.front(), Some(ApplyJob::Entry(entry)) if entry.index > self.replayed);
        options.time = self.clock.as_ref().filter(|_| is_new).map(|clock| clock());
        options
    }

    /// Applies up to `most_entries` at the front of `jobs` as one batch, publishes it, answers its
    /// proposals with `term`, and removes the entries. If there are many replies or commands,
    /// it leaves some entries for the next batch.
    ///
    /// Fails if the store or the log does. Nothing has changed then, so the caller can try
    /// again when a full disk has space. The only member of a cluster gets past damage in its store.
    pub(crate) fn apply_up_to(
        &mut self,
        most_entries: usize,
        jobs: &mut VecDeque<ApplyJob>,
        term: u64,
    ) -> Result<AppliedBatch, RaftError> {
        match self.try_apply(most_entries, jobs, term, &mut Failures::default()) {
            Err(error) if error.is_damage() && self.is_alone(jobs) => {
                self.apply_despite_damage(jobs, term)
            }
            applied => applied,
        }
    }

    /// Returns whether no other member applies `jobs`, so that this one may deviate from them.
    fn is_alone(&self, jobs: &VecDeque<ApplyJob>) -> bool {
        let adds_member = |job: &ApplyJob| match job {
            ApplyJob::Entry(entry) => (entry.change.as_ref())
                .is_some_and(|it| !matches!(it.tagged.change, Change::Update { .. })),
            _ => false,
        };
        self.membership.members().count() == 1 && !jobs.iter().any(adds_member)
    }

    /// Applies the first of `jobs` alone. Mends the store, and refuses the commands that still need
    /// damaged data: see [`WriteTxn::apply_detour`](varve_engine::mvcc::WriteTxn::apply_detour).
    #[cold]
    pub(crate) fn apply_despite_damage(
        &mut self,
        jobs: &mut VecDeque<ApplyJob>,
        term: u64,
    ) -> Result<AppliedBatch, RaftError> {
        let mut failures = Failures::default();
        loop {
            let error = match self.try_apply(1, jobs, term, &mut failures) {
                Err(error @ (RaftError::Store(_) | RaftError::Engine(_))) if error.is_damage() => {
                    error
                }
                applied => return applied,
            };
            let is_published = self.backend().snapshot()?.applied() != self.applied;
            if is_published || !(self.store.mend()? || failures.count()) {
                return Err(error);
            }
        }
    }

    fn try_apply(
        &mut self,
        most_entries: usize,
        jobs: &mut VecDeque<ApplyJob>,
        term: u64,
        failures: &mut Failures,
    ) -> Result<AppliedBatch, RaftError> {
        let started = Instant::now();
        let options = self.options(jobs);
        self.answers.clear();
        let txn = self.store.begin(options)?;
        let empty = ApplyBatch::new(&self.membership, &self.auth, &mut self.answers, failures);
        let mut batch = OpenBatch::new(txn, empty, self.applied, started);
        batch.fill(
            jobs,
            most_entries,
            self.replayed,
            self.busy_commands,
            &self.reader,
        )?;
        let mut published = batch.publish(&self.newest_auth)?;
        // A replay could take a refused command for an acknowledged one.
        if failures.has_detours()
            && published.last.index > self.replayed
            && let Err(error) = self.backend().checkpoint()
        {
            tracing::warn!("no checkpoint after a write that needs damaged data: {error}");
        }
        self.adopt(&mut published);
        Ok(self.reply(published, jobs, term))
    }

    /// Adopts the log position, the users and the members of a published batch, and emits its log
    /// lines and counts.
    fn adopt(&mut self, published: &mut PublishedBatch) {
        if (self.applied.index..=published.last.index).contains(&self.replayed) {
            self.backend().hint(StoreHint::RandomWrites(0)); // crash recovery has ended
        }
        self.applied = published.last;
        std::mem::take(&mut published.notices).show(&self.metrics);
        if let Some(auth) = &published.auth {
            self.auth = Arc::clone(auth);
        }
        if let Some(members) = &published.membership {
            self.set_members(Arc::clone(members));
        }
    }

    /// Removes the entries of a published batch from `jobs`, and tells clients and watchers of them.
    /// Returns the result for the core.
    fn reply(
        &mut self,
        published: PublishedBatch,
        jobs: &mut VecDeque<ApplyJob>,
        term: u64,
    ) -> AppliedBatch {
        let Published {
            view,
            events,
            leases,
            ..
        } = published.store;
        debug_assert_eq!(view.applied(), self.applied, "invariant 1");
        let mut done = take_entries(jobs, published.entries);
        self.report_own_changes(&done, &published.outcomes);
        let answers = change_answers(&mut done, published.outcomes);
        let state = self.state_of(&view);
        let ended = Instant::now();
        self.count_batch(&published.work, ended);
        self.answer_proposals(&mut done, term, ended);
        if !matches!(events, LiveEvents::None) {
            self.watchers.notify(events, view);
        }
        AppliedBatch {
            index: published.last.index,
            membership: published.membership,
            has_new_auth: published.auth.is_some(),
            changes: published.changes,
            leases: AppliedLeases::Changed(leases),
            state,
            answers,
        }
    }

    /// Reports the membership changes that this member asked for and no caller waits for.
    fn report_own_changes(&mut self, done: &[ToApply], outcomes: &[(usize, ChangeOutcome)]) {
        for (position, outcome) in outcomes {
            let entry = &done[*position];
            if let Some(change) = &entry.change
                && change.tagged.origin == self.member_id
                && change.responder.is_none()
                && entry.index > self.replayed
            {
                let change = &change.tagged.change;
                self.watchers.members_changed(change, *outcome);
            }
        }
    }

    /// Counts a batch in the metrics, and logs it if it was slow.
    fn count_batch(&mut self, work: &BatchWork, ended: Instant) {
        let commands = work.commands;
        let metrics = &self.metrics;
        let took = ended - work.started;
        let in_store = &work.in_store;
        for (counter, count) in [
            (&metrics.batches_applied, 1),
            (&metrics.commands_applied, commands),
            (&metrics.put_bytes, work.put_bytes),
            (&metrics.store_puts, in_store.puts),
            (&metrics.store_deletions, in_store.deletions),
            (&metrics.store_ranges, in_store.ranges + in_store.compares),
            (&metrics.store_transactions, in_store.transactions),
            (&metrics.applied_frames, in_store.frames),
            (&metrics.applied_deltas, in_store.deltas),
            (
                &metrics.outdated_transactions,
                in_store.outdated_transactions,
            ),
        ] {
            counter.fetch_add(count, Ordering::Relaxed);
        }
        metrics.apply_duration.observe(took);
        let each = took.div_f64(commands.max(1) as f64);
        for (histograms, counts) in metrics.operations.iter().zip(&work.operations) {
            for (histogram, count) in histograms.iter().zip(counts).filter(|(_, n)| **n > 0) {
                histogram.observe_all(each, u64::from(*count));
            }
        }
        if self.slow_apply.is_zero() || took < self.slow_apply {
            return;
        }
        metrics.slow_applies.fetch_add(1, Ordering::Relaxed);
        let is_recent = |last: Instant| ended - last < SLOW_APPLY_LOG_INTERVAL;
        if !self.warned_at.is_some_and(is_recent) {
            self.warned_at = Some(ended);
            let index = self.applied.index;
            tracing::warn!(
                ?took,
                "expected-duration" = ?self.slow_apply,
                commands,
                index,
                "apply request took too long"
            );
        }
    }

    /// Answers the proposals in the entries `done`, which became visible at the time `applied`.
    fn answer_proposals(&mut self, done: &mut [ToApply], term: u64, applied: Instant) {
        self.metrics
            .proposals_applied
            .fetch_add(self.answers.len() as u64, Ordering::Relaxed);
        self.watchers.answer(&mut || {
            for answer in self.answers.drain(..) {
                let entry = &mut done[answer.entry];
                let responder = entry.responders.get_mut(answer.proposal);
                if let Some(responder) = responder.and_then(Option::take) {
                    responder.respond(Ok(Replies {
                        term,
                        replies: answer.replies,
                        stages: entry.stages.map(|stages| Stages { applied, ..stages }),
                    }));
                }
            }
        });
    }

    /// Returns the newest published state.
    #[cfg(test)]
    pub(crate) fn view(&self) -> Arc<View> {
        self.store.view()
    }

    /// Returns the store.
    pub(crate) fn into_store(self) -> Store {
        self.store
    }

    /// Replaces the store by one that another member sent, and notifies watchers of the new
    /// revisions. Returns the old store, and an `AppliedBatch` that describes the new store to the
    /// core.
    pub(crate) fn install(
        &mut self,
        loaded: LoadedStore,
    ) -> Result<(Store, AppliedBatch), RaftError> {
        let first = self.store.view().revision() + 1;
        let leases = Box::new(LeaseTable::of_store(&loaded.store.view())?);
        let old = std::mem::replace(&mut self.store, loaded.store);
        let view = self.store.view();
        debug_assert!(view.applied().index > self.applied.index);
        self.applied = view.applied();
        self.auth = self.newest_auth.load_full();
        self.set_members(Arc::new(loaded.membership));
        let last = view.revision();
        if last >= first {
            self.watchers
                .notify(LiveEvents::ReadFromStore { first, last }, view);
        }
        let batch = AppliedBatch {
            index: self.applied.index,
            membership: Some(self.membership.clone()),
            has_new_auth: true,
            changes: Vec::new(),
            leases: AppliedLeases::Replaced(leases),
            state: self.state_of(&self.store.view()),
            answers: Vec::new(),
        };
        Ok((old, batch))
    }

    /// Saves the leader's state hash, to compare it with this store's at the same index. Ignores it
    /// while a comparison at an earlier index waits.
    pub(crate) fn compare(&mut self, from: u64, mark: StateMark) {
        let waits = |(_, waiting): &(u64, StateMark)| waiting.index < mark.index;
        if !self.to_compare.as_ref().is_some_and(waits) {
            self.to_compare = Some((from, mark));
        }
    }

    /// Compares this store with the leader's state, once it has applied the same index. Returns
    /// nothing if that revision is compacted or damaged.
    pub(crate) fn compared(&mut self) -> Option<TurnInput> {
        let applied = self.applied.index;
        let (to, mark) = self.to_compare.take_if(|(_, mark)| mark.index <= applied)?;
        let view = self.store.view();
        let mut state = self.state_of(&view);
        let revision = mark.state.revision;
        if applied > mark.index && revision <= state.revision {
            let hash = view.hash_at(revision).ok()?;
            state = StateHash {
                revision,
                hash,
                unversioned: StateHash::NOT_COMPARED,
            };
        }
        Some(TurnInput::Compared {
            to,
            mark: StateMark { state, ..mark },
            differs: !state.agrees_with(mark.state),
        })
    }

    /// Returns whether there is compacted history to remove that no reader needs.
    pub(crate) fn compaction_pending(&self) -> bool {
        self.store.compaction_pending()
    }

    /// Returns whether a step of compaction must come before the next batch.
    pub(crate) fn is_tidy_due(&self) -> bool {
        self.store.is_tidy_due()
    }

    /// Returns whether the store still has to pre-read the keys of an announced range deletion.
    pub(crate) fn survey_pending(&self) -> bool {
        self.store.survey_pending()
    }

    /// Sets the limits by which the store splits large deletions into steps. They apply until a
    /// snapshot replaces the store.
    #[cfg(feature = "simulation")]
    pub(crate) fn limit_deletions(&mut self, limits: varve_engine::mvcc::DeletionLimits) {
        self.store.limit_deletions(limits);
    }

    /// Returns whether all applied entries were in the log at startup.
    #[cfg(feature = "simulation")]
    pub(crate) fn has_only_replayed(&self) -> bool {
        self.applied.index <= self.replayed
    }

    /// Starts to return all free space to the file system.
    pub(crate) fn start_vacuum(&self) {
        self.store.backend().start_vacuum(VacuumExtent::All);
    }

    /// Returns the storage engine.
    pub(crate) fn backend(&self) -> &LayeredStore {
        self.store.backend()
    }

    /// Runs one step of compaction or vacuum, as [`Store::tidy`]. Keeps the history from revision
    /// `oldest` on, and the history that [open readers](Watchers::oldest_needed) need.
    pub(crate) fn tidy(
        &mut self,
        now: Instant,
        is_idle: bool,
        oldest: i64,
        vacuum_waits: bool,
    ) -> Result<bool, RaftError> {
        let view = self.store.view();
        let is_compacted = view.compaction_pending();
        if is_compacted {
            let by_readers = (self.watchers).oldest_needed(view.compacted(), now, vacuum_waits);
            let mut needed = oldest.min(by_readers);
            if needed < view.compacted() {
                let bytes = self.membership.quota_bytes().max(MIN_READER_HISTORY_BYTES);
                needed = match view.oldest_within(needed, bytes) {
                    Err(error) if error.is_damage() => view.compacted(),
                    oldest => oldest?,
                };
            }
            self.store.keep_from(needed);
        }
        drop(view);
        let is_compacting = is_compacted && self.store.compaction_pending();
        let removed = self.store.removed_changes();
        let started = Instant::now();
        let more = if self.is_alone(&VecDeque::new()) {
            self.store.tidy_and_mend(&mut self.upkeep, now, is_idle)?
        } else {
            self.store.tidy(&mut self.upkeep, now, is_idle)?
        };
        if is_compacting {
            let removed = self.store.removed_changes() - removed;
            self.note_compaction(started, removed);
        }
        Ok(more)
    }

    fn state_of(&self, view: &View) -> StateHash {
        let used = u128::from(view.bytes_in_use());
        StateHash {
            revision: view.revision(),
            hash: view.hash(),
            unversioned: view.lease_hash() ^ used ^ self.auth.hash(),
        }
    }

    /// Counts a step of compaction that began at `started`.
    fn note_compaction(&mut self, started: Instant, removed: u64) {
        let metrics = &self.metrics;
        metrics
            .compacted_changes
            .fetch_add(removed, Ordering::Relaxed);
        metrics.compaction_pause.observe(started.elapsed());
        let began = *self.compacting_since.get_or_insert(started);
        if !self.store.compaction_pending() {
            self.compacting_since = None;
            metrics.compaction_duration.observe(began.elapsed());
            let ended = wall_clock().unsigned_abs();
            metrics.last_compaction.store(ended, Ordering::Relaxed);
        }
    }
}

/// Takes the first `count` jobs, which are entries, off the queue.
fn take_entries(jobs: &mut VecDeque<ApplyJob>, count: usize) -> Vec<ToApply> {
    let entries = jobs.drain(..count).filter_map(|job| match job {
        ApplyJob::Entry(entry) => Some(entry),
        _ => None,
    });
    let entries: Vec<ToApply> = entries.collect();
    debug_assert!(
        entries.is_sorted_by(|one, next| one.index + 1 == next.index),
        "an entry is missing"
    );
    entries
}

/// Pairs the outcomes of membership changes with the clients of this member that wait for them.
fn change_answers(
    done: &mut [ToApply],
    outcomes: Vec<(usize, ChangeOutcome)>,
) -> Vec<ChangeAnswer> {
    let answers = outcomes.into_iter().filter_map(|(position, outcome)| {
        let responder = done[position].change.as_mut()?.responder.take()?;
        Some((responder, outcome))
    });
    answers.collect()
}
