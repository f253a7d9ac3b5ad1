//! `varvectl check` against a node.

use varve_client::RangeRequest;

use crate::common::{Cluster, run_varvectl};

#[tokio::test]
async fn the_check_commands_report_results_and_delete_their_keys() {
    let cluster = Cluster::start(1, &[]);
    let endpoint = cluster.members[0].endpoint();
    let check = |arguments: &[&str]| {
        let all = [&["--endpoints", &endpoint, "check"], arguments].concat();
        run_varvectl(&all)
    };
    let (output, errors, code) = check(&["perf", "--duration", "1s", "--auto-compact"]);
    let lines: Vec<_> = output.lines().collect();
    assert!(
        lines[0].starts_with("Compacting with revision "),
        "{output}{errors}"
    );
    assert!(lines[2].contains("hroughput"), "{output}");
    assert_eq!(lines.len(), 6, "{output}");
    // On a busy machine the check may fail, but then its last line and its exit code must both say
    // so.
    assert_eq!(
        (lines[5], code),
        if code == Some(0) {
            ("PASS", Some(0))
        } else {
            ("FAIL", Some(1))
        }
    );

    let (output, errors, code) = check(&["datascale", "--auto-defrag"]);
    assert_eq!(code, Some(0), "{output}{errors}");
    assert!(
        output.starts_with(
            "Start data scale check for work load [10000 key-value pairs, 1024 bytes per \
             key-value, 50 concurrent clients].\n"
        ),
        "{output}"
    );
    let last = output.lines().last().unwrap();
    assert!(
        last.starts_with("PASS: Approximate system memory used : "),
        "{output}"
    );

    let all = RangeRequest::new(&[0], &[0]);
    let left = cluster.client().range(&all).await.unwrap();
    assert_eq!(left.body.count, 0);
    assert!(left.header.revision > 10_000);
}

#[test]
fn the_check_command_leaves_existing_keys_alone() {
    let cluster = Cluster::start(1, &[]);
    let endpoint = cluster.members[0].endpoint();
    run_varvectl(&["--endpoints", &endpoint, "put", "/mine/a", "x"]);
    let arguments = [
        "--endpoints",
        &endpoint,
        "check",
        "perf",
        "--prefix",
        "/mine/",
    ];
    let (_, errors, code) = run_varvectl(&arguments);
    assert_eq!(code, Some(3));
    assert_eq!(
        errors,
        "Error: prefix \"/mine/\" has keys. Delete with varvectl del --prefix /mine/ first\n"
    );
    let (output, ..) = run_varvectl(&["--endpoints", &endpoint, "get", "/mine/a"]);
    assert_eq!(output, "/mine/a\nx\n");
}
