//! Failing disks: the log reports the error and takes no more writes.

use super::*;
use crate::disk::sim::{Fault, FaultOn};

fn fault(on: FaultOn, errno: i32) -> Fault {
    Fault {
        on,
        after: 0,
        forever: false,
        path_contains: String::new(),
        errno,
    }
}

fn payload_group(byte: u8) -> Group {
    let mut group = Group::new();
    group.push(1, &[&[byte; 6000]]).unwrap();
    group
}

#[test]
fn a_failed_write_or_sync_poisons_the_log() {
    let kinds = [
        (FaultOn::Write, libc::EIO, "write", "os error 5"),
        (FaultOn::Sync, libc::EIO, "sync", "os error 5"),
    ];
    for (on, errno, action, what) in kinds {
        let disk = SimDisk::new();
        let (mut wal, ..) = open(&disk).unwrap();
        let kept = commit(&mut wal, &[b"kept"]).first_lsn;
        disk.inject(fault(on, errno));
        let error = wal.commit(&mut payload_group(1)).unwrap_err().to_string();
        let place = format!("{action} /data/wal/0000000000000001.wal at offset 8192");
        assert!(error.contains(&place) && error.contains(what), "{error}");
        // The fault is gone, but the log still refuses writes, because the content of the disk
        // is unknown.
        for _ in 0..2 {
            let again = wal.commit(&mut payload_group(2)).unwrap_err();
            assert!(
                matches!(&again, WalError::Latched(text) if *text == error),
                "{again}"
            );
        }
        assert!(matches!(wal.sync_mark(), Err(WalError::Latched(_))));
        assert_eq!(
            wal.stats()
                .latched
                .load(std::sync::atomic::Ordering::Relaxed),
            1
        );
        assert_eq!(
            wal.reader().read(kept).unwrap().1,
            b"kept",
            "reading goes on"
        );
        drop(wal);
        for seed in 0..20 {
            let (_, _, records) = open(&disk.crash_now(seed)).unwrap();
            assert_eq!(records[0].2, b"kept");
            assert!(records.len() == 1 || records[1].2 == [1; 6000]);
        }
    }
}

/// A write to a preallocated segment can find the disk full, because some file systems need new
/// space for an overwrite.
#[test]
fn a_group_commit_rejected_by_a_full_disk_can_be_retried() {
    for on in [FaultOn::Write, FaultOn::Sync] {
        let disk = SimDisk::new();
        let (mut wal, ..) = open(&disk).unwrap();
        commit(&mut wal, &[b"kept"]);
        disk.inject(fault(on, libc::ENOSPC));
        let mut group = payload_group(1);
        let refused = wal.commit(&mut group);
        assert!(matches!(refused, Err(WalError::NoSpace(_))), "{refused:?}");
        assert_eq!(stat(&wal.stats().low_space), 1);
        for seed in 0..20 {
            let (_, _, records) = open(&disk.crash_now(seed)).unwrap();
            assert_eq!(records[0].2, b"kept");
            assert!(records.len() == 1 || records[1].2 == [1; 6000]);
        }
        // Commits a shorter group at the rejected group's position, and then the rejected group.
        let short = commit(&mut wal, &[b"short"]).first_lsn;
        let again = wal.commit(&mut group).unwrap().first_lsn;
        assert_eq!(stat(&wal.stats().low_space), 0);
        for seed in 0..20 {
            let (_, _, records) = open(&disk.crash_now(seed)).unwrap();
            let found: Vec<_> = records[1..].iter().map(|record| record.0).collect();
            assert_eq!(found, [short, again], "seed {seed}");
        }
    }
}

/// After a failed sync, the page cache still shows data that the disk does not have, and no later
/// sync writes it. A record that recovery has returned must survive nevertheless.
#[test]
fn records_recovered_after_a_failed_sync_survive_a_power_loss() {
    let disk = SimDisk::new();
    let (mut wal, ..) = open(&disk).unwrap();
    commit(&mut wal, &[b"kept"]);
    disk.inject(fault(FaultOn::Sync, libc::EIO));
    wal.commit(&mut payload_group(1)).unwrap_err();
    drop(wal);
    // The process restarts, but the machine does not.
    let (wal, _, shown) = open(&disk).unwrap();
    assert_eq!(shown.len(), 2, "the cache has the failed group");
    drop(wal);
    for seed in 0..20 {
        let (_, _, records) = open(&disk.crash_now(seed)).unwrap();
        assert!(records == shown, "seed {seed}: {} records", records.len());
    }
}

/// Tests a failure of every sync, including the syncs of segments that are being prepared, sealed
/// and reused. Later writes must survive too.
#[test]
fn a_power_loss_after_any_failed_sync_loses_nothing() {
    for after in 0..60 {
        let disk = SimDisk::new();
        let (mut wal, ..) = open(&disk).unwrap();
        let mut once = fault(FaultOn::Sync, libc::EIO);
        once.after = after;
        once.forever = true;
        disk.inject(once);
        for byte in 0.. {
            match wal.commit(&mut payload_group(byte)) {
                Ok(committed) => wal.release(committed.first_lsn),
                Err(_) => break,
            }
        }
        drop(wal);
        disk.clear_faults();
        let (mut wal, _, shown) = open(&disk).unwrap();
        for seed in 0..8 {
            let (_, _, records) = open(&disk.crash_now(seed)).unwrap();
            assert!(records == shown, "after {after} syncs, seed {seed}");
        }
        for byte in 0..12 {
            let committed = wal.commit(&mut payload_group(byte)).unwrap();
            wal.release(committed.first_lsn);
            for seed in 0..4 {
                let (_, _, records) = open(&disk.crash_now(seed)).unwrap();
                let last = records.last().map(|record| record.0);
                assert_eq!(
                    last,
                    Some(committed.first_lsn),
                    "after {after}, seed {seed}"
                );
            }
        }
    }
}

fn stat(value: &std::sync::atomic::AtomicU64) -> u64 {
    value.load(std::sync::atomic::Ordering::Relaxed)
}

#[test]
fn a_full_disk_rejects_the_group_and_the_log_resumes_when_space_is_free() {
    let disk = SimDisk::new();
    let (mut wal, ..) = open(&disk).unwrap();
    disk.set_capacity(Some(disk.used_bytes()));
    let mut held = 0;
    let mut warned = 0;
    let error = loop {
        match wal.commit(&mut payload_group(held)) {
            Ok(_) => held += 1,
            Err(error) => break error,
        }
        warned += stat(&wal.stats().low_space);
    };
    assert!(matches!(error, WalError::NoSpace(_)), "{error}");
    let text = error.to_string();
    let place = "allocate /data/wal/0000000000000003.wal at offset 0: No space left on device";
    assert!(text.contains(place), "{text}");
    assert!(
        held >= 13,
        "the prepared segment was used up first: {held} groups"
    );
    assert!(warned >= 1, "it was said before");
    let stats = wal.stats();
    assert_eq!((stat(&stats.prepare_failed), stat(&stats.latched)), (1, 0));
    // Nothing is left of the segment that did not fit.
    assert!(
        !disk
            .list(dir())
            .unwrap()
            .contains(&"0000000000000003.wal".to_owned())
    );
    for _ in 0..3 {
        let again = wal.commit(&mut payload_group(held)).unwrap_err();
        assert!(matches!(again, WalError::NoSpace(_)), "{again}");
    }
    disk.set_capacity(None);
    wal.commit(&mut payload_group(held)).unwrap();
    assert_eq!(
        (stat(&stats.prepare_failed), stat(&stats.low_space)),
        (0, 0)
    );
    drop(wal);
    for seed in 0..20 {
        let (_, _, records) = open(&disk.crash_now(seed)).unwrap();
        let bytes: Vec<_> = records.iter().map(|record| record.2[0]).collect();
        assert_eq!(bytes, (0..=held).collect::<Vec<_>>());
    }
}

#[test]
fn a_log_out_of_file_descriptors_resumes_once_it_can_open_its_next_segment() {
    for errno in [libc::EMFILE, libc::ENFILE] {
        let disk = SimDisk::new();
        let (mut wal, ..) = open(&disk).unwrap();
        disk.inject(Fault {
            forever: true,
            ..fault(FaultOn::Open, errno)
        });
        let mut held = 0;
        let error = loop {
            match wal.commit(&mut payload_group(held)) {
                Ok(_) => held += 1,
                Err(error) => break error.to_string(),
            }
        };
        assert!(
            error.ends_with("; raise the limit of open files"),
            "{error}"
        );
        let stats = wal.stats();
        assert_eq!(
            (stat(&stats.low_space), stat(&stats.too_many_files)),
            (1, 1)
        );
        disk.clear_faults();
        wal.commit(&mut payload_group(held)).unwrap();
        assert_eq!(
            (stat(&stats.low_space), stat(&stats.too_many_files)),
            (0, 0)
        );
        let (_, _, records) = open(&disk).unwrap();
        assert_eq!(records.len(), usize::from(held) + 1);
    }
}

/// The disk is full from the n-th operation on, for every n.
#[test]
fn a_full_disk_at_any_step_of_preallocating_a_segment_loses_no_record() {
    for on in [FaultOn::Allocate, FaultOn::Write, FaultOn::Sync] {
        let mut hits = 0;
        for after in 0.. {
            let disk = SimDisk::new();
            let (mut wal, ..) = open(&disk).unwrap();
            disk.inject(Fault {
                after,
                forever: true,
                // Fails only operations on the next segment, which is not part of the log yet.
                path_contains: "3.wal".to_owned(),
                ..fault(on, libc::ENOSPC)
            });
            let mut made = 0;
            let refused = (0..30).find_map(|byte| {
                let result = wal.commit(&mut payload_group(byte));
                made += u8::from(result.is_ok());
                result.err()
            });
            let Some(error) = refused else { break };
            if let WalError::NoSpace(_) = error {
                hits += 1;
                disk.clear_faults();
                wal.commit(&mut payload_group(made)).unwrap();
                made += 1;
            } else {
                // The fault hit a segment in use. Its content on the disk is unknown, so the log
                // stays poisoned.
                disk.clear_faults();
                let again = wal.commit(&mut payload_group(made)).unwrap_err();
                assert!(matches!(again, WalError::Latched(_)), "{again}");
            }
            drop(wal);
            for seed in 0..6 {
                let (_, _, records) = open(&disk.crash_now(seed)).unwrap();
                let kept = records.iter().zip(0..made);
                assert!(records.len() >= usize::from(made));
                assert!(kept.into_iter().all(|(record, byte)| record.2[0] == byte));
            }
        }
        assert!(hits > 0, "{on:?} never found a full disk");
    }
}

/// The disk is full from the n-th write on, for every n, and stays so through retries and a restart.
/// Two of these writes are a seal and the header after it.
#[test]
fn a_full_disk_never_removes_the_successor_of_a_sealed_segment() {
    for prepare_in_background in [false, true] {
        let config = WalConfig {
            prepare_in_background,
            ..config()
        };
        let open_on = |disk: &SimDisk| {
            let disk = Arc::new(disk.clone());
            Wal::open(disk, dir(), config.clone(), IDENTITY, &mut |_, _, _| {})
        };
        let fill = |disk: &SimDisk, after, path: &str| {
            disk.inject(Fault {
                after,
                forever: true,
                path_contains: path.to_owned(),
                ..fault(FaultOn::Write, libc::ENOSPC)
            });
        };
        for after in 0..12 {
            let disk = SimDisk::new();
            let (mut wal, _) = open_on(&disk).unwrap();
            fill(&disk, after, "");
            let is_made = |byte: &u8| wal.commit(&mut payload_group(*byte)).is_ok();
            let made = (0..).take_while(is_made).count();
            for _ in 0..3 {
                wal.commit(&mut payload_group(0)).unwrap_err();
            }
            drop(wal);
            disk.clear_faults();
            fill(&disk, 0, "2.wal");
            drop(open_on(&disk));
            disk.clear_faults();
            let (mut wal, _, records) = open(&disk).unwrap();
            assert!(records.len() >= made, "after {after} writes");
            wal.commit(&mut payload_group(0)).unwrap();
        }
    }
}

#[test]
fn a_failed_segment_preallocation_is_reported_while_the_log_still_accepts_writes() {
    let disk = SimDisk::new();
    let (mut wal, ..) = open(&disk).unwrap();
    let failed = |wal: &Wal| {
        wal.stats()
            .prepare_failed
            .load(std::sync::atomic::Ordering::Relaxed)
    };
    disk.set_capacity(Some(disk.used_bytes()));
    while wal
        .stats()
        .rotations
        .load(std::sync::atomic::Ordering::Relaxed)
        == 0
    {
        wal.commit(&mut payload_group(1)).unwrap();
    }
    assert_eq!(failed(&wal), 1);
    wal.commit(&mut payload_group(2)).unwrap();
    disk.set_capacity(None);
    wal.commit(&mut payload_group(3)).unwrap();
    assert_eq!(failed(&wal), 0, "tried again, and space was back");
}

#[test]
fn an_io_error_while_reading_or_opening_the_log_is_returned_and_a_retry_succeeds() {
    let disk = SimDisk::new();
    let (mut wal, ..) = open(&disk).unwrap();
    let lsn = commit(&mut wal, &[b"x"]).first_lsn;
    disk.inject(fault(FaultOn::Read, libc::EIO));
    let error = wal.reader().read(lsn).unwrap_err();
    assert!(matches!(error, WalError::Disk(_)), "{error}");
    assert_eq!(wal.reader().read(lsn).unwrap().1, b"x");
    drop(wal);
    for after in 0..3 {
        disk.inject(Fault {
            after,
            ..fault(FaultOn::Read, libc::EIO)
        });
        assert!(
            matches!(open(&disk), Err(WalError::Disk(_))),
            "read {after}"
        );
        disk.clear_faults();
    }
    assert_eq!(open(&disk).unwrap().2.len(), 1);
}
