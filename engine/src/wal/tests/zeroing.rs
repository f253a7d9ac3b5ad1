//! Tests of zero-filling ahead of the log's end, and of removing a spare segment in steps.

use std::collections::VecDeque;

use super::*;
use crate::wal::segment_pool::SegmentFiles;

const LONG_SEGMENT_BYTES: u64 = 8 << 20;

fn open_long(disk: &SimDisk) -> Wal {
    let config = WalConfig {
        segment_bytes: LONG_SEGMENT_BYTES,
        spare_segments: 2,
        ..config()
    };
    let disk = Arc::new(disk.clone());
    Wal::open(disk, dir(), config, IDENTITY, &mut |_, _, _| {})
        .unwrap()
        .0
}

/// Commits `groups` of this size as a writer does. Returns how many zero-filling steps followed
/// them.
fn steps_of_zeroes(disk: &SimDisk, wal: &mut Wal, groups: usize, bytes: usize) -> u64 {
    let steps = (0..groups).map(|_| {
        let lsn = commit(wal, &[&vec![7; bytes]]).first_lsn;
        let before = disk.sync_count();
        wal.zero_ahead();
        assert_eq!(wal.reader().read(lsn).unwrap().1, vec![7; bytes]);
        disk.sync_count() - before
    });
    steps.sum()
}

#[test]
fn the_log_is_zero_filled_ahead_of_the_writer_only_for_small_groups() {
    let disk = SimDisk::new();
    let wal = &mut open_long(&disk);
    assert_eq!(
        steps_of_zeroes(&disk, wal, 400, 100),
        7,
        "1.6 MiB in steps of 256 KiB"
    );
    steps_of_zeroes(&disk, wal, 30, 100_000);
    assert_eq!(steps_of_zeroes(&disk, wal, 100, 100_000), 0);
    assert!(steps_of_zeroes(&disk, wal, 500, 100) > 0);
}

#[test]
fn a_reused_segment_is_not_zero_filled() {
    let disk = SimDisk::new();
    let wal = &mut open_long(&disk);
    steps_of_zeroes(&disk, wal, 2, 7 << 20);
    wal.release(wal.next_lsn());
    // The third segment was prepared before the release. The fourth reuses the first one's file.
    steps_of_zeroes(&disk, wal, 2, 5 << 20);
    assert_eq!(steps_of_zeroes(&disk, wal, 600, 100), 0);
}

#[test]
fn an_unneeded_spare_segment_file_is_truncated_in_steps() {
    let disk = SimDisk::new();
    disk.create_dir(dir()).unwrap();
    let spares = [1, 2].map(|number| segment::spare_path(dir(), number));
    for spare in &spares {
        disk.open(spare, OpenMode::Create)
            .unwrap()
            .truncate(9 << 20)
            .unwrap();
    }
    let mut files = SegmentFiles {
        disk: Arc::new(disk.clone()),
        dir: dir().to_owned(),
        config: config(),
        last_bytes: None,
        suitable_bytes: u64::MAX,
        spares: spares.to_vec(),
        released: VecDeque::new(),
    };
    assert!(!files.shorten_extra_spare(2), "the log will need both");
    for mib in [5, 1] {
        assert!(files.shorten_extra_spare(0));
        assert_eq!(file(&disk, &spares[0]).len().unwrap(), mib << 20);
    }
    assert!(files.shorten_extra_spare(0) && !disk.exists(&spares[0]).unwrap());
    assert!(!files.shorten_extra_spare(0));
    assert_eq!(file(&disk, &spares[1]).len().unwrap(), 9 << 20);
}
