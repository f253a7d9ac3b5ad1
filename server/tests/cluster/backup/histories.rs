//! Tests that a backup directory keeps the histories of different clusters apart.

use std::fs;
use std::path::Path;

use super::{
    Follower, await_saved, files, histories_in, keys_of, replace_data, restored, run, state,
};
use crate::common::{Cluster, wait_until};

fn put_and_save(cluster: &Cluster, keys: &str) {
    for key in keys.split(' ') {
        run(cluster, &format!("put {key} v")).unwrap();
    }
    let answer = run(cluster, "get a -w fields").unwrap();
    let line = answer.lines().find(|it| it.starts_with("\"Revision\""));
    let revision: i64 = line.unwrap().rsplit(' ').next().unwrap().parse().unwrap();
    wait_until("the last file has it", || {
        files(cluster).pop_last().is_some_and(|it| it.1 == revision)
    });
}

/// Returns the keys in each backup history, after checking that a restore demands the choice of one
/// history.
fn keys_of_histories(cluster: &Cluster, directory: &str) -> Vec<String> {
    let error = keys_of(cluster, directory).unwrap_err();
    let keys = |id| keys_of(cluster, &format!("{directory} --history {id}")).unwrap();
    let mut keys: Vec<_> = histories_in(&error).into_iter().map(keys).collect();
    keys.sort();
    keys
}

/// Copies the backup's finished files to `to`, and keeps the files that are already there.
fn copy(cluster: &Cluster, to: &str) {
    for path in files(cluster).into_keys() {
        let inside = path.strip_prefix(cluster.path().join("backup")).unwrap();
        let target = cluster.path().join(to).join(inside);
        fs::create_dir_all(target.parent().unwrap()).unwrap();
        fs::copy(&path, target).unwrap();
    }
}

fn exists(cluster: &Cluster, path: impl AsRef<Path>) -> bool {
    cluster.path().join(path).exists()
}

#[test]
fn backups_from_before_a_node_lost_its_data_are_kept_beyond_the_retention() {
    let mut cluster = Cluster::start(1, &[]);
    let flags = "--full-interval 1s --retention 1s --metrics-file backup.prom";
    let follower = Follower::start(&cluster, flags);
    put_and_save(&cluster, "a b c");
    replace_data(&mut cluster, None);
    follower.await_line("warning: the cluster does not continue the backup");
    let (first_new, _) = files(&cluster).into_iter().rfind(|it| it.1 == 1).unwrap();
    wait_until("the retention has passed", || !first_new.exists());
    wait_until("the metric shows the break", || {
        let metrics = fs::read_to_string(cluster.path().join("backup.prom")).unwrap();
        metrics.contains("\nvarve_backup_histories 2\n")
    });
    drop(follower);
    assert_eq!(keys_of_histories(&cluster, "backup"), ["", "a b c"]);
    assert_eq!(keys_of(&cluster, "backup --rev 4").unwrap(), "a b c");
    let status = run(&cluster, "snapshot status backup").unwrap();
    assert!(status.contains("do not continue each other"), "{status}");
}

#[test]
fn a_gap_starts_a_new_history_only_if_the_node_has_lost_its_data_meanwhile() {
    let mut cluster = Cluster::start(1, &[]);
    let back_up_after_gap = |cluster: &Cluster, revision: i64, key: &str| {
        for _ in 0..20 {
            run(cluster, "put gap v").unwrap();
        }
        run(cluster, &format!("compact {revision}")).unwrap();
        let _follower = Follower::start(cluster, "");
        put_and_save(cluster, key);
    };
    back_up_after_gap(&cluster, 2, "a");
    back_up_after_gap(&cluster, 40, "b");
    assert_eq!(keys_of(&cluster, "backup").unwrap(), "a b gap");
    replace_data(&mut cluster, None);
    for _ in 0..40 {
        run(&cluster, "put gap v").unwrap();
    }
    back_up_after_gap(&cluster, 60, "c");
    assert_eq!(keys_of_histories(&cluster, "backup"), ["a b gap", "c gap"]);
}

#[test]
fn a_cluster_with_lower_revisions_starts_a_new_backup_history() {
    let cluster = Cluster::start(1, &[]);
    let follower = Follower::start(&cluster, "");
    // Without this wait, the backup history might begin after revision 2.
    await_saved(&cluster, 1);
    put_and_save(&cluster, "a b c");
    drop(follower);
    let other = cluster.start_another(1, &[]);
    std::os::unix::fs::symlink(cluster.path().join("backup"), other.path().join("backup")).unwrap();
    let _follower = Follower::start(&other, "");
    put_and_save(&other, "x");
    assert_eq!(keys_of_histories(&cluster, "backup"), ["a b c", "x"]);
    let error = keys_of(&cluster, "backup --rev 2").unwrap_err();
    assert_eq!(histories_in(&error).len(), 2, "{error}");
}

#[test]
fn two_backup_directories_copied_into_one_are_restored_as_separate_histories() {
    let cluster = Cluster::start(1, &[]);
    for keys in ["a b", "c"] {
        let follower = Follower::start(&cluster, "");
        await_saved(&cluster, 1);
        put_and_save(&cluster, keys);
        drop(follower);
        copy(&cluster, "bucket");
        fs::remove_dir_all(cluster.path().join("backup")).unwrap();
    }
    assert!(!exists(&cluster, "bucket/000002"));
    assert_eq!(keys_of_histories(&cluster, "bucket"), ["a b", "a b c"]);
}

#[test]
fn a_continuous_backup_exits_when_another_host_takes_over_its_directory() {
    let cluster = Cluster::start(1, &[]);
    let mut first = Follower::start(&cluster, "");
    await_saved(&cluster, 1);
    put_and_save(&cluster, "a");
    copy(&cluster, "elsewhere");
    put_and_save(&cluster, "b");
    // Simulate a continuous backup on another host that starts without seeing the file with `b`.
    let backup = cluster.path().join("backup");
    let entries = fs::read_dir(&backup).unwrap().map(|it| it.unwrap().path());
    let claims: Vec<_> = entries.filter(|it| it.is_file()).collect();
    fs::rename(&claims[0], backup.join("follower-00000000.part")).unwrap();
    first.await_line("has taken over");
    assert!(!first.process.wait().unwrap().success());
    copy(&cluster, "both");
    fs::remove_dir_all(&backup).unwrap();
    fs::rename(cluster.path().join("elsewhere"), &backup).unwrap();
    run(&cluster, "put c v").unwrap();
    let _second = Follower::start(&cluster, "");
    await_saved(&cluster, 4);
    put_and_save(&cluster, "d");
    copy(&cluster, "both");
    assert_eq!(keys_of(&cluster, "both").unwrap(), "a b c d");
}

#[test]
fn a_backup_disk_mounted_after_the_continuous_backup_started_keeps_its_older_backups() {
    let mut cluster = Cluster::start(1, &[]);
    let follower = Follower::start(&cluster, "");
    put_and_save(&cluster, "a b c d");
    drop(follower);
    let [backup, disk, hidden] = ["backup", "disk", "hidden"].map(|it| cluster.path().join(it));
    fs::rename(&backup, &disk).unwrap();
    replace_data(&mut cluster, None);
    let follower = Follower::start(&cluster, "");
    put_and_save(&cluster, "x");
    cluster.members[0].kill();
    let exchange = rustix::fs::RenameFlags::EXCHANGE;
    rustix::fs::renameat_with(rustix::fs::CWD, &backup, rustix::fs::CWD, &disk, exchange).unwrap();
    fs::rename(disk, hidden).unwrap();
    cluster.spawn(0);
    cluster.wait_healthy();
    follower.await_line("another disk is mounted");
    put_and_save(&cluster, "y");
    run(&cluster, "snapshot status backup").unwrap();
    assert_eq!(keys_of_histories(&cluster, "backup"), ["a b c d", "x y"]);
}

#[test]
fn after_a_damaged_snapshot_the_backup_starts_a_new_chain_in_the_same_history() {
    let cluster = Cluster::start(1, &[]);
    let follower = Follower::start(&cluster, "");
    await_saved(&cluster, 1);
    put_and_save(&cluster, "a");
    drop(follower);
    let (full, _) = files(&cluster).pop_first().unwrap();
    let bytes = fs::read(&full).unwrap();
    fs::write(&full, &bytes[..40]).unwrap();
    let follower = Follower::start(&cluster, "");
    put_and_save(&cluster, "b");
    assert!(exists(&cluster, "backup/000002"));
    assert_eq!(keys_of(&cluster, "backup").unwrap(), "a b");

    // A new chain also begins if the last file is lost while the continuous backup runs.
    fs::remove_file(files(&cluster).pop_last().unwrap().0).unwrap();
    follower.await_line("000003 begins");
    assert_eq!(keys_of(&cluster, "backup").unwrap(), "a b");
}

#[test]
fn a_backup_directory_of_the_last_release_is_continued() {
    let cluster = Cluster::start(1, &[]);
    let follower = Follower::start(&cluster, "");
    await_saved(&cluster, 1);
    put_and_save(&cluster, "a");
    drop(follower);
    for (path, revision) in files(&cluster) {
        let number_and_time = &path.file_name().unwrap().to_str().unwrap()[..25];
        let old = path.with_file_name(format!("{number_and_time}-{revision}.snap"));
        fs::rename(&path, old).unwrap();
    }
    assert_eq!(keys_of(&cluster, "backup").unwrap(), "a");
    let follower = Follower::start(&cluster, "--full-interval 1s");
    follower.await_line("000002 begins");
    put_and_save(&cluster, "b");
    assert_eq!(keys_of(&cluster, "backup").unwrap(), "a b");
    assert!(!follower.log().contains("warning"), "{}", follower.log());
}

#[tokio::test]
async fn a_second_restore_bumps_the_revision_beyond_all_revisions_used_since_the_first() {
    let mut cluster = Cluster::start(1, &[]);
    let _follower = Follower::start(&cluster, "");
    await_saved(&cluster, 1);
    put_and_save(&cluster, "good bad worse");
    replace_data(&mut cluster, Some("backup"));
    put_and_save(&cluster, "work more");
    let (seen, _) = state(&cluster).await;
    assert_eq!(seen, 1_000_000_006);
    let lower = restored(&cluster, "backup --rev 2").unwrap();
    assert_eq!(state(&lower).await.0, 2, "a given bump counts");
    replace_data(&mut cluster, Some("backup/000001 --rev 2"));
    assert_eq!(state(&cluster).await.0, 2_000_000_002);
}
