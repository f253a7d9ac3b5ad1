//! Deletions on disks that have no room for another log segment.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use varve_engine::btree::{self, Btree};
use varve_engine::disk::SimDisk;
use varve_raft::{Config, NodeHandle};
use varve_types::{ApiError, Command, CompactionRequest, DeleteRangeRequest};

use crate::common::{Cluster, TIMEOUT, command, propose, put_until_done, read, value, wait};

const SEGMENT_BYTES: u64 = 256 << 10;
/// Number of deletions in a test. Each takes a block of the log, so together they fill a segment
/// five times.
const DELETIONS: usize = 320;

/// Configures small log segments, and makes a full disk the only trigger of a checkpoint.
fn small_log(config: &mut Config) {
    config.wal_segment_bytes = SEGMENT_BYTES;
    config.checkpoint_interval = Duration::from_secs(3600);
}

/// Keeps the store on the same simulated disk as the log.
fn store_on_disk(config: &mut Config) {
    let disk = Arc::clone(&config.disk);
    config.open_store = Arc::new(move |path: &Path| {
        let options = btree::Options { map_bytes: 1 << 26 };
        Ok(Arc::new(Btree::open(&*disk, path, options)?).into())
    });
}

fn fill(disk: &SimDisk) {
    fill_beside_segments(disk, SEGMENT_BYTES);
}

/// Limits the disk's capacity so that checkpoints fit, but a third log segment does not.
fn fill_beside_segments(disk: &SimDisk, segment_bytes: u64) {
    wait("two segments", || {
        (disk.used_bytes() >= 2 * segment_bytes).then_some(())
    });
    disk.set_capacity(Some(disk.used_bytes() + segment_bytes / 2));
}

fn delete(node: &NodeHandle, key: &[u8]) -> Result<(), ApiError> {
    let command = Command::DeleteRange(DeleteRangeRequest::new(key, b""));
    let answer = propose(node, &[command]).recv_timeout(TIMEOUT).unwrap();
    answer.map(drop)
}

fn delete_many(node: &NodeHandle, key: &[u8]) {
    for _ in 0..DELETIONS {
        wait("a deletion", || delete(node, key).ok());
    }
}

fn follower(cluster: &Cluster) -> String {
    let leader = cluster.leader();
    let mut names = cluster.members.keys();
    names.find(|name| **name != leader).unwrap().clone()
}

fn snapshots_received(node: &NodeHandle) -> u64 {
    node.metrics().snapshots_received.load(Ordering::Relaxed)
}

#[test]
fn a_member_with_a_full_disk_keeps_accepting_delete_requests() {
    let mut cluster = Cluster::start(1, small_log);
    let node = cluster.handle("n0");
    put_until_done(&node, b"kept", b"1");
    fill(&cluster.members["n0"].disk);
    delete_many(&node, b"gone");
    wait("the next segment", || (!node.lacks_space()).then_some(()));
    cluster.crash("n0", 1);
    cluster.boot("n0");
    let view = read(&cluster.handle("n0")).unwrap();
    assert_eq!(value(&view, b"kept").unwrap(), b"1");
}

#[test]
fn a_sole_member_times_out_a_write_for_which_its_store_finds_no_room() {
    let cluster = Cluster::start(1, |config| {
        config.wal_segment_bytes = 8 << 20;
        store_on_disk(config);
    });
    let node = cluster.handle("n0");
    put_until_done(&node, b"kept", b"1");
    let disk = &cluster.members["n0"].disk;
    fill_beside_segments(disk, 8 << 20);
    disk.set_capacity(Some(disk.used_bytes()));
    // The value fits into the log, but exceeds the store's reserve and all that the log can lend.
    let word = |it: u64| it.wrapping_pow(11).to_le_bytes();
    let value = Vec::from_iter((0..950_000).flat_map(word));
    let answer = propose(&node, &[command(b"large", &value)]).recv_timeout(TIMEOUT);
    assert_eq!(answer.unwrap().err(), Some(ApiError::Timeout));
    assert!(node.is_stuck());
    disk.set_capacity(None);
    put_until_done(&node, b"kept", b"2");
    wait("its recovery", || (!node.is_stuck()).then_some(()));
}

#[test]
fn a_member_that_starts_on_a_full_disk_frees_log_segments_and_accepts_deletions() {
    let mut cluster = Cluster::start(1, small_log);
    delete_many(&cluster.handle("n0"), b"gone");
    let member = cluster.members.get_mut("n0").unwrap();
    member.node.take().unwrap().shutdown().unwrap();
    fill(&member.disk);
    cluster.boot("n0");
    delete_many(&cluster.handle("n0"), b"gone");
}

/// The leader keeps sending entries, which fill the last segment to its end.
#[test]
fn a_lagging_follower_with_a_full_disk_catches_up_without_a_snapshot() {
    // A follower that catches up writes 4 MiB at once, which must fit a segment.
    const USUAL_SEGMENT_BYTES: u64 = 8 << 20;
    let cluster = Cluster::start(3, |config| {
        small_log(config);
        config.wal_segment_bytes = USUAL_SEGMENT_BYTES;
    });
    let leader = cluster.handle(&cluster.leader());
    let name = follower(&cluster);
    let full = cluster.handle(&name);
    fill_beside_segments(&cluster.members[&name].disk, USUAL_SEGMENT_BYTES);
    cluster.network.cut(full.member_id());
    delete_many(&leader, &[7; 32_000]);
    cluster.network.heal(full.member_id());
    delete_many(&leader, &[7; 32_000]);
    cluster.settle();
    assert_eq!(snapshots_received(&full), 0);
}

#[test]
fn a_three_member_cluster_with_all_disks_full_keeps_accepting_delete_requests() {
    let cluster = Cluster::start(3, small_log);
    let name = follower(&cluster);
    for member in cluster.members.values() {
        fill(&member.disk);
    }
    delete_many(&cluster.handle(&name), b"gone");
    cluster.settle();
}

#[test]
fn a_leader_with_a_full_disk_drops_the_entries_that_a_crashed_follower_needs() {
    let mut cluster = Cluster::start(3, small_log);
    let dead = follower(&cluster);
    put_until_done(&cluster.handle(&dead), b"kept", b"1");
    cluster.crash(&dead, 0);
    // Fill all disks, because a member with free space would take over leadership.
    let running = cluster.members.values().filter(|it| it.node.is_some());
    running.for_each(|member| fill(&member.disk));
    let name = cluster.leader();
    delete_many(&cluster.handle(&name), b"gone");
    cluster.boot(&dead);
    cluster.settle();
    assert_eq!(snapshots_received(&cluster.handle(&dead)), 1);
}

#[test]
fn a_leader_with_free_space_retains_its_log_so_a_crashed_follower_needs_no_snapshot() {
    let mut cluster = Cluster::start(3, small_log);
    let dead = follower(&cluster);
    cluster.crash(&dead, 0);
    for member in cluster.members.values() {
        if let Some(node) = &member.node {
            delete_many(node.handle(), b"gone");
            node.handle().checkpoint().unwrap();
        }
    }
    cluster.boot(&dead);
    cluster.settle();
    assert_eq!(snapshots_received(&cluster.handle(&dead)), 0);
}

/// The deleted keys are scattered, so no B+tree leaf is freed, and each deletion only adds to the
/// history.
#[test]
#[ignore = "slow"]
fn deletions_on_a_full_disk_leave_enough_reserved_space_for_a_compaction() {
    const KEYS: usize = 40_000;
    let cluster = Cluster::start(1, |config| {
        config.wal_segment_bytes = 2 << 20;
        // Retain no log entries: a long log would leave many spare segments, whose space the store
        // could use.
        config.snapshot_catchup_entries = 0;
        store_on_disk(config);
    });
    let node = cluster.handle("n0");
    let run = |commands: &[Command<'_>]| {
        let answer = || propose(&node, commands).recv_timeout(TIMEOUT).unwrap();
        wait("room", || answer().ok());
    };
    let keys: Vec<_> = (0..KEYS)
        .map(|it| format!("{it:0200}").into_bytes())
        .collect();
    for keys in keys.chunks(500) {
        let puts: Vec<_> = keys.iter().map(|key| command(key, &[7; 60])).collect();
        run(&puts);
        node.checkpoint().unwrap();
    }
    let disk = &cluster.members["n0"].disk;
    disk.set_capacity(Some(disk.used_bytes()));
    let scattered: Vec<_> = keys.iter().step_by(2).collect();
    let mut rest = scattered.chunks(100);
    while !node.needs_compaction() {
        let keys = rest.next().expect("the history outgrows all room").iter();
        let requests = keys.map(|key| DeleteRangeRequest::new(key, b""));
        run(&requests.map(Command::DeleteRange).collect::<Vec<_>>());
    }
    run(&[Command::Compaction(CompactionRequest {
        revision: node.view().revision(),
        ..CompactionRequest::default()
    })]);
    assert!(!node.needs_compaction());
    wait("room for puts", || (!node.lacks_space()).then_some(()));
}
