//! Test helpers: an import with fixed settings, and query results in the output format of
//! `etcdctl`.
#![allow(dead_code, missing_docs, unreachable_pub)] // each test binary uses only part of it

use std::fmt::Write;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use varve_engine::backend::{self, Direction, Options};
use varve_engine::disk::psync::PsyncDisk;
use varve_engine::engines::registry;
use varve_engine::layered::LayeredStore;
use varve_engine::mvcc::Store;
use varve_migrate::new_member::NewMember;
use varve_migrate::{Export, Exported, Import, Imported, MigrateError, Source};
use varve_raft::{Config, open_stopped};
use varve_types::KeyRange;

/// Returns the path of a fixture. `live.rs` writes all fixtures (`tests/data/*.`).
pub fn data(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/data")
        .join(name)
}

pub fn import(from: &Path, data_dir: &Path) -> Result<Imported, MigrateError> {
    settings(from, data_dir).run()
}

pub fn settings(from: &Path, data_dir: &Path) -> Import {
    let url = "http://localhost:2380";
    Import {
        from: from.to_owned(),
        wal_dir: None,
        member: NewMember {
            data_dir: data_dir.to_owned(),
            engine: registry::default_name(),
            name: "default".to_owned(),
            initial_cluster: format!("default={url}"),
            initial_cluster_token: "etcd-cluster".to_owned(),
            advertise_peer_urls: url.to_owned(),
            bump_revision: 0,
        },
    }
}

pub fn export(from: &Path, to: &Path) -> Result<Exported, MigrateError> {
    let source = Source::Path {
        path: from.to_owned(),
        wal_dir: None,
    };
    let to = to.to_owned();
    Export { source, to }.run()
}

/// Opens the store of an imported data directory.
pub fn open(data_dir: &Path) -> Store {
    let disk = Arc::new(PsyncDisk::new());
    let opener_disk = Arc::clone(&disk);
    let open = move |path: &Path| -> backend::Result<LayeredStore> {
        registry::open_store(
            registry::default_name(),
            &*opener_disk,
            path,
            &Options::default(),
        )
    };
    let config = Config {
        name: String::new(),
        ..Config::new(data_dir, disk, Arc::new(open))
    };
    open_stopped(&config).unwrap().0
}

/// Returns all keys at all revisions as `etcdctl get --write-out fields` prints them.
pub fn answers(store: &Store) -> String {
    let view = store.view();
    let mut text = String::new();
    for revision in view.compacted().max(1)..=view.revision() {
        writeln!(text, "revision {revision}").unwrap();
        let all = KeyRange::From(b"\0");
        view.scan(all, revision, Direction::Forward, &mut |kv| {
            let key = kv.key.escape_ascii();
            let value = kv.value.escape_ascii();
            writeln!(text, "\"Key\" : \"{key}\"").unwrap();
            writeln!(text, "\"CreateRevision\" : {}", kv.create_revision).unwrap();
            writeln!(text, "\"ModRevision\" : {}", kv.mod_revision).unwrap();
            writeln!(text, "\"Version\" : {}", kv.version).unwrap();
            writeln!(text, "{}", short(&format!("\"Value\" : \"{value}\""))).unwrap();
            writeln!(text, "\"Lease\" : {}", kv.lease).unwrap();
            ControlFlow::Continue(())
        })
        .unwrap();
    }
    text
}

/// Returns the keys of `/v2` without their prefix, each with its value.
pub fn nodes(store: &Store) -> String {
    let mut text = String::new();
    let below = KeyRange::Between(b"_varve/v2/", b"_varve/v20");
    let view = store.view();
    view.scan(below, 0, Direction::Forward, &mut |kv| {
        let key = kv.key[varve_raft::v2_prefix::DEFAULT.len()..].escape_ascii();
        let value = kv.value.escape_ascii();
        writeln!(text, "{key}={value}").unwrap();
        ControlFlow::Continue(())
    })
    .unwrap();
    text
}

/// Replaces a long line by its length and checksum.
pub fn short(line: &str) -> String {
    match line.len() {
        ..200 => line.to_owned(),
        length => format!(
            "{length} characters, {:08x}",
            crc32c::crc32c(line.as_bytes())
        ),
    }
}

/// Fails at the first line that differs.
#[track_caller]
pub fn assert_same(found: &str, expected: &str) {
    let mut revision = "";
    for (found, expected) in found.lines().zip(expected.lines()) {
        if expected.starts_with("revision") {
            revision = expected;
        }
        assert_eq!(found, expected, "at {revision}");
    }
    assert_eq!(found.lines().count(), expected.lines().count());
}

/// Creates a data directory of etcd from its database and its log.
pub fn stopped_etcd(name: &str, at: &Path) {
    std::fs::create_dir_all(at.join("member/snap")).unwrap();
    std::fs::create_dir_all(at.join("member/wal")).unwrap();
    let copy = |from: &str, to: &str| std::fs::copy(data(from), at.join(to)).unwrap();
    copy(&format!("{name}.db"), "member/snap/db");
    copy(
        &format!("{name}.wal"),
        "member/wal/0000000000000000-0000000000000000.wal",
    );
}
