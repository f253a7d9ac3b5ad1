//! Metrics of the process, from `/proc`. Missing values are left out.

use std::fs::{read_dir, read_to_string};

use rustix::process::{Resource, getrlimit};

use crate::memory::process_bytes;
use crate::telemetry::metrics::text::Page;

const TICKS_PER_SECOND: f64 = 100.0;

pub(super) fn process(page: &mut Page) {
    let memory = process_bytes();
    let open = read_dir("/proc/self/fd").ok().map(Iterator::count);
    let limit = getrlimit(Resource::Nofile).current;
    let limit = limit.map_or("+Inf".to_owned(), |files| files.to_string());
    let own = read_to_string("/proc/self/stat").unwrap_or_default();
    // The second field is the program's name in parentheses, which may contain spaces.
    let fields = own.rsplit_once(") ").map_or("", |(_, fields)| fields);
    let seconds = |at| Some(fields.split(' ').nth(at)?.parse::<f64>().ok()? / TICKS_PER_SECOND);
    let busy = || Some(seconds(11)? + seconds(12)?);
    let system = read_to_string("/proc/stat").unwrap_or_default();
    let booted = system.lines().find_map(|line| line.strip_prefix("btime "));
    let started = || Some(booted?.parse::<f64>().ok()? + seconds(19)?);
    metrics! { page:
        gauge "process_virtual_memory_bytes" = memory.map(|[all, _]| all),
            "Virtual memory size in bytes.";
        gauge "process_resident_memory_bytes" = memory.map(|[_, resident]| resident),
            "Resident memory size in bytes.";
        counter "process_cpu_seconds_total" = busy(),
            "Total user and system CPU time spent in seconds.";
        gauge "process_start_time_seconds" = started(),
            "Start time of the process since unix epoch in seconds.";
        gauge "process_open_fds" = open, "Number of open file descriptors.";
        gauge "os_fd_used" = open, "The number of used file descriptors.";
        gauge "process_max_fds" = limit, "Maximum number of open file descriptors.";
        gauge "os_fd_limit" = limit, "The file descriptor limit.";
    }
}
