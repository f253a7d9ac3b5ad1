//! Waiting for a lock, and following an election.

use std::time::Duration;

use crate::common::http::{Answer, begin};
use crate::common::{Cluster, Member, wait_until};

use super::{post, readable, without_ids};

fn granted(member: &Member, ids: &[u32]) {
    for id in ids {
        assert_eq!(
            post(
                member,
                "lease/grant",
                &format!("{{\"ID\":{id},\"TTL\":600}}")
            )
            .0,
            200
        );
    }
}

fn queued(member: &Member) -> String {
    post(
        member,
        "kv/range",
        r#"{"key":'l/',"range_end":'l0',"count_only":true}"#,
    )
    .1
}

#[test]
fn a_released_lock_skips_a_waiter_that_has_disconnected() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    granted(member, &[1, 2, 3]);
    let lock = |lease: u32| readable(&format!("{{\"name\":'l',\"lease\":{lease}}}"), true);
    assert_eq!(post(member, "lock/lock", &lock(1)).0, 200);
    let port = member.client_port;
    let gone = begin(port, "POST", "/v3/lock/lock", &lock(2));
    wait_until("the second waits", || {
        queued(member).contains(r#""count":"2""#)
    });
    let waiting = begin(port, "POST", "/v3/lock/lock", &lock(3));
    wait_until("the third waits", || {
        queued(member).contains(r#""count":"3""#)
    });
    drop(gone);
    wait_until("the second gives up", || {
        queued(member).contains(r#""count":"2""#)
    });
    waiting
        .set_read_timeout(Some(Duration::from_millis(200)))
        .unwrap();
    assert!(waiting.peek(&mut [0]).is_err(), "the lock is held");
    waiting
        .set_read_timeout(Some(crate::common::PATIENCE))
        .unwrap();
    assert_eq!(post(member, "lock/unlock", r#"{"key":'l/1'}"#).0, 200);
    let reply = Answer::after(waiting);
    assert_eq!(reply.status, 200);
    assert!(reply.body().ends_with(&readable(r#","key":'l/3'}"#, false)));
}

#[test]
fn election_observers_are_notified_of_each_leader() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    granted(member, &[1]);
    let campaign = |value: &str| {
        let campaign = format!("{{\"name\":'e',\"lease\":1,\"value\":'{value}'}}");
        assert_eq!(post(member, "election/campaign", &campaign).0, 200);
    };
    campaign("one");
    let name = readable(r#"{"name":'e'}"#, true);
    let mut leaders = Answer::to(member.client_port, "POST", "/v3/election/observe", &name);
    let first = without_ids(&leaders.chunk().unwrap());
    assert!(
        first.starts_with(r#"{"result":{"header":2,"kv":{"#),
        "{first}"
    );
    assert!(first.ends_with("}}}\n"), "{first}");
    let resign = r#"{"leader":{"name":'e',"key":'e/1',"rev":2,"lease":1}}"#;
    assert_eq!(post(member, "election/resign", resign).0, 200);
    campaign("two");
    let second = leaders.chunk().unwrap();
    assert!(
        second.contains(&readable(r#""value":'two'"#, false)),
        "{second}"
    );
}

#[test]
fn a_lock_holder_that_repeats_its_lock_request_changes_nothing() {
    let cluster = Cluster::start(3, &[]);
    let first = &cluster.members[0];
    granted(first, &[1]);
    let ask = |member, path, body: &str| {
        let (status, reply) = post(member, path, body);
        assert_eq!(status, 200, "{reply}");
        reply
    };
    let campaign = |member, value: &str| {
        let body = format!("{{\"name\":'e',\"lease\":1,\"value\":'{value}'}}");
        ask(member, "election/campaign", &body)
    };
    let lock = |member| ask(member, "lock/lock", r#"{"name":'l',"lease":1}"#);
    let keys = || ask(first, "kv/range", r#"{"key":'a',"range_end":'z'}"#);
    let repeat_everywhere = |value| {
        let before = keys();
        for member in &cluster.members {
            assert!(campaign(member, value).contains(r#""rev":"2""#));
            lock(member);
        }
        assert_eq!(keys(), before);
    };
    campaign(first, "one");
    lock(first);
    repeat_everywhere("one");
    // A campaign with another value updates the value, and the leader keeps its fencing token.
    campaign(first, "two");
    assert!(keys().contains(r#""create_revision":"2","mod_revision":"4""#));
    repeat_everywhere("two");
    let proclaim = r#"{"leader":{"name":'e',"key":'e/1',"rev":2,"lease":1},"value":'three'}"#;
    ask(first, "election/proclaim", proclaim);
    repeat_everywhere("three");
}

/// The node cannot tell such a key from one of an earlier lock request that still waits at an
/// isolated member, and that could delete the key later.
#[test]
fn a_lock_request_rewrites_its_lock_key_if_a_plain_put_created_that_key() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    granted(member, &[1]);
    assert_eq!(post(member, "kv/put", r#"{"key":'l/1',"lease":1}"#).0, 200);
    assert_eq!(
        post(member, "lock/lock", r#"{"name":'l',"lease":1}"#).0,
        200
    );
    let key = post(member, "kv/range", r#"{"key":'l/1'}"#).1;
    assert!(
        key.contains(r#""create_revision":"2","mod_revision":"3""#),
        "{key}"
    );
}
