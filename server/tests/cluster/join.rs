//! Nodes with `--join`: all have the same command line, whatever happened to them. Each has an
//! address of its own, and a name server lists these as the addresses of one host.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use serde_json::Value;
use tokio::task::JoinHandle;

use crate::common::certificates::{self, Authority};
use crate::common::damage::flip;
use crate::common::load::assert_nothing_lost;
use crate::common::{Cluster, Member, PATIENCE, client, put, wait_until};

const A: [u8; 2] = [0, 1];
/// The log line of a node that forms a cluster.
const FORMS: &str = "no cluster runs, so this node forms one";

/// A name server that lists the addresses `127.0.0.N` for every host.
struct NameServer {
    address: SocketAddr,
    listed: Arc<Mutex<Vec<u8>>>,
}

impl NameServer {
    fn start(listed: &[u8]) -> Self {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let server = Self {
            address: socket.local_addr().unwrap(),
            listed: Arc::new(Mutex::new(listed.to_vec())),
        };
        let listed = Arc::clone(&server.listed);
        std::thread::spawn(move || {
            let mut query = [0; 512];
            while let Ok((length, client)) = socket.recv_from(&mut query) {
                let query = &query[..length];
                // The name ends with an empty label. Then come type and class.
                let name_end = 12 + query[12..].iter().position(|byte| *byte == 0).unwrap() + 1;
                let addresses = if query[name_end..name_end + 2] == A {
                    listed.lock().unwrap().clone()
                } else {
                    Vec::new()
                };
                let mut answer = query[..2].to_vec();
                answer.extend([0x81, 0x80, 0, 1, 0, addresses.len() as u8, 0, 0, 0, 0]);
                answer.extend(&query[12..name_end + 4]);
                for last in addresses {
                    // The name of the question, an A record of class IN, for 0 seconds.
                    answer.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4, 127, 0, 0, last]);
                }
                socket.send_to(&answer, client).unwrap();
            }
        });
        server
    }

    fn list(&self, addresses: &[u8]) {
        *self.listed.lock().unwrap() = addresses.to_vec();
    }
}

/// Prepares nodes at `127.0.0.1`, `127.0.0.2` and so on. Each uses the given name server.
fn prepare(servers: &[&NameServer], flags: &[&str]) -> Cluster {
    let mut cluster = Cluster::prepare(servers.len(), flags);
    cluster.uses_discovery = true;
    let port = cluster.members[0].peer_port;
    for (index, server) in servers.iter().enumerate() {
        let url = format!("http://127.0.0.{}:{port}", index + 1);
        let server = server.address.to_string();
        let flags = [
            ["--listen-peer-urls", &url],
            ["--initial-advertise-peer-urls", &url],
            ["--join", "dns:///varve.test"],
            ["--discovery-dns", &server],
        ];
        cluster.members[index].extra = flags.concat().into_iter().map(str::to_owned).collect();
    }
    cluster
}

/// Waits until the cluster has these nodes as voters and no other member. Returns their ids.
async fn wait_voters(cluster: &Cluster, indexes: &[usize]) -> Vec<u64> {
    let started = Instant::now();
    let running = cluster.members.iter().filter(|member| member.is_running());
    let client = client(&running.map(Member::endpoint).collect::<Vec<_>>());
    let expected: Vec<_> = indexes
        .iter()
        .map(|index| format!("n{}", index + 1))
        .collect();
    loop {
        let list = client.member_list(true).await;
        let mut members = list.map_or_else(|_| Vec::new(), |list| list.body.members);
        members.sort_by(|a, b| a.name.cmp(&b.name));
        let is_voter =
            |member: &&varve_protocol::Member| !member.is_learner && !member.client_urls.is_empty();
        let voters = members.iter().filter(is_voter).map(|member| &member.name);
        if members.len() == expected.len() && voters.eq(&expected) {
            return members.iter().map(|member| member.id).collect();
        }
        if started.elapsed() > PATIENCE {
            panic!("{expected:?} are not the voters: {members:?}");
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Deletes a node's data directory, and restarts the node with the same command line.
async fn lose_volume(cluster: &mut Cluster, index: usize, indexes: &[usize]) {
    let before = wait_voters(cluster, indexes).await;
    cluster.members[index].kill();
    std::fs::remove_dir_all(&cluster.members[index].data_dir).unwrap();
    cluster.spawn(index);
    let started = Instant::now();
    let place = indexes.iter().position(|other| *other == index).unwrap();
    while wait_voters(cluster, indexes).await[place] == before[place] {
        assert!(started.elapsed() < PATIENCE, "it is not replaced");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// The acknowledged writes, and when the client got each acknowledgement.
type Written = (Vec<(String, String)>, Vec<Instant>);

/// A client that writes one key after the other.
struct Writes {
    stop: Arc<AtomicBool>,
    task: JoinHandle<Written>,
}

impl Writes {
    fn start(cluster: &Cluster) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let client = cluster.client();
        let stopped = Arc::clone(&stop);
        let task = tokio::spawn(async move {
            let mut written = Vec::new();
            let mut times = vec![Instant::now()];
            for number in 0.. {
                if stopped.load(Ordering::Relaxed) {
                    break;
                }
                let key = format!("load/{number:06}");
                let value = format!("v{number}");
                if put(&client, &key, &value).await.is_ok() {
                    written.push((key, value));
                    times.push(Instant::now());
                }
            }
            (written, times)
        });
        Self { stop, task }
    }

    async fn end(self) -> Written {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await.unwrap()
    }
}

/// One member becomes three, five, and three again. At each size but the first, a node loses its
/// volume. No command is given, and writes go on.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow"]
async fn a_cluster_scales_and_recovers_lost_volumes_without_an_operator() {
    let dns = NameServer::start(&[1]);
    let flags = ["--expect", "1", "--forget-after", "1s"];
    let mut cluster = prepare(&[&dns; 5], &flags);
    cluster.spawn(0);
    wait_voters(&cluster, &[0]).await;
    let writes = Writes::start(&cluster);
    let mut steps = vec![("from one to three", Instant::now())];
    let mut step = |name| steps.push((name, Instant::now()));
    dns.list(&[1, 2, 3]);
    cluster.spawn(1);
    cluster.spawn(2);
    wait_voters(&cluster, &[0, 1, 2]).await;
    step("a lost volume of three");
    lose_volume(&mut cluster, 1, &[0, 1, 2]).await;

    step("from three to five");
    dns.list(&[1, 2, 3, 4, 5]);
    cluster.spawn(3);
    cluster.spawn(4);
    let five = wait_voters(&cluster, &[0, 1, 2, 3, 4]).await;
    step("a lost volume of five");
    lose_volume(&mut cluster, 4, &[0, 1, 2, 3, 4]).await;

    step("from five to three");
    for index in [4, 3] {
        let _ = cluster.members[index].signal("TERM");
    }
    dns.list(&[1, 2, 3]);
    wait_voters(&cluster, &[0, 1, 2]).await;
    step("the leader's lost volume");
    let leader = cluster.leader().await;
    lose_volume(&mut cluster, leader, &[0, 1, 2]).await;

    // The removed member still has its data, and knows one of the others under a former id.
    step("a removed member returns");
    dns.list(&[1, 2, 3, 4]);
    cluster.spawn(3);
    let four = wait_voters(&cluster, &[0, 1, 2, 3]).await;
    assert_ne!(four[3], five[3]);
    assert!(cluster.members[3].files().join("removed/member").exists());
    step("the end");

    let (written, times) = writes.end().await;
    let mut longest = Duration::ZERO;
    for pair in steps.windows(2) {
        let of_step = times
            .windows(2)
            .filter(|time| time[1] >= pair[0].1 && time[1] < pair[1].1);
        let pause = of_step
            .map(|time| time[1] - time[0])
            .max()
            .unwrap_or_default();
        println!(
            "{}: {:.1?}, longest pause in writes {pause:.1?}",
            pair[0].0,
            pair[1].1 - pair[0].1
        );
        longest = longest.max(pause);
    }
    println!(
        "{} writes, the longest pause took {longest:.1?}",
        written.len()
    );
    assert!(
        longest < Duration::from_secs(10),
        "writes paused for {longest:?}"
    );
    assert_nothing_lost(&cluster, &written).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_audit_log_records_automatic_membership_changes() {
    let dns = NameServer::start(&[1]);
    let mut cluster = prepare(&[&dns; 3], &["--expect", "1", "--forget-after", "1s"]);
    for member in &mut cluster.members {
        let file = member.data_dir.with_extension("audit");
        let flag = ["--audit-log".to_owned(), file.display().to_string()];
        member.extra.extend(flag);
    }
    cluster.spawn(0);
    wait_voters(&cluster, &[0]).await;
    dns.list(&[1, 2, 3]);
    cluster.spawn(1);
    cluster.spawn(2);
    wait_voters(&cluster, &[0, 1, 2]).await;
    lose_volume(&mut cluster, 2, &[0, 1, 2]).await;
    cluster.members[2].kill();
    dns.list(&[1, 2]);
    wait_voters(&cluster, &[0, 1]).await;

    let lines = || {
        let files = cluster.members.iter();
        let files = files.map(|member| member.data_dir.with_extension("audit"));
        let text: String = files
            .filter_map(|file| std::fs::read_to_string(file).ok())
            .collect();
        let lines = text.lines().map(|line| {
            let line: Value = serde_json::from_str(line).unwrap();
            assert!(line["request"]["member"].is_string(), "{line}");
            // A change that the member itself initiates has no client address.
            let address = line["address"].as_str().unwrap();
            let asked = address.starts_with("127.0.0.");
            assert!(asked || address.is_empty(), "{line}");
            let kind = line["request"]["type"].as_str().unwrap();
            format!("{kind} {asked} {}", line["result"])
        });
        let mut lines: Vec<_> = lines.collect();
        lines.sort();
        lines
    };
    wait_until("all lines are there", || lines().len() >= 7);
    let expected = [
        r#"member_add true "ok""#,
        r#"member_add true "ok""#,
        r#"member_promote false "ok""#,
        r#"member_promote false "ok""#,
        r#"member_promote false "ok""#,
        r#"member_remove false "ok""#,
        r#"member_replace true "ok""#,
    ];
    assert_eq!(lines(), expected);
}

fn count_formed(cluster: &Cluster) -> usize {
    let members = cluster.members.iter();
    members
        .map(|member| member.log().matches(FORMS).count())
        .sum()
}

/// In the first round, all nodes start at once. In the second, they start one after the other, and
/// DNS lists each once it has started.
#[tokio::test(flavor = "multi_thread")]
async fn new_nodes_form_one_cluster_in_any_order() {
    for order in [[2, 1, 0], [1, 2, 0]] {
        let dns = NameServer::start(&[]);
        let mut cluster = prepare(&[&dns; 3], &["--expect", "3"]);
        let mut listed = Vec::new();
        for index in order {
            cluster.spawn(index);
            listed.push(index as u8 + 1);
            dns.list(&listed);
            if order == [1, 2, 0] {
                wait_until("it waits for others", || {
                    let (status, health) = cluster.members[index].get("/health");
                    status.contains(" 200 ") || health.contains("this node has no data yet")
                });
            }
        }
        wait_voters(&cluster, &[0, 1, 2]).await;
        assert_eq!(count_formed(&cluster), 1);
        // The same command line is right for a node that has its data, too.
        cluster.members[0].kill();
        cluster.spawn(0);
        cluster.wait_healthy();
        assert_eq!(count_formed(&cluster), 1);
    }
}

/// The member file holds the node's identity. Without it, the other members identify the node by
/// its peer URL.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_corrupt_member_file_rejoins_as_a_new_member() {
    let dns = NameServer::start(&[1, 2, 3]);
    let mut cluster = prepare(&[&dns; 3], &["--expect", "3"]);
    (0..3).for_each(|index| cluster.spawn(index));
    let before = wait_voters(&cluster, &[0, 1, 2]).await;
    cluster.members[1].kill();
    flip(&cluster.members[1].files().join("member"), 20, 4);
    cluster.spawn(1);
    let started = Instant::now();
    while wait_voters(&cluster, &[0, 1, 2]).await[1] == before[1] {
        assert!(started.elapsed() < PATIENCE, "it is not replaced");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    cluster.assert_same_state().await;
}

/// DNS returns one subset of the nodes to two nodes, and another subset to the rest.
#[tokio::test(flavor = "multi_thread")]
async fn inconsistent_dns_answers_do_not_split_the_cluster() {
    let low = NameServer::start(&[1, 2, 3]);
    let high = NameServer::start(&[3, 4, 5]);
    let mut cluster = prepare(&[&low, &low, &high, &high, &high], &["--expect", "3"]);
    for index in 0..5 {
        cluster.spawn(index);
    }
    wait_voters(&cluster, &[2, 3, 4]).await;
    for index in [0, 1] {
        wait_until("the others wait", || {
            let (_, health) = cluster.members[index].get("/health");
            health.contains("says: --join of n3 does not list all of http://127.0.0.")
        });
    }
    for server in [low, high] {
        server.list(&[1, 2, 3, 4, 5]);
    }
    wait_voters(&cluster, &[0, 1, 2, 3, 4]).await;
    assert_eq!(count_formed(&cluster), 1);
}

/// The certificate of each node names its own host and the host name that all nodes share.
#[tokio::test(flavor = "multi_thread")]
async fn new_nodes_form_one_cluster_through_dns_with_tls_on_the_peer_port() {
    let dns = NameServer::start(&[1, 2]);
    let mut cluster = prepare(&[&dns; 2], &["--expect", "2"]);
    let authority = Authority::new(cluster.path(), "ca");
    for (index, member) in cluster.members.iter_mut().enumerate() {
        for flag in &mut member.extra {
            *flag = flag.replace("http://", "https://");
        }
        let own = format!("127.0.0.{}", index + 1);
        let files = authority.certify(&member.name, &[&own, "varve.test"]);
        member.extra.extend(certificates::flags("peer-", &files));
    }
    cluster.spawn(0);
    cluster.spawn(1);
    wait_voters(&cluster, &[0, 1]).await;
    assert_eq!(count_formed(&cluster), 1);
}

/// A program that reaches the peer port cannot add a node that DNS does not list, or that is not
/// trying to join.
#[tokio::test(flavor = "multi_thread")]
async fn a_join_request_is_rejected_unless_dns_lists_the_url_and_a_new_node_answers_there() {
    let dns = NameServer::start(&[1]);
    let mut cluster = prepare(&[&dns], &["--expect", "1"]);
    cluster.spawn(0);
    let own = wait_voters(&cluster, &[0]).await;
    // DNS lists an address without a node.
    dns.list(&[1, 2]);
    let port = cluster.members[0].peer_port;
    let ask = |body: &str| {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
        let length = body.len();
        let head = format!("POST /members/join HTTP/1.0\r\nContent-Length: {length}\r\n\r\n");
        stream.write_all((head + body).as_bytes()).unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        answer
    };
    let node = |last: u8| format!(r#"{{"id":"7","peerURLs":["http://127.0.0.{last}:{port}"]}}"#);
    for (body, status, text) in [
        (node(3), 403, "does not list all of http://127.0.0.3:"),
        (node(2), 409, "no new node with the id 7 answers"),
        // This member itself is not new.
        (node(1), 409, "no new node with the id 7 answers"),
        ("{}".to_owned(), 400, "missing field"),
        (r#"{"id":"7","peerURLs":[]}"#.to_owned(), 400, "URL"),
    ] {
        let answer = ask(&body);
        let expected = format!("HTTP/1.0 {status} ");
        assert!(
            answer.starts_with(&expected) && answer.contains(text),
            "{body}: {answer}"
        );
    }
    assert_eq!(wait_voters(&cluster, &[0]).await, own);
}
