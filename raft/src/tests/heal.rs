//! The steps of a damaged member's replacement, on a simulated disk.

use std::sync::Arc;

use raft::eraftpb::Entry;
use varve_engine::disk::psync::PsyncDisk;
use varve_engine::disk::sim::{Fault, FaultOn};
use varve_engine::disk::{OpenMode, SimDisk};
use varve_engine::engines::memory::Memory;
use varve_engine::layered::LayeredStore;
use varve_engine::wal::{Group, WalConfig};

use super::*;
use crate::log::record;
use crate::membership::Member;

const CLUSTER: u64 = 5;
const DAMAGED: u64 = 7;

fn config() -> Config {
    config_on(SimDisk::new())
}

fn config_on(disk: SimDisk) -> Config {
    let disk: Arc<dyn Disk> = Arc::new(disk);
    disk.create_dir(Path::new("/data/wal")).unwrap();
    let open = |_: &Path| {
        let memory = LayeredStore::from(Arc::new(Memory::new()));
        Ok(memory)
    };
    let mut config = Config::new("/data", disk, Arc::new(open));
    config.name = "n1".to_owned();
    config.advertise_peer_urls = vec!["http://h:1".to_owned()];
    for file in [
        "wal/0000000000000001.wal",
        "wal/0000000000000002.wal",
        "store-000001.db",
        "lock",
    ] {
        put(&config, file, file);
    }
    let owner = Owner {
        joined: Some(members(DAMAGED)),
        ..Owner::new(Identity {
            cluster_id: CLUSTER,
            member_id: DAMAGED,
        })
    };
    member_file::write(&*config.disk, &config.data_dir, &owner).unwrap();
    config
}

/// Returns two members: this one with the given id, and another one.
fn members(id: u64) -> Membership {
    let mut members = Membership::default();
    for (id, url) in [(id, "http://h:1"), (9, "http://i:1")] {
        members.insert(Member {
            id,
            peer_urls: vec![url.into()],
            ..Member::default()
        });
    }
    members
}

fn put(config: &Config, name: &str, text: &str) {
    let path = config.data_dir.join(name);
    let file = config.disk.open(&path, OpenMode::Create).unwrap();
    file.write_at(text.as_bytes(), 0).unwrap();
    file.sync().unwrap();
}

fn names(config: &Config, dir: &str) -> Vec<String> {
    let names = config.disk.list(&config.data_dir.join(dir)).unwrap();
    let is_file = |name: &String| !name.starts_with(SET_ASIDE) && name != "wal";
    names.into_iter().filter(is_file).collect()
}

fn begin(config: &Config) -> Healing {
    let damaged = Healing::damaged_member(config).unwrap();
    let told = ["http://j:1".to_owned(), "http://h:1".to_owned()];
    Healing::begin(config, damaged, "a page\nis damaged", told).unwrap()
}

#[test]
fn healing_moves_all_files_of_the_damaged_member_aside_and_deletes_none() {
    let config = config();
    assert_eq!(Healing::under_way(&config).unwrap(), None);
    let healing = begin(&config);
    assert_eq!((healing.cluster_id, healing.damaged_id), (CLUSTER, DAMAGED));
    assert!(![0, 9, DAMAGED].contains(&healing.fresh_id));
    assert_eq!(healing.reason, "a page is damaged");
    // The URLs passed to `begin` and those in the member file, except the damaged member's own.
    assert_eq!(healing.peer_urls, ["http://i:1", "http://j:1"]);
    // After a crash, the next start continues with the same ids.
    assert_eq!(Healing::under_way(&config).unwrap(), Some(healing.clone()));
    let aside = healing.set_aside(&config).unwrap();
    healing.set_aside(&config).unwrap();
    assert_eq!(names(&config, ""), ["healing", "lock"]);
    assert_eq!(names(&config, "wal"), Vec::<String>::new());
    let aside = aside.file_name().unwrap().to_str().unwrap();
    assert_eq!(names(&config, aside), ["member", "store-000001.db"]);
    assert_eq!(
        names(&config, &format!("{aside}/wal")),
        ["0000000000000001.wal", "0000000000000002.wal"]
    );

    healing.finish(&config, &members(healing.fresh_id)).unwrap();
    assert_eq!(Healing::under_way(&config).unwrap(), None);
    assert_eq!(healed_from(&config), Some(DAMAGED));
    // The new member starts like a joining learner, without a log or a vote.
    let wal_config = WalConfig {
        prepare_in_background: false,
        ..WalConfig::default()
    };
    let started = data_dir::open(&config, wal_config).unwrap();
    assert_eq!(started.identity.member_id, healing.fresh_id);
    assert_eq!(started.replayed.marker.index, 0);
    assert_eq!(started.replayed.hard_state.vote, 0);
}

#[test]
fn healing_moves_no_file_aside_if_the_directory_sync_fails() {
    let disk = SimDisk::new();
    let config = config_on(disk.clone());
    let healing = begin(&config);
    disk.inject(Fault {
        on: FaultOn::SyncDir,
        after: 0,
        forever: true,
        path_contains: String::new(),
        errno: 5,
    });
    healing.set_aside(&config).unwrap_err();
    assert_eq!(
        names(&config, "wal"),
        ["0000000000000001.wal", "0000000000000002.wal"]
    );
    assert_eq!(
        names(&config, ""),
        ["healing", "lock", "member", "store-000001.db"]
    );
}

#[test]
fn healing_resumes_after_a_crash_at_any_step() {
    let config = config();
    let healing = begin(&config);
    // Some files are moved already.
    let aside = config.data_dir.join(&healing.directory);
    config.disk.create_dir(&aside.join("wal")).unwrap();
    let from = config.data_dir.join("wal/0000000000000001.wal");
    let to = aside.join("wal/0000000000000001.wal");
    config.disk.rename(&from, &to).unwrap();
    healing.set_aside(&config).unwrap();
    assert_eq!(names(&config, ""), ["healing", "lock"]);
    // The member file is written, but the healing file still exists.
    healing.finish(&config, &members(healing.fresh_id)).unwrap();
    write(&*config.disk, &config.data_dir, &healing).unwrap();
    assert!(healing.is_finished(&config).unwrap());
    healing.set_aside(&config).unwrap();
    assert_eq!(names(&config, ""), ["healing", "lock", "member"]);
    healing.finish(&config, &Membership::default()).unwrap();
    assert_eq!(healed_from(&config), Some(DAMAGED));
    let path = config.data_dir.join(MEMBER_FILE);
    let owner = member_file::read(&*config.disk, &path).unwrap();
    assert_eq!(owner.joined, Some(members(healing.fresh_id)));
}

#[test]
fn healing_is_refused_if_the_damaged_files_of_three_earlier_healings_are_still_on_disk() {
    // Use a real directory, because the simulated disk does not list directories.
    let directory = tempfile::tempdir().unwrap();
    let config = Config {
        data_dir: directory.path().to_owned(),
        disk: Arc::new(PsyncDisk::new()),
        ..config()
    };
    for _ in 0..MAX_SET_ASIDE {
        put(&config, "store-000001.db", "s");
        let damaged = Damaged {
            cluster_id: CLUSTER,
            member_id: DAMAGED,
        };
        let healing = Healing::begin(&config, damaged, "again", []).unwrap();
        healing.set_aside(&config).unwrap();
        healing.finish(&config, &members(healing.fresh_id)).unwrap();
    }
    assert_eq!(set_aside(&config).unwrap().len(), MAX_SET_ASIDE);
    let damaged = Healing::damaged_member(&config).unwrap();
    let error = Healing::begin(&config, damaged, "once more", []).unwrap_err();
    let text = error.to_string();
    assert!(
        text.starts_with("once more; 3 sets of damaged files are in "),
        "{text}"
    );
}

#[test]
fn a_removed_members_files_are_set_aside_and_replace_those_of_an_earlier_removal() {
    let config = config();
    assert!(!had_member(&config).unwrap());
    set_removed_aside(&config).unwrap();
    assert_eq!(names(&config, ""), ["lock"]);
    assert_eq!(names(&config, "removed"), ["member", "store-000001.db"]);
    assert_eq!(
        names(&config, "removed/wal"),
        ["0000000000000001.wal", "0000000000000002.wal"]
    );
    for file in ["wal/0000000000000003.wal", "store-000002.db", "member"] {
        put(&config, file, file);
    }
    set_removed_aside(&config).unwrap();
    assert_eq!(names(&config, "removed"), ["member", "store-000002.db"]);
    assert_eq!(names(&config, "removed/wal"), ["0000000000000003.wal"]);
    // Simulate a crash while a member's files were being set aside: some are in `removed/`, and the
    // rest are still in the data directory.
    let member = config.data_dir.join("removed/member");
    config.disk.remove(&member).unwrap();
    for file in ["store-000003.db", "member"] {
        put(&config, file, file);
    }
    set_removed_aside(&config).unwrap();
    let all = ["member", "store-000002.db", "store-000003.db"];
    assert_eq!(names(&config, "removed"), all);
    assert_eq!(names(&config, "removed/wal"), ["0000000000000003.wal"]);
}

#[test]
fn a_removed_members_saved_files_are_not_deleted_if_no_newer_files_replace_them() {
    let config = config();
    set_removed_aside(&config).unwrap();
    let refusal = set_removed_aside(&config).unwrap_err().to_string();
    assert!(refusal.contains("/data/removed stay"), "{refusal}");
    assert_eq!(names(&config, "removed"), ["member", "store-000001.db"]);
}

#[test]
fn damaged_files_are_not_moved_aside_after_healing_is_cancelled() {
    let config = config();
    let healing = begin(&config);
    healing.call_off(&config).unwrap();
    let refusal = healing.set_aside(&config).unwrap_err().to_string();
    assert!(refusal.contains("stay in place"), "{refusal}");
    assert_eq!(
        names(&config, "wal"),
        ["0000000000000001.wal", "0000000000000002.wal"]
    );
}

#[test]
fn a_healed_member_refuses_to_start_after_its_log_is_deleted() {
    let config = config();
    let healing = begin(&config);
    healing.set_aside(&config).unwrap();
    healing.finish(&config, &members(healing.fresh_id)).unwrap();
    let open = || {
        let wal_config = WalConfig {
            prepare_in_background: false,
            ..WalConfig::default()
        };
        data_dir::open(&config, wal_config)
    };
    drop(open().unwrap());
    drop(open().unwrap());
    for name in names(&config, "wal") {
        config
            .disk
            .remove(&config.data_dir.join("wal").join(name))
            .unwrap();
    }
    let Err(error) = open() else {
        panic!("it started without a log, although it may have voted")
    };
    assert!(error.to_string().contains("it had been begun"), "{error}");
}

#[test]
fn a_truncated_healing_state_file_gives_an_error_that_healing_cannot_continue() {
    let config = config();
    begin(&config);
    let path = config.data_dir.join(HEALING_FILE);
    let file = config.disk.open(&path, OpenMode::Existing).unwrap();
    file.truncate(file.len().unwrap() - 1).unwrap();
    let error = Healing::under_way(&config).unwrap_err();
    assert!(
        error
            .to_string()
            .contains("replacement of this member cannot continue"),
        "{error}"
    );
}

#[test]
fn any_missing_log_segment_is_reported_as_damage_at_startup() {
    for missing in 0..3 {
        let config = config();
        let path = config.data_dir.join("wal");
        config
            .disk
            .remove(&config.data_dir.join("store-000001.db"))
            .unwrap();
        for name in names(&config, "wal") {
            config.disk.remove(&path.join(name)).unwrap();
        }
        let wal_config = || WalConfig {
            segment_bytes: 64 << 10,
            prepare_in_background: false,
            ..WalConfig::default()
        };
        let started = data_dir::open(&config, wal_config()).unwrap();
        let mut wal = started.wal;
        let log = started.replayed.log;
        for index in log.last() + 1..20 {
            let mut group = Group::new();
            let entry = Entry {
                index,
                term: 2,
                data: vec![1; 9000].into(),
                ..Entry::default()
            };
            record::push_entry(&mut group, &entry).unwrap();
            wal.commit(&mut group).unwrap();
        }
        drop(wal);
        let mut segments = names(&config, "wal");
        segments.retain(|name| name.ends_with(".wal"));
        assert!(segments.len() >= 3, "{segments:?}");
        config.disk.remove(&path.join(&segments[missing])).unwrap();
        let Err(error) = data_dir::open(&config, wal_config()) else {
            panic!("it starts without {}", segments[missing])
        };
        let is_known = error.is_damage() || matches!(error, RaftError::Inconsistent(_));
        assert!(is_known, "{error}");
    }
}

#[test]
fn the_files_of_other_programs_stay_in_a_shared_log_directory() {
    let top = tempfile::tempdir().unwrap();
    let shared = top.path().join("shared");
    std::fs::create_dir_all(shared.join("leases")).unwrap();
    for name in [
        "0000000000000001.wal",
        "summary",
        "app.db.wal",
        "tyre.spare",
    ] {
        std::fs::write(shared.join(name), name).unwrap();
    }
    let mut config = config();
    config.disk = Arc::new(PsyncDisk::new());
    config.data_dir = top.path().join("data");
    config.wal_dir = Some(shared.clone());
    set_removed_aside(&config).unwrap();
    let left = config.disk.list(&shared).unwrap();
    assert_eq!(left, ["app.db.wal", "leases", "removed", "tyre.spare"]);
}
