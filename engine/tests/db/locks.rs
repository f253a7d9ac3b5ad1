//! A store is locked as long as anything reads it, and no longer.
#![allow(unsafe_code)] // a child process that pauses before it runs its program

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::Command;

use varve_engine::backend;
use varve_engine::db::{Db, DbError, Kv, Options};

use crate::options;

/// Returns the options for each engine that has files.
fn engines() -> impl Iterator<Item = Options> {
    let names = backend::names().into_iter();
    names.filter(|name| *name != "memory").map(|name| Options {
        engine: name.to_owned(),
        ..options()
    })
}

#[test]
fn readers_of_a_closed_kv_keep_their_data_and_the_directory_lock() {
    for options in engines() {
        let dir = tempfile::tempdir().unwrap();
        let open = || Kv::open(&dir, options.clone());
        let kv = open().unwrap();
        kv.put(b"key", b"old").unwrap();
        let snapshot = kv.snapshot().unwrap();
        let entries = kv.iter().unwrap();
        kv.close().unwrap();
        assert!(matches!(open(), Err(DbError::Locked(_))));
        assert_eq!(*snapshot.get(b"key").unwrap().unwrap(), *b"old");
        drop(snapshot);
        assert!(matches!(open(), Err(DbError::Locked(_))));
        assert_eq!(entries.map(Result::unwrap).count(), 1);
        open().unwrap();
    }
}

#[test]
fn readers_of_a_dropped_db_keep_their_data_and_the_directory_lock() {
    for options in engines() {
        let dir = tempfile::tempdir().unwrap();
        let open = || Db::open(&dir, options.clone());
        let db = open().unwrap();
        db.put(b"key", b"old").unwrap();
        let view = db.view();
        db.put(b"key", b"new").unwrap();
        let entries = db.iter(.., 0);
        drop(db);
        assert!(matches!(open(), Err(DbError::Locked(_))));
        let values: Vec<_> = entries.map(|entry| entry.unwrap().value).collect();
        assert_eq!(values, [b"new"]);
        assert!(matches!(open(), Err(DbError::Locked(_))));
        drop(view);
        open().unwrap();
    }
}

#[test]
fn a_child_process_between_fork_and_exec_does_not_keep_a_closed_store_locked() {
    let dir = tempfile::tempdir().unwrap();
    let kv = Kv::open(&dir, Options::default()).unwrap();
    kv.put(b"key", b"value").unwrap();
    let (mut parent, mut child) = UnixStream::pair().unwrap();
    let mut command = Command::new("true");
    let pause = move || child.write_all(&[0]).and(child.read_exact(&mut [0]));
    // SAFETY: the child only makes two system calls.
    unsafe { command.pre_exec(pause) };
    let started = std::thread::spawn(move || command.status());
    parent.read_exact(&mut [0]).unwrap();
    let reopened = kv.close().and_then(|()| Kv::open(&dir, Options::default()));
    parent.write_all(&[0]).unwrap();
    assert!(started.join().unwrap().unwrap().success());
    assert_eq!(reopened.unwrap().get(b"key").unwrap().unwrap(), b"value");
}

#[test]
fn two_stores_cannot_share_a_log() {
    let dir = tempfile::tempdir().unwrap();
    let options = Options {
        wal_dir: Some(dir.path().join("log")),
        ..options()
    };
    let _first = Kv::open(dir.path().join("first"), options.clone()).unwrap();
    let second = Kv::open(dir.path().join("second"), options);
    assert!(matches!(second, Err(DbError::Locked(_))));
}
