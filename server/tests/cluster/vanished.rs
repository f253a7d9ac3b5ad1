//! Members whose files are removed, renamed or replaced while they run.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::common::damage::{files, known, wait_healed, wait_published};
use crate::common::{Cluster, Member, PATIENCE, get, put, run_varvectl, wait_until};

fn replace_by_copy(path: &Path) {
    let former = path.with_extension("former");
    fs::rename(path, &former).unwrap();
    let copied = Command::new("cp").arg("-a").arg(former).arg(path).status();
    assert!(copied.unwrap().success());
}

const LOSSES: [fn(&Member); 5] = [
    |it| fs::remove_dir_all(&it.data_dir).unwrap(),
    |it| fs::remove_dir_all(it.files().join("wal")).unwrap(),
    |it| fs::remove_file(&files(&it.files(), ".db")[0]).unwrap(),
    |it| replace_by_copy(&it.data_dir),
    |it| replace_by_copy(&files(&it.files(), ".db")[0]),
];

fn misses_file(member: &Member) -> bool {
    member.get("/health").1.contains("FILE MISSING")
}

fn takes_write(member: &Member) -> bool {
    let endpoint = member.endpoint();
    run_varvectl(&[
        "--endpoints",
        &endpoint,
        "--command-timeout=1s",
        "put",
        "late",
        "1",
    ])
    .2 == Some(0)
}

#[tokio::test]
async fn a_sole_member_without_its_files_takes_no_write_and_still_gives_a_snapshot() {
    for lose in LOSSES {
        let cluster = Cluster::start(1, &[]);
        let member = &cluster.members[0];
        put(&cluster.client(), "early", "1").await.unwrap();
        lose(member);
        assert!(!takes_write(member));
        wait_until("it misses the file", || misses_file(member));
        assert_eq!(get(&cluster.client(), "early").await.unwrap(), "1");
        let file = cluster.path().join("saved");
        let endpoint = member.endpoint();
        let health = run_varvectl(&["--endpoints", &endpoint, "endpoint", "health"]);
        assert_eq!(health.2, Some(1), "{health:?}");
        assert!(health.1.contains("renamed or replaced"), "{health:?}");
        let saved = run_varvectl(&[
            "--endpoints",
            &endpoint,
            "snapshot",
            "save",
            file.to_str().unwrap(),
        ]);
        assert_eq!(saved.2, Some(0), "{saved:?}");
    }
}

#[tokio::test]
async fn a_sole_member_is_healthy_again_once_its_directory_or_an_older_segment_is_back() {
    let mut cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    let oldest = member.files().join("wal/0000000000000001.wal");
    let client = cluster.client();
    for _ in 0..6 {
        put(&client, "large", &"v".repeat(1_000_000)).await.unwrap();
    }
    let away = cluster.path().join("away");
    for path in [&oldest, &member.data_dir] {
        fs::rename(path, &away).unwrap();
        wait_until("it misses the file", || misses_file(member));
        assert!(!takes_write(member));
        assert!(misses_file(member));
        assert!(member.get("/livez").0.contains(" 200"));
        fs::rename(&away, path).unwrap();
        wait_until("it takes a write", || takes_write(member));
        wait_until("it is healthy", || member.get("/health").0.contains(" 200"));
    }
    cluster.members[0].kill();
    cluster.spawn(0);
    cluster.wait_healthy();
    assert_eq!(get(&cluster.client(), "late").await.unwrap(), "1");
}

#[tokio::test]
async fn no_member_closes_its_files_to_heal_if_all_have_lost_theirs() {
    let cluster = Cluster::start(3, &[]);
    wait_published(&cluster).await;
    for member in &cluster.members {
        fs::remove_dir_all(&member.data_dir).unwrap();
    }
    assert!(!takes_write(&cluster.members[0]));
    for member in &cluster.members {
        member.wait_for_log("keeps serving");
    }
    assert!(cluster.members.iter().all(misses_file));
}

#[tokio::test]
#[ignore = "slow"]
async fn a_leader_without_its_files_heals() {
    for lose in LOSSES {
        let cluster = Cluster::start(3, &[]);
        wait_published(&cluster).await;
        put(&cluster.client(), "early", "1").await.unwrap();
        let index = cluster.leader().await;
        let former = known(&cluster, index).await.id;
        lose(&cluster.members[index]);
        wait_until("it takes a write", || {
            takes_write(&cluster.members[(index + 1) % 3])
        });
        wait_healed(&cluster, index, former, PATIENCE).await;
        cluster.assert_same_state().await;
    }
}
