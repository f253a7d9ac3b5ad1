//! Detects that a node which runs as a single-member cluster has lost the data of a larger cluster.
//!
//! A cluster that grew from one member has the id derived from that member's flags. If the member
//! loses its data directory, its flags list no other member to ask, so it founds a second cluster
//! with the same ids. Only incoming connections from the other members reveal that.
//!
//! A peer's hello message alone proves nothing. The connecting member must also answer at its peer
//! URL with a member list that contains both itself and this node.

use tokio::time::{sleep, timeout};
use varve_protocol::peer::PeerHello;
use varve_raft::identity::{cluster_id, have_same_founders};
use varve_raft::{Damaged, NodeHandle};

use super::peer_client::{self, MemberReport, PeerAnswer};
use crate::net::tls::Dialer;
use crate::tuning::{FORMER_CLUSTER_APPLY_TIMEOUT, FORMER_CLUSTER_POLL_INTERVAL};

/// Maximum number of a connecting member's peer URLs that are queried about its cluster.
const MAX_ASKED: usize = 4;

/// A cluster that has this node as a member, although the node has no record of it.
#[derive(Debug, Clone)]
pub(crate) struct FormerCluster {
    /// This node's member id and cluster id from before it lost its data.
    pub(crate) member: Damaged,
    /// The peer URLs of the former cluster's other members.
    pub(crate) others: Vec<String>,
}

impl FormerCluster {
    /// Returns the cluster of the member that sent `hello`, if this node has forgotten that cluster.
    pub(crate) async fn of_caller(
        node: &NodeHandle,
        dialer: &Dialer,
        hello: &PeerHello,
    ) -> Option<Self> {
        if !began_with_this_node(node, hello) || !was_always_alone(node).await {
            return None;
        }
        let urls = hello.peer_urls.iter().take(MAX_ASKED).cloned().collect();
        let mut answers = peer_client::survey(dialer, urls).await.into_iter();
        answers.find_map(|(_, answer)| match answer {
            Ok(PeerAnswer::Running(report)) => Self::of_report(node, hello, &report),
            _ => None,
        })
    }

    fn of_report(node: &NodeHandle, hello: &PeerHello, report: &MemberReport) -> Option<Self> {
        let caller = report.members.get(hello.from)?;
        let called = report.members.get(hello.to)?;
        let members = node.members();
        let own = members.get(node.member_id())?;
        // Compare the peer URLs too, because this node had another member id if it has healed
        // before.
        let is_this_node = called.id == own.id || called.peer_urls == own.peer_urls;
        let is_callers =
            report.cluster_id == hello.cluster_id && caller.peer_urls.contains(&report.url);
        let others = report.members.members().filter(|it| it.id != called.id);
        let urls = others.flat_map(|other| other.peer_urls.clone());
        (is_this_node && is_callers).then(|| Self {
            member: Damaged {
                cluster_id: report.cluster_id,
                member_id: called.id,
            },
            others: urls.collect(),
        })
    }

    /// Returns the explanation for the log and for errors of why this node counts as having lost
    /// its data.
    pub(crate) fn reason(&self) -> String {
        format!(
            "this node runs as a cluster of its own, but the members at {} know it as member {:x} of \
             cluster {:x}, so its data directory was lost or replaced",
            self.others.join(", "),
            self.member.member_id,
            self.member.cluster_id
        )
    }
}

/// Returns whether the connecting member's cluster was founded by the same member as this node's
/// cluster.
fn began_with_this_node(node: &NodeHandle, hello: &PeerHello) -> bool {
    // A restore gives a cluster another id on purpose, so that the restored cluster ignores the
    // remaining former members.
    let is_same_cluster = hello.cluster_id == node.cluster_id()
        || !is_restored(node) && have_same_founders(hello.cluster_id, node.cluster_id());
    is_same_cluster && hello.from != hello.to
}

/// Returns whether a cluster that began with only this node comes from a restore or an import.
pub(crate) fn is_restored(node: &NodeHandle) -> bool {
    node.cluster_id() != cluster_id([node.member_id()])
}

/// Returns whether this node has never had other members. After a restart, it knows that only once it
/// has applied its log.
pub(crate) async fn was_always_alone(node: &NodeHandle) -> bool {
    let applied = async {
        while node.members().was_always_one() && node.read_alone().is_none() {
            sleep(FORMER_CLUSTER_POLL_INTERVAL).await;
        }
    };
    timeout(FORMER_CLUSTER_APPLY_TIMEOUT, applied).await.is_ok() && node.members().was_always_one()
}
