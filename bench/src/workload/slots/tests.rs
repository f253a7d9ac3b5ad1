use super::*;
use crate::workload::description::OpMix;
use crate::workload::keys::KeySpace;
use crate::workload::shape::LoadShape;
use std::time::Duration;

fn worker(plan: OpPlan, keys: u32) -> Worker {
    Worker::new(plan, 1, 32.into(), 100, 1, Ledger::new(keys))
}

fn random(mix: OpMix, keys: u32) -> Worker {
    let workload = Workload::new(&LoadShape::of("").describe(mix), &Ledger::new(keys), 0, 1);
    worker(OpPlan::Random(workload.into()), keys)
}

fn value(key: u32, sequence: u64) -> Vec<u8> {
    let mut value = Vec::new();
    value::fill(&mut value, 32, key, sequence);
    value
}

#[test]
fn the_initial_load_writes_each_key_once_and_retries_failed_puts() {
    let put = OpKind::Put { is_new: true };
    let mut worker = worker(OpPlan::Each(put, vec![2, 1, 0]), 3);
    let mut slot = ClientSlot::idle();
    let now = Instant::now();
    let mut keys = Vec::new();
    let mut revision = 1;
    while let Some(op) = worker.issue(&mut slot, now, now) {
        keys.push(KeySpace::usual(3).number(op.key).unwrap());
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
fn stale_missing_corrupt_and_mismatched_replies_count_as_violations() {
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
                key: &KeySpace::usual(1).bytes(0),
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
fn a_conditional_update_must_succeed_exactly_if_its_revision_is_current() {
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
fn a_list_operation_is_one_range_request_for_all_keys() {
    let mut worker = random(OpMix::List, 100_000);
    let now = Instant::now();
    let op = worker.issue(&mut ClientSlot::idle(), now, now).unwrap();
    assert_eq!(op.kind, OpKind::Range { limit: 100_000 });
    assert_eq!(op.key, KeySpace::usual(1).bytes(0));
}

#[test]
fn a_read_modify_write_is_counted_as_one_operation() {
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
    // The write of a read-modify-write is sent even after the phase has ended.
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
fn only_replies_that_arrive_within_the_measurement_window_count_towards_the_results() {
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
