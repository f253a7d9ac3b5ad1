//! Disks that hang, are slow or are full. All nodes run in this process, each with its own runtime
//! and a disk that waits on command.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::common::http::{Answer, begin, rest_of};
use crate::common::{self, Cluster, PATIENCE, http_get, put, wait_until};
use crate::gated_disk::{Gate, GatedDisk};
use tokio::runtime::Runtime;
use varve::config::{self, Invocation};
use varve::lifecycle::node::RunningNode;
use varve::lifecycle::storage::Storage;
use varve_client::{Client, ClientConfig};
use varve_protocol::WatchRequest;
use varve_types::{CompactionRequest, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};

/// The members' default election timeout.
const ELECTION_TIMEOUT: Duration = Duration::from_millis(1000);

struct Node {
    gate: Arc<Gate>,
    running: RunningNode,
    runtime: Runtime,
    client_port: u16,
}

/// Three nodes in this process. A [`Cluster`] provides their ports and directories.
struct Nodes {
    nodes: Vec<Node>,
    clients: Runtime,
    cluster: Cluster,
}

impl Nodes {
    fn start() -> Self {
        let cluster = Cluster::prepare(3, &[]);
        let start = &|index: usize| {
            let config = match config::load(&cluster.arguments(index), std::iter::empty()) {
                Ok(Invocation::Run(config)) => config,
                _ => panic!("the arguments are those of every node"),
            };
            let gate = Arc::new(Gate::default());
            let disk = Arc::new(GatedDisk::new(gate.clone()));
            let runtime = Runtime::new().unwrap();
            let storage = Storage {
                disk,
                fallback: None,
            };
            let starting = RunningNode::start_on(&config, |_| storage);
            let running = runtime.block_on(starting).unwrap();
            Node {
                gate,
                running,
                runtime,
                client_port: cluster.members[index].client_port,
            }
        };
        // The nodes start in parallel, because none serves before a quorum says that it
        // is new.
        let nodes = std::thread::scope(|scope| {
            let starting = [0, 1, 2].map(|index| scope.spawn(move || start(index)));
            starting.map(|node| node.join().unwrap()).into()
        });
        let nodes = Self {
            nodes,
            clients: Runtime::new().unwrap(),
            cluster,
        };
        for node in &nodes.nodes {
            wait_until("a node is ready", || node.ready().0);
        }
        nodes
    }

    fn leader(&self) -> usize {
        let leads = |node: &Node| {
            let handle = node.running.handle();
            handle.status().leader == handle.member_id()
        };
        self.nodes
            .iter()
            .position(leads)
            .expect("there is a leader")
    }

    fn client(&self, indexes: &[usize]) -> Client {
        let endpoints: Vec<_> = indexes
            .iter()
            .map(|index| self.cluster.members[*index].endpoint())
            .collect();
        common::client(&endpoints)
    }

    fn term(&self) -> u64 {
        let terms = self.nodes.iter().map(|node| node.running.handle().term());
        terms.max().unwrap()
    }

    /// Writes with some clients for a while and returns the sorted latencies. No write
    /// may fail.
    fn load(&self, at: &[usize], clients: usize, time: Duration) -> Vec<Duration> {
        let stop = Arc::new(AtomicBool::new(false));
        let write = |number: usize| {
            let client = self.client(&[at[number % at.len()]]);
            let stop = stop.clone();
            self.clients.spawn(async move {
                let mut latencies = Vec::new();
                while !stop.load(Ordering::Relaxed) {
                    let begun = Instant::now();
                    let key = format!("load/{number}/{}", latencies.len());
                    put(&client, &key, "v").await.unwrap();
                    latencies.push(begun.elapsed());
                }
                latencies
            })
        };
        let tasks: Vec<_> = (0..clients).map(write).collect();
        std::thread::sleep(time);
        stop.store(true, Ordering::Relaxed);
        let mut latencies = Vec::new();
        for task in tasks {
            latencies.extend(self.clients.block_on(task).unwrap());
        }
        latencies.sort_unstable();
        latencies
    }

    /// Checks that all members have the same revision and hash.
    fn assert_same_state(&self) {
        wait_until("the members agree", || {
            let states = self.nodes.iter().map(|node| {
                let view = node.running.handle().view();
                (view.revision(), view.hash())
            });
            let states: Vec<_> = states.collect();
            states.iter().all(|state| *state == states[0])
        });
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        for node in self.nodes.drain(..) {
            node.gate.open();
            let stopped = node.runtime.block_on(node.running.stop());
            node.runtime.shutdown_background();
            if !std::thread::panicking() {
                stopped.unwrap();
            }
        }
    }
}

impl Node {
    /// Returns whether `/readyz` succeeds, and its text.
    fn ready(&self) -> (bool, String) {
        let (status, body) = http_get(self.client_port, "/readyz?verbose");
        (status.contains(" 200 "), body)
    }

    fn metric(&self, name: &str) -> f64 {
        let (_, page) = http_get(self.client_port, "/metrics");
        let mut lines = page.lines();
        let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        value
            .unwrap_or_else(|| panic!("no {name}"))
            .parse()
            .unwrap()
    }
}

/// Returns the time from `since` until one of the clients completes a put that began
/// later.
async fn next_put(clients: [Client; 2], since: Instant) -> Duration {
    let (acknowledged, mut first) = tokio::sync::mpsc::channel(1);
    for client in clients.iter().cycle() {
        let client = client.clone();
        let acknowledged = acknowledged.clone();
        tokio::spawn(async move {
            if put(&client, "after", "v").await.is_ok() {
                // Only the first acknowledgement counts.
                let _ = acknowledged.try_send(since.elapsed());
            }
        });
        let pause = tokio::time::timeout(Duration::from_millis(20), first.recv());
        if let Ok(Some(pause)) = pause.await {
            return pause;
        }
        assert!(since.elapsed() < PATIENCE, "writes do not go on");
    }
    unreachable!("there are clients")
}

#[test]
#[ignore = "slow"]
fn a_leader_whose_disk_hangs_is_replaced_in_three_election_timeouts() {
    let nodes = Nodes::start();
    for round in 0..3 {
        let old = nodes.leader();
        let a = (old + 1) % 3;
        let b = (old + 2) % 3;
        nodes.load(&[a, b, old], 6, Duration::from_millis(300));
        let stuck = &nodes.nodes[old];
        let old_id = stuck.running.handle().member_id();

        let since = Instant::now();
        stuck.gate.shut();
        // The followers forward their clients' writes to the stalled leader. A third client tries
        // that leader first.
        let clients = [nodes.client(&[a]), nodes.client(&[b])];
        let writing = nodes.clients.spawn(next_put(clients, since));
        let its_client = nodes.client(&[old, a, b]);
        let its_put = nodes.clients.spawn(async move {
            while put(&its_client, "its", "v").await.is_err() {
                assert!(since.elapsed() < PATIENCE, "writes do not go on");
            }
            since.elapsed()
        });
        let leaders = || [a, b].map(|index| nodes.nodes[index].running.handle().status().leader);
        while leaders().iter().any(|leader| [0, old_id].contains(leader)) {
            assert!(since.elapsed() < PATIENCE, "{:x?}", leaders());
            std::thread::sleep(Duration::from_millis(2));
        }
        let elected = since.elapsed();
        let written = nodes.clients.block_on(writing).unwrap();
        let its_put = nodes.clients.block_on(its_put).unwrap();
        println!(
            "round {round}: disk stuck; another leader after {elected:?}, next put of a follower's \
             client after {written:?}, of its own after {its_put:?}"
        );
        // The old leader has accepted its client's put, which waits for its deadline.
        assert!(its_put <= Duration::from_secs(10), "{its_put:?}");
        assert!(elected <= 7 * ELECTION_TIMEOUT / 2, "{elected:?}");
        assert!(written <= Duration::from_secs(5), "{written:?}");

        // The old leader immediately reports its stalled disk, and sends its clients to other
        // members.
        let asked = Instant::now();
        let (is_ready, checks) = stuck.ready();
        assert!(!is_ready && checks.contains("[-]disk failed"), "{checks}");
        assert!(http_get(stuck.client_port, "/livez").0.contains(" 200 "));
        assert!(http_get(stuck.client_port, "/health").0.contains(" 503 "));
        assert_eq!(stuck.metric("varve_disk_stuck"), 1.0);
        let over_http = begin(stuck.client_port, "POST", "/v3/kv/put", r#"{"key":"YQ=="}"#);
        assert_eq!(rest_of(over_http), "");
        let turned_away = nodes.client(&[old, a]);
        let turned_away = put(&turned_away, "elsewhere", "v");
        nodes.clients.block_on(turned_away).unwrap();
        assert!(
            asked.elapsed() < Duration::from_secs(1),
            "{:?}",
            asked.elapsed()
        );

        stuck.gate.open();
        wait_until("the member is ready again", || stuck.ready().0);
        assert_eq!(stuck.metric("varve_disk_stuck"), 0.0);
        assert!(stuck.metric("varve_disk_stalls_total") >= 1.0);
        nodes.assert_same_state();
    }
}

/// How long the disks are slow. `VARVE_TEST_SPIKE_SECONDS` raises it for manual runs.
fn spike_time() -> Duration {
    let text = std::env::var("VARVE_TEST_SPIKE_SECONDS");
    Duration::from_secs(text.map_or(8, |text| text.parse().unwrap()))
}

#[test]
#[ignore = "slow"]
fn syncs_of_half_a_second_cause_no_election() {
    let nodes = Nodes::start();
    let leader = nodes.leader();
    let term = nodes.term();
    let started = Instant::now();
    let mut spikes = [0; 3];
    std::thread::scope(|scope| {
        let writers = scope.spawn(|| nodes.load(&[0, 1, 2], 9, spike_time()));
        // Delay one disk at a time, and give its member time to catch up before the next spike.
        for index in (0..3).cycle() {
            if started.elapsed() + Duration::from_secs(1) > spike_time() {
                break;
            }
            let gate = &nodes.nodes[index].gate;
            gate.spike(Duration::from_millis(500));
            wait_until("the spike has hit", || gate.has_spiked());
            spikes[index] += 1;
            // Pause between spikes. With spikes in most seconds, the leader would rightly transfer
            // leadership because of its slow disk.
            std::thread::sleep(Duration::from_millis(1500));
        }
        let latencies = writers.join().unwrap();
        println!(
            "{} puts, {spikes:?} spikes, slowest put {:?}",
            latencies.len(),
            latencies.last().unwrap()
        );
    });
    assert!(spikes.iter().all(|count| *count > 0), "{spikes:?}");
    assert_eq!((nodes.leader(), nodes.term()), (leader, term));
    nodes.assert_same_state();
}

#[test]
#[ignore = "slow"]
fn a_slow_disk_of_a_follower_does_not_slow_puts() {
    let nodes = Nodes::start();
    let leader = nodes.leader();
    let slow = (leader + 1) % 3;
    let fast = (leader + 2) % 3;
    let p99 = |delay| {
        nodes.nodes[slow].gate.delay(delay);
        let latencies = nodes.load(&[leader, fast], 8, Duration::from_secs(3));
        latencies[latencies.len() * 99 / 100]
    };
    p99(Duration::ZERO); // A warm-up run.
    let before = p99(Duration::ZERO);
    let meanwhile = p99(Duration::from_millis(100));
    println!("p99 of puts {before:?}; with a follower whose syncs take 100 ms {meanwhile:?}");
    // The bound is far below the 100 ms of a put that waits for the slow disk. It is loose, because
    // other processes use this machine too.
    assert!(
        meanwhile <= (2 * before).max(Duration::from_millis(50)),
        "{meanwhile:?}"
    );
    nodes.nodes[slow].gate.delay(Duration::ZERO);
    nodes.assert_same_state();
}

#[test]
#[ignore = "slow"]
fn excess_writes_to_slow_disks_are_rejected_while_other_clients_are_served() {
    let nodes = Nodes::start();
    let follower = (nodes.leader() + 1) % 3;
    let term = nodes.term();
    let light = nodes.client(&[follower]);
    nodes.clients.block_on(light.lease_grant(600, 7)).unwrap();
    for node in &nodes.nodes {
        node.gate.delay(Duration::from_millis(400));
    }
    // Four connections send more writes at once than the disks take within the request timeout.
    let config = ClientConfig {
        command_timeout: PATIENCE,
        ..ClientConfig::default()
    };
    let endpoints = [nodes.cluster.members[follower].endpoint()];
    let heavy = [(); 4].map(|()| Client::new(&endpoints, config.clone()).unwrap());
    let write = |number: usize| {
        let client = heavy[number % heavy.len()].clone();
        let key = format!("heavy/{number:03}");
        let written = async move { put(&client, &key, &"v".repeat(100_000)).await.map(|_| key) };
        nodes.clients.spawn(written)
    };
    let writes: Vec<_> = (0..800).map(write).collect();
    let member = &nodes.nodes[follower];
    wait_until("writes wait", || {
        member.metric("etcd_server_proposals_pending") > 100.0
    });
    nodes.clients.block_on(async {
        assert!(light.lease_keep_alive(7).await.is_ok());
        put(&light, "light", "v").await.unwrap();
    });
    let mut written = Vec::new();
    let mut refused = 0;
    for write in writes {
        match nodes.clients.block_on(write).unwrap() {
            Ok(key) => written.push(key),
            Err(error) => {
                assert_eq!(error.to_string(), "etcdserver: too many requests");
                refused += 1;
            }
        }
    }
    for node in &nodes.nodes {
        node.gate.delay(Duration::ZERO);
    }
    assert!(refused > 0 && !written.is_empty(), "{refused} refused");
    let stored = nodes.clients.block_on(common::all(&light, "heavy/"));
    assert!(stored.into_iter().map(|(key, _)| key).eq(written));
    assert_eq!(nodes.term(), term);
}

#[test]
#[ignore = "slow"]
fn watches_fail_over_from_a_leader_whose_store_file_cannot_grow() {
    let nodes = Nodes::start();
    let old = nodes.leader();
    let other = (old + 1) % 3;
    let full = &nodes.nodes[old];
    let create = r#"{"create_request":{"key":"aw=="}}"#;
    let open_stream = || Answer::to(full.client_port, "POST", "/v3/watch", create);
    let mut stream = open_stream();
    assert!(stream.chunk().unwrap().contains("created"));
    let writer = nodes.client(&[other]);
    let reader = nodes.client(&[old, other]);
    nodes.clients.block_on(async {
        let mut watch = reader.watch(&WatchRequest {
            key: b"k",
            ..WatchRequest::default()
        });
        watch.opened().await.unwrap();
        full.gate.set_store_full(true);
        let ballast = "x".repeat(1 << 20);
        while !full.running.handle().refuses_requests() {
            // A put may get lost while the leader changes.
            let _ = put(&writer, "ballast", &ballast).await;
        }
        while put(&writer, "k", "v").await.is_err() {}
        let update = tokio::time::timeout(PATIENCE, watch.next()).await;
        assert_eq!(update.unwrap().unwrap().unwrap().events[0].kv.value, b"v");
    });
    // Clients resume a watch that breaks off, but not one that is cancelled or ends with an error.
    for stream in [stream, open_stream()] {
        let rest = rest_of(stream.into_connection());
        assert!(
            !rest.contains("canceled") && !rest.contains("error"),
            "{rest}"
        );
        assert!(!rest.ends_with("0\r\n\r\n"), "a complete reply: {rest}");
    }
    assert!(!full.ready().0);
    wait_until("it does not lead", || {
        full.metric("etcd_server_is_leader") == 0.0
    });
    full.gate.set_store_full(false);
    wait_until("it serves again", || full.ready().0);
    nodes.assert_same_state();
}

#[test]
#[ignore = "slow"]
fn recent_history_gives_way_if_the_disk_of_a_follower_is_short_of_room() {
    let nodes = Nodes::start();
    let leader = nodes.leader();
    let client = nodes.client(&[leader]);
    nodes.nodes[(leader + 1) % 3].gate.report_little_room();
    let value = "v".repeat(1 << 20);
    for _ in 0..70 {
        nodes.clients.block_on(put(&client, "k", &value)).unwrap();
    }
    let view = || nodes.nodes[leader].running.handle().view();
    wait_until("history has given way", || view().compacted() > 0);
    assert!((45 << 20..64 << 20).contains(&view().bytes_in_use()));
}

#[test]
#[ignore = "slow"]
fn a_cluster_on_full_disks_refuses_puts_but_deletes_and_compacts() {
    let nodes = Nodes::start();
    let client = nodes.client(&[nodes.leader()]);
    let value = "v".repeat(10_000);
    let key = |number: usize| format!("k/{number:058}");
    nodes.clients.block_on(async {
        for number in 0..1200 {
            put(&client, &key(number), &value).await.unwrap();
        }
        for node in &nodes.nodes {
            node.gate.set_store_full(true);
        }
        let mut keys = 1200;
        let refusal = loop {
            match put(&client, &key(keys), &value).await {
                Ok(_) => keys += 1,
                Err(error) => break error.to_string(),
            }
        };
        assert!(refusal.contains("database space exceeded"), "{refusal}");
        let all = DeleteRangeRequest::new(b"k/", b"k0");
        let rename = TxnRequest {
            success: vec![
                RequestOp::Put(PutRequest::new(b"new", value.as_bytes())),
                RequestOp::DeleteRange(DeleteRangeRequest::key(b"old")),
            ],
            ..TxnRequest::default()
        };
        client.txn(rename).await.unwrap_err();
        let deleted = client.delete_range(&all).await.unwrap();
        assert_eq!(deleted.body.deleted, keys as i64);
        let compaction = CompactionRequest {
            revision: deleted.header.revision,
            physical: true,
        };
        client.compact(&compaction).await.unwrap();
    });
    for number in 0..600 {
        wait_until("there is room again", || {
            let key = key(number);
            nodes.clients.block_on(put(&client, &key, &value)).is_ok()
        });
    }
    nodes.assert_same_state();
}

#[test]
#[ignore = "slow"]
fn clients_fail_over_from_a_member_with_a_full_disk_while_a_quorum_has_free_space() {
    let nodes = Nodes::start();
    let first = nodes.leader();
    let [second, third] = [1, 2].map(|step| (first + step) % 3);
    let fill = |index: usize| {
        let node = &nodes.nodes[index];
        node.gate.set_store_full(true);
        let writer = nodes.client(&[third]);
        for number in (0..).take_while(|_| !node.running.handle().lacks_space()) {
            let key = format!("ballast/{index}/{number}");
            // A put may get lost while the leader changes.
            let _ = (nodes.clients).block_on(put(&writer, &key, &"x".repeat(50_000)));
        }
    };
    let full = &nodes.nodes[first];
    let v2_put = || begin(full.client_port, "PUT", "/v2/keys/k?value=v", "");
    fill(first);
    wait_until("it does not lead", || {
        full.metric("etcd_server_is_leader") == 0.0
    });
    let health = || http_get(full.client_port, "/health").1;
    wait_until("it says why", || health().contains("DISK FULL"));
    assert_eq!(rest_of(v2_put()), "");
    let client = nodes.client(&[first, second]);
    nodes.clients.block_on(put(&client, "k", "v")).unwrap();

    fill(second);
    wait_until("it knows that no quorum has room", || {
        !full.running.handle().do_others_serve()
    });
    let refusal = Answer::after(v2_put()).body();
    assert!(refusal.contains("database space exceeded"), "{refusal}");
    for node in &nodes.nodes {
        node.gate.set_store_full(false);
    }
}
