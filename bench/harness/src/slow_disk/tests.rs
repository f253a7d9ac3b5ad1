use std::fs::File;
use std::io;
use std::num::NonZeroU64;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::process::Command;
use std::time::Duration;

use super::*;

const SLOW_SYNCS: Profile = Profile {
    rtt: Duration::ZERO,
    sync_time: Duration::from_millis(20),
    disk_rate: None,
};
const LOW_RATE: Profile = Profile {
    rtt: Duration::ZERO,
    sync_time: Duration::ZERO,
    disk_rate: NonZeroU64::new(1_000_000),
};
/// Test data that takes 100 ms to write at the bandwidth of `LOW_RATE`.
const DATA: &[u8] = &[1; 100_000];

/// Returns the duration of `work` on a simulated slow disk, or `None` if this machine does not
/// support one.
fn timed(profile: Profile, writes: Writes, work: fn(&Path) -> io::Result<()>) -> Option<Duration> {
    let folder = tempfile::tempdir().unwrap();
    if let Err(why) = SlowDisk::check(profile, folder.path()) {
        varve_testing::skip::unsupported(&format!("a slow disk is not permitted: {why}"));
        return None;
    }
    let path = folder.path().join("file");
    let started = Instant::now();
    let work = || work(&path).map_err(Error::io("use", &path));
    SlowDisk { profile, writes }.start(work).unwrap();
    Some(started.elapsed())
}

fn write_and_sync(path: &Path) -> io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(DATA)?;
    file.sync_data()
}

fn write_durably(path: &Path) -> io::Result<()> {
    let mut options = File::options();
    options.write(true).create(true).custom_flags(libc::O_DSYNC);
    options.open(path)?.write_all_at(DATA, 0)
}

#[test]
#[ignore = "needs seccomp"]
fn each_kind_of_sync_takes_at_least_the_configured_sync_time() {
    let sync_folder = |path: &Path| File::open(path.with_file_name("."))?.sync_all();
    let sync_in_child = |path: &Path| {
        File::create(path)?;
        assert!(Command::new("sync").arg(path).status()?.success());
        Ok(())
    };
    for sync in [write_and_sync, write_durably, sync_folder, sync_in_child] {
        let time = timed(SLOW_SYNCS, Writes::ByFlags, sync);
        assert!(time.is_none_or(|time| time >= SLOW_SYNCS.sync_time));
    }
}

#[test]
#[ignore = "needs seccomp, cachestat and temporary files on a disk"]
fn each_kind_of_write_is_limited_to_the_disks_bandwidth() {
    let write = |path: &Path| File::create(path)?.write_all_at(DATA, 0);
    let keeps_to_rate = |writes, work| {
        // Try several times, because another test's `syncfs` may write the pages back before this
        // test syncs them.
        let mut times = (0..50).map(|_| timed(LOW_RATE, writes, work));
        times.any(|time| time.is_none_or(|time| time >= Duration::from_millis(100)))
    };
    assert!(keeps_to_rate(Writes::Cached, write_and_sync));
    assert!(keeps_to_rate(Writes::ByFlags, write_durably));
    assert!(keeps_to_rate(Writes::Uncached, write));
}

#[test]
#[ignore = "needs seccomp"]
fn o_dsync_is_rejected_if_the_disk_does_not_intercept_writes() {
    timed(SLOW_SYNCS, Writes::Cached, |path| {
        let refused = write_durably(path).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::InvalidInput);
        Ok(())
    });
}

#[test]
#[ignore = "needs seccomp"]
fn a_sync_delay_can_be_added_to_a_disk_that_is_in_use() {
    let folder = tempfile::tempdir().unwrap();
    if let Err(why) = SlowDisk::check(SLOW_SYNCS, folder.path()) {
        return varve_testing::skip::unsupported(&format!("a slow disk is not permitted: {why}"));
    }
    let path = folder.path().join("file");
    let control = DiskControl::default();
    let disk = SlowDisk {
        profile: Profile::default(),
        writes: Writes::ByFlags,
    };
    let time = disk.start_controlled(control.clone(), || {
        write_durably(&path).unwrap();
        control.set_sync_time(SLOW_SYNCS.sync_time);
        let started = Instant::now();
        write_durably(&path).unwrap();
        Ok(started.elapsed())
    });
    assert!(time.unwrap() >= SLOW_SYNCS.sync_time);
}
