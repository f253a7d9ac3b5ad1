//! Tests that the results of `load` and `compare` say what the nodes have really done.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use varve_engine::btree::page::PAGE_BYTES;
use varve_harness::cluster::LocalCluster;
use varve_harness::http::Metrics;
use varve_harness::member::Member;
use varve_harness::ports::free_ports;

use crate::{bench, fail, read, text};

const SHORT: &str = "--keys 100 --clients 8 --duration 500ms --warmup 0 --json a.json";

fn varve() -> String {
    let programs = varve_testing::programs::build(&["varve"], &[]);
    programs.join("varve").display().to_string()
}

/// Returns a short load on nodes that the command starts.
fn on_new_nodes(folder: &Path, line: &str) -> Command {
    bench(folder, &format!("{line} {SHORT} --varve {}", varve()))
}

/// Runs a command that must succeed, and returns its output and its JSON.
fn results(folder: &Path, command: &mut Command) -> (String, Value) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", text(&output));
    (text(&output), read(&folder.join("a.json")))
}

/// Starts a node, and returns it with its endpoint once it is healthy.
#[tokio::main(flavor = "current_thread")]
async fn running_node() -> (LocalCluster, String) {
    let mut node = LocalCluster::of_one(varve().as_ref(), &["--wal-group-kib=64"]).unwrap();
    let client = node.members[0].addresses.endpoint();
    let probe = async |_: &Member| match varve_harness::http::get(&client, "/health").await? {
        (200, _) => Ok(()),
        (_, body) => Err(body),
    };
    let healthy = node.wait_healthy(Duration::from_secs(120), probe);
    healthy.await.unwrap();
    (node, client)
}

#[test]
fn only_durable_writes_get_a_verdict_against_etcds_documented_rate() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let (printed, result) = results(
        folder,
        &mut on_new_nodes(folder, "load --nodes 1 --op put,get,mixed"),
    );
    assert_eq!(
        printed.matches("that etcd documents").count(),
        1,
        "{printed}"
    );
    let intervals =
        [0, 1, 2].map(|at| result["runs"][at]["times_etcd_documented_interval"].is_array());
    assert_eq!(intervals, [true, false, false]);

    let unsynced = "load --nodes 1 --varve-arg=--unsafe-no-fsync";
    let (printed, result) = results(folder, &mut on_new_nodes(folder, unsynced));
    assert!(
        printed.contains(" 0 WAL syncs") && printed.contains("NOT DURABLE"),
        "{printed}"
    );
    assert!(!printed.contains("that etcd documents"), "{printed}");
    assert!(result["runs"][0]["times_etcd_documented"].is_null());
    assert_eq!(result["runs"][0]["node_settings"]["disk"], "unsynced");
    assert!(result["warnings"].to_string().contains("not durable"));

    for mix in ["--op mixed --read-ratio 0", "-p insertshare=1"] {
        let mut command = on_new_nodes(folder, &format!("{unsynced} {mix}"));
        let (printed, _) = results(folder, &mut command);
        assert!(printed.contains("NOT DURABLE"), "{printed}");
        assert!(!printed.contains("that etcd documents"), "{printed}");
    }
}

#[test]
fn no_variable_reaches_a_node_without_being_named() {
    let folder = tempfile::tempdir().unwrap();
    let mut command = on_new_nodes(folder.path(), "compare varve --op put");
    command.env("VARVE_WAL_GROUP_KIB", "8");
    command.env("ETCD_UNSAFE_NO_FSYNC", "true");
    command.env("VARVE_ENGINE", "memory");
    let (printed, result) = results(folder.path(), &mut command);
    assert!(
        printed.contains("no quota, except --engine=memory"),
        "{printed}"
    );
    let settings = &result["runs"][0]["node_settings"];
    assert_eq!(settings["engine"], "memory");
    assert!(settings["page-kib"].is_null());
    assert_eq!(settings["wal-group-kib"], "4096");
    assert_ne!(settings["disk"], "unsynced");
    assert!(
        result["warnings"]
            .to_string()
            .contains("VARVE_WAL_GROUP_KIB")
    );
}

/// Runs a load as two generators, which must succeed. Returns the output and the JSON of each.
fn two_generators(load: &str) -> [(String, Value); 2] {
    let address = format!("127.0.0.1:{}", free_ports(1).unwrap()[0]);
    let generate = |own_flags: &str| {
        let folder = tempfile::tempdir().unwrap();
        let line = format!("{load} {own_flags} {address}");
        results(folder.path(), &mut bench(folder.path(), &line))
    };
    std::thread::scope(|scope| {
        let first = scope.spawn(|| generate("--prefix host1 --threads 1 --listen"));
        let second = generate("--prefix host2/ --threads 3 --join");
        [first.join().unwrap(), second]
    })
}

#[test]
fn the_merged_result_of_two_generators_agrees_with_the_metrics_of_their_node() {
    let (_node, endpoint) = running_node();
    let load = format!("load --endpoints {endpoint} --keys 100 --clients 8 --json a.json");
    let [(printed, first), (_, second)] =
        two_generators(&format!("{load} --prefill -p operationcount=900"));
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let metrics = runtime.block_on(Metrics::read(&endpoint)).unwrap();
    assert_eq!(metrics.get("etcd_mvcc_put_total").unwrap(), 200.0 + 1800.0);
    assert_eq!(
        metrics.get("etcd_debugging_mvcc_keys_total").unwrap(),
        200.0
    );
    let run = &first["runs"][0];
    assert_eq!([&run["ops"], &run["operations"][0]["ops"]], [1800, 1800]);
    assert_eq!([&run["clients"], &run["keys"]], [16, 200]);
    assert_eq!(run["node_settings"]["wal-group-kib"], "64");
    for merged in ["ops_per_sec", "percentiles_us", "operations"] {
        assert_eq!(run[merged], second["runs"][0][merged], "{merged}");
    }
    assert_eq!(
        second["parameters"]["generators"],
        serde_json::json!(["host1/", "host2/"])
    );
    assert!(
        printed.contains("16 clients: 1,800 acknowledged"),
        "{printed}"
    );

    let mix = "-p readproportion=4 -p updateproportion=4 -p deleteproportion=1 -p scanproportion=1 \
        -p insertproportion=1 --duration 500ms --warmup 0 --repeats 2";
    for (printed, result) in two_generators(&format!("{load} {mix}")) {
        let verdicts = printed.matches("every acknowledged write is there");
        assert_eq!(verdicts.count(), 2, "{printed}");
        assert_eq!(result["medians"][0]["errors"], 0);
    }
}

#[test]
fn each_point_of_an_experiment_runs_with_all_its_settings() {
    let folder = tempfile::tempdir().unwrap();
    let line = "compare varve --op put --repeats 2 --varve-arg=--disk=psync \
        --varve-arg=--engine=btree:fill_percent=60 \
        --vary varve:wal-group-window-us=0,500 --vary varve-arg=--wal-group-kib=16";
    let (_, result) = results(folder.path(), &mut on_new_nodes(folder.path(), line));
    let ran = result["results"].as_array().unwrap().iter().map(|it| {
        let settings = &it["runs"][0]["node_settings"];
        assert_eq!(settings["engine"], "btree:fill_percent=60");
        ["disk", "wal-group-kib", "wal-group-window-us"].map(|it| settings[it].as_str().unwrap())
    });
    let expected = ["0", "500", "500", "0"].map(|window| ["psync", "16", window]);
    assert_eq!(Vec::from_iter(ran), expected);
}

#[test]
fn an_experiment_is_refused_if_its_setting_would_not_reach_the_nodes() {
    let folder = tempfile::tempdir().unwrap();
    let endpoint = format!("127.0.0.1:{}", free_ports(1).unwrap()[0]);
    let running = format!("load --endpoints {endpoint} --vary varve:disk=psync,uring");
    for (line, expected) in [
        (&running[..], "no effect on a running cluster"),
        (
            "compare varve --vary etcd:max-wals=1,2",
            "no effect without etcd",
        ),
    ] {
        let printed = fail(folder.path(), line);
        assert!(printed.contains(expected), "{printed}");
    }
}

#[test]
fn a_point_at_which_operations_failed_is_marked_and_gets_a_warning() {
    let folder = tempfile::tempdir().unwrap();
    // Only the values below the limit of a request can be written.
    let line = "load --nodes 1 --value-size 100-20000 -p operationcount=200 --keys 100 --clients 8 \
        --json a.json --vary varve:max-request-bytes=5000,100000";
    let mut command = bench(folder.path(), &format!("{line} --varve {}", varve()));
    let (printed, _) = results(folder.path(), &mut command);
    assert!(printed.contains("| 5000 (errors) "), "{printed}");
    assert!(!printed.contains("100000 (errors)"), "{printed}");
    let warning = "at varve:max-request-bytes=5000: varve put, 8 clients: operations failed";
    assert!(printed.contains(warning), "{printed}");
}

#[test]
fn the_json_has_the_reason_why_a_node_did_not_start() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("a.json");
    let flag = "--varve-arg=--wal-group-kib=1";
    let other = |name| {
        bench(
            folder.path(),
            &format!("{name} {flag} --json a.json --varve {}", varve()),
        )
    };
    for mut command in [
        on_new_nodes(folder.path(), &format!("load --nodes 1 {flag}")),
        on_new_nodes(folder.path(), "load --nodes 1 --vary varve:wal-group-kib=1"),
        other("watch varve"),
        other("leases"),
        other("growth"),
    ] {
        std::fs::write(&file, r#"{"complete": true}"#).unwrap();
        assert!(!command.output().unwrap().status.success());
        let result = read(&file);
        assert_eq!(result["complete"], false);
        let reasons = result["failures"].to_string();
        assert!(reasons.contains("must be from 4"), "{reasons}");
    }
}

#[test]
fn two_varves_with_flags_of_their_own_are_compared_and_their_costs_show_the_difference() {
    let folder = tempfile::tempdir().unwrap();
    let mut command = on_new_nodes(folder.path(), "compare --op put --value-size 3000");
    command.args([
        "varve --wal-group-kib=4",
        "varve --wal-group-window-us=50000",
    ]);
    let (printed, result) = results(folder.path(), &mut command);
    assert!(printed.contains("except --wal-group-kib=4\n"), "{printed}");
    assert!(!printed.contains("has no effect"), "{printed}");
    assert!(printed.contains("CPU us/op by thread: "), "{printed}");
    let costs = &result["runs"][1]["costs"];
    let figure = |name: &str| costs[name].as_f64().unwrap();
    assert!(figure("syncs_per_sec") <= 25.0, "{costs}");
    assert!(
        figure("writes_per_sync") > 1.0 && figure("log_bytes_per_op") > 3000.0,
        "{costs}"
    );
    assert!(figure("generator_us_per_op") > 0.0, "{costs}");
    assert!(costs["checkpoint_bytes_per_op"].is_number(), "{costs}");
    assert_eq!(
        result["runs"][1]["node_settings"]["page-kib"],
        (PAGE_BYTES >> 10).to_string()
    );
    assert!(
        costs["thread_us_per_op"]["varve-log"].is_number(),
        "{costs}"
    );
}

#[test]
fn load_gives_the_medians_of_its_repeats() {
    let folder = tempfile::tempdir().unwrap();
    let (_, result) = results(
        folder.path(),
        &mut on_new_nodes(folder.path(), "load --nodes 1 --repeats 3"),
    );
    let runs = result["runs"].as_array().unwrap().iter();
    let mut factors = Vec::from_iter(runs.map(|it| it["times_etcd_documented"].as_f64().unwrap()));
    factors.sort_by(f64::total_cmp);
    let median = &result["medians"][0];
    assert_eq!(median["times_etcd_documented"], factors[1]);
    assert_eq!(
        median["times_etcd_documented_interval"],
        serde_json::json!([factors[0], factors[2]])
    );
}
