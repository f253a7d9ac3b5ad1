//! Tests that a restore with `--at` yields the state at a given second, or reports that it cannot.

use varve_types::ClusterVersion;

use super::{FakeClock, Follower, advice_in, await_saved, files, keys_of, passed_second, run};
use crate::common::{Cluster, wait_for_version, wait_until};

/// Returns a cluster whose leader timestamps the writes.
fn dating_cluster(members: usize) -> Cluster {
    let cluster = Cluster::start(members, &[]);
    wait_for_version(&cluster.members, ClusterVersion::NEWEST.0);
    cluster
}

#[test]
fn a_backup_from_a_member_that_caught_up_late_has_the_original_times_of_the_writes() {
    let mut cluster = dating_cluster(3);
    let mut command = crate::common::varvectl();
    command.current_dir(cluster.path());
    command.args(["--endpoints", &cluster.members[0].endpoint()]);
    command.args(["snapshot", "follow", "backup", "--interval", "20ms"]);
    let _follower = Follower::of(command);
    await_saved(&cluster, 1);
    cluster.members[0].signal("TERM");
    wait_until("a write works", || run(&cluster, "put during v").is_ok());
    let second = passed_second();
    run(&cluster, "put later v").unwrap();
    passed_second();
    cluster.spawn(0);
    wait_until("it is saved", || {
        keys_of(&cluster, "backup").unwrap() == "during later"
    });
    let keys = keys_of(&cluster, &format!("backup --at {second}"));
    assert_eq!(keys.unwrap(), "during");
}

#[test]
fn replayed_writes_keep_their_timestamps() {
    let mut cluster = dating_cluster(1);
    let follower = Follower::start(&cluster, "");
    await_saved(&cluster, 1);
    drop(follower);
    run(&cluster, "put a v").unwrap();
    let second = passed_second();
    run(&cluster, "del a").unwrap();
    cluster.members[0].kill();
    cluster.spawn(0);
    let _follower = Follower::start(&cluster, "");
    await_saved(&cluster, 3);
    let keys = keys_of(&cluster, &format!("backup --at {second}"));
    assert_eq!(keys.unwrap(), "a");
    let read = run(&cluster, &format!("get a --at {second}"));
    assert_eq!(read.unwrap(), "a\nv\n");
}

/// Release 0.5.0 wrote this backup of a cluster that was held at version 3. The backup was not running
/// when a key and a user were added, nor at the target time.
#[test]
fn a_backup_from_below_cluster_version_4_refuses_a_time_at_which_it_was_not_running() {
    let cluster = Cluster::prepare(1, &[]);
    let backup = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/backup-of-version-3");
    std::os::unix::fs::symlink(backup, cluster.path().join("backup")).unwrap();
    let error = keys_of(&cluster, "backup --at 2027-01-05T17:56:44Z").unwrap_err();
    for doubt in ["may have a wrong time", "users or roles changed", "--rev"] {
        assert!(error.contains(doubt), "{error}");
    }
}

#[test]
fn the_moment_before_a_change_of_users_on_an_idle_cluster_is_restored() {
    let cluster = dating_cluster(1);
    for line in ["user add ada:pw", "put a v"] {
        run(&cluster, line).unwrap();
    }
    let _follower = Follower::start(&cluster, "");
    await_saved(&cluster, 2);
    let seconds = [(); 4].map(|()| passed_second());
    for line in ["user delete ada", "put b v"] {
        run(&cluster, line).unwrap();
    }
    await_saved(&cluster, 3);
    let new = super::restored(&cluster, &format!("backup --at {}", seconds[2])).unwrap();
    assert_eq!(run(&new, "user list").unwrap(), "ada\n");
    assert_eq!(run(&new, "get a z").unwrap(), "a\nv\n");
}

#[test]
fn a_restore_of_a_time_after_the_last_file_is_refused_and_names_that_file() {
    let cluster = dating_cluster(1);
    let follower = Follower::start(&cluster, "");
    run(&cluster, "put saved v").unwrap();
    await_saved(&cluster, 2);
    drop(follower);
    run(&cluster, "put unsaved v").unwrap();
    let error = keys_of(&cluster, &format!("backup --at {}", passed_second())).unwrap_err();
    assert!(error.contains("later changes may be missing"), "{error}");
    assert_eq!(keys_of(&cluster, &advice_in(&error)).unwrap(), "saved");
}

#[test]
#[ignore = "needs libfaketime"]
fn a_write_with_a_clock_a_year_ahead_affects_only_its_own_timestamp() {
    let mut cluster = Cluster::prepare(1, &[]);
    let Some(clock) = FakeClock::new(&cluster, "clock") else {
        return varve_testing::skip::missing("libfaketime");
    };
    cluster.spawn_in(0, &clock.environment());
    cluster.wait_healthy();
    wait_for_version(&cluster.members, ClusterVersion::NEWEST.0);
    let _follower = Follower::start(&cluster, "");
    await_saved(&cluster, 1);
    clock.set("+365d");
    run(&cluster, "put a v").unwrap();
    clock.set("+0");
    await_saved(&cluster, 2);
    let unknown = passed_second();
    run(&cluster, "put b v").unwrap();
    let known = passed_second();
    run(&cluster, "del b").unwrap();
    await_saved(&cluster, 4);
    let at = |second| keys_of(&cluster, &format!("backup --at {second}"));
    assert_eq!(at(known).unwrap(), "a b");
    let error = at(unknown).unwrap_err();
    assert!(
        error.contains("from 1 to 2") && error.contains("--rev"),
        "{error}"
    );
    let read = run(&cluster, &format!("get b --at {known}"));
    assert_eq!(read.unwrap(), "b\nv\n");
}

#[test]
#[ignore = "needs libfaketime"]
fn a_continuous_backup_whose_clock_jumps_deletes_no_files() {
    let cluster = dating_cluster(1);
    let Some(clock) = FakeClock::new(&cluster, "clock") else {
        return varve_testing::skip::missing("libfaketime");
    };
    let follower = clock.follower(&cluster, "--full-interval 1s");
    follower.await_line("000003 begins");
    let (oldest, _) = files(&cluster).pop_first().unwrap();
    clock.set("+2d");
    follower.await_line("the clock has jumped");
    run(&cluster, "put a v").unwrap();
    let during = passed_second();
    run(&cluster, "put b v").unwrap();
    await_saved(&cluster, 3);
    drop(follower);

    // A continuous backup that starts with a wrong clock has no earlier time to compare it with.
    let follower = clock.follower(&cluster, "--full-interval 1s");
    follower.await_line("begins");
    run(&cluster, "put c v").unwrap();
    let misdated = passed_second();
    await_saved(&cluster, 4);
    wait_until("there are more chains", || {
        follower.log().matches("begins").count() > 2
    });
    assert!(oldest.exists());
    let at = |second| keys_of(&cluster, &format!("backup --at {second}"));
    assert_eq!(at(during).unwrap(), "a");
    if let Ok(keys) = at(misdated) {
        assert_eq!(keys, "a b c");
    }
}
