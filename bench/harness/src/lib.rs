//! The code that `varve-bench` and `varve-torture` share.
//!
//! - [`cluster`] starts the members of a cluster (Varve and etcd take the same flags), waits until
//!   they are healthy, and injects faults. A [`member`] signals and stops its process, which
//!   [`node`] owns.
//! - [`process`] starts a program with a log, and [`ports`] finds free ports for it.
//! - [`cgroup`] limits the memory, the reads or the writes of a process.
//! - [`http`] reads a node's `/health` and `/metrics`.
//! - [`profile`] has the flags for a slower network and slower disks. [`proxy`] and [`slow_disk`]
//!   simulate them, and [`conditions`] describes them in results.
//! - [`small_disk`] gives a node a disk that can run full.
//! - [`machine`] describes the hardware and the commit behind a result.
//! - [`speed_verdict`] decides whether a new build is better or worse.
//! - [`files`] makes temporary folders and writes results as JSON.
//! - [`warnings`] keeps the warnings that the results must repeat.
//! - [`interrupt`] ends a run at Ctrl-C.
//! - [`duration`] reads durations such as `1m30s` from the command line.
//!
//! This crate serves only Varve's own programs, so its items may change in any release.

pub mod cgroup;
pub mod cluster;
pub mod conditions;
pub mod duration;
pub mod error;
pub mod files;
pub mod http;
pub mod interrupt;
pub mod machine;
pub mod member;
pub mod node;
pub mod ports;
pub mod process;
pub mod profile;
pub mod proxy;
mod shell;
pub mod slow_disk;
pub mod small_disk;
pub mod speed_verdict;
mod tuning;
mod wait;
pub mod warnings;

pub use error::{Error, Result};
