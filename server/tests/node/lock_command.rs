//! `varvectl lock` and `varvectl elect`.

use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use crate::common::{Cluster, run_varvectl, send_signal, varvectl};

fn start(endpoint: &str, arguments: &[&str]) -> Child {
    let mut command = varvectl();
    command.args(["--endpoints", endpoint]).args(arguments);
    command.stdout(Stdio::piped()).spawn().unwrap()
}

/// Returns the next line that a program prints.
fn line(child: &mut Child) -> String {
    let mut line = Vec::new();
    let stdout = child.stdout.as_mut().unwrap();
    // Read one byte at a time, so that no output after the line is consumed.
    while line.last() != Some(&b'\n') {
        let mut byte = [0];
        stdout.read_exact(&mut byte).unwrap();
        line.push(byte[0]);
    }
    String::from_utf8(line).unwrap().trim_end().to_owned()
}

#[test]
fn the_lock_command_runs_a_program_under_the_lock_and_returns_its_exit_code() {
    let cluster = Cluster::start(1, &[]);
    let endpoint = cluster.members[0].endpoint();
    let lock = |arguments: &[&str]| {
        run_varvectl(&[&["--endpoints", &endpoint, "lock"], arguments].concat())
    };
    let script = "echo $ETCD_LOCK_KEY $ETCD_LOCK_REV; exit 7";
    let (out, _, code) = lock(&["job", "sh", "-c", script]);
    assert_eq!(code, Some(7));
    let (key, token) = out.trim().split_once(' ').unwrap();
    assert!(key.starts_with("job/") && token.parse::<i64>().unwrap() > 1);
    assert_eq!(lock(&["job", "true"]).2, Some(0));
    assert_eq!(lock(&["job", "sh", "-c", "kill -9 $$"]).2, Some(128 + 9));
    let (_, error, code) = lock(&["job", "no-such-program"]);
    assert_eq!(code, Some(1));
    assert!(error.contains("executable file not found"), "{error}");
    assert_eq!(lock(&[]).2, Some(128));
    let (left, _, _) = run_varvectl(&["--endpoints", &endpoint, "get", "--prefix", "job"]);
    assert_eq!(left, "");
}

#[test]
fn the_lock_command_releases_its_lock_at_once_on_sigterm_or_sigint() {
    let cluster = Cluster::start(1, &[]);
    let endpoint = cluster.members[0].endpoint();
    // The time to live of these locks is longer than the test may take.
    let lock = ["lock", "--ttl=600", "job"];
    for (name, code) in [("TERM", 0), ("INT", 0)] {
        let mut holder = start(&endpoint, &lock);
        assert!(line(&mut holder).starts_with("job/"));
        let mut next = start(&endpoint, &lock);
        assert!(send_signal(&holder, name));
        assert_eq!(holder.wait().unwrap().code(), Some(code));
        assert!(line(&mut next).starts_with("job/"));
        assert!(send_signal(&next, name));
        next.wait().unwrap();
    }
    // If the holder runs a command, the signal is forwarded to that command first.
    let script = "trap 'exit 3' TERM; echo ready; while :; do sleep 0.01; done";
    let mut holder = start(&endpoint, &[&lock[..], &["sh", "-c", script]].concat());
    assert_eq!(line(&mut holder), "ready");
    let mut waiting = start(&endpoint, &[&lock[..], &["echo", "never"]].concat());
    while run_varvectl(&[
        "--endpoints",
        &endpoint,
        "get",
        "--prefix",
        "--keys-only",
        "job",
    ])
    .0
    .matches("job/")
    .count()
        < 2
    {}
    assert!(send_signal(&waiting, "TERM"));
    assert_eq!(waiting.wait().unwrap().code(), Some(128 + 15));
    assert!(send_signal(&holder, "TERM"));
    assert_eq!(holder.wait().unwrap().code(), Some(3));
    let mut rest = String::new();
    waiting.stdout.unwrap().read_to_string(&mut rest).unwrap();
    assert_eq!(rest, "");
    assert_eq!(
        run_varvectl(&["--endpoints", &endpoint, "lock", "job", "true"]).2,
        Some(0)
    );
}

#[test]
fn the_lock_of_a_killed_holder_is_released_when_its_lease_expires() {
    let cluster = Cluster::start(1, &["--election-timeout=500"]);
    let endpoint = cluster.members[0].endpoint();
    let mut holder = start(&endpoint, &["lock", "--ttl=2", "job"]);
    line(&mut holder);
    let mut next = start(&endpoint, &["lock", "--ttl=2", "job"]);
    let killed = Instant::now();
    holder.kill().unwrap();
    holder.wait().unwrap();
    line(&mut next);
    let took = killed.elapsed();
    assert!(took > Duration::from_millis(1_000), "{took:?}");
    println!("free after {took:?}");
    assert!(send_signal(&next, "INT"));
    next.wait().unwrap();
}

#[test]
fn the_elect_command_holds_leadership_until_a_signal() {
    let cluster = Cluster::start(1, &[]);
    let endpoint = cluster.members[0].endpoint();
    let mut listener = start(&endpoint, &["elect", "--listen", "boss"]);
    let mut seen = BufReader::new(listener.stdout.take().unwrap()).lines();
    for value in ["one", "two"] {
        let mut leader = start(&endpoint, &["elect", "boss", value]);
        let key = line(&mut leader);
        assert!(key.starts_with("boss/"));
        assert_eq!(line(&mut leader), value);
        assert_eq!(seen.next().unwrap().unwrap(), key);
        assert_eq!(seen.next().unwrap().unwrap(), value);
        assert!(send_signal(&leader, "TERM"));
        assert!(leader.wait().unwrap().success());
    }
    assert!(send_signal(&listener, "INT"));
    assert!(listener.wait().unwrap().success());
    let fails = |arguments: &[&str]| run_varvectl(&[&["elect"], arguments].concat());
    assert!(
        fails(&["boss"])
            .1
            .contains("no proposal argument but -l not set")
    );
    assert_eq!(fails(&["-l", "boss", "x"]).2, Some(128));
}
