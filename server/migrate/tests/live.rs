//! Moves data from a running etcd to Varve and back.
//!
//! `ETCD=/path/to/etcd cargo test -p varve-migrate --test live -- --ignored` runs it. `etcdctl`
//! must be beside `etcd`, and the export back to etcd also needs `etcdutl`, which etcd has since
//! 3.5. If `WRITE_DATA` is set, the tests regenerate the fixtures in `tests/data`. Use etcd 3.5 for
//! the snapshot, and 3.4 for the other fixtures.

mod common;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use common::{answers, assert_same, data, export, import, nodes, open, short};
use tempfile::tempdir;

/// An etcd process that is killed when it is dropped.
struct Etcd {
    program: PathBuf,
    process: Child,
    endpoint: String,
    login: &'static str,
}

impl Drop for Etcd {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn free_url() -> String {
    let port = varve_harness::ports::free_ports(1).unwrap()[0];
    format!("http://127.0.0.1:{port}")
}

impl Etcd {
    fn start(program: &Path, data_dir: &Path, login: &'static str, options: &[&str]) -> Self {
        let endpoint = free_url();
        let peer = free_url();
        let process = Command::new(program)
            .arg("--data-dir")
            .arg(data_dir)
            .args([
                "--listen-client-urls",
                &endpoint,
                "--advertise-client-urls",
                &endpoint,
            ])
            .args(["--listen-peer-urls", &peer])
            .args(options)
            .stderr(Stdio::null())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        let etcd = Self {
            program: program.to_owned(),
            process,
            endpoint,
            login,
        };
        let deadline = Instant::now() + Duration::from_secs(30);
        while !etcd.run(&["endpoint", "status"], "").1 {
            assert!(Instant::now() < deadline, "etcd does not start");
        }
        etcd
    }

    fn run(&self, arguments: &[&str], input: &str) -> (String, bool) {
        self.run_with("3", arguments, input)
    }

    fn run_with(&self, api: &str, arguments: &[&str], input: &str) -> (String, bool) {
        let mut command = Command::new(self.program.with_file_name("etcdctl"));
        command
            .env("ETCDCTL_API", api)
            .args(["--endpoints", &self.endpoint]);
        if !self.login.is_empty() {
            command.args(["--user", self.login]);
        }
        command.args(arguments);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null());
        let mut process = command.spawn().unwrap();
        process
            .stdin
            .take()
            .unwrap()
            .write_all(input.as_bytes())
            .unwrap();
        let output = process.wait_with_output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        (text, output.status.success())
    }

    #[track_caller]
    fn ctl(&self, line: &str) -> String {
        let arguments: Vec<_> = line.split(' ').collect();
        let (text, is_done) = self.run(&arguments, "");
        assert!(is_done, "etcdctl {line}: {text}");
        text
    }

    /// Runs a command of the v2 API.
    #[track_caller]
    fn old(&self, line: &str) -> String {
        let arguments: Vec<_> = line.split(' ').collect();
        let (text, is_done) = self.run_with("2", &arguments, "");
        assert!(is_done, "etcdctl {line}: {text}");
        text
    }

    #[track_caller]
    fn txn(&self, input: &str) {
        let (text, is_done) = self.run(&["txn"], input);
        assert!(is_done, "{text}");
    }

    /// Writes keys in every way that etcdctl has. Leaves etcd at revision 42, compacted at 12.
    fn fill(&self) {
        let lease = |ttl: &str| {
            let granted = self.ctl(&format!("lease grant {ttl}"));
            granted.split(' ').nth(1).unwrap().to_owned()
        };
        let kept = lease("3600");
        let revoked = lease("600");
        for number in 0..10 {
            self.ctl(&format!("put a{} {number}", number % 4));
        }
        self.ctl("del a1");
        self.ctl("compaction 12");
        self.ctl(&format!("put --lease={kept} leased value"));
        self.ctl(&format!("put --lease={revoked} gone value"));
        self.ctl(&format!("put long {}", "long".repeat(1200)));
        self.txn("mod(\"a0\") > \"0\"\n\nput a0 compared\nput b0 new\ndel a2\n\nput c0 wrong\n\n");
        self.txn("value(\"a0\") = \"other\"\n\nput c0 wrong\n\nput c0 right\nget a0\n\n");
        self.ctl("put --ignore-lease leased again");
        self.ctl(&format!("put --ignore-value --lease={kept} b0"));
        self.ctl(&format!("lease revoke {revoked}"));
        for number in 0..20 {
            self.ctl(&format!("put b{} {number}", number % 3));
        }
        self.ctl("del b0 b2");
        self.ctl("put a1 reborn");
    }

    /// Returns all keys at all revisions since 12.
    fn answers(&self) -> String {
        let status = self.ctl("endpoint status --write-out fields");
        let revision = status
            .lines()
            .find_map(|line| line.strip_prefix("\"Revision\" : "));
        let revision: u64 = revision.unwrap().parse().unwrap();
        let fields = [
            "Key",
            "CreateRevision",
            "ModRevision",
            "Version",
            "Value",
            "Lease",
        ];
        let mut text = String::new();
        for revision in 12..=revision {
            text.push_str(&format!("revision {revision}\n"));
            let found = self.ctl(&format!("get a zz --write-out fields --rev {revision}"));
            let is_field = |line: &&str| {
                fields
                    .iter()
                    .any(|name| line.starts_with(&format!("\"{name}\" : ")))
            };
            found.lines().filter(is_field).for_each(|line| {
                text.push_str(&short(line));
                text.push('\n');
            });
        }
        text
    }
}

fn write_data(name: &str, content: &[u8]) {
    if std::env::var_os("WRITE_DATA").is_some() {
        std::fs::write(data(name), content).unwrap();
    }
}

/// Saves the database and the log of an etcd member as fixtures.
fn write_member(name: &str, member: &Path) {
    let database = std::fs::read(member.join("snap/db")).unwrap();
    write_data(&format!("{name}.db"), &database);
    let log = member.join("wal/0000000000000000-0000000000000000.wal");
    let log = std::fs::read(log).unwrap();
    // Cut off the unused zeros at the end of the preallocated log file.
    let end = log.iter().rposition(|byte| *byte != 0).unwrap() + 9;
    write_data(&format!("{name}.wal"), &log[..end.next_multiple_of(8)]);
}

/// Returns the program and its version, or reports a skip.
fn etcd() -> Option<(PathBuf, String)> {
    let Some(program) = std::env::var_os("ETCD").map(PathBuf::from) else {
        varve_testing::skip::missing("etcd (the variable ETCD names it)");
        return None;
    };
    let output = Command::new(&program).arg("--version").output().unwrap();
    let version = String::from_utf8(output.stdout).unwrap();
    let version = version
        .lines()
        .next()
        .unwrap()
        .trim_start_matches("etcd Version: ");
    Some((program, version.to_owned()))
}

#[test]
#[ignore = "needs etcd"]
fn data_survives_an_import_from_etcd_and_an_export_back() {
    let Some((program, version)) = etcd() else {
        return;
    };
    let dir = tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    let text = |path: &Path| path.to_str().unwrap().to_owned();
    let mut etcd = Etcd::start(
        &program,
        &path("etcd"),
        "",
        &["--quota-backend-bytes", "300000"],
    );
    etcd.fill();
    assert!(
        !etcd.run(&["put", "large"], &"x".repeat(400_000)).1,
        "it fits into the quota"
    );
    for line in [
        "user add root:secret",
        "user grant-role root root",
        "user add reader:word",
        "role add readers",
        "role grant-permission readers read a b",
        "user grant-role reader readers",
        "auth enable",
    ] {
        etcd.ctl(line);
    }
    etcd.login = "root:secret";
    let expected = etcd.answers();
    etcd.ctl(&format!("snapshot save {}", text(&path("snapshot"))));
    if version.starts_with("3.5") {
        write_data(&format!("etcd-{version}.answers"), expected.as_bytes());
        let snapshot = std::fs::read(path("snapshot")).unwrap();
        write_data(&format!("etcd-{version}.snapshot"), &snapshot);
    }
    drop(etcd);

    import(&path("snapshot"), &path("varve")).unwrap();
    let store = open(&path("varve"));
    store.check().unwrap();
    assert_same(&answers(&store), &expected);
    drop(store);
    import(&path("etcd"), &path("second")).unwrap();
    assert_same(&answers(&open(&path("second"))), &expected);

    export(&path("varve"), &path("back")).unwrap();
    let tool = program.with_file_name("etcdutl");
    let tool = if tool.exists() {
        tool
    } else {
        program.with_file_name("etcdctl")
    };
    for arguments in [
        vec!["snapshot", "status", &text(&path("back"))],
        vec![
            "snapshot",
            "restore",
            &text(&path("back")),
            "--data-dir",
            &text(&path("restored")),
        ],
    ] {
        let output = Command::new(&tool)
            .env("ETCDCTL_API", "3")
            .args(&arguments)
            .output();
        let output = output.unwrap();
        assert!(output.status.success(), "{arguments:?}: {output:?}");
    }
    import(&path("restored"), &path("third")).unwrap();
    assert_same(&answers(&open(&path("third"))), &expected);
    let mut etcd = Etcd::start(&program, &path("restored"), "root:secret", &[]);
    etcd.login = "";
    assert!(!etcd.run(&["get", "a0"], "").1, "users are not checked");
    etcd.login = "reader:word";
    assert!(
        !etcd.run(&["get", "b1"], "").1,
        "permissions are not checked"
    );
    etcd.ctl("get a0");
    etcd.login = "root:secret";
    assert_same(&etcd.answers(), &expected);
    assert!(etcd.ctl("lease list").contains("found 1 leases"));
    assert_eq!(etcd.ctl("alarm list"), "", "the import ends NOSPACE");
    etcd.ctl("put a0 next");
    etcd.ctl("compaction 43");
    etcd.ctl("defrag");
}

#[test]
#[ignore = "needs etcd"]
fn keys_of_the_v2_api_are_imported() {
    let Some((program, version)) = etcd() else {
        return;
    };
    let dir = tempdir().unwrap();
    let data_dir = dir.path().join("etcd");
    // The first keys are in a snapshot, and the others only in the log.
    let options = ["--enable-v2", "--snapshot-count", "30"];
    let etcd = Etcd::start(&program, &data_dir, "", &options);
    etcd.ctl("put /dir/v3 three");
    for line in [
        "set /dir/v3 two",
        "set /dir/sub/a one",
        "mk /dir/b two",
        "mkdir /empty",
        "set --ttl 1 /short gone",
        "set --ttl 3600 /long kept",
        "setdir --ttl 1 /gone",
        "set /gone/x gone",
        "mk --in-order /queue first",
        "mk --in-order /queue second",
    ] {
        etcd.old(line);
    }
    std::thread::sleep(Duration::from_secs(3));
    for number in 0..20 {
        etcd.old(&format!("set /many/{} {number}", number % 3));
    }
    for line in [
        "update /dir/b three",
        "set --swap-with-value three /dir/b four",
        "mk --in-order /queue third",
        "rm /many/0",
        "rm --with-value 19 /many/1",
        "mkdir /other",
        "rmdir /other",
        "rm --recursive /dir/sub",
    ] {
        etcd.old(line);
    }
    assert!(!etcd.run_with("2", &["mk", "/dir/b", "refused"], "").1);
    let mut expected = String::new();
    let listed = etcd.old("ls --recursive -p /");
    let mut paths: Vec<_> = listed.lines().collect();
    paths.sort_unstable();
    for path in paths {
        let value = if path.ends_with('/') {
            "\n".to_owned()
        } else {
            etcd.old(&format!("get {path}"))
        };
        expected.push_str(&format!("{path}={value}"));
    }
    drop(etcd);

    let target = dir.path().join("varve");
    let imported = import(&data_dir, &target).unwrap();
    let notes = imported.notes.join("\n");
    assert!(!notes.contains("left out"), "{notes}");
    let store = open(&target);
    store.check().unwrap();
    assert_same(&nodes(&store), &expected);
    if !version.starts_with("3.4") {
        return;
    }
    let member = data_dir.join("member");
    let snapshots = std::fs::read_dir(member.join("snap")).unwrap();
    let snapshots = snapshots.map(|entry| entry.unwrap().path());
    let newest = snapshots
        .filter(|path| path.extension().is_some_and(|name| name == "snap"))
        .max();
    write_member(&format!("etcd-{version}.v2"), &member);
    let snapshot = std::fs::read(newest.unwrap()).unwrap();
    write_data(&format!("etcd-{version}.v2.snap"), &snapshot);
    write_data(&format!("etcd-{version}.v2.answers"), expected.as_bytes());
}

#[test]
#[ignore = "needs etcd"]
fn importing_a_killed_etcd_replays_the_writes_that_are_only_in_its_log() {
    let Some((program, version)) = etcd() else {
        return;
    };
    let dir = tempdir().unwrap();
    let crashed = dir.path().join("etcd");
    // This etcd commits its database only at the compaction.
    let rarely = [
        "--backend-batch-interval",
        "1h",
        "--backend-batch-limit",
        "1000000",
    ];
    let etcd = Etcd::start(&program, &crashed, "", &rarely);
    etcd.fill();
    etcd.txn("\ndel c0 --from-key\nput c1 alone\n\n\n");
    let expected = etcd.answers();
    drop(etcd);
    let target = dir.path().join("varve");
    let imported = import(&crashed, &target).unwrap();
    assert!(
        imported.notes[0].contains("come from its log"),
        "{:?}",
        imported.notes
    );
    let store = open(&target);
    store.check().unwrap();
    assert_same(&answers(&store), &expected);
    if !version.starts_with("3.4") {
        return;
    }
    write_data(
        &format!("etcd-{version}.crashed.answers"),
        expected.as_bytes(),
    );
    write_member(&format!("etcd-{version}.crashed"), &crashed.join("member"));
}
