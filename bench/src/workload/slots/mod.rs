//! The clients of one generator thread.
//!
//! A client has one outstanding operation, so it is just a [`ClientSlot`] of its connection:
//! operations need no task, channel or allocation. A connection gets the next operation of a free
//! slot from [`Worker::issue`] and passes the answer to [`Worker::complete`], which measures and
//! checks it.

#[cfg(test)]
mod tests;

use std::time::Instant;

use super::choice::{KnownKeys, OpChoice, Workload};
use super::counts::{Counts, Sample, UNANSWERED};
use super::deliveries::Deliveries;
use super::description::Class;
use super::keys::ABSENT_SUFFIX;
use super::ledger::{DELETION, Ledger};
use super::operation::{LoadOp, NO_REVISION, OpKind, OpReply, RangeEntry};
use super::pace::{OpPace, TimeWindow};
use super::range::Rest;
use super::timeline::Recorder;
use super::value::{self, ValueSize};
use crate::random::Random;

/// One client, with its outstanding or last operation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ClientSlot {
    pub(crate) kind: OpKind,
    /// The index of the endpoint to which this simulated client sends its requests.
    pub(crate) member: usize,
    class: Class,
    key: u32,
    sequence: u64,
    /// The lowest revision that this client's pending read may return without being stale. For a
    /// get, it is the key's newest known revision when the read began. For a range, it is the
    /// newest known revision of any key. For a serializable read, it is 0.
    floor: i64,
    /// The state for validating the remaining entries of the range response that this client is receiving.
    rest: Rest,
    pub(crate) issued_at: Instant,
    /// Whether this simulated client has an unfinished operation.
    is_busy: bool,
    /// Whether a write of the same key follows the outstanding read.
    then_writes: bool,
    is_halfway: bool,
    /// Whether the outstanding read asks for a key that never exists.
    is_absent: bool,
}

impl ClientSlot {
    /// Returns a client without an operation.
    pub(crate) fn idle() -> Self {
        Self {
            kind: OpKind::Put { is_new: false },
            member: 0,
            class: Class::Update,
            key: 0,
            sequence: 0,
            floor: 0,
            rest: Rest::default(),
            issued_at: Instant::now(),
            is_busy: false,
            then_writes: false,
            is_halfway: false,
            is_absent: false,
        }
    }

    /// Returns whether a request is outstanding.
    pub(crate) fn is_waiting(&self) -> bool {
        self.is_busy && !self.is_halfway
    }

    /// Returns whether the operation has read its key and must now write it.
    pub(crate) fn is_halfway(&self) -> bool {
        self.is_halfway
    }
}

/// The operations of a phase.
pub(crate) enum OpPlan {
    /// Read or write each of these keys once, beginning with the last.
    Each(OpKind, Vec<u32>),
    /// Choose operations until the end of the phase.
    Random(Box<Workload>),
    /// Let a script make at most the given number of requests.
    Scripted(u64),
    /// Put the watched keys round-robin. Sequence numbers must count from 0.
    Watched(Box<Deliveries>),
}

/// The state of one generator thread, shared by its connections.
pub(crate) struct Worker {
    plan: OpPlan,
    random: Random,
    value_size: ValueSize,
    /// The sequence number for this thread's next write. It is embedded in the value, so that reads can be
    /// verified.
    pub(crate) sequence: u64,
    sequence_step: u64,
    recorder: Option<Recorder>,
    /// The number of measured operations that may still start, if the phase ends after a count.
    pub(crate) operations_left: Option<u64>,
    /// Whether the load has a fixed rate. A failed operation then counts with a latency that lasts
    /// until the end of the phase.
    pub(crate) is_paced: bool,
    is_stopped: bool,
    last_success: Option<Instant>,
    outstanding: u64,
    key: Vec<u8>,
    value: Vec<u8>,
    pub(crate) ledger: Ledger,
    pub(crate) counts: Counts,
}

impl Worker {
    /// Makes a worker that uses every `sequence_step`th sequence number from `sequence` on, so that
    /// no two workers use the same.
    pub(crate) fn new(
        plan: OpPlan,
        seed: u64,
        value_size: ValueSize,
        sequence: u64,
        sequence_step: u64,
        ledger: Ledger,
    ) -> Self {
        Self {
            plan,
            random: Random::new(seed),
            value_size,
            sequence,
            sequence_step,
            recorder: None,
            operations_left: None,
            is_paced: false,
            is_stopped: false,
            last_success: None,
            outstanding: 0,
            key: Vec::new(),
            value: Vec::with_capacity(value_size.most),
            ledger,
            counts: Counts::new(),
        }
    }

    /// Sets the time window in which operations are measured. The initial load has no such window.
    pub(crate) fn open_window(&mut self, window: TimeWindow) {
        self.recorder = Some(match self.operations_left {
            Some(_) => Recorder::counted(window),
            None => Recorder::new(window),
        });
    }

    /// Stops the phase early: no more operations start.
    pub(crate) fn stop(&mut self) {
        self.is_stopped = true;
    }

    /// Returns whether no more operations start.
    pub(crate) fn is_over(&self, now: Instant) -> bool {
        self.is_stopped
            || self.operations_left == Some(0)
            || matches!(&self.recorder, Some(it) if now >= it.window.stop_at)
    }

    /// Returns the state of the watchers. The plan must be [`OpPlan::Watched`].
    pub(crate) fn deliveries(&mut self) -> &mut Deliveries {
        match &mut self.plan {
            OpPlan::Watched(deliveries) => deliveries,
            _ => unreachable!("the load has no watchers"),
        }
    }

    /// Returns the next operation of an idle client, or `None` at the end of the phase. Its latency
    /// counts from `since`. In the middle of a read-modify-write, returns the write.
    pub(crate) fn issue(
        &mut self,
        slot: &mut ClientSlot,
        since: Instant,
        now: Instant,
    ) -> Option<LoadOp<'_>> {
        if slot.is_halfway {
            slot.is_halfway = false;
            slot.kind = OpKind::Put { is_new: false };
        } else {
            debug_assert!(!slot.is_busy, "the slot is free");
            if self.is_over(now) {
                return None;
            }
            let (choice, key) = self.choose(since)?;
            slot.key = key;
            slot.kind = choice.kind;
            slot.class = choice.class;
            slot.is_absent = choice.is_absent;
            slot.then_writes = choice.class == Class::ReadModifyWrite;
            slot.is_busy = true;
            slot.issued_at = since;
            self.outstanding += 1;
        }
        self.key.clear();
        self.ledger.space().push(slot.key, &mut self.key);
        self.value.clear();
        match slot.kind {
            OpKind::Put { .. } | OpKind::Update { .. } => {
                slot.sequence = self.sequence;
                self.sequence += self.sequence_step;
                self.value_size
                    .fill(&mut self.value, slot.key, slot.sequence);
                self.ledger.issued(slot.key);
            }
            OpKind::Delete => self.ledger.deletion_issued(slot.key),
            OpKind::Get { .. } if slot.is_absent => {
                slot.floor = 0;
                self.key.push(ABSENT_SUFFIX);
            }
            OpKind::Get { serializable: true } | OpKind::Scripted => slot.floor = 0,
            OpKind::Get {
                serializable: false,
            } => slot.floor = self.ledger.known_revision(slot.key),
            OpKind::Range { limit } => {
                slot.floor = self.ledger.newest_revision();
                slot.rest = Rest::new(slot.key, limit, &self.ledger);
            }
        }
        Some(LoadOp {
            kind: slot.kind,
            key: &self.key,
            value: &self.value,
        })
    }

    /// Returns the next operation of the plan and its key, or `None` at its end.
    #[inline]
    fn choose(&mut self, due: Instant) -> Option<(OpChoice, u32)> {
        if let (Some(left), Some(recorder)) = (&mut self.operations_left, &self.recorder) {
            *left -= u64::from(due >= recorder.window.measure_from);
        }
        Some(match &mut self.plan {
            OpPlan::Each(kind, keys) => ((*kind).into(), keys.pop()?),
            OpPlan::Random(workload) => workload.choose(&mut self.random, &self.ledger),
            OpPlan::Scripted(left) => {
                *left = left.checked_sub(1)?;
                (OpKind::Scripted.into(), 0)
            }
            OpPlan::Watched(all) => (OpKind::Put { is_new: false }.into(), all.put(due).1),
        })
    }

    /// Measures and checks the answer to the operation of `slot`.
    pub(crate) fn complete(&mut self, slot: &mut ClientSlot, reply: OpReply<'_>, now: Instant) {
        debug_assert!(slot.is_busy, "the slot has an operation");
        let is_failed = matches!(reply, OpReply::Failed(_));
        slot.is_halfway = std::mem::take(&mut slot.then_writes) && !is_failed;
        slot.is_busy = slot.is_halfway;
        self.outstanding -= u64::from(!slot.is_halfway);
        self.trace(slot, now, is_failed);
        match reply {
            OpReply::Failed(message) => return self.fail(slot, message, now),
            OpReply::Checked(Some(what)) => return self.counts.wrong(what.into()),
            _ => {}
        }
        if let Err(what) = self.check(slot, reply) {
            self.counts.violation(slot.key, what);
        }
        if !slot.is_halfway {
            self.counts.completed += 1;
            self.measure(slot, now);
        }
    }

    fn trace(&mut self, slot: &ClientSlot, now: Instant, is_failed: bool) {
        if let Some(trace) = &mut self.counts.trace {
            trace.push(Sample {
                due: slot.issued_at,
                latency: now.duration_since(slot.issued_at),
                is_put: matches!(slot.kind, OpKind::Put { .. }),
                is_failed,
            });
        }
    }

    fn fail(&mut self, slot: &ClientSlot, message: &str, now: Instant) {
        self.counts.error(message, 1);
        self.counts.member(slot.member).errors += 1;
        if let OpPlan::Each(_, keys) = &mut self.plan {
            keys.push(slot.key);
        }
        if let Some(Recorder { window, .. }) = self.recorder
            && self.is_paced
            && now >= window.measure_from
        {
            // The failed operation counts as waiting until the end of the phase, or until now if
            // the phase is limited by an operation count and so has no known end time.
            let end = self
                .operations_left
                .map_or(window.stop_at.max(now), |_| now);
            self.count_overdue(slot, end, 1);
        }
    }

    #[inline(always)]
    fn check(&mut self, slot: &ClientSlot, reply: OpReply<'_>) -> Result<(), String> {
        let ClientSlot { key, floor, .. } = *slot;
        match (slot.kind, reply) {
            (OpKind::Put { .. }, OpReply::Put(NO_REVISION))
            | (OpKind::Delete, OpReply::Deleted(NO_REVISION)) => {
                self.ledger.exists(key);
                Ok(())
            }
            (OpKind::Put { .. }, OpReply::Put(revision)) => {
                if let OpPlan::Watched(deliveries) = &mut self.plan {
                    deliveries.answer(slot.sequence as usize, revision);
                }
                self.ledger.acknowledged(key, revision, slot.sequence)
            }
            (OpKind::Delete, OpReply::Deleted(revision)) => {
                self.ledger.acknowledged(key, revision, DELETION)
            }
            (OpKind::Delete, OpReply::Absent) => {
                self.ledger.rejected(key);
                Ok(())
            }
            (OpKind::Get { .. }, OpReply::Found(..)) if slot.is_absent => {
                Err("a key behind it was found that nobody wrote".into())
            }
            (OpKind::Get { .. }, OpReply::Found(at, value)) => {
                self.check_read(key, floor, at, value)
            }
            (OpKind::Get { .. }, OpReply::Absent)
                if floor > 0 && !self.ledger.may_be_deleted(key) =>
            {
                Err(format!(
                    "absent, though revision {floor} of it was acknowledged"
                ))
            }
            (OpKind::Get { .. }, OpReply::Absent) | (_, OpReply::Checked(None)) => Ok(()),
            (OpKind::Range { .. }, OpReply::RangeEnd { revision, .. }) if revision < floor => Err(
                format!("stale: a range at revision {revision} after {floor} was known"),
            ),
            (OpKind::Range { .. }, OpReply::RangeEnd { revision, more }) => {
                slot.rest.end(more, revision, &self.ledger)
            }
            (OpKind::Update { expected }, reply) => self.check_update(slot, expected, &reply),
            (kind, reply) => Err(format!("{kind:?} was answered with {reply:?}")),
        }
    }

    /// Records the latency of a successful operation.
    #[inline(always)]
    fn measure(&mut self, slot: &ClientSlot, now: Instant) {
        // A phase that is limited by an operation count excludes operations that began in the
        // warm-up.
        let time = self.operations_left.map_or(now, |_| slot.issued_at);
        let Some(recorder) = self
            .recorder
            .as_mut()
            .filter(|it| time >= it.window.measure_from)
        else {
            return;
        };
        if now >= recorder.window.stop_at {
            return self.count_overdue(slot, now, 1);
        }
        let nanos = now.duration_since(slot.issued_at).as_nanos() as u64;
        recorder.record(slot.class, nanos, now);
        self.counts.measured += 1;
        let member = self.counts.member(slot.member);
        member.measured += 1;
        member.latency.saturating_record(nanos);
        let since = self
            .last_success
            .replace(now)
            .unwrap_or(recorder.window.measure_from);
        self.note_pause(since, now);
    }

    /// Records that `count` operations like that of `slot` have waited until `end`. They add
    /// nothing to the throughput.
    #[cold]
    fn count_overdue(&mut self, slot: &ClientSlot, end: Instant, count: u64) {
        if let Some(recorder) = &mut self.recorder {
            let nanos = end.saturating_duration_since(slot.issued_at).as_nanos() as u64;
            recorder.record_overdue(slot.class, nanos, count);
            self.counts
                .member(slot.member)
                .latency
                .saturating_record_n(nanos, count);
        }
    }

    /// Ends the load phase for one connection. Records the waiting time so far as the latency of
    /// its unanswered operations, and of those that were due but never sent. Otherwise a stall at
    /// the end would not show.
    pub(crate) fn give_up(&mut self, slots: &[ClientSlot], pace: &OpPace, now: Instant) {
        for slot in slots.iter().filter(|slot| slot.is_busy) {
            self.trace(slot, now, true);
            self.count_overdue(slot, now, 1);
        }
        let Some(Recorder { mut window, .. }) = self.recorder else {
            return;
        };
        window.stop_at = window.stop_at.min(now);
        for (issued_at, mut count) in pace.backlog(window) {
            let class = match &self.plan {
                OpPlan::Random(workload) => workload.choose_class(&mut self.random),
                _ => Class::Update,
            };
            count = count.min(self.operations_left.unwrap_or(count));
            if count > 0 {
                self.count_overdue(
                    &ClientSlot {
                        class,
                        issued_at,
                        ..slots[0]
                    },
                    now,
                    count,
                );
            }
        }
    }

    fn note_pause(&mut self, since: Instant, now: Instant) {
        let pause = now.saturating_duration_since(since);
        self.counts.longest_pause = self.counts.longest_pause.max(pause);
    }

    /// Checks the next entry in the answer to the range of `slot`. `revision` is that of the answer.
    pub(crate) fn check_entry(
        &mut self,
        slot: &mut ClientSlot,
        entry: &RangeEntry<'_>,
        revision: i64,
    ) {
        match slot.rest.take(entry.key, revision, &self.ledger) {
            Ok(Some((key, _))) if entry.mod_revision > revision => {
                let newer = entry.mod_revision;
                let what = format!("revision {newer} of it in a range at revision {revision}");
                self.counts.violation(key, what);
            }
            Ok(Some((key, floor))) => {
                if let Err(what) = self.check_read(key, floor, entry.mod_revision, entry.value) {
                    self.counts.violation(key, what);
                }
            }
            Ok(None) => {}
            Err(what) => self.counts.violation(slot.key, what),
        }
    }

    /// Checks a conditional update: it must write if the key had the `expected` revision, and
    /// otherwise return a newer revision.
    fn check_update(
        &mut self,
        slot: &ClientSlot,
        expected: i64,
        reply: &OpReply<'_>,
    ) -> Result<(), String> {
        match *reply {
            OpReply::Put(revision) if revision > expected => {
                let known = self.ledger.known_revision(slot.key);
                self.ledger
                    .acknowledged(slot.key, revision, slot.sequence)?;
                if expected < known && known < revision {
                    return Err(format!(
                        "an update of revision {expected} overwrote {known}"
                    ));
                }
            }
            OpReply::Found(mod_revision, value) if mod_revision != expected => {
                self.counts.conflicts += 1;
                self.ledger.rejected(slot.key);
                self.check_read(slot.key, expected, mod_revision, value)?;
            }
            _ => return Err(format!("an update of revision {expected} got {reply:?}")),
        }
        Ok(())
    }

    /// Checks the value of a key. A revision before `floor` is stale.
    // Inlined, because a function call would make each get of the load generator 1 % slower.
    #[inline(always)]
    fn check_read(&mut self, key: u32, floor: i64, at: i64, value: &[u8]) -> Result<(), String> {
        let sequence = value::check(value, self.value_size, key);
        let sequence = sequence.map_err(|what| format!("at revision {at}: {what}"))?;
        match at {
            NO_REVISION => Ok(()),
            _ if at < floor => Err(format!("stale: read revision {at} after {floor} was known")),
            _ => self.ledger.observed(key, at, sequence),
        }
    }

    /// Counts the outstanding operations of a lost connection as errors. They may have taken effect.
    pub(crate) fn lost(&mut self, slots: &mut [ClientSlot], why: &str, now: Instant) {
        for slot in slots.iter_mut().filter(|slot| slot.is_busy) {
            self.complete(slot, OpReply::Failed(why), now);
        }
    }

    /// Finishes the counts: adds the latencies, a pause that lasted to the end, and operations without
    /// an answer.
    pub(crate) fn finish(&mut self) {
        if let Some(recorder) = self.recorder.take() {
            let window = recorder.window;
            let since = self.last_success.unwrap_or(window.measure_from);
            if self.operations_left == Some(0) {
                self.counts.time = Some(since - window.measure_from);
            } else if !self.is_stopped {
                self.note_pause(since, window.stop_at);
            }
            let timeline = recorder.finish();
            for class in timeline.classes() {
                timeline
                    .histograms(class)
                    .for_each(|it| self.counts.latency += it);
                timeline
                    .overdue(class)
                    .for_each(|it| self.counts.latency += it);
            }
            self.counts.timeline = timeline;
        }
        if self.outstanding > 0 {
            self.counts.error(UNANSWERED, self.outstanding);
            self.outstanding = 0;
        }
    }
}
