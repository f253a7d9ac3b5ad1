//! Imports and exports data files that real etcd servers wrote, and compares query results with
//! those of the servers.

mod common;
#[path = "fixtures/in_place.rs"]
mod in_place;

use std::cell::Cell;
use std::fs::File;
use std::io::Read;
use std::process::ExitCode;

use common::{answers, assert_same, data, export, import, nodes, open, settings, stopped_etcd};
use tempfile::tempdir;
use varve_migrate::{cli, export_view};
use varve_raft::{stored_auth, stored_members};
use varve_types::{Access, AlarmKind, AuthChange, Command, KeyRange, PutRequest};

#[test]
fn an_imported_snapshot_answers_reads_like_etcd_and_keeps_leases_and_users() {
    let dir = tempdir().unwrap();
    let target = dir.path().join("varve");
    let imported = import(&data("etcd-3.5.1.snapshot"), &target).unwrap();
    assert_eq!(
        imported.notes,
        ["etcd had the alarm NOSPACE, which ends here"]
    );
    assert_eq!(
        imported.members,
        ["8e9e05c52164694d default=http://localhost:2380"]
    );
    let store = open(&target);
    store.check().unwrap();
    assert_same(&answers(&store), include_str!("data/etcd-3.5.1.answers"));
    let view = store.view();
    let leases: Vec<_> = view
        .leases()
        .unwrap()
        .iter()
        .map(|lease| lease.ttl)
        .collect();
    assert_eq!(leases, [Some(3600)]);
    let auth = stored_auth(&view).unwrap();
    assert!(auth.is_enabled() && auth.secret().len() == 32);
    assert_eq!(auth.users().collect::<Vec<_>>(), ["reader", "root"]);
    let reader = auth.user("reader").unwrap();
    assert!(reader.password.starts_with("$2a$10$") && reader.roles.contains("readers"));
    // Each token from before etcd's last change of users is invalid.
    assert_eq!(auth.tokens_since(reader), auth.revision());
    let permission = &auth.role("readers").unwrap()[0];
    assert_eq!(permission.access, Access::Read);
    assert_eq!(
        (&permission.key[..], &permission.range_end[..]),
        (&b"a"[..], &b"b"[..])
    );
    let members = stored_members(&view).unwrap().unwrap();
    assert!(!members.is_on(AlarmKind::NoSpace));
    assert_eq!(members.members().count(), 1);
}

#[test]
fn keys_of_the_v2_api_are_imported() {
    let dir = tempdir().unwrap();
    let etcd = dir.path().join("etcd");
    let target = dir.path().join("varve");
    stopped_etcd("etcd-3.4.23.v2", &etcd);
    let snapshot = etcd.join("member/snap/0000000000000002-0000000000000001.snap");
    std::fs::copy(data("etcd-3.4.23.v2.snap"), snapshot).unwrap();
    import(&etcd, &target).unwrap();
    let store = open(&target);
    store.check().unwrap();
    let expected = include_str!("data/etcd-3.4.23.v2.answers");
    assert_same(&nodes(&store), expected);
    let of_v3 = store.view().get(b"/dir/v3", |kv| kv.value.to_vec());
    assert_eq!(of_v3.unwrap().unwrap(), b"three");
    // Import the same files, with each path given by its own flag.
    let other = dir.path().join("other");
    let mut by_file = settings(&etcd.join("member/snap/db"), &other);
    by_file.wal_dir = Some(etcd.join("member/wal"));
    by_file.run().unwrap();
    assert_same(&nodes(&open(&other)), expected);
    let leases = store.view().leases().unwrap();
    let left = leases[0].ttl.unwrap();
    assert!(
        leases.len() == 1 && (3500..=3600).contains(&left),
        "{leases:?}"
    );
}

#[test]
fn importing_a_crashed_etcd_replays_the_writes_that_are_only_in_its_log() {
    let dir = tempdir().unwrap();
    let crashed = dir.path().join("etcd");
    stopped_etcd("etcd-3.4.23.crashed", &crashed);
    let target = dir.path().join("varve");
    let imported = import(&crashed, &target).unwrap();
    assert_eq!(imported.notes.len(), 1, "{:?}", imported.notes);
    assert!(imported.notes[0].contains("come from its log"));
    let store = open(&target);
    store.check().unwrap();
    assert_same(
        &answers(&store),
        include_str!("data/etcd-3.4.23.crashed.answers"),
    );
}

#[test]
fn an_export_can_be_imported_again() {
    let dir = tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    import(&data("etcd-3.5.1.snapshot"), &path("first")).unwrap();
    let exported = export(&path("first"), &path("snapshot")).unwrap();
    let length = std::fs::metadata(path("snapshot")).unwrap().len();
    assert_eq!(exported.bytes, length);
    // etcd 3.6.0 to 3.6.4 need the voters to set their storage version.
    let bytes = std::fs::read(path("snapshot")).unwrap();
    let voters = br#"confState{"voters":["#;
    assert!(bytes.windows(voters.len()).any(|found| found == voters));
    // Nothing temporary is left.
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 2);
    import(&path("snapshot"), &path("second")).unwrap();
    let first = open(&path("first"));
    let second = open(&path("second"));
    assert_same(&answers(&second), &answers(&first));
    let first = first.view();
    let second = second.view();
    assert_eq!(first.leases().unwrap(), second.leases().unwrap());
    // Each import has its own random key for tokens.
    let [first_auth, second_auth] = [&first, &second].map(|view| {
        let mut auth = stored_auth(view).unwrap();
        assert!(auth.is_enabled());
        for change in [
            AuthChange::Disable,
            AuthChange::Enable { secret: Vec::new() },
        ] {
            auth.change(&change).unwrap();
        }
        auth
    });
    assert_eq!(first_auth, second_auth);
    assert_eq!(
        stored_members(&first).unwrap(),
        stored_members(&second).unwrap()
    );
}

#[test]
fn an_export_of_a_damaged_store_has_the_readable_keys_names_the_others_and_fails() {
    let dir = tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    import(&data("etcd-3.5.1.snapshot"), &path("first")).unwrap();
    let value = b"a value that decays".repeat(10);
    let mut store = open(&path("first"));
    let view = store.view();
    let mut txn = store.begin(Default::default()).unwrap();
    let put = Command::Put(PutRequest::new(b"decays", &value));
    txn.apply(&put).unwrap();
    txn.publish(view.applied()).unwrap();
    store.backend().checkpoint().unwrap();
    let all = KeyRange::From(b"\0");
    let keys = view.count(all, 0).unwrap();
    let revision = view.revision();
    let leases = view.leases().unwrap();
    drop((view, store));
    let files = path("first/member")
        .read_dir()
        .unwrap()
        .map(|it| it.unwrap().path());
    for file in files.filter(|file| file.extension().is_some_and(|it| it == "db")) {
        let mut bytes = std::fs::read(&file).unwrap();
        let at = bytes
            .windows(value.len())
            .position(|it| it == value)
            .unwrap();
        bytes[at + 100] ^= 1;
        std::fs::write(file, bytes).unwrap();
    }

    let error = export(&path("first"), &path("snapshot")).unwrap_err();
    assert!(
        error.to_string().ends_with("\nlost: key \"decays\""),
        "{error}"
    );
    import(&path("snapshot"), &path("second")).unwrap();
    let second = open(&path("second"));
    second.check().unwrap();
    let view = second.view();
    assert_eq!(
        (view.count(all, 0).unwrap(), view.leases().unwrap()),
        (keys, leases)
    );
    assert!(view.revision() > revision && stored_auth(&view).unwrap().is_enabled());
}

#[test]
fn an_export_leaves_no_temporary_files_and_can_be_cancelled_at_any_point() {
    let dir = tempdir().unwrap();
    let scratch = tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    import(&data("etcd-3.5.1.snapshot"), &path("varve")).unwrap();
    let exported = export(&path("varve"), &path("snapshot")).unwrap();
    let store = open(&path("varve"));
    for allowed in 0.. {
        let asked = Cell::new(0);
        let go_on = || {
            assert_eq!(std::fs::read_dir(&scratch).unwrap().count(), 0);
            asked.replace(asked.get() + 1) < allowed
        };
        match export_view(&store.view(), scratch.path(), &go_on) {
            Err(error) => assert_eq!(asked.get(), allowed + 1, "{error}"),
            Ok(mut file) => {
                assert!(asked.get() == allowed && allowed >= exported.changes);
                let mut bytes = Vec::new();
                file.read_to_end(&mut bytes).unwrap();
                assert!(bytes == std::fs::read(path("snapshot")).unwrap());
                break;
            }
        }
    }
}

#[test]
fn importing_a_locked_or_truncated_database_fails_with_the_reason() {
    let dir = tempdir().unwrap();
    let path = dir.path().join("db");
    let target = dir.path().join("varve");
    std::fs::copy(data("etcd-3.4.23.crashed.db"), &path).unwrap();
    let file = File::options().write(true).open(&path).unwrap();
    file.lock().unwrap();
    let error = import(&path, &target).unwrap_err().to_string();
    assert!(error.contains("is in use: stop its etcd first"), "{error}");
    file.unlock().unwrap();
    file.set_len(file.metadata().unwrap().len() / 2).unwrap();
    let error = import(&path, &target).unwrap_err().to_string();
    assert!(error.contains("cut off: copy it again"), "{error}");
}

/// An empty value counts as unset, like `--wal-dir ""` for a node.
#[test]
fn an_empty_new_wal_dir_flag_counts_as_unset() {
    let dir = tempdir().unwrap();
    let target = dir.path().join("varve");
    let from = data("etcd-3.5.1.snapshot");
    let to = target.display().to_string();
    let from = from.display().to_string();
    let arguments = ["import", "--from", &from, "--data-dir", &to];
    let arguments = [&arguments[..], &["--new-wal-dir", ""]].concat();
    let arguments: Vec<_> = arguments.into_iter().map(str::to_owned).collect();
    assert_eq!(cli::run(&arguments), Some(ExitCode::SUCCESS));
    assert!(target.join("member/wal").is_dir());
}

#[test]
fn a_snapshot_with_a_flipped_bit_is_refused() {
    let dir = tempdir().unwrap();
    let path = dir.path().join("snapshot");
    let mut bytes = std::fs::read(data("etcd-3.5.1.snapshot")).unwrap();
    bytes[20_000] ^= 1;
    std::fs::write(&path, &bytes).unwrap();
    let target = dir.path().join("varve");
    let error = import(&path, &target).unwrap_err().to_string();
    assert!(error.contains("checksum does not match"), "{error}");
    assert!(!target.exists());
}
