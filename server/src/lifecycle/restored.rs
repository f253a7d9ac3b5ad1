//! Looks for members of an earlier restore before a restored member starts.
//!
//! Every restore of one backup with the same flags gives the same ids. So a member that was restored
//! again must not meet one that still runs with the history after the first restore. If the member
//! has run in the cluster before, the others know its client URLs.

use std::sync::Arc;

use tokio::runtime::Handle;
use varve_raft::{CheckRestored, Member};

use super::first_start::has_run;
use crate::members::peer_client::{self, PeerAnswer};
use crate::net::tls::Dialer;

/// Returns the check. It blocks, so it must not be called on an async worker.
pub(crate) fn check(dialer: Dialer) -> CheckRestored {
    let runtime = Handle::current();
    Arc::new(move |cluster_id, own, others| {
        runtime.block_on(expect_no_history(&dialer, cluster_id, own, others))
    })
}

/// Asks all members at once. Fails if one of them has run together with member `own`.
async fn expect_no_history(
    dialer: &Dialer,
    cluster_id: u64,
    own: u64,
    others: Vec<Member>,
) -> Result<(), String> {
    let urls = others.into_iter().flat_map(|other| other.peer_urls);
    for (_, answer) in peer_client::survey(dialer, urls.collect()).await {
        if let Ok(PeerAnswer::Running(report)) = answer
            && report.cluster_id == cluster_id
            && report.members.get(own).is_some_and(has_run)
        {
            return Err(format!(
                "member {own:x} of cluster {cluster_id:x} was restored, but it has run before \
                 together with the member at {}, which has newer writes. To replace the whole \
                 cluster, stop all members first, or restore them with another \
                 --initial-cluster-token. To replace only this member, delete its data directory \
                 and start it without a restore",
                report.url
            ));
        }
    }
    Ok(())
}
