//! Tests that the conformance suite detects a violation of each rule of `varve_engine.h`.
//! `flawed.c` has the faulty engines.

use std::fs;
use std::process::Output;
use std::sync::LazyLock;

use varve_testing::programs::c_engine;

use crate::in_c::TEMPLATE;
use crate::{bench, text};

/// Maximum number of runs that a conformance case gets to detect its flaw.
const TRIES: usize = 3;

/// Runs `varve-bench conformance` on the engine with this flaw.
fn conformance(flaw: &str, arguments: &str, variables: &[(&str, &str)]) -> Output {
    static LIBRARY: LazyLock<Vec<u8>> = LazyLock::new(|| {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("template.c"), TEMPLATE).unwrap();
        fs::read(c_engine(folder.path(), "it", include_str!("flawed.c"))).unwrap()
    });
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("it.so"), &*LIBRARY).unwrap();
    let line = format!("conformance it.so {arguments}");
    let mut command = bench(folder.path(), line.trim_end());
    command.env("FLAW", flaw).envs(variables.iter().copied());
    command.output().unwrap()
}

/// Checks each line of a table: a flaw, the case that finds it, and a part of the message.
fn assert_found(table: &str) {
    let mut missed = Vec::new();
    for line in table.lines() {
        let (flaw, rest) = line.trim().split_once(' ').unwrap();
        let (case, message) = rest.trim().split_once(' ').unwrap();
        let run = || conformance(flaw, &format!("--case {case}"), &[]);
        let is_found = |output: &Output| {
            let printed = text(output);
            let failure = printed.split_once(&format!("flawed: {case}: "));
            failure.is_some_and(|(_, what)| what.contains(message.trim()))
                && output.status.code() == Some(1)
        };
        // Try several times, because the timing of crashes and threads differs between runs.
        let misses: Vec<_> = (0..TRIES)
            .map(|_| run())
            .take_while(|it| !is_found(it))
            .collect();
        for output in &misses {
            println!("{flaw} was missed: {}", text(output));
        }
        if misses.len() == TRIES {
            missed.push(flaw);
        }
    }
    assert!(missed.is_empty(), "{missed:#?}");
}

#[test]
#[ignore = "slow"]
fn an_engine_without_a_flaw_passes_conformance() {
    let output = conformance("none", "", &[]);
    assert!(output.status.success(), "{}", text(&output));
}

#[test]
fn an_engine_that_terminates_its_process_fails_conformance() {
    assert_found("write_crashes basics SIGKILL");
    assert_found("write_exits kills exit status: 0");
}

#[test]
#[ignore = "slow"]
fn an_engine_that_hangs_fails_conformance() {
    assert_found("get_deadlocks_in_a_visitor nested-reads deadlock: no thread");
    let timeout = ("VARVE_CONFORMANCE_TIMEOUT", "3");
    let output = conformance("write_spins", "--case kills", &[timeout]);
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output).contains("timeout:"), "{}", text(&output));
}

#[test]
#[ignore = "slow"]
fn conformance_detects_mangled_keys_and_values() {
    assert_found(
        "keys_end_at_a_zero        binary-keys   get:
         bounds_compare_as_signed  binary-keys   scan
         keys_lose_byte_2048       longest-keys  get:
         empty_value_removes       reopenings    model
         values_have_24_bits       values        differs",
    );
}

#[test]
#[ignore = "slow"]
fn conformance_detects_retained_pointers_and_shared_buffers() {
    assert_found(
        "open_keeps_the_pointer   reopenings    No such file
         write_keeps_the_pointer  reopenings    get:
         reads_share_a_buffer     nested-reads  end of its visit
         threads_share_a_buffer   paused-scans  end of its visit",
    );
}

#[test]
#[ignore = "slow"]
fn conformance_detects_thread_safety_bugs() {
    assert_found(
        "write_needs_one_thread           any-thread               not permitted
         release_needs_its_thread         any-thread               SIGKILL
         write_fails_beside_sync          overlap                  busy
         late_write_fails_beside_sync     overlap-after-megabytes  busy
         sync_fails_beside_write          overlap                  busy
         view_fails_beside_sync           overlap                  busy
         get_fails_beside_sync            overlap                  busy
         release_crashes_beside_sync      overlap                  SIGKILL
         used_bytes_crashes_beside_write  overlap                  SIGKILL
         release_crashes_beside_release   many-views               SIGKILL
         get_fails_beside_get             readers                  busy
         write_fails_beside_scan          paused-scans             busy
         view_has_one_reader              paused-scans             busy
         databases_share_a_global         databases                open again",
    );
}

#[test]
#[ignore = "slow"]
fn conformance_detects_mishandled_io_errors() {
    assert_found(
        "failed_write_stays           full-disk      after a failed write
         failed_sync_is_not_repeated  full-disk      after a restart
         sync_ignores_a_full_disk     full-disk      after a restart
         sync_ignores_errors          failing-syncs  ignores errors
         late_sync_ignores_errors     failing-syncs  ignores errors",
    );
}

#[test]
#[ignore = "slow"]
fn conformance_detects_bugs_in_open_and_close() {
    assert_found(
        "open_starts_empty      reopenings  open again
         open_removes_the_lock  reopenings  LOCK
         open_needs_a_close     kills       open:
         open_is_not_atomic     kills       recovered
         close_frees_nothing    reopenings  still open",
    );
}

#[test]
#[ignore = "slow"]
fn conformance_detects_incomplete_and_non_atomic_writes() {
    assert_found(
        "removal_leaves_an_empty_value  reopenings             differs
         write_counts_in_16_bits        batches                lacks
         write_ends_at_64_mib           batches                lacks
         write_is_not_atomic            kills                  kill -9
         large_write_is_not_atomic      kills-after-megabytes  kill -9
         sync_sees_half_a_write         kills                  model
         full_buffer_drops_the_file     kills-after-megabytes  recovered",
    );
}

#[test]
#[ignore = "slow"]
fn conformance_detects_syncs_that_leave_data_volatile() {
    assert_found(
        "sync_does_nothing              failing-syncs          syncs nothing
         sync_ends_after_100_calls      kills                  recovered
         sync_ends_after_a_restart      kills                  recovered
         sync_ends_after_64_mib         kills-after-megabytes  recovered
         sync_forgets_writes_beside_it  kills                  recovered",
    );
}

#[test]
#[ignore = "slow"]
fn conformance_detects_snapshots_that_change_expire_or_are_limited_in_number() {
    assert_found(
        "view_changes                  basics      old snapshot
         views_end_at_1024             many-views  Too many
         view_ends_after_10000_writes  old-views   model
         view_ends_after_100_syncs     old-views   model
         view_ends_after_64_mib        old-views   model",
    );
}

#[test]
#[ignore = "slow"]
fn conformance_detects_bugs_in_get_and_scan() {
    assert_found(
        "missing_key_is_an_error      basics        No such file
         get_takes_the_next_key       binary-keys   get:
         get_fails_in_a_visitor       nested-reads  deadlock avoided
         scan_fails_in_a_visitor      nested-reads  deadlock avoided
         scan_ignores_a_stop          stops         number of entries
         scan_only_ascends            stops         scan:
         scan_skips_its_start         binary-keys   scan
         scan_includes_its_end        binary-keys   scan
         scan_refuses_an_empty_start  basics        Invalid
         scan_cuts_a_long_start       longest-keys  scan
         scan_cuts_a_long_end         longest-keys  scan
         scan_ends_early              batches       lacks",
    );
}

#[test]
#[ignore = "slow"]
fn conformance_detects_bugs_in_optional_methods() {
    assert_found(
        "scrub_view_changes           optional-methods  scrub view
         used_bytes_exceed_the_files  optional-methods  in use
         count_is_wrong               optional-methods  are counted
         count_ignores_its_view       overlap           are counted",
    );
}

#[test]
#[ignore = "needs root and FUSE"]
fn conformance_detects_an_engine_that_does_not_sync_large_files() {
    let output = conformance("sync_skips_large_files", "--case power-losses", &[]);
    let printed = text(&output);
    match printed.split_once("unsupported here: ") {
        Some((_, why)) => varve_testing::skip::unsupported(why.lines().next().unwrap()),
        None => assert!(printed.contains("times power loss: "), "{printed}"),
    }
}
