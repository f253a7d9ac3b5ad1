//! The command line of `varve-bench torture`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use varve_harness::Error;
use varve_harness::duration::parse_duration;
use varve_harness::profile::ProfileArgs;

use crate::fault_kind::{FaultKind, parse_fault};

/// Maximum number of nodes. A larger cluster shows nothing new.
const MAX_NODES: usize = 9;

/// Arguments of `torture`.
#[derive(Debug, Clone, Args)]
pub struct TortureArgs {
    /// Random seed for the order of the faults and the clients' requests. Unless --cloud, --rtt, --sync-time,
    /// --disk-rate or --disk-iops is given, it also picks the simulated network and disk speeds.
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// How long to inject faults: 10s, 1m30s, 500ms, or seconds. A run of 5m or more without --varve-arg and
    /// --engines also fails if no node ran a required code path, such as a snapshot install.
    #[arg(long, default_value = "1m", value_parser = parse_duration)]
    pub(crate) duration: Duration,
    /// Members of the cluster.
    #[arg(long, default_value_t = 3)]
    pub(crate) nodes: usize,
    /// Clients; each waits for an answer before its next request.
    #[arg(long, default_value_t = 8)]
    pub(crate) clients: usize,
    /// Inflict only this kind of fault, named as in the result table, such as "kill -9" or
    /// "power loss of all". Repeatable.
    #[arg(long, value_name = "KIND", value_parser = parse_fault)]
    pub(crate) fault: Vec<FaultKind>,
    #[command(flatten)]
    pub(crate) profile: ProfileArgs,
    /// Do without network namespaces, mounts and power loss, even as root.
    #[arg(long)]
    pub(crate) no_root: bool,
    /// The node binary [default: `varve` beside this binary].
    #[arg(long, value_name = "PATH")]
    pub(crate) varve: Option<PathBuf>,
    /// An extra argument for each node. Repeatable.
    #[arg(long, value_name = "ARG", allow_hyphen_values = true)]
    pub(crate) varve_arg: Vec<String>,
    /// The storage engines, assigned to the members round-robin, as --engine of the node takes them:
    /// btree,./rocksdb.so,./mine.so [default: that of the node].
    #[arg(long, value_name = "ENGINE", value_delimiter = ',')]
    pub(crate) engines: Vec<String>,
    /// Folder for the nodes' temporary files [default: the system's].
    #[arg(long, value_name = "PATH")]
    pub(crate) dir: Option<PathBuf>,
    /// Keep the nodes' logs and print their folder. A run that fails always does.
    #[arg(long)]
    pub(crate) keep: bool,
    /// Print each fault on standard error.
    #[arg(long)]
    pub(crate) verbose: bool,
    /// Write the results to this file.
    #[arg(long, value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
}

impl TortureArgs {
    /// Rejects invalid flag values.
    pub(crate) fn check(&self) -> Result<(), Error> {
        if !(3..=MAX_NODES).contains(&self.nodes) {
            let text =
                format!("--nodes must be from 3 to {MAX_NODES}, so that a minority can fail");
            return Err(Error::Usage(text));
        }
        if self.clients == 0 || self.duration.is_zero() {
            let text = "--clients and --duration must not be zero".to_owned();
            return Err(Error::Usage(text));
        }
        if self.wants_late_writes() && self.profile.conditions().slows_disks() {
            let name = FaultKind::LateWrite.name();
            return Err(Error::Usage(format!(
                "--fault {name:?} needs io_uring, which a slow disk refuses: add --sync-time 0 \
                 --disk-rate 0, and leave out --disk-iops"
            )));
        }
        Ok(())
    }

    pub(crate) fn wants_late_writes(&self) -> bool {
        self.fault.contains(&FaultKind::LateWrite)
    }

    /// Returns the arguments of a command line without the command's name.
    #[cfg(test)]
    pub(crate) fn of(words: &[&str]) -> Self {
        let command = Self::augment_args(clap::Command::new("torture").no_binary_name(true));
        clap::FromArgMatches::from_arg_matches(&command.get_matches_from(words)).unwrap()
    }
}
