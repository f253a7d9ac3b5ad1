//! A read-only store has all acknowledged writes, and changes no file.
#![allow(unsafe_code)] // to drop root's privileges with `setuid`

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use varve_engine::db::{Db, DbError, Kv, Options};

use crate::{files, in_own_process, options, value};

fn state(dir: &Path) -> Vec<(SystemTime, Option<Vec<u8>>, PathBuf)> {
    let modified = |path: &Path| path.metadata().unwrap().modified().unwrap();
    let state = |path: PathBuf| (modified(&path), fs::read(&path).ok(), path);
    files(dir).into_iter().map(state).collect()
}

#[test]
fn a_read_only_open_of_an_unclosed_store_sees_all_writes_and_changes_no_file() {
    let dir = tempfile::tempdir().unwrap();
    let db = Db::open(&dir, Options::default()).unwrap();
    let first = db.put(b"key", b"checkpointed").unwrap();
    db.checkpoint().unwrap();
    // Writes enough for the store to outgrow its first memory map.
    for number in 0..20 {
        db.put([number], vec![number; 1 << 20]).unwrap();
    }
    db.delete(b"key").unwrap();
    let hash = db.view().hash();
    drop(db);
    let before = state(dir.path());

    let db = Db::open_read_only(&dir, Options::default()).unwrap();
    assert_eq!(db.view().hash(), hash);
    assert!((0..20).all(|number| value(&db, &[number]).unwrap() == vec![number; 1 << 20]));
    let old = db.get_at(b"key", first).unwrap().unwrap();
    assert_eq!(old.value, b"checkpointed");
    db.check().unwrap();
    let put = db.put(b"key", b"").map(drop);
    let compacted = db.compact(first);
    for refused in [put, compacted, db.checkpoint(), db.vacuum()] {
        assert!(matches!(refused, Err(DbError::ReadOnly)), "{refused:?}");
    }
    let copy = tempfile::tempdir().unwrap();
    db.backup(copy.path().join("copy")).unwrap();
    db.close().unwrap();
    assert!(state(dir.path()) == before);
    let copy = Db::open(copy.path().join("copy"), Options::default()).unwrap();
    assert_eq!(copy.view().hash(), hash);
}

#[test]
fn a_kv_opens_without_write_permission_and_rejects_all_writes() {
    in_own_process("", |dir| {
        // SAFETY: only changes the user of this process. It fails unless that is root.
        let become_nobody = || unsafe { libc::setuid(65_534) };
        let set_modes = |mode| {
            let set = |path| fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
            files(dir).into_iter().for_each(set);
        };
        let kv = Kv::open(dir, options()).unwrap();
        kv.put(b"key", b"value").unwrap();
        drop(kv);
        set_modes(0o555);
        let is_root = become_nobody() == 0;
        assert!(Kv::open(dir, options()).is_err());

        let kv = Kv::open_read_only(dir, options()).unwrap();
        let refusals = [
            kv.put(b"key", b""),
            kv.put(b"key", vec![0; 5 << 20]),
            kv.delete_range(..),
            kv.load_sorted([("key", "")]).map(drop),
            kv.begin_write().map(drop),
        ];
        for refused in refusals {
            assert!(matches!(refused, Err(DbError::ReadOnly)), "{refused:?}");
        }
        assert_eq!(kv.get(b"key").unwrap().unwrap(), b"value");
        if !is_root {
            set_modes(0o700);
        }
    });
}

#[test]
fn read_only_opens_can_share_a_store_with_each_other_but_not_with_a_writer() {
    let dir = tempfile::tempdir().unwrap();
    let store = dir.path().join("store");
    let backup = dir.path().join("backup");
    let kv = Kv::open(&store, options()).unwrap();
    kv.backup(&backup).unwrap();
    let beside_writer = Kv::open_read_only(&store, options());
    assert!(matches!(beside_writer, Err(DbError::Locked(_))));
    drop(kv);
    for path in [store, backup] {
        let read = || Kv::open_read_only(&path, options()).unwrap();
        let readers = (read(), read().snapshot().unwrap());
        drop(readers.0);
        let beside_reader = Kv::open(&path, options());
        assert!(matches!(beside_reader, Err(DbError::Locked(_))));
        drop(readers.1);
        Kv::open(&path, options()).unwrap();
    }
}

#[test]
fn a_read_only_open_does_not_create_a_missing_store() {
    let dir = tempfile::tempdir().unwrap();
    Kv::open_read_only(&dir, options()).unwrap_err();
    Kv::open_read_only(dir.path().join("missing"), options()).unwrap_err();
    assert_eq!(files(dir.path()), [dir.path()]);
}
