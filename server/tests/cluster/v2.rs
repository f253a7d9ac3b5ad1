//! The `/v2` API of several members.

use serde_json::Value;

use crate::common::http::{Answer, send, send_as};
use crate::common::{Cluster, wait_until};

fn json(answer: Answer) -> Value {
    serde_json::from_str(&answer.text()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn followers_serve_the_v2_api_for_keys_members_and_statistics() {
    let cluster = Cluster::start(3, &[]);
    let leader = cluster.leader().await;
    let port = |index: usize| cluster.members[index % 3].client_port;
    let first = port(leader + 1);
    let second = port(leader + 2);
    for number in 0..20 {
        let form = format!("value={number}&ttl=1000");
        assert!(send(first, "PUT", "/v2/keys/dir/key", &form).status < 300);
        let node = json(send(second, "GET", "/v2/keys/dir/key", ""))["node"].take();
        assert_eq!(
            (&node["value"], &node["ttl"]),
            (&number.to_string().into(), &1000.into())
        );
    }
    assert_eq!(send(first, "GET", "/v2/stats/leader", "").status, 403);
    let stats = json(send(port(leader), "GET", "/v2/stats/leader", ""));
    let followers = stats["followers"].as_object().unwrap();
    assert_eq!(followers.len(), 2);
    assert!(
        followers
            .values()
            .all(|it| it["counts"]["success"].as_u64() > Some(0))
    );
    let known = json(send(first, "GET", "/v2/members/leader", ""));
    assert_eq!(known["id"], stats["leader"]);
    let own = json(send(first, "GET", "/v2/stats/self", ""));
    assert_eq!(
        (&own["state"], &own["leaderInfo"]["leader"]),
        (&"StateFollower".into(), &known["id"])
    );
    wait_until("a follower has rates of receiving", || {
        let own = json(send(first, "GET", "/v2/stats/self", ""));
        own["recvPkgRate"].as_f64() > Some(0.0) && own["recvBandwidthRate"].as_f64() > Some(0.0)
    });
    // Members publish their URLs soon after their start.
    wait_until("all members are listed", || {
        let machines = send(first, "GET", "/v2/machines", "").text();
        machines.split(", ").count() == 3
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn members_are_added_updated_and_removed_through_the_v2_api() {
    let cluster = Cluster::start(1, &[]);
    let port = cluster.members[0].client_port;
    let body = r#"{"peerURLs":["http://127.0.0.1:1"]}"#;
    let add = || send_as(port, "POST", "/v2/members", ("application/json", body));
    let added = add();
    assert_eq!(added.status, 201);
    let path = format!("/v2/members/{}", json(added)["id"].as_str().unwrap());
    assert_eq!(add().status, 409);
    let members = json(send(port, "GET", "/v2/members", ""));
    assert_eq!(members["members"].as_array().unwrap().len(), 2);
    let moved = r#"{"peerURLs":["http://127.0.0.1:2"]}"#;
    assert_eq!(
        send_as(port, "PUT", &path, ("application/json", moved)).status,
        204
    );
    assert_eq!(send(port, "DELETE", &path, "").status, 204);
    let gone = send(port, "DELETE", &path, "");
    assert_eq!(gone.status, 410);
    assert!(
        json(gone)["message"]
            .as_str()
            .unwrap()
            .starts_with("Member permanently removed")
    );
    assert_eq!(send(port, "POST", "/v2/members", "peerURLs=x").status, 415);
}
