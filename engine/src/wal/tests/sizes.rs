//! The size of the segment files grows in proportion to the length of the log.

use super::*;

const MIB: u64 = 1 << 20;

fn usual(spare_segments: usize) -> WalConfig {
    WalConfig {
        spare_segments,
        prepare_in_background: false,
        ..WalConfig::default()
    }
}

fn open_node(disk: &SimDisk) -> Wal {
    Wal::open(
        Arc::new(disk.clone()),
        dir(),
        usual(2),
        IDENTITY,
        &mut |_, _, _| (),
    )
    .unwrap()
    .0
}

fn file_mib(disk: &SimDisk) -> Vec<u64> {
    let names = disk.list(dir()).unwrap().into_iter();
    names
        .map(|name| file(disk, &dir().join(name)).len().unwrap() / MIB)
        .collect()
}

fn write(wal: &mut Wal, mib: u64) {
    let payload = vec![7; MIB as usize - 8192];
    for _ in 0..mib {
        commit(wal, &[&payload]);
    }
}

#[test]
fn new_segment_files_get_larger_as_the_log_gets_longer() {
    let disk = SimDisk::new();
    let mut wal = open_node(&disk);
    assert_eq!(file_mib(&disk), [8, 8]);
    write(&mut wal, 85);
    assert_eq!(file_mib(&disk).into_iter().max(), Some(16));
    assert_eq!(open_node(&disk.crash_now(1)).next_lsn(), wal.next_lsn());
}

#[test]
fn reusing_the_small_first_segments_keeps_the_log_files_within_32_mib() {
    let disk = SimDisk::new();
    let opened = Wal::open_growing(
        0,
        Arc::new(disk.clone()),
        dir(),
        usual(99),
        IDENTITY,
        &mut |_, _, _| (),
    );
    let (mut wal, _) = opened.unwrap();
    for _ in 0..100 {
        commit(&mut wal, &[&[7; 40_000]]);
    }
    for _ in 0..10 {
        write(&mut wal, 8);
        wal.release(wal.next_lsn());
    }
    assert!(
        file_mib(&disk).iter().sum::<u64>() <= 32,
        "{:?}",
        file_mib(&disk)
    );
}
