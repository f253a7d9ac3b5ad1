//! Engines in C: `new-engine --c` and `conformance`.

use varve_testing::programs::c_engine;

use crate::{fail, has_rocksdb, succeed};

pub(crate) const TEMPLATE: &str = include_str!("../../../engine/c/template.c");

#[test]
fn a_generated_c_engine_passes_conformance_cases_and_can_be_benchmarked() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    succeed(folder, "new-engine mine --c");
    let text = std::fs::read_to_string(folder.join("varve-mine/mine.c")).unwrap();
    c_engine(folder, "mine", &text);
    let printed = succeed(folder, "conformance mine.so --case basics,overlap,kills");
    assert!(printed.contains("passed: kills"), "{printed}");
    assert!(fail(folder, "conformance mine.so --case kill").contains("the cases are basics,"));
    let line = "engines ./mine.so varve-./mine.so --keys 1000 --op ycsb-e --duration 50ms --repeats 1 --touch-mib 0";
    assert!(succeed(folder, line).contains("| varve-./mine.so |"));
}

#[test]
#[ignore = "needs root and RocksDB"]
fn the_example_c_engines_survive_power_losses() {
    if !has_rocksdb() {
        return varve_testing::skip::missing("RocksDB");
    }
    let folder = tempfile::tempdir().unwrap();
    c_engine(folder.path(), "template", TEMPLATE);
    // BlobDB shares its adapter with RocksDB.
    for arguments in [
        "template.so",
        "rocksdb",
        "blobdb --case basics,kills,power-losses",
    ] {
        let printed = succeed(folder.path(), &format!("conformance {arguments}"));
        match printed.split_once("unsupported here: ") {
            Some((_, why)) => varve_testing::skip::unsupported(why.lines().next().unwrap()),
            None => assert!(printed.contains("passed: power-losses"), "{printed}"),
        }
    }
}

#[test]
#[ignore = "needs WiredTiger"]
fn wiredtiger_passes_conformance_and_its_results_name_its_version() {
    let names = varve_bench::engines::stores::names();
    if !names.iter().any(|name| name == "wiredtiger") {
        return varve_testing::skip::missing("WiredTiger");
    }
    let folder = tempfile::tempdir().unwrap();
    let cases = "basics,binary-keys,nested-reads,reopenings,readers,many-views,kills";
    let printed = succeed(
        folder.path(),
        &format!("conformance wiredtiger --case {cases}"),
    );
    assert!(printed.contains("passed: kills"), "{printed}");
    let line = "engines wiredtiger --keys 1000 --op ycsb-a --values objects --duration 50ms --repeats 1 --touch-mib 0";
    let printed = succeed(folder.path(), line);
    assert!(
        printed.contains("| wiredtiger:compression=snappy |"),
        "{printed}"
    );
    assert!(
        printed.contains("Operations per second: (WiredTiger "),
        "{printed}"
    );
}
