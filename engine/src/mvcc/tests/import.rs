//! Tests of importing keys and their history from another store.

use varve_types::{EventKind, EventRef, KeyValue, KeyValueRef, LeaseGrantRequest};

use super::*;

/// Imports changes into a new store in batches of one revision each, and compacts it.
fn import(changes: &[Event], mut compacted: i64) -> Bench {
    let mut bench = Bench::new();
    for revision in changes.chunk_by(|a, b| a.kv.mod_revision == b.kv.mod_revision) {
        let applied = bench.next();
        let mut txn = bench.store.begin(BatchOptions::default()).unwrap();
        for event in revision {
            if !txn.import(&borrowed(event), compacted).unwrap() {
                compacted = event.kv.mod_revision;
            }
        }
        txn.end_revision();
        txn.publish(applied).unwrap();
    }
    if compacted > 0 {
        bench.compact(compacted).unwrap();
        while bench.compact_step(3) {}
    }
    bench
}

fn borrowed(event: &Event) -> EventRef<'_> {
    EventRef {
        kind: event.kind,
        kv: KeyValueRef::from(&event.kv),
        prev_kv: None,
        action: varve_types::Action::Plain,
    }
}

fn change(kind: EventKind, key: &str, create: i64, modified: i64, version: i64) -> Event {
    Event {
        kind,
        kv: KeyValue {
            key: key.into(),
            create_revision: create,
            mod_revision: modified,
            version,
            ..KeyValue::default()
        },
        prev_kv: None,
    }
}

/// A store with changes up to revision 60, some of them in one transaction.
fn example() -> Bench {
    let mut bench = Bench::new();
    for number in 0..58 {
        let key = format!("k{}", number * 7 % 10);
        match number % 9 {
            8 => drop(bench.delete_with(DeleteRangeRequest::new(b"k2", b"k6"))),
            _ => drop(bench.put(&key, &number.to_string())),
        }
    }
    bench
}

#[test]
fn an_imported_store_matches_its_source_at_every_revision() {
    let mut original = example();
    for compacted in [-1, 23, 27, 59] {
        if compacted > 0 {
            original.compact(compacted).unwrap();
        }
        let at_compacted = RangeRequest {
            revision: compacted.max(1),
            ..all()
        };
        let kvs = original.range(&at_compacted).unwrap().kvs;
        let older = kvs.into_iter().filter(|kv| kv.mod_revision < compacted);
        let mut changes: Vec<_> = older
            .map(|kv| Event {
                kind: EventKind::Put,
                kv,
                prev_kv: None,
            })
            .collect();
        changes.sort_by_key(|event| event.kv.mod_revision);
        changes.extend(original.events_from(compacted.max(1), false).unwrap());
        let copy = import(&changes, compacted);
        assert_eq!(copy.revision(), original.revision());
        for revision in compacted.max(1)..=original.revision() {
            let request = RangeRequest { revision, ..all() };
            assert_eq!(copy.range(&request), original.range(&request), "{revision}");
        }
        let events = |bench: &Bench| bench.events_from(compacted.max(1), true).unwrap();
        assert_eq!(events(&copy), events(&original));
        assert_eq!(copy.view().hash(), original.view().hash());
    }
}

#[test]
fn an_import_with_missing_versions_is_marked_compacted_up_to_the_gap() {
    use EventKind::{Delete, Put};
    let copy = import(
        &[
            change(Put, "a", 2, 2, 1),
            change(Put, "b", 3, 5, 4), // its first versions are missing
            change(Delete, "c", 0, 6, 0),
            change(Put, "a", 2, 7, 2),
        ],
        -1,
    );
    assert_eq!(copy.view().compacted(), 6);
    assert_eq!(copy.revision(), 7);
    assert_eq!(copy.dump(6), "a= b=");
    let kinds = copy.events_from(6, false).unwrap();
    let kinds: Vec<_> = kinds.iter().map(|event| event.kind).collect();
    assert_eq!(kinds, [Delete, Put]);
}

#[test]
fn an_import_refuses_invalid_changes() {
    use EventKind::Put;
    let mut bench = Bench::new();
    bench.put("a", "");
    let long = "k".repeat(varve_types::MAX_LONG_KEY_BYTES + 1);
    for (event, what) in [
        (change(Put, "a", 2, 2, 1), "out of order"),
        (change(Put, "", 3, 3, 1), "empty"),
        (change(Put, &long, 3, 3, 1), "too long"),
        (change(Put, "a", 4, 3, 1), "create revision"),
        (change(Put, "a", 3, 3, 0), "version"),
        (change(Put, "a", 3, i64::MAX, 1), "future revision"),
    ] {
        let mut txn = bench.store.begin(BatchOptions::default()).unwrap();
        let error = txn.import(&borrowed(&event), -1).unwrap_err().to_string();
        assert!(error.contains(what), "{error}");
    }
}

#[test]
fn an_import_reports_leases_that_keys_refer_to_but_that_were_never_granted() {
    let mut bench = Bench::new();
    let applied = bench.next();
    let mut txn = bench.store.begin(BatchOptions::default()).unwrap();
    for (id, key) in [(7, "a"), (-1, "b"), (7, "c"), (9, "d")] {
        let mut event = change(EventKind::Put, key, 2, 2, 1);
        event.kv.lease = id;
        txn.import(&borrowed(&event), -1).unwrap();
    }
    txn.end_revision();
    let grant = |id| Command::LeaseGrant(LeaseGrantRequest { id, ttl: 5 });
    txn.apply(&grant(9)).unwrap();
    assert_eq!(txn.missing_leases().unwrap(), [7, -1]);
    for id in [7, -1] {
        txn.apply(&grant(id)).unwrap();
    }
    assert_eq!(txn.missing_leases().unwrap(), []);
    txn.publish(applied).unwrap();
}

/// Imports what a compaction at `compacted` has left of a history, and checks the store.
fn import_rest(changes: &[(Event, i32)], compacted: i64) -> Bench {
    let mut bench = Bench::new();
    let applied = bench.next();
    let mut txn = bench.store.begin(BatchOptions::default()).unwrap();
    for (event, place) in changes {
        assert!(txn.import_at(&borrowed(event), *place, compacted).unwrap());
    }
    txn.end_revision();
    txn.publish(applied).unwrap();
    bench.compact(compacted).unwrap();
    while bench.compact_step(3) {}
    bench.store.check().unwrap();
    bench
}

#[test]
fn imports_taken_before_and_after_the_source_compacts_have_the_same_hash_and_size() {
    use EventKind::{Delete, Put};
    let all = [
        (change(Put, "a", 2, 2, 1), 0),
        (change(Put, "b", 2, 2, 1), 1),
        (change(Put, "c", 2, 2, 1), 2),
        (change(Delete, "a", 0, 3, 0), 0),
        (change(Put, "c", 2, 3, 2), 1),
        (change(Put, "b", 2, 4, 2), 0),
    ];
    let before = import_rest(&all, 3).view();
    let after = import_rest(&[all[1].clone(), all[4].clone(), all[5].clone()], 3).view();
    assert_eq!(after.hash(), before.hash());
    assert_eq!(after.hash_at(3).unwrap(), before.hash_at(3).unwrap());
    assert_eq!(after.bytes_in_use(), before.bytes_in_use());
}
