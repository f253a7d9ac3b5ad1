//! A node whose stored identity contradicts its flags or its peers reconciles the two, or does not serve.

use std::io::Read;
use std::net::{TcpListener, TcpStream};
use std::process::Command;

use crate::common::damage::wait_published;
use crate::common::http::send_as;
use crate::common::{Cluster, get, put, run_to_end, run_varvectl, wait_until};

/// Returns three stopped members without data. `etcd.db` has their keys and members, in etcd's format.
async fn exported(flags: &[&str], commands: &[&str]) -> Cluster {
    let mut cluster = Cluster::start(3, flags);
    put(&cluster.members[0].client(), "k", "v").await.unwrap();
    let endpoint = cluster.members[0].endpoint();
    for command in commands {
        let line = format!("--endpoints {endpoint} {command}");
        assert_eq!(run_varvectl(&Vec::from_iter(line.split(' '))).2, Some(0));
    }
    let export = [
        "export",
        "--endpoints",
        &endpoint,
        "--to",
        "etcd.db",
        "--user=root:r",
    ];
    assert_eq!(run_to_end(&export, cluster.path()).0, Some(0));
    for member in &mut cluster.members {
        member.kill();
        std::fs::remove_dir_all(&member.data_dir).unwrap();
    }
    cluster
}

fn import(cluster: &Cluster, flags: &[String]) -> Result<(), String> {
    let mut arguments = vec!["import", "--from", "etcd.db"];
    arguments.extend(flags.iter().map(String::as_str));
    match run_to_end(&arguments, cluster.path()) {
        (Some(0), _) => Ok(()),
        (_, said) => Err(said),
    }
}

#[tokio::test]
async fn importing_a_snapshot_on_each_host_does_not_create_separate_clusters() {
    let mut cluster = exported(&[], &[]).await;
    let [data_dir, ..] = cluster.identity(0);
    let said = import(&cluster, &[data_dir]).unwrap_err();
    let own = format!(
        "--name n1 --initial-advertise-peer-urls {}\n",
        cluster.members[0].peer_url()
    );
    assert!(said.contains(&own), "{said}");

    let single = "--initial-cluster=default=http://localhost:2380";
    for index in [0, 1] {
        let [data_dir, ..] = cluster.identity(index);
        import(&cluster, &[data_dir, single.to_owned()]).unwrap();
    }
    let mut flags = cluster.identity(2);
    flags[3] = format!("--initial-cluster=n3={}", cluster.members[2].peer_url());
    import(&cluster, &flags).unwrap();
    cluster.spawn(0);
    cluster.wait_healthy();
    // The third node is started twice, because a service manager would restart it after it exits.
    let other = "runs another cluster";
    for (index, why) in [(1, "was restored"), (2, other), (2, other)] {
        cluster.spawn(index);
        assert!(!cluster.members[index].ended().success());
        cluster.members[index].wait_for_log(why);
    }
}

#[tokio::test]
async fn a_wiped_member_rejoins_although_the_import_lacked_the_initial_cluster_token() {
    let mut cluster = exported(&["--initial-cluster-token=ours"], &[]).await;
    for index in 0..3 {
        import(&cluster, &cluster.identity(index)).unwrap();
        cluster.spawn(index);
    }
    cluster.wait_healthy();
    wait_published(&cluster).await;
    cluster.members[0].kill();
    std::fs::remove_dir_all(cluster.members[0].files()).unwrap();
    cluster.spawn(0);
    cluster.wait_healthy();
    assert_eq!(get(&cluster.members[0].client(), "k").await.unwrap(), "v");
}

#[tokio::test]
async fn an_imported_member_closes_incoming_peer_connections_during_its_startup_check_of_peers() {
    let mut cluster = exported(&[], &[]).await;
    let silent = TcpListener::bind(("127.0.0.1", cluster.members[2].peer_port)).unwrap();
    import(&cluster, &cluster.identity(0)).unwrap();
    std::fs::remove_file(cluster.members[0].log_path()).unwrap();
    cluster.spawn(0);
    let _question = silent.accept().unwrap();
    let mut caller = TcpStream::connect(("127.0.0.1", cluster.members[0].peer_port)).unwrap();
    assert_eq!(caller.read(&mut [0]).unwrap(), 0);
    assert!(!cluster.members[0].log().contains("starting member"));
}

/// The third member's peer port does not answer, which delays the leader's replacement of the
/// imported token signing key.
#[tokio::test]
async fn the_first_auth_token_after_an_import_stays_valid() {
    let commands = [
        "user add root:r",
        "user grant-role root root",
        "auth enable",
    ];
    let mut cluster = exported(&["--bcrypt-cost=4"], &commands).await;
    let _silent = TcpListener::bind(("127.0.0.1", cluster.members[2].peer_port)).unwrap();
    for index in 0..2 {
        import(&cluster, &cluster.identity(index)).unwrap();
        cluster.spawn(index);
    }
    cluster.wait_healthy();
    let member = &cluster.members[0];
    let login = ("application/json", r#"{"name":"root","password":"r"}"#);
    let reply = send_as(member.client_port, "POST", "/v3/auth/authenticate", login).body();
    let reply: serde_json::Value = serde_json::from_str(&reply).unwrap();
    member.wait_for_log("a random key signs tokens");
    let token = reply["token"].as_str().unwrap();
    let read = run_varvectl(&[
        "--endpoints",
        &member.endpoint(),
        "--auth-jwt-token",
        token,
        "get",
        "k",
    ]);
    assert_eq!(read.0, "k\nv\n", "{read:?}");
}

#[tokio::test]
async fn nodes_on_copied_data_directories_wait_and_log_the_reason() {
    let mut cluster = Cluster::start(3, &[]);
    let mut copies = cluster.prepare_another(3, &[]);
    for (member, copy) in cluster.members.iter_mut().zip(&copies.members) {
        member.kill();
        let copied = Command::new("cp")
            .arg("-a")
            .args([&member.data_dir, &copy.data_dir])
            .status();
        assert!(copied.unwrap().success());
    }
    // The member from which the last copy was made stays down.
    cluster.spawn(0);
    cluster.spawn(1);
    cluster.wait_healthy();
    // This copy even advertises the URL of its original.
    copies.members[1].extra = cluster.identity(1)[2..].to_vec();
    let twin = "another node runs as member";
    for (index, why) in [twin, twin, "may have a copy"].iter().enumerate() {
        copies.spawn(index);
        let copy = &copies.members[index];
        wait_until(why, || copy.get("/readyz").1.contains(why));
        copy.wait_for_log(why);
    }
    put(&cluster.client(), "k", "v").await.unwrap();
    assert!(
        put(&copies.members[0].client(), "drill", "v")
            .await
            .is_err()
    );
    for copy in &copies.members {
        assert!(!copy.log().contains("established"), "{}", copy.log());
    }
}
