//! Measures the free space under a limit that `statfs` does not show, such as a qgroup of btrfs or
//! the quota of a user.
//!
//! A probe asks the file system for space in an unnamed file, and returns that space at once.
//! Probes run on btrfs, where a full quota stops overwrites too. On other file systems they begin
//! only after a write was refused despite the reported free space.
//!
//! # Invariants
//! 1. A probe takes at most half of the reported free space, so it never fills a disk.
//! 2. The result is a lower bound: the file system has granted that many bytes.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use rustix::fs::{FallocateFlags, fallocate};
use rustix::process::{Resource, getrlimit};

use super::free_space;
use crate::sync::lock;
use crate::tuning::{
    PROBE_BYTES, PROBE_BYTES_PER_SECOND, PROBE_PRECISION_DIVISOR, PROBE_STEP_BYTES,
    WRITTEN_PROBE_BYTES,
};

/// The last measurement of a device. Its lock keeps two probes from competing for the space.
type Slot = Arc<Mutex<Option<Measurement>>>;

/// The devices that this process has probed. Each subvolume of btrfs counts as a device.
static DEVICES: Mutex<BTreeMap<u64, Slot>> = Mutex::new(BTreeMap::new());

#[derive(Clone, Copy)]
struct Measurement {
    /// The bytes that the file system has granted, minus the growth of files since.
    bytes: u64,
    /// Whether the file system has refused more.
    is_limit: bool,
    expires_at: Instant,
}

/// Returns how many of `wanted` bytes this process can add to files in `dir`. Unlike
/// [`Disk::free_bytes`](super::Disk::free_bytes), it tries to get the space on any file system.
pub fn available_bytes(dir: &Path, wanted: u64) -> u64 {
    let Some(reported) = free_space::reported_bytes(dir) else {
        return wanted;
    };
    if reported < wanted {
        // A probe would only take space that other programs may need.
        return reported;
    }
    let found = measure(dir, wanted.min(reported / 2));
    if found.is_limit { found.bytes } else { wanted }
}

/// Lowers the `reported` free bytes of `dir` to those that a quota leaves. Unless `is_suspect` is
/// set, probes only a device that has already shown a quota.
pub(super) fn limit(dir: &Path, reported: u64, is_suspect: bool) -> u64 {
    let Some(slot) = slot(dir, is_suspect) else {
        return reported;
    };
    let mut last = lock(&slot);
    let is_due = match *last {
        Some(it) => it.expires_at <= Instant::now() && (it.is_limit || is_suspect),
        None => is_suspect,
    };
    if is_due {
        *last = Some(measure(dir, PROBE_BYTES.min(reported / 2)));
    }
    let limit = last.filter(|it| it.is_limit);
    limit.map_or(reported, |it| it.bytes.min(reported))
}

/// Notes that a file in `dir` has grown by `bytes`.
pub(super) fn note_growth(dir: &Path, bytes: u64) {
    update(dir, |last| {
        last.bytes = last.bytes.saturating_sub(bytes);
        if !last.is_limit && last.bytes < PROBE_BYTES / 2 {
            last.expires_at = Instant::now();
        }
    });
}

/// Notes that a file in `dir` was truncated or removed.
pub(super) fn note_release(dir: &Path) {
    update(dir, |last| {
        if last.is_limit {
            last.expires_at = Instant::now();
        }
    });
}

/// Notes that the file system has refused `bytes` for a file in `dir`. Looks for a quota if neither
/// the reported free space nor the last measurement explains that.
pub(super) fn note_refusal(dir: &Path, bytes: u64) {
    let Some(reported) = free_space::reported_bytes(dir) else {
        return;
    };
    if bytes <= limit(dir, reported / 2, false) {
        update(dir, |last| last.expires_at = Instant::now());
        limit(dir, reported, true);
    }
}

fn update(dir: &Path, change: impl FnOnce(&mut Measurement)) {
    if let Some(slot) = slot(dir, false)
        && let Some(last) = &mut *lock(&slot)
    {
        change(last);
    }
}

fn slot(dir: &Path, creates: bool) -> Option<Slot> {
    if !creates && lock(&DEVICES).is_empty() {
        return None;
    }
    let device = dir.metadata().ok()?.dev();
    let mut devices = lock(&DEVICES);
    if creates {
        devices.entry(device).or_default();
    }
    devices.get(&device).cloned()
}

/// Finds out how many of `most` bytes the file system grants in `dir`.
fn measure(dir: &Path, most: u64) -> Measurement {
    // A longer file would raise SIGXFSZ.
    let most = most.min(getrlimit(Resource::Fsize).current.unwrap_or(most));
    let found = search(most, |bytes| reserve(dir, bytes));
    // Without an answer, such as in a read-only directory, the reported figure holds.
    let limit = found.or_else(|_| fill(dir, most)).unwrap_or(None);
    let bytes = limit.unwrap_or(most);
    let seconds = (bytes / PROBE_BYTES_PER_SECOND).max(1);
    Measurement {
        bytes,
        is_limit: limit.is_some(),
        expires_at: Instant::now() + Duration::from_secs(seconds),
    }
}

/// Returns about the most bytes that `is_granted` accepts, or `None` if it accepts `most`.
fn search(most: u64, is_granted: impl Fn(u64) -> io::Result<bool>) -> io::Result<Option<u64>> {
    if is_granted(most)? {
        return Ok(None);
    }
    let mut granted = 0;
    let mut refused = most;
    while refused - granted > PROBE_STEP_BYTES.max(refused / PROBE_PRECISION_DIVISOR) {
        let bytes = granted.midpoint(refused);
        if is_granted(bytes)? {
            granted = bytes;
        } else {
            refused = bytes;
        }
    }
    Ok(Some(granted))
}

/// Returns whether fallocate gets `bytes` in `dir`. Fails if it is unsupported, or reserves nothing.
fn reserve(dir: &Path, bytes: u64) -> io::Result<bool> {
    let reserved = tempfile::tempfile_in(dir).and_then(|file| {
        fallocate(&file, FallocateFlags::empty(), 0, bytes)?;
        file.metadata()
    });
    match reserved {
        Ok(about) if about.blocks() * 512 < bytes / 2 => Err(ErrorKind::Unsupported.into()),
        Ok(_) => Ok(true),
        Err(error) if is_refusal(&error) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Writes up to `most` bytes in `dir`. Returns how many fit, or `None` if all did.
fn fill(dir: &Path, most: u64) -> io::Result<Option<u64>> {
    let step = vec![0; PROBE_STEP_BYTES as usize];
    let mut file = tempfile::tempfile_in(dir)?;
    let mut written = 0;
    while written + PROBE_STEP_BYTES <= most.min(WRITTEN_PROBE_BYTES) {
        // Some file systems report a full disk only at the sync.
        match file.write_all(&step).and_then(|()| file.sync_data()) {
            Ok(()) => written += PROBE_STEP_BYTES,
            Err(error) if is_refusal(&error) => return Ok(Some(written)),
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

/// Returns whether the disk or a quota is full.
fn is_refusal(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_returns_a_close_lower_bound_of_the_limit() {
        for room in [0, 700_000, 64 << 20, PROBE_BYTES - 1] {
            let found = search(PROBE_BYTES, |bytes| Ok(bytes <= room));
            let missed = room - found.unwrap().unwrap();
            assert!(missed <= PROBE_STEP_BYTES.max(room / 7), "{room}");
        }
        assert_eq!(search(PROBE_BYTES, |_| Ok(true)).unwrap(), None);
    }
}
