//! Data directories and snapshots of earlier releases still open, with all keys, old revisions,
//! leases and users.
//!
//! Each fixture's name begins with the commit of its release. A node of that release wrote the
//! directories: `stopped` has everything in the store, and `killed` in the log.
//! `varvectl snapshot save` wrote the snapshot.

mod clusters;

use std::collections::HashMap;
use std::fs::File;
use std::io::{Cursor, Read};
use std::path::Path;
use std::sync::Arc;

use crate::common::{put, read, wait};
use flate2::read::GzDecoder;
use tar::Archive;
use varve_engine::backend::{self};
use varve_engine::disk::frozen::FrozenDisk;
use varve_engine::disk::psync::PsyncDisk;
use varve_engine::engines::memory::Memory;
use varve_engine::engines::registry;
use varve_engine::layered::LayeredStore;
use varve_engine::mvcc::{SnapshotFileReader, SnapshotSink, Store, View};
use varve_raft::layout::{Layout, member_dir, upgrade_step};
use varve_raft::{Config, InitialCluster, NoTransport, Node, load_snapshot, open_stopped, restore};
use varve_types::{ClusterVersion, RangeRequest};

/// The expected content of one release's fixture files.
struct Release {
    commit: &'static str,
    /// The newest revision and the number of keys in the directory of the cleanly stopped node. The
    /// next two fields hold the same for the killed node and for the snapshot.
    stopped: (i64, i64),
    killed: (i64, i64),
    snapshot: (i64, i64),
    users: &'static [&'static str],
    leases: usize,
    /// Old revisions that were not compacted, each with its number of keys.
    history: &'static [(i64, i64)],
}

const HISTORY: &[(i64, i64)] = &[(150, 149), (300, 299)];

const RELEASES: [Release; 3] = [
    Release {
        commit: "9d6d053",
        stopped: (388, 333),
        killed: (388, 333),
        snapshot: (348, 293),
        users: &[],
        leases: 0,
        history: HISTORY,
    },
    Release {
        commit: "6837613",
        stopped: (351, 297),
        killed: (392, 338),
        snapshot: (351, 297),
        users: &["ann", "root"],
        leases: 2,
        history: HISTORY,
    },
    // This release's fixtures are the previous release's files, upgraded.
    Release {
        commit: "a5b6eb5",
        stopped: (351, 297),
        killed: (392, 338),
        snapshot: (351, 297),
        users: &["ann", "root"],
        leases: 2,
        history: HISTORY,
    },
];

impl Release {
    fn file(&self, name: &str) -> GzDecoder<File> {
        let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released");
        GzDecoder::new(File::open(folder.join(format!("{}-{name}.gz", self.commit))).unwrap())
    }

    /// Starts a node on `data_dir`, which verifies everything, and compares its content.
    fn open(&self, data_dir: &Path, newest: (i64, i64)) -> (Node, Arc<View>) {
        let node = Node::start(config(data_dir), Box::new(NoTransport), Box::new(())).unwrap();
        let view = read(node.handle()).unwrap();
        view.check().unwrap();
        assert_eq!(view.revision(), newest.0);
        for &(revision, keys) in self.history.iter().chain([&newest]) {
            let request = RangeRequest {
                key: b"\0",
                range_end: b"\0",
                revision,
                ..RangeRequest::default()
            };
            let found = view.range(&request).unwrap();
            assert_eq!((found.count, found.kvs.len() as i64), (keys, keys));
        }
        assert_eq!(view.leases().unwrap().len(), self.leases);
        let auth = node.handle().auth();
        assert_eq!(auth.users().collect::<Vec<_>>(), self.users);
        (node, view)
    }
}

fn config(data_dir: &Path) -> Config {
    let disk = Arc::new(PsyncDisk::new());
    let store_disk = Arc::clone(&disk);
    let open_store = move |path: &Path| {
        registry::open_store("btree", &*store_disk, path, &backend::Options::default())
    };
    let url = "http://127.0.0.1:28380";
    Config {
        name: "keep".to_owned(),
        advertise_peer_urls: vec![url.to_owned()],
        initial_cluster: InitialCluster::parse(&format!("keep={url}")).unwrap(),
        initial_corrupt_check: true,
        restore_bump: 0,
        wal_segment_bytes: 1 << 20,
        ..Config::new(data_dir, disk, Arc::new(open_store))
    }
}

fn await_oldest_version(node: &Node) {
    let has_risen = || node.handle().members().cluster_version() == ClusterVersion::OLDEST;
    wait("the oldest version", || has_risen().then_some(()));
}

/// Returns the highest format version among the log segments in `data_dir`.
fn log_format(data_dir: &Path) -> u8 {
    let formats = std::fs::read_dir(data_dir.join("wal"))
        .unwrap()
        .map(|entry| {
            let mut header = [0; 9];
            let read =
                File::open(entry.unwrap().path()).and_then(|mut it| it.read_exact(&mut header));
            read.map_or(0, |()| header[8])
        });
    formats.max().unwrap()
}

#[test]
fn data_directories_and_snapshots_of_earlier_releases_open_with_all_their_data() {
    let folder = tempfile::tempdir().unwrap();
    for release in &RELEASES {
        let path = |name: &str| folder.path().join(release.commit).join(name);
        let mut states = HashMap::new();
        // All members of a cluster must come to the same state.
        let mut compare = |view: &View| {
            let state = (view.hash(), view.bytes_in_use());
            assert_eq!(*states.entry(view.revision()).or_insert(state), state);
        };
        for (name, newest) in [("stopped", release.stopped), ("killed", release.killed)] {
            let archive = release.file(&format!("{name}.tar"));
            Archive::new(archive).unpack(path(name)).unwrap();
            let frozen = Config {
                disk: Arc::new(FrozenDisk),
                open_store: Arc::new(|path| {
                    registry::open_store("btree", &FrozenDisk, path, &backend::Options::default())
                }),
                ..config(&path(name))
            };
            let view = open_stopped(&frozen).unwrap().0.view();
            assert_eq!((view.revision(), log_format(&path(name))), (newest.0, 1));
            compare(&view);
            // The second start finds an upgraded store.
            for _ in 0..2 {
                let (node, view) = release.open(&path(name), newest);
                compare(&view);
                node.shutdown().unwrap();
            }
            let member = std::fs::read_to_string(path(name).join("member")).unwrap();
            assert!(member.starts_with("varve 1\n"), "{member}");
            assert_eq!(
                log_format(&path(name)),
                7,
                "earlier releases must refuse it"
            );
        }
        let mut file = Vec::new();
        release.file("snapshot").read_to_end(&mut file).unwrap();
        let length = file.len() as u64;
        let open = || SnapshotFileReader::new(Cursor::new(&file), length).unwrap();
        let restored = restore(&config(&path("restored")), &mut open()).unwrap();
        assert_eq!(log_format(&path("restored")), 7);
        assert_eq!(open().outline().unwrap().info(), Some(restored.snapshot));
        let (node, view) = release.open(&path("restored"), release.snapshot);
        compare(&view);
        put(node.handle(), b"new", b"value").unwrap();
        node.handle().view().check().unwrap();
    }
}

/// Each fixture is the previous release's data directory, which the next release has upgraded to
/// its own cluster version.
#[test]
fn directories_of_cluster_versions_3_to_5_keep_their_data_and_get_the_newest_log_format() {
    for (commit, format) in [("8597b81", 2), ("5494b14", 3), ("4a24efe", 4)] {
        let release = Release {
            commit,
            ..RELEASES[2]
        };
        let folder = tempfile::tempdir().unwrap();
        Archive::new(release.file("killed.tar"))
            .unpack(&folder)
            .unwrap();
        assert_eq!(log_format(folder.path()), format);
        let (node, _) = release.open(folder.path(), release.killed);
        await_oldest_version(&node);
        node.shutdown().unwrap();
        assert_eq!(log_format(folder.path()), 7);
    }
}

/// The fixture is the upgraded data directory of release 4a24efe, with one more put that exists
/// only in a compressed log entry.
#[test]
fn a_directory_with_a_compressed_log_opens_with_all_its_data() {
    let release = Release {
        commit: "log-5",
        ..RELEASES[2]
    };
    let folder = tempfile::tempdir().unwrap();
    Archive::new(release.file("killed.tar"))
        .unpack(&folder)
        .unwrap();
    assert_eq!(log_format(folder.path()), 5);
    let (_node, view) = release.open(folder.path(), (393, 339));
    let request = RangeRequest {
        key: b"zz",
        ..RangeRequest::default()
    };
    let found = view.range(&request).unwrap();
    assert_eq!(
        found.kvs[0].value[..],
        b"a long value\n".repeat(231)[..3000]
    );
}

/// The fixture is the data directory of release 4a24efe, which release f28ace1 has upgraded and
/// compacted. It has two more puts: `zz1` is a delta in the store, and `zz2` exists only in the log.
#[test]
fn a_directory_of_cluster_version_6_with_deltas_opens_with_all_its_data() {
    let release = Release {
        commit: "f28ace1",
        history: &[],
        ..RELEASES[2]
    };
    let folder = tempfile::tempdir().unwrap();
    Archive::new(release.file("killed.tar"))
        .unpack(&folder)
        .unwrap();
    let (node, view) = release.open(folder.path(), (394, 340));
    await_oldest_version(&node);
    for key in ["zz1", "zz2"] {
        let request = RangeRequest {
            key: key.as_bytes(),
            ..RangeRequest::default()
        };
        let value = "a long value,".repeat(200) + key;
        assert_eq!(view.range(&request).unwrap().kvs[0].value, value.as_bytes());
    }
}

/// The fixture is one of three members, which was killed. Its store has format 4 and plain bases.
/// The last version of each key exists only in a compressed transaction.
#[test]
fn a_directory_of_cluster_version_7_opens_with_all_its_data() {
    let release = Release {
        commit: "log-6",
        ..RELEASES[2]
    };
    let folder = tempfile::tempdir().unwrap();
    Archive::new(release.file("killed.tar"))
        .unpack(&folder)
        .unwrap();
    assert_eq!(log_format(folder.path()), 6);
    let view = open_stopped(&config(folder.path())).unwrap().0.view();
    view.check().unwrap();
    for number in 0..100 {
        let key = format!("k{number:02}");
        let lines = String::from_iter((0..200).map(|line| format!("line {line}\n")));
        let value = view.get(key.as_bytes(), |kv| kv.value.to_vec()).unwrap();
        assert_eq!(value, Some(format!("{lines}{key} version 4").into_bytes()));
    }
}

/// The fixture is a sole member, which was killed. `/v2` has written its keys and enabled authentication.
#[test]
fn a_directory_of_cluster_version_8_opens_with_its_v2_prefix_and_its_guests() {
    let release = Release {
        commit: "log-7",
        users: &["guest", "root"],
        leases: 0,
        history: &[(2, 2)],
        ..RELEASES[2]
    };
    let folder = tempfile::tempdir().unwrap();
    Archive::new(release.file("killed.tar"))
        .unpack(&folder)
        .unwrap();
    assert_eq!(log_format(folder.path()), 7);
    let (node, view) = release.open(folder.path(), (3, 3));
    assert_eq!(node.handle().members().cluster_version().0, 8);
    let prefix = varve_raft::v2_prefix::stored(&view).unwrap();
    assert_eq!(prefix.as_deref(), Some(&b"_varve/v2"[..]));
    assert!(node.handle().auth().allows_guests());
}

/// Each upgrade step is durable when it returns, so the test covers every state that a killed
/// process can leave.
#[test]
#[ignore = "slow"]
fn an_upgrade_of_the_data_directory_layout_resumes_after_an_interruption_at_any_step() {
    for release in &RELEASES {
        for (name, newest) in [("stopped", release.stopped), ("killed", release.killed)] {
            let mut steps = 0;
            loop {
                let top = tempfile::tempdir().unwrap();
                let archive = release.file(&format!("{name}.tar"));
                Archive::new(archive).unpack(&top).unwrap();
                let step = || upgrade_step(top.path(), None).unwrap();
                if !(0..steps).all(|_| step()) {
                    break;
                }
                assert_ne!(Layout::of(top.path()), Layout::Empty);
                while step() {}
                assert_eq!(Layout::of(top.path()), Layout::Nested);
                let (node, _) = release.open(&member_dir(top.path()), newest);
                node.shutdown().unwrap();
                steps += 1;
            }
            assert!(steps > 6, "{steps} steps");
        }
    }
}

/// The fixture is a backup of a new cluster with the user root, the key `foo`, and the key `/a` of `/v2`.
#[test]
fn a_snapshot_of_stream_format_4_is_restored_with_its_users_and_its_prefix() {
    let mut file = Vec::new();
    let packed = include_bytes!("stream-4-snapshot.gz");
    GzDecoder::new(&packed[..]).read_to_end(&mut file).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let mut reader = SnapshotFileReader::new(&file[..], file.len() as u64).unwrap();
    restore(&config(dir.path()), &mut reader).unwrap();
    let node = Node::start(config(dir.path()), Box::new(NoTransport), Box::new(())).unwrap();
    let view = read(node.handle()).unwrap();
    view.check().unwrap();
    for key in [&b"foo"[..], b"_varve/v2/a"] {
        assert!(view.get(key, |kv| kv.value == b"bar").unwrap().unwrap());
    }
    let prefix = varve_raft::v2_prefix::stored(&view).unwrap();
    assert_eq!(prefix.unwrap(), b"_varve/v2");
    assert_eq!(node.handle().auth().users().count(), 1);
}

/// Without checkpoints, all pages of a large store would be dirty at once.
#[test]
fn restoring_a_snapshot_checkpoints_the_store_before_the_load_is_complete() {
    let mut file = Vec::new();
    let dir = tempfile::tempdir().unwrap();
    RELEASES[1].file("snapshot").read_to_end(&mut file).unwrap();
    let config = Config {
        snapshot_checkpoint_bytes: file.len() / 2,
        ..config(dir.path())
    };
    let open = || (config.open_store)(&dir.path().join("store")).unwrap();
    let mut file = SnapshotFileReader::new(&file[..], file.len() as u64).unwrap();
    load_snapshot(&config, &open(), &mut file).unwrap();
    assert!(SnapshotSink::resume(open()).unwrap().is_some());
}

/// The chunks of a release's snapshot file are the same that its members send to their peers.
#[test]
fn snapshot_chunks_of_earlier_releases_load_and_corrupt_chunks_are_rejected() {
    for release in &RELEASES {
        let mut file = Vec::new();
        release.file("snapshot").read_to_end(&mut file).unwrap();
        let target = LayeredStore::from(Arc::new(Memory::new()));
        let mut sink = SnapshotSink::new(target.clone()).unwrap();
        let mut rest = &file[16..];
        while let Some((length, chunks)) = rest.split_first_chunk::<4>() {
            let (chunk, next) = chunks.split_at(u32::from_le_bytes(*length) as usize);
            let mut damaged = chunk.to_vec();
            damaged[chunk.len() / 2] ^= 1;
            sink.push(&damaged).unwrap_err();
            sink.push(chunk).unwrap();
            rest = next;
        }
        let info = sink.finish().unwrap();
        let store = Store::open(target).unwrap();
        store.check().unwrap();
        assert_eq!(
            (info.revision, info.hash),
            (release.snapshot.0, store.view().hash())
        );
    }
}
