//! The command line, with etcdctl's commands and flags.

use clap::{Parser, Subcommand};

use crate::arguments::{
    AlarmCommand, CompactionArgs, DefragArgs, DelArgs, ElectArgs, EndpointArgs, GetArgs,
    LeaseCommand, LockArgs, MemberCommand, MoveLeaderArgs, PutArgs, SnapshotCommand, SpaceArgs,
    TxnArgs, WatchArgs,
};
use crate::commands::auth::AuthCommand;
use crate::commands::bundle::BundleCommand;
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
use crate::global_flags::Global;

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
    /// Acquires a named lock, and holds it until a signal arrives or the command exits
    Lock(LockArgs),
    /// Observes and participates in leader election
    Elect(ElectArgs),
    /// Endpoint related commands
    #[command(subcommand_required = true, arg_required_else_help = true)]
    Endpoint(EndpointArgs),
    /// Alarm related commands
    #[command(subcommand)]
    Alarm(AlarmCommand),
    /// Returns the members' free space to the file system without downtime
    Defrag(DefragArgs),
    /// Prints the number of keys and bytes under a prefix, by path component
    Space(SpaceArgs),
    /// Shows the cluster's members, load, space usage and changes, refreshing until q is pressed
    Top(TopArgs),
    /// Membership related commands
    #[command(subcommand)]
    Member(MemberCommand),
    /// Shows the cluster version, or pins it so that an upgrade can be rolled back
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
    /// Shows and checks the files of a stopped node, without changing them
    #[command(subcommand)]
    Inspect(InspectCommand),
    /// Makes a mirror at the destination cluster, and keeps it up to date
    MakeMirror(MirrorArgs),
    /// Commands for checking properties of the cluster
    #[command(subcommand)]
    Check(CheckCommand),
    /// Sets up a cluster with mutual TLS on several hosts
    #[command(subcommand)]
    Bundle(BundleCommand),
    /// Creates a certificate authority, and certificates for members and clients
    #[command(subcommand_required = true, arg_required_else_help = true)]
    Cert(CertArgs),
    /// Prints a script that completes commands and flags in a shell
    Completion(CompletionArgs),
    /// Lists the flags that all commands take
    #[command(hide = true)]
    Options,
    /// Prints the version of varvectl
    Version,
}

impl CtlCommand {
    /// Returns whether the command works without a node, and so without its certificates.
    pub(crate) fn is_local(&self) -> bool {
        match self {
            Self::Bundle(_) | Self::Cert(_) | Self::Completion(_) | Self::Inspect(_) => true,
            Self::Options | Self::Version => true,
            Self::Snapshot(command) => !matches!(
                command,
                SnapshotCommand::Save(_) | SnapshotCommand::Follow(_)
            ),
            _ => false,
        }
    }

    /// Returns whether the command prints anything other than messages of etcd's API.
    pub(crate) fn lacks_protobuf(&self) -> bool {
        match self {
            Self::Endpoint(_) | Self::History(_) | Self::Inspect(_) => true,
            Self::ClusterVersion(_) | Self::Space(_) => true,
            Self::Snapshot(command) => matches!(command, SnapshotCommand::Status(_)),
            _ => false,
        }
    }
}
