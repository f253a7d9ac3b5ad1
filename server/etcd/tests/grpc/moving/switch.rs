//! Writes and faults that happen during the switch from etcd to Varve.

use std::thread::sleep;
use std::time::Duration;

use super::READY;
use super::site::Site;
use crate::client::post;
use crate::common::http::send_as;
use crate::common::wait_until;

#[test]
#[ignore = "needs etcd"]
fn the_first_member_list_after_varve_takes_over_from_etcd_has_all_client_urls() {
    let Some(mut site) = Site::start(3, &[]) else {
        return;
    };
    site.decide(site.ready_copies());
    (site.cluster.members.iter_mut()).for_each(|member| member.kill());
    site.cluster.spawn(0);
    site.cluster.members[0].wait_for_log("took over from etcd");
    let list = post(&site.cluster.members[0], "cluster/member/list", "{}").body();
    for endpoint in site.cluster.endpoints() {
        assert!(list.contains(&endpoint), "{list}");
    }
}

#[test]
#[ignore = "needs etcd"]
fn all_hosts_make_equal_copies_although_a_compaction_removed_part_of_a_transaction() {
    let Some(mut site) = Site::start(2, &[]) else {
        return;
    };
    let both = r#"{"success":[{"request_put":{"key":"YQ=="}},{"request_put":{"key":"Yg=="}}]}"#;
    assert_eq!(post(&site.cluster.members[0], "kv/txn", both).status, 200);
    site.ctl("put a 2");
    let early = site.copy(0);
    early.wait_for(READY);
    site.spawn_ctl_at(&site.cluster.members[1].endpoint(), "compact --physical 3")
        .succeeds_with("compacted");
    // Defragment, because etcd's snapshot may otherwise still contain the compacted history.
    site.ctl("defrag");
    site.switch([early, site.copy(1)]);
    site.ctl("put c 1");
}

#[test]
#[ignore = "needs etcd"]
fn keys_that_etcd_keeps_for_v2_in_its_v3_store_prevent_a_move() {
    let Some(site) = Site::start(1, &["--enable-v2", "--experimental-enable-v2v3=/v2"]) else {
        return;
    };
    site.on_host(0, "check").succeeds_with("can move");
    let port = site.cluster.members[0].client_port;
    let form = ("application/x-www-form-urlencoded", "value=1");
    assert_eq!(send_as(port, "PUT", "/v2/keys/a", form).status, 201);
    site.on_host(0, "check")
        .fails_with("under --experimental-enable-v2v3");
}

#[test]
#[ignore = "needs etcd"]
fn a_v2_key_written_while_etcd_is_being_copied_aborts_the_switch_to_varve() {
    let Some(site) = Site::start(1, &["--enable-v2"]) else {
        return;
    };
    let copy = site.copy(0);
    copy.wait_for(READY);
    let port = site.cluster.members[0].client_port;
    let form = ("application/x-www-form-urlencoded", "value=1");
    assert_eq!(send_as(port, "PUT", "/v2/keys/_hidden", form).status, 201);
    assert!(site.tool(0, "switch --timeout 1m").end().is_err());
    copy.fails_with("the v2 API has got 1 key");
    site.ctl("put later 1");
}

#[test]
#[ignore = "needs etcd"]
fn the_switch_waits_for_a_copy_that_is_late_in_renewing_its_lease() {
    let Some(site) = Site::start(1, &[]) else {
        return;
    };
    let copies = site.ready_copies();
    copies[0].signal("STOP");
    // A longer lease takes the place of the copy's, so that it cannot expire on a slow machine.
    let etcd = &site.cluster.members[0];
    let list = site.ctl("lease list");
    let id = i64::from_str_radix(list.trim().lines().last().unwrap(), 16).unwrap();
    post(etcd, "lease/revoke", &format!(r#"{{"ID":{id}}}"#));
    post(etcd, "lease/grant", &format!(r#"{{"ID":{id},"TTL":600}}"#));
    sleep(Duration::from_secs(3));
    let switch = site.tool(0, "switch --timeout 1m");
    sleep(Duration::from_millis(500));
    copies[0].signal("CONT");
    switch.succeeds_with("all copies are equal");
}

#[test]
#[ignore = "needs etcd"]
fn a_lease_revoked_and_granted_again_while_etcd_is_being_copied_migrates_with_its_new_ttl() {
    let Some(mut site) = Site::start(1, &[]) else {
        return;
    };
    let lease = |path: &str, body: &str| {
        assert_eq!(post(&site.cluster.members[0], path, body).status, 200);
    };
    lease("lease/grant", r#"{"ID":7,"TTL":100}"#);
    let copies = site.ready_copies();
    copies[0].signal("STOP");
    lease("lease/revoke", r#"{"ID":7}"#);
    lease("lease/grant", r#"{"ID":7,"TTL":900}"#);
    copies[0].signal("CONT");
    site.switch(copies);
    assert!(site.ctl("lease timetolive 7").contains("TTL(900s)"));
}

#[test]
#[ignore = "needs etcd"]
fn only_a_successful_auth_change_during_the_switch_invalidates_the_copy_of_etcds_data() {
    let Some(mut site) = Site::start(1, &[]) else {
        return;
    };
    site.decide(site.ready_copies());
    for refused in [
        "role delete none",
        "user delete none",
        "user grant-role app none",
    ] {
        assert!(site.try_ctl(refused).is_err());
    }
    site.cluster.members[0].kill();
    site.cluster.spawn(0);
    site.cluster.wait_healthy();

    let mut site = Site::start(1, &[]).unwrap();
    site.decide(site.ready_copies());
    site.ctl("role add new");
    site.cluster.members[0].kill();
    site.cluster.spawn(0);
    site.cluster.members[0].wait_for_log("users or roles have changed");
}

#[test]
#[ignore = "needs etcd"]
fn move_switch_lifts_the_write_fence_through_another_member_if_its_etcd_member_dies() {
    let Some(mut site) = Site::start(3, &[]) else {
        return;
    };
    let copies = site.ready_copies();
    let switch = site.fence_for(&copies[0], "2s");
    site.cluster.members[0].kill();
    switch.fails_with("so etcd takes writes again");
    wait_until("it does", || site.try_ctl("put later 1").is_ok());
}
