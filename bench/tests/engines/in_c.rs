//! Engines in C: `new-engine --c` and `conformance`.

use varve_testing::programs::c_engine;

use crate::{fail, has_rocksdb, succeed};

pub(crate) const TEMPLATE: &str = include_str!("../../../engine/c/template.c");

#[test]
fn a_new_engine_passes_the_suite_and_is_measured() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    succeed(folder, "new-engine mine --c");
    let text = std::fs::read_to_string(folder.join("varve-mine/mine.c")).unwrap();
    c_engine(folder, "mine", &text);
    let printed = succeed(folder, "conformance mine.so");
    assert!(printed.contains("passed: kill -9"), "{printed}");
    let line = "engines ./mine.so varve-./mine.so --keys 1000 --op ycsb-e --duration 50ms --repeats 1 --touch-mib 0";
    assert!(succeed(folder, line).contains("| varve-./mine.so |"));
}

#[test]
#[ignore = "slow"]
fn the_suite_finds_a_wrong_order_and_missing_syncs() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    c_engine(
        folder,
        "forward",
        &TEMPLATE.replace("is_backward ? --high : ", ""),
    );
    assert!(!fail(folder, "conformance forward.so").contains("passed"));
    let unsynced = TEMPLATE.replace(" && fsync(descriptor) == 0", "");
    c_engine(
        folder,
        "never",
        &unsynced.replace(" && fsync(folder) == 0", ""),
    );
    assert!(fail(folder, "conformance never.so").contains("syncs nothing"));
}

#[test]
#[ignore = "needs root and RocksDB"]
fn the_examples_survive_power_losses() {
    if !has_rocksdb() {
        return varve_testing::skip::missing("RocksDB");
    }
    let folder = tempfile::tempdir().unwrap();
    c_engine(folder.path(), "template", TEMPLATE);
    for engine in ["template.so", "rocksdb", "blobdb"] {
        let printed = succeed(folder.path(), &format!("conformance {engine}"));
        match printed.split_once("unsupported here: ") {
            Some((_, why)) => varve_testing::skip::unsupported(why.lines().next().unwrap()),
            None => assert!(printed.contains("passed: power losses"), "{printed}"),
        }
    }
}
