//! A failing disk under store and log, at every single call.
//!
//! After an error there is no panic, the message names action, file and offset, published
//! data stays readable, and no acknowledged entry is lost. The log or the store then
//! refuses writes. After a full disk both continue in the same process once there is
//! space.

use std::sync::atomic::Ordering::Relaxed;

use varve_engine::backend::BackendError;
use varve_engine::conformance::Random;
use varve_engine::disk::SimDisk;
use varve_engine::disk::sim::{Fault, FaultOn};
use varve_engine::mvcc::MvccError;
use varve_engine::wal::WalError;

use crate::system::{Failed, Logged, Model, STORE, System, WAL_DIR, new_disk, random_command};

const ENTRIES: u64 = 60;

/// Generates batches of commands. They are the same for every run.
fn workload(seed: u64) -> (Vec<Vec<Logged>>, Model) {
    let mut random = Random::new(seed);
    let mut model = Model::new();
    let batches = (0..ENTRIES).map(|index| {
        let commands: Vec<Logged> = (0..1 + random.below(3))
            .map(|_| {
                let revision = model.at(index).expect("the last").revision();
                random_command(&mut random, revision)
            })
            .collect();
        model.apply(&commands);
        commands
    });
    (batches.collect(), model)
}

/// The progress of a run.
#[derive(Debug, Default)]
struct Progress {
    logged: u64,
    applied: u64,
    checkpoint: u64,
}

impl Progress {
    /// Logs and applies the remaining batches, starting after the last step that succeeded. Fails
    /// at the first error.
    fn run(&mut self, system: &mut System, batches: &[Vec<Logged>]) -> Result<(), Failed> {
        while self.applied < batches.len() as u64 {
            let index = self.applied + 1;
            let commands = &batches[index as usize - 1];
            if self.logged < index {
                system.log(index, commands)?;
                self.logged = index;
            }
            system.apply(index, commands)?;
            self.applied = index;
            if index.is_multiple_of(3) {
                system.compact_step()?;
            }
            if index.is_multiple_of(10) {
                self.checkpoint(system)?;
            }
        }
        self.checkpoint(system)
    }

    fn checkpoint(&mut self, system: &mut System) -> Result<(), Failed> {
        self.checkpoint = system.backend.checkpoint()?.index;
        // Releases the log only sometimes, so that the log has to create new segments.
        if self.checkpoint.is_multiple_of(40) {
            system.release(self.checkpoint);
        }
        Ok(())
    }
}

fn fault(on: FaultOn, after: u64, errno: i32, forever: bool) -> Fault {
    Fault {
        on,
        after,
        forever,
        path_contains: "/data/".to_owned(),
        errno,
    }
}

fn is_no_space(error: &Failed) -> bool {
    if let Some(error) = error.downcast_ref::<WalError>() {
        return matches!(error, WalError::NoSpace(_));
    }
    let backend = match error.downcast_ref::<MvccError>() {
        Some(MvccError::Backend(error)) => Some(error),
        _ => error.downcast_ref::<BackendError>(),
    };
    backend.is_some_and(BackendError::is_no_space)
}

/// Checks that the published state is complete.
fn readable(system: &System, model: &Model, progress: &Progress) {
    let view = system.store.view();
    assert_eq!(view.applied().index, progress.applied);
    model.compare(&view).expect("the published state");
    system.store.check().expect("the integrity check");
}

/// Restarts after a crash in which the disk lost unsynced data.
fn comes_back(disk: &SimDisk, model: &Model, progress: &Progress) {
    for seed in 0..3 {
        let disk = disk.crash_now(seed);
        let (system, found) = System::open(&disk).expect("opens after the fault");
        assert!(found.applied().index >= progress.checkpoint);
        let last = system.index();
        assert!(
            (progress.logged..=progress.logged + 1).contains(&last),
            "entry {last} is the last, {} was acknowledged",
            progress.logged
        );
        model
            .compare(&system.store.view())
            .expect("an entry's state");
        system.store.check().expect("the integrity check");
    }
}

/// Makes the disk fail with EIO at call `after`, and at all later calls if `forever` is set.
/// Returns true if the workload finished without reaching that call.
fn run_into_an_error(
    (batches, model): &(Vec<Vec<Logged>>, Model),
    on: FaultOn,
    after: u64,
    forever: bool,
    hits: &mut [u32; 2],
) -> bool {
    let disk = new_disk(false);
    let (mut system, _) = System::open(&disk).expect("a new store");
    disk.inject(fault(on, after, libc::EIO, forever));
    let mut progress = Progress::default();
    let outcome = progress.run(&mut system, batches);
    let stats = system.wal.stats();
    disk.clear_faults();
    let Err(error) = outcome else {
        // The workload also succeeds if the error hit the preparation of the next log segment,
        // which only causes a warning.
        return stats.prepare_failed.load(Relaxed) == 0;
    };
    let text = error.to_string();
    let place = [STORE, WAL_DIR].iter().position(|path| text.contains(path));
    hits[place.unwrap_or_else(|| panic!("{on:?} {after}: no file is named: {text}"))] += 1;
    assert!(
        text.contains(" at offset ") && text.contains("os error 5"),
        "{on:?} {after}: {text}"
    );
    readable(&system, model, &progress);
    // The disk works again, but it may have lost data, so writes are still rejected.
    for _ in 0..2 {
        let again = progress.run(&mut system, batches).expect_err("latched");
        let again = again.to_string();
        assert!(
            again.contains("stopped taking writes") && again.contains("os error 5"),
            "{on:?} {after}: {again}"
        );
        readable(&system, model, &progress);
    }
    drop(system);
    comes_back(&disk, model, &progress);
    false
}

#[test]
#[ignore = "slow"]
fn a_disk_error_at_any_call_is_reported_and_stops_writes_to_the_log_or_the_store() {
    let work = workload(3);
    for on in [FaultOn::Write, FaultOn::Sync, FaultOn::Allocate] {
        let mut hits = [0; 2];
        for after in 0.. {
            run_into_an_error(&work, on, after, false, &mut hits);
            if run_into_an_error(&work, on, after, true, &mut hits) {
                println!(
                    "{on:?}: {after} calls, stopped the store {}, the log {}",
                    hits[0], hits[1]
                );
                break;
            }
        }
        assert!(hits[0] > 0 && hits[1] > 0, "{on:?}: {hits:?}");
    }
}

#[test]
fn a_full_disk_at_any_call_is_survived_without_a_restart() {
    let (batches, model) = workload(4);
    let mut hits = [0; 2];
    for after in 0.. {
        let disk = new_disk(false);
        let (mut system, _) = System::open(&disk).expect("a new store");
        disk.inject(fault(FaultOn::Allocate, after, libc::ENOSPC, true));
        let mut progress = Progress::default();
        let outcome = progress.run(&mut system, &batches);
        let Err(error) = outcome else {
            if system.wal.stats().prepare_failed.load(Relaxed) == 0 {
                println!(
                    "{after} calls, the store waited {}, the log {}",
                    hits[0], hits[1]
                );
                break;
            }
            continue;
        };
        let text = error.to_string();
        hits[usize::from(text.contains(WAL_DIR))] += 1;
        assert!(
            text.contains(" at offset ") && text.contains("No space left"),
            "{text}"
        );
        for _ in 0..3 {
            let still = progress.run(&mut system, &batches).expect_err("still full");
            assert!(is_no_space(&still), "{still}");
            readable(&system, &model, &progress);
        }
        comes_back(&disk, &model, &progress);
        disk.clear_faults();
        progress
            .run(&mut system, &batches)
            .expect("there is room again");
        assert_eq!((progress.applied, progress.checkpoint), (ENTRIES, ENTRIES));
        readable(&system, &model, &progress);
        drop(system);
        comes_back(&disk, &model, &progress);
    }
    assert!(hits[0] > 0 && hits[1] > 0, "{hits:?}");
}

/// Injects errors while segments are opened, created, renamed and removed, and while directories
/// are synced. Most of these calls prepare later segments, so an error causes a warning and a
/// retry.
#[test]
fn an_error_in_any_directory_operation_loses_nothing() {
    let (batches, model) = workload(5);
    for on in [
        FaultOn::Open,
        FaultOn::Rename,
        FaultOn::Remove,
        FaultOn::SyncDir,
        FaultOn::Truncate,
    ] {
        let mut hits = 0;
        let mut stopped = 0;
        for after in 0.. {
            let disk = new_disk(false);
            let (mut system, _) = System::open(&disk).expect("a new store");
            disk.inject(fault(on, after, libc::EIO, false));
            let mut progress = Progress::default();
            let outcome = progress.run(&mut system, &batches);
            if disk.fault_count() > 0 {
                assert!(outcome.is_ok(), "{on:?} {after}: without a fault");
                break;
            }
            hits += 1;
            if let Err(error) = outcome {
                stopped += 1;
                let text = error.to_string();
                let is_named = text.contains(WAL_DIR) || text.contains(STORE);
                assert!(
                    is_named && text.contains("os error 5"),
                    "{on:?} {after}: {text}"
                );
            }
            readable(&system, &model, &progress);
            drop(system);
            comes_back(&disk, &model, &progress);
            // After a restart, the workload runs to its end.
            let (mut system, _) = System::open(&disk).expect("opens");
            progress.applied = system.index();
            progress.logged = progress.applied;
            progress.run(&mut system, &batches).expect("the disk works");
            readable(&system, &model, &progress);
        }
        println!("{on:?}: {hits} calls, {stopped} of them stopped the log");
        let is_used = on != FaultOn::Truncate;
        assert!(hits > 0 || !is_used, "{on:?} is never called");
    }
}
