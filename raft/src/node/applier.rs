//! The apply thread's work: batches of committed entries, stores from other members, state
//! comparisons, compaction and vacuum.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use varve_engine::backend::Unerased;
use varve_engine::layered::LayeredStore;
use varve_engine::pipeline::Machine;
use varve_types::ApiError;

use crate::consensus::io::{AppliedLeases, ApplyJob, TurnInput};
use crate::data_dir::meta;
use crate::error::RaftError;
use crate::node::recent_history::RecentHistory;
use crate::node::shared::{Current, Shared};
use crate::node::state_machine::{AppliedBatch, StateMachine};
use crate::responder::Responder;
use crate::snapshot::incoming::LoadedStore;
use crate::tuning::{
    COMPACTION_DEADLINE, COMPACTION_READER_TIMEOUT, MAX_APPLY_BATCH_ENTRIES, VACUUM_DEADLINE,
    VACUUM_READER_TIMEOUT,
};

/// The state machine, with the callers that wait for its maintenance.
pub(crate) struct AppliedMember {
    pub(crate) state_machine: StateMachine,
    shared: Arc<Shared>,
    /// Maximum log entries to apply in the next batch.
    batch_entries: usize,
    /// Whether compaction and vacuum are disabled because they found the store damaged. Installing a
    /// snapshot enables them again.
    is_maintenance_off: bool,
    /// Callers waiting for the store to pre-read the keys of a large range deletion. They propose the
    /// deletion afterwards.
    surveys: Vec<Responder<()>>,
    /// Callers waiting for physical compaction.
    compactions: Vec<Responder<()>>,
    recent_history: RecentHistory,
    /// The time since which physical compaction has been waiting only for open readers. `None` if it is not.
    kept_since: Option<Instant>,
    /// Callers waiting for the vacuum in progress.
    vacuum: Vec<Responder<()>>,
    /// When the vacuum in progress began.
    vacuum_since: Option<Instant>,
    /// Whether readers kept compacted history when the running vacuum began.
    vacuum_misses_history: bool,
    /// Callers waiting for the next vacuum. A vacuum frees only the space that was unused when
    /// it started, so it does not answer later requests.
    next_vacuum: Vec<Responder<()>>,
}

impl AppliedMember {
    pub(crate) fn new(state_machine: StateMachine, shared: Arc<Shared>) -> Self {
        Self {
            state_machine,
            recent_history: RecentHistory::new(shared.view().compacted()),
            shared,
            batch_entries: MAX_APPLY_BATCH_ENTRIES,
            is_maintenance_off: false,
            surveys: Vec::new(),
            compactions: Vec::new(),
            kept_since: None,
            vacuum: Vec::new(),
            vacuum_since: None,
            vacuum_misses_history: false,
            next_vacuum: Vec::new(),
        }
    }

    /// Answers the batch's membership change requests, and reports the applied batch to the Raft
    /// event loop.
    fn report(&self, batch: AppliedBatch) {
        for (responder, outcome) in batch.answers {
            responder.respond(outcome.map(|()| self.shared.membership.load_full()));
        }
        let shared = &self.shared;
        let applied_index = &shared.metrics.applied_index;
        applied_index.fetch_max(batch.index, Ordering::Release);
        let is_news = batch.membership.is_some() || batch.has_new_auth;
        let has_leases = !matches!(&batch.leases, AppliedLeases::Changed(it) if it.is_empty());
        let input = TurnInput::Applied {
            index: batch.index,
            membership: batch.membership,
            changes: batch.changes,
            leases: batch.leases,
            state: batch.state,
        };
        if is_news {
            shared.input(input);
            shared.observers.wake();
        } else if has_leases {
            shared.input(input); // a lease ages only once the core knows it
        } else {
            shared.report_progress(input);
        }
    }

    /// Replaces the store by one that another member sent, and removes the old files.
    fn install(&mut self, loaded: LoadedStore) -> Result<(), RaftError> {
        let shared = Arc::clone(&self.shared);
        let number = loaded.store_number;
        let old_number = shared.current.load().number;
        // Publish the users and roles first, so that no read of the new store is authorized with
        // the old ones.
        let auth = meta::auth(&loaded.store.view())?;
        shared.auth.store(Arc::new(auth));
        let metrics = &shared.metrics;
        metrics.snapshots_received.fetch_add(1, Ordering::Relaxed);
        // Watchers read from the new store as soon as the state machine notifies them.
        let current = Current::of(&loaded.store, number);
        shared.current.store(Arc::new(current));
        let (old, batch) = self.state_machine.install(loaded)?;
        tracing::info!(
            "replaced store {old_number} by store {number}, a snapshot of index {}",
            batch.index
        );
        self.report(batch);
        self.is_maintenance_off = false;
        let backend = old.backend().clone();
        drop(old);
        shared.files.retire(old_number, backend)
    }

    /// Answers the leader's state comparison once this member has applied up to its index.
    fn answer_comparison(&mut self) {
        if let Some(compared) = self.state_machine.compared() {
            self.shared.metrics.comparison_job.complete();
            self.shared.input(compared);
        }
    }

    /// Refuses all vacuums, including those queued behind an entry that waits for space.
    fn refuse_waiting_vacuums(&mut self, jobs: &mut VecDeque<ApplyJob>) {
        for job in std::mem::take(jobs) {
            match job {
                ApplyJob::Vacuum(responder) => self.next_vacuum.push(responder),
                ApplyJob::RefuseVacuums(_) => {}
                job => jobs.push_back(job),
            }
        }
        self.refuse_vacuums(ApiError::NoSpace);
    }

    /// Returns the oldest revision to keep for watches that may fail over from another member. No
    /// history is kept for them if the disk is full, or if a caller is waiting for the space.
    fn oldest_to_resume(&mut self, now: Instant) -> i64 {
        let shared = &self.shared;
        let compacted = shared.view().compacted();
        let is_space_wanted = !self.compactions.is_empty()
            || !self.next_vacuum.is_empty()
            || shared.is_store_full.load(Ordering::Relaxed)
            || shared.is_on_reserve.load(Ordering::Relaxed);
        if is_space_wanted || shared.decides_alone() {
            self.recent_history = RecentHistory::new(compacted);
        }
        self.recent_history.oldest_needed(compacted, now)
    }

    /// Returns the reply to a vacuum that has ended: an error if removed values may remain in the store's file.
    fn vacuum_result(&self) -> Result<(), ApiError> {
        match self.backend().value_stats().unerased {
            Some(Unerased::NoRoom) => Err(ApiError::NoSpace),
            Some(Unerased::Damage) => Err(ApiError::Corrupt),
            Some(_) => Err(ApiError::Timeout),
            None if self.vacuum_misses_history => {
                tracing::warn!(
                    "vacuum: compacted history remains, because a client still reads it"
                );
                Err(ApiError::Timeout)
            }
            None => Ok(()),
        }
    }

    /// Notes the start and the end of compaction and vacuum, for monitoring.
    fn note_jobs(&self) {
        let metrics = &self.shared.metrics;
        let is_compacting = self.state_machine.compaction_pending();
        metrics
            .compaction_job
            .observe(is_compacting, COMPACTION_DEADLINE);
        metrics
            .vacuum_job
            .observe(self.backend().vacuums(), VACUUM_DEADLINE);
    }

    /// Answers all callers that wait for maintenance. Requests to pre-read a deletion's keys
    /// succeed, because the deletion also works without that.
    fn give_up_maintenance(&mut self) {
        for responder in self.surveys.drain(..) {
            responder.respond(Ok(()));
        }
        for responder in self.compactions.drain(..) {
            responder.refuse(ApiError::Corrupt);
        }
        self.refuse_vacuums(ApiError::Corrupt);
    }

    fn note_room(&self) {
        let lacks_room = self.backend().lacks_room();
        self.shared
            .is_on_reserve
            .store(lacks_room, Ordering::Relaxed);
    }

    fn refuse_vacuums(&mut self, error: ApiError) {
        let waiting = self.vacuum.drain(..).chain(self.next_vacuum.drain(..));
        waiting.for_each(|responder| responder.refuse(error));
        self.shared
            .is_vacuum_awaited
            .store(false, Ordering::Relaxed);
    }
}

/// Calls `apply` for a batch of at most `limit` entries. If the disk is full, tries the first entry
/// alone, because it may free the space that the others need. The limit then doubles with each
/// batch, so the work on failed batches stays proportional to the entries that were applied.
fn apply_what_fits<T>(
    limit: &mut usize,
    mut apply: impl FnMut(usize) -> Result<T, RaftError>,
) -> Result<T, RaftError> {
    let batch = match apply(*limit) {
        Err(error) if error.is_no_space() && *limit > 1 => {
            *limit = 1;
            apply(1)?
        }
        batch => batch?,
    };
    *limit = MAX_APPLY_BATCH_ENTRIES.min(2 * *limit);
    Ok(batch)
}

/// Times out the clients whose committed entries are still waiting to be applied. The other members
/// apply these entries meanwhile.
fn time_out_waiting_writes(jobs: &mut VecDeque<ApplyJob>) {
    for job in jobs {
        if let ApplyJob::Entry(entry) = job {
            for responder in std::mem::take(&mut entry.responders).into_iter().flatten() {
                responder.refuse(ApiError::Timeout);
            }
        }
    }
}

impl Machine for AppliedMember {
    type Job = ApplyJob;
    type Error = RaftError;

    fn apply(&mut self, jobs: &mut VecDeque<ApplyJob>) -> Result<(), RaftError> {
        if let Some(ApplyJob::Entry(_)) = jobs.front() {
            let term = self.shared.term();
            let apply = |most| self.state_machine.apply_up_to(most, jobs, term);
            let applied = apply_what_fits(&mut self.batch_entries, apply);
            self.note_room();
            let is_full = applied.as_ref().is_err_and(RaftError::is_no_space);
            self.shared.is_store_full.store(is_full, Ordering::Relaxed);
            if is_full {
                self.shared.input(TurnInput::StoreFull);
                self.refuse_waiting_vacuums(jobs);
                if self.shared.refuses_requests() || self.shared.is_stuck() {
                    time_out_waiting_writes(jobs);
                }
            }
            self.report(applied?);
        } else {
            match jobs.pop_front() {
                Some(ApplyJob::Install(loaded)) => {
                    let shared = Arc::clone(&self.shared);
                    let is_installing = &shared.metrics.is_installing;
                    is_installing.store(true, Ordering::Relaxed);
                    self.install(*loaded)?;
                    is_installing.store(false, Ordering::Relaxed);
                }
                Some(ApplyJob::Compare { from, mark }) => self.state_machine.compare(from, mark),
                Some(ApplyJob::AwaitCompaction(responder)) => self.compactions.push(responder),
                Some(ApplyJob::AwaitSurvey(responder)) => self.surveys.push(responder),
                Some(ApplyJob::Vacuum(responder)) => self.next_vacuum.push(responder),
                Some(ApplyJob::RefuseVacuums(error)) => self.refuse_vacuums(error),
                Some(ApplyJob::Entry(_)) | None => {}
            }
        }
        self.answer_comparison();
        Ok(())
    }

    fn tidy(&mut self, now: Instant, is_idle: bool) -> Result<bool, RaftError> {
        self.note_room();
        self.note_jobs();
        if self.is_maintenance_off {
            self.give_up_maintenance();
            return Ok(false);
        }
        if !self.state_machine.survey_pending() {
            for responder in self.surveys.drain(..) {
                responder.respond(Ok(()));
            }
        }
        let oldest = self.oldest_to_resume(now);
        let vacuum_waits = !self.next_vacuum.is_empty();
        let more = match self.state_machine.tidy(now, is_idle, oldest, vacuum_waits) {
            Err(error) if error.is_no_space() => {
                self.refuse_vacuums(ApiError::NoSpace);
                return Err(error);
            }
            // Damage does not stop the node here. The member keeps serving until the other members
            // can do without it, and then heals.
            Err(error) if error.is_damage() => {
                tracing::warn!("compaction and vacuum are off, because the store is damaged");
                self.shared.note_damage(error.to_string());
                self.is_maintenance_off = true;
                return Ok(true);
            }
            result => result?,
        };
        self.note_jobs();
        if self.state_machine.compaction_pending() {
            // A vacuum starts only after the compaction, so that it frees that space as well.
            return Ok(more);
        }
        let is_kept = self.shared.view().compaction_pending();
        self.kept_since = is_kept.then(|| self.kept_since.unwrap_or(now));
        let has_waited = |timeout| self.kept_since.is_none_or(|since| now - since >= timeout);
        // A vacuum is to erase all compacted history, so it waits longer for its readers.
        let may_vacuum = has_waited(VACUUM_READER_TIMEOUT);
        if has_waited(COMPACTION_READER_TIMEOUT) {
            for responder in self.compactions.drain(..) {
                responder.respond(Ok(()));
            }
        }
        if !self.backend().vacuums() {
            for responder in std::mem::take(&mut self.vacuum) {
                responder.respond(self.vacuum_result());
            }
            if let Some(since) = self.vacuum_since.take() {
                let took = (now - since).as_millis();
                let total = &self.shared.metrics.vacuum_ms;
                total.record(u64::try_from(took).unwrap_or(u64::MAX));
            }
        }
        if self.vacuum.is_empty() && !self.next_vacuum.is_empty() && may_vacuum {
            self.vacuum_misses_history = is_kept;
            self.vacuum = std::mem::take(&mut self.next_vacuum);
            self.state_machine.start_vacuum();
            self.vacuum_since = Some(now);
            self.shared.is_vacuum_awaited.store(true, Ordering::Relaxed);
            self.shared.input(TurnInput::VacuumAwaited);
            return Ok(true);
        }
        if self.vacuum.is_empty() {
            self.shared
                .is_vacuum_awaited
                .store(false, Ordering::Relaxed);
        }
        Ok(more)
    }

    fn is_write(job: &ApplyJob) -> bool {
        !matches!(job, ApplyJob::Compare { .. })
    }

    fn is_tidy_due(&self) -> bool {
        self.state_machine.is_tidy_due()
    }

    fn is_vacuum_awaited(&self) -> bool {
        !self.vacuum.is_empty()
    }

    fn expects_job(&mut self) -> bool {
        self.shared
            .should_applier_poll
            .swap(false, Ordering::Relaxed)
    }

    fn backend(&self) -> &LayeredStore {
        self.state_machine.backend()
    }

    fn is_no_space(error: &RaftError) -> bool {
        error.is_no_space()
    }
}

#[cfg(test)]
mod tests {
    use varve_engine::backend::BackendError;

    use super::*;

    #[test]
    fn retrying_apply_batches_on_a_full_disk_costs_work_linear_in_the_applied_entries() {
        let full = || BackendError::Io {
            action: "growing",
            path: "store".into(),
            offset: 0,
            source: std::io::ErrorKind::StorageFull.into(),
        };
        for fitting in [1, 7, 100] {
            let mut limit = MAX_APPLY_BATCH_ENTRIES;
            let mut applied = 0;
            let mut tried = 0;
            while applied < 10_000 {
                let batch = apply_what_fits(&mut limit, |most| {
                    tried += most;
                    (most <= fitting)
                        .then_some(most)
                        .ok_or_else(|| RaftError::Engine(full()))
                });
                applied += batch.unwrap();
            }
            assert!(
                tried <= MAX_APPLY_BATCH_ENTRIES + 3 * applied,
                "{tried} for {applied}"
            );
        }
    }
}
