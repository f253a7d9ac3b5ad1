//! `--disk-iops`, as an engine with known reads and writes sees it.

use varve_testing::programs::c_engine;
use varve_testing::skip;

use crate::in_c::TEMPLATE;
use crate::{bench, read, text};

/// C code that runs when a trial's process exits. It times 30 durable writes and 30 reads, and
/// records the process's cgroups.
const PROBE: &str = r#"
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>
static double probe_now(void) {
    struct timespec it;
    clock_gettime(CLOCK_MONOTONIC, &it);
    return it.tv_sec + it.tv_nsec / 1e9;
}
__attribute__((destructor)) static void probe(void) {
    static char block[4096];
    int file = open("blocks", O_RDWR | O_CREAT | O_EXCL | O_DSYNC, 0600);
    if (file < 0) return;
    double start = probe_now();
    for (int at = 0; at < 30; at++) if (write(file, block, 4096) < 0) abort();
    posix_fadvise(file, 0, 0, POSIX_FADV_DONTNEED);
    posix_fadvise(file, 0, 0, POSIX_FADV_RANDOM);
    double middle = probe_now();
    for (int at = 0; at < 30; at++) if (pread(file, block, 4096, at * 4096) < 0) abort();
    FILE *seconds = fopen("seconds", "w");
    fprintf(seconds, "[%f, %f]", middle - start, probe_now() - middle);
    fclose(seconds);
    if (system("cat /proc/self/cgroup > cgroups")) abort();
}
"#;

#[test]
#[ignore = "needs root, cgroups, seccomp and temporary files on a disk"]
fn the_iops_limit_works_together_with_a_memory_limit() {
    let folder = tempfile::tempdir().unwrap();
    let folder = folder.path();
    c_engine(folder, "probe", &format!("{TEMPLATE}{PROBE}"));
    std::fs::write(folder.join("trace"), "0,a,1,5,1,set,0").unwrap();
    let line =
        "replay trace ./probe.so --repeats 1 --disk-iops 50 --memory-mib 200 --json all.json";
    let printed = text(&bench(folder, line).output().unwrap());
    let obstacles = ["cgroup", "seccomp", "--disk-iops"];
    if obstacles.iter().any(|it| printed.contains(it)) {
        return skip::unsupported(&format!("these limits are not permitted: {printed}"));
    }
    assert!(
        printed.contains("50 IOPS each for writes and reads"),
        "{printed}"
    );
    let result = read(&folder.join("all.json"));
    assert_eq!(result["machine"]["profile"]["disk_iops"], 50);
    let seconds = read(&folder.join("seconds"));
    assert!(seconds[0].as_f64() >= Some(0.6), "{seconds}");
    // The bound for reads is lower, because the kernel's throttle allows a burst of 0.1 s.
    assert!(seconds[1].as_f64() >= Some(0.3), "{seconds}");
    let cgroups = std::fs::read_to_string(folder.join("cgroups")).unwrap();
    assert!(cgroups.contains("/varve-bench-"), "{cgroups}");
    for line in cgroups.lines().filter(|it| it.contains("/varve-bench-")) {
        let place = line.split_once(':').unwrap().1.replace(':', "");
        assert!(!std::fs::exists(format!("/sys/fs/cgroup/{place}")).unwrap());
    }
}
