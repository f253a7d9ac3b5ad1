//! A disk with slow syncs and a limited rate, for any program and any user.
//!
//! A seccomp filter holds each call of the member that reaches its disk. A thread of this process
//! finds the work of the call (`calls`), waits as long as a network volume would (`volume`),
//! and then lets the kernel execute it. So the data is not durable during the wait.
//!
//! The files stay on their own file system. FUSE would need access to `/dev/fuse`, and would change
//! how a member writes: Varve syncs parts of a file only on ext4 and XFS.

mod calls;
mod kernel;
#[cfg(test)]
mod tests;
mod volume;

use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::event::PollFlags;

use self::kernel::{Listener, dirty_bytes};
use self::volume::Volume;
use crate::error::{Error, Result};
use crate::profile::Profile;
use crate::wait;

/// When the bytes of a member's `pwrite` reach the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Writes {
    /// Writes reach the disk at the next sync. These calls are not held, which saves a program with many
    /// of them some microseconds each. In return it cannot open a file with `O_DSYNC`.
    Cached,
    /// Writes reach the disk at once if the file is open with `O_DSYNC` or `O_DIRECT`, or else at the
    /// next sync.
    ByFlags,
    /// Writes reach the disk at once, as on the file system that loses power.
    Uncached,
}

/// The settings of a member's disk.
#[derive(Debug, Clone, Copy)]
pub struct SlowDisk {
    /// The disk's sync time and write rate.
    pub profile: Profile,
    /// How the member writes.
    pub writes: Writes,
}

/// Changes the sync time of a disk while its member runs.
#[derive(Debug, Clone, Default)]
pub struct DiskControl(Arc<Mutex<Option<Duration>>>);

impl DiskControl {
    /// Replaces the sync time of the profile for all later syncs.
    pub fn set_sync_time(&self, time: Duration) {
        *self.0.lock() = Some(time);
    }
}

impl SlowDisk {
    /// Fails, with the remedy, if this machine cannot give disks in `folder` this profile.
    pub fn check(profile: Profile, folder: &Path) -> Result<()> {
        let writes = Writes::ByFlags;
        Self { profile, writes }.start(|| Ok(()))?;
        if profile.disk_rate.is_none() {
            return Ok(());
        }
        let mut file = tempfile::tempfile_in(folder).map_err(Error::io("write to", folder))?;
        // A sync of the whole file system may clean the page at any time.
        for _ in 0..3 {
            file.write_all(b"?")
                .map_err(Error::io("write to", folder))?;
            let dirty = dirty_bytes(&file, 0, 0).map_err(|error| {
                let need = "--disk-rate needs the call cachestat of Linux 6.5";
                Error::Usage(format!("{need}: {error}. Add --disk-rate 0"))
            });
            if dirty? > 0 {
                return Ok(());
            }
        }
        Err(Error::Usage(format!(
            "--disk-rate cannot count the writes to {}, as on tmpfs or an overlay. Name a folder \
             on a disk with --dir, or add --disk-rate 0",
            folder.display()
        )))
    }

    /// Runs `start`, and gives the process that it starts a disk of its own with these settings.
    pub fn start<T: Send>(self, start: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        if !self.profile.slows_disks() {
            return start();
        }
        self.start_controlled(DiskControl::default(), start)
    }

    /// Runs `start`, and gives the process that it starts a disk of its own that follows `control`.
    /// Unlike [`Self::start`], it holds the calls of the process even if the profile adds no time.
    pub fn start_controlled<T: Send>(
        self,
        control: DiskControl,
        start: impl FnOnce() -> Result<T> + Send,
    ) -> Result<T> {
        let (send, receive) = std::sync::mpsc::channel();
        wait::spawn_punctual("slow disk", move || {
            if let Ok(listener) = receive.recv() {
                self.serve(&listener, &control);
            }
        });
        // A filter cannot be removed, so a thread of its own takes it.
        let filtered = move || {
            let listener = Listener::install(&self.rules()).map_err(|error| {
                Error::Usage(format!(
                    "a slow disk needs seccomp's notifications (Linux 5.19): {error}. Run outside \
                     of the sandbox that forbids them, or set --sync-time and --disk-rate to 0 and \
                     leave out the job slow-disk"
                ))
            });
            let _ = send.send(listener?);
            start()
        };
        let ended = std::thread::scope(|scope| scope.spawn(filtered).join());
        ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Holds each call for its time, until no process has the filter any more.
    fn serve(&self, listener: &Listener, control: &DiskControl) {
        let mut volume = Volume::new(self.profile, Instant::now());
        loop {
            let events = wait::input_or(listener, volume.next_step());
            if events.contains(PollFlags::HUP) {
                return;
            }
            let arrived = Instant::now();
            if let Some(time) = *control.0.lock() {
                volume.set_sync_time(time);
            }
            if events.contains(PollFlags::IN)
                && let Some(call) = listener.receive()
            {
                volume.submit(call.id, self.work(&call), arrived);
            }
            while let Some(id) = volume.pop_done(Instant::now()) {
                listener.resume(id);
            }
        }
    }
}
