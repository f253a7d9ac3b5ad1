//! The commands for storage engines, run as a user runs them. This file has `engines` and `repeat`.

mod calibration;
mod experiments;
mod flaws;
mod in_c;
mod mixes;
mod nodes;
mod replay;
mod slow_disk;

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Output, Stdio};

use serde_json::Value;

const SMALL: &str =
    "engines --keys 2000 --batch 100 --scans 20 --touch-mib 0 --rest-seconds 0 --dir .";

fn bench(folder: &Path, arguments: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_varve-bench"));
    command.args(arguments.split(' ')).current_dir(folder);
    command
}

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into()
}

fn succeed(folder: &Path, arguments: &str) -> String {
    let output = bench(folder, arguments).output().unwrap();
    assert!(output.status.success(), "{}", text(&output));
    text(&output)
}

fn fail(folder: &Path, arguments: &str) -> String {
    let output = bench(folder, arguments).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{}", text(&output));
    text(&output)
}

fn has_rocksdb() -> bool {
    let names = varve_bench::engines::stores::names();
    names.iter().any(|name| name == "rocksdb")
}

fn read(file: &Path) -> Value {
    serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap()
}

#[test]
fn all_engines_give_the_same_answers_in_the_phases_of_redbs_benchmark() {
    let folder = tempfile::tempdir().unwrap();
    let printed = succeed(
        folder.path(),
        "phases --keys 2000 --repeats 2 --dir . --json all.json",
    );
    let rows = printed
        .lines()
        .filter(|it| it.contains("| ms ") || it.contains("| MB "));
    assert_eq!(rows.count(), 14, "{printed}");
    let engines = if cfg!(feature = "engines") { 4 } else { 1 };
    let result = read(&folder.path().join("all.json"));
    assert_eq!(result["runs"].as_array().unwrap().len(), 2 * engines);
}

#[test]
fn the_child_process_of_each_trial_gets_a_recording_from_a_pipe() {
    let folder = tempfile::tempdir().unwrap();
    for name in ["-", "/dev/stdin"] {
        let small = "engines --keys 2000 --batch 100 --touch-mib 0 --dir .";
        let flags = format!("{small} btree --op put --duration 50ms --repeats 2 --values {name}");
        let (input, mut pipe) = std::io::pipe().unwrap();
        let recording = r#"{"kvs":[{"key":"YQ==","value":"YSByZWNvcmRlZCB2YWx1ZQ=="}]}"#;
        pipe.write_all(recording.as_bytes()).unwrap();
        drop(pipe);
        let mut command = bench(folder.path(), &flags);
        let output = command.stdin(input).output().unwrap();
        assert!(output.status.success(), "{}", text(&output));
    }
}

#[test]
fn all_engines_are_benchmarked_with_the_same_operation_counts() {
    let folder = tempfile::tempdir().unwrap();
    let flags = "--repeats 1 --threads 2 --in-flight 4 --baseline varve --json all.json";
    let printed = succeed(folder.path(), &format!("{SMALL} {flags}"));
    assert!(printed.contains("multiples of varve's"), "{printed}");
    let result = read(&folder.path().join("all.json"));
    let trials = result["trials"].as_array().unwrap();
    assert_eq!(
        trials.len(),
        2 * varve_bench::engines::stores::names().len()
    );
    for trial in trials {
        let case = &trial["case"];
        let outcome = &trial["outcome"];
        // Without the Cargo feature `engines`, third-party engines run behind Varve's log.
        let has_pipeline = match case["row"].as_str().unwrap() {
            "btree" | "memory" | "varve" | "wiredtiger" => true,
            "rocksdb" | "blobdb" => false,
            _ => !cfg!(feature = "engines"),
        };
        let is_pipelined = case["pipelined"] == true;
        let threads = if !is_pipelined {
            2
        } else if has_pipeline {
            1
        } else {
            4
        };
        assert_eq!(outcome["threads"], threads, "{case}");
        for (step, count) in [("load", 2000), ("update", 4000), ("delete", 2000)] {
            assert_eq!(outcome[step]["count"], count, "{case}");
            assert!(outcome[step]["latency_us"][0].as_f64() > Some(0.0));
        }
    }
    assert!(!printed.contains("too few flushes"), "{printed}");
}

/// With the Cargo feature `engines`, the test above drives the engines of other crates directly.
#[test]
fn every_engine_is_benchmarked_under_the_revisioned_store() {
    let folder = tempfile::tempdir().unwrap();
    for name in varve_engine::backend::names() {
        let flags = format!("--repeats 1 --in-flight 4 --duration 0s varve-{name}");
        succeed(
            folder.path(),
            &format!("{SMALL} {flags} --json {name}.json"),
        );
        let result = read(&folder.path().join(format!("{name}.json")));
        assert_eq!(result["trials"][0]["outcome"]["load"]["count"], 2000);
    }
}

/// A separate test, because the first test skips RocksDB if its library is missing.
#[test]
#[ignore = "needs RocksDB"]
fn rocksdb_is_benchmarked_with_the_same_operation_counts_as_the_other_engines() {
    if !has_rocksdb() {
        return varve_testing::skip::missing("RocksDB");
    }
    all_engines_are_benchmarked_with_the_same_operation_counts();
}

#[test]
fn an_interrupted_run_can_be_resumed_and_repeated_from_its_result_file() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    let file = folder.join("old.json");
    let command = format!("{SMALL} btree --in-flight 1 --duration 0s --json old.json");
    let mut endless = bench(folder, &format!("{command} --repeats 1000"));
    let mut child = endless
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut progress = BufReader::new(child.stderr.take().unwrap()).lines();
    assert!(
        progress
            .next()
            .unwrap()
            .unwrap()
            .starts_with("1/1000 btree")
    );
    let pid = rustix::process::Pid::from_child(&child);
    rustix::process::kill_process(pid, rustix::process::Signal::INT).unwrap();
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(130));
    assert!(text(&output).contains("--resume goes on"));
    assert_eq!(
        std::fs::read_dir(folder).unwrap().count(),
        1,
        "only the results stay"
    );

    let before = read(&file);
    assert_eq!(
        before["trials"][0]["outcome"]["update"]["count"], 100,
        "time ends a step"
    );
    let repeats = before["trials"].as_array().unwrap().len() + 1;
    let command = format!("{command} --resume --repeats {repeats}");
    let other = bench(folder, &format!("{command} --value-size 99"))
        .output()
        .unwrap();
    assert!(
        text(&other).contains("cannot resume old.json"),
        "{}",
        text(&other)
    );
    let printed = succeed(folder, &command);
    assert_eq!(printed.matches("1 in flight: load").count(), 1, "{printed}");

    let printed = succeed(folder, "repeat old.json --json new.json");
    assert!(!printed.contains(" and is "), "{printed}");
    let old = read(&file);
    let new = read(&folder.join("new.json"));
    assert_eq!(
        (&old["complete"], &new["complete"]),
        (&true.into(), &true.into())
    );
    assert_eq!(new["parameters"], old["parameters"]);
    assert_eq!(new["origin"]["flags"]["value-size"], "256");
    assert_eq!(new["commit"], env!("VARVE_BUILT_COMMIT"));
}

#[test]
fn bad_input_is_refused_before_any_measurement() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("other.json"), "[]").unwrap();
    for (arguments, message) in [
        ("engines btree lmbd", "no engine \"lmbd\""),
        ("engines --engine lmbd", "no engine \"varve-lmbd\""),
        ("engines --baseline lmbd", "no engine \"lmbd\""),
        ("engines btree rocksdb", "Install librocksdb-dev"),
        ("engines --threads 1,0", "--threads"),
        ("engines ./none.so", "cannot load the engine in ./none.so"),
        ("engines --value-size 100-200", "needs `engines --op`"),
        ("engines --op txn", "needs a node"),
        ("replay other.json", "other.json: line 1"),
        ("conformance btree", "name a shared library"),
        ("big lmbd", "no engine \"lmbd\""),
        ("repeat other.json", "names no command"),
    ] {
        let mut command = bench(folder.path(), arguments);
        let output = command
            .env("ROCKSDB_LIBRARY", "./none.so")
            .output()
            .unwrap();
        assert!(!output.status.success() && output.stdout.is_empty());
        assert!(text(&output).contains(message), "{}", text(&output));
    }
}

#[test]
fn throughput_is_plotted_against_the_number_of_keys() {
    let folder = tempfile::tempdir().unwrap();
    let flags = "--keys 1000 btree --bulk --in-flight 1 --repeats 2 --json all.json --plots plots";
    succeed(folder.path(), &format!("{SMALL} {flags}"));
    let result = read(&folder.path().join("all.json"));
    let csv = std::fs::read_to_string(folder.path().join("plots/update-1.csv")).unwrap();
    let points: Vec<Vec<_>> = csv
        .lines()
        .skip(1)
        .map(|it| it.split(',').collect())
        .collect();
    assert_eq!(points.len(), 2);
    // Reverse the rows: they are in the order of the flags, and the plot's points are sorted by key
    // count.
    for (point, row) in points
        .iter()
        .zip(result["rows"].as_array().unwrap().iter().rev())
    {
        assert_eq!(point[1], row["keys"].to_string());
        for (cell, field) in point[2..].iter().zip(["per_second", "low", "high"]) {
            let figure = row["update"][field].as_f64().unwrap();
            assert!(
                (cell.parse::<f64>().unwrap() - figure).abs() < 0.01,
                "{csv}"
            );
        }
    }
}
