//! Looks for other members before `--force-new-cluster` removes them.
//!
//! The flag helps if the quorum is lost permanently. If a quorum is still running, the flag would
//! split the cluster, and both parts would acknowledge writes. So startup fails if the other
//! members that answer are a quorum, unless this node's data directory is a copy from a member that
//! still runs. A member that has lost its data or is healing does not count as answering.

use std::fmt::Display;
use std::sync::Arc;

use futures_util::future::join_all;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};
use varve_raft::{Change, CheckOthers, Member, Membership};

use crate::members::peer_client::{self, MemberReport, PeerAnswer};
use crate::net::tls::Dialer;
use crate::telemetry::audit::AuditLog;
use crate::tuning::{FORCE_NEW_CLUSTER_PROBE_INTERVAL, FORCE_NEW_CLUSTER_PROBE_TIMEOUT};

/// Returns the check that the other members have no quorum. The check blocks, so it must not be
/// called on an async worker.
pub(crate) fn check_others(dialer: Dialer) -> CheckOthers {
    let runtime = Handle::current();
    Arc::new(move |cluster_id, others| {
        runtime.block_on(expect_no_quorum(&dialer, cluster_id, others))
    })
}

/// Wraps `check` so that it also records the removal of the other members in the audit log.
pub(crate) fn audited(check: CheckOthers, log: Arc<AuditLog>) -> CheckOthers {
    Arc::new(move |cluster_id, others| {
        let removal = |other: &Member| log.begin_change(&Arc::default(), &Change::Remove(other.id));
        let removals: Vec<_> = others.iter().map(removal).collect();
        let checked = check(cluster_id, others);
        for removal in removals {
            removal.end(checked.as_ref().err().map(|it| it as &dyn Display));
        }
        checked
    })
}

/// Asks all members at once. Fails if a quorum of them answers, with an error that names those
/// members.
async fn expect_no_quorum(
    dialer: &Dialer,
    cluster_id: u64,
    others: Vec<Member>,
) -> Result<(), String> {
    tracing::info!(
        "--force-new-cluster: looking for other members for {FORCE_NEW_CLUSTER_PROBE_TIMEOUT:?}"
    );
    let deadline = Instant::now() + FORCE_NEW_CLUSTER_PROBE_TIMEOUT;
    let ids: Vec<_> = others.iter().map(|other| other.id).collect();
    let asked = |other| ask(dialer, other, cluster_id, deadline);
    let reports = join_all(others.iter().map(asked)).await;
    let mut answering = Vec::new();
    let mut known = Vec::new();
    for (other, report) in others.iter().zip(reports) {
        if let Some(report) = report {
            let id = other.id;
            let name = &other.name;
            let url = report.url;
            answering.push((id, format!("member {id:x} ({name}) answers at {url}")));
            known.push(report.members);
        }
    }
    let is_quorum = |members: &&Membership| {
        let votes = |(id, _): &&(u64, _)| members.voters().any(|voter| voter.id == *id);
        answering.iter().filter(votes).count() > members.voters().count() / 2
    };
    let Some(members) = known.iter().find(is_quorum) else {
        for (_, answer) in &answering {
            tracing::warn!("--force-new-cluster: {answer}, and is removed; stop it");
        }
        return Ok(());
    };
    let mut unasked = members.members().filter(|member| !ids.contains(&member.id));
    // The one listed member that was not queried is this node's original. If there are several,
    // members were added since, and the original cannot be identified.
    if let (Some(own), None) = (unasked.next(), unasked.next())
        && ask(dialer, own, cluster_id, deadline).await.is_some()
    {
        tracing::info!("--force-new-cluster: this is a copy of a member that runs");
        return Ok(());
    }
    let answers: Vec<_> = answering.into_iter().map(|(_, answer)| answer).collect();
    Err(format!(
        "{}. They are a quorum, so the flag would make two clusters. Start this member without the \
         flag, or stop the others first",
        answers.join(", ")
    ))
}

/// Returns the report of a member of the cluster, if it answers before the deadline.
async fn ask(
    dialer: &Dialer,
    member: &Member,
    cluster_id: u64,
    deadline: Instant,
) -> Option<MemberReport> {
    loop {
        for url in &member.peer_urls {
            if let Ok(PeerAnswer::Running(report)) = peer_client::members(dialer, url).await
                && report.cluster_id == cluster_id
            {
                return Some(report);
            }
        }
        if Instant::now() >= deadline {
            return None;
        }
        sleep(FORCE_NEW_CLUSTER_PROBE_INTERVAL).await;
    }
}
