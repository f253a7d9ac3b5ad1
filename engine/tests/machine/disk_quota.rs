//! Stores under a disk quota, which `statfs` does not show.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use varve_engine::db::{Kv, Options, WriteBatch};
use varve_engine::disk::psync::PsyncDisk;
use varve_engine::disk::{Disk, OpenMode, available_bytes, sigbus};
use varve_engine::random::mix;

use crate::forbid::forbid;
use crate::loop_disk::{LoopDisk, run};

const MIB: u64 = 1 << 20;
const QUOTA: u64 = 150 * MIB;

/// Returns a disk with btrfs, and the path of a subvolume with a quota.
fn subvolume() -> Option<(LoopDisk, PathBuf)> {
    let disk = LoopDisk::mount_sized("btrfs", &[], 512, 2000 * MIB)?;
    let path = disk.root().join("volume");
    let name = path.to_str().unwrap();
    run("btrfs", &["subvolume", "create", name]).unwrap();
    run("btrfs", &["quota", "enable", name]).unwrap();
    run("btrfs", &["qgroup", "limit", &QUOTA.to_string(), name]).unwrap();
    Some((disk, path))
}

fn is_written(kv: &Kv, batch: &WriteBatch, seconds: u64) -> bool {
    let pending = kv.submit(batch).unwrap();
    let due = Instant::now() + Duration::from_secs(seconds);
    while !pending.is_done() && Instant::now() < due {
        thread::sleep(Duration::from_millis(1));
    }
    pending.is_done()
}

/// Returns a put whose value cannot be compressed.
fn put(number: u64) -> WriteBatch {
    let words = (0..12_500).map(|it| mix(number << 32 | it));
    let value = Vec::from_iter(words.flat_map(u64::to_le_bytes));
    let mut batch = WriteBatch::new();
    batch.put(number.to_be_bytes(), &value).unwrap();
    batch
}

#[test]
#[ignore = "needs root and loop devices"]
fn the_free_space_of_a_subvolume_is_what_its_quota_leaves() {
    let Some((_disk, dir)) = subvolume() else {
        return;
    };
    for free in [PsyncDisk.free_bytes(&dir), available_bytes(&dir, 900 * MIB)] {
        assert!((QUOTA / 4 * 3..=QUOTA).contains(&free), "{free}");
    }
    assert_eq!(available_bytes(&dir, MIB), MIB);
    assert_eq!(dir.read_dir().unwrap().count(), 0);
}

#[test]
#[ignore = "needs root and loop devices"]
fn a_store_that_has_filled_the_quota_of_a_subvolume_can_delete_and_write_again() {
    sigbus::install().unwrap();
    let Some((_disk, dir)) = subvolume() else {
        return;
    };
    let kv = Kv::open(&dir, Options::default()).unwrap();
    let count = (0..).find(|it| !is_written(&kv, &put(*it), 5)).unwrap();
    assert!(count > 300, "only {count} puts fit");
    let mut deletion = WriteBatch::new();
    deletion.delete_range(..).unwrap();
    // btrfs may count freed space only at its next commit, which comes every 30 s.
    let works = is_written(&kv, &deletion, 120) && is_written(&kv, &put(0), 120);
    // A store that waits for space could not be closed.
    run("btrfs", &["qgroup", "limit", "none", dir.to_str().unwrap()]).unwrap();
    assert!(works);
}

/// Grows a file on a thread whose system calls fail with the given error numbers.
fn grow_with_errors(dir: &Path, errors: &[(libc::c_long, i32)]) {
    let file = PsyncDisk.open(&dir.join("f"), OpenMode::Create).unwrap();
    let grow = || {
        errors
            .iter()
            .for_each(|(call, errno)| forbid(*call, *errno));
        file.allocate(0, MIB)
    };
    let grown = thread::scope(|scope| scope.spawn(grow).join().unwrap());
    assert!(grown.unwrap_err().is_no_space());
}

#[test]
#[ignore = "needs root and loop devices"]
fn a_refusal_reveals_the_quota_of_a_user_until_there_is_room_again() {
    let Some(disk) = LoopDisk::mount("ext4", &[], 512) else {
        return;
    };
    let dir = disk.root();
    let with_fallocate = [(libc::SYS_fallocate, libc::EDQUOT)];
    let without = [
        (libc::SYS_fallocate, libc::EOPNOTSUPP),
        (libc::SYS_pwrite64, libc::ENOSPC),
        (libc::SYS_fdatasync, libc::ENOSPC),
    ];
    for errors in [&with_fallocate[..], &without] {
        grow_with_errors(&dir, errors);
        assert_eq!(PsyncDisk.free_bytes(&dir), 0);
        File::create(dir.join("other")).unwrap();
        PsyncDisk.remove(&dir.join("other")).unwrap();
        assert!(PsyncDisk.free_bytes(&dir) > 400 * MIB);
    }
}

#[test]
#[ignore = "needs root and loop devices"]
fn a_file_gets_its_space_although_fallocate_reserves_nothing() {
    let Some(disk) = LoopDisk::mount("ext4", &[], 512) else {
        return;
    };
    let path = disk.root().join("f");
    let file = PsyncDisk.open(&path, OpenMode::Create).unwrap();
    let grow = || {
        forbid(libc::SYS_fallocate, 0);
        file.allocate(0, MIB)
    };
    thread::scope(|scope| scope.spawn(grow).join().unwrap()).unwrap();
    assert!(path.metadata().unwrap().blocks() * 512 >= MIB);
}
