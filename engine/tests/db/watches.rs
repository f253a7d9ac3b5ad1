//! A watch of a `Db` returns each change of its keys once, in order.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use varve_engine::db::{Db, DbError, Keys, Options, Watch, WriteBatch};
use varve_engine::{ApiError, EventKind};

fn next_revision(watch: &mut Watch<'_>) -> Option<i64> {
    let event = watch.next_within(Duration::ZERO).unwrap();
    event.map(|it| it.kv.mod_revision)
}

#[test]
fn a_watch_gets_old_and_new_changes_of_its_keys_also_within_a_long_revision() {
    const KEYS: usize = 2500;
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(&dir, Options::default()).unwrap();
    let key = |number: usize| format!("a/{number:04}").into_bytes();
    let first = db.put(key(0), "old").unwrap();
    let watch = db.watch(Keys::prefix("a/"), first);
    let events = std::thread::scope(|threads| {
        threads.spawn(|| {
            for number in 1..KEYS {
                let mut batch = WriteBatch::new();
                batch.put("b", "other").unwrap();
                batch.put(key(number), "new").unwrap();
                drop(db.submit(&batch).unwrap());
            }
            db.delete_range(..).unwrap();
        });
        Vec::from_iter(watch.take(2 * KEYS).map(Result::unwrap))
    });
    let kinds = [EventKind::Put, EventKind::Delete];
    let expected = kinds.map(|kind| (0..KEYS).map(move |number| (kind, key(number))));
    let found = events.iter().map(|it| (it.kind, it.kv.key.clone()));
    assert!(found.eq(expected.into_iter().flatten()));
    assert!(events.is_sorted_by_key(|it| it.kv.mod_revision));
}

#[test]
fn a_watch_begins_at_the_next_change_or_at_a_future_revision() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(&dir, Options::default()).unwrap();
    let old = db.put("a", "").unwrap();
    let mut watches = [0, old + 2].map(|revision| db.watch(.., revision));
    assert_eq!(watches.each_mut().map(next_revision), [None, None]);
    db.put("a", "").unwrap();
    assert_eq!(watches.each_mut().map(next_revision), [Some(old + 1), None]);
    db.put("a", "").unwrap();
    assert_eq!(watches.each_mut().map(next_revision), [Some(old + 2); 2]);
}

#[test]
fn writes_of_other_keys_do_not_prolong_a_wait() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(&dir, Options::default()).unwrap();
    let has_returned = AtomicBool::new(false);
    std::thread::scope(|threads| {
        threads.spawn(|| {
            while !has_returned.load(Ordering::Relaxed) {
                db.put("other", "").unwrap();
            }
        });
        let mut watch = db.watch(Keys::prefix("a"), 1);
        let event = watch.next_within(Duration::from_millis(20));
        has_returned.store(true, Ordering::Relaxed);
        assert!(event.unwrap().is_none());
    });
}

#[test]
fn a_watch_ends_with_an_error_if_it_has_missed_changes_or_none_can_come() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(&dir, Options::default()).unwrap();
    let first = db.put("a", "1").unwrap();
    let second = db.put("a", "2").unwrap();
    db.compact(second).unwrap();
    let missed = Vec::from_iter(db.watch(.., first));
    assert!(matches!(
        missed[..],
        [Err(DbError::Api(ApiError::Compacted))]
    ));
    db.close().unwrap();

    let db = Db::open_read_only(&dir, Options::default()).unwrap();
    let all = Vec::from_iter(db.watch(.., second));
    assert!(matches!(all[..], [Ok(_), Err(DbError::ReadOnly)]));
}
