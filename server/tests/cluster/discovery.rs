//! Clusters that form through discovery: DNS, and a registry in another cluster.

use std::net::{SocketAddr, UdpSocket};

use crate::common::{Cluster, run_to_end, run_varvectl, wait_until};

const SRV: [u8; 2] = [0, 33];

/// Answers each SRV query with `localhost` and these ports. Only the services `_etcd-server` and
/// `_etcd-client` exist.
fn name_server(peer_ports: Vec<u16>, client_ports: Vec<u16>) -> SocketAddr {
    let peers = peer_ports
        .iter()
        .map(|port| ("_etcd-server", [0, 0, *port]));
    let clients = client_ports
        .iter()
        .map(|port| ("_etcd-client", [0, 0, *port]));
    serve_records(peers.chain(clients).collect())
}

/// Starts a name server with SRV records for `localhost`: service, priority, weight and port.
pub(crate) fn serve_records(records: Vec<(&'static str, [u16; 3])>) -> SocketAddr {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap();
    std::thread::spawn(move || {
        let mut query = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut query) {
            let query = &query[..length];
            // The name ends with an empty label. Then come type and class.
            let name_end = 12 + query[12..].iter().position(|byte| *byte == 0).unwrap() + 1;
            let question = &query[12..name_end + 4];
            let service = &question[1..=usize::from(question[0])];
            let is_srv = query[name_end..name_end + 2] == SRV;
            let mut found = records.clone();
            found.retain(|(name, _)| is_srv && name.as_bytes() == service);
            let mut answer = query[..2].to_vec();
            answer.extend([0x81, 0x80, 0, 1, 0, found.len() as u8, 0, 0, 0, 0]);
            answer.extend(question);
            for (_, numbers) in found {
                // The name of the question, an SRV record of class IN, for 0 seconds.
                answer.extend([0xc0, 12, 0, 33, 0, 1, 0, 0, 0, 0, 0, 17]);
                answer.extend(numbers.into_iter().flat_map(u16::to_be_bytes));
                answer.extend(b"\x09localhost\0");
            }
            socket.send_to(&answer, client).unwrap();
        }
    });
    address
}

async fn assert_forms(cluster: &mut Cluster) {
    for index in 0..cluster.members.len() {
        cluster.spawn(index);
    }
    cluster.wait_healthy();
    wait_until("all members are named", || {
        let (list, ..) = run_varvectl(&[
            "--endpoints",
            &cluster.members[0].endpoint(),
            "member",
            "list",
        ]);
        let names = cluster
            .members
            .iter()
            .map(|member| format!(", started, {}, ", member.name));
        list.lines().count() == cluster.members.len()
            && names.into_iter().all(|name| list.contains(&name))
    });
    // A restart needs only the data directory, and no discovery.
    cluster.members[0].kill();
    cluster.spawn(0);
    cluster.wait_healthy();
    cluster.assert_same_state().await;
}

#[tokio::test]
async fn a_cluster_forms_through_dns() {
    let mut cluster = Cluster::prepare(3, &[]);
    cluster.uses_discovery = true;
    let peer_ports = cluster.members.iter().map(|member| member.peer_port);
    let server = name_server(peer_ports.collect(), Vec::new()).to_string();
    for flag in [
        "--discovery-srv",
        "cluster.test",
        "--discovery-dns",
        &server,
    ] {
        cluster.flags.push(flag.to_owned());
    }
    assert_forms(&mut cluster).await;
    // A member that has lost its data finds the others in DNS, and they know its real name.
    cluster.members[1].kill();
    std::fs::remove_dir_all(&cluster.members[1].data_dir).unwrap();
    cluster.spawn(1);
    cluster.wait_healthy();
    cluster.assert_same_state().await;
}

#[test]
fn a_client_finds_the_nodes_through_dns() {
    let cluster = Cluster::start(1, &[]);
    let server = name_server(Vec::new(), vec![cluster.members[0].client_port]).to_string();
    let flags = ["--discovery-dns", &server, "--discovery-srv"];
    let put = [&flags[..], &["cluster.test.", "put", "a", "1"]].concat();
    assert_eq!(run_varvectl(&put).0, "OK\n");
    let unknown = [
        &flags[..],
        &["cluster.test", "--discovery-srv-name", "x", "get", "a"],
    ]
    .concat();
    let (_, errors, code) = run_varvectl(&unknown);
    assert_eq!(code, Some(1));
    assert_eq!(
        errors,
        "Error: lookup _etcd-client-x._tcp.cluster.test: no such host\n"
    );
}

#[tokio::test]
async fn a_cluster_forms_through_a_discovery_service() {
    let registry = Cluster::start(1, &[]);
    let endpoint = registry.members[0].endpoint();
    let flags = [
        "--discovery-token",
        "t1",
        "--discovery-endpoints",
        &endpoint,
    ];
    let put_size = |size: &str| {
        let key = "/_etcd/registry/t1/_config/size";
        assert_eq!(
            run_varvectl(&["--endpoints", &endpoint, "put", key, size]).0,
            "OK\n"
        );
    };
    let mut cluster = registry.prepare_another(3, &flags);
    cluster.uses_discovery = true;
    let mut late = registry.prepare_another(1, &flags);
    late.uses_discovery = true;
    let error_of = |cluster: &Cluster| {
        let arguments = cluster.arguments(0);
        let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
        let (code, log) = run_to_end(&arguments, cluster.path());
        assert_eq!(code, Some(1), "{log}");
        log
    };
    let log = error_of(&late);
    assert!(log.contains("discovery: size key not found"), "{log}");
    put_size("three");
    let log = error_of(&late);
    assert!(log.contains("discovery: size key is bad"), "{log}");
    put_size("3");
    assert_forms(&mut cluster).await;
    let log = error_of(&late);
    assert!(log.contains("discovery: cluster is full"), "{log}");
}

#[tokio::test]
async fn discovery_refuses_a_second_member_with_the_same_peer_urls() {
    let registry = Cluster::start(1, &[]);
    let endpoint = registry.members[0].endpoint();
    let flags = [
        "--discovery-token",
        "t2",
        "--discovery-endpoints",
        &endpoint,
    ];
    let key = "/_etcd/registry/t2/_config/size";
    run_varvectl(&["--endpoints", &endpoint, "put", key, "2"]);
    let mut cluster = registry.prepare_another(1, &flags);
    cluster.uses_discovery = true;
    cluster.spawn(0);
    wait_until("the first member waits", || {
        cluster.members[0]
            .log()
            .contains("discovery found 1 of 2 members")
    });
    cluster.members[0].kill();
    cluster.members[0].name = "other".to_owned();
    cluster.spawn(0);
    assert_eq!(cluster.members[0].ended().code(), Some(1));
    let log = cluster.members[0].log();
    assert!(log.contains("discovery: found duplicate id"), "{log}");
}
