//! The free space that root really gets, with the reserves of ext4.

use std::time::{Duration, Instant};

use varve_engine::db::{Kv, Options, WriteBatch};
use varve_engine::disk::Disk;
use varve_engine::disk::psync::PsyncDisk;

use crate::loop_disk::LoopDisk;

const MIB: u64 = 1 << 20;

/// The kind of a file system, its MiB, the options of `mkfs`, and those of `mount`.
const DISKS: [(&str, u64, &str, &str); 8] = [
    ("ext4", 1000, "-b 4096", "rw"),
    ("ext4", 1000, "-b 4096 -m 0", "rw"),
    ("ext4", 1000, "-b 4096", "resuid=4242"),
    ("ext4", 32, "-b 4096", "rw"),
    ("ext4", 300, "-b 1024", "rw"),
    ("ext4", 20_000, "-b 4096 -m 1 -J size=8", "rw"),
    ("ext4", 4000, "-b 4096 -O bigalloc -C 16384", "rw"),
    ("xfs", 512, "-b size=4096", "rw"),
];

#[test]
#[ignore = "needs root and loop devices"]
fn the_reported_free_space_includes_the_blocks_reserved_for_root() {
    for case @ (kind, mib, make, mount) in DISKS {
        let make = Vec::from_iter(make.split(' '));
        let Some(disk) = LoopDisk::mount_sized(kind, &make, 512, mib * MIB) else {
            continue;
        };
        disk.remount(mount);
        // With so little free space, most of these disks leave nothing to ordinary users.
        let left = 8 * MIB;
        disk.fill_but(left);
        let free = PsyncDisk::new().free_bytes(&disk.root());
        // XFS keeps some blocks for the metadata of the next allocation.
        assert!(free <= left + MIB / 4, "{case:?}: {free} bytes");
        assert!(free >= left / 2, "{case:?}: {free} bytes");
    }
}

#[test]
#[ignore = "needs root and loop devices"]
fn a_store_run_by_root_can_delete_keys_after_using_up_the_reserved_blocks_of_ext4() {
    let Some(disk) = LoopDisk::mount_sized("ext4", &["-b", "4096"], 512, 1000 * MIB) else {
        return;
    };
    disk.fill_but(24 * MIB);
    let kv = Kv::open(disk.root().join("store"), Options::default()).unwrap();
    let is_written = |batch: &WriteBatch, seconds| {
        let pending = kv.submit(batch).unwrap();
        let due = Instant::now() + Duration::from_secs(seconds);
        while !pending.is_done() && Instant::now() < due {
            std::thread::sleep(Duration::from_millis(1));
        }
        pending.is_done()
    };
    let mut batch = WriteBatch::new();
    let mut keys = 0_u32;
    while batch.is_empty() || is_written(&batch, 3) {
        batch.clear();
        for _ in 0..100 {
            batch.put(keys.to_be_bytes(), [7; 1000]).unwrap();
            keys += 1;
        }
    }
    batch.clear();
    batch.delete_range(..).unwrap();
    let is_deleted = is_written(&batch, 30);
    disk.empty();
    assert!(keys > 10_000, "root has used its reserve for {keys} keys");
    assert!(is_deleted);
}
