//! Clusters of three that earlier releases left after kills. Only an election decides which entries are
//! committed, and the lagging member then applies old entries by their old rules.
//!
//! In each fixture, `n0` led and `n2` was killed first. Only `n0` and `n1` have the keys `late*`, and only
//! `n0` has the put of `tail`, which was never acknowledged. Among the late entries is a transaction that
//! reads at a negative revision and puts `ruled`: it succeeds below cluster version 3, and fails later.

use std::fs::File;
use std::path::Path;

use flate2::read::GzDecoder;
use tar::Archive;
use tempfile::TempDir;
use varve_engine::disk::psync::PsyncDisk;
use varve_raft::peers_of_earlier_release;
use varve_types::ClusterVersion;

use crate::common::{Cluster, keys, put_until_done, read, value, wait};

/// Each fixture's commit, and whether its transaction has succeeded.
const FIXTURES: [(&str, bool); 2] = [("6837613", true), ("f28ace1", false)];
/// The number of keys `early*` and `late*`.
const ACKNOWLEDGED: i64 = 40;

fn unpack(commit: &str) -> (TempDir, Cluster) {
    let folder = tempfile::tempdir().unwrap();
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let file = File::open(root.join(format!("tests/released/{commit}-cluster.tar.gz"))).unwrap();
    Archive::new(GzDecoder::new(file)).unpack(&folder).unwrap();
    let cluster = Cluster::prepare(3, |config| {
        let stored = super::config(&folder.path().join(&config.name));
        config.data_dir = stored.data_dir;
        config.disk = stored.disk;
        config.open_store = stored.open_store;
    });
    (folder, cluster)
}

/// Starts the members `first`, writes a key, and starts the rest. Returns whether `tail` was committed.
fn restart(commit: &str, is_ruled: bool, first: &[&str]) -> bool {
    let (_folder, mut cluster) = unpack(commit);
    first.iter().for_each(|name| cluster.boot(name));
    put_until_done(&cluster.handle("n2"), b"new", b"");
    let all = ["n0", "n1", "n2"];
    let rest = all.iter().filter(|name| !first.contains(name));
    rest.for_each(|name| cluster.boot(name));
    let views = all.map(|name| wait("a read", || read(&cluster.handle(name)).ok()));
    let has_tail = value(&views[0], b"tail").is_some();
    for (name, view) in all.iter().zip(&views) {
        view.check().unwrap();
        assert_eq!(
            value(view, b"ruled").is_some(),
            is_ruled,
            "{commit}, {name}"
        );
        let others = 1 + i64::from(is_ruled) + i64::from(has_tail);
        assert_eq!(keys(view), ACKNOWLEDGED + others, "{commit}, {name}");
        let version = cluster.handle(name).members().cluster_version();
        assert_eq!(version, ClusterVersion::OLDEST);
    }
    cluster.settle();
    has_tail
}

#[test]
fn all_members_of_an_earlier_release_restart_with_the_same_keys_and_hash() {
    for (commit, is_ruled) in FIXTURES {
        restart(commit, is_ruled, &["n0", "n1", "n2"]);
    }
}

#[test]
fn two_members_of_an_earlier_release_decide_the_fate_of_an_uncommitted_tail() {
    for (commit, is_ruled) in FIXTURES {
        assert!(restart(commit, is_ruled, &["n0", "n2"]));
        assert!(!restart(commit, is_ruled, &["n1", "n2"]));
    }
}

#[test]
fn the_log_of_an_earlier_release_names_its_peers_until_this_release_has_opened_it() {
    for (commit, _) in FIXTURES {
        let (folder, mut cluster) = unpack(commit);
        let peers = || peers_of_earlier_release(&PsyncDisk::new(), &folder.path().join("n2/wal"));
        let urls = (1..=3).map(|host| format!("http://10.0.0.{host}:2380"));
        assert_eq!(peers().unwrap().urls, urls.collect());
        cluster.boot("n2");
        assert_eq!(peers(), None);
    }
}
