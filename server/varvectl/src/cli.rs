//! The command line, with etcdctl's commands and flags.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::time::Duration;

use clap::{Arg, ArgAction, Args, Parser, Subcommand};

use crate::backup::follow::FollowArgs;
use crate::commands::auth::AuthCommand;
use crate::commands::cert::CertArgs;
use crate::commands::check::CheckCommand;
use crate::commands::cluster_version::ClusterVersionArgs;
use crate::commands::completion::CompletionArgs;
use crate::commands::history::HistoryArgs;
use crate::commands::inspect::InspectCommand;
use crate::commands::make_mirror::MirrorArgs;
use crate::commands::role::RoleCommand;
use crate::commands::top::TopArgs;
use crate::commands::user::UserCommand;
use crate::go_format::{parse_bool, parse_duration, parse_int};
use crate::time::parse_time;
use crate::tls::TlsFlags;

/// A simple command line client for varve.
#[derive(Debug, Parser)]
#[command(
    name = "varvectl",
    version,
    disable_version_flag = true,
    infer_subcommands = true,
    args_override_self = true,
    arg_required_else_help = true,
    after_help = "Every global flag can also be given as VARVECTL_<FLAG> or ETCDCTL_<FLAG>, \
        for example VARVECTL_ENDPOINTS.\n\n\
        The commands of etcd 2 (set, mk, mkdir, ls, rm, cluster-health, exec-watch and others) work \
        too. VARVECTL_API=2 selects the old form of get, watch and member, and lists them all."
)]
pub(crate) struct CtlCli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: CtlCommand,
}

/// Flags of every command. Missing ones are read from the environment.
#[derive(Debug, Default, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Global {
    /// Client addresses of the nodes, or unix://PATH [default: 127.0.0.1:2379]
    #[arg(long, global = true, value_delimiter = ',', value_name = "HOST:PORT")]
    pub(crate) endpoints: Option<Vec<String>>,
    /// Domain name to query for SRV records describing cluster endpoints
    #[arg(short, long, global = true, value_name = "DOMAIN")]
    pub(crate) discovery_srv: Option<String>,
    /// Service name to query when using DNS discovery
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) discovery_srv_name: Option<String>,
    /// Name server for SRV records, instead of those in /etc/resolv.conf
    #[arg(long, global = true, value_name = "IP:PORT")]
    pub(crate) discovery_dns: Option<SocketAddr>,
    /// Output format: fields, json, protobuf, simple or table [default: simple]
    #[arg(short, long, global = true, value_name = "FORMAT")]
    pub(crate) write_out: Option<String>,
    /// Print byte strings as hex encoded strings
    #[arg(long, global = true, optional_switch())]
    pub(crate) hex: Option<bool>,
    /// Timeout for a command, including retries [default: 8s, as etcdctl 5s]
    #[arg(long, global = true, value_parser = parse_duration, allow_hyphen_values = true)]
    pub(crate) command_timeout: Option<Duration>,
    /// Timeout for connecting to one node [default: 2s]
    #[arg(long, global = true, value_parser = parse_duration, allow_hyphen_values = true)]
    pub(crate) dial_timeout: Option<Duration>,
    /// Ping a silent node after this long [default: 2s]
    #[arg(long, global = true, value_parser = parse_duration, allow_hyphen_values = true)]
    pub(crate) keepalive_time: Option<Duration>,
    /// Close the connection if a ping stays unanswered for this long [default: 6s]
    #[arg(long, global = true, value_parser = parse_duration, allow_hyphen_values = true)]
    pub(crate) keepalive_timeout: Option<Duration>,
    #[command(flatten)]
    pub(crate) tls: TlsFlags,
    /// The user, with or without a password. A missing one is asked for
    #[arg(long, global = true, value_name = "NAME[:PASSWORD]")]
    pub(crate) user: Option<String>,
    /// Password of the user, if --user does not include it
    #[arg(long, global = true)]
    pub(crate) password: Option<String>,
    /// Longest request in bytes; 0 for the default of 512 MiB
    #[arg(long, global = true, value_name = "BYTES")]
    pub(crate) max_request_bytes: Option<usize>,
    /// No effect: replies of any length arrive in parts (for scripts written for etcdctl)
    #[arg(long, global = true, hide = true)]
    max_recv_bytes: Option<usize>,
    /// No effect: errors say what failed (for scripts written for etcdctl)
    #[arg(long, global = true, hide = true, optional_switch())]
    debug: Option<bool>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum CtlCommand {
    /// Gets the key or a range of keys
    Get(GetArgs),
    /// Puts the given key into the store; a missing value is read from standard input
    Put(PutArgs),
    /// Removes the specified key or range of keys [key, range_end)
    Del(DelArgs),
    /// Processes all the requests in one transaction, read from standard input
    Txn(TxnArgs),
    /// Compacts the event history
    // The short forms could also mean `completion`.
    #[command(aliases = ["compact", "comp", "com", "co"])]
    Compaction(CompactionArgs),
    /// Lists the versions of a key that are not compacted, newest first
    History(HistoryArgs),
    /// Watches events on keys or prefixes
    Watch(WatchArgs),
    /// Lease related commands
    #[command(subcommand)]
    Lease(LeaseCommand),
    /// Acquires a named lock, and holds it until a signal comes or the command has ended
    Lock(LockArgs),
    /// Observes and participates in leader election
    Elect(ElectArgs),
    /// Endpoint related commands
    #[command(subcommand_required = true, arg_required_else_help = true)]
    Endpoint(EndpointArgs),
    /// Alarm related commands
    #[command(subcommand)]
    Alarm(AlarmCommand),
    /// Returns the members' free space to the file system while they serve
    Defrag(DefragArgs),
    /// Prints the number of keys and bytes under a prefix, by path component
    Space(SpaceArgs),
    /// Shows members, load, space and changes of the cluster, and renews them until q is pressed
    Top(TopArgs),
    /// Membership related commands
    #[command(subcommand)]
    Member(MemberCommand),
    /// Shows the cluster version, or holds it back so that members can go back after an upgrade
    ClusterVersion(ClusterVersionArgs),
    /// Transfers leadership to another node in the cluster
    MoveLeader(MoveLeaderArgs),
    /// Enable or disable authentication
    #[command(subcommand)]
    Auth(AuthCommand),
    /// User related commands
    #[command(subcommand)]
    User(UserCommand),
    /// Role related commands
    #[command(subcommand)]
    Role(RoleCommand),
    /// Manages node snapshots
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
    /// Shows and checks the files of a stopped node or of a backup, without changing them
    #[command(subcommand)]
    Inspect(InspectCommand),
    /// Makes a mirror at the destination cluster, and keeps it up to date
    MakeMirror(MirrorArgs),
    /// Commands for checking properties of the cluster
    #[command(subcommand)]
    Check(CheckCommand),
    /// Creates a certificate authority, and certificates for members and clients
    #[command(subcommand_required = true, arg_required_else_help = true)]
    Cert(CertArgs),
    /// Prints a script that completes commands and flags in a shell
    Completion(CompletionArgs),
    /// Prints the version of varvectl
    Version,
}

impl CtlCommand {
    /// Returns whether the command works without a node, and so without its certificates.
    pub(crate) fn is_local(&self) -> bool {
        match self {
            Self::Cert(_) | Self::Completion(_) | Self::Inspect(_) | Self::Version => true,
            Self::Snapshot(command) => !matches!(
                command,
                SnapshotCommand::Save(_) | SnapshotCommand::Follow(_)
            ),
            _ => false,
        }
    }

    /// Returns whether the command prints something else than messages of etcd's API.
    pub(crate) fn lacks_protobuf(&self) -> bool {
        match self {
            Self::Endpoint(_) | Self::History(_) | Self::Inspect(_) => true,
            Self::ClusterVersion(_) | Self::Space(_) => true,
            Self::Snapshot(command) => matches!(command, SnapshotCommand::Status(_)),
            _ => false,
        }
    }
}

/// The forms of Go's flags, for `#[arg(...)]`.
pub(crate) trait GoFlag: Into<Arg> {
    /// Takes `--x`, `--x=true` or `--x=false`, and has no default.
    fn optional_switch(self) -> Arg {
        self.into()
            .action(ArgAction::Set)
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true")
            .value_parser(parse_bool)
            .value_name("BOOL")
    }

    /// Takes the same forms, and has a default.
    fn switch(self, is_on: bool) -> Arg {
        self.optional_switch()
            .default_value(if is_on { "true" } else { "false" })
            .hide_default_value(!is_on)
    }
}

impl GoFlag for Arg {}

/// Declares arguments: first the switches that are off by default, then the others.
macro_rules! switches {
    ($(#[$outer:meta])* $name:ident { $($(#[doc = $doc:literal])+ $switch:ident),+ $(,)? }
     $({ $($fields:tt)* })?) => {
        $(#[$outer])*
        #[derive(Debug, Default, clap::Args)]
        pub(crate) struct $name {
            $($(#[doc = $doc])+
            #[arg(long, switch = false)]
            pub(crate) $switch: bool,)+
            $($($fields)*)?
        }
    };
}

pub(crate) use switches;

switches! {
    /// Arguments of `get`.
    GetArgs {
        /// Get keys with matching prefix
        prefix,
        /// Get keys that are greater than or equal to the given key using byte compare
        from_key,
        /// Get only the keys
        keys_only,
        /// Get only the count
        count_only,
        /// Only write values when using the "simple" output format
        print_value_only,
    } {
        /// Linearizable(l) or Serializable(s)
        #[arg(long, default_value = "l")]
        pub(crate) consistency: String,
        /// Order of results; ASCEND or DESCEND (ASCEND by default)
        #[arg(long, default_value = "")]
        pub(crate) order: String,
        /// Sort target; CREATE, KEY, MODIFY, VALUE, or VERSION
        #[arg(long, default_value = "")]
        pub(crate) sort_by: String,
        /// Maximum number of results
        #[arg(long, default_value = "0", value_parser = parse_int, allow_hyphen_values = true)]
        pub(crate) limit: i64,
        /// Specify the kv revision
        #[arg(long, default_value = "0", value_parser = parse_int, allow_hyphen_values = true)]
        pub(crate) rev: i64,
        /// Read the past: a time such as 2026-12-24T18:00:00Z, or -10m for ten minutes ago
        #[arg(long, value_parser = parse_time, allow_hyphen_values = true, value_name = "TIME")]
        pub(crate) at: Option<i64>,
        /// Minimum create revision
        #[arg(long, default_value = "0", value_parser = parse_int, allow_hyphen_values = true)]
        pub(crate) min_create_rev: i64,
        /// Maximum create revision
        #[arg(long, default_value = "0", value_parser = parse_int, allow_hyphen_values = true)]
        pub(crate) max_create_rev: i64,
        /// Minimum modification revision
        #[arg(long, default_value = "0", value_parser = parse_int, allow_hyphen_values = true)]
        pub(crate) min_mod_rev: i64,
        /// Maximum modification revision
        #[arg(long, default_value = "0", value_parser = parse_int, allow_hyphen_values = true)]
        pub(crate) max_mod_rev: i64,
        /// The key, or the start and end of a range
        #[arg(value_name = "KEY [RANGE_END]")]
        pub(crate) args: Vec<OsString>,
    }
}

switches! {
    /// Arguments of `put`.
    PutArgs {
        /// Return the previous key-value pair before modification
        prev_kv,
        /// Updates the key using its current value
        ignore_value,
        /// Updates the key using its current lease
        ignore_lease,
    } {
        /// Lease ID (in hexadecimal) to attach to the key
        #[arg(long, default_value = "0", allow_hyphen_values = true)]
        pub(crate) lease: String,
        /// The key and its value
        #[arg(value_name = "KEY [VALUE]")]
        pub(crate) args: Vec<OsString>,
    }
}

switches! {
    /// Arguments of `del`.
    DelArgs {
        /// Delete keys with matching prefix
        prefix,
        /// Return deleted key-value pairs
        prev_kv,
        /// Delete keys that are greater than or equal to the given key using byte compare
        from_key,
        /// Delete range of keys
        range,
    } {
        /// The key, or the start and end of a range
        #[arg(value_name = "KEY [RANGE_END]")]
        pub(crate) args: Vec<OsString>,
    }
}

/// Arguments of `txn`.
#[derive(Debug, Args)]
pub(crate) struct TxnArgs {
    /// Input transaction in interactive mode
    #[arg(short, long, switch = false)]
    pub(crate) interactive: bool,
    #[arg(hide = true)]
    pub(crate) args: Vec<OsString>,
}

switches! {
    /// Arguments of `compaction`.
    CompactionArgs {
        /// Wait for compaction to physically remove all old revisions
        physical,
    } {
        /// The revision
        #[arg(value_name = "REVISION", allow_negative_numbers = true)]
        pub(crate) args: Vec<String>,
    }
}

switches! {
    /// Flags and keys of a watch, for the command line and for a line of `watch -i`.
    WatchTarget {
        /// Watch on a prefix
        prefix,
        /// Get the previous key-value pair before the event happens
        prev_kv,
        /// Get periodic watch progress notification from server
        progress_notify,
    } {
        /// Revision to start watching
        #[arg(long, default_value = "0", value_parser = parse_int, allow_hyphen_values = true)]
        pub(crate) rev: i64,
        /// The key or prefix, or the start and end of a range
        #[arg(value_name = "KEY [RANGE_END]")]
        pub(crate) args: Vec<OsString>,
        /// A command to run for each event
        #[arg(last = true, value_name = "COMMAND")]
        pub(crate) command: Vec<OsString>,
    }
}

/// Arguments of `watch`.
#[derive(Debug, Args)]
pub(crate) struct WatchArgs {
    /// Interactive mode
    #[arg(short, long, switch = false)]
    pub(crate) interactive: bool,
    #[command(flatten)]
    pub(crate) target: WatchTarget,
}

#[derive(Debug, Subcommand)]
pub(crate) enum LeaseCommand {
    /// Creates leases
    Grant {
        /// Seconds that the lease lives without being renewed
        #[arg(value_name = "TTL", allow_negative_numbers = true)]
        args: Vec<String>,
    },
    /// Revokes leases
    Revoke {
        /// The lease's id in hex
        #[arg(value_name = "LEASE_ID")]
        args: Vec<String>,
    },
    /// Get lease information
    Timetolive(LeaseTimeToLiveArgs),
    /// List all active leases
    List(Ignored),
    /// Keeps leases alive (renew)
    KeepAlive(LeaseKeepAliveArgs),
}

switches! {
    /// Arguments of `lease timetolive`.
    LeaseTimeToLiveArgs {
        /// Get keys attached to this lease
        keys,
    } {
        /// The lease's id in hex
        #[arg(value_name = "LEASE_ID")]
        pub(crate) args: Vec<String>,
    }
}

switches! {
    /// Arguments of `lease keep-alive`.
    LeaseKeepAliveArgs {
        /// Resets the keep-alive time to its original value and exits immediately
        once,
    } {
        /// The lease's id in hex
        #[arg(value_name = "LEASE_ID")]
        pub(crate) args: Vec<String>,
    }
}

/// Arguments of `lock`.
#[derive(Debug, Args)]
pub(crate) struct LockArgs {
    /// Seconds after which the lock is released if this program dies
    #[arg(long, default_value = "10")]
    pub(crate) ttl: u64,
    /// The lock's name
    pub(crate) name: Option<OsString>,
    /// A command to run while the lock is held. It finds the lock's key in ETCD_LOCK_KEY and the
    /// fencing token in ETCD_LOCK_REV
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    pub(crate) command: Vec<OsString>,
}

/// Arguments of `elect`.
#[derive(Debug, Args)]
pub(crate) struct ElectArgs {
    /// Observation mode
    #[arg(short, long, switch = false)]
    pub(crate) listen: bool,
    /// The election's name, and the value that others see while this program leads
    #[arg(value_name = "NAME [PROPOSAL]")]
    pub(crate) args: Vec<OsString>,
}

#[derive(Debug, Clone, Copy, Subcommand)]
pub(crate) enum AlarmCommand {
    /// Lists all alarms
    List,
    /// Disarms all alarms
    Disarm,
}

/// Arguments of `endpoint`.
#[derive(Debug, Args)]
pub(crate) struct EndpointArgs {
    /// Use all endpoints from the cluster member list
    #[arg(long, global = true, switch = false)]
    pub(crate) cluster: bool,
    #[command(subcommand)]
    pub(crate) command: EndpointCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum EndpointCommand {
    /// Checks the healthiness of endpoints specified in `--endpoints` flag
    Health(Ignored),
    /// Prints out the status of endpoints specified in `--endpoints` flag
    Status(Ignored),
    /// Prints the KV history hash for each endpoint in --endpoints
    Hashkv(HashKvArgs),
}

/// Arguments of `endpoint hashkv`.
#[derive(Debug, Args)]
pub(crate) struct HashKvArgs {
    /// Maximum revision to hash (default: all revisions)
    #[arg(long, default_value = "0", value_parser = parse_int, allow_hyphen_values = true)]
    pub(crate) rev: i64,
    #[arg(hide = true)]
    pub(crate) args: Vec<OsString>,
}

switches! {
    /// Arguments of `defrag`.
    DefragArgs {
        /// Use all endpoints from the cluster member list
        cluster,
    } {
        #[arg(hide = true)]
        pub(crate) args: Vec<OsString>,
    }
}

/// Arguments of `space`.
#[derive(Debug, Args)]
pub(crate) struct SpaceArgs {
    /// Number of path components to list
    #[arg(long, default_value = "1", value_parser = parse_int, allow_hyphen_values = true)]
    pub(crate) depth: i64,
    /// Separator of path components
    #[arg(long, default_value = "/")]
    pub(crate) separator: OsString,
    /// Common prefix of the keys [default: all keys]
    #[arg(value_name = "PREFIX")]
    pub(crate) args: Vec<OsString>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// Adds a member into the cluster
    Add(MemberAddArgs),
    /// Removes a member from the cluster
    Remove(MemberIdArgs),
    /// Updates a member in the cluster
    Update(MemberUpdateArgs),
    /// Promotes a non-voting member in the cluster
    Promote(MemberIdArgs),
    /// Lists all members in the cluster
    List(MemberListArgs),
}

/// Arguments of `member add`.
#[derive(Debug, Default, Args)]
pub(crate) struct MemberAddArgs {
    /// The new member stays a raft learner until `member promote`; otherwise it gets its vote
    /// when it has caught up
    #[arg(long, switch = false)]
    pub(crate) learner: bool,
    /// Comma separated peer URLs for the new member
    #[arg(long, default_value = "")]
    pub(crate) peer_urls: String,
    /// The member's name
    #[arg(value_name = "NAME")]
    pub(crate) args: Vec<String>,
}

/// Arguments of `member update`.
#[derive(Debug, Args)]
pub(crate) struct MemberUpdateArgs {
    /// Comma separated peer URLs for the updated member
    #[arg(long, default_value = "")]
    pub(crate) peer_urls: String,
    /// The member's id in hex
    #[arg(value_name = "MEMBER_ID")]
    pub(crate) args: Vec<String>,
}

/// Arguments of `member remove` and `member promote`.
#[derive(Debug, Args)]
pub(crate) struct MemberIdArgs {
    /// The member's id in hex
    #[arg(value_name = "MEMBER_ID")]
    pub(crate) args: Vec<String>,
}

/// Arguments of `move-leader`.
#[derive(Debug, Args)]
pub(crate) struct MoveLeaderArgs {
    /// Id in hex of the new leader
    #[arg(value_name = "TRANSFEREE_ID")]
    pub(crate) args: Vec<String>,
}

/// Arguments of `member list`.
#[derive(Debug, Args)]
pub(crate) struct MemberListArgs {
    /// Linearizable(l) or Serializable(s)
    #[arg(long, default_value = "l")]
    pub(crate) consistency: String,
    #[arg(hide = true)]
    pub(crate) args: Vec<OsString>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    /// Stores a snapshot of one node to a given file or pipe
    Save(SnapshotSaveArgs),
    /// Saves all changes of a cluster to a directory, until it is stopped
    Follow(FollowArgs),
    /// Gets status of a given snapshot file, or of the directory of `follow`
    Status(SnapshotFileArgs),
    /// Restores a snapshot to a new data directory
    Restore(SnapshotRestoreArgs),
}

/// Arguments of `snapshot save`.
#[derive(Debug, Args)]
pub(crate) struct SnapshotSaveArgs {
    /// Save only the changes since this snapshot, which may be incremental itself
    #[arg(long, value_name = "OLDER_FILE")]
    pub(crate) since: Option<OsString>,
    /// The snapshot file
    #[arg(value_name = "FILENAME")]
    pub(crate) args: Vec<OsString>,
}

/// Arguments of `snapshot status`.
#[derive(Debug, Args)]
pub(crate) struct SnapshotFileArgs {
    /// The snapshot file
    #[arg(value_name = "FILENAME")]
    pub(crate) args: Vec<OsString>,
}

switches! {
    /// Arguments of `snapshot restore`.
    SnapshotRestoreArgs {
        /// Accept a file in etcd's format with a missing or wrong checksum (required if copied
        /// from a data directory)
        skip_hash_check,
    } {
        /// Human-readable name for this member
        #[arg(long, default_value = "default")]
        pub(crate) name: String,
        /// Initial cluster configuration for restore bootstrap
        #[arg(long, default_value = "default=http://localhost:2380")]
        pub(crate) initial_cluster: String,
        /// Initial cluster token for the cluster during restore bootstrap
        #[arg(long, default_value = "etcd-cluster")]
        pub(crate) initial_cluster_token: String,
        /// List of this member's peer URLs to advertise to the rest of the cluster
        #[arg(long, default_value = "http://localhost:2380")]
        pub(crate) initial_advertise_peer_urls: String,
        /// Path to the data directory [default: NAME.varve]
        #[arg(long)]
        pub(crate) data_dir: Option<OsString>,
        /// Path to the directory of the log, if the node has a --wal-dir
        #[arg(long)]
        pub(crate) wal_dir: Option<OsString>,
        /// How much to increase the revision, so that clients never see an old revision
        /// with new contents; 0 keeps the revision and history of the snapshot
        #[arg(long, default_value = "1000000000", value_parser = parse_int, allow_hyphen_values = true)]
        pub(crate) bump_revision: i64,
        /// Mark the new revision as compacted, so that watches from older revisions fail
        /// [default: true, or false if --bump-revision=0]
        #[arg(long, optional_switch())]
        pub(crate) mark_compacted: Option<bool>,
        /// Storage engine of the new data directory
        #[arg(long)]
        pub(crate) engine: Option<String>,
        /// From a directory, restore the end of this second: 2026-12-24T18:00:00Z, or -10m
        #[arg(long, value_parser = parse_time, allow_hyphen_values = true, value_name = "TIME")]
        pub(crate) at: Option<i64>,
        /// From a directory, restore this revision
        #[arg(long, value_parser = parse_int, conflicts_with = "at")]
        pub(crate) rev: Option<i64>,
        /// The full snapshot, then the incremental ones, oldest first; or the directory of `follow`
        #[arg(value_name = "FILENAME")]
        pub(crate) args: Vec<OsString>,
    }
}

/// Arguments that etcdctl accepts and ignores.
#[derive(Debug, Args)]
pub(crate) struct Ignored {
    #[arg(hide = true)]
    pub(crate) args: Vec<OsString>,
}
