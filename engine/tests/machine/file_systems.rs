//! Stores on small file systems of other kinds, on loop devices. Only root can mount them.
#![allow(unsafe_code)] // to write through a memory map on a full disk

use std::fs::File;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::{Advice, fadvise, syncfs};
use varve_engine::db::{Kv, Options, WriteBatch};
use varve_engine::disk::psync::PsyncDisk;
use varve_engine::disk::{AlignedBuf, BLOCK_BYTES, Disk, NAMES, OpenMode, by_name, sigbus};
use varve_engine::wal::WalConfig;

use crate::forbid;
use crate::loop_disk::{LoopDisk, run};

/// Returns disks with the file systems that need new space to overwrite shared blocks.
fn copying_disks() -> impl Iterator<Item = (&'static str, LoopDisk)> {
    let kinds: [(&str, &[&str]); 2] = [("btrfs", &[]), ("xfs", &["-m", "reflink=1"])];
    kinds
        .into_iter()
        .filter_map(|(kind, options)| Some((kind, LoopDisk::mount(kind, options, 512)?)))
}

fn open(dir: &Path) -> Kv {
    let options = Options {
        wal: WalConfig {
            segment_bytes: 4 << 20,
            ..WalConfig::default()
        },
        ..Options::default()
    };
    Kv::open(dir, options).unwrap()
}

fn key(number: u32) -> [u8; 4] {
    number.to_be_bytes()
}

fn put_many(store: &Kv, value: &[u8]) {
    let mut batch = WriteBatch::new();
    for number in 0..2000 {
        batch.put(key(number), value).unwrap();
    }
    store.write(&batch).unwrap();
}

#[test]
#[ignore = "needs root and loop devices"]
fn writes_wait_for_free_space_on_file_systems_where_overwrites_allocate() {
    sigbus::install().unwrap();
    for (kind, disk) in copying_disks() {
        let original = disk.root().join("original");
        let copy = disk.root().join("copy");
        let store = open(&original);
        put_many(&store, &[1; 100]);
        store.close().unwrap();
        let from = original.to_str().unwrap();
        let to = copy.to_str().unwrap();
        run("cp", &["-r", "--reflink=always", from, to]).unwrap();
        for dir in [original, copy] {
            let store = open(&dir);
            put_many(&store, &[2; 100]);
            disk.fill();
            let writing = thread::scope(|scope| {
                let put = scope.spawn(|| put_many(&store, &[3; 100]));
                thread::sleep(Duration::from_secs(1));
                let waits = !put.is_finished();
                assert_eq!(store.get(key(7)).unwrap().unwrap().len(), 100);
                disk.empty();
                put.join().unwrap();
                waits
            });
            // XFS needs new space only for shared blocks.
            assert!(writing || kind == "xfs", "{} did not wait", dir.display());
            assert_eq!(store.get(key(7)).unwrap().unwrap(), [3; 100]);

            // Opens the store on a full disk.
            store.close().unwrap();
            disk.fill();
            let store = open(&dir);
            assert_eq!(store.get(key(7)).unwrap().unwrap(), [3; 100]);
            disk.empty();
            put_many(&store, &[4; 100]);
            store.close().unwrap();
            let store = open(&dir);
            assert_eq!(store.get(key(7)).unwrap().unwrap(), [4; 100]);
        }
    }
}

/// The disk can fill up between the free-space check and the write to the mapping.
#[test]
#[ignore = "needs root and loop devices"]
fn a_write_to_a_memory_map_on_a_full_disk_waits_for_free_space() {
    sigbus::install().unwrap();
    for (_, disk) in copying_disks() {
        let path = disk.root().join("mapped");
        let file = by_name("psync")
            .unwrap()
            .disk
            .open(&path, OpenMode::Create)
            .unwrap();
        file.write_at(&[1; 16 * BLOCK_BYTES], 0).unwrap();
        file.sync().unwrap();
        let copy = disk.root().join("shared");
        let names = [path.to_str().unwrap(), copy.to_str().unwrap()];
        run("cp", &["--reflink=always", names[0], names[1]]).unwrap();
        let map = file.map(1 << 20).unwrap();
        disk.fill();
        let start = Instant::now();
        thread::scope(|scope| {
            scope.spawn(|| {
                // SAFETY: the file has these bytes, and nothing else uses the map.
                unsafe { map.slice_mut(0, 16 * BLOCK_BYTES) }.fill(2);
            });
            thread::sleep(Duration::from_millis(500));
            disk.empty();
        });
        assert!(start.elapsed() >= Duration::from_millis(500));
        file.sync().unwrap();
        let mut bytes = vec![0; 16 * BLOCK_BYTES];
        file.read_exact_at(&mut bytes, 0).unwrap();
        assert!(bytes.iter().all(|byte| *byte == 2));
    }
}

#[test]
#[ignore = "needs root and loop devices"]
fn a_log_works_on_disks_with_large_sectors() {
    let sectors = ["-s", "size=16384", "-b", "size=16384"];
    let Some(disk) = LoopDisk::mount("xfs", &sectors, 16384) else {
        return;
    };
    write_blocks(&disk.root().join("asked"));
    // Simulates an older kernel, which does not report the alignment of direct I/O.
    thread::scope(|scope| {
        scope.spawn(|| {
            forbid::forbid(libc::SYS_statx, libc::ENOSYS);
            write_blocks(&disk.root().join("refused"));
        });
    });
    let store = open(&disk.root().join("store"));
    put_many(&store, &[1; 100]);
    store.close().unwrap();
}

/// Writes blocks to a log on each kind of disk, and reads them from the device.
fn write_blocks(path: &Path) {
    for name in NAMES {
        let disk = by_name(name).unwrap().disk;
        let file = disk
            .open_log(&path.with_extension(name), OpenMode::Create)
            .unwrap();
        let mut block = AlignedBuf::zeroed(BLOCK_BYTES);
        let blocks = || (0..8).map(|number| (number, u64::from(number) * BLOCK_BYTES as u64));
        for (number, offset) in blocks() {
            block.fill(number);
            file.write_durable(&block, offset).unwrap();
        }
        for (number, offset) in blocks() {
            let read = file.read_direct_at(&mut block, offset).unwrap();
            assert_eq!(read, BLOCK_BYTES);
            assert!(
                block.iter().all(|byte| *byte == number),
                "{name}: block {number}"
            );
        }
    }
}

#[test]
#[ignore = "needs root and loop devices"]
fn a_checkpoint_writes_few_bytes_even_after_another_program_has_read_the_file() {
    let Some(disk) = LoopDisk::mount("xfs", &[], 512) else {
        return;
    };
    let dir = disk.root().join("store");
    let store = open(&dir);
    let entries = (0..1_000_000).map(|number| (key(number), [1; 40]));
    store.load_sorted(entries).unwrap();
    // This leaves free pages all over the file.
    for first in (0..1_000_000).step_by(10_000) {
        store.delete_range(key(first)..key(first + 200)).unwrap();
    }
    store.checkpoint().unwrap();
    store.close().unwrap();

    let file = File::open(dir.join("tree.btree")).unwrap();
    let written_kib = || {
        syncfs(&file).unwrap();
        disk.written_bytes() >> 10
    };
    written_kib();
    fadvise(&file, 0, None, Advice::DontNeed).unwrap();
    let store = open(&dir);
    std::io::copy(&mut &file, &mut std::io::sink()).unwrap();
    let before = written_kib();
    let mut batch = WriteBatch::new();
    for number in (5000..1_000_000).step_by(10_000) {
        batch.put(key(number), [2; 40]).unwrap();
    }
    store.write(&batch).unwrap();
    store.checkpoint().unwrap();
    let kib = written_kib() - before;
    assert!(kib < 3000, "{kib} KiB for 100 puts");
}

/// Healing sets the stores of other engines aside in this way.
#[test]
#[ignore = "needs root and loop devices"]
fn a_directory_of_a_lower_layer_of_overlayfs_can_be_renamed() {
    let Some(disk) = LoopDisk::mount("ext4", &[], 512) else {
        return;
    };
    let path = |name| disk.root().join(name);
    for name in ["lower/store/part", "upper", "work", "merged"] {
        std::fs::create_dir_all(path(name)).unwrap();
    }
    std::fs::write(path("lower/store/part/file"), "data").unwrap();
    let top = disk.root().display().to_string();
    let layers = format!("lowerdir={top}/lower,upperdir={top}/upper,workdir={top}/work");
    let merged = format!("{top}/merged");
    if let Err(why) = run(
        "mount",
        &["-t", "overlay", "-o", &layers, "layers", &merged],
    ) {
        return varve_testing::skip::unsupported(&why);
    }
    let renamed = PsyncDisk.rename(&path("merged/store"), &path("merged/aside"));
    let moved = std::fs::read_to_string(path("merged/aside/part/file"));
    let is_left = path("merged/store").exists();
    run("umount", &[&merged]).unwrap();
    renamed.unwrap();
    assert!(moved.unwrap() == "data" && !is_left);
}
