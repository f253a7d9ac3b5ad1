//! Restores from a continuous backup of one healthy cluster.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use super::{Follower, advice_in, await_saved, files, passed_second, restored, run, state};
use crate::common::load::Load;
use crate::common::{Cluster, put, varvectl, wait_until};

#[tokio::test]
#[ignore = "slow"]
async fn a_restore_to_a_revision_has_the_original_state_hash_despite_kills_and_compactions() {
    let mut cluster = Cluster::start(3, &[]);
    let mut seed = 44;
    let mut below = |bound| varve_engine::random::next(&mut seed) % bound;
    let mut hashes = BTreeMap::new();
    let mut seen = BTreeMap::new();
    for round in 0..12 {
        let _follower = Follower::start(&cluster, "--full-interval 1s");
        let (before, _) = state(&cluster).await;
        if round % 4 == 0 {
            await_saved(&cluster, before);
            let leader = cluster.leader().await;
            cluster.members[leader].signal("TERM");
            cluster.spawn(leader);
            cluster.wait_healthy();
            let _ = run(&cluster, &format!("compact {before}"));
        }
        let client = cluster.client();
        for _ in 0..5 + below(30) {
            let value = "v".repeat(below(40_000) as usize);
            put(&client, &below(20).to_string(), &value).await.unwrap();
            hashes.extend([state(&cluster).await]);
        }
        tokio::time::sleep(Duration::from_micros(below(20_000))).await;
        for path in files(&cluster).into_keys() {
            let bytes = fs::read(&path).unwrap();
            assert!(*seen.entry(path).or_insert(bytes.clone()) == bytes);
        }
    }
    let _follower = Follower::start(&cluster, "");
    let newest = state(&cluster).await;
    await_saved(&cluster, newest.0);
    run(&cluster, "snapshot status backup").unwrap();
    assert_eq!(state(&restored(&cluster, "backup").unwrap()).await, newest);
    for (revision, hash) in hashes.into_iter().step_by(29) {
        let new = restored(&cluster, &format!("backup --rev {revision}")).unwrap();
        assert_eq!(state(&new).await, (revision, hash));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn consecutive_snapshot_chains_leave_no_gap_in_revisions() {
    let cluster = Cluster::start(1, &[]);
    let follower = Follower::start(&cluster, "--interval 500ms --full-interval 1s");
    let spans = || {
        let mut spans = BTreeMap::new();
        for (path, revision) in files(&cluster) {
            let chain = path.parent().unwrap().to_owned();
            spans.entry(chain).or_insert((revision, 0)).1 = revision;
        }
        Vec::from_iter(spans.into_values())
    };
    let load = Load::start(&cluster, 4);
    wait_until("there are four chains", || spans().len() >= 4);
    load.end().await;
    drop(follower);
    let spans = spans();
    let is_joined = |pair: &[(i64, i64)]| pair[1].0 <= pair[0].1 + 1;
    assert!(spans.windows(2).all(is_joined), "{spans:?}");
}

#[tokio::test]
async fn a_continuous_backup_fails_over_to_another_member() {
    let mut cluster = Cluster::start(3, &[]);
    let _follower = Follower::start(&cluster, "");
    await_saved(&cluster, 1);
    cluster.members[0].kill();
    wait_until("a write works", || run(&cluster, "put a 1").is_ok());
    await_saved(&cluster, 2);
    assert!(!cluster.path().join("backup/000002").exists());
}

#[test]
fn a_point_in_time_restore_has_its_keys_leases_and_users() {
    let cluster = Cluster::start(1, &[]);
    let follower = Follower::start(&cluster, "");
    await_saved(&cluster, 1);
    let granted = run(&cluster, "lease grant 600").unwrap();
    let lease = granted.split(' ').nth(1).unwrap();
    run(&cluster, "user add old:pw").unwrap();
    run(&cluster, &format!("put a 1 --lease {lease}")).unwrap();
    await_saved(&cluster, 2);
    drop(follower);
    // All following changes are saved in one backup file.
    let describe = |it: &Cluster| ["get a z", "user list", "lease list"].map(|line| run(it, line));
    let mut moments = vec![(passed_second(), describe(&cluster))];
    run(&cluster, "put b 2").unwrap();
    moments.push((passed_second(), describe(&cluster)));
    for line in [
        "user del old",
        "user add new:pw",
        &format!("lease revoke {lease}"),
    ] {
        run(&cluster, line).unwrap();
    }
    let follower = Follower::start(&cluster, "");
    await_saved(&cluster, 4);
    moments.push((passed_second(), describe(&cluster)));
    drop(follower);
    // The restore is also exact if the backup's clock was behind when it named the last file.
    let (last, _) = files(&cluster).pop_last().unwrap();
    let mut name = last.file_name().unwrap().to_str().unwrap().to_owned();
    name.replace_range(9..25, &moments[1].0.strftime("%Y%m%dT%H%M%SZ").to_string());
    let early = last.with_file_name(name);
    fs::rename(&last, &early).unwrap();
    let new = restored(&cluster, &format!("backup --at {}", moments[1].0));
    assert_eq!(describe(&new.unwrap()), moments[1].1);
    fs::rename(&early, &last).unwrap();
    for (time, expected) in moments {
        // The backup cannot date the changes of users, so it may only name the nearest state.
        let new = restored(&cluster, &format!("backup --at {time}")).or_else(|error| {
            if error.contains("`snapshot restore ") {
                return restored(&cluster, &advice_in(&error));
            }
            assert!(error.contains("`--rev 3`"), "{error}");
            restored(&cluster, "backup --rev 3")
        });
        assert_eq!(describe(&new.unwrap()), expected);
    }
}

#[tokio::test]
async fn a_restore_across_a_gap_or_damage_names_the_last_restorable_point() {
    let cluster = Cluster::start(1, &[]);
    let follower = Follower::start(&cluster, "");
    let client = cluster.client();
    await_saved(&cluster, 1);
    let refused = |arguments: &str, says: &str| {
        let error = restored(&cluster, arguments).err().unwrap();
        assert!(error.contains(says), "{arguments}: {error}");
    };
    assert!(
        run(&cluster, "snapshot follow backup")
            .unwrap_err()
            .contains("stop it first")
    );
    for _ in 2..=4 {
        await_saved(&cluster, put(&client, "a", "1").await.unwrap());
    }
    drop(follower);
    refused("backup --at -1h", "it begins at");
    refused("backup --at 2100-01-01T00:00:00Z", "(revision 4)");
    let (third, _) = files(&cluster).into_iter().find(|it| it.1 == 3).unwrap();
    let mut bytes = fs::read(&third).unwrap();
    bytes[130] ^= 1;
    fs::write(&third, &bytes).unwrap();
    let advice = &advice_in(&restored(&cluster, "backup").err().unwrap());
    assert!(advice.starts_with("backup/000001/") && advice.ends_with("-2.snap"));
    fs::remove_file(&third).unwrap();
    refused("backup", "has a gap");
    assert!(
        run(&cluster, "snapshot status backup")
            .unwrap_err()
            .contains(advice.as_str())
    );
    assert_eq!(state(&restored(&cluster, advice).unwrap()).await.0, 2);
    bytes[130] ^= 1;
    fs::write(&third, &bytes).unwrap();

    // The cluster compacts changes that the continuous backup has not seen.
    for line in ["put a 5", "put a 6", "compact 6"] {
        run(&cluster, line).unwrap();
    }
    let follower = Follower::start(&cluster, "");
    await_saved(&cluster, 6);
    refused("backup --rev 5", "(revision 4)");
    drop(follower);
    fs::write(cluster.path().join("backup/notes.part"), "").unwrap();
    let _follower = Follower::start(&cluster, "--full-interval 1s --retention 1s");
    wait_until("old chains are gone", || {
        !cluster.path().join("backup/000002").exists()
    });
    assert!(cluster.path().join("backup/notes.part").exists());
    await_saved(&cluster, 6);
}

#[test]
fn a_continuous_backup_needs_the_root_role_and_saves_the_users() {
    let cluster = Cluster::start(1, &[]);
    for line in ["user add root:pw", "user add guest:pw", "auth enable"] {
        run(&cluster, line).unwrap();
    }
    for (user, refusal) in [
        ("", "user name is empty"),
        ("--user root:wrong", "authentication failed"),
        ("--user guest:pw", "permission denied"),
    ] {
        let error = run(&cluster, &format!("snapshot follow backup {user}")).unwrap_err();
        assert!(error.contains(refusal), "{user}: {error}");
    }
    let _follower = Follower::start(&cluster, "--user root:pw");
    for revision in 2..=5 {
        run(&cluster, &format!("--user root:pw put a {revision}")).unwrap();
        await_saved(&cluster, revision);
    }
    let new = restored(&cluster, "backup").unwrap();
    assert_eq!(run(&new, "--user root:pw get a").unwrap(), "a\n5\n");
    assert!(run(&new, "--user guest:pw get a").is_err());
}

#[test]
fn restoring_the_last_point_before_a_damaged_file_restores_the_users_of_that_time() {
    let cluster = Cluster::start(1, &[]);
    let follower = Follower::start(&cluster, "");
    for line in ["user add old:pw", "put a 1"] {
        run(&cluster, line).unwrap();
    }
    await_saved(&cluster, 2);
    for line in ["user del old", "user add new:pw"] {
        run(&cluster, line).unwrap();
    }
    wait_until("the users are saved", || {
        let new = restored(&cluster, "backup").unwrap();
        run(&new, "user list").unwrap() == "new\n"
    });
    run(&cluster, "put a 2").unwrap();
    await_saved(&cluster, 3);
    drop(follower);
    let (damaged, _) = files(&cluster).into_iter().find(|it| it.1 == 3).unwrap();
    fs::write(damaged, "").unwrap();
    let advice = advice_in(&restored(&cluster, "backup").err().unwrap());
    let new = restored(&cluster, &advice).unwrap();
    assert_eq!(run(&new, "user list").unwrap(), "new\n");
    assert_eq!(run(&new, "get a").unwrap(), "a\n1\n");
}

#[test]
fn the_v2_backup_command_keeps_an_existing_snapshot_and_works_after_a_killed_run() {
    let cluster = Cluster::start(1, &[]);
    let [kept, left] = ["copy.snapshot", "copy.snapshot.partial"].map(|it| cluster.path().join(it));
    fs::write(&kept, "of the user").unwrap();
    fs::write(&left, "of a killed run").unwrap();
    let member = &cluster.members[0];
    let mut backup = varvectl();
    backup.current_dir(cluster.path()).env("ETCDCTL_API", "2");
    backup.args(["--endpoints", &format!("http://{}", member.endpoint())]);
    backup.args(["backup", "--backup-dir", "copy/", "--data-dir"]);
    let output = backup.arg(&member.data_dir).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    assert_eq!(fs::read(kept).unwrap(), b"of the user");
    assert!(!left.exists());
}
