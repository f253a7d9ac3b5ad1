//! Tests that the simulated disk charges the same work for the same blocks, whichever system call
//! writes them.

// Mappings and `sync_file_range` have no safe wrapper.
#![allow(unsafe_code)]

use std::fs::File;
use std::io::{IoSlice, Seek, SeekFrom, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

use libc::{O_APPEND, O_DIRECT, O_DSYNC, O_SYNC};
use rustix::fs::{Advice, fadvise};
use rustix::io::{ReadWriteFlags, pwritev2};

use super::page_cache::{PageCache, WHOLE_FILE};
use super::procfs::Inode;
use super::volume::{DiskWork, Transfer};
use super::{Charges, DiskControl, DiskModel, Writes};
use crate::conditions::Conditions;

const FILE_BYTES: usize = 4 << 20;
const OFFSETS: [u64; 3] = [0, 1 << 20, 3 << 20];
const RUN_BYTES: usize = 8192;

#[repr(align(4096))]
struct Aligned([u8; RUN_BYTES]);
static RUN: Aligned = Aligned([7; RUN_BYTES]);

/// A method of writing a file: its name, its open flags, a function that writes [`RUN`] at an
/// offset, and a function that makes the write durable.
type Way = (&'static str, i32, fn(&File, u64), fn(&File));

const BUFFERED: &[Way] = &[
    ("write", 0, write, fdatasync),
    ("writev", 0, writev, fdatasync),
    ("pwrite", 0, pwrite, fdatasync),
    ("pwritev", 0, pwritev, fdatasync),
    ("fsync", 0, pwrite, |file| file.sync_all().unwrap()),
    ("syncfs", 0, pwrite, |it| rustix::fs::syncfs(it).unwrap()),
    ("sync_file_range", 0, pwrite, write_back_and_sync),
    ("fadvise", 0, pwrite, evict_and_sync),
    ("twice", 0, write_twice, fdatasync),
    ("in pieces", 0, write_pieces, fdatasync),
    ("dup", 0, write_to_duplicate, fdatasync),
    ("mmap", 0, store, fdatasync),
    ("mmap, msync", 0, store, msync),
    ("write, O_DIRECT", O_DIRECT, write, fdatasync),
    ("pwritev, O_DIRECT", O_DIRECT, pwritev, fdatasync),
];
const APPENDING_OR_DURABLE: &[Way] = &[
    ("write, O_APPEND", O_APPEND, write, fdatasync),
    ("pwrite, O_APPEND", O_APPEND, pwrite, fdatasync),
    ("write, O_DSYNC", O_DSYNC, write, |_| ()),
    ("write, O_SYNC", O_SYNC, write, |_| ()),
    ("writev, O_DSYNC", O_DSYNC, writev, |_| ()),
    ("pwrite, O_DSYNC", O_DSYNC, pwrite, |_| ()),
    ("pwritev, O_DSYNC", O_DSYNC, pwritev, |_| ()),
    ("O_APPEND, O_DSYNC", O_APPEND | O_DSYNC, write, |_| ()),
    ("O_DIRECT, O_DSYNC", O_DIRECT | O_DSYNC, write, |_| ()),
    ("RWF_DSYNC", 0, write_with_flag, |_| ()),
];

fn halves() -> [IoSlice<'static>; 2] {
    <[_; 2]>::from(RUN.0.split_at(RUN_BYTES / 2)).map(IoSlice::new)
}

fn write(mut file: &File, offset: u64) {
    file.seek(SeekFrom::Start(offset)).unwrap();
    file.write_all(&RUN.0).unwrap();
}

fn writev(mut file: &File, offset: u64) {
    file.seek(SeekFrom::Start(offset)).unwrap();
    assert_eq!(file.write_vectored(&halves()).unwrap(), RUN_BYTES);
}

fn pwrite(file: &File, offset: u64) {
    file.write_all_at(&RUN.0, offset).unwrap();
}

fn pwritev(file: &File, offset: u64) {
    rustix::io::pwritev(file, &halves(), offset).unwrap();
}

fn write_with_flag(file: &File, offset: u64) {
    pwritev2(file, &halves(), offset, ReadWriteFlags::DSYNC).unwrap();
}

fn write_twice(file: &File, offset: u64) {
    pwrite(file, offset);
    write(file, offset);
}

fn write_pieces(mut file: &File, offset: u64) {
    file.seek(SeekFrom::Start(offset)).unwrap();
    for piece in RUN.0.chunks(1000) {
        file.write_all(piece).unwrap();
    }
}

fn write_to_duplicate(file: &File, offset: u64) {
    write(&file.try_clone().unwrap(), offset);
}

fn with_mapping(file: &File, work: impl FnOnce(&mut [u8])) {
    let access = libc::PROT_READ | libc::PROT_WRITE;
    let anywhere = std::ptr::null_mut();
    // SAFETY: the file has this size, only this thread uses it, and the slice does not outlive the
    // mapping.
    unsafe {
        let base = libc::mmap(
            anywhere,
            FILE_BYTES,
            access,
            libc::MAP_SHARED,
            file.as_raw_fd(),
            0,
        );
        assert_ne!(base, libc::MAP_FAILED);
        libc::madvise(base, FILE_BYTES, libc::MADV_RANDOM);
        work(std::slice::from_raw_parts_mut(base.cast(), FILE_BYTES));
        libc::munmap(base, FILE_BYTES);
    }
}

fn store(file: &File, offset: u64) {
    with_mapping(file, |it| {
        it[offset as usize..][..RUN_BYTES].copy_from_slice(&RUN.0)
    });
}

fn msync(file: &File) {
    with_mapping(file, |bytes| {
        // SAFETY: the range is mapped, and no byte changes.
        let result = unsafe { libc::msync(bytes.as_mut_ptr().cast(), FILE_BYTES, libc::MS_SYNC) };
        assert_eq!(result, 0);
    });
}

fn fdatasync(file: &File) {
    file.sync_data().unwrap();
}

fn evict_and_sync(file: &File) {
    fadvise(file, 0, None, Advice::DontNeed).unwrap();
    fdatasync(file);
}

fn write_back_and_sync(file: &File) {
    // SAFETY: the call takes no pointer.
    unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 2 << 20, libc::SYNC_FILE_RANGE_WRITE) };
    fdatasync(file);
}

/// Returns a simulated disk that counts I/O operations, or `None` if this machine does not support
/// one.
fn model() -> Option<DiskModel> {
    let conditions = Conditions {
        disk_iops: 1_000_000.try_into().ok(),
        ..Conditions::default()
    };
    if let Err(why) = DiskModel::check(conditions, &std::env::temp_dir()) {
        varve_testing::skip::unsupported(&format!("a slow disk is not permitted: {why}"));
        return None;
    }
    Some(DiskModel::new(conditions, Writes::ByFlags).holding_stream_writes(true))
}

/// Runs `work` on a file that is cached in large folios and has no dirty pages. Returns the I/O
/// that the simulated disk counted for it.
fn charges(model: DiskModel, flags: i32, work: impl Fn(&File, &Path) + Sync) -> Charges {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("file");
    std::fs::write(&path, vec![1; FILE_BYTES]).unwrap();
    let mut options = File::options();
    options.read(true).write(true).custom_flags(flags);
    let file = options.open(&path).unwrap();
    file.sync_all().unwrap();
    let control = DiskControl::default();
    let work = || {
        work(&file, &path);
        Ok(())
    };
    model.start_controlled(control.clone(), work).unwrap();
    control.charges()
}

/// Asserts a measurement's result, and retries if it was disturbed. Another program's `syncfs` can
/// flush this test's pages, and this test's `syncfs` is charged for other tests' open files.
fn assert_measures<T: PartialEq + std::fmt::Debug>(
    name: &str,
    expected: &T,
    measure: impl Fn() -> T,
) {
    if !(0..50).any(|_| measure() == *expected) {
        assert_eq!(measure(), *expected, "{name}");
    }
}

fn runs(operations: u64, syncs: u64) -> Charges {
    Charges {
        bytes: operations * RUN_BYTES as u64,
        operations,
        syncs,
    }
}

fn assert_charge(model: DiskModel, (name, flags, write, sync): Way, runs_per_sync: usize) {
    let work = |file: &File, _: &Path| {
        // Linux writes back a whole folio after a store to it, so the mmap cases start without
        // large folios.
        if name.starts_with("mmap") {
            fadvise(file, 0, None, Advice::DontNeed).unwrap();
        }
        for offsets in OFFSETS.chunks(runs_per_sync) {
            offsets.iter().for_each(|offset| write(file, *offset));
            sync(file);
        }
    };
    let expected = runs(3, 3 / runs_per_sync as u64);
    assert_measures(name, &expected, || charges(model, flags, work));
}

#[test]
#[ignore = "needs seccomp, cachestat and temporary files on a disk"]
fn the_slow_disk_charges_the_same_io_for_the_same_blocks_with_any_write_system_call() {
    let Some(model) = model() else { return };
    for way in BUFFERED.iter().chain(APPENDING_OR_DURABLE) {
        assert_charge(model, *way, 1);
    }
    for way in BUFFERED {
        assert_charge(model, *way, OFFSETS.len());
    }
}

#[test]
#[ignore = "needs seccomp, cachestat and temporary files on a disk"]
fn a_small_write_is_charged_for_each_whole_block_that_it_touches() {
    let Some(model) = model() else { return };
    for (flags, syncs) in [(0, 1), (O_DSYNC, 2)] {
        let work = |file: &File, _: &Path| {
            file.write_all_at(b"ab", 4095).unwrap();
            fdatasync(file);
        };
        assert_measures("two bytes", &runs(1, syncs), || charges(model, flags, work));
    }
}

#[test]
#[ignore = "needs seccomp, cachestat and temporary files on a disk"]
fn syncfs_is_charged_for_a_closed_renamed_file_but_not_for_truncated_blocks() {
    let Some(model) = model() else { return };
    let work = |file: &File, path: &Path| {
        pwrite(file, 0);
        file.set_len(0).unwrap();
        write(&File::create_new(path.with_extension("new")).unwrap(), 0);
        std::fs::rename(path.with_extension("new"), path.with_extension("old")).unwrap();
        rustix::fs::syncfs(file).unwrap();
    };
    assert_measures("syncfs", &runs(1, 1), || charges(model, 0, work));
}

#[test]
#[ignore = "needs seccomp, cachestat and temporary files on a disk"]
fn a_sync_is_charged_for_writes_that_were_not_intercepted() {
    let Some(model) = model() else { return };
    let work = |file: &File, _: &Path| {
        file.set_len(0).unwrap();
        pwrite(file, 0);
        write(file, 1 << 20);
        fdatasync(file);
    };
    for writes in [Writes::ByFlags, Writes::Cached] {
        let server = DiskModel::new(model.conditions, writes);
        assert_measures("a server", &runs(2, 1), || charges(server, 0, work));
    }
}

#[test]
#[ignore = "needs seccomp, cachestat and temporary files on a disk"]
fn concurrent_syncs_charge_the_same_dirty_bytes_once_and_the_next_sync_charges_a_later_write() {
    let Some(_) = model() else { return };
    let measure = |is_seen: bool| {
        let file = tempfile::NamedTempFile::new().unwrap();
        let inode = Inode::at(file.path().into()).unwrap();
        let write = |cache: &mut PageCache, offset| {
            if is_seen {
                cache.note_write(&inode, offset..offset + RUN_BYTES as u64);
            }
            pwrite(file.as_file(), offset);
        };
        let mut cache = PageCache::new(true);
        let mut works: [DiskWork; 3] = Default::default();
        write(&mut cache, 0);
        cache.write_back(0, &inode, WHOLE_FILE, &mut works[0]);
        cache.write_back(1, &inode, WHOLE_FILE, &mut works[1]);
        write(&mut cache, 1 << 20);
        cache.finish(0);
        cache.finish(1);
        fdatasync(file.as_file());
        cache.write_back(2, &inode, WHOLE_FILE, &mut works[2]);
        works.map(|work| (work.transfer, work.behind))
    };
    let run = Transfer::of_run(RUN_BYTES as u64);
    let expected = [(run, vec![]), (Transfer::default(), vec![0]), (run, vec![])];
    assert_measures("seen", &expected, || measure(true));
    assert_measures("unseen", &expected, || measure(false));
}
