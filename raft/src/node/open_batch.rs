//! Builds and publishes one batch of committed entries.
//!
//! 1. [`OpenBatch::fill`] applies committed entries until a limit is reached.
//! 2. [`OpenBatch::publish`] makes all of them visible. A batch that is dropped has no effect.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use arc_swap::ArcSwap;
use varve_engine::backend::Applied;
use varve_engine::layered::Lookahead;
use varve_engine::mutations::{Mutation, is_on};
use varve_engine::mvcc::{OperationCounts, Published, WriteTxn};
use varve_engine::wal::WalReader;

use crate::auth::Auth;
use crate::consensus::io::ApplyJob;
use crate::consensus::reconfiguration::AppliedChange;
use crate::data_dir::meta;
use crate::error::RaftError;
use crate::membership::Membership;
use crate::node::batch::{ApplyBatch, ChangeOutcome, Operations, commands_in_memory};
use crate::node::notices::Notices;
use crate::tuning::{APPLY_BATCH_REPLY_BYTES, AWAITED_BATCH_COMMANDS, MAX_APPLY_BYTES};

/// An unpublished batch to which committed entries can still be applied.
pub(super) struct OpenBatch<'a> {
    txn: WriteTxn<'a>,
    batch: ApplyBatch<'a>,
    /// Index and term of the last entry that was applied before this batch.
    before: Applied,
    /// Index and term of the last entry applied so far, in this batch or before it.
    last: Applied,
    /// The number of log entries at the front of the applier's queue that the batch covers.
    entries: usize,
    /// Whether a client of this member waits for the result of an entry in the batch.
    is_awaited: bool,
    started: Instant,
}

/// A batch that readers see, but whose clients have no replies yet.
pub(super) struct PublishedBatch {
    /// The result of applying the batch: a read view of the store, the watch events and the lease changes.
    pub(super) store: Published,
    /// Index and term of the last applied log entry, including the entries of this batch.
    pub(super) last: Applied,
    /// The number of log entries at the front of the applier's queue that the batch covers.
    pub(super) entries: usize,
    /// The new membership, if an entry changed it.
    pub(super) membership: Option<Arc<Membership>>,
    /// The new users and roles, if an entry changed them.
    pub(super) auth: Option<Arc<Auth>>,
    pub(super) changes: Vec<AppliedChange>,
    /// The outcomes of membership changes, with the position of the entry in the batch.
    pub(super) outcomes: Vec<(usize, ChangeOutcome)>,
    pub(super) notices: Notices,
    pub(super) work: BatchWork,
}

/// The statistics of an applied batch, for the metrics.
pub(super) struct BatchWork {
    pub(super) started: Instant,
    pub(super) commands: u64,
    pub(super) operations: Operations,
    pub(super) put_bytes: u64,
    pub(super) in_store: OperationCounts,
}

impl<'a> OpenBatch<'a> {
    /// Returns an empty batch on a store whose last entry is `before`.
    pub(super) fn new(
        mut txn: WriteTxn<'a>,
        batch: ApplyBatch<'a>,
        before: Applied,
        started: Instant,
    ) -> Self {
        // The batch may use the reserved disk space, because committed entries cannot be refused.
        txn.use_reserve();
        Self {
            txn,
            batch,
            before,
            last: before,
            entries: 0,
            is_awaited: false,
            started,
        }
    }

    /// Applies the committed entries at the front of `jobs`, until the batch is full or has
    /// `most_entries`. Entries up to index `replayed` share no batch with later ones, because only
    /// the later ones are timestamped. If over `busy_commands` wait, the batch prefers speed.
    pub(super) fn fill(
        &mut self,
        jobs: &VecDeque<ApplyJob>,
        most_entries: usize,
        replayed: u64,
        busy_commands: usize,
        reader: &WalReader,
    ) -> Result<(), RaftError> {
        // A replay must fit on a disk that its writes have filled before.
        let mut waiting = commands_ahead(jobs, most_entries, self.last.index);
        if self.last.index >= replayed && waiting.nth(busy_commands).is_some() {
            self.txn.prefer_speed();
        }
        let mut ahead = Lookahead::new(commands_ahead(jobs, most_entries, self.last.index));
        while self.entries < most_entries
            && !self.is_full()
            && let Some(ApplyJob::Entry(entry)) = jobs.get(self.entries)
            && (self.entries == 0 || entry.index != replayed + 1)
        {
            let position = self.entries;
            self.entries += 1;
            if entry.index <= self.last.index {
                continue; // applied before the restart
            }
            self.last = Applied {
                term: entry.term,
                index: entry.index,
            };
            self.batch.term = entry.term;
            self.batch.is_replayed = entry.index <= replayed;
            if is_on(Mutation::EntrySkipped) && self.entries == jobs.len() && position > 0 {
                break;
            }
            self.batch
                .apply_committed(&mut self.txn, entry, position, &mut ahead, reader)?;
            self.is_awaited |= !entry.responders.is_empty();
        }
        Ok(())
    }

    fn is_full(&self) -> bool {
        let has_many_replies = self.txn.reply_bytes() >= APPLY_BATCH_REPLY_BYTES;
        let delays_clients = self.is_awaited && self.batch.commands >= AWAITED_BATCH_COMMANDS;
        let is_large = self.batch.decompressed_bytes >= MAX_APPLY_BYTES;
        has_many_replies || is_large || self.txn.is_tidy_due() || delays_clients
    }

    /// Stores a changed membership and changed users and roles, and publishes the batch.
    ///
    /// Connections get the users and roles first, through `newest_auth`, because readers of the
    /// batch must be authorized against them.
    pub(super) fn publish(self, newest_auth: &ArcSwap<Auth>) -> Result<PublishedBatch, RaftError> {
        let Self { mut txn, batch, .. } = self;
        if let Some(members) = &batch.changed {
            txn.put_meta(meta::MEMBERS, &meta::encode_members(members))?;
        }
        let auth = batch.changed_auth.map(Arc::new);
        if let Some(auth) = &auth {
            let mut bytes = Vec::new();
            auth.encode(&mut bytes);
            txn.put_meta(meta::AUTH, &bytes)?;
            newest_auth.store(Arc::clone(auth));
        }
        let in_store = txn.operation_counts();
        let store = txn.publish(position_to_store(self.before, self.last))?;
        let work = BatchWork {
            started: self.started,
            commands: batch.commands,
            operations: batch.operations,
            put_bytes: store.put_bytes,
            in_store,
        };
        Ok(PublishedBatch {
            store,
            last: self.last,
            entries: self.entries,
            membership: batch.changed.map(Arc::new),
            auth,
            changes: batch.changes,
            outcomes: batch.outcomes,
            notices: batch.notices,
            work,
        })
    }
}

/// Returns the commands that the next batch will probably apply, so that the pages of many short entries
/// are read from the disk at the same time. The store has the entries up to index `applied`.
fn commands_ahead(
    jobs: &VecDeque<ApplyJob>,
    most_entries: usize,
    applied: u64,
) -> impl Iterator<Item = (u8, &[u8])> {
    let mut commands = 0;
    let mut is_awaited = false;
    let entries = jobs
        .iter()
        .take(most_entries)
        .map_while(move |job| match job {
            ApplyJob::Entry(entry) if !(is_awaited && commands >= AWAITED_BATCH_COMMANDS) => {
                is_awaited |= !entry.responders.is_empty();
                commands += commands_in_memory(entry)
                    .take(AWAITED_BATCH_COMMANDS as usize)
                    .count() as u64;
                Some(entry)
            }
            _ => None,
        });
    entries
        .filter(move |entry| entry.index > applied)
        .flat_map(commands_in_memory)
}

/// Returns the applied index and term to store with a batch: `after`, or `before` if a test has
/// enabled that deliberate bug.
fn position_to_store(before: Applied, after: Applied) -> Applied {
    if is_on(Mutation::AppliedNotStored) {
        return before;
    }
    after
}
