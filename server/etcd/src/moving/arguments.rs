//! The command line of `move`.

use std::ffi::{OsStr, OsString};
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use varve_client::url_list;
use varve_engine::engines::registry;
use varve_migrate::connection::{
    ConnectionFlags, DEFAULT_ENDPOINT, SettingsError, text_or_variable,
};
use varve_migrate::in_place::EtcdDir;
use varve_types::parse_duration;

/// The path of this process's executable, which stays valid after the file has been replaced.
pub(super) const OWN_PROGRAM: &str = "/proc/self/exe";

/// Replaces a running etcd by Varve, on the same hosts and with the same flags.
#[derive(Parser)]
#[command(bin_name = "varve-etcd move", disable_help_subcommand = true)]
pub(super) struct MoveCli {
    #[command(subcommand)]
    pub(super) command: MoveCommand,
    #[command(flatten, next_help_heading = "The connection to etcd")]
    pub(super) access: AccessArgs,
}

#[derive(Subcommand)]
pub(super) enum MoveCommand {
    /// Checks and copies the member of a systemd unit; replaces it by Varve after the switch
    Prepare(PrepareArgs),
    /// Names all that would not carry over from this host's member; changes nothing
    Check(HostArgs),
    /// Copies this host's member while it serves; succeeds after the switch, when Varve may replace it
    Copy {
        #[command(flatten)]
        host: HostArgs,
        /// Storage engine of the new member, or the path of its shared library
        #[arg(long, default_value = registry::default_name(), value_parser = registry::named)]
        engine: &'static str,
    },
    /// Ends etcd's writes, lets the copies on all hosts finish, and waits until Varve serves
    Switch {
        /// Time after which etcd takes writes again if a copy has not finished [default: 3s, and more if
        /// etcd's writes are slow]
        #[arg(long, value_parser = parse_duration)]
        timeout: Option<Duration>,
        /// Time to wait until Varve serves; 0 returns at once [default: 30s more than the timeout after
        /// `move prepare`, and 0 after `move copy`]
        #[arg(long, value_parser = parse_duration)]
        wait: Option<Duration>,
    },
    /// Lets etcd take writes again, unless Varve has taken one
    Undo(UndoArgs),
    /// Ends etcd's writes and saves its last state, for `varve import` on other hosts
    Snapshot {
        /// File to write
        #[arg(long, value_name = "FILE")]
        to: PathBuf,
    },
    /// A part of `check` that needs a process of its own
    #[command(hide = true)]
    Rehearse(RehearsalArgs),
    /// Prints the quota that etcd's flags give Varve
    #[command(hide = true)]
    Quota(HostArgs),
}

#[derive(Args)]
pub(super) struct AccessArgs {
    /// Client URLs of members, without a proxy before them [default: 127.0.0.1:2379]
    #[arg(long, global = true, value_name = "URLS")]
    endpoints: Option<String>,
    #[command(flatten)]
    flags: ConnectionFlags,
}

/// The settings of the connection to etcd.
#[derive(Clone)]
pub(super) struct Access {
    pub(super) endpoints: String,
    /// The endpoints that the user gave. `endpoints` may have those of other members instead.
    pub(super) given: Vec<String>,
    pub(super) flags: ConnectionFlags,
}

impl AccessArgs {
    /// Completes the flags from the environment.
    pub(super) fn complete(self) -> Result<Access, SettingsError> {
        let endpoints = text_or_variable(self.endpoints, "ENDPOINTS");
        let endpoints = endpoints.as_deref().unwrap_or(DEFAULT_ENDPOINT);
        Ok(Access {
            endpoints: url_list::plain(endpoints),
            given: url_list::split(endpoints),
            flags: self.flags.complete(endpoints)?,
        })
    }
}

#[derive(Args)]
pub(super) struct PrepareArgs {
    /// The unit of systemd that runs etcd
    #[arg(long, value_name = "NAME", default_value = "etcd")]
    pub(super) unit: String,
    /// Stay until Varve serves, instead of going on in the background once the copy is ready
    #[arg(long)]
    pub(super) foreground: bool,
}

#[derive(Args)]
pub(super) struct RehearsalArgs {
    #[command(flatten)]
    pub(super) host: HostArgs,
    /// The engine of the copy
    #[arg(long)]
    pub(super) engine: Option<String>,
    /// The number of keys in the layout of etcd's --experimental-enable-v2v3
    #[arg(long)]
    pub(super) v2v3_keys: usize,
    /// A peer URL of this member
    #[arg(long)]
    pub(super) own_url: Vec<String>,
    /// A peer URL of another member
    #[arg(long)]
    pub(super) other_url: Vec<String>,
}

#[derive(Args, Clone)]
pub(super) struct HostArgs {
    /// Data directory of etcd on this host
    #[arg(long, value_name = "PATH")]
    pub(super) data_dir: PathBuf,
    /// Directory of etcd's log, if it is not in the data directory
    #[arg(long, value_name = "PATH")]
    pub(super) wal_dir: Option<OsString>,
    /// Flags that Varve will get in addition to those of the running etcd; with --data-dir or --config-file
    /// among them, instead of those
    #[arg(last = true)]
    pub(super) flags: Vec<String>,
}

impl HostArgs {
    pub(super) fn dir(&self) -> EtcdDir {
        EtcdDir {
            path: self.data_dir.clone(),
            wal_dir: given_path(&self.wal_dir),
        }
    }
}

#[derive(Args)]
pub(super) struct UndoArgs {
    /// Data directory on this host, if Varve has started with it
    #[arg(long, value_name = "PATH")]
    pub(super) data_dir: Option<PathBuf>,
    /// Directory of the log, if it is not in the data directory
    #[arg(long, value_name = "PATH", requires = "data_dir")]
    pub(super) wal_dir: Option<OsString>,
    /// Shell command that starts etcd, once it has its files back
    #[arg(long, value_name = "COMMAND", requires = "data_dir")]
    pub(super) start: Option<String>,
    /// Confirm that no cluster has taken a write after the snapshot of `move snapshot`, and that none runs with it
    #[arg(long)]
    pub(super) snapshot_unused: bool,
}

/// Returns the path that a flag gives. As in etcd, an empty value counts as unset.
pub(super) fn given_path(flag: &Option<OsString>) -> Option<PathBuf> {
    flag.as_ref().filter(|it| !it.is_empty()).map(PathBuf::from)
}

/// Returns the argument `--name=value`.
pub(super) fn flag(name: &str, value: impl AsRef<OsStr>) -> OsString {
    let mut flag = OsString::from(format!("--{name}="));
    flag.push(value);
    flag
}
