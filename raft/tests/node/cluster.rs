//! Clusters of three and five.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::common::{Cluster, answer, keys, put, put_until_done, read, value, wait};
use varve_engine::disk::SimDisk;
use varve_engine::engines::memory::Memory;
use varve_engine::layered::LayeredStore;
use varve_raft::NodeHandle;
use varve_types::ApiError;

fn move_leader(node: &NodeHandle, to: u64) -> Result<(), ApiError> {
    let (responder, outcome) = answer();
    node.move_leader(to, responder);
    outcome.recv().unwrap().map(drop)
}

fn names(cluster: &Cluster) -> Vec<String> {
    cluster.members.keys().cloned().collect()
}

#[test]
fn a_write_at_any_member_is_visible_to_linearizable_reads_at_every_member() {
    for size in [3, 5] {
        let cluster = Cluster::start(size, |_| {});
        cluster.leader();
        for (i, name) in names(&cluster).iter().enumerate() {
            let key = format!("k{i}");
            put_until_done(&cluster.handle(name), key.as_bytes(), b"v");
            for reader in names(&cluster) {
                let view = read(&cluster.handle(&reader)).unwrap();
                assert_eq!(value(&view, key.as_bytes()).unwrap(), b"v", "{reader}");
            }
        }
        cluster.settle();
    }
}

#[test]
fn writes_continue_after_the_leader_crashes_and_the_old_leader_catches_up_after_its_restart() {
    let mut cluster = Cluster::start(3, |_| {});
    let leader = cluster.leader();
    for i in 0..100 {
        put_until_done(&cluster.handle(&leader), format!("a{i}").as_bytes(), b"v");
    }
    cluster.crash(&leader, 0);
    let other = names(&cluster)
        .into_iter()
        .find(|name| *name != leader)
        .unwrap();
    for i in 0..100 {
        put_until_done(&cluster.handle(&other), format!("b{i}").as_bytes(), b"v");
    }
    cluster.boot(&leader);
    cluster.settle();
    assert_eq!(keys(&read(&cluster.handle(&leader)).unwrap()), 200);
}

#[test]
fn a_leader_with_a_full_store_is_replaced_and_catches_up_once_it_has_space() {
    let cluster = Cluster::start(3, |_| {});
    let full = cluster.leader();
    let other = names(&cluster).into_iter().find(|name| *name != full);
    let other = cluster.handle(&other.unwrap());
    cluster.members[&full].stores.set_full(true);
    let committed = put(&cluster.handle(&full), b"k", b"v");
    assert!(committed.is_err(), "its client does not wait for space");
    put_until_done(&other, b"k", b"v");
    wait("its refusal", || {
        cluster.handle(&full).refuses_requests().then_some(())
    });
    wait("another leader", || {
        (cluster.leader() != full).then_some(())
    });
    cluster.members[&full].stores.set_full(false);
    let view = wait("a read", || read(&cluster.handle(&full)).ok());
    assert_eq!(value(&view, b"k").unwrap(), b"v");
}

#[test]
fn a_power_loss_of_all_members_loses_no_acknowledged_write() {
    let mut cluster = Cluster::start(3, |_| {});
    let leader = cluster.leader();
    for i in 0..100 {
        put_until_done(&cluster.handle(&leader), format!("k{i}").as_bytes(), b"v");
    }
    for (seed, name) in names(&cluster).iter().enumerate() {
        cluster.crash(name, seed as u64);
    }
    for name in names(&cluster) {
        cluster.boot(&name);
    }
    cluster.leader();
    let view = wait("a read", || read(&cluster.handle("n1")).ok());
    assert_eq!(keys(&view), 100);
    cluster.settle();
}

/// Such a member has no store file, so it saves the snapshot. All logs have a window for group commits.
#[test]
fn a_member_with_the_engine_memory_survives_a_power_loss_at_any_point_of_a_snapshot() {
    let mut cluster = Cluster::prepare(3, |config| {
        config.snapshot_catchup_entries = 5;
        config.group_commit.window = Duration::from_micros(300);
    });
    cluster.boot("n0");
    cluster.boot("n1");
    for i in 0..50 {
        put_until_done(&cluster.handle("n0"), format!("k{i}").as_bytes(), b"v");
    }
    cluster.settle();
    for name in ["n0", "n1"] {
        cluster.handle(name).checkpoint().unwrap();
    }
    let boot_on = |cluster: &mut Cluster, disk: SimDisk| {
        let config = &mut cluster.members.get_mut("n2").unwrap().config;
        config.disk = Arc::new(disk);
        config.open_store = Arc::new(|_: &Path| Ok(LayeredStore::from(Arc::new(Memory::new()))));
        cluster.boot("n2");
    };
    let disk = SimDisk::recording();
    boot_on(&mut cluster, disk.clone());
    cluster.settle();
    let installed = disk.op_count();
    let node = cluster.handle("n2");
    assert_eq!(
        node.metrics()
            .snapshots_received
            .load(std::sync::atomic::Ordering::Relaxed),
        1
    );
    cluster.network.cut(node.status().member_id);
    for name in names(&cluster) {
        cluster.crash(&name, 0);
    }
    for prefix in 0..=installed {
        for seed in [0, 1, 2 + prefix as u64] {
            boot_on(&mut cluster, disk.crash(prefix, seed));
            let found = keys(&cluster.handle("n2").view());
            let is_allowed = found == 50 || found == 0 && prefix < installed;
            assert!(is_allowed, "{found} keys at prefix {prefix}, seed {seed}");
            cluster.crash("n2", 0);
        }
    }
}

#[test]
fn a_member_gets_a_snapshot_if_the_leader_has_truncated_the_entries_that_it_lacks() {
    let mut cluster = Cluster::start(3, |config| {
        config.snapshot_catchup_entries = 5;
        config.checkpoint_interval = Duration::from_millis(100);
    });
    let leader = cluster.leader();
    let late = names(&cluster)
        .into_iter()
        .find(|name| *name != leader)
        .unwrap();
    put_until_done(&cluster.handle(&leader), b"before", b"v");
    cluster.crash(&late, 0);
    for round in 0..3 {
        for i in 0..50 {
            put_until_done(
                &cluster.handle(&leader),
                format!("k{round}-{i}").as_bytes(),
                b"v",
            );
        }
        cluster.handle(&leader).checkpoint().unwrap();
    }
    cluster.boot(&late);
    cluster.settle();
    let node = cluster.handle(&late);
    let received = || {
        node.metrics()
            .snapshots_received
            .load(std::sync::atomic::Ordering::Relaxed)
    };
    assert_eq!(received(), 1);
    assert_eq!(keys(&read(&node).unwrap()), 151);
    // The member continues from the snapshot, even after a power loss.
    put_until_done(&cluster.handle(&leader), b"after", b"v");
    cluster.settle();
    cluster.crash(&late, 3);
    cluster.boot(&late);
    put_until_done(&cluster.handle(&late), b"last", b"v");
    cluster.settle();
    assert_eq!(keys(&read(&cluster.handle(&late)).unwrap()), 153);
}

#[test]
fn an_isolated_leader_steps_down() {
    let cluster = Cluster::start(3, |_| {});
    let leader = cluster.leader();
    let node = cluster.handle(&leader);
    put_until_done(&node, b"k", b"1");
    cluster.network.cut(node.member_id());
    let others: Vec<_> = names(&cluster)
        .into_iter()
        .filter(|name| *name != leader)
        .collect();
    wait("a new leader", || {
        let status = cluster.handle(&others[0]).status();
        (status.leader != 0 && status.leader != node.member_id()).then_some(())
    });
    put_until_done(&cluster.handle(&others[0]), b"k", b"2");
    wait("the old leader to step down", || {
        (node.status().leader == 0).then_some(())
    });
    assert_eq!(
        value(&node.view(), b"k").unwrap(),
        b"1",
        "serializable reads still work"
    );
    cluster.network.heal(node.member_id());
    cluster.settle();
    assert_eq!(value(&read(&node).unwrap(), b"k").unwrap(), b"2");
}

#[test]
fn leadership_is_transferred_on_request_and_at_a_clean_shutdown() {
    let mut cluster = Cluster::start(3, |_| {});
    let leader = cluster.leader();
    let node = cluster.handle(&leader);
    put_until_done(&node, b"k", b"1");
    let to = names(&cluster)
        .into_iter()
        .find(|name| *name != leader)
        .unwrap();
    let to_id = cluster.handle(&to).member_id();
    assert_eq!(move_leader(&node, 1), Err(ApiError::BadLeaderTransferee));
    move_leader(&node, to_id).unwrap();
    // The reply to the transfer request can arrive just before the node's status shows the new
    // leader.
    wait("the status", || {
        (node.status().leader == to_id).then_some(())
    });
    assert_eq!(move_leader(&node, to_id), Err(ApiError::NotLeader));
    // A clean shutdown transfers leadership, too.
    let node = cluster.members.get_mut(&to).unwrap().node.take().unwrap();
    wait("leadership", || move_leader(node.handle(), to_id).ok());
    node.shutdown().unwrap();
    put(&cluster.handle(&leader), b"k", b"2").unwrap();
}

/// This test checks only that writes resume. The simulation checks how soon, in virtual time.
#[test]
fn writes_continue_after_a_crash_of_the_leader() {
    for seed in 0..3 {
        let mut cluster = Cluster::start(3, |_| {});
        let leader = cluster.leader();
        put_until_done(&cluster.handle(&leader), b"k", b"1");
        let other = names(&cluster)
            .into_iter()
            .find(|name| *name != leader)
            .unwrap();
        cluster.crash(&leader, seed);
        put_until_done(&cluster.handle(&other), b"k", b"2");
    }
}
