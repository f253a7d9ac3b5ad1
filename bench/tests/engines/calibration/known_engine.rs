//! Tests the command `engines` against the engine in `known.c`, whose delays and faults are known.

use std::collections::BTreeSet;
use std::path::Path;

use itertools::Itertools;
use serde_json::Value;
use varve_testing::programs::c_engine;

use crate::in_c::TEMPLATE;
use crate::{fail, read, succeed};

pub(crate) const ENGINES: &str =
    "engines --batch 100 --touch-mib 0 --repeats 1 --dir . --json all.json";

/// Returns a folder with `known.so`.
pub(crate) fn laboratory() -> tempfile::TempDir {
    let folder = tempfile::tempdir().unwrap();
    let known = include_str!("known.c");
    let text = format!("#define varve_engine inner\n{TEMPLATE}\n#undef varve_engine\n{known}");
    c_engine(folder.path(), "known", &text);
    folder
}

fn outcome(folder: &Path, flags: &str) -> Value {
    succeed(folder, &format!("{ENGINES} {flags}"));
    read(&folder.join("all.json"))["trials"][0]["outcome"].take()
}

/// Returns the arguments of the engine's calls of one kind.
pub(crate) fn calls(folder: &Path, kind: &str) -> Vec<String> {
    let all = std::fs::read_to_string(folder.join("calls")).unwrap();
    all.lines()
        .filter_map(|it| Some(it.strip_prefix(kind)?.trim().to_owned()))
        .collect()
}

#[test]
fn injected_delays_cpu_time_and_extra_bytes_show_in_the_matching_metrics() {
    let folder = laboratory();
    let engine = "known.so:write_us=50000:get_cpu_us=300:extra_kib=1024";
    let flags = format!("{engine} --op get,put --keys 1000 --value-size 81 -p operationcount=1000");
    let outcome = outcome(folder.path(), &flags);
    let figure = |step: &str, name: &str| outcome[step][name].as_f64().unwrap();
    assert_eq!(
        [figure("get", "count"), figure("put", "count")],
        [1000.0; 2]
    );
    assert!(
        (300.0..600.0).contains(&figure("get", "cpu_us")),
        "{}",
        outcome["get"]
    );
    assert!(figure("put", "per_second") <= 2000.0);
    assert!(outcome["put"]["latency_us"][0].as_f64() >= Some(50_000.0));
    let samples = outcome["timelines"]["put"]["samples"].as_array().unwrap();
    assert_eq!(samples.last().unwrap()["put_bytes"], 100_000);
    // Check only a lower bound: the disk may have no counter, and other tests write to it too.
    assert!(
        outcome["put"]["write_amplification"]
            .as_f64()
            .is_none_or(|it| it >= 100.0)
    );
}

#[test]
fn workloads_detect_an_engine_that_corrupts_a_value_skips_a_key_or_keeps_a_deleted_key() {
    let folder = laboratory();
    let steps = "--scans 50 --in-flight 1 --rest-seconds 0";
    let deletes = "-p deleteproportion=1 -p scanproportion=1 -p maxscanlength=9 -p insertproportion=1 \
        -p absentreadfraction=0.1 -p operationcount=3000 -p requestdistribution=zipfian --threads 4";
    for (fault, flags) in [
        ("blanks_scans", steps),
        ("skips_entry", steps),
        ("blanks_scans", "--op ycsb-e -p operationcount=200"),
        ("skips_entry", "--op ycsb-e -p operationcount=200"),
        ("keeps_deleted", deletes),
    ] {
        let line = |is_on| format!("{ENGINES} --keys 1000 {flags} known.so:{fault}={is_on}");
        succeed(folder.path(), &line(0));
        assert!(
            fail(folder.path(), &line(1)).contains("wrong answer"),
            "{fault} {flags}"
        );
    }
}

#[test]
fn threads_share_the_hot_keys_and_each_workload_has_its_own_key_sequence() {
    let folder = laboratory();
    let flags =
        "--op get,ycsb-c --distribution zipfian --threads 16 --keys 20000 -p operationcount=10000";
    outcome(
        folder.path(),
        &format!("known.so:log=1 {flags} --value-size 8"),
    );
    let gets = calls(folder.path(), "g");
    assert_eq!(
        calls(folder.path(), "s").len(),
        3,
        "a full scan warms the store for each step"
    );
    assert_eq!(gets.len(), 20_000);
    let most = gets.iter().counts().into_values().max().unwrap();
    assert!((600..920).contains(&most), "{most} is not 3.8 %");
    let [first, second] = [&gets[..10_000], &gets[10_000..]].map(BTreeSet::from_iter);
    assert!(first.intersection(&second).count() * 2 < first.len());
}

#[test]
fn inserts_are_scattered_unless_insertorder_is_ordered() {
    for (order, behind_all) in [("hashed", 0..3), ("ordered", 70..130)] {
        let folder = laboratory();
        let flags =
            format!("--op ycsb-d --keys 1000 -p operationcount=2000 -p insertorder={order}");
        outcome(folder.path(), &format!("known.so:log=1 {flags}"));
        let puts = calls(folder.path(), "p");
        let count = puts.iter().filter(|key| **key > puts[999]).count();
        assert!(
            puts.len() > 1070 && behind_all.contains(&count),
            "{count} of {}",
            puts.len()
        );
    }
}

#[test]
fn an_engine_library_gets_the_cache_size_and_resuming_fails_if_the_library_changed() {
    let folder = laboratory();
    let folder = folder.path();
    let line = format!("{ENGINES} known.so --keys 10 -p operationcount=10 --cache-mib 77 --resume");
    assert!(succeed(folder, &line).contains("cache_mib=77; known.so has the hash "));
    assert!(calls(folder, "c").iter().all(|it| it == "77"));
    assert!(fail(folder, &format!("{line} known.so:typo=1")).contains("no setting typo"));
    std::fs::rename(folder.join("known.so"), folder.join("old.so")).unwrap();
    c_engine(folder, "known", TEMPLATE);
    assert!(fail(folder, &line).contains("known.so has changed"));
    let both = succeed(folder, &line.replace("--resume", "old.so"));
    assert!(both.contains("known.so: takes no settings"), "{both}");
}
