//! A disk with slow syncs and limits on bandwidth and IOPS, for any program and any user.
//!
//! A seccomp filter suspends each system call of the member that causes disk I/O. A thread of this
//! process computes the amount of that I/O (`calls`, `page_cache`), waits as long as a network
//! volume would (`volume`), and then lets the kernel execute it. So the data is not durable during
//! the wait.
//!
//! The files stay on their own file system. FUSE would need access to `/dev/fuse`, and would change
//! how a member writes: Varve syncs parts of a file only on ext4 and XFS.

#[cfg(test)]
mod calibration;
mod calls;
mod kernel;
mod page_cache;
mod procfs;
#[cfg(test)]
mod tests;
mod volume;

use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::event::PollFlags;

use self::calls::CallMeter;
use self::kernel::{Listener, dirty_bytes};
use self::volume::{DiskWork, Volume};
use crate::conditions::Conditions;
use crate::error::{Error, Result};
use crate::profile::Profile;
use crate::wait;

/// When the bytes of a member's `pwrite` reach the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Writes {
    /// Writes reach the disk at the next sync. They are not intercepted, which saves some
    /// microseconds per call. In return, the program cannot open a file with `O_DSYNC`.
    Cached,
    /// Writes reach the disk at once if the file is open with `O_DSYNC` or `O_DIRECT`, or else at the
    /// next sync.
    ByFlags,
    /// Writes reach the disk at once, as on the FUSE file system that simulates power losses.
    Uncached,
}

/// The basic settings of a member's simulated disk. [`DiskModel`] offers more settings.
#[derive(Debug, Clone, Copy)]
pub struct SlowDisk {
    /// The disk's sync time and write rate.
    pub profile: Profile,
    /// When the member's writes count as reaching the disk.
    pub writes: Writes,
}

impl SlowDisk {
    /// Checks that this machine can simulate a disk with `profile` in `folder`. The error names the
    /// remedy.
    pub fn check(profile: Profile, folder: &Path) -> Result<()> {
        DiskModel::check(profile.into(), folder)
    }

    /// Calls [`DiskModel::start`] with these settings.
    pub fn start<T: Send>(self, start: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        DiskModel::new(self.profile.into(), self.writes).start(start)
    }

    /// Calls [`DiskModel::start_controlled`] with these settings.
    pub fn start_controlled<T: Send>(
        self,
        control: DiskControl,
        start: impl FnOnce() -> Result<T> + Send,
    ) -> Result<T> {
        DiskModel::new(self.profile.into(), self.writes).start_controlled(control, start)
    }
}

/// The bytes, operations and syncs for which a simulated disk has delayed its member.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub(crate) struct Charges {
    /// The written bytes. The count is complete only with a bandwidth or IOPS limit.
    pub(crate) bytes: u64,
    /// The write operations. The count is complete only with an IOPS limit.
    pub(crate) operations: u64,
    /// The syncs and durable writes.
    pub(crate) syncs: u64,
}

/// Changes the sync time of a disk while its member runs, and reads its counters.
#[derive(Debug, Clone, Default)]
pub struct DiskControl {
    sync_time: Arc<Mutex<Option<Duration>>>,
    charges: Arc<Mutex<Charges>>,
}

impl DiskControl {
    /// Replaces the sync time of the profile for all later syncs.
    pub fn set_sync_time(&self, time: Duration) {
        *self.sync_time.lock() = Some(time);
    }

    /// Gives later syncs the sync time of the profile again.
    pub(crate) fn reset_sync_time(&self) {
        *self.sync_time.lock() = None;
    }

    /// Returns the bytes, operations and syncs that the disk has counted so far.
    #[cfg(test)]
    fn charges(&self) -> Charges {
        *self.charges.lock()
    }

    fn count(&self, work: &DiskWork) {
        let mut charges = self.charges.lock();
        charges.bytes += work.transfer.bytes;
        charges.operations += work.transfer.operations;
        charges.syncs += u64::from(work.is_sync);
    }
}

/// The simulated disk of a member or an engine. It delays writes and syncs, but not reads.
#[derive(Debug, Clone, Copy)]
pub struct DiskModel {
    conditions: Conditions,
    writes: Writes,
    holds_stream_writes: bool,
}

impl DiskModel {
    /// Returns a disk model for a server. It intercepts no system call that may write to a socket.
    pub fn new(conditions: Conditions, writes: Writes) -> Self {
        Self {
            conditions,
            writes,
            holds_stream_writes: false,
        }
    }

    /// Sets whether `write` and `writev` are intercepted like `pwrite`. That is needed if a program
    /// may use them with `O_DSYNC` or `O_DIRECT`. Each such call then takes some microseconds
    /// longer, also on a socket.
    #[must_use]
    pub fn holding_stream_writes(mut self, holds: bool) -> Self {
        self.holds_stream_writes = holds;
        self
    }

    /// Checks that this machine can simulate a disk with `conditions` in `folder`. The error names
    /// the remedy.
    pub fn check(conditions: Conditions, folder: &Path) -> Result<()> {
        Self::new(conditions, Writes::ByFlags).start(|| Ok(()))?;
        let flag = match (conditions.profile.disk_rate, conditions.disk_iops) {
            (Some(_), _) => "--disk-rate",
            (None, Some(_)) => "--disk-iops",
            (None, None) => return Ok(()),
        };
        let mut file = tempfile::tempfile_in(folder).map_err(Error::io("write to", folder))?;
        // Try several times, because another program's `syncfs` may write the page back before it
        // is seen as dirty.
        for _ in 0..3 {
            file.write_all(b"?")
                .map_err(Error::io("write to", folder))?;
            let dirty = dirty_bytes(&file, 0, 0).map_err(|error| {
                let need = "needs the call cachestat of Linux 6.5";
                Error::Usage(format!("{flag} {need}: {error}. Set {flag} 0"))
            });
            if dirty? > 0 {
                return Ok(());
            }
        }
        Err(Error::Usage(format!(
            "{flag} cannot count the writes to {}, as on tmpfs or an overlay. Name a folder \
             on a disk with --dir, or set {flag} 0",
            folder.display()
        )))
    }

    /// Runs `start`, and gives the process that it starts a disk of its own with these settings.
    pub fn start<T: Send>(self, start: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        if !self.conditions.slows_disks() {
            return start();
        }
        self.start_controlled(DiskControl::default(), start)
    }

    /// Runs `start`, and gives the process that it starts a simulated disk that `control` adjusts.
    /// Unlike [`Self::start`], this intercepts system calls even if the profile adds no delay.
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
        // A filter cannot be removed, so it is installed on a dedicated thread.
        let filtered = move || {
            let listener = Listener::install(&self.rules()).map_err(|error| {
                Error::Usage(format!(
                    "a slow disk needs seccomp's notifications (Linux 5.19): {error}. Run outside \
                     of the sandbox that forbids them, or set --sync-time, --disk-rate and \
                     --disk-iops to 0 and leave out the job slow-disk"
                ))
            });
            let _ = send.send(listener?);
            start()
        };
        let ended = std::thread::scope(|scope| scope.spawn(filtered).join());
        ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Delays each intercepted system call by its simulated duration, until all filtered processes
    /// have exited.
    fn serve(&self, listener: &Listener, control: &DiskControl) {
        let mut volume = Volume::new(self.conditions, Instant::now());
        let mut meter = CallMeter::new(*self);
        loop {
            let events = wait::input_or(listener, volume.next_step());
            if events.contains(PollFlags::HUP) {
                return;
            }
            let arrived = Instant::now();
            let sync_time = *control.sync_time.lock();
            volume.set_sync_time(sync_time.unwrap_or(self.conditions.profile.sync_time));
            if events.contains(PollFlags::IN)
                && let Some(call) = listener.receive()
            {
                let work = meter.work(&call);
                control.count(&work);
                volume.submit(call.id, work, arrived);
            }
            while let Some(id) = volume.pop_done(Instant::now()) {
                meter.finish(id);
                listener.resume(id);
            }
        }
    }
}
