//! Skipping a test that cannot run on this machine.
//!
//! Cargo cannot report a skip at run time: a test that returns early is `ok`, and its output is
//! hidden. So these functions fail the test, unless a script lists skipped tests at its end, as
//! `.ci/slow` does. A test that may skip has `#[ignore]`, so that a plain `cargo test` skips
//! nothing.

use std::io::Write;

/// The environment variable that allows skips. A script sets it to 1 if it reports the `NOT TESTED`
/// lines that skipped tests print.
const LISTS_SKIPS: &str = "VARVE_TEST_LISTS_SKIPS";

/// Reports that the calling test lacks a program or a library. `.ci/tools` must install it.
#[track_caller]
pub fn missing(tool: &str) {
    report(&format!("{tool} is not installed"));
}

/// Reports that the user's rights or the kernel do not allow the calling test, or a part of it.
/// `.ci/skips` lists the reasons that CI expects.
#[track_caller]
pub fn unsupported(reason: &str) {
    report(&format!("unsupported here: {reason}"));
}

#[track_caller]
fn report(reason: &str) {
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("a thread without a name");
    let line = format!("NOT TESTED: {test}: {}\n", reason.replace('\n', " "));
    let is_listed = std::env::var_os(LISTS_SKIPS).is_some_and(|value| value == "1");
    assert!(is_listed, "{line}With .ci/slow, this is no failure.");
    // The test harness captures `eprintln!`, but not a direct write to standard error.
    let written = std::io::stderr().write_all(line.as_bytes());
    written.expect("standard error takes a line");
}
