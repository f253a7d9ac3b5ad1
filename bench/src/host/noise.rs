//! The kernel's counters of processes, and the load of other programs during a measurement.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use procfs::process::{Process, Stat};
use procfs::{CurrentSI, KernelStats};
use rustix::time::{ClockId, clock_gettime};

/// The CPU usage of other programs, in cores, above which a measurement counts as disturbed.
pub(crate) const BUSY_CORES: f64 = 0.15;
/// Nanoseconds per clock tick of the CPU times in `/proc`. Linux uses 100 ticks a second on all common
/// machines.
pub(crate) const NANOS_PER_TICK: u64 = 10_000_000;

/// Returns the counters of a process, or `None` if it is gone.
fn stat(pid: u32) -> Option<Stat> {
    Process::new(pid as i32).and_then(|it| it.stat()).ok()
}

/// Returns the CPU time of a process in nanoseconds, or 0 if it is gone.
pub(crate) fn cpu_nanos(pid: u32) -> u64 {
    stat(pid).map_or(0, |it| (it.utime + it.stime) * NANOS_PER_TICK)
}

/// Returns the number of a process's threads, or 0 if it is gone.
pub(crate) fn thread_count(pid: u32) -> usize {
    stat(pid).map_or(0, |it| it.num_threads as usize)
}

/// Returns the page faults of this process that have read from a disk.
pub(crate) fn major_faults() -> u64 {
    stat(std::process::id()).map_or(0, |it| it.majflt)
}

/// Returns the CPU time of the living threads of some processes, in ticks by their names. The
/// threads of a pool count together, so a number at the end of a name is left out.
pub(crate) fn ticks_by_thread_name(pids: &[u32]) -> BTreeMap<String, u64> {
    let mut ticks = BTreeMap::new();
    let processes = pids.iter().flat_map(|pid| Process::new(*pid as i32));
    let threads = processes.flat_map(|process| process.tasks()).flatten();
    for thread in threads.flat_map(|thread| thread?.stat()) {
        let is_number = |it: char| it.is_ascii_digit() || it == '-';
        let name = thread.comm.trim_end_matches(is_number);
        *ticks.entry(name.to_owned()).or_default() += thread.utime + thread.stime;
    }
    ticks
}

/// Returns the CPU time of all threads of this process so far.
pub(crate) fn cpu_seconds() -> f64 {
    read_clock(ClockId::ProcessCPUTime).as_secs_f64()
}

fn read_clock(clock: ClockId) -> Duration {
    let time = clock_gettime(clock);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Runs `work`, and returns its result with the CPU time that it took on this thread.
pub(crate) fn with_cpu_time<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let now = || read_clock(ClockId::ThreadCPUTime);
    // Read the clock twice, to measure and subtract the cost of its own system call.
    let before = now();
    let began = now();
    let result = work();
    (result, (now() - began).saturating_sub(began - before))
}

/// Measures the CPU time of other programs. This process's children count as other programs until
/// they have exited.
pub(crate) struct Neighbours {
    start: Instant,
    ticks: f64,
}

impl Neighbours {
    pub(crate) fn watch() -> Self {
        let start = Instant::now();
        let ticks = foreign_ticks();
        Self { start, ticks }
    }

    /// Returns the cores that other programs have used on average.
    pub(crate) fn cores(&self) -> f64 {
        let seconds = (foreign_ticks() - self.ticks).max(0.0) * NANOS_PER_TICK as f64 / 1e9;
        // Divide by at least one second. Over a shorter time, a single tick would look like load.
        seconds / self.start.elapsed().as_secs_f64().max(1.0)
    }
}

/// Returns the user time of other processes, plus the steal time of this virtual machine. Time in
/// the kernel is left out, because its threads also work for this process.
fn foreign_ticks() -> f64 {
    let own = stat(std::process::id()).map_or(0, |it| it.utime + it.cutime as u64);
    let all = KernelStats::current().map_or(0, |KernelStats { total, .. }| {
        total.user + total.nice + total.steal.unwrap_or(0)
    });
    all as f64 - own as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_threads_of_a_pool_count_under_one_name() {
        let own = std::process::id();
        let thread = std::thread::Builder::new().name("a (pool)-12".to_owned());
        let read = move || (ticks_by_thread_name(&[own]), thread_count(own));
        let (ticks, threads) = thread.spawn(read).unwrap().join().unwrap();
        assert!(ticks.contains_key("a (pool)"), "{ticks:?}");
        assert!(threads >= 2);
    }
}
