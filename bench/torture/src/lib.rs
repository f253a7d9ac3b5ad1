//! Breaks a running cluster in every way that this machine allows, and checks the answers
//! that clients got.
//!
//! The nodes are real processes with real sockets and file systems. The seed decides which
//! fault comes when. The outcome also depends on the machine's timing, so a seed does not
//! replay a run exactly; `varve-sim` does that.
//!
//! A run has four parts:
//! - `cluster` owns the members: their processes, network, small disks, and a file
//!   system that loses unsynced data at a power loss (`varve-power`). A `profile` makes
//!   links and disks slower.
//! - `nemesis` inflicts one fault after another, each of a `fault_kind`.
//! - `clients`, `bulk` and `watchers` use the cluster meanwhile and write into one `record`.
//! - `verdict` checks the record at the end, with the checkers of `varve-sim`, and `report` prints
//!   the result, with the code paths that ran (`mechanisms`).
//!
//! This crate serves only Varve's own programs, so its items may change in any release.

mod args;
mod bulk;
mod clients;
mod cluster;
mod fault_kind;
mod mechanisms;
mod nemesis;
mod profile;
mod record;
mod report;
mod run;
mod tuning;
mod verdict;
mod watchers;

pub use args::TortureArgs;
pub use run::run;
