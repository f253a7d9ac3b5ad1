//! Tests that all disks pass, on real files and in memory, and tests for a kernel that rejects
//! system calls.
#![allow(unsafe_code)] // maps, and a page that is made to fail

use std::os::unix::fs::MetadataExt;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::Command;

use super::forbid::forbid;
use super::*;

/// Returns every disk with a directory to work in. The guard removes the directory.
fn disks() -> Vec<(Arc<dyn Disk>, PathBuf, Option<tempfile::TempDir>)> {
    let mut disks: Vec<(Arc<dyn Disk>, PathBuf, Option<tempfile::TempDir>)> = Vec::new();
    for name in NAMES {
        let dir = tempfile::tempdir().unwrap();
        disks.push((
            by_name(name).unwrap().disk,
            dir.path().join("a/b"),
            Some(dir),
        ));
    }
    disks.push((Arc::new(SimDisk::new()), "/a/b".into(), None));
    disks
}

/// Fails if io_uring is unavailable. The tests that loop over all disks would then run on `psync`
/// twice, without failing.
#[test]
#[ignore = "needs io_uring"]
fn io_uring_and_psync_can_each_be_selected_by_name_without_a_fallback() {
    for name in NAMES {
        let opened = by_name(name).unwrap();
        match opened.fallback {
            Some(reason) => varve_testing::skip::unsupported(&reason),
            None => assert_eq!(opened.disk.name(), name),
        }
    }
}

#[test]
fn files_return_the_written_bytes() {
    for (disk, dir, _guard) in disks() {
        disk.create_dir(&dir).unwrap();
        disk.create_dir(&dir).unwrap();
        let path = dir.join("f");
        for log in [false, true] {
            let file = if log {
                disk.open_log(&path, OpenMode::Create).unwrap()
            } else {
                disk.open(&path, OpenMode::Create).unwrap()
            };
            file.truncate(0).unwrap();
            assert!(file.is_empty().unwrap());
            file.allocate(0, 3 * 4096).unwrap();
            let mut block = AlignedBuf::zeroed(4096);
            block.fill(1);
            // Four writes: aligned, unaligned, unaligned across the end of the file, and aligned at
            // its end.
            file.write_durable(&block, 4096).unwrap();
            file.write_durable(b"unaligned", 100).unwrap();
            file.write_durable(&block, 3 * 4096 - 8).unwrap();
            file.write_durable(&block, 4 * 4096).unwrap();
            file.sync().unwrap();
            assert_eq!(file.len().unwrap(), 5 * 4096);
            let mut bytes = vec![9; 6 * 4096];
            assert_eq!(file.read_at(&mut bytes, 0).unwrap(), 5 * 4096);
            assert_eq!(bytes[100..109], *b"unaligned");
            assert_eq!(bytes[4096..8192], block[..]);
            assert_eq!(bytes[8192..3 * 4096 - 8], [0; 4096 - 8]);
            assert_eq!(bytes[3 * 4096 - 8..4 * 4096 - 8], block[..]);
            assert_eq!(bytes[4 * 4096..5 * 4096], block[..]);
            let error = file.read_exact_at(&mut bytes, 0).unwrap_err().to_string();
            assert!(
                error.contains("the file ends 4096 bytes too early"),
                "{error}"
            );
            assert_eq!(file.path(), path);
        }
    }
}

#[test]
fn files_can_be_created_renamed_and_removed() {
    for (disk, dir, _guard) in disks() {
        disk.create_dir(&dir).unwrap();
        let one = dir.join("one");
        let two = dir.join("two");
        assert!(
            disk.open(&one, OpenMode::Existing)
                .unwrap_err()
                .is_not_found()
        );
        disk.open(&two, OpenMode::Create).unwrap();
        disk.open(&one, OpenMode::CreateNew)
            .unwrap()
            .write_at(b"1", 0)
            .unwrap();
        let error = disk.open(&one, OpenMode::CreateNew).unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::AlreadyExists);
        assert_eq!(disk.list(&dir).unwrap(), ["one", "two"]);
        disk.rename(&one, &two).unwrap();
        disk.sync_dir(&dir).unwrap();
        assert_eq!(disk.list(&dir).unwrap(), ["two"]);
        assert!(disk.exists(&two).unwrap() && !disk.exists(&one).unwrap());
        assert_eq!(
            disk.open(&two, OpenMode::Existing).unwrap().len().unwrap(),
            1
        );
        disk.remove(&two).unwrap();
        assert!(disk.remove(&two).unwrap_err().is_not_found());
        assert!(disk.rename(&one, &two).unwrap_err().is_not_found());
        assert!(disk.list(&dir.join("none")).unwrap_err().is_not_found());
    }
}

#[test]
fn a_memory_map_and_file_io_see_the_same_bytes() {
    for (disk, dir, _guard) in disks() {
        disk.create_dir(&dir).unwrap();
        let file = disk.open(&dir.join("f"), OpenMode::Create).unwrap();
        file.write_at(&[1; 4096], 0).unwrap();
        let map = file.map(1 << 20).unwrap();
        assert_eq!(map.reserved_bytes(), 1 << 20);
        file.allocate(4096, 4096).unwrap();
        // SAFETY: the file has 8192 bytes, and nobody else holds a slice of it.
        unsafe {
            assert_eq!(map.slice(0, 4096), [1; 4096]);
            map.slice_mut(4096, 4096).fill(2);
            file.sync().unwrap();
            file.write_durable(&[3; 4096], 0).unwrap();
            assert_eq!(map.slice(0, 4096), [3; 4096]);
        }
        let mut bytes = vec![0; 8192];
        file.read_exact_at(&mut bytes, 0).unwrap();
        assert_eq!(bytes[4096..], [2; 4096]);
    }
}

#[test]
#[should_panic(expected = "outside the map")]
fn an_out_of_bounds_access_to_a_memory_map_panics() {
    let disk = SimDisk::new();
    disk.create_dir(Path::new("/d")).unwrap();
    let file = disk.open(Path::new("/d/f"), OpenMode::Create).unwrap();
    let map = file.map(8192).unwrap();
    // SAFETY: panics before any access.
    unsafe { map.slice(8000, 200) };
}

#[test]
fn a_failed_durable_write_reports_the_operation_and_its_location() {
    for name in NAMES {
        let disk = by_name(name).unwrap().disk;
        let file = disk
            .open_log(Path::new("/dev/full"), OpenMode::Existing)
            .unwrap();
        for _ in 0..2 {
            let error = file
                .write_durable(&AlignedBuf::zeroed(4096), 8192)
                .unwrap_err();
            assert!(error.is_no_space(), "{name}: {error}");
            let expected = "write /dev/full at offset 8192: No space left on device";
            assert!(error.to_string().starts_with(expected), "{name}: {error}");
        }
    }
}

#[test]
fn the_error_for_an_unknown_io_backend_names_it_and_lists_the_valid_names() {
    let error = by_name("floppy").unwrap_err().to_string();
    assert_eq!(error, "unknown disk \"floppy\": use uring or psync");
}

#[test]
fn space_is_reserved_on_file_systems_without_fallocate() {
    std::thread::spawn(|| {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("f");
        let disk = psync::PsyncDisk::new();
        let file = disk.open(&path, OpenMode::Create).unwrap();
        file.write_at(&[1; 4096], 0).unwrap();
        forbid(libc::SYS_fallocate, libc::EOPNOTSUPP);
        file.allocate(4096, 100_000).unwrap();
        file.allocate(0, 4096).unwrap();
        let mut bytes = vec![9; 200_000];
        assert_eq!(file.read_at(&mut bytes, 0).unwrap(), 104_096);
        assert_eq!(bytes[..4096], [1; 4096]);
        assert!(bytes[4096..104_096].iter().all(|byte| *byte == 0));
        let reserved = std::fs::metadata(&path).unwrap().blocks() * 512;
        assert!(reserved >= 104_096, "only {reserved} bytes are reserved");

        // The disk is full, which some file systems notice late.
        forbid(libc::SYS_sync_file_range, libc::ENOSPC);
        let error = file.allocate(104_096, 4096).unwrap_err();
        assert!(error.is_no_space(), "{error}");
        assert_eq!(file.len().unwrap(), 104_096);
    })
    .join()
    .unwrap();
}

#[test]
fn the_disk_falls_back_to_psync_where_io_uring_is_forbidden() {
    for (call, errno, reason) in [
        (libc::SYS_io_uring_setup, libc::EPERM, "not permitted"),
        (libc::SYS_io_uring_setup, libc::ENOSYS, "not implemented"),
        (libc::SYS_io_uring_enter, libc::EPERM, "not permitted"),
    ] {
        std::thread::spawn(move || {
            let dir = tempfile::tempdir().unwrap();
            // A disk that was opened earlier must keep working.
            let before = uring::UringDisk::probe().ok();
            forbid(call, errno);
            let opened = open_default();
            assert_eq!(opened.disk.name(), "psync");
            let text = opened.fallback.unwrap();
            assert!(text.starts_with("io_uring is not available: "), "{text}");
            // The reason may differ if this machine already forbids io_uring.
            assert!(text.contains(reason) || before.is_none(), "{text}");
            let mut disks = vec![opened.disk];
            disks.extend(before.map(|disk| Arc::new(disk) as Arc<dyn Disk>));
            for disk in disks {
                let file = disk
                    .open_log(&dir.path().join("f"), OpenMode::Create)
                    .unwrap();
                file.write_durable(&AlignedBuf::zeroed(4096), 0).unwrap();
            }
        })
        .join()
        .unwrap();
    }
}

/// The environment variable that marks the child process in which a mapped page becomes unreadable.
const LOSE_A_PAGE: &str = "VARVE_TEST_LOSE_A_PAGE";

#[test]
fn an_unreadable_page_exits_the_process_and_names_the_page() {
    if let Some(path) = std::env::var_os(LOSE_A_PAGE) {
        lose_a_page(Path::new(&path));
    }
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("pages");
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "--nocapture"])
        .arg(std::thread::current().name().unwrap())
        .env(LOSE_A_PAGE, &path)
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stderr);
    assert_eq!(
        output.status.code(),
        Some(sigbus::EXIT_STATUS),
        "{:?} {text}",
        output.status.signal()
    );
    let expected = format!(
        "varve: fatal: {}: page 2 (file offset 8192) cannot be read",
        path.display()
    );
    assert!(text.contains(&expected), "{text}");
}

fn lose_a_page(path: &Path) -> ! {
    sigbus::install().unwrap();
    let file = psync::PsyncDisk::new()
        .open(path, OpenMode::Create)
        .unwrap();
    file.write_at(&[1; 4 * 4096], 0).unwrap();
    let map = file.map(1 << 20).unwrap();
    file.truncate(8192).unwrap();
    // SAFETY: deliberately broken. The page does not exist, to test the handler.
    let byte = unsafe { map.slice(8192 + 5, 1)[0] };
    panic!("read {byte} from a page that is gone");
}
