//! Damage to the keys that exceed the engine's limit, and its cost for the other keys.

use std::path::Path;

use varve_types::{
    Command, DeleteRangeRequest, KeyRange, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
    RequestOp, TxnRequest,
};

use super::stores::{Damaged, Kind, Open};
use super::{copy_of, key, pages, random_bytes};
use crate::common::command;

const LEASE: i64 = 7;
/// A value in the value log, and one in pages of its own.
const VALUE_LENGTHS: [usize; 2] = [100, 3000];

pub(super) fn long_key(number: usize) -> Vec<u8> {
    let mut key = key(number);
    key.resize(3000, b'L');
    key
}

pub(super) fn delete_all() -> Command<'static> {
    Command::DeleteRange(DeleteRangeRequest {
        range_end: b"l",
        ..DeleteRangeRequest::key(b"k")
    })
}

/// Returns a reopened store with `short` short keys and three long ones, which all have a lease. Also returns the
/// value of the first long key.
pub(super) fn filled(dir: &Path, short: usize, value_length: usize) -> (Open, Vec<u8>) {
    let store = Kind::Member.open(dir);
    let grant = LeaseGrantRequest {
        id: LEASE,
        ttl: 600,
    };
    store.apply(&Command::LeaseGrant(grant)).unwrap();
    let values = [0, 1, 2].map(|seed| random_bytes(seed, value_length));
    let long = (0..3).map(|number| (long_key(short + number), &values[number][..]));
    let entries = Vec::from_iter((0..short).map(|it| (key(it), &b"old"[..])).chain(long));
    let put = |(key, value)| {
        RequestOp::Put(PutRequest {
            lease: LEASE,
            ..PutRequest::new(key, value)
        })
    };
    for part in entries.chunks(100) {
        let txn = TxnRequest {
            success: part.iter().map(|it| put((&it.0[..], it.1))).collect(),
            ..TxnRequest::default()
        };
        store.apply(&Command::Txn(txn)).unwrap();
    }
    let [first, ..] = values;
    (store.reopened(Kind::Member, dir), first)
}

fn count(store: &Open) -> Result<u64, Damaged> {
    let count = store.view().unwrap().count(KeyRange::From(b"\0"), 0);
    count.map(|count| count as u64).map_err(|_| Damaged)
}

#[test]
fn a_long_key_with_a_damaged_value_can_be_overwritten_deleted_and_expired() {
    let revoke = Command::LeaseRevoke(LeaseRevokeRequest { id: LEASE });
    for value_length in VALUE_LENGTHS {
        // So many keys are deleted in the background.
        for short in [3, 1500] {
            let damaged = long_key(short);
            for (write, left) in [
                (command(&damaged, b"new"), short as u64 + 3),
                (delete_all(), 0),
                (revoke.clone(), 0),
            ] {
                let dir = tempfile::tempdir().unwrap();
                let (store, value) = filled(dir.path(), short, value_length);
                store.close();
                pages::flip_within(&Kind::Member.store_file(dir.path()), &value);
                let store = Kind::Member.open(dir.path());
                assert_eq!(store.get(&damaged), Err(Damaged));
                store.apply(&write).unwrap();
                assert_eq!(count(&store), Ok(left));
                store.apply(&command(b"other", b"")).unwrap();
                store.compact();
                assert!(store.has_snapshot(), "{value_length}, {short}, {left}");
                store.view().unwrap().check().unwrap();
            }
        }
    }
}

#[test]
fn a_replayed_deletion_spares_no_key_because_of_a_long_key_with_a_damaged_value() {
    for value_length in VALUE_LENGTHS {
        let dir = tempfile::tempdir().unwrap();
        let (store, value) = filled(dir.path(), 3, value_length);
        store.apply(&delete_all()).unwrap();
        let killed = copy_of(dir.path());
        pages::flip_within(&Kind::Member.store_file(killed.path()), &value);
        assert_eq!(count(&Kind::Member.open(killed.path())), Ok(0));
    }
}

#[test]
fn no_replayed_write_of_a_short_key_is_dropped_because_a_leaf_of_long_keys_is_damaged() {
    let short = key(1);
    for write in [
        Command::DeleteRange(DeleteRangeRequest::key(&short)),
        delete_all(),
        Command::LeaseRevoke(LeaseRevokeRequest { id: LEASE }),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let (store, _) = filled(dir.path(), 3, 100);
        store.apply(&write).unwrap();
        let revision = store.view().unwrap().revision();
        let file = Kind::Member.store_file(dir.path());
        for leaf in &pages::kinds(&file, Kind::Member.trees())["leaf of tree 7"] {
            let killed = copy_of(dir.path());
            pages::zero(&Kind::Member.store_file(killed.path()), *leaf);
            let store = Kind::Member.open(killed.path());
            let is_gone = |key: &[u8]| matches!(store.get(key), Ok(None) | Err(Damaged));
            assert!(is_gone(&short), "{write:?}, leaf {leaf}");
            if !matches!(write, Command::DeleteRange(it) if it.key == short) {
                assert!((3..6).all(|number| is_gone(&long_key(number))));
            } else {
                assert_eq!(store.get(&short), Ok(None));
            }
            assert_eq!(store.view().unwrap().revision(), revision);
        }
    }
}

#[test]
fn a_replayed_put_of_a_new_long_key_is_applied_or_reported_whichever_leaf_is_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = filled(dir.path(), 3, 100);
    let new = [b'A'; 3000];
    store.apply(&command(&new, b"new")).unwrap();
    let file = Kind::Member.store_file(dir.path());
    for leaf in &pages::kinds(&file, Kind::Member.trees())["leaf of tree 7"] {
        let killed = copy_of(dir.path());
        pages::zero(&Kind::Member.store_file(killed.path()), *leaf);
        let store = Kind::Member.open(killed.path());
        let counted = store
            .view()
            .unwrap()
            .count(KeyRange::Between(b"A", b"B"), 0);
        match store.get(&new) {
            Ok(value) => assert_eq!(value.unwrap(), b"new"),
            Err(Damaged) => assert!(counted.unwrap_err().is_damage()),
        }
    }
}

#[test]
fn a_compaction_finishes_whichever_leaf_of_long_keys_is_damaged() {
    let dir = tempfile::tempdir().unwrap();
    let (store, _) = filled(dir.path(), 3, 100);
    for number in 10..18 {
        store.apply(&command(&long_key(number), b"old")).unwrap();
    }
    let deleted = long_key(14);
    let deletion = Command::DeleteRange(DeleteRangeRequest::key(&deleted));
    store.apply(&deletion).unwrap();
    store.close();
    let file = Kind::Member.store_file(dir.path());
    for leaf in &pages::kinds(&file, Kind::Member.trees())["leaf of tree 7"] {
        // The deletion is at the compacted revision, or below it.
        for later_puts in 0..2 {
            let copy = copy_of(dir.path());
            pages::zero(&Kind::Member.store_file(copy.path()), *leaf);
            let store = Kind::Member.open(copy.path());
            for _ in 0..later_puts {
                store.apply(&command(b"other", b"")).unwrap();
            }
            store.compact();
            assert!(matches!(store.get(&deleted), Ok(None) | Err(Damaged)));
        }
    }
}
