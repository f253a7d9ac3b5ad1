//! The kernel's counters of processes, and the load of other programs during a measurement.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

/// The CPU usage of other programs, in cores, above which a measurement counts as disturbed.
pub(crate) const BUSY_CORES: f64 = 0.15;
/// Nanoseconds per clock tick of the CPU times in `/proc`. Linux uses 100 ticks a second on all common
/// machines.
pub(crate) const NANOS_PER_TICK: u64 = 10_000_000;

// Columns of `/proc/PID/stat`, counted from the end of the program's name.
pub(crate) const MAJOR_FAULTS: &[usize] = &[9];
pub(crate) const BUSY_TICKS: &[usize] = &[11, 12];
pub(crate) const THREADS: &[usize] = &[17];
const USER_TICKS_WITH_CHILDREN: &[usize] = &[11, 13];

/// Returns the sum of some counters of a process, or 0 if it is gone.
pub(crate) fn process_stat(pid: u32, columns: &[usize]) -> u64 {
    sum(&format!("/proc/{pid}/stat"), columns)
}

/// Returns the CPU time of the living threads of some processes, in ticks by their names. The
/// threads of a pool count together, so a number at the end of a name is left out.
pub(crate) fn ticks_by_thread_name(pids: &[u32]) -> BTreeMap<String, u64> {
    let mut ticks = BTreeMap::new();
    let folders = pids
        .iter()
        .flat_map(|pid| std::fs::read_dir(format!("/proc/{pid}/task")));
    for thread in folders.flatten().flatten() {
        let thread = thread.path().display().to_string();
        if let Ok(name) = std::fs::read_to_string(format!("{thread}/comm")) {
            let name = name.trim_end_matches(|it: char| it.is_ascii_digit() || "-\n".contains(it));
            *ticks.entry(name.to_owned()).or_default() +=
                sum(&format!("{thread}/stat"), BUSY_TICKS);
        }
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

fn sum(path: &str, columns: &[usize]) -> u64 {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    // A program's name is in parentheses, and may have spaces.
    let fields = text.rsplit(')').next().unwrap_or_default();
    let column = |at: &usize| fields.split_whitespace().nth(*at)?.parse::<u64>().ok();
    columns.iter().filter_map(column).sum()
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
    let own = process_stat(std::process::id(), USER_TICKS_WITH_CHILDREN);
    sum("/proc/stat", &[1, 2, 8]) as f64 - own as f64
}
