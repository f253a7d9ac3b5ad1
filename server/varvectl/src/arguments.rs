//! The arguments of the commands that do not declare them in their own module.

use std::ffi::OsString;
use std::time::Duration;

use clap::{Args, Subcommand};
use varve_types::parse_duration;

use crate::backup::HistoryId;
use crate::backup::follow::FollowArgs;
use crate::flags::{GoFlag, switches};
use crate::go_format::parse_int;
use crate::time::parse_time;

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
        /// No effect: replies of any size are already streamed
        stream,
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
        /// Read the keys as of this revision; 0 for the newest
        #[arg(long, default_value = "0", value_parser = parse_int, allow_hyphen_values = true)]
        pub(crate) rev: i64,
        /// Read the keys as of a time, such as 2026-12-24T18:00:00Z, or -10m for ten minutes ago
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
    /// Read watch commands from standard input
    #[arg(short, long, switch = false)]
    pub(crate) interactive: bool,
    #[command(flatten)]
    pub(crate) target: WatchTarget,
}

#[derive(Debug, Subcommand)]
pub(crate) enum LeaseCommand {
    /// Creates leases
    Grant {
        /// Seconds until the lease expires unless it is renewed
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
    /// Print the election's leaders as they change, instead of campaigning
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
    /// Makes all but the named members leave the cluster if stopped within 10 minutes; takes peer
    /// URLs as endpoints
    Keep(MemberKeepArgs),
}

/// Arguments of `member keep`.
#[derive(Debug, Args)]
pub(crate) struct MemberKeepArgs {
    /// Succeed if no member answers
    #[arg(long, switch = false)]
    pub(crate) if_running: bool,
    /// The names of the members that stay
    #[arg(value_name = "NAME", required = true)]
    pub(crate) names: Vec<String>,
}

/// Arguments of `member add`.
#[derive(Debug, Default, Args)]
pub(crate) struct MemberAddArgs {
    /// The new member stays a raft learner until `member promote`; otherwise it is promoted once it
    /// has caught up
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
    /// The new leader's id in hex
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
    /// Continuously backs up a cluster to a directory until interrupted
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
    /// For a backup directory, fail if its newest restorable state is older than this, such as 5m
    #[arg(long, value_parser = parse_duration)]
    pub(crate) max_age: Option<Duration>,
    /// The snapshot file, or the directory of `follow`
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
        #[arg(long, default_value = "etcd-cluster", allow_hyphen_values = true)]
        pub(crate) initial_cluster_token: String,
        /// List of this member's peer URLs to advertise to the rest of the cluster
        #[arg(long, default_value = "http://localhost:2380")]
        pub(crate) initial_advertise_peer_urls: String,
        /// Path to the data directory [default: NAME.varve]
        #[arg(long)]
        pub(crate) data_dir: Option<OsString>,
        /// Path to the WAL directory, if the node uses --wal-dir
        #[arg(long)]
        pub(crate) wal_dir: Option<OsString>,
        /// How much to increase the revision, so that clients never see an old revision
        /// with new contents; 0 keeps the revision and history of the snapshot
        /// [default: 1000000000, or a multiple that skips all revisions in a backup directory]
        #[arg(long, value_parser = parse_int, allow_hyphen_values = true)]
        pub(crate) bump_revision: Option<i64>,
        /// Mark the new revision as compacted, so that watches from older revisions fail
        /// [default: true, or false if --bump-revision=0]
        #[arg(long, optional_switch())]
        pub(crate) mark_compacted: Option<bool>,
        /// No effect: the store is not bbolt (for scripts written for etcdutl)
        #[arg(long, hide = true)]
        initial_memory_map_size: Option<u64>,
        /// Storage engine of the new data directory, or the path of its shared library
        #[arg(long)]
        pub(crate) engine: Option<String>,
        /// From a backup directory, restore the state as of the end of this second: 2026-12-24T18:00:00Z, or
        /// -10m
        #[arg(long, value_parser = parse_time, allow_hyphen_values = true, value_name = "TIME")]
        pub(crate) at: Option<i64>,
        /// From a backup directory, restore this revision
        #[arg(long, value_parser = parse_int, conflicts_with = "at")]
        pub(crate) rev: Option<i64>,
        /// Id of the backup lineage to restore, if the directory has several (see `snapshot status`)
        #[arg(long, value_name = "ID")]
        pub(crate) history: Option<HistoryId>,
        /// The full snapshot, then the incremental ones, oldest first; or the directory of `follow`, or
        /// one of its files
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
