//! The clients of one generator thread.
//!
//! A client has one outstanding operation, so it is just a [`ClientSlot`] of its connection:
//! operations need no task, channel or allocation. A connection gets the next operation of a free
//! slot from [`Worker::issue`] and passes the answer to [`Worker::complete`], which measures and
//! checks it.

use std::time::Instant;

use super::choice::{KnownKeys, Workload};
use super::counts::{Counts, Sample, UNANSWERED};
use super::deliveries::Deliveries;
use super::ledger::Ledger;
use super::operation::{LoadOp, NO_REVISION, OpKind, OpReply, RangeEntry};
use super::pace::TimeWindow;
use super::range::Rest;
use super::timeline::{Class, Recorder};
use super::value::{self, KEY_SIZE, ValueSize};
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
    /// The lowest revision that this client's pending read may return without being stale. It is the key's
    /// newest known revision when the read began: that of any key for a range, and 0 for a serializable read.
    floor: i64,
    /// The state for validating the remaining entries of the range response that this client is receiving.
    rest: Rest,
    pub(crate) issued_at: Instant,
    /// Whether this simulated client has an unfinished operation.
    is_busy: bool,
    /// Whether a write of the same key follows the outstanding read.
    then_writes: bool,
    is_halfway: bool,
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
    Random(Workload),
    /// Let a script make at most the given number of requests.
    Scripted(u64),
    /// Put the keys of watchers in turn. Sequence numbers must count from 0.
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
    is_stopped: bool,
    last_success: Option<Instant>,
    outstanding: u64,
    key: [u8; KEY_SIZE],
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
            is_stopped: false,
            last_success: None,
            outstanding: 0,
            key: [0; KEY_SIZE],
            value: Vec::with_capacity(value_size.most),
            ledger,
            counts: Counts::new(),
        }
    }

    /// Sets the measured time. A fill has none.
    pub(crate) fn open_window(&mut self, window: TimeWindow) {
        self.recorder = Some(Recorder::new(window));
    }

    /// Ends the phase early: no more operations start.
    pub(crate) fn stop(&mut self) {
        self.is_stopped = true;
    }

    /// Returns whether no more operations start.
    pub(crate) fn is_over(&self, now: Instant) -> bool {
        self.is_stopped || matches!(&self.recorder, Some(it) if now >= it.window.stop_at)
    }

    /// Returns the state of the watchers. The plan must be [`OpPlan::Watched`].
    pub(crate) fn deliveries(&mut self) -> &mut Deliveries {
        match &mut self.plan {
            OpPlan::Watched(deliveries) => deliveries,
            _ => unreachable!("the load has no watchers"),
        }
    }

    /// Returns the next operation of a free slot, or `None` at the end of the phase. Its latency
    /// counts from `since`. If the slot is halfway, returns its write.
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
            (slot.kind, slot.key, slot.then_writes) = match &mut self.plan {
                OpPlan::Each(kind, keys) => (*kind, keys.pop()?, false),
                OpPlan::Random(workload) => {
                    let (action, key) = workload.choose(&mut self.random, &self.ledger);
                    (action.kind, key, action.then_writes)
                }
                OpPlan::Scripted(left) => {
                    *left = left.checked_sub(1)?;
                    (OpKind::Scripted, 0, false)
                }
                OpPlan::Watched(all) => (OpKind::Put { is_new: false }, all.put(since).1, false),
            };
            slot.class = match slot.kind {
                _ if slot.then_writes => Class::ReadModifyWrite,
                OpKind::Get { .. } => Class::Read,
                OpKind::Put { is_new: true } => Class::Insert,
                OpKind::Put { .. } | OpKind::Update { .. } | OpKind::Scripted => Class::Update,
                OpKind::Range { .. } => Class::Scan,
            };
            slot.is_busy = true;
            slot.issued_at = since;
            self.outstanding += 1;
        }
        self.key = value::key_bytes(slot.key);
        self.value.clear();
        match slot.kind {
            OpKind::Put { .. } | OpKind::Update { .. } => {
                slot.sequence = self.sequence;
                self.sequence += self.sequence_step;
                let size = self.value_size.of(slot.sequence);
                value::fill(&mut self.value, size, slot.key, slot.sequence);
                self.ledger.issued(slot.key);
            }
            OpKind::Get { serializable: true } | OpKind::Scripted => slot.floor = 0,
            OpKind::Get {
                serializable: false,
            } => slot.floor = self.ledger.known_revision(slot.key),
            OpKind::Range { limit } => {
                slot.floor = self.ledger.newest_revision();
                slot.rest = Rest::new(slot.key, limit);
            }
        }
        Some(LoadOp {
            kind: slot.kind,
            key: &self.key,
            value: &self.value,
        })
    }

    /// Measures and checks the answer to the operation of `slot`.
    pub(crate) fn complete(&mut self, slot: &mut ClientSlot, reply: OpReply<'_>, now: Instant) {
        debug_assert!(slot.is_busy, "the slot has an operation");
        let is_failed = matches!(reply, OpReply::Failed(_));
        slot.is_halfway = std::mem::take(&mut slot.then_writes) && !is_failed;
        slot.is_busy = slot.is_halfway;
        self.outstanding -= u64::from(!slot.is_halfway);
        if let Some(trace) = &mut self.counts.trace {
            trace.push(Sample {
                due: slot.issued_at,
                latency: now.duration_since(slot.issued_at),
                is_put: matches!(slot.kind, OpKind::Put { .. }),
                is_failed,
            });
        }
        let key = slot.key;
        let floor = slot.floor;
        let checked = match (slot.kind, reply) {
            (_, OpReply::Failed(message)) => {
                self.counts.error(message, 1);
                self.counts.member(slot.member).errors += 1;
                if let OpPlan::Each(_, keys) = &mut self.plan {
                    keys.push(key);
                }
                return;
            }
            (OpKind::Put { .. }, OpReply::Put(NO_REVISION)) => {
                self.ledger.exists(key);
                Ok(())
            }
            (OpKind::Put { .. }, OpReply::Put(revision)) => {
                if let OpPlan::Watched(deliveries) = &mut self.plan {
                    deliveries.answer(slot.sequence as usize, revision);
                }
                self.ledger.acknowledged(key, revision, slot.sequence)
            }
            (OpKind::Get { .. }, OpReply::Found(at, value)) => {
                self.check_read(key, floor, at, value)
            }
            (OpKind::Get { .. }, OpReply::Absent) if floor > 0 => Err(format!(
                "absent, though revision {floor} of it was acknowledged"
            )),
            (OpKind::Get { .. }, OpReply::Absent) | (_, OpReply::Checked(None)) => Ok(()),
            (OpKind::Range { .. }, OpReply::RangeEnd { revision, .. }) if revision < floor => Err(
                format!("stale: a range at revision {revision} after {floor} was known"),
            ),
            (OpKind::Range { .. }, OpReply::RangeEnd { revision, more }) => {
                slot.rest.end(more, revision, &self.ledger)
            }
            (OpKind::Update { expected }, reply) => self.check_update(slot, expected, &reply),
            (_, OpReply::Checked(Some(what))) => return self.counts.wrong(what.into()),
            (kind, reply) => Err(format!("{kind:?} was answered with {reply:?}")),
        };
        if let Err(what) = checked {
            self.counts.violation(key, what);
        }
        if slot.is_halfway {
            return;
        }
        self.counts.completed += 1;
        if let Some(recorder) = &mut self.recorder
            && now >= recorder.window.measure_from
            && now < recorder.window.stop_at
        {
            self.counts.measured += 1;
            let nanos = now.duration_since(slot.issued_at).as_nanos() as u64;
            recorder.record(slot.class, nanos, now);
            let member = self.counts.member(slot.member);
            member.latency.saturating_record(nanos);
            let since = self
                .last_success
                .replace(now)
                .unwrap_or(recorder.window.measure_from);
            self.note_pause(since, now);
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

    /// Checks that an update wrote if its key had the `expected` revision, and read a newer one if not.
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
                self.ledger.rejected(slot.key);
                self.check_read(slot.key, expected, mod_revision, value)?;
            }
            _ => return Err(format!("an update of revision {expected} got {reply:?}")),
        }
        Ok(())
    }

    /// Checks the value of a key. A revision before `floor` is stale.
    // Inlined, because a call makes each get of the generator 1 % longer.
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
            if !self.is_stopped {
                let since = self.last_success.unwrap_or(window.measure_from);
                self.note_pause(since, window.stop_at);
            }
            let timeline = recorder.finish();
            for latency in timeline.classes().flat_map(|it| timeline.histograms(it)) {
                self.counts.latency += latency;
            }
            self.counts.timeline = timeline;
        }
        if self.outstanding > 0 {
            self.counts.error(UNANSWERED, self.outstanding);
            self.outstanding = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::choice::OpMix;
    use crate::workload::shape::LoadShape;
    use std::time::Duration;

    fn worker(plan: OpPlan, keys: u32) -> Worker {
        Worker::new(plan, 1, 32.into(), 100, 1, Ledger::new(keys))
    }

    fn random(mix: OpMix, keys: u32) -> Worker {
        let workload = Workload::new(mix, &LoadShape::of(""), &Ledger::new(keys), 0);
        worker(OpPlan::Random(workload), keys)
    }

    fn value(key: u32, sequence: u64) -> Vec<u8> {
        let mut value = Vec::new();
        value::fill(&mut value, 32, key, sequence);
        value
    }

    #[test]
    fn fill_writes_each_key_once_and_failed_ones_again() {
        let put = OpKind::Put { is_new: true };
        let mut worker = worker(OpPlan::Each(put, vec![2, 1, 0]), 3);
        let mut slot = ClientSlot::idle();
        let now = Instant::now();
        let mut keys = Vec::new();
        let mut revision = 1;
        while let Some(op) = worker.issue(&mut slot, now, now) {
            keys.push(value::key_number(op.key).unwrap());
            let reply = if keys.len() == 2 {
                OpReply::Failed("no")
            } else {
                revision += 1;
                OpReply::Put(revision)
            };
            worker.complete(&mut slot, reply, now);
        }
        assert_eq!(keys, [0, 1, 1, 2]);
        assert_eq!((worker.counts.completed, worker.counts.errors), (3, 1));
        assert_eq!(worker.counts.violations, 0);
    }

    #[test]
    fn wrong_answers_are_violations() {
        let mut worker = random(OpMix::Get, 1);
        let mut slot = ClientSlot::idle();
        let now = Instant::now();
        worker.ledger.acknowledged(0, 10, 5).unwrap();
        let mut ask = |worker: &mut Worker, reply: OpReply<'_>| {
            worker.issue(&mut slot, now, now).unwrap();
            worker.complete(&mut slot, reply, now);
            worker.counts.violations
        };
        let right = value(0, 5);
        let other = value(0, 6);
        let found = OpReply::Found;
        assert_eq!(ask(&mut worker, found(10, &right)), 0);
        assert_eq!(ask(&mut worker, found(9, &right)), 1, "stale");
        assert_eq!(ask(&mut worker, OpReply::Absent), 2, "lost");
        assert_eq!(ask(&mut worker, found(10, b"short")), 3, "damaged");
        assert_eq!(
            ask(&mut worker, OpReply::Put(3)),
            4,
            "the answer to another request"
        );
        assert_eq!(
            ask(&mut worker, found(10, &other)),
            5,
            "another write at the same revision"
        );
    }

    #[test]
    fn stale_and_missing_entries_of_a_range_are_violations() {
        let mut worker = random(OpMix::Range, 1);
        let mut slot = ClientSlot::idle();
        let now = Instant::now();
        worker.ledger.acknowledged(0, 10, 5).unwrap();
        let mut ask = |revision, entries: &[(i64, u64)]| {
            worker.issue(&mut slot, now, now).unwrap();
            for (mod_revision, sequence) in entries {
                let entry = RangeEntry {
                    key: &value::key_bytes(0),
                    mod_revision: *mod_revision,
                    value: &value(0, *sequence),
                };
                worker.check_entry(&mut slot, &entry, revision);
            }
            let more = false;
            let end = OpReply::RangeEnd { revision, more };
            worker.complete(&mut slot, end, now);
            worker.counts.violations
        };
        assert_eq!(ask(12, &[(10, 5)]), 0);
        assert_eq!(ask(12, &[(9, 4)]), 1, "a stale entry");
        assert_eq!(ask(12, &[]), 2, "a missing entry");
        assert_eq!(ask(12, &[(10, 6)]), 3, "another write's value");
        assert_eq!(ask(11, &[(12, 5)]), 4, "an entry from the future");
        assert_eq!(ask(9, &[]), 5, "all of it is stale");
    }

    #[test]
    fn an_update_writes_exactly_if_its_revision_is_the_newest() {
        let old = value(0, 5);
        let new = value(0, 100);
        let put = OpReply::Put;
        let found = OpReply::Found;
        // Two clients update revision 10, and the first one writes revision 11.
        for (second, violations, writes) in [
            (found(11, &new), 0, 1),
            (found(11, &old), 1, 1),
            (found(9, &old), 1, 1),
            (found(10, &old), 1, 2),
            (OpReply::Absent, 1, 2),
            (put(10), 1, 2),
            (put(12), 1, 2),
        ] {
            let mut worker = random(OpMix::Txn, 1);
            worker.ledger.observed(0, 10, 5).unwrap();
            let mut slots = [ClientSlot::idle(); 2];
            let now = Instant::now();
            for slot in &mut slots {
                let op = worker.issue(slot, now, now).unwrap();
                assert_eq!(op.kind, OpKind::Update { expected: 10 });
            }
            let case = format!("{second:?}");
            worker.complete(&mut slots[0], put(11), now);
            worker.complete(&mut slots[1], second, now);
            assert_eq!(worker.counts.violations, violations, "{case}");
            assert_eq!(worker.ledger.totals().0, writes, "{case}");
        }
    }

    #[test]
    fn a_list_reads_all_keys() {
        let mut worker = random(OpMix::List, 100_000);
        let now = Instant::now();
        let op = worker.issue(&mut ClientSlot::idle(), now, now).unwrap();
        assert_eq!(op.kind, OpKind::Range { limit: 100_000 });
        assert_eq!(op.key, value::key_bytes(0));
    }

    #[test]
    fn a_read_modify_write_is_one_operation() {
        let mut worker = random(OpMix::YcsbF, 1);
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        worker.open_window(TimeWindow {
            measure_from: start,
            stop_at: at(100),
        });
        let mut slot = ClientSlot::idle();
        while !slot.then_writes {
            worker.issue(&mut slot, start, start).unwrap();
            if !slot.then_writes {
                worker.complete(&mut slot, OpReply::Absent, start);
            }
        }
        let before = worker.counts.completed;
        worker.complete(&mut slot, OpReply::Absent, at(30));
        assert!(slot.is_halfway() && !slot.is_waiting());
        assert_eq!(worker.counts.completed, before);
        // Its write is sent even after the end.
        let write = worker.issue(&mut slot, at(100), at(100)).unwrap();
        assert_eq!(write.kind, OpKind::Put { is_new: false });
        worker.complete(&mut slot, OpReply::Put(2), at(40));
        assert_eq!(worker.counts.completed, before + 1);
        assert_eq!((worker.outstanding, worker.counts.violations), (0, 0));
        worker.finish();
        let intervals = worker.counts.timeline.histograms(Class::ReadModifyWrite);
        let millis: Vec<u64> = intervals.map(|it| it.max() / 1_000_000).collect();
        assert_eq!(millis, [0, 0, 0, 0, 40, 0, 0, 0, 0, 0]);
    }

    #[test]
    fn only_the_window_is_measured() {
        let mut worker = random(OpMix::Put, 4);
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        worker.open_window(TimeWindow {
            measure_from: at(10),
            stop_at: at(20),
        });
        let mut slot = ClientSlot::idle();
        for (revision, (issued, answered)) in [(1, 5), (5, 12), (12, 19), (19, 25)]
            .into_iter()
            .enumerate()
        {
            // Each operation was due a millisecond before it was issued.
            let due = at(issued - 1);
            assert!(worker.issue(&mut slot, due, at(issued)).is_some());
            let revision = revision as i64 + 2;
            worker.complete(&mut slot, OpReply::Put(revision), at(answered));
        }
        assert!(worker.issue(&mut slot, at(19), at(20)).is_none());
        assert_eq!((worker.counts.measured, worker.counts.completed), (2, 4));
        worker.finish();
        let latency = [0.5, 1.0].map(|q| worker.counts.latency.value_at_quantile(q) / 100_000);
        assert_eq!(
            latency,
            [80, 80],
            "hundreds of microseconds, from when it was due"
        );
    }
}
