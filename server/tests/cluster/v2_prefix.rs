//! The keys and the guests of `/v2`, in new, upgraded and restored clusters.

use crate::common::http::{send, send_as};
use crate::common::upgrade::start_before_upgrade;
use crate::common::{Cluster, Member, get, put, run_to_end, run_varvectl, wait_until};

const SHARED: &str = "--experimental-enable-v2v3=/";

fn status(member: &Member, method: &str, path: &str) -> u16 {
    let path = format!("/v2/keys{path}");
    send(member.client_port, method, &path, "value=of-v2").status
}

fn ctl(member: &Member, line: &str) {
    let endpoint = format!("--endpoints={}", member.endpoint());
    let words = Vec::from_iter([&*endpoint].into_iter().chain(line.split(' ')));
    let (_, errors, code) = run_varvectl(&words);
    assert_eq!(code, Some(0), "{line}: {errors}");
}

/// Returns a cluster of one that is restored from a snapshot of `source`.
fn restored(source: &Cluster) -> Cluster {
    let file = source.path().join("snapshot").display().to_string();
    ctl(&source.members[0], &format!("snapshot save {file}"));
    source.restore_another(&file)
}

#[tokio::test(flavor = "multi_thread")]
async fn v2_neither_shows_nor_deletes_the_keys_of_the_other_apis() {
    let cluster = Cluster::start(1, &[]);
    let member = &cluster.members[0];
    let client = cluster.client();
    put(&client, "/app/key", "of-v3").await.unwrap();
    assert_eq!(status(member, "GET", "/app/key"), 404);
    assert_eq!(status(member, "PUT", "/app/key"), 201);
    assert_eq!(get(&client, "_varve/v2/app/key").await.unwrap(), "of-v2");
    let copy = restored(&cluster);
    assert_eq!(
        status(&copy.members[0], "DELETE", "/app?recursive=true"),
        200
    );
    assert_eq!(get(&copy.client(), "/app/key").await.unwrap(), "of-v3");
}

#[test]
fn the_last_release_can_read_a_snapshot_only_while_it_would_find_the_keys_of_v2() {
    // After the file's header, and the length, checksum, number and kind of the first chunk.
    const FORMAT_AT: usize = 16 + 4 + 13;
    let format = |cluster: &Cluster| {
        let file = cluster.path().join("snapshot");
        ctl(
            &cluster.members[0],
            &format!("snapshot save {}", file.display()),
        );
        std::fs::read(file).unwrap()[FORMAT_AT]
    };
    let (before, _upgrade) = start_before_upgrade();
    assert_eq!(format(&before), 3);
    drop(before);
    let new = Cluster::start(1, &[]);
    assert_eq!(status(&new.members[0], "PUT", "/key"), 201);
    assert_eq!(format(&new), 4);
}

#[test]
fn an_upgrade_or_a_restore_keeps_the_keys_that_v2_has_written_without_a_prefix() {
    for path in ["/service/leader", "/top"] {
        let (cluster, upgrade) = start_before_upgrade();
        assert_eq!(status(&cluster.members[0], "PUT", path), 201);
        assert_eq!(status(&restored(&cluster).members[0], "GET", path), 200);
        upgrade(&cluster);
        assert_eq!(status(&cluster.members[1], "GET", path), 200);
        assert_eq!(status(&restored(&cluster).members[0], "GET", path), 200);
    }
}

#[test]
fn a_snapshot_in_the_format_of_etcd_keeps_the_keys_of_v2() {
    let exported = |source: &Cluster| {
        let endpoint = format!("--endpoints={}", source.members[0].endpoint());
        let (code, said) = run_to_end(&["export", &endpoint, "--to=file"], source.path());
        assert_eq!(code, Some(0), "{said}");
        source.restore_another(&source.path().join("file").display().to_string())
    };
    let (held, _) = start_before_upgrade();
    let named = held.start_another(1, &["--experimental-enable-v2v3=old"]);
    for source in [&held, &named] {
        assert_eq!(status(&source.members[0], "PUT", "/dir/key"), 201);
        assert_eq!(status(&exported(source).members[0], "GET", "/dir/key"), 200);
    }
}

#[test]
fn an_upgraded_cluster_that_has_not_used_v2_gets_the_prefix() {
    let (cluster, upgrade) = start_before_upgrade();
    let member = &cluster.members[0];
    ctl(member, "put /registry/pod live");
    ctl(member, "role add app");
    ctl(
        member,
        "role grant-permission app write /registry/ --prefix",
    );
    assert_eq!(status(member, "GET", "/registry/pod"), 200);
    upgrade(&cluster);
    assert_eq!(status(member, "DELETE", "/registry?recursive=true"), 404);
}

#[test]
#[ignore = "slow"]
fn the_prefix_changes_only_once_all_members_name_it_and_aborts_the_waits() {
    let mut cluster = Cluster::start(3, &[]);
    ctl(&cluster.members[0], "put /key of-v3");
    let restart = |cluster: &mut Cluster, index: usize, flags: &[&str]| {
        assert!(cluster.members[index].signal("TERM").success());
        cluster.members[index].extra = flags.iter().map(|flag| (*flag).to_owned()).collect();
        cluster.spawn(index);
        cluster.wait_healthy();
    };
    for index in 0..2 {
        restart(&mut cluster, index, &[SHARED]);
        for member in &cluster.members {
            assert_eq!(status(member, "GET", "/key"), 404);
        }
    }
    let waits = |member: &Member| !member.get("/v2/stats/store").1.contains("\"watchers\":0");
    let _wait = send(
        cluster.members[0].client_port,
        "GET",
        "/v2/keys/key?wait=true",
        "",
    );
    wait_until("the wait runs", || waits(&cluster.members[0]));
    restart(&mut cluster, 2, &[SHARED]);
    wait_until("the keys are shared", || {
        status(&cluster.members[0], "GET", "/key") == 200
    });
    wait_until("the wait is aborted", || !waits(&cluster.members[0]));
    restart(&mut cluster, 1, &[]);
    assert_eq!(status(&cluster.members[1], "GET", "/key"), 200);
}

fn enable_through_v2(member: &Member) {
    let root = ("application/json", r#"{"user":"root","password":"pw"}"#);
    let port = member.client_port;
    assert_eq!(
        send_as(port, "PUT", "/v2/auth/users/root", root).status,
        201
    );
    assert_eq!(send(port, "PUT", "/v2/auth/enable", "").status, 200);
}

#[test]
fn guests_are_admitted_only_while_v2_has_enabled_authentication() {
    let cluster = Cluster::start(1, &["--bcrypt-cost=4", SHARED]);
    let member = &cluster.members[0];
    enable_through_v2(member);
    assert_eq!(status(member, "PUT", "/key"), 201);
    ctl(member, "--user=root:pw auth disable");
    ctl(member, "auth enable");
    assert_eq!(status(member, "GET", "/key"), 401);
    let port = member.client_port;
    assert_eq!(send(port, "PUT", "/v2/auth/enable", "").status, 401);
    assert_eq!(status(member, "GET", "/key"), 401);
}

#[test]
fn an_upgrade_keeps_the_guests_of_v2() {
    let (cluster, upgrade) = start_before_upgrade();
    enable_through_v2(&cluster.members[0]);
    assert_eq!(status(&cluster.members[0], "PUT", "/dir/key"), 201);
    upgrade(&cluster);
    assert_eq!(status(&cluster.members[0], "GET", "/dir/key"), 200);
}

#[test]
fn an_upgrade_keeps_the_rights_of_v2_before_it_has_written_a_key() {
    let (cluster, upgrade) = start_before_upgrade();
    let member = &cluster.members[0];
    enable_through_v2(member);
    upgrade(&cluster);
    assert_eq!(status(member, "PUT", "/dir/key"), 201);
}

#[test]
fn an_upgrade_keeps_a_file_of_v2_whose_writer_could_not_mark_its_directory() {
    let (cluster, upgrade) = start_before_upgrade();
    let member = &cluster.members[0];
    ctl(member, "role add app");
    ctl(member, "role grant-permission app write /app/config");
    ctl(member, "put /app/config unmarked");
    upgrade(&cluster);
    assert_eq!(status(member, "GET", "/app/config"), 200);
}

#[test]
#[ignore = "slow"]
fn a_flag_that_had_no_effect_before_the_upgrade_hides_no_keys_after_it() {
    let (cluster, _) = start_before_upgrade();
    assert_eq!(status(&cluster.members[0], "PUT", "/dir/key"), 201);
    let mut copy = restored(&cluster);
    for (flag, expected) in [("/v2", 200), ("_varve/v2", 404)] {
        copy.members[0].kill();
        copy.members[0].extra = vec![format!("--experimental-enable-v2v3={flag}")];
        copy.spawn(0);
        copy.wait_healthy();
        let member = &copy.members[0];
        wait_until("the flag is refused or adopted", || {
            let log = member.log();
            expected == 200 && log.contains("would hide them") || log.contains("\"_varve/v2/\"")
        });
        assert_eq!(status(member, "GET", "/dir/key"), expected);
    }
}

#[test]
fn a_snapshot_in_the_format_of_etcd_keeps_whether_guests_are_admitted() {
    let cluster = Cluster::start(1, &["--bcrypt-cost=4"]);
    let member = &cluster.members[0];
    let anonymous_put_in_copy = |name: &str| {
        let endpoint = format!("--endpoints={}", member.endpoint());
        let export = ["export", &endpoint, "--user=root:pw", "--to", name];
        let (code, said) = run_to_end(&export, cluster.path());
        assert_eq!(code, Some(0), "{said}");
        let copy = cluster.restore_another(&cluster.path().join(name).display().to_string());
        status(&copy.members[0], "PUT", "/key")
    };
    enable_through_v2(member);
    assert_eq!(anonymous_put_in_copy("open"), 201);
    ctl(member, "--user=root:pw auth disable");
    ctl(member, "auth enable");
    assert_eq!(anonymous_put_in_copy("closed"), 401);
}
