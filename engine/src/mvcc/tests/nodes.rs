//! Puts and leases as the `/v2` API uses them.

use varve_types::{
    Action, ApiError, Command, DeleteRangeRequest, Event, EventKind, LeaseExpireRequest,
    LeaseGrantRequest, NodePut, PutRequest, RequestOp, TxnRequest,
};

use super::super::{CommandResponse, EventLimits, LiveEvents, Revision};
use super::{ALL, BatchOptions, Bench, put};

/// Expires a lease as the leader does.
fn expire(bench: &mut Bench, id: i64) {
    let ids = vec![id];
    bench.done(&Command::LeaseExpire(LeaseExpireRequest { term: 1, ids }));
}

fn put_of(key: &str, lease: i64, ttl: i64) -> PutRequest<'_> {
    let node = NodePut {
        ttl,
        ..NodePut::default()
    };
    PutRequest {
        lease,
        node,
        ..put(key, "v")
    }
}

fn put_for(bench: &mut Bench, key: &str, lease: i64, ttl: i64) -> Result<i64, ApiError> {
    let done = bench.put_with(put_of(key, lease, ttl));
    done.map(|_| bench.revision())
}

#[test]
fn a_lease_created_by_a_put_is_revoked_with_its_key() {
    let mut bench = Bench::new();
    assert_eq!(put_for(&mut bench, "a", 5, 60), Ok(2));
    assert_eq!(put_for(&mut bench, "b", 5, 60), Err(ApiError::LeaseExists));
    assert_eq!(put_for(&mut bench, "b", 0, 60), Err(ApiError::LeaseExists));
    assert_eq!(
        put_for(&mut bench, "b", 5, 0),
        Err(ApiError::LeaseNotFound),
        "it is no lease for others"
    );
    assert_eq!(bench.view().lease_ttl(5).unwrap(), Some(60));
    bench.check();
    assert_eq!(put_for(&mut bench, "a", 6, 9), Ok(3));
    assert_eq!(bench.view().lease_ttl(5).unwrap(), None);
    expire(&mut bench, 6);
    assert_eq!(bench.dump(0), "");
    assert_eq!(bench.view().lease_hash(), 0);
    bench.check();
}

#[test]
fn a_txn_attaches_a_lease_created_by_a_put_to_only_one_key() {
    let mut bench = Bench::new();
    put_for(&mut bench, "a", 5, 60).unwrap();
    let all = RequestOp::DeleteRange(DeleteRangeRequest::new(b"a", b"\0"));
    let put = |key, lease, ttl| RequestOp::Put(put_of(key, lease, ttl));
    for (success, error) in [
        (
            vec![put("b", 6, 60), put("c", 6, 60)],
            ApiError::LeaseExists,
        ),
        (vec![all, put("a", 5, 0)], ApiError::LeaseNotFound),
    ] {
        let txn = TxnRequest {
            success,
            ..TxnRequest::default()
        };
        assert_eq!(bench.txn(txn), Err(error));
    }
}

#[test]
fn a_v2_directory_expires_with_its_content_in_one_revision() {
    let mut bench = Bench::new();
    for key in ["/a", "/a/b", "/a/b/c", "/a0"] {
        bench.put(key, "v");
    }
    put_for(&mut bench, "/a/", 5, 60).unwrap();
    put_for(&mut bench, "/a/b/d", 6, 60).unwrap();
    let before = bench.revision();
    expire(&mut bench, 5);
    assert_eq!(bench.revision(), before + 1);
    assert_eq!(bench.dump(0), "/a=v /a0=v");
    assert_eq!(bench.view().lease_hash(), 0, "the lease of /a/b/d is left");
    bench.check();
}

#[test]
fn a_v2_directory_that_expires_together_with_a_large_lease_is_deleted_with_its_content() {
    let mut bench = Bench::new();
    let grant = LeaseGrantRequest { id: 7, ttl: 60 };
    bench.done(&Command::LeaseGrant(grant));
    for number in 0..10_001 {
        put_for(&mut bench, &format!("k{number}"), 7, 0).unwrap();
    }
    put_for(&mut bench, "/d/", 5, 60).unwrap();
    bench.put("/d/file", "v");
    let ids = vec![7, 5];
    let expire = Command::LeaseExpire(LeaseExpireRequest { term: 1, ids });
    while bench.apply(&expire).result == Ok(CommandResponse::LeaseEnd { more: true }) {
        bench.check();
    }
    assert_eq!(bench.dump(0), "");
    assert_eq!(bench.view().lease_hash(), 0);
    bench.check();
}

#[test]
fn v2_in_order_keys_are_named_by_their_revision() {
    let mut bench = Bench::new();
    let zeros = format!("/q/{}", "0".repeat(20));
    let node = NodePut {
        in_order: true,
        ..NodePut::default()
    };
    let in_order = PutRequest {
        node,
        ..put(&zeros, "v")
    };
    bench.put_with(in_order).unwrap();
    bench.put("/q/00000000000000000004", "taken");
    assert_eq!(bench.put_with(in_order), Err(ApiError::InOrderKey));
    let keys = "/q/00000000000000000002=v /q/00000000000000000004=taken";
    assert_eq!(bench.dump(0), keys);
    let bad = PutRequest {
        node,
        ..put("/q", "v")
    };
    assert_eq!(bench.put_with(bad), Err(ApiError::InOrderKey));
    bench.check();
}

#[test]
fn recreating_a_key_resets_the_create_revision() {
    let mut bench = Bench::new();
    bench.put("a", "1");
    bench.put("a", "2");
    let node = NodePut {
        is_new: true,
        ..NodePut::default()
    };
    let new = PutRequest {
        node,
        prev_kv: true,
        ..put("a", "3")
    };
    let before = bench.put_with(new).unwrap().prev_kv.unwrap();
    assert_eq!((before.create_revision, before.version), (2, 2));
    bench.put("a", "4");
    let found = |kv: varve_types::KeyValueRef<'_>| (kv.create_revision, kv.version);
    assert_eq!(bench.view().get(b"a", found).unwrap(), Some((4, 2)));
    assert_eq!(bench.view().get_at(b"a", 3, found).unwrap(), Some((2, 2)));
    bench.check();
}

/// Live watchers and watchers that replay old events must receive the same events.
#[test]
fn live_and_replayed_events_carry_the_same_v2_action() {
    let mut bench = Bench::new();
    let node = NodePut {
        action: Action::Create,
        ttl: 60,
        ..NodePut::default()
    };
    let create = Command::Put(PutRequest {
        node,
        lease: 5,
        ..put("/a/", "")
    });
    let child = Command::Put(put("/a/b", ""));
    let end = Command::LeaseExpire(LeaseExpireRequest {
        term: 1,
        ids: vec![5],
    });
    let applied = bench.next();
    let options = BatchOptions {
        collect_events: true,
        ..BatchOptions::default()
    };
    let mut txn = bench.store.begin(options).unwrap();
    for command in [create, child, end] {
        txn.apply(&command).unwrap().result.unwrap();
    }
    let published = txn.publish(applied).unwrap();
    let LiveEvents::Batch(live) = published.events else {
        panic!("no live events");
    };
    let live: Vec<(Event, Action)> = live
        .iter()
        .map(|event| (event.to_owned(), event.action))
        .collect();
    let mut replayed = Vec::new();
    let from = Revision::first_of(2);
    let visit = &mut |event: varve_types::EventRef<'_>| {
        replayed.push((event.to_owned(), event.action));
        std::ops::ControlFlow::Continue(())
    };
    let view = bench.view();
    view.events(ALL, from, EventLimits::default(), true, visit)
        .unwrap();
    assert_eq!(live, replayed);
    let kinds = live.iter().map(|(event, action)| (event.kind, *action));
    let expected = [
        (EventKind::Put, Action::Create),
        (EventKind::Put, Action::Plain),
        (EventKind::Delete, Action::Expire),
        (EventKind::Delete, Action::Silent),
    ];
    assert!(kinds.eq(expected));
}
