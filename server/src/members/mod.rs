//! The queries between nodes outside Raft: which members there are, how busy they are, and whether
//! one may join, be replaced or leave.

mod directory;
pub(crate) mod discovery;
mod features;
mod former_cluster;
pub(crate) mod leave;
mod notice;
pub(crate) mod peer_client;
mod peer_http;
mod presence;

pub(crate) use directory::{Directory, JoinTarget, LookupError, is_of_this_host};
pub(crate) use features::{Features, UPGRADE_ADVICE, Wishes, check_follows};
pub(crate) use former_cluster::{FormerCluster, is_restored, was_always_alone};
pub use leave::Leave;
pub(crate) use notice::StandbyNotice;
pub(crate) use presence::Presence;

/// A node without data, as it describes itself to the others.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Candidate {
    /// The candidate's random id. If the node joins a cluster, this is its id as a member.
    pub(crate) id: u64,
    pub(crate) name: String,
    /// The id of the node whose new cluster this candidate has promised to join during bootstrap (`--join`),
    /// if any.
    pub(crate) promised_to: Option<u64>,
    /// Whether the candidate has been a member before, so that there is a cluster already.
    pub(crate) was_member: bool,
}
