//! Single commands of a sole member that meet a damaged leaf of keys.

use varve_types::{
    ApiError, Command, Compare, CompareTarget, DeleteRangeRequest, KeyRange, LeaseGrantRequest,
    LeaseRevokeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

use super::stores::{Damaged, Kind, Open};
use super::{copy_of, key, pages, random_bytes};
use crate::common::{TIMEOUT, command, propose};

const LAST: usize = 999;

/// Returns a member with a checkpoint of 1,000 keys, and the leaf of its first key.
fn member(dir: &std::path::Path) -> (Open, u64) {
    let store = Kind::Member.open(dir);
    for number in 0..=LAST {
        store.apply(&command(&key(number), b"old")).unwrap();
    }
    store.checkpoint();
    let file = Kind::Member.store_file(dir);
    (store, pages::first_leaf(&file, 1))
}

fn put<'a>(key: &'a [u8]) -> RequestOp<'a> {
    RequestOp::Put(PutRequest::new(key, b"new"))
}

fn txn<'a>(compare: Vec<Compare<'a>>, success: Vec<RequestOp<'a>>) -> Command<'a> {
    let failure = Vec::new();
    Command::Txn(TxnRequest {
        compare,
        success,
        failure,
    })
}

#[test]
fn only_the_command_that_needs_a_lost_key_is_refused_and_no_replay_revives_it() {
    let dir = tempfile::tempdir().unwrap();
    let (store, leaf) = member(dir.path());
    store.close();
    pages::zero(&Kind::Member.store_file(dir.path()), leaf);
    let store = Kind::Member.open(dir.path());
    let Open::Member(node) = &store else {
        unreachable!()
    };
    let keys = [0, 700, 800, LAST].map(key);
    let commands = [
        command(&keys[1], b"new"),
        txn(Vec::new(), vec![put(&keys[2]), put(&keys[0])]),
        command(&keys[3], b"new"),
    ];
    let replies = propose(node.handle(), &commands).recv_timeout(TIMEOUT);
    let replies = replies.unwrap().unwrap().replies;
    let outcomes = Vec::from_iter(replies.into_iter().map(|it| (it.revision, it.result.err())));
    let refused = Some(ApiError::StoreDamaged);
    assert_eq!(outcomes, [(1002, None), (1002, refused), (1003, None)]);

    let killed = copy_of(dir.path());
    let store = Kind::Member.open(killed.path());
    assert_eq!(store.get(&keys[2]).unwrap().unwrap(), b"old");
    assert_eq!(store.view().unwrap().revision(), 1003);
}

#[test]
fn a_compaction_goes_on_after_an_announced_deletion_has_met_a_lost_leaf() {
    let dir = tempfile::tempdir().unwrap();
    let (store, leaf) = member(dir.path());
    store.close();
    pages::zero(&Kind::Member.store_file(dir.path()), leaf);
    let store = Kind::Member.open(dir.path());
    let all = DeleteRangeRequest {
        range_end: b"l",
        ..DeleteRangeRequest::key(b"k")
    };
    let deletion = Command::DeleteRange(all);
    let announcement = TxnRequest {
        failure: vec![RequestOp::DeleteRange(all)],
        ..TxnRequest::default()
    };
    store.apply(&Command::Txn(announcement)).unwrap();
    assert_eq!(store.apply(&deletion), Err(Damaged));
    store.compact();
}

#[test]
fn after_a_replay_over_a_lost_leaf_each_key_has_its_acknowledged_value_or_fails() {
    let dir = tempfile::tempdir().unwrap();
    let (store, leaf) = member(dir.path());
    let keys = [0, 1, 2, 500, 700, 800, LAST].map(key);
    let is_old = Compare::equal(&keys[1], CompareTarget::Value(b"old"));
    let is_of_first_txn = Compare::equal(&keys[4], CompareTarget::Mod(1002));
    let deletion = DeleteRangeRequest {
        range_end: &keys[3],
        ..DeleteRangeRequest::key(&keys[2])
    };
    for command in [
        txn(Vec::new(), vec![put(&keys[0]), put(&keys[4])]),
        txn(vec![is_old], vec![put(&keys[5])]),
        Command::DeleteRange(deletion),
        txn(vec![is_of_first_txn], vec![put(&keys[6])]),
    ] {
        store.apply(&command).unwrap();
    }
    let killed = copy_of(dir.path());
    pages::zero(&Kind::Member.store_file(killed.path()), leaf);

    let store = Kind::Member.open(killed.path());
    let found = [0, 499, 500, 700, 800, LAST].map(|number| store.get(&key(number)));
    let has = |value: &[u8]| Ok(Some(value.to_vec()));
    let expected = [
        Err(Damaged),
        Ok(None),
        has(b"old"),
        has(b"new"),
        Err(Damaged),
        has(b"new"),
    ];
    assert_eq!(found, expected);
    assert_eq!(store.view().unwrap().revision(), 1005);

    let overwrite = txn(Vec::new(), vec![put(&keys[5])]);
    store.apply(&overwrite).unwrap();
    assert_eq!(store.get(&keys[5]), has(b"new"));
    let while_lost = store.view().unwrap().get_at(&keys[5], 1004, |_| ());
    assert!(while_lost.unwrap_err().is_damage());
}

#[test]
fn a_replayed_write_is_not_dropped_because_a_guessed_revision_has_moved_its_condition() {
    for kind in [Kind::Member, Kind::Db] {
        let dir = tempfile::tempdir().unwrap();
        let store = kind.open(dir.path());
        for number in 0..=LAST {
            store.apply(&command(&key(number), b"old")).unwrap();
        }
        let store = store.reopened(kind, dir.path());
        let leaf = pages::first_leaf(&kind.store_file(dir.path()), 1);
        let keys = [0, 700, 800].map(key);
        let has = |key, revision| vec![Compare::equal(key, CompareTarget::Mod(revision))];
        for command in [
            txn(has(&keys[0], 1), vec![put(&keys[0])]),
            command(&keys[1], b"between"),
            txn(has(&keys[1], 1002), vec![put(&keys[1])]),
            txn(has(&keys[2], 801), vec![put(&keys[2])]),
        ] {
            store.apply(&command).unwrap();
        }
        assert_eq!(store.get(&keys[1]).unwrap().unwrap(), b"new");
        let killed = copy_of(dir.path());
        pages::zero(&kind.store_file(killed.path()), leaf);

        let store = kind.open(killed.path());
        assert_eq!(store.get(&keys[1]), Err(Damaged));
        assert_eq!(store.get(&keys[2]).unwrap().unwrap(), b"old");
    }
}

#[test]
fn no_replayed_write_after_that_of_a_lost_key_is_dropped_silently() {
    const LEASE: i64 = 7;
    let [lost, marked, last] = [0, 700, 800].map(key);
    let leased = PutRequest {
        lease: LEASE,
        ..PutRequest::new(&marked, b"leased")
    };
    let next_writes = [
        Command::DeleteRange(DeleteRangeRequest::key(&marked)),
        Command::LeaseRevoke(LeaseRevokeRequest { id: LEASE }),
        command(&marked, b"plain"),
    ];
    for (kind, next) in [Kind::Member, Kind::Db]
        .into_iter()
        .flat_map(|kind| next_writes.iter().map(move |next| (kind, next)))
    {
        let dir = tempfile::tempdir().unwrap();
        let store = kind.open(dir.path());
        for number in 0..=LAST {
            store.apply(&command(&key(number), b"old")).unwrap();
        }
        let grant = LeaseGrantRequest {
            id: LEASE,
            ttl: 600,
        };
        store.apply(&Command::LeaseGrant(grant)).unwrap();
        let store = store.reopened(kind, dir.path());
        let leaf = pages::first_leaf(&kind.store_file(dir.path()), 1);
        let has = |key, target| vec![Compare::equal(key, target)];
        for command in [
            txn(
                has(&lost, CompareTarget::Version(1)),
                vec![RequestOp::Put(leased)],
            ),
            next.clone(),
            command(&last, b"between"),
            txn(has(&last, CompareTarget::Mod(1004)), vec![put(&last)]),
        ] {
            store.apply(&command).unwrap();
        }
        let killed = copy_of(dir.path());
        pages::zero(&kind.store_file(killed.path()), leaf);

        let store = kind.open(killed.path());
        assert_eq!(store.get(&marked), Err(Damaged), "{next:?}");
        assert_eq!(store.get(&last).unwrap().unwrap(), b"new", "{next:?}");
    }
}

#[test]
fn a_snapshot_fails_until_lost_history_is_compacted() {
    let dir = tempfile::tempdir().unwrap();
    member(dir.path()).0.close();
    let file = Kind::Member.store_file(dir.path());
    for leaf in &pages::kinds(&file, Kind::Member.trees())["leaf of UNDO_LOG"] {
        pages::zero(&file, *leaf);
    }
    let store = Kind::Member.open(dir.path());
    store.apply(&command(&key(0), b"new")).unwrap();
    assert!(!store.has_snapshot());
    assert!(store.view().unwrap().hash_at(500).is_err());
    store.compact();
    assert!(store.has_snapshot());
    store.close();
    assert!(Kind::Member.open(dir.path()).is_intact());
}

#[test]
fn a_scan_never_leaves_out_a_long_key_whose_page_is_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let store = Kind::Member.open(dir.path());
    let long = [b'M'; 2000];
    store.apply(&command(&long, b"")).unwrap();
    store.checkpoint();
    store.close();
    let file = Kind::Member.store_file(dir.path());
    pages::zero(&file, pages::first_leaf(&file, 7));
    let store = Kind::Member.open(dir.path());
    store.apply(&command(b"short", b"")).unwrap();
    assert_eq!(
        (store.get(b"short"), store.get(&long)),
        (Ok(Some(Vec::new())), Err(Damaged))
    );
    let count = store.view().unwrap().count(KeyRange::From(b"\0"), 0);
    assert!(count.unwrap_err().is_damage());
}

#[test]
fn a_rescue_copies_the_long_keys_beside_a_damaged_leaf_of_them() {
    let dir = tempfile::tempdir().unwrap();
    let store = Kind::Member.open(dir.path());
    let long = Vec::from_iter((b'a'..=b'h').map(|byte| [byte; 2106]));
    let mut keys = Vec::from_iter(long.iter().map(|key| &key[..]));
    keys.push(b"short");
    for key in &keys {
        store.apply(&command(key, b"value")).unwrap();
    }
    store.checkpoint();
    store.close();
    let file = Kind::Member.store_file(dir.path());
    pages::zero(&file, pages::first_leaf(&file, 7));
    let (losses, values) = Kind::Member.rescue(dir.path(), &keys[2..]);
    assert_eq!((losses, values), (1, vec![Some(b"value".to_vec()); 7]));
}

#[test]
fn a_replayed_condition_on_a_damaged_value_does_not_leave_the_former_fields_of_its_key() {
    let value = random_bytes(1, 3000);
    for key in [&b"lock"[..], &[b'l'; 2100]] {
        let dir = tempfile::tempdir().unwrap();
        let store = Kind::Member.open(dir.path());
        let grant = LeaseGrantRequest { id: 7, ttl: 600 };
        store.apply(&Command::LeaseGrant(grant)).unwrap();
        let mut leased = PutRequest::new(key, &value);
        leased.lease = 7;
        store.apply(&Command::Put(leased)).unwrap();
        let store = store.reopened(Kind::Member, dir.path());
        let is_unchanged = Compare::equal(key, CompareTarget::Value(&value));
        let replace = txn(vec![is_unchanged], vec![put(key)]);
        store.apply(&replace).unwrap();
        let crashed = copy_of(dir.path());
        pages::flip_within(&Kind::Member.store_file(crashed.path()), &value);

        let store = Kind::Member.open(crashed.path());
        let view = store.view().unwrap();
        let mut request = RangeRequest::new(key, b"");
        request.keys_only = true;
        assert!(view.range(&request).unwrap_err().is_damage());
        for range in [KeyRange::One(key), KeyRange::From(b"a")] {
            assert!(view.count(range, 0).unwrap_err().is_damage());
        }
        assert_eq!(view.count(KeyRange::From(b"m"), 0).unwrap(), 0);
        store.apply(&command(key, b"again")).unwrap();
        let revoke = LeaseRevokeRequest { id: 7 };
        store.apply(&Command::LeaseRevoke(revoke)).unwrap();
        let count = store.view().unwrap().count(KeyRange::From(b"a"), 0);
        assert_eq!(count.unwrap(), 1);
        drop(view);
        store.apply(&command(b"other", b"")).unwrap();
        store.compact();
        store.view().unwrap().check().unwrap();
    }
}

/// Returns a directory whose replay marks the keys `marked` and `more` as lost. The first existed at revision 3.
fn with_mark(kind: Kind) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    let store = kind.open(dir.path());
    let value = random_bytes(1, 3000);
    store.apply(&command(b"condition", &value)).unwrap();
    store.apply(&command(b"marked", b"old")).unwrap();
    let store = store.reopened(kind, dir.path());
    let is_unchanged = Compare::equal(b"condition", CompareTarget::Value(&value));
    (store.apply(&txn(vec![is_unchanged], vec![put(b"marked"), put(b"more")]))).unwrap();
    let killed = copy_of(dir.path());
    pages::flip_within(&kind.store_file(killed.path()), &value);
    killed
}

#[test]
fn after_a_put_or_deletion_of_a_lost_key_no_older_revision_takes_it_for_absent() {
    let prefix = DeleteRangeRequest {
        range_end: b"n",
        ..DeleteRangeRequest::key(b"m")
    };
    for kind in [Kind::Member, Kind::Db] {
        for (write, value) in [
            (command(b"marked", b"again"), Some(b"again".to_vec())),
            (
                Command::DeleteRange(DeleteRangeRequest::key(b"marked")),
                None,
            ),
            (Command::DeleteRange(prefix), None),
        ] {
            let dir = with_mark(kind);
            let store = kind.open(dir.path());
            assert_eq!(store.get(b"marked"), Err(Damaged));
            store.apply(&write).unwrap();
            assert_eq!(store.get(b"marked"), Ok(value));
            let other = Command::DeleteRange(DeleteRangeRequest::key(b"more"));
            store.apply(&other).unwrap();
            let view = store.view().unwrap();
            for (revision, keys_only) in [(3, false), (3, true), (4, false), (4, true)] {
                let mut request = RangeRequest::new(b"m", b"n");
                request.revision = revision;
                request.keys_only = keys_only;
                assert!(view.range(&request).unwrap_err().is_damage());
            }
            drop(view);
            store.apply(&command(b"condition", b"")).unwrap();
            store.apply(&command(b"other", b"")).unwrap();
            store.compact();
            assert!(store.has_snapshot());
            store.view().unwrap().check().unwrap();
        }
    }
}

#[test]
fn each_start_reports_a_lost_key_as_damage() {
    let dir = with_mark(Kind::Member);
    let store = Kind::Member.open(dir.path());
    store.apply(&command(b"condition", b"")).unwrap();
    store.apply(&command(b"other", b"")).unwrap();
    store.compact();
    store.vacuum();
    let Open::Member(node) = store.reopened(Kind::Member, dir.path()) else {
        unreachable!()
    };
    let damage = node.handle().backend().damage();
    assert!(damage.first.unwrap().contains("\"marked\" is lost"));
}
