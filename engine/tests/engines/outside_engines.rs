//! Reopening and power losses of the engines from other crates.
//!
//! The changes of each log entry follow from its index alone. So any state that is recovered can be
//! compared with the expected one. The seed is printed, and `VARVE_SEED` repeats a run.
#![cfg(any(
    feature = "lmdb",
    feature = "redb",
    feature = "fjall",
    feature = "sqlite"
))]

use std::collections::BTreeMap;
use std::env;
use std::fs;
use std::ops::{Bound, ControlFlow};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use varve_engine::backend::{
    Applied, Backend, BackendError, Direction, Read, Result, Snapshot, TreeId, Wrapped,
};
use varve_engine::conformance::Random;

type Open = fn(&Path) -> Result<Box<dyn Backend>>;

#[cfg(feature = "lmdb")]
fn open_lmdb(path: &Path) -> Result<Box<dyn Backend>> {
    Ok(Box::new(varve_engine::engines::lmdb::Lmdb::open(path)?))
}

#[cfg(feature = "redb")]
fn open_redb(path: &Path) -> Result<Box<dyn Backend>> {
    Ok(Box::new(
        Wrapped::<varve_engine::engines::redb::Redb>::open(path)?,
    ))
}

#[cfg(feature = "fjall")]
fn open_fjall(path: &Path) -> Result<Box<dyn Backend>> {
    Ok(Box::new(
        Wrapped::<varve_engine::engines::fjall::Fjall>::open(path)?,
    ))
}

#[cfg(feature = "sqlite")]
fn open_sqlite(path: &Path) -> Result<Box<dyn Backend>> {
    Ok(Box::new(
        Wrapped::<varve_engine::engines::sqlite::Sqlite>::open(path)?,
    ))
}

const ENGINES: &[(&str, Open)] = &[
    #[cfg(feature = "lmdb")]
    ("lmdb", open_lmdb),
    #[cfg(feature = "redb")]
    ("redb", open_redb),
    #[cfg(feature = "fjall")]
    ("fjall", open_fjall),
    #[cfg(feature = "sqlite")]
    ("sqlite", open_sqlite),
];

fn seed() -> u64 {
    let seed = env::var("VARVE_SEED")
        .ok()
        .and_then(|seed| seed.parse().ok());
    let seed = seed.unwrap_or_else(|| {
        let since = SystemTime::now().duration_since(UNIX_EPOCH);
        since.map_or(0, |since| since.as_nanos() as u64)
    });
    println!("VARVE_SEED={seed}");
    seed
}

type Model = BTreeMap<(u8, Vec<u8>), Vec<u8>>;

fn applied(index: u64) -> Applied {
    Applied {
        term: 1 + index / 100,
        index,
    }
}

/// Calls `each` for the puts and deletes of log entry `index`.
fn change(index: u64, mut each: impl FnMut(u8, &[u8], Option<Vec<u8>>)) {
    let mut random = Random::new(index);
    for _ in 0..1 + random.below(12) {
        let tree = random.below(8) as u8;
        let key = format!("key {:03}", random.below(300));
        let value = (random.below(4) > 0).then(|| {
            // Some values span several blocks of the disk.
            let length = if random.below(20) == 0 {
                20_000
            } else {
                random.below(600)
            };
            let fill = random.below(256) as u8;
            [index.to_le_bytes().to_vec(), vec![fill; length]].concat()
        });
        each(tree, key.as_bytes(), value);
    }
}

fn publish(backend: &dyn Backend, index: u64) -> Result<()> {
    let mut batch = backend.begin()?;
    let mut done = Ok(());
    change(index, |tree, key, value| {
        let tree = TreeId(tree);
        let changed = match value {
            Some(value) => batch.put(tree, key, &value),
            None => batch.delete(tree, key).map(drop),
        };
        if done.is_ok() {
            done = changed;
        }
    });
    done?;
    batch.publish(applied(index))
}

fn model(index: u64) -> Model {
    let mut model = Model::new();
    for index in 1..=index {
        change(index, |tree, key, value| match value {
            Some(value) => drop(model.insert((tree, key.to_vec()), value)),
            None => drop(model.remove(&(tree, key.to_vec()))),
        });
    }
    model
}

fn contents(read: &dyn Read) -> Result<Model> {
    let mut model = Model::new();
    for tree in 0..8 {
        let all = (Bound::Unbounded, Bound::Unbounded);
        read.scan(TreeId(tree), all, Direction::Forward, &mut |key, value| {
            model.insert((tree, key.to_vec()), value.to_vec());
            ControlFlow::Continue(())
        })?;
    }
    Ok(model)
}

/// Checks that the store is exactly in some published state, and returns its log index.
fn verify(backend: &dyn Backend) -> Result<u64> {
    let snapshot = backend.snapshot()?;
    let index = snapshot.applied().index;
    let expected = model(index);
    assert!(
        contents(&*snapshot)? == expected,
        "not the state of log entry {index}"
    );
    if index > 0 {
        assert_eq!(snapshot.applied(), applied(index));
    }
    assert_eq!(backend.check()?.entries, expected.len() as u64);
    Ok(index)
}

#[test]
fn an_engine_reopens_at_or_after_its_last_checkpoint() -> Result<()> {
    for (name, open) in ENGINES {
        println!("{name}");
        let temp = tempfile::tempdir().expect("temporary directory");
        let path = temp.path().join("store");
        let mut last = 0;
        for (published, checkpointed) in
            [(0, false), (10, true), (25, false), (40, true), (40, false)]
        {
            let backend = open(&path)?;
            assert_eq!(backend.name(), *name);
            assert_eq!(backend.durable(), backend.snapshot()?.applied());
            let from = verify(&*backend)?;
            assert!(from >= last, "{name}: from {from}, but durable was {last}");
            for index in from + 1..=published {
                publish(&*backend, index)?;
            }
            assert!(backend.durable().index >= last);
            if checkpointed {
                assert_eq!(backend.checkpoint()?, applied(published));
                assert_eq!(backend.durable(), applied(published));
                last = published;
            }
            assert_eq!(verify(&*backend)?, from.max(published));
            // An open store cannot be opened again.
            assert!(open(&path).is_err());
        }
        let backend = open(&path)?;
        assert!(verify(&*backend)? >= 40);
    }
    Ok(())
}

/// Background maintenance publishes batches that do not advance the applied log index.
#[test]
fn a_checkpoint_includes_batches_that_do_not_advance_the_applied_index() -> Result<()> {
    for (name, open) in ENGINES {
        println!("{name}");
        let temp = tempfile::tempdir().expect("temporary directory");
        let backend = open(temp.path())?;
        for value in [b"one", b"two"] {
            let mut batch = backend.begin()?;
            batch.put(TreeId(1), b"key", value)?;
            batch.publish(applied(5))?;
            assert_eq!(backend.checkpoint()?, applied(5));
        }
        drop(backend);
        let backend = open(temp.path())?;
        let snapshot = backend.snapshot()?;
        assert_eq!(
            snapshot.get(TreeId(1), b"key")?.as_deref(),
            Some(&b"two"[..])
        );
    }
    Ok(())
}

/// Neither an open batch nor a held snapshot blocks a checkpoint, and snapshots do not
/// change.
#[test]
fn snapshots_are_unchanged_by_later_batches_and_checkpoints() -> Result<()> {
    for (name, open) in ENGINES {
        println!("{name}");
        let temp = tempfile::tempdir().expect("temporary directory");
        let backend = open(temp.path())?;
        publish(&*backend, 1)?;
        {
            let mut batch = backend.begin()?;
            batch.put(TreeId(0), b"open", b"")?;
            assert_eq!(backend.checkpoint()?, applied(1));
            assert_eq!(backend.snapshot()?.get(TreeId(0), b"open")?, None);
        }
        let stop = AtomicBool::new(false);
        let early: Arc<dyn Snapshot> = backend.snapshot()?;
        std::thread::scope(|scope| -> Result<()> {
            let readers: Vec<_> = (0..3)
                .map(|_| {
                    let early = Arc::clone(&early);
                    let backend = &backend;
                    let stop = &stop;
                    scope.spawn(move || -> Result<u64> {
                        let mut newest = 0;
                        while !stop.load(Ordering::Relaxed) {
                            // All threads share one snapshot, and each has one of its
                            // own.
                            assert_eq!(contents(&*early)?, model(1));
                            let own = backend.snapshot()?;
                            let index = own.applied().index;
                            assert!(index >= newest);
                            newest = index;
                            assert!(contents(&*own)? == model(index));
                        }
                        Ok(newest)
                    })
                })
                .collect();
            let checkpoints = scope.spawn(|| -> Result<()> {
                while !stop.load(Ordering::Relaxed) {
                    backend.checkpoint()?;
                }
                Ok(())
            });
            for index in 2..=150 {
                publish(&*backend, index)?;
            }
            assert!(backend.stats().readers >= 1);
            stop.store(true, Ordering::Relaxed);
            for reader in readers {
                reader.join().expect("reader")?;
            }
            checkpoints.join().expect("checkpoints")
        })?;
        assert_eq!(contents(&*early)?, model(1));
        drop(early);
        assert_eq!(backend.stats().readers, 0);
        assert!(backend.stats().file_bytes > 0);
        assert_eq!(verify(&*backend)?, 150);
    }
    Ok(())
}

#[cfg(feature = "sqlite")]
#[test]
fn checkpoints_during_writes_empty_the_wal_file_of_sqlite() -> Result<()> {
    let temp = tempfile::tempdir().expect("temporary directory");
    let backend = open_sqlite(temp.path())?;
    let log = temp.path().join("store.sqlite-wal");
    let log_bytes = || log.metadata().expect("log").len();
    let mut last = 0;
    let mut has_shrunk = false;
    for _ in 0..10 {
        while log_bytes() < 4 << 20 {
            last += 1;
            publish(&*backend, last)?;
        }
        std::thread::scope(|scope| -> Result<()> {
            let mut before = log_bytes();
            let checkpoint = scope.spawn(|| backend.checkpoint());
            while !checkpoint.is_finished() {
                last += 1;
                publish(&*backend, last)?;
                has_shrunk |= log_bytes() < before;
                before = log_bytes();
            }
            checkpoint.join().expect("checkpoint").map(drop)
        })?;
    }
    assert!(has_shrunk, "the log only grew");
    assert_eq!(verify(&*backend)?, last);
    Ok(())
}

#[test]
fn keys_over_the_limit_are_rejected_without_side_effects() -> Result<()> {
    for (name, open) in ENGINES {
        let temp = tempfile::tempdir().expect("temporary directory");
        let backend = open(temp.path())?;
        let mut batch = backend.begin()?;
        let long = vec![b'k'; 2 << 20];
        let Err(BackendError::KeyTooLong { length, limit }) = batch.put(TreeId(0), &long, b"")
        else {
            panic!("{name} took a key of {} bytes", long.len());
        };
        println!("{name}: keys up to {limit} bytes");
        assert_eq!(length, long.len());
        assert_eq!(batch.get(TreeId(0), &long)?, None);
        assert!(!batch.delete(TreeId(0), &long)?);
        batch.put(TreeId(0), &long[..limit], b"longest")?;
        batch.put(TreeId(0), b"", b"empty")?;
        batch.publish(applied(1))?;
        let snapshot = backend.snapshot()?;
        assert_eq!(snapshot.get(TreeId(0), &long)?, None);
        assert_eq!(
            snapshot.get(TreeId(0), &long[..limit])?.as_deref(),
            Some(&b"longest"[..])
        );
        assert_eq!(
            snapshot.get(TreeId(0), b"")?.as_deref(),
            Some(&b"empty"[..])
        );
        for (bounds, expected) in [
            ((Bound::Included(&long[..]), Bound::Unbounded), 0),
            ((Bound::Unbounded, Bound::Excluded(&long[..])), 2),
            ((Bound::Excluded(&b""[..]), Bound::Included(&long[..])), 1),
        ] {
            assert_eq!(
                snapshot.sums(TreeId(0), bounds)?.entries,
                expected,
                "{name}"
            );
        }
        let unknown = snapshot.get(TreeId(8), b"");
        assert!(matches!(
            unknown,
            Err(BackendError::UnknownTree { tree: 8 })
        ));
    }
    Ok(())
}

/// A directory of another engine is rejected, and so is a directory that has lost its files.
#[test]
fn foreign_and_incomplete_directories_are_rejected() -> Result<()> {
    for (name, open) in ENGINES {
        println!("{name}");
        let temp = tempfile::tempdir().expect("temporary directory");
        let path = temp.path().join("store");
        let backend = open(&path)?;
        publish(&*backend, 1)?;
        backend.checkpoint()?;
        drop(backend);
        for (other, open_other) in ENGINES {
            let opened = open_other(&path);
            assert_eq!(opened.is_ok(), other == name);
        }
        for (file, _) in files(&path) {
            if !file.ends_with("CHECKPOINT") {
                fs::remove_file(path.join(file)).expect("remove");
            }
        }
        let error = open(&path).err().expect("a store without its files opened");
        println!("{error}");
    }
    Ok(())
}

/// Reads all files below `path`.
fn files(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    let mut directories = vec![path.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory).expect("list") {
            let entry = entry.expect("entry").path();
            if entry.is_dir() {
                directories.push(entry);
            } else {
                let bytes = fs::read(&entry).expect("read");
                found.insert(entry.strip_prefix(path).expect("below").to_owned(), bytes);
            }
        }
    }
    found
}

/// Writes to `to` a possible result of a power loss: each block written after the sync
/// may be missing.
fn power_loss(
    synced: &BTreeMap<PathBuf, Vec<u8>>,
    written: &BTreeMap<PathBuf, Vec<u8>>,
    to: &Path,
    random: &mut Random,
) {
    let lost_in_8 = random.below(9);
    let block_bytes = [512, 4096][random.below(2)];
    for (name, written) in written {
        let mut bytes = written.clone();
        if let Some(synced) = synced.get(name) {
            for start in (0..bytes.len()).step_by(block_bytes) {
                if random.below(8) < lost_in_8 {
                    let end = (start + block_bytes).min(bytes.len());
                    for (position, byte) in bytes[start..end].iter_mut().enumerate() {
                        *byte = synced.get(start + position).copied().unwrap_or(0);
                    }
                }
            }
        }
        let path = to.join(name);
        fs::create_dir_all(path.parent().expect("parent")).expect("directory");
        // Journals end in preallocated zeros, which need not be written.
        let zeros = bytes.iter().rev().take_while(|&&byte| byte == 0).count();
        fs::write(&path, &bytes[..bytes.len() - zeros]).expect("write");
        let file = fs::File::options().write(true).open(&path).expect("open");
        file.set_len(bytes.len() as u64).expect("length");
    }
}

#[test]
fn a_power_loss_leaves_a_published_state_at_or_after_the_checkpoint() -> Result<()> {
    let mut random = Random::new(seed());
    for (name, open) in ENGINES {
        for round in 0..6 {
            let temp = tempfile::tempdir().expect("temporary directory");
            let path = temp.path().join("store");
            let lost = temp.path().join("lost");
            let backend = open(&path)?;
            let checkpoint = random.below(60) as u64;
            for index in 1..=checkpoint {
                publish(&*backend, index)?;
                if random.below(10) == 0 {
                    backend.checkpoint()?;
                }
            }
            backend.checkpoint()?;
            let synced = files(&path);
            let last = checkpoint + 1 + random.below(150) as u64;
            for index in checkpoint + 1..=last {
                publish(&*backend, index)?;
            }
            let written = files(&path);
            for cut in 0..4 {
                fs::create_dir_all(&lost).expect("directory");
                power_loss(&synced, &written, &lost, &mut random);
                let recovered = open(&lost)?;
                let index = verify(&*recovered)?;
                println!("{name} {round}.{cut}: {checkpoint} <= {index} <= {last}");
                assert!((checkpoint..=last).contains(&index));
                assert_eq!(recovered.durable().index, index);
                // The store still works.
                publish(&*recovered, index + 1)?;
                recovered.checkpoint()?;
                assert_eq!(verify(&*recovered)?, index + 1);
                drop(recovered);
                assert_eq!(verify(&*open(&lost)?)?, index + 1);
                fs::remove_dir_all(&lost).expect("remove");
            }
        }
    }
    Ok(())
}
