//! The ways in which a node without data can start.

use varve_raft::{Damaged, InitialClusterError, Joining, Member};

/// How a node without a data directory starts.
#[derive(Debug)]
pub(crate) enum FirstStart {
    /// The node forms a new cluster with the other members.
    Form,
    /// The node forms a new cluster as its only member, with this token.
    Found(String),
    /// The node joins a cluster that has added it.
    Join(Joining),
    /// The node has been a member before and lost its data directory, so it must heal.
    Heal(LostMember),
}

/// A member that has run before and lost its data directory.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LostMember {
    /// The cluster id and member id that this node had before it lost its data.
    pub(crate) damaged: Damaged,
    /// The reason why the member's data counts as lost, for logs and errors.
    pub(crate) reason: String,
    /// Peer URLs of the cluster's other members, which may be missing from `--initial-cluster`.
    pub(crate) others: Vec<String>,
}

/// Returns whether the member has run before. A member publishes its client URLs after its first
/// start, so a member with client URLs has had a data directory.
pub(super) fn has_run(member: &Member) -> bool {
    !member.client_urls.is_empty()
}

/// The evidence of earlier starts that the data directory contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EarlierStarts {
    /// The data directory shows no earlier start.
    None,
    /// The data directory has files of a former member, which were set aside.
    Former,
    /// The data directory has a member's files, but they do not identify the member.
    Unknown,
}

/// Why a node without data cannot become a member.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JoinError {
    #[error(transparent)]
    InitialCluster(#[from] InitialClusterError),
    #[error(
        "member {id:x} of cluster {cluster_id:x} was removed from the cluster; add it again \
         with `varvectl member add`, and start it with --initial-cluster-state existing"
    )]
    Removed { id: u64, cluster_id: u64 },
    #[error(
        "cannot fetch cluster info from peer urls: could not retrieve cluster \
         information from the given URLs: {}{advice}",
        list_reasons(reasons)
    )]
    NoReport {
        reasons: Vec<String>,
        advice: String,
    },
    #[error(
        "{url} belongs to cluster {id:x}, and {other_url} to {other_id:x}, because one of \
         them was restored from a backup: stop the members of the former cluster and restore \
         them, too"
    )]
    TwoClusters {
        url: String,
        id: u64,
        other_url: String,
        other_id: u64,
    },
    /// `--initial-cluster` lists other members than the running cluster has.
    #[error("{difference}{advice}")]
    Mismatch { difference: String, advice: String },
    #[error(
        "this member is damaged. Its files do not tell which member it is, and the \
         cluster has no entry for it: move everything out of the data directory, and \
         start it again"
    )]
    UnknownMember,
    #[error(
        "member {id:x} was damaged ({damage}), and {why}: it cannot be replaced any more. \
         Add it again with `varvectl member add`, move everything except the \
         damaged-* directories out of DATA-DIR/member, and start it with \
         --initial-cluster-state existing"
    )]
    RemovedWhileDamaged {
        id: u64,
        damage: String,
        why: String,
    },
}

/// Lists why each of the other members gave no report.
fn list_reasons(reasons: &[String]) -> String {
    if reasons.is_empty() {
        "no other member is listed".to_owned()
    } else {
        reasons.join("; ")
    }
}
