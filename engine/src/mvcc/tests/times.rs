//! The times of revisions, the versions of a key, and compacted history that is kept for reads in
//! progress.

use std::ops::ControlFlow;
use std::time::Instant;

use varve_types::{ApiError, Command, KeyRange, RangeRequest};

use super::super::{BatchOptions, EventLimits, Revision, TIMES};
use super::{Bench, all, copy, events, put, show};
use crate::engines::memory::Memory;
use crate::layered::{LayeredStore, Upkeep};

impl Bench {
    /// Writes `keys` in one batch at `time`.
    fn put_at(&mut self, time: i64, keys: &[&str]) {
        let applied = self.next();
        let options = BatchOptions {
            time: Some(time),
            ..BatchOptions::default()
        };
        let mut txn = self.store.begin(options).unwrap();
        for key in keys {
            let value = time.to_string();
            txn.apply(&Command::Put(put(key, &value))).unwrap();
        }
        txn.publish(applied).unwrap();
    }

    /// Writes one revision for each of the leader's times. Returns the times of all revisions, 0 if unknown.
    fn put_by_leader(&mut self, times: impl IntoIterator<Item = i64>) -> Vec<i64> {
        for time in times {
            let applied = self.next();
            let mut txn = self.store.begin(BatchOptions::default()).unwrap();
            txn.set_time(time).unwrap();
            txn.apply(&Command::Put(put("a", ""))).unwrap();
            txn.publish(applied).unwrap();
        }
        self.check();
        let view = self.view();
        let times = (2..=view.revision()).map(|revision| view.time_of(revision).unwrap());
        times.map(Option::unwrap_or_default).collect()
    }

    /// Returns the newest revision at each second from `first` to `last`.
    fn revisions_at(&self, first: i64, last: i64) -> Vec<Option<i64>> {
        let view = self.view();
        let times = first..=last;
        times.map(|time| view.revision_at(time).unwrap()).collect()
    }

    /// Returns revision and value of each version of `key` before `before`.
    fn versions(&self, key: &str, before: Revision) -> String {
        let mut found = Vec::new();
        let visit = &mut |revision: Revision, kv: Option<varve_types::KeyValueRef<'_>>| {
            let value = kv.map(|kv| String::from_utf8_lossy(kv.value).into_owned());
            found.push(format!(
                "{}:{}",
                revision.main,
                value.as_deref().unwrap_or("-")
            ));
            ControlFlow::Continue(())
        };
        self.view().versions(key.as_bytes(), before, visit).unwrap();
        found.join(" ")
    }

    fn tidy_fully(&mut self) {
        let mut upkeep = Upkeep::default();
        while self.store.compaction_pending() {
            self.store.tidy(&mut upkeep, Instant::now(), true).unwrap();
            self.check();
        }
    }
}

#[test]
fn a_timestamp_maps_to_the_newest_revision_at_that_time_and_back() {
    let mut bench = Bench::new();
    assert_eq!(bench.revisions_at(5, 5), [Some(1)], "an empty store");
    bench.put_at(10, &["a", "b"]);
    bench.put_at(10, &["a"]);
    bench.put_at(12, &["b"]);
    bench.put_at(11, &["c"]);
    bench.put_at(12, &["c"]);
    bench.put_at(13, &[]);
    bench.put_at(15, &["a"]);
    let expected = [1, 4, 4, 7, 7, 7, 8, 8];
    assert_eq!(bench.revisions_at(9, 16), expected.map(Some));
    let times = (1..=8).map(|revision| bench.view().time_of(revision).unwrap());
    let expected = [0, 10, 10, 10, 12, 12, 12, 15].map(|time| (time > 0).then_some(time));
    assert_eq!(times.collect::<Vec<_>>(), expected);
}

#[test]
fn a_revision_without_a_timestamp_gets_that_of_the_previous_revision() {
    let mut bench = Bench::new();
    bench.put("a", "replayed");
    bench.put("a", "replayed");
    assert_eq!(bench.view().time_of(3).unwrap(), None);
    bench.put_at(10, &["a"]);
    bench.put("a", "replayed");
    bench.put_at(20, &["a"]);
    assert_eq!(bench.revisions_at(9, 11), [None, Some(5), Some(5)]);
    assert_eq!(bench.view().time_of(5).unwrap(), Some(10));
}

#[test]
fn times_of_readable_revisions_survive_compaction_snapshots_and_restarts() {
    let mut bench = Bench::new();
    for time in 0..100 {
        bench.put_at(1000 + 2 * time, &["a", "b"]);
    }
    // Revisions 102 and 103 have the timestamp 1100.
    bench.compact(103).unwrap();
    bench.compact_fully();
    let left = |bench: &Bench| {
        let snapshot = bench.store.backend().snapshot().unwrap();
        let all = (std::ops::Bound::Unbounded, std::ops::Bound::Unbounded);
        snapshot.sums(TIMES, all).unwrap().entries
    };
    assert_eq!(left(&bench), 50);
    let expected = [None, Some(103), Some(103), Some(105)];
    assert_eq!(bench.revisions_at(1099, 1102), expected);
    let target = LayeredStore::from(std::sync::Arc::new(Memory::new()));
    copy(bench.view(), target.clone(), 100).unwrap();
    let mut copied = Bench::on(target);
    assert_eq!(copied.revisions_at(1099, 1102), expected);
    // A write stores no timestamp if the member's clock is behind the copied timestamps.
    copied.put_at(1150, &["a"]);
    assert_eq!(left(&copied), 50);
    copied.put_at(1300, &["a"]);
    assert_eq!(copied.revisions_at(1299, 1300), [Some(202), Some(203)]);
}

#[test]
fn versions_are_listed_from_the_newest_to_the_oldest_readable_one() {
    let mut bench = Bench::new();
    for value in ["1", "2", "3"] {
        bench.put("a", value);
        bench.put("b", value);
    }
    bench.delete("a");
    bench.put("a", "4");
    let all = Revision::first_of(i64::MAX);
    assert_eq!(bench.versions("a", all), "9:4 8:- 6:3 4:2 2:1");
    assert_eq!(bench.versions("b", all), "7:3 5:2 3:1");
    assert_eq!(bench.versions("c", all), "");
    assert_eq!(bench.versions("a", Revision::first_of(6)), "4:2 2:1");
    for (compacted, expected) in [
        (5, "9:4 8:- 6:3 4:2"),
        (6, "9:4 8:- 6:3"),
        (7, "9:4 8:- 6:3"),
        (8, "9:4"),
        (9, "9:4"),
    ] {
        bench.compact(compacted).unwrap();
        assert_eq!(bench.versions("a", all), expected, "at {compacted}");
        bench.compact_fully();
        assert_eq!(bench.versions("a", all), expected, "removed to {compacted}");
        assert_eq!(bench.versions("a", Revision::first_of(compacted)), "");
    }
}

#[test]
fn compacted_history_is_kept_while_a_read_in_progress_needs_it() {
    let mut bench = Bench::new();
    for number in 2..=40 {
        bench.put(["a", "b", "c"][number % 3], &number.to_string());
    }
    let before = bench.view();
    let expected_events = |from| {
        events(
            &before,
            KeyRange::From(b"\0"),
            from,
            EventLimits::default(),
            true,
        )
        .unwrap()
    };
    bench.compact(5).unwrap();
    bench.compact_fully();
    bench.store.keep_from(12);
    bench.compact(30).unwrap();
    bench.tidy_fully();
    assert!(bench.view().compaction_pending(), "it waits for the reader");
    let request = RangeRequest {
        revision: 12,
        ..all()
    };
    assert_eq!(
        bench.range(&request),
        Err(ApiError::Compacted),
        "a new reader"
    );
    let resumed = bench.view().resumed(12);
    assert_eq!(
        show(&resumed.range(&request).unwrap().kvs),
        show(&before.range(&request).unwrap().kvs)
    );
    let read = |view, from| {
        events(
            view,
            KeyRange::From(b"\0"),
            from,
            EventLimits::default(),
            true,
        )
    };
    assert_eq!(read(&resumed, 12), Ok(expected_events(12)));
    assert_eq!(read(&resumed, 10), Err(ApiError::Compacted));
    // The reader advances, and then finishes.
    bench.store.keep_from(20);
    bench.tidy_fully();
    let resumed = bench.view().resumed(20);
    assert_eq!(read(&resumed, 20), Ok(expected_events(20)));
    assert_eq!(read(&resumed, 18), Err(ApiError::Compacted));
    let resumed = bench.view().resumed(18);
    assert_eq!(
        read(&resumed, 19),
        Err(ApiError::Compacted),
        "it is removed"
    );
    bench.store.keep_from(i64::MAX);
    bench.tidy_fully();
    assert!(!bench.view().compaction_pending());
    let resumed = bench.view().resumed(20);
    assert_eq!(read(&resumed, 20), Err(ApiError::Compacted));
    assert_eq!(resumed.compacted(), 30);
}

#[test]
fn one_write_with_a_wrong_clock_loses_only_its_own_timestamp() {
    for wrong in [1, 40_000_000] {
        let mut bench = Bench::new();
        let times = bench.put_by_leader([5000, 5001, wrong, 5001, 5004, 5003]);
        assert_eq!(times, [5000, 5001, 0, 5001, 5004, 5004]);
        assert_eq!(bench.revisions_at(5000, 5002), [2, 5, 5].map(Some));
    }
    let mut bench = Bench::new();
    assert_eq!(
        bench.put_by_leader([5000, 40_000_000, 5004]),
        [5000, 0, 5004]
    );
    assert_eq!(bench.revisions_at(5003, 5004), [None, Some(4)]);
}

#[test]
fn a_clock_set_back_is_trusted_after_running_for_the_span_of_the_future_timestamps_or_10_minutes() {
    let mut bench = Bench::new();
    let times = bench.put_by_leader([100, 9000, 9030, 200, 229]);
    assert_eq!(times, [100, 9000, 9030, 0, 0]);
    assert_eq!(bench.put_by_leader([230]), [100, 0, 0, 0, 0, 230]);

    let mut bench = Bench::new();
    let times = bench.put_by_leader([9000, 90_000, 200, 799]);
    assert_eq!(times, [9000, 90_000, 0, 0]);
    assert_eq!(bench.put_by_leader([800]), [0, 0, 0, 0, 800]);
}

#[test]
fn a_local_clock_far_behind_the_stored_timestamps_never_replaces_them() {
    let mut bench = Bench::new();
    bench.put_at(9000, &["a"]);
    bench.put_at(100, &["a"]);
    assert_eq!(bench.put_by_leader([]), [9000, 9000]);
}
