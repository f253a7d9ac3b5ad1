//! `varve export` and `varve import`.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::common::{Cluster, damage, get, put, run_to_end};

/// Returns all files and directories with the time of their last change, and their bytes.
fn files(path: &Path) -> Vec<(PathBuf, SystemTime, Option<Vec<u8>>)> {
    let changed = path.metadata().unwrap().modified().unwrap();
    let mut all = vec![(path.to_owned(), changed, std::fs::read(path).ok())];
    for entry in std::fs::read_dir(path).into_iter().flatten() {
        all.extend(files(&entry.unwrap().path()));
    }
    all
}

/// The members learn of the last commit, but write it to their logs only with the next entry.
#[tokio::test]
async fn the_export_of_a_killed_member_and_a_forced_cluster_have_the_last_acknowledged_write() {
    let mut cluster = Cluster::start(3, &[]);
    let revision = put(&cluster.client(), "order", "paid").await.unwrap();
    cluster.assert_same_state().await;
    cluster.members.iter_mut().for_each(|member| member.kill());
    for member in &cluster.members {
        let source = member.data_dir.to_str().unwrap();
        let (_, said) = run_to_end(&["export", "--from", source, "--to", "x"], cluster.path());
        assert!(said.contains(&format!("to revision {revision} ")), "{said}");
    }
    cluster.members[1].extra = vec!["--force-new-cluster".to_owned()];
    cluster.spawn(1);
    cluster.wait_healthy();
    let found = get(&cluster.members[1].client(), "order").await;
    assert_eq!(found.as_deref(), Some("paid"));
}

#[tokio::test]
async fn the_export_with_the_highest_term_and_index_is_not_that_of_a_deposed_leader() {
    let mut cluster = Cluster::start(3, &[]);
    put(&cluster.client(), "first", "1").await.unwrap();
    let leader = cluster.leader().await;
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    let client = cluster.members[leader].client();
    client.get(b"first").await.unwrap();
    for other in others {
        cluster.members[other].kill();
    }
    let writes = (0..6).map(|_| put(&client, "uncommitted", "1"));
    let writes = futures_util::future::join_all(writes);
    let _ = tokio::time::timeout(std::time::Duration::from_millis(500), writes).await;
    cluster.members[leader].kill();
    for other in others {
        cluster.spawn(other);
    }
    let client = cluster.members[others[0]].client();
    crate::common::fill::insist(|| put(&client, "acknowledged", "1")).await;
    cluster.members.iter_mut().for_each(|member| member.kill());
    let last_entry = |index: &usize| {
        let source = cluster.members[*index].data_dir.to_str().unwrap();
        let to = index.to_string();
        let (_, said) = run_to_end(&["export", "--from", source, "--to", &to], cluster.path());
        ["has term ", "and index "].map(|label| {
            let rest = said.split_once(label).expect(&said).1;
            let number = rest.split([' ', ';']).next().unwrap();
            number.parse::<u64>().unwrap()
        })
    };
    let best = (0..3).max_by_key(last_entry).unwrap();
    let file = std::fs::read(cluster.path().join(best.to_string())).unwrap();
    assert!(file.windows(12).any(|bytes| bytes == b"acknowledged"));
}

#[tokio::test]
async fn the_export_rescues_a_sole_member_up_to_the_first_entry_that_its_log_has_lost() {
    let mut cluster = Cluster::start(1, &[]);
    for number in 0..30 {
        if number == 10 {
            // A clean stop makes a checkpoint.
            cluster.members[0].signal("TERM");
            cluster.spawn(0);
            cluster.wait_healthy();
        }
        let key = format!("key{number:02}");
        put(&cluster.client(), &key, "value").await.unwrap();
    }
    cluster.members[0].kill();
    let source = cluster.members[0].data_dir.to_str().unwrap();
    let rescue = |least: usize, most: usize| {
        let (status, said) = run_to_end(&["export", "--from", source, "--to", "x"], cluster.path());
        assert!(
            status == Some(1) && said.contains("lost: the last writes"),
            "{said}"
        );
        let file = std::fs::read(cluster.path().join("x")).unwrap();
        let has = |number| {
            file.windows(5)
                .any(|it| it == format!("key{number:02}").as_bytes())
        };
        let keys = (0..30).take_while(|number| has(*number)).count();
        assert!((least..=most).contains(&keys), "{keys}: {said}");
        assert!(!(keys..30).any(has), "a write after a lost one is applied");
        assert!(
            said.contains(&format!("of revision {},", keys + 1)),
            "{said}"
        );
    };
    let log = cluster.members[0].files().join("wal");
    let logged = |key: &[u8]| {
        let find = |path: PathBuf| {
            let bytes = std::fs::read(&path).unwrap();
            Some((path, bytes.windows(5).position(|it| it == key)? as u64))
        };
        damage::files(&log, ".wal")
            .into_iter()
            .find_map(find)
            .unwrap()
    };
    let (segment, offset) = logged(b"key20");
    damage::flip(&segment, 20, 1);
    rescue(30, 30);
    damage::flip(&segment, offset, 1);
    // A slow machine may have made another checkpoint.
    rescue(20, 30);
    std::fs::remove_file(cluster.members[0].files().join("member")).unwrap();
    rescue(20, 30);
    std::fs::remove_dir_all(&log).unwrap();
    rescue(10, 30);
}

#[tokio::test]
async fn a_rescue_takes_no_entry_from_the_log_of_another_cluster() {
    let mut clusters = [(); 2].map(|()| Cluster::start(1, &[]));
    for cluster in &mut clusters {
        put(&cluster.client(), "key", "value").await.unwrap();
        cluster.members[0].signal("TERM");
    }
    let [own, other] = clusters.each_ref().map(|it| &it.members[0]);
    std::fs::remove_file(own.files().join("member")).unwrap();
    let log = other.files().join("wal");
    let [from, log] = [&own.data_dir, &log].map(|it| it.to_str().unwrap());
    let arguments = ["export", "--from", from, "--wal-dir", log, "--to", "x"];
    let (status, said) = run_to_end(&arguments, clusters[0].path());
    assert!(
        status == Some(1) && said.contains("which is not in the cluster"),
        "{said}"
    );
    assert!(!clusters[0].path().join("x").exists());
}

#[test]
#[ignore = "slow"]
fn a_running_member_that_may_lack_acknowledged_writes_is_not_exported() {
    let mut cluster = Cluster::start(3, &[]);
    cluster.members[1..].iter_mut().for_each(|it| it.kill());
    let endpoint = cluster.members[0].endpoint();
    let export = ["export", "--endpoints", &endpoint, "--to", "x"];
    let (status, said) = run_to_end(&export, cluster.path());
    assert!(status == Some(1) && said.contains("--from"), "{said}");
}

/// The export must include the last writes of a killed node, which are only in its log.
#[tokio::test]
async fn data_exported_from_a_killed_or_running_node_can_be_imported() {
    let mut cluster = Cluster::start(1, &[]);
    let client = cluster.members[0].client();
    for number in 0..50 {
        let key = format!("key{number}");
        put(&client, &key, "value").await.unwrap();
    }
    let directory = cluster.path().to_owned();
    let path = |name: &str| directory.join(name).display().to_string();
    let run = |arguments: &[&str], text: &str| {
        let (status, said) = run_to_end(arguments, &directory);
        assert_eq!(status, Some(0), "{said}");
        assert!(said.contains(text), "{said}");
    };
    let endpoint = cluster.members[0].endpoint();
    let done = "exported 50 changes up to revision 51";
    run(
        &["export", "--endpoints", &endpoint, "--to", &path("running")],
        done,
    );
    let source = cluster.members[0].data_dir.display().to_string();
    let (status, said) = run_to_end(&["export", "--from", &source, "--to", "x"], &directory);
    assert!(status == Some(1) && said.contains("is in use"), "{said}");
    cluster.members[0].kill();
    std::fs::remove_file(Path::new(&source).join("member/lock")).unwrap();
    let before = files(Path::new(&source));
    run(
        &["export", "--from", &source, "--to", &path("killed")],
        done,
    );
    assert!(
        files(Path::new(&source)) == before,
        "the export has written"
    );

    // The same member starts again from the export.
    std::fs::remove_dir_all(&source).unwrap();
    let url = cluster.members[0].peer_url();
    let members = format!("n1={url}");
    let flags = [
        "--name",
        "n1",
        "--initial-cluster",
        &members,
        "--initial-advertise-peer-urls",
        &url,
    ];
    let import = ["import", "--from", &path("killed"), "--data-dir", &source];
    run(&[&import[..], &flags].concat(), "imported 50 keys");
    cluster.spawn(0);
    cluster.wait_healthy();
    let client = cluster.members[0].client();
    let found = get(&client, "key49").await;
    assert_eq!(found.as_deref(), Some("value"));
}

#[test]
fn an_import_of_etcds_default_directory_creates_varves_beside_it() {
    let top = tempfile::tempdir().unwrap();
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("migrate/tests/data");
    for (ending, name) in [
        ("db", "snap/db"),
        ("wal", "wal/0000000000000000-0000000000000000.wal"),
    ] {
        let path = top.path().join("default.etcd/member").join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::copy(fixtures.join(format!("etcd-3.4.23.crashed.{ending}")), path).unwrap();
    }
    let (status, said) = run_to_end(&["import", "--from", "./default.etcd/"], top.path());
    assert_eq!(status, Some(0), "{said}");
    assert!(said.contains("move default.etcd away"), "{said}");
    assert!(top.path().join("default.varve/member/member").exists());
}
