//! Tests of the continuous backup process: slow disks, slow and refused logins, and its status
//! reports.

use std::net::{TcpListener, TcpStream};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;
use std::{fs, io, thread};

use super::{Follower, await_saved, files, passed_second, run};
use crate::common::{Cluster, put, varvectl, wait_until};

/// Starts a continuous backup that connects to `endpoint`.
fn follower_at(cluster: &Cluster, endpoint: &str, flags: &[&str]) -> Follower {
    let mut command = varvectl();
    command.current_dir(cluster.path());
    command.args(["--endpoints", endpoint, "snapshot", "follow", "backup"]);
    command.args(flags);
    Follower::of(command)
}

#[tokio::test]
#[ignore = "needs strace"]
async fn a_continuous_backup_saves_changes_while_a_full_snapshot_waits_for_the_disk() {
    if Command::new("strace").arg("-V").output().is_err() {
        return varve_testing::skip::missing("strace");
    }
    let cluster = Cluster::start(1, &["--value-compression=none"]);
    let follower = Follower::start(&cluster, "");
    let client = cluster.client();
    let mut seed = 1;
    for key in [b"a", b"b", b"c"] {
        let value =
            Vec::from_iter((0..1 << 20).map(|_| varve_engine::random::next(&mut seed) as u8));
        let request = varve_types::PutRequest::new(key, &value);
        await_saved(
            &cluster,
            client.put(&request).await.unwrap().header.revision,
        );
    }
    drop(follower);
    // strace stalls `fdatasync`, which the backup calls only for files of over 2 MiB.
    let plain = Follower::command(&cluster, "--full-interval 1s");
    let mut slow = Command::new("strace");
    slow.args("-f -o /dev/null -e trace=fdatasync -e inject=fdatasync:delay_enter=600s".split(' '));
    slow.arg(plain.get_program()).args(plain.get_args());
    slow.current_dir(cluster.path()).process_group(0);
    let follower = Follower::of(slow);
    let unfinished = cluster.path().join("backup/000002.part");
    wait_until("the full snapshot waits", || {
        let files = fs::read_dir(&unfinished).into_iter().flatten().flatten();
        files
            .flat_map(|it| it.metadata())
            .any(|it| it.len() == 2 << 20)
    });
    await_saved(&cluster, put(&client, "small", "v").await.unwrap());
    assert!(unfinished.exists());
    let group = rustix::process::Pid::from_child(&follower.process);
    rustix::process::kill_process_group(group, rustix::process::Signal::KILL).unwrap();
}

#[test]
#[ignore = "slow"]
fn a_continuous_backup_waits_for_a_slow_connection_within_its_dial_timeout() {
    let cluster = Cluster::start(1, &[]);
    let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = proxy.local_addr().unwrap().to_string();
    let node = cluster.members[0].endpoint();
    thread::spawn(move || {
        for client in proxy.incoming().flatten() {
            thread::sleep(Duration::from_secs(3));
            let node = TcpStream::connect(&node)?;
            for (mut from, mut to) in [(client.try_clone()?, node.try_clone()?), (node, client)] {
                thread::spawn(move || io::copy(&mut from, &mut to));
            }
        }
        io::Result::Ok(())
    });
    let follower = follower_at(&cluster, &endpoint, &["--dial-timeout", "20s"]);
    await_saved(&cluster, 1);
    assert!(!follower.log().contains("no leader"), "{}", follower.log());
}

#[test]
fn a_continuous_backup_reports_an_unknown_certificate_authority() {
    let mut cluster = Cluster::prepare(1, &[]);
    let url = format!("https://{}", cluster.members[0].endpoint());
    let flags = [
        "--auto-tls",
        "--listen-client-urls",
        &url,
        "--advertise-client-urls",
        &url,
    ];
    cluster.members[0].extra = flags.map(str::to_owned).into();
    cluster.spawn(0);
    wait_until("the node serves", || {
        cluster.members[0].log().contains("ready to serve")
    });
    follower_at(&cluster, &url, &[]).await_line("unknown authority");
}

#[test]
fn a_backup_that_has_stopped_shows_in_status_and_metrics() {
    let cluster = Cluster::start(1, &[]);
    let follower = Follower::start(&cluster, "--metrics-file backup.prom");
    await_saved(&cluster, 1);
    let metric = |name: &str| -> i64 {
        let page = fs::read_to_string(cluster.path().join("backup.prom")).unwrap();
        let line = page.lines().find_map(|line| line.strip_prefix(name));
        line.unwrap().trim().parse().unwrap()
    };
    wait_until("there is a metric", || metric("varve_backup_revision") == 1);
    drop(follower);
    let time = jiff::Timestamp::from_second(metric("varve_backup_timestamp_seconds"));
    let time = time.unwrap().strftime("%Y%m%dT%H%M%SZ").to_string();
    assert!(
        files(&cluster)
            .keys()
            .any(|it| it.to_str().unwrap().contains(&time))
    );
    passed_second();
    passed_second();
    run(&cluster, "snapshot status backup --max-age 1h").unwrap();
    let error = run(&cluster, "snapshot status backup --max-age 1s").unwrap_err();
    assert!(error.contains("is the follower running?"), "{error}");
    assert!(run(&cluster, "snapshot status nowhere --max-age 1h").is_err());
}
