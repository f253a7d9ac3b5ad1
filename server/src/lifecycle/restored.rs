//! Looks for members of an earlier restore before a restored member starts.
//!
//! Every restore of one backup with the same flags gives the same ids. So a member that was restored
//! again must not meet one that still runs with the history after the first restore. If the member
//! has run in the cluster before, the others know its client URLs.
//!
//! This module also keeps the hosts of one `--initial-cluster` from each serving a separate
//! cluster, after they were restored without that flag.

use std::future::pending;
use std::sync::{Arc, Weak};

use futures_util::future::join_all;
use tokio::runtime::Handle;
use varve_raft::{CheckRestored, Member};

use super::error::NodeError;
use super::first_start::has_run;
use super::ports::Ports;
use super::{formation, takeover};
use crate::config::Config;
use crate::members::peer_client::{self, PeerAnswer};
use crate::members::{is_restored, was_always_alone};
use crate::net::socket::BoundSocket;
use crate::net::tls::Dialer;
use crate::service::Service;

/// Returns the check for a restored member. The check blocks, so it must not be called on an async
/// worker.
pub(crate) fn check(config: &Config, ports: &Ports) -> CheckRestored {
    let dir = takeover::etcd_dir(config);
    let runtime = Handle::current();
    let dialer = ports.dialer.clone();
    let sockets: Vec<_> = ports
        .members
        .iter()
        .map(|it| Arc::downgrade(&it.socket))
        .collect();
    Arc::new(move |cluster_id, own, others| {
        // Skip the check after a takeover from etcd. Each takeover produces a new cluster id, and
        // the members' client URLs come from etcd, so they prove no earlier run.
        if dir.has_moved() {
            return Ok(());
        }
        runtime.block_on(async {
            tokio::select! {
                result = expect_no_history(&dialer, cluster_id, own, others) => result,
                never = hang_up(&sockets) => never,
            }
        })
    })
}

/// Closes all connections that arrive. Restored members that start together ask each other, and would
/// otherwise all wait for their timeout.
async fn hang_up(sockets: &[Weak<BoundSocket>]) -> ! {
    let arrivals = sockets
        .iter()
        .filter_map(|it| it.upgrade()?.incoming().ok());
    join_all(arrivals.map(|it| async move { it.accept_all(|_, _| (), drop).await })).await;
    pending().await
}

/// Asks all other members concurrently. Fails if one of them has already run together with member
/// `own`, that is, before `own` was restored again.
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

/// Fails if this member was restored as a single-member cluster and has never served, while a node
/// that its flags list runs a cluster without this host. Members of the former cluster, which
/// include this host, do not count, because the documented restore on Kubernetes runs while they
/// are up.
pub(super) async fn expect_no_split(config: &Config, service: &Service) -> Result<(), NodeError> {
    let node = &service.node;
    let listed = config.listed_peer_urls();
    let directory = &service.cluster.directory;
    let is_one_of_several = !listed.is_empty() || directory.is_some();
    if !is_one_of_several
        || config.force_new_cluster
        || !is_restored(node)
        || !was_always_alone(node).await
    {
        return Ok(());
    }
    if node.members().members().all(has_run) || takeover::etcd_dir(config).has_moved() {
        return Ok(());
    }
    let dialer = &service.cluster.dialer;
    let mut answers = peer_client::survey(dialer, listed).await;
    if let Some(directory) = directory {
        let found = formation::ask_all(directory, dialer)
            .await
            .unwrap_or_default();
        answers.extend(
            found
                .into_iter()
                .map(|(place, answer)| (place.to_string(), answer)),
        );
    }
    let own_urls = config.peer_urls();
    for (place, answer) in answers {
        if let Ok(PeerAnswer::Running(report)) = answer
            && report.stamp != Some(service.cluster.stamp)
            && report.members.members().all(|it| it.peer_urls != own_urls)
        {
            return Err(NodeError::Join(format!(
                "{} was restored or imported as a cluster of one member, and the node at {place} runs \
                 another cluster. Each would take writes of its own. Repeat that step on all hosts, with the \
                 --name, --initial-advertise-peer-urls and --initial-cluster of their nodes. Or keep one, \
                 and add the others to it without data",
                config.data_dir.display()
            )));
        }
    }
    Ok(())
}
