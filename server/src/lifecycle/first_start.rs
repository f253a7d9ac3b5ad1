//! The ways in which a node without data can start.

use varve_raft::{Damaged, Joining, Member};

/// How a node without a data directory starts.
#[derive(Debug)]
pub enum FirstStart {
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
pub struct LostMember {
    /// The member's id and cluster.
    pub damaged: Damaged,
    /// The explanation for logs and errors.
    pub reason: String,
    /// Peer URLs of other members that `--initial-cluster` need not name.
    pub others: Vec<String>,
}

/// A member publishes its client URLs after its first start, so it has had a data
/// directory.
pub(super) fn has_run(member: &Member) -> bool {
    !member.client_urls.is_empty()
}

/// The traces of earlier starts in the data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum EarlierStarts {
    /// The data directory shows no earlier start.
    None,
    /// The data directory has files of a former member, which were set aside.
    Former,
    /// The data directory has files of a member, but they do not tell of which one.
    Unknown,
}
