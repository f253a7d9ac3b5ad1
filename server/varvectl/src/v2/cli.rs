//! The command line of etcd 2's commands.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use varve_migrate::connection::path;
use varve_types::parse_duration;

use crate::flags::GoFlag;

/// A command line client for the API of etcd 2.
#[derive(Debug, Parser)]
#[command(
    name = "varvectl",
    disable_version_flag = true,
    args_override_self = true,
    arg_required_else_help = true,
    // The headings of etcdctl.
    help_template = "{about}\n\nUSAGE:\n  {usage}\n\nCOMMANDS:\n{subcommands}\n\n\
        GLOBAL OPTIONS:\n{options}\n  -v, --version\n          Print the version"
)]
pub(crate) struct OldCli {
    #[command(flatten)]
    pub(super) global: Global,
    #[command(subcommand)]
    pub(super) command: OldCommand,
}

/// Flags of every command.
#[derive(Debug, Args)]
pub(super) struct Global {
    /// Output cURL commands which can be used to reproduce the request
    #[arg(long, global = true)]
    pub(super) debug: bool,
    /// Don't synchronize cluster information before sending request
    #[arg(long, global = true)]
    pub(super) no_sync: bool,
    /// Output format: simple, extended or json
    #[arg(
        short,
        long,
        global = true,
        default_value = "simple",
        visible_alias = "write-out",
        visible_short_alias = 'w',
        value_name = "FORMAT"
    )]
    pub(super) output: String,
    /// Addresses in the cluster [default: 127.0.0.1:2379,127.0.0.1:4001]
    #[arg(short = 'C', long, global = true, visible_aliases = ["endpoint", "peers"],
          value_name = "URL,...")]
    pub(super) endpoints: Option<String>,
    /// Domain name to query for SRV records describing cluster endpoints
    #[arg(short = 'D', long, global = true, value_name = "DOMAIN")]
    pub(super) discovery_srv: Option<String>,
    /// Service name to query when using DNS discovery
    #[arg(long, global = true, value_name = "NAME")]
    pub(super) discovery_srv_name: Option<String>,
    /// Name server for SRV records, instead of those in /etc/resolv.conf
    #[arg(long, global = true, value_name = "IP:PORT")]
    pub(super) discovery_dns: Option<SocketAddr>,
    /// Accept SRV records describing endpoints without TLS [default: true]
    #[arg(long, global = true, optional_switch())]
    pub(super) insecure_discovery: Option<bool>,
    /// Identify HTTPS client using this SSL certificate file
    #[arg(long, global = true, value_parser = path(), value_name = "FILE")]
    pub(super) cert_file: Option<PathBuf>,
    /// Identify HTTPS client using this SSL key file
    #[arg(long, global = true, value_parser = path(), value_name = "FILE")]
    pub(super) key_file: Option<PathBuf>,
    /// Verify certificates of HTTPS-enabled servers using this CA bundle
    #[arg(long, global = true, value_parser = path(), value_name = "FILE")]
    pub(super) ca_file: Option<PathBuf>,
    /// User name and optional password; prompts if the password is omitted
    #[arg(short, long, global = true, value_name = "NAME[:PASSWORD]")]
    pub(super) username: Option<String>,
    /// Connection timeout per request
    #[arg(long, global = true, default_value = "2s", value_parser = parse_duration)]
    pub(super) timeout: Duration,
    /// Timeout for the command execution (except watch)
    #[arg(long, global = true, default_value = "5s", value_parser = parse_duration)]
    pub(super) total_timeout: Duration,
}

#[derive(Debug, Subcommand)]
pub(super) enum OldCommand {
    /// Copy the data of a running node to a new data directory
    Backup(BackupArgs),
    /// Check the health of the cluster
    ClusterHealth(HealthArgs),
    /// Make a new key with a given value
    Mk(MakeArgs),
    /// Make a new directory
    Mkdir(DirectoryArgs),
    /// Remove a key or a directory
    Rm(RemoveArgs),
    /// Remove the key if it is an empty directory or a key-value pair
    Rmdir(KeyArgs),
    /// Retrieve the value of a key
    Get(GetArgs),
    /// Retrieve a directory
    Ls(ListArgs),
    /// Set the value of a key
    Set(SetArgs),
    /// Create a new directory or update an existing directory TTL
    Setdir(DirectoryArgs),
    /// Update an existing key with a given value
    Update(UpdateArgs),
    /// Update an existing directory
    Updatedir(DirectoryArgs),
    /// Watch a key for changes
    Watch(V2WatchArgs),
    /// Watch a key for changes and exec an executable
    ExecWatch(ExecWatchArgs),
    /// Add, remove, update and list members
    #[command(subcommand)]
    Member(MemberCommand),
    /// Enable or disable authentication
    #[command(subcommand)]
    Auth(AuthCommand),
    /// Add, remove and change users
    #[command(subcommand)]
    User(UserCommand),
    /// Add, remove and change roles
    #[command(subcommand)]
    Role(RoleCommand),
}

#[derive(Debug, Args)]
pub(super) struct BackupArgs {
    /// Path to the node's data directory
    #[arg(long)]
    pub(super) data_dir: Option<PathBuf>,
    /// Path to the backup, which must not exist
    #[arg(long)]
    pub(super) backup_dir: Option<PathBuf>,
    /// Path to the backup's WAL directory, if it is outside --backup-dir
    #[arg(long)]
    pub(super) backup_wal_dir: Option<OsString>,
    /// No effect: the node knows the directory of its log
    #[arg(long, hide = true)]
    wal_dir: Option<PathBuf>,
    /// No effect: a backup has the keys of both APIs
    #[arg(long, hide = true)]
    with_v3: bool,
}

#[derive(Debug, Args)]
pub(super) struct HealthArgs {
    /// Check the health every 10 seconds until CTRL+C
    #[arg(short, long)]
    pub(super) forever: bool,
}

#[derive(Debug, Args)]
pub(super) struct KeyArgs {
    #[arg(value_name = "KEY")]
    pub(super) args: Vec<String>,
}

#[derive(Debug, Args)]
pub(super) struct DirectoryArgs {
    /// Key time-to-live in seconds
    #[arg(long, default_value_t = 0)]
    pub(super) ttl: u64,
    #[arg(value_name = "KEY")]
    pub(super) args: Vec<String>,
}

#[derive(Debug, Args)]
pub(super) struct MakeArgs {
    /// Create a key with an automatically increasing name under directory KEY
    #[arg(long)]
    pub(super) in_order: bool,
    #[command(flatten)]
    pub(super) rest: UpdateArgs,
}

#[derive(Debug, Args)]
pub(super) struct UpdateArgs {
    /// Key time-to-live in seconds
    #[arg(long, default_value_t = 0)]
    pub(super) ttl: u64,
    /// The key and its value. A missing value is read from standard input
    #[arg(value_name = "KEY [VALUE]")]
    pub(super) args: Vec<String>,
}

#[derive(Debug, Args)]
pub(super) struct SetArgs {
    /// Set the key only if it currently has this value
    #[arg(long, default_value = "")]
    pub(super) swap_with_value: String,
    /// Set the key only if it was last modified at this index; 0 for no condition
    #[arg(long, default_value_t = 0)]
    pub(super) swap_with_index: u64,
    #[command(flatten)]
    pub(super) rest: UpdateArgs,
}

#[derive(Debug, Args)]
pub(super) struct RemoveArgs {
    /// Removes the key if it is an empty directory or a key-value pair
    #[arg(long)]
    pub(super) dir: bool,
    /// Removes the key and all child keys (if it is a directory)
    #[arg(short, long)]
    pub(super) recursive: bool,
    /// Remove the key only if it currently has this value
    #[arg(long, default_value = "")]
    pub(super) with_value: String,
    /// Remove the key only if it was last modified at this index; 0 for no condition
    #[arg(long, default_value_t = 0)]
    pub(super) with_index: u64,
    #[arg(value_name = "KEY")]
    pub(super) args: Vec<String>,
}

#[derive(Debug, Args)]
pub(super) struct GetArgs {
    /// Returns result in sorted order
    #[arg(long)]
    pub(super) sort: bool,
    /// Make the read linearizable; otherwise it may return stale data
    #[arg(short, long)]
    pub(super) quorum: bool,
    #[arg(value_name = "KEY")]
    pub(super) args: Vec<String>,
}

#[derive(Debug, Args)]
pub(super) struct ListArgs {
    /// Returns all key names recursively for the given path
    #[arg(short, long)]
    pub(super) recursive: bool,
    /// Append slash (/) to directories
    #[arg(short)]
    pub(super) p: bool,
    #[command(flatten)]
    pub(super) get: GetArgs,
}

#[derive(Debug, Args)]
pub(super) struct V2WatchArgs {
    /// Watch a key until CTRL+C
    #[arg(short, long)]
    pub(super) forever: bool,
    /// Watch after the given index
    #[arg(long, default_value_t = 0)]
    pub(super) after_index: u64,
    /// Also watch all keys below the given one
    #[arg(short, long)]
    pub(super) recursive: bool,
    #[arg(value_name = "KEY")]
    pub(super) args: Vec<String>,
}

#[derive(Debug, Args)]
pub(super) struct ExecWatchArgs {
    /// Watch after the given index
    #[arg(long, default_value_t = 0)]
    pub(super) after_index: u64,
    /// Watch all values for key and child keys
    #[arg(short, long)]
    pub(super) recursive: bool,
    /// The key, and the command with its arguments
    #[arg(
        value_name = "KEY COMMAND [ARGS]",
        trailing_var_arg = true,
        allow_hyphen_values = true
    )]
    pub(super) args: Vec<OsString>,
}

#[derive(Debug, Subcommand)]
pub(super) enum MemberCommand {
    /// Enumerate existing cluster members
    List(KeyArgs),
    /// Add a new member to the cluster: NAME PEER_URL
    Add(KeyArgs),
    /// Remove an existing member from the cluster: MEMBER_ID
    Remove(KeyArgs),
    /// Update an existing member in the cluster: MEMBER_ID PEER_URLS
    Update(KeyArgs),
}

#[derive(Debug, Subcommand)]
pub(super) enum AuthCommand {
    /// Enable auth access controls
    Enable(KeyArgs),
    /// Disable auth access controls
    Disable(KeyArgs),
}

#[derive(Debug, Subcommand)]
pub(super) enum UserCommand {
    /// Add a new user: NAME or NAME:PASSWORD
    Add(KeyArgs),
    /// Get details for a user
    Get(KeyArgs),
    /// List all current users
    List(KeyArgs),
    /// Remove a user
    Remove(KeyArgs),
    /// Grant roles to a user
    Grant(GrantArgs),
    /// Revoke roles from a user
    Revoke(GrantArgs),
    /// Change the password of a user
    Passwd(KeyArgs),
}

#[derive(Debug, Args)]
pub(super) struct GrantArgs {
    /// List of roles to grant or revoke
    #[arg(long, value_delimiter = ',', value_name = "ROLE,...")]
    pub(super) roles: Vec<String>,
    #[command(flatten)]
    pub(super) user: KeyArgs,
}

#[derive(Debug, Subcommand)]
pub(super) enum RoleCommand {
    /// Add a new role
    Add(KeyArgs),
    /// Get details for a role
    Get(KeyArgs),
    /// List all roles
    List(KeyArgs),
    /// Remove a role
    Remove(KeyArgs),
    /// Grant path matches to a role
    Grant(PathArgs),
    /// Revoke path matches from a role
    Revoke(PathArgs),
}

#[derive(Debug, Args)]
pub(super) struct PathArgs {
    /// Path that the role may access. A trailing * matches all keys with that prefix
    #[arg(long, default_value = "", hide_default_value = true)]
    pub(super) path: String,
    /// Read-only access
    #[arg(long)]
    pub(super) read: bool,
    /// Write-only access
    #[arg(long)]
    pub(super) write: bool,
    /// Read-write access
    #[arg(long, visible_alias = "rw")]
    pub(super) readwrite: bool,
    #[command(flatten)]
    pub(super) role: KeyArgs,
}
