//! Files that do not belong together are refused, and none of them is changed.

use std::path::PathBuf;
use std::sync::Arc;

use varve_engine::db::{Db, DbError, Options};
use varve_engine::disk::{Disk, SimDisk};
use varve_engine::wal::{Case, Committed, Group, Identity, Wal, WalError};
use varve_types::{ApiError, Command};

use crate::{db_on, dir, kv_on, options, wal_dir};

fn inconsistent(error: DbError) -> String {
    match error {
        DbError::Inconsistent { what, .. } => what,
        other => panic!("not an inconsistency: {other}"),
    }
}

/// Returns a disk whose store has a checkpoint, and whose log was released up to that checkpoint.
fn used() -> SimDisk {
    let disk = SimDisk::new();
    let db = db_on(&disk).unwrap();
    for number in 0..100u8 {
        db.put([number], [0; 3000]).unwrap();
    }
    db.close().unwrap();
    disk
}

#[test]
fn a_store_without_its_log_is_rejected() {
    let disk = used();
    for name in disk.list(wal_dir()).unwrap() {
        disk.remove(&wal_dir().join(name)).unwrap();
    }
    let what = inconsistent(db_on(&disk).err().unwrap());
    assert!(what.contains("the log was removed or lost"), "{what}");
}

#[test]
fn a_log_without_its_store_is_rejected() {
    let disk = used();
    disk.remove(&dir().join("tree.btree")).unwrap();
    for _ in 0..2 {
        // The second open fails too, because the first one created nothing that looks like a
        // complete store.
        let what = inconsistent(db_on(&disk).err().unwrap());
        assert!(what.contains("engine btree has no store here"), "{what}");
    }
}

#[test]
fn a_store_that_is_older_than_its_log_is_rejected() {
    let disk = used();
    let old = disk.crash_now(1);
    let db = db_on(&disk).unwrap();
    for number in 0..100u8 {
        db.put([number], [1; 3000]).unwrap();
    }
    db.close().unwrap();
    // Combines the old store's file with the new log.
    let path = dir().join("tree.btree");
    let from = old.open(&path, varve_engine::disk::OpenMode::Existing);
    let from = from.unwrap();
    let mut bytes = vec![0; from.len().unwrap() as usize];
    from.read_exact_at(&mut bytes, 0).unwrap();
    disk.remove(&path).unwrap();
    let to = disk.open(&path, varve_engine::disk::OpenMode::CreateNew);
    to.unwrap().write_at(&bytes, 0).unwrap();
    let what = inconsistent(db_on(&disk).err().unwrap());
    assert!(what.contains("does not"), "{what}");
}

#[test]
fn a_kv_and_a_db_cannot_open_each_others_files() {
    let disk = used();
    let error = kv_on(&disk).err().unwrap();
    let case = match &error {
        DbError::Wal(WalError::Unrecoverable { case, .. }) => *case,
        other => panic!("{other}"),
    };
    assert_eq!(case, Case::ForeignCluster);
    assert!(
        error.to_string().ends_with("open it with `Db::open`"),
        "{error}"
    );
    db_on(&disk).unwrap().check().unwrap();

    let disk = SimDisk::new();
    let kv = kv_on(&disk).unwrap();
    kv.put(b"a", b"1").unwrap();
    kv.close().unwrap();
    let error = db_on(&disk).err().unwrap().to_string();
    assert_eq!(
        error,
        "log: /data/wal: this store is a `Kv`; open it with `Kv::open`"
    );
    assert_eq!(kv_on(&disk).unwrap().check().unwrap().entries, 1);
}

#[test]
fn errors_of_an_embedded_store_do_not_mention_a_server() {
    let db = db_on(&SimDisk::new()).unwrap();
    let long = db.put([7; 1921], b"").unwrap_err();
    assert_eq!(long.api(), Some(ApiError::RequestTooLarge));
    assert!(
        long.to_string()
            .starts_with("key is over the limit of 1920 bytes")
    );
    let future = db.compact(7).unwrap_err().to_string();
    assert_eq!(future, "required revision is a future revision");
    for error in ApiError::ALL {
        assert!(
            !DbError::Api(*error).to_string().contains("etcd"),
            "{error}"
        );
    }
}

#[test]
fn an_embedded_store_reports_log_damage_without_mentioning_cluster_members() {
    let disk = SimDisk::new();
    let db = db_on(&disk).unwrap();
    for number in 0..40u8 {
        db.put([number], b"").unwrap();
    }
    drop(db);
    let second = wal_dir().join("0000000000000002.wal");
    let [header, record, missing] = [(); 3].map(|()| disk.crash_now(0));
    for (disk, offset) in [(&header, 0), (&record, 4096)] {
        let file = disk.open(&second, varve_engine::disk::OpenMode::Existing);
        file.unwrap().write_at(&[0xff; 8], offset).unwrap();
    }
    missing.remove(&second).unwrap();
    for disk in [header, record, missing] {
        let error = db_on(&disk).unwrap_err().to_string();
        assert!(
            error.ends_with("from a backup") && !error.contains("member"),
            "{error}"
        );
    }
}

#[test]
fn a_cluster_only_command_is_rejected_before_it_is_logged() {
    let disk = SimDisk::new();
    let db = db_on(&disk).unwrap();
    let refused = db.apply(&Command::MemberAttributes(Default::default()));
    assert_eq!(refused.unwrap_err().api(), Some(ApiError::NotCapable));
    drop(db);
    let db = db_on(&disk).unwrap();
    assert_eq!(
        format!("{db:?}"),
        r#"Db { path: "/data", revision: 1, .. }"#
    );
}

#[test]
fn a_log_record_of_another_program_is_rejected() {
    let disk = SimDisk::new();
    let db = db_on(&disk).unwrap();
    db.put(b"a", b"1").unwrap();
    drop(db);
    let identity = Identity {
        cluster_id: u64::from_le_bytes(*b"varve-db"),
        member_id: 1,
    };
    for (kind, payload) in [(9, &[][..]), (1, &[2]), (1, &[1, 7])] {
        let disk = disk.crash_now(1);
        let as_disk: Arc<dyn Disk> = Arc::new(disk.clone());
        let (mut wal, _) = Wal::open(
            as_disk,
            wal_dir(),
            options().wal,
            identity,
            &mut |_, _, _| {},
        )
        .unwrap();
        let mut group = Group::new();
        group.push(kind, &[payload]).unwrap();
        let Committed { first_lsn, .. } = wal.commit(&mut group).unwrap();
        drop(wal);
        match db_on(&disk).err().unwrap() {
            DbError::Record { lsn, .. } => assert_eq!(lsn, first_lsn),
            other => panic!("{other}"),
        }
    }
}

#[test]
fn a_directory_cannot_be_opened_twice() {
    let folder = tempfile::tempdir().unwrap();
    let path: PathBuf = folder.path().join("store");
    let db = Db::open(&path, Options::default()).unwrap();
    let error = Db::open(&path, Options::default()).err().unwrap();
    assert!(matches!(error, DbError::Locked(_)), "{error}");
    db.close().unwrap();
    Db::open(&path, Options::default()).unwrap();
}

#[test]
fn an_unknown_engine_is_rejected() {
    let disk = SimDisk::new();
    let options = Options {
        engine: "nothing".to_owned(),
        ..options()
    };
    let error = crate::db_with(&disk, options).err().unwrap();
    assert!(error.to_string().contains("there is no engine"), "{error}");
}

#[test]
fn invalid_commands_fail_and_create_no_revision() {
    let disk = SimDisk::new();
    let db = db_on(&disk).unwrap();
    assert!(db.put(b"", b"").unwrap_err().api().is_some());
    assert!(db.compact(7).unwrap_err().api().is_some());
    assert!(!db.delete(b"nothing").unwrap());
    assert_eq!(db.revision(), 1);
    db.put(b"a", b"").unwrap();
    db.check().unwrap();
}
