//! `varve-bench`: measures Varve and etcd under load, compares storage engines, and breaks
//! clusters (`torture`).
//!
//! `bench/README.md` describes the commands. The modules, from the bottom up:
//!
//! - `tuning` has the timeouts and intervals, and `host` observes the machine.
//! - `workload` chooses requests and checks their answers.
//! - `drivers` speak the protocols of the systems under test, and have the loop of every connection.
//! - `generator` runs a phase of load on threads.
//! - `output` has the tables, the files of results and the data of each [`plot`].
//! - `runs` starts the clusters and child processes of a command, and runs its loads.
//! - `engines` has the storage engines that are measured without a node.
//! - `commands` has a module for each command, and `cli` calls them.
//! - `torture` is a crate of its own. It shares `varve-harness` with this one.
//!
//! Items that these docs hide serve Varve's other crates, and may change in any release.

mod cli;
mod commands;
mod drivers;
#[doc(hidden)]
pub mod engines;
mod generator;
mod host;
mod output;
pub mod plot;
#[doc(hidden)]
pub mod random;
mod runs;
mod tuning;
mod usage;
mod workload;

use std::process::ExitCode;

use tokio::runtime::Builder;
use varve_harness::Error;

#[doc(hidden)]
pub use output::table::{Table, grouped};

/// Runs the command on the command line. The exit code is 1 if it fails, finds a wrong answer, or
/// misses a goal, and 130 after Ctrl-C.
pub fn main() -> ExitCode {
    let runtime = Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Error::failed("cannot start the runtime", error));
    match runtime.and_then(|runtime| runtime.block_on(cli::run())) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("{}{error}", usage::ERROR_PREFIX);
            if matches!(error, Error::Interrupted) {
                return ExitCode::from(130);
            }
            // Ignore a failure here, because the command has just reported another error.
            let _ = output::results::note_failure(&error);
            ExitCode::FAILURE
        }
    }
}
