//! Tests of a cluster with one member.

use crate::common::{Cluster, TIMEOUT, command, propose, put, read, value, wait};
use std::path::Path;
use std::sync::Arc;

use varve_engine::disk::sim::{Fault, FaultOn};
use varve_engine::disk::{Disk, OpenMode};
use varve_engine::engines::memory::Memory;
use varve_engine::mvcc::{CommandResponse, View};
use varve_raft::{Config, InitialCluster, NoTransport, Node};
use varve_types::{ApiError, Command, DeleteRangeRequest, MemberAttributes, Quota};

#[test]
fn writes_are_answered_and_read_back() {
    let cluster = Cluster::start(1, |_| {});
    let node = cluster.handle("n0");
    let reply = put(&node, b"foo", b"bar").unwrap();
    assert_eq!(reply.revision, 2);
    assert!(matches!(reply.result, Ok(CommandResponse::Put(_))));
    let view = read(&node).unwrap();
    assert_eq!(value(&view, b"foo").unwrap(), b"bar");
    let status = node.status();
    assert_eq!(status.leader, status.member_id);
    assert_eq!(status.errors, Vec::<String>::new());
    assert!(status.applied_index >= 3);
}

#[test]
fn each_command_of_a_proposal_gets_an_answer() {
    let cluster = Cluster::start(1, |_| {});
    let node = cluster.handle("n0");
    let keys: Vec<String> = (0..1000).map(|i| format!("key{i}")).collect();
    let commands: Vec<_> = keys
        .iter()
        .map(|key| command(key.as_bytes(), b"v"))
        .collect();
    let completion = propose(&node, &commands).recv().unwrap().unwrap();
    let revisions: Vec<i64> = completion
        .replies
        .iter()
        .map(|reply| reply.revision)
        .collect();
    assert_eq!(revisions, (2..1002).collect::<Vec<_>>());
}

#[test]
fn enabling_compaction_to_fit_the_quota_affects_later_puts_of_the_same_log_entry() {
    let mut cluster = Cluster::start(1, |_| {});
    let node = cluster.handle("n0");
    // Proposes a quota with this rule and 100 puts, each a tenth of the quota in size. Returns how
    // many puts succeed.
    let burst = |rule| {
        let mut commands = vec![command(b"k", &[0; 959]); 101];
        commands[0] = Command::Quota(Quota {
            member_id: node.member_id(),
            bytes: 10_100 | rule,
        });
        let replies = propose(&node, &commands).recv().unwrap().unwrap().replies;
        replies[1..].iter().filter(|it| it.result.is_ok()).count()
    };
    assert_eq!(burst(0), 10);
    assert!(node.is_quota_used_up());
    assert_eq!(burst(Quota::GIVES_WAY), 100);
    assert_eq!(burst(0), 5);
    let state = |view: &View| (view.revision(), view.compacted(), view.bytes_in_use());
    let before = state(&node.view());
    assert_eq!(before, (116, 107, 10_000));
    cluster.crash("n0", 0);
    cluster.boot("n0");
    assert_eq!(state(&read(&cluster.handle("n0")).unwrap()), before);
}

#[test]
fn acknowledged_writes_survive_power_loss_with_and_without_a_checkpoint() {
    for with_checkpoint in [false, true] {
        for seed in 0..4 {
            let mut cluster = Cluster::start(1, |_| {});
            let node = cluster.handle("n0");
            for i in 0..50 {
                put(&node, format!("a{i}").as_bytes(), b"1").unwrap();
            }
            if with_checkpoint {
                node.checkpoint().unwrap();
            }
            for i in 0..50 {
                put(&node, format!("b{i}").as_bytes(), b"2").unwrap();
            }
            let hash = node.view().hash();
            cluster.crash("n0", seed);
            cluster.boot("n0");
            let node = cluster.handle("n0");
            let view = read(&node).unwrap();
            assert_eq!(view.hash(), hash);
            assert_eq!(view.revision(), 101);
        }
    }
}

#[test]
fn a_checkpoint_allows_the_deletion_of_old_log_segments() {
    let mut cluster = Cluster::start(1, |config| {
        config.snapshot_catchup_entries = 10;
        config.wal_segment_bytes = 1 << 20;
    });
    let node = cluster.handle("n0");
    let segments = |node: &varve_raft::NodeHandle| {
        node.wal_stats()
            .segments
            .load(std::sync::atomic::Ordering::Relaxed)
    };
    let large = vec![7; 100 << 10];
    let mut most = 0;
    for round in 0..5 {
        for i in 0..20 {
            put(&node, format!("k{i}").as_bytes(), &large).unwrap();
        }
        most = most.max(segments(&node));
        assert!(node.checkpoint().unwrap() > round * 20);
        put(&node, b"nudge", b"").unwrap();
    }
    wait("the deletion of segments", || {
        (segments(&node) <= 4).then_some(())
    });
    assert!(most >= 2);
    let hash = node.view().hash();
    cluster.crash("n0", 0);
    cluster.boot("n0");
    assert_eq!(read(&cluster.handle("n0")).unwrap().hash(), hash);
}

#[test]
fn a_single_member_cluster_retains_few_log_segments_after_a_checkpoint() {
    let cluster = Cluster::start(1, |config| {
        config.snapshot_catchup_bytes = 16 << 20;
        config.wal_segment_bytes = 1 << 20;
    });
    let node = cluster.handle("n0");
    for _ in 0..100 {
        put(&node, b"k", &[7; 100 << 10]).unwrap();
    }
    let segments = &node.wal_stats().segments;
    wait("the deletion of segments", || {
        put(&node, b"nudge", b"").unwrap();
        node.checkpoint().unwrap();
        (segments.load(std::sync::atomic::Ordering::Relaxed) <= 4).then_some(())
    });
}

#[test]
fn a_members_published_client_urls_survive_a_crash() {
    let mut cluster = Cluster::start(1, |_| {});
    let node = cluster.handle("n0");
    let attributes = MemberAttributes {
        member_id: node.member_id(),
        name: "n0".into(),
        client_urls: vec!["http://10.0.0.1:2379".into()],
    };
    propose(&node, &[Command::MemberAttributes(attributes)])
        .recv()
        .unwrap()
        .unwrap();
    cluster.crash("n0", 1);
    cluster.boot("n0");
    let node = cluster.handle("n0");
    read(&node).unwrap();
    let members = node.members();
    let member = members.get(node.member_id()).unwrap();
    assert_eq!(member.client_urls, ["http://10.0.0.1:2379"]);
    assert_eq!(member.peer_urls, ["http://10.0.0.1:2380"]);
}

#[test]
fn a_proposal_is_refused_if_too_many_bytes_are_pending() {
    let cluster = Cluster::start(1, |config| config.max_pending_bytes = 8 << 20);
    let node = cluster.handle("n0");
    let large = vec![0; 3 << 20];
    let answers: Vec<_> = (0..30)
        .map(|_| propose(&node, &[command(b"k", &large)]))
        .collect();
    let answers: Vec<_> = answers
        .into_iter()
        .map(|answer| answer.recv().unwrap())
        .collect();
    assert!(answers.iter().any(|answer| answer.is_ok()));
    assert!(
        answers
            .iter()
            .any(|a| a.as_ref().err() == Some(&ApiError::TooManyRequests))
    );
    put(&node, b"k", b"accepted").unwrap();
}

#[test]
fn a_stopped_node_refuses_requests() {
    let mut cluster = Cluster::start(1, |_| {});
    let node = cluster.handle("n0");
    cluster
        .members
        .get_mut("n0")
        .unwrap()
        .node
        .take()
        .unwrap()
        .shutdown()
        .unwrap();
    assert_eq!(put(&node, b"k", b"v").unwrap_err(), ApiError::Stopped);
    assert_eq!(read(&node).map(|_| ()).unwrap_err(), ApiError::Stopped);
}

#[test]
fn the_initial_cluster_settings_are_used_only_if_the_data_directory_is_empty() {
    let mut cluster = Cluster::start(1, |_| {});
    let mut config = cluster.members["n0"].config.clone();
    let first = cluster.members.get_mut("n0").unwrap().node.take().unwrap();
    let cluster_id = first.handle().cluster_id();
    drop(first);
    config.initial_cluster_token = "another".into();
    let again = Node::start(config.clone(), Box::new(NoTransport), Box::new(())).unwrap();
    assert_eq!(again.handle().cluster_id(), cluster_id);
    config.initial_cluster = InitialCluster::parse("other=http://10.0.0.9:2380").unwrap();
    config.data_dir = "/fresh".into();
    let error = Node::start(config, Box::new(NoTransport), Box::new(())).unwrap_err();
    assert_eq!(
        error.to_string(),
        "couldn't find local name \"n0\" in the initial cluster configuration"
    );
}

#[test]
fn startup_fails_if_the_write_ahead_log_is_missing() {
    let mut cluster = Cluster::start(1, |_| {});
    let config = cluster.members["n0"].config.clone();
    drop(cluster.members.get_mut("n0").unwrap().node.take());
    let wal = config.data_dir.join("wal");
    for name in config.disk.list(&wal).unwrap() {
        config.disk.remove(&wal.join(name)).unwrap();
    }
    let error = Node::start(config, Box::new(NoTransport), Box::new(())).unwrap_err();
    assert!(
        error.to_string().contains("the log was removed or lost"),
        "{error}"
    );
}

#[test]
fn corruption_in_the_middle_of_the_log_fails_startup_with_an_error_that_names_the_log_directory() {
    let mut cluster = Cluster::start(1, |_| {});
    let node = cluster.handle("n0");
    for i in 0..20 {
        put(&node, format!("k{i}").as_bytes(), b"v").unwrap();
    }
    let config = cluster.members["n0"].config.clone();
    drop(cluster.members.get_mut("n0").unwrap().node.take());
    let wal = Path::new("/data/wal");
    let first = config.disk.list(wal).unwrap().remove(0);
    let disk = &cluster.members["n0"].disk;
    disk.corrupt(&wal.join(first), 5 * 4096 + 50, 1).unwrap();
    let error = Node::start(config, Box::new(NoTransport), Box::new(())).unwrap_err();
    let text = error.to_string();
    assert!(matches!(error, varve_raft::RaftError::Log(_)), "{text}");
    assert!(
        text.contains("/data/wal") && text.contains("damage"),
        "{text}"
    );
}

#[test]
fn a_failed_sync_stops_the_node_for_good() {
    let cluster = Cluster::start(1, |_| {});
    let node = cluster.handle("n0");
    put(&node, b"k", b"v").unwrap();
    cluster.members["n0"].disk.inject(Fault {
        on: FaultOn::Sync,
        after: 0,
        forever: false,
        path_contains: "0000000000000001.wal".into(), // only the current segment, not the next one
        errno: 5,
    });
    assert_eq!(put(&node, b"k", b"w").unwrap_err(), ApiError::Stopped);
    assert_eq!(
        put(&node, b"k", b"x").unwrap_err(),
        ApiError::Stopped,
        "also later"
    );
    let failure = node.failure().unwrap();
    assert!(failure.contains("wal"), "{failure}");
    assert_eq!(
        value(&node.view(), b"k").unwrap(),
        b"v",
        "acknowledged writes can still be read"
    );
    let errors = node.status().errors;
    assert_eq!(errors, ["etcdserver: no leader".to_owned(), failure]);
}

#[test]
fn a_node_on_the_in_memory_engine_rebuilds_its_store_from_the_whole_log_at_restart() {
    let mut cluster = Cluster::start(1, |config| {
        config.open_store = Arc::new(|_| Ok(Arc::new(Memory::new()).into()));
        config.snapshot_catchup_entries = 0;
    });
    let node = cluster.handle("n0");
    for i in 0..30 {
        put(&node, format!("k{i}").as_bytes(), b"v").unwrap();
        node.checkpoint().unwrap();
    }
    let hash = node.view().hash();
    let config = cluster.members["n0"].config.clone();
    drop(cluster.members.get_mut("n0").unwrap().node.take());
    let node = Node::start(config, Box::new(NoTransport), Box::new(())).unwrap();
    let view = wait("the log to be applied", || read(node.handle()).ok());
    assert_eq!(view.hash(), hash);
}

#[test]
fn startup_fails_if_the_store_has_applied_entries_that_the_log_lacks() {
    let mut cluster = Cluster::start(1, |_| {});
    let node = cluster.handle("n0");
    put(&node, b"a", b"v").unwrap();
    cluster.crash("n0", 0);
    let early = cluster.members["n0"].disk.crash_now(1);
    cluster.boot("n0");
    let node = cluster.handle("n0");
    put(&node, b"b", b"v").unwrap();
    node.checkpoint().unwrap();
    let mut config = cluster.members["n0"].config.clone();
    drop(cluster.members.get_mut("n0").unwrap().node.take());
    config.disk = Arc::new(early);
    let error = Node::start(config, Box::new(NoTransport), Box::new(())).unwrap_err();
    assert!(error.to_string().contains("it has lost entries"), "{error}");
}

/// Selects the memory engine. It needs the whole log, so a full disk deletes no log segments.
fn with_memory_engine(config: &mut Config) {
    config.open_store = Arc::new(|_: &Path| Ok(Arc::new(Memory::new()).into()));
}

#[test]
fn a_full_disk_refuses_writes_until_there_is_space() {
    let cluster = Cluster::start(1, with_memory_engine);
    let node = cluster.handle("n0");
    put(&node, b"first", b"").unwrap();
    let disk = &cluster.members["n0"].disk;
    disk.set_capacity(Some(disk.used_bytes()));
    let payload = vec![7; 20_000];
    let mut acknowledged = 0;
    let refused = loop {
        let key = format!("key{acknowledged:03}");
        match put(&node, key.as_bytes(), &payload) {
            Ok(_) => acknowledged += 1,
            Err(error) => break error,
        }
    };
    assert_eq!(refused, ApiError::NoSpace);
    let errors = node.status().errors;
    assert_eq!(errors, ["the disk is full: log or store wait for space"]);
    assert!(acknowledged > 10, "{acknowledged} entries");
    assert_eq!(node.failure(), None);
    let view = read(&node).unwrap();
    assert_eq!(crate::common::keys(&view), acknowledged + 1);
    assert_eq!(put(&node, b"again", b""), Err(ApiError::NoSpace));
    disk.set_capacity(None);
    wait("space", || put(&node, b"last", b"here").ok());
    let view = read(&node).unwrap();
    assert_eq!(value(&view, b"last").unwrap(), b"here");
    assert_eq!(crate::common::keys(&view), acknowledged + 2);
    assert_eq!(node.failure(), None);
    assert_eq!(node.status().errors, [""; 0]);
}

#[test]
fn on_a_full_disk_the_last_log_segment_still_accepts_deletions() {
    let cluster = Cluster::start(1, |config| {
        with_memory_engine(config);
        config.wal_segment_bytes = 64 << 20;
    });
    let node = cluster.handle("n0");
    let disk = &cluster.members["n0"].disk;
    wait("two segments", || {
        (disk.used_bytes() > 16 << 20).then_some(())
    });
    // The disk has space for the store, but not for a third log segment.
    disk.set_capacity(Some(disk.used_bytes() + (7 << 20)));
    let absent = vec![7; 100_000];
    let delete = || {
        let request = DeleteRangeRequest::new(b"\x01", &absent);
        let answer = propose(&node, &[Command::DeleteRange(request)]);
        answer.recv_timeout(TIMEOUT).unwrap().unwrap();
    };
    (0..90).for_each(|_| delete());
    wait("the reserve", || {
        put(&node, b"poll", b"").unwrap();
        node.is_on_reserve().then_some(())
    });
    (0..20).for_each(|_| delete());
    let advice = "the disk is full: puts are refused; delete keys and compact";
    assert_eq!(node.status().errors, [advice]);
    disk.set_capacity(None);
    wait("space", || (!node.is_on_reserve()).then_some(()));
}

/// The test corrupts records to find out which ones startup reads.
#[test]
fn startup_reads_only_the_log_since_the_checkpoint() {
    let mut cluster = Cluster::start(1, |_| {});
    let node = cluster.handle("n0");
    for _ in 0..50 {
        put(&node, b"old", b"1").unwrap();
    }
    let member = cluster.members.get_mut("n0").unwrap();
    member.node.take().unwrap().shutdown().unwrap();
    let segment = member.config.data_dir.join("wal/0000000000000001.wal");
    let segment = member.disk.open(&segment, OpenMode::Existing).unwrap();
    segment.write_at(b"rot", 20 * 4096).unwrap();
    segment.sync().unwrap();

    cluster.boot("n0");
    put(&cluster.handle("n0"), b"new", b"2").unwrap();
    cluster.crash("n0", 0);
    let mut checked = cluster.members["n0"].config.clone();
    checked.initial_corrupt_check = true;
    let refusal = Node::start(checked, Box::new(NoTransport), Box::new(())).unwrap_err();
    assert!(refusal.is_damage(), "{refusal}");
    cluster.boot("n0");
    let view = read(&cluster.handle("n0")).unwrap();
    assert_eq!(
        (view.revision(), value(&view, b"new").unwrap()),
        (52, b"2".to_vec())
    );
}

#[test]
fn a_lost_store_is_rebuilt_from_the_log_with_the_quota_in_force_at_each_entry() {
    let mut cluster = Cluster::start(1, |_| {});
    let node = cluster.handle("n0");
    for _ in 0..50 {
        put(&node, b"k", &[7; 1000]).unwrap();
    }
    let too_small_for_these = Command::Quota(Quota {
        member_id: node.member_id(),
        bytes: 10_000,
    });
    propose(&node, &[too_small_for_these])
        .recv()
        .unwrap()
        .unwrap();
    let member = cluster.members.get_mut("n0").unwrap();
    member.node.take().unwrap().shutdown().unwrap();
    assert!(
        member
            .disk
            .exists(&member.config.data_dir.join("wal/summary"))
            .unwrap()
    );
    member.config.open_store = Arc::new(|_: &Path| Ok(Arc::new(Memory::new()).into()));
    cluster.boot("n0");
    assert_eq!(read(&cluster.handle("n0")).unwrap().revision(), 51);
}
