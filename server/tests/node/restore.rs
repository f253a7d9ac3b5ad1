//! Snapshots and restores: where the log is, where a snapshot goes, and etcd's format.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::common::{Cluster, free_port, get, put, run_to_end, run_varvectl, varvectl, wait_until};

/// A node that had its log in a separate directory, and a snapshot that lacks the node's last
/// write.
struct Lost {
    cluster: Cluster,
    snapshot: PathBuf,
    wal_dir: PathBuf,
}

impl Lost {
    async fn node() -> Self {
        let mut cluster = Cluster::prepare(1, &[]);
        let snapshot = cluster.path().join("snapshot");
        let wal_dir = cluster.path().join("log");
        cluster.flags = vec!["--wal-dir".to_owned(), wal_dir.display().to_string()];
        cluster.spawn(0);
        cluster.wait_healthy();
        put(&cluster.client(), "k", "good").await.unwrap();
        save(&cluster, &snapshot);
        put(&cluster.client(), "k", "broken").await.unwrap();
        cluster.members[0].kill();
        fs::remove_dir_all(&cluster.members[0].data_dir).unwrap();
        Self {
            cluster,
            snapshot,
            wal_dir,
        }
    }

    /// Restores the snapshot with additional flags. Returns the error, if there is one.
    fn restore(&self, flags: &[&str]) -> Option<String> {
        let (text, code) = restore(&self.cluster, 0, &self.snapshot, flags);
        (code != Some(0)).then_some(text)
    }

    /// Starts the node, which must refuse to start. Returns its error message.
    fn refusal(&self) -> String {
        let arguments = self.cluster.arguments(0);
        let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
        let (code, text) = run_to_end(&arguments, self.cluster.path());
        assert_eq!(code, Some(1), "{text}");
        assert!(!text.contains("damaged"), "{text}");
        text
    }

    async fn assert_restored(mut self) {
        self.cluster.spawn(0);
        self.cluster.wait_healthy();
        let value = get(&self.cluster.client(), "k").await;
        assert_eq!(value.as_deref(), Some("good"));
    }
}

/// Restores a member. Returns standard error and the exit code.
fn restore(cluster: &Cluster, index: usize, file: &Path, flags: &[&str]) -> (String, Option<i32>) {
    let member = &cluster.members[index];
    let url = member.peer_url();
    let data_dir = member.data_dir.display().to_string();
    let file = file.display().to_string();
    let members = cluster.members.iter();
    let list = members.map(|member| format!("{}={}", member.name, member.peer_url()));
    let list = list.collect::<Vec<_>>().join(",");
    let mut arguments = vec!["snapshot", "restore", &file, "--name", &member.name];
    arguments.extend(["--data-dir", &data_dir, "--initial-cluster", &list]);
    arguments.extend(["--initial-advertise-peer-urls", &url]);
    arguments.extend(flags);
    let (_, text, code) = run_varvectl(&arguments);
    (text, code)
}

fn save(cluster: &Cluster, path: &Path) {
    let endpoint = cluster.members[0].endpoint();
    let path = path.display().to_string();
    let (_, error, code) = run_varvectl(&["--endpoints", &endpoint, "snapshot", "save", &path]);
    assert_eq!(code, Some(0), "{error}");
}

#[tokio::test]
async fn a_restore_puts_the_log_where_the_node_expects_it() {
    let lost = Lost::node().await;
    let wal_dir = lost.wal_dir.display().to_string();
    let refused = lost.restore(&["--wal-dir", &wal_dir]).unwrap();
    let expected = format!("{wal_dir} has the log of a former member already");
    assert!(refused.contains(&expected), "{refused}");
    assert!(!lost.cluster.members[0].data_dir.exists());
    fs::remove_dir_all(&lost.wal_dir).unwrap();
    assert_eq!(lost.restore(&["--wal-dir", &wal_dir]), None);
    assert!(!lost.cluster.members[0].files().join("wal").exists());
    lost.assert_restored().await;
}

/// Follows etcd's runbooks, which move, delete or restore the directory `member`.
#[tokio::test]
async fn moving_or_deleting_the_member_directory_moves_or_deletes_all_state() {
    let mut cluster = Cluster::start(1, &[]);
    let member = cluster.members[0].files();
    let endpoint = cluster.members[0].endpoint();
    let at = |name| cluster.path().join(name).display().to_string();
    let snapshot = at("snapshot");
    let copy = at("copy");
    let restored = at("restored");
    put(&cluster.client(), "k", "saved").await.unwrap();
    let endpoints = format!("--endpoints=127.0.0.1:{},{endpoint}", free_port());
    let mut save = varvectl();
    save.args([&endpoints, "snapshot", "save", "-"]);
    let saved = save.output().unwrap();
    assert!(saved.status.success(), "{saved:?}");
    fs::write(&snapshot, saved.stdout).unwrap();
    let of_etcd = member.join("snap/db").display().to_string();
    let (_, error, _) = run_varvectl(&["snapshot", "status", &of_etcd]);
    assert!(error.contains("only etcd has this file"), "{error}");
    put(&cluster.client(), "k", "copied").await.unwrap();
    cluster.members[0].kill();
    fs::rename(&member, &copy).unwrap();
    let restore_to = |data_dir: &Path| {
        let data_dir = format!("--data-dir={}", data_dir.display());
        let (_, error, code) = run_varvectl(&["snapshot", "restore", &snapshot, &data_dir]);
        assert_eq!(code, Some(0), "{error}");
    };
    let steps: [(&dyn Fn(), _); 4] = [
        (&|| {}, None),
        (&|| fs::rename(&copy, &member).unwrap(), Some("copied")),
        (&|| restore_to(member.parent().unwrap()), Some("saved")),
        (
            &|| {
                restore_to(Path::new(&restored));
                fs::rename(format!("{restored}/member"), &member).unwrap();
            },
            Some("saved"),
        ),
    ];
    for (step, value) in steps {
        let data_dir = &cluster.members[0].data_dir;
        assert_eq!(fs::read_dir(data_dir).unwrap().count(), 0);
        step();
        cluster.spawn(0);
        cluster.wait_healthy();
        assert_eq!(get(&cluster.client(), "k").await.as_deref(), value);
        cluster.members[0].kill();
        fs::remove_dir_all(&member).unwrap();
    }
}

#[tokio::test]
async fn a_failed_restore_leaves_no_log() {
    let lost = Lost::node().await;
    fs::remove_dir_all(&lost.wal_dir).unwrap();
    let whole = fs::read(&lost.snapshot).unwrap();
    fs::write(&lost.snapshot, &whole[..whole.len() - 1]).unwrap();
    let wal_dir = lost.wal_dir.display().to_string();
    assert!(lost.restore(&["--wal-dir", &wal_dir]).is_some());
    fs::write(&lost.snapshot, &whole).unwrap();
    assert_eq!(lost.restore(&["--wal-dir", &wal_dir]), None);
    lost.assert_restored().await;
}

/// The log in `--wal-dir` dates from before the restore, and must not be replayed.
#[tokio::test]
async fn a_restored_node_refuses_to_start_with_a_wal_from_before_the_restore() {
    let lost = Lost::node().await;
    assert_eq!(lost.restore(&[]), None);
    let own = lost.cluster.members[0].files().join("wal");
    for _ in 0..2 {
        let text = lost.refusal();
        let own = own.display();
        let used = lost.wal_dir.display();
        let expected = format!("restored with its log in {own}, but the flags name {used}");
        assert!(text.contains(&expected), "{text}");
    }
    // Following the advice in the error fixes the problem.
    for entry in fs::read_dir(&lost.wal_dir).unwrap() {
        fs::remove_file(entry.unwrap().path()).unwrap();
    }
    let text = lost.refusal();
    assert!(text.contains("start it without --wal-dir"), "{text}");
    for entry in fs::read_dir(&own).unwrap() {
        let entry = entry.unwrap();
        fs::rename(entry.path(), lost.wal_dir.join(entry.file_name())).unwrap();
    }
    lost.assert_restored().await;
}

#[tokio::test]
async fn a_restored_node_started_without_its_wal_dir_names_the_missing_flag() {
    let mut lost = Lost::node().await;
    fs::remove_dir_all(&lost.wal_dir).unwrap();
    let wal_dir = lost.wal_dir.display().to_string();
    assert_eq!(lost.restore(&["--wal-dir", &wal_dir]), None);
    let flags = std::mem::take(&mut lost.cluster.flags);
    let text = lost.refusal();
    let expected = format!("start it with --wal-dir {wal_dir}");
    assert!(text.contains(&expected), "{text}");
    lost.cluster.flags = flags;
    lost.assert_restored().await;
}

/// Two nodes on one machine, and one of them has the `--wal-dir` of the other.
#[tokio::test]
async fn a_node_refuses_the_log_directory_of_another_member_and_leaves_it_intact() {
    let mut lost = Lost::node().await;
    let mut other = lost.cluster.start_another(1, &[]);
    other.members[0].kill();
    fs::remove_dir_all(&lost.wal_dir).unwrap();
    lost.restore(&[]);
    let wal_dir = other.members[0].files().join("wal");
    lost.cluster.flags.clear();
    lost.cluster.spawn(0);
    lost.cluster.wait_healthy();
    lost.cluster.members[0].kill();
    lost.cluster.flags = vec!["--wal-dir".to_owned(), wal_dir.display().to_string()];
    let text = lost.refusal();
    let data_dir = lost.cluster.members[0].files().display().to_string();
    assert!(
        text.contains(&format!("{data_dir} belongs to member ")),
        "{text}"
    );
    let expected = format!("but {} has the log of another one", wal_dir.display());
    assert!(text.contains(&expected), "{text}");
    other.spawn(0);
    other.wait_healthy();
    lost.cluster.flags.clear();
    lost.assert_restored().await;
}

#[tokio::test]
async fn a_snapshot_can_be_saved_through_symlinks_and_into_pipes() {
    let cluster = Cluster::start(1, &[]);
    // Wait until the node has made its startup proposals, so that all snapshots have the same Raft
    // index.
    let member = &cluster.members[0];
    wait_until("the start is over", || {
        member.metric("etcd_server_quota_backend_bytes") > 0.0
            && member.log().contains("ready to serve")
    });
    put(&cluster.client(), "k", "v").await.unwrap();
    let at = |name: &str| cluster.path().join(name);
    save(&cluster, &at("file"));
    let expected = fs::read(at("file")).unwrap();

    fs::create_dir(at("disk")).unwrap();
    std::os::unix::fs::symlink("disk/backup", at("link")).unwrap();
    for _ in 0..2 {
        save(&cluster, &at("link"));
        assert!(at("link").is_symlink());
        assert_eq!(fs::read(at("disk/backup")).unwrap(), expected);
    }

    let made = Command::new("mkfifo").arg(at("pipe")).status().unwrap();
    assert!(made.success());
    let reader = Command::new("cat")
        .arg(at("pipe"))
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    save(&cluster, &at("pipe"));
    let read = reader.wait_with_output().unwrap().stdout;
    assert!(read == expected, "{} bytes arrived", read.len());

    // The command's final output line must not end up in the snapshot.
    let endpoint = cluster.members[0].endpoint();
    let save = ["--endpoints", &endpoint, "snapshot", "save", "/dev/stdout"];
    let output = varvectl().args(save).output().unwrap();
    assert!(output.stdout == expected);
    assert_eq!(output.stderr, b"Snapshot saved at /dev/stdout\n");
    let file = fs::File::create(at("redirected")).unwrap();
    assert!(
        varvectl()
            .args(save)
            .stdout(file)
            .status()
            .unwrap()
            .success()
    );
    assert!(fs::read(at("redirected")).unwrap() == expected);
}

/// Each restore gets a new cluster id, even though no key changes between the backups and the
/// members keep their ids.
#[tokio::test]
#[ignore = "slow"]
async fn each_backup_in_etcds_format_restores_with_a_new_cluster_id() {
    let mut cluster = Cluster::start(3, &[]);
    put(&cluster.client(), "k", "good").await.unwrap();
    let endpoint = cluster.members[0].endpoint();
    let file = cluster.path().join("backup");
    let status = cluster.client().status(&endpoint).await.unwrap();
    let mut ids = vec![status.header.cluster_id];
    cluster.assert_same_state().await;
    for _ in 0..2 {
        let export = ["export", "--endpoints", &endpoint, "--to", "backup"];
        let (code, text) = run_to_end(&export, cluster.path());
        assert_eq!(code, Some(0), "{text}");
        put(&cluster.client(), "k", "broken").await.unwrap();
        for index in 0..3 {
            cluster.members[index].kill();
            fs::remove_dir_all(&cluster.members[index].data_dir).unwrap();
            let (text, code) = restore(&cluster, index, &file, &["--bump-revision=0"]);
            assert_eq!(code, Some(0), "{text}");
        }
        (0..3).for_each(|index| cluster.spawn(index));
        cluster.wait_healthy();
        let client = cluster.members[0].client();
        assert_eq!(get(&client, "k").await.as_deref(), Some("good"));
        cluster.assert_same_state().await;
        let id = client.status(&endpoint).await.unwrap().header.cluster_id;
        assert!(!ids.contains(&id));
        ids.push(id);
    }
}

const OF_ETCD: &[u8] = include_bytes!("../../migrate/tests/data/etcd-3.5.1.snapshot");

#[test]
fn snapshot_status_of_an_etcd_snapshot_matches_etcdutl() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let status = |bytes: &[u8]| {
        fs::write(&file, bytes).unwrap();
        run_varvectl(&[
            "snapshot",
            "status",
            file.path().to_str().unwrap(),
            "-w",
            "json",
        ])
    };
    let (json, note, _) = status(OF_ETCD);
    let expected = r#"{"hash":981420382,"revision":42,"totalKey":50,"totalSize":53248}"#;
    assert_eq!(json.trim(), expected);
    assert!(note.contains("is in etcd's format"), "{note}");
    let (_, error, code) = status(&[&OF_ETCD[..OF_ETCD.len() - 32], &[0; 32]].concat());
    assert!(code == Some(1) && error.contains("checksum"), "{error}");
}

#[test]
fn a_snapshot_of_etcd_needs_its_checksum_unless_the_check_is_skipped() {
    let database = &OF_ETCD[..OF_ETCD.len() - 32];
    for (checksum, says) in [(&[][..], "missing hash"), (&[0; 32], "does not match")] {
        let mut cluster = Cluster::prepare(1, &[]);
        let file = cluster.path().join("backup");
        fs::write(&file, [database, checksum].concat()).unwrap();
        let wal_dir = format!("--wal-dir={}/log", cluster.path().display());
        let (text, code) = restore(&cluster, 0, &file, &[&wal_dir]);
        assert!(code == Some(1) && text.contains(says), "{text}");
        let (text, _) = restore(&cluster, 0, &file, &[&wal_dir, "--skip-hash-check"]);
        assert!(text.contains("imports it"), "{text}");
        assert!(text.contains("at revision 1000000042"), "{text}");
        cluster.flags = vec![wal_dir];
        cluster.spawn(0);
        // The snapshot has an alarm, which is not restored.
        cluster.wait_healthy();
    }
}
