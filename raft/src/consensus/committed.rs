//! Queues committed entries for the applier.
//!
//! Invariant: entries are handed out once they are committed *and* durable in this member's
//! log, so that no checkpoint can be ahead of the log.

use std::collections::VecDeque;

use raft::eraftpb::Entry;

use super::io::{ApplyJob, EntryData, ToApply, ToChange, TurnOutput};
use super::proposals::Responders;
use crate::log::RaftLog;
use crate::responder::Stages;

/// A batch of entries that was handed to the applier.
struct HandedBatch {
    last: u64,
    entries: usize,
    /// The bytes of the entries' data that are in memory.
    bytes: usize,
}

/// The queue of committed entries and other jobs for the applier.
#[derive(Default)]
pub(super) struct CommittedEntries {
    /// Committed entries that are not yet handed to the applier. They are held back while a membership change
    /// is committed but that commit index is not yet on disk, because a power loss could make this member
    /// forget it.
    unsettled: Vec<Entry>,
    jobs: Vec<ApplyJob>,
    applying: VecDeque<HandedBatch>,
    /// The number of entries that were handed to the applier and are not applied yet.
    applying_entries: usize,
    /// The bytes in memory of the entries that were handed to the applier and are not applied yet.
    applying_bytes: usize,
    /// Maximum bytes of committed entries that may wait in memory to be applied. Further entries are queued
    /// by log position, and read back from disk.
    max_bytes: usize,
    /// Index of the last entry that was handed to the applier.
    handed: u64,
}

impl CommittedEntries {
    /// Creates an empty queue. Entries up to `applied` were applied before the restart.
    pub(super) fn new(applied: u64, max_bytes: usize) -> Self {
        Self {
            max_bytes,
            handed: applied,
            ..Self::default()
        }
    }

    pub(super) fn push(&mut self, committed: Vec<Entry>) {
        let next = self.last().unwrap_or(self.handed) + 1;
        debug_assert!(
            committed
                .iter()
                .map(|entry| entry.index)
                .eq((next..).take(committed.len())),
            "entries are committed with a gap after {}",
            next - 1
        );
        self.unsettled.extend(committed);
    }

    /// Returns the index of the last committed entry that is not yet handed to the applier.
    pub(super) fn last(&self) -> Option<u64> {
        self.unsettled.last().map(|entry| entry.index)
    }

    /// Returns the index of the last entry that was handed to the applier.
    pub(super) fn handed(&self) -> u64 {
        self.handed
    }

    /// Returns whether the applier has entries that are not applied yet.
    pub(super) fn is_applying(&self) -> bool {
        !self.applying.is_empty()
    }

    /// Returns the memory used by the entries queued for the applier, excluding their data.
    pub(super) fn job_bytes(&self) -> usize {
        self.applying_entries * size_of::<ApplyJob>()
    }

    /// Removes and returns the committed entries that are not yet handed to the applier.
    pub(super) fn take_unsettled(&mut self) -> Vec<Entry> {
        std::mem::take(&mut self.unsettled)
    }

    /// Queues a job other than an entry for the applier.
    pub(super) fn push_job(&mut self, job: ApplyJob) {
        self.jobs.push(job);
    }

    /// Hands entries to the applier. For each entry, `parts` returns its responders, its membership
    /// change, and the timestamps of its stages.
    pub(super) fn hand_out(
        &mut self,
        entries: Vec<Entry>,
        log: &mut RaftLog,
        mut parts: impl FnMut(&Entry) -> (Responders, Option<Box<ToChange>>, Option<Stages>),
    ) {
        let Some(last) = entries.last().map(|entry| entry.index) else {
            return;
        };
        debug_assert_eq!(
            entries[0].index,
            self.handed + 1,
            "each entry is applied once"
        );
        let bytes: usize = entries.iter().map(|entry| entry.data.len()).sum();
        let only_positions = self.applying_bytes + bytes > self.max_bytes;
        let batch = HandedBatch {
            last,
            entries: entries.len(),
            bytes: if only_positions { 0 } else { bytes },
        };
        for entry in entries {
            let lsn = log.slot(entry.index).map_or(0, |slot| slot.lsn);
            debug_assert_ne!(lsn, 0, "entry {} is not durable", entry.index);
            let (responders, change, stages) = parts(&entry);
            self.jobs.push(ApplyJob::Entry(ToApply {
                index: entry.index,
                term: entry.term,
                responders,
                change,
                stages,
                data: if only_positions && lsn != 0 && !entry.data.is_empty() {
                    EntryData::At(lsn)
                } else {
                    EntryData::Here(entry.data)
                },
            }));
        }
        self.applying_entries += batch.entries;
        self.applying_bytes += batch.bytes;
        self.applying.push_back(batch);
        self.handed = last;
        log.set_handed(last);
    }

    /// Resets the queue after a snapshot at `index` was installed.
    pub(super) fn reset(&mut self, index: u64) {
        self.handed = index;
    }

    /// Notes that entries up to `index` are applied.
    pub(super) fn applied(&mut self, index: u64) {
        debug_assert!(index <= self.handed, "entry {index} was never handed out");
        while let Some(batch) = self.applying.pop_front_if(|batch| batch.last <= index) {
            self.applying_entries -= batch.entries;
            self.applying_bytes -= batch.bytes;
        }
        debug_assert!(!self.applying.is_empty() || self.applying_bytes == 0);
    }

    /// Returns the jobs that the applier has not received yet.
    pub(super) fn jobs(&self) -> &[ApplyJob] {
        &self.jobs
    }

    /// Moves the queued applier jobs to `out`.
    pub(super) fn take(&mut self, out: &mut TurnOutput) {
        out.apply.append(&mut self.jobs);
    }
}
