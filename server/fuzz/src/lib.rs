//! The fuzz targets of Varve's parsers. `.ci/fuzz` runs them with libFuzzer, and a test runs them
//! with seeded mutations.
//!
//! No input may cause a panic, a hang or unbounded memory. Each target corrects the checksums of
//! its input, because random mutations would never produce a valid checksum.
#![allow(clippy::expect_used)] // a panic is how a target reports

mod etcd_files;
mod network;
mod own_files;
mod store;

// These parsers are private modules of executables, so their sources are included here.
#[path = "../../etcd/src/authority.rs"]
mod authority;
#[allow(dead_code)]
#[path = "../../varvectl/src/backup/name.rs"]
mod backup_name;
#[allow(dead_code)]
#[path = "../../src/frontend/http/v2/form.rs"]
mod form;
#[allow(dead_code)]
#[path = "../../varvectl/src/time.rs"]
mod time;

use std::path::PathBuf;

use tempfile::TempDir;
use varve_engine::compression::compressed::fuzz as compressed;
use varve_engine::mvcc::fuzz as snapshots;
use varve_raft::fuzz as replica;

/// A parser with its checks.
#[derive(Debug)]
pub struct Target {
    /// The name by which the script `.ci/fuzz` selects this fuzz target.
    pub name: &'static str,
    /// Parses an input. Returns whether it is valid, and panics if a check fails.
    pub run: fn(&[u8]) -> bool,
    /// Returns the valid inputs that seed the fuzzer's corpus.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

const fn target(name: &'static str, run: fn(&[u8]) -> bool, seeds: fn() -> Vec<Vec<u8>>) -> Target {
    Target { name, run, seeds }
}

/// All fuzz targets. Those that parse unauthenticated input come first.
pub const TARGETS: &[Target] = &[
    target("hpack", network::hpack, network::hpack_seeds),
    target("x509", network::x509, network::x509_seeds),
    target("frame", network::frame, || {
        vec![varve_protocol::fuzz::corpus()]
    }),
    target("json", network::json, network::json_seeds),
    target("v2_form", network::v2_form, || {
        vec![b"/a/b%20c?value=x+y&ttl=5&dir=true".to_vec()]
    }),
    target("page", varve_engine::btree::fuzz::decode, store::page_seeds),
    target("value_segments", store::value_segments, store::no_changes),
    target(
        "compressed_value",
        compressed::read_values,
        compressed::seeds,
    ),
    target(
        "compressed_stream",
        store::compressed_stream,
        store::stream_seeds,
    ),
    target("wal_record", store::wal_record, store::wal_seeds),
    target("compressed_entry", replica::read_compressed_entry, || {
        vec![replica::compressed_entry()]
    }),
    target(
        "compressed_transaction",
        store::compressed_transaction,
        store::transaction_seeds,
    ),
    target("log_summary", replica::read_summary, || {
        vec![replica::summary()]
    }),
    target("replica_record", replica::read_record, replica::records),
    target("snapshot_file", own_files::snapshot_file, || {
        vec![snapshots::seed()]
    }),
    target("backup", own_files::backup, own_files::backup_seeds),
    target("trace", own_files::trace, || vec![Vec::new()]),
    target(
        "etcd_database",
        etcd_files::database,
        etcd_files::database_seeds,
    ),
    target("etcd_log", etcd_files::log, etcd_files::log_seeds),
];

/// Creates a temporary folder, in `/dev/shm` if possible.
fn folder() -> TempDir {
    let folder = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir());
    folder.expect("a temporary folder")
}

/// Writes a file, and returns its path.
fn write(folder: &TempDir, name: &str, content: &[u8]) -> PathBuf {
    let path = folder.path().join(name);
    std::fs::write(&path, content).expect("a temporary file");
    path
}

/// Returns the path of a file below `server/`.
fn in_repository(path: &str) -> PathBuf {
    [env!("CARGO_MANIFEST_DIR"), "..", path].iter().collect()
}
