//! Backward compatibility: the flags, routes and metrics of the last release still exist. `.ci/released`
//! checks the libraries.

use std::process::Command;

use crate::common::Cluster;
use crate::common::http::Answer;

/// Returns the lines of `released-names.txt` that start with `kind`, each split at the colon into a
/// subject and a list of names.
fn released(kind: &str) -> Vec<(&'static str, Vec<&'static str>)> {
    let lines = include_str!("../../testdata/released-names.txt").lines();
    let lines = lines.filter_map(|line| line.strip_prefix(kind)?.split_once(':'));
    let split = |(subject, names): (&'static str, &'static str)| {
        (subject.trim(), names.split_whitespace().collect())
    };
    let lines: Vec<_> = lines.map(split).collect();
    assert!(!lines.is_empty(), "{kind}");
    lines
}

#[test]
#[ignore = "slow"]
fn the_commands_and_flags_of_the_last_release_still_exist() {
    let folder =
        varve_testing::programs::build(&["varve", "varve-etcd", "varvectl", "varve-bench"], &[]);
    let mut missing = Vec::new();
    for (line, flags) in released("flags") {
        let help = |flag: Option<String>| {
            let mut command = Command::new("/usr/bin/env");
            command
                .env("PATH", &folder)
                .args(line.split(' '))
                .args(flag);
            command.arg("--help").output().unwrap()
        };
        let listed = help(None);
        assert!(listed.status.success(), "{line}");
        let listed = String::from_utf8(listed.stdout).unwrap();
        let rows = listed.lines().map(|row| {
            row.trim_start()
                .split([' ', '=', '[', ','])
                .filter(|it| !it.is_empty())
        });
        let listed: Vec<_> = rows
            .flat_map(|row| row.take_while(|it| it.starts_with('-')))
            .collect();
        // A deprecated flag may be hidden.
        for flag in flags.iter().filter(|flag| !listed.contains(flag)) {
            let error = String::from_utf8(help(Some(format!("{flag}=1"))).stderr).unwrap();
            if ["not defined", "unexpected argument", "unknown"]
                .iter()
                .any(|it| error.contains(it))
            {
                missing.push(format!("{line} {flag}"));
            }
        }
    }
    assert_eq!(missing, [""; 0]);
}

#[test]
fn the_routes_of_the_last_release_still_exist() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    for (kind, port) in [
        ("client routes", member.client_port),
        ("peer routes", member.peer_port),
    ] {
        for (method, paths) in released(kind) {
            // An invalid body makes each call fail before it has an effect.
            let body = if method == "GET" { "" } else { "?" };
            for path in paths {
                let status = Answer::to(port, method, path, body).status;
                assert!(![404, 405].contains(&status), "{method} {path}: {status}");
            }
        }
    }
}

/// Checks only `docs/reference/metrics.md`, because the tests in `reference.rs` compare that page
/// with a running node.
#[test]
fn the_metrics_of_the_last_release_still_exist() {
    let page = include_str!("../../docs/reference/metrics.md");
    for (kind, names) in released("metrics") {
        for name in names {
            assert!(page.contains(&format!("| `{name}` | {kind} |")), "{name}");
        }
    }
}
