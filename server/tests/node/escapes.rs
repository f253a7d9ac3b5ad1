//! Text from users reaches no terminal as a command.

use crate::common::{Cluster, run_varvectl};

/// Sets the terminal's title, clears its screen, and begins a line that looks like the node's own.
const TEXT: &str = "x\x1b]0;title\x07\u{9b}2J\r\nforged";

fn assert_plain(what: &str, shown: &str) {
    let is_command = |it: char| it.is_control() && it != '\n' && it != '\t';
    assert!(!shown.contains(is_command), "{what}: {shown:?}");
    assert!(shown.contains("title"), "{what}: {shown:?}");
}

#[test]
fn displays_and_the_log_escape_the_control_characters_of_keys_and_names() {
    let cluster = Cluster::start(1, &["--warning-unary-request-duration=1ns"]);
    let endpoint = cluster.members[0].endpoint();
    let run = |line: &str| {
        let line = format!("--endpoints {endpoint} {line}").replace("TEXT", TEXT);
        let (output, errors, _) = run_varvectl(&Vec::from_iter(line.split(' ')));
        output + &errors
    };
    run("put TEXT TEXT");
    for line in [
        "space",
        "space -w table",
        "history TEXT",
        "history TEXT -w table",
        "user add TEXT --no-password",
        "role add TEXT",
        "role grant-permission TEXT read TEXT --prefix",
        "user grant-role TEXT TEXT",
        "user list",
        "user list -w json",
        "user get TEXT --detail",
        "role list",
        "role get TEXT",
        "TEXT",
    ] {
        let shown = run(line);
        assert_plain(line, &shown);
        assert!(!shown.contains("\nforged"), "{line}: {shown:?}");
    }
    assert_eq!(run("get TEXT"), format!("{TEXT}\n{TEXT}\n"));
    cluster.members[0].wait_for_log("title");
    let log = cluster.members[0].log();
    assert_plain("the log", &log);
    assert!(!log.contains("\nforged"), "{log}");
}
