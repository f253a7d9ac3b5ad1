//! Removes members that were scaled down, and lets them join again when they come back.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use tokio::time::{sleep, timeout};
use varve_raft::Change;
use varve_types::ApiError;

use super::{ask_all, confirmed};
use crate::members::peer_client::{self, PeerAnswer};
use crate::members::{Directory, LookupError};
use crate::service::Service;
use crate::telemetry::log_limit::LogLimit;
use crate::tuning::{
    REMOVAL_POLL_INTERVAL, RETIREMENT_PERIOD, RETIREMENT_RETRY_INTERVAL, RETIREMENT_TIMEOUT,
    SCALE_DOWN_LOG_INTERVAL, SCALE_DOWN_POLL_INTERVAL_MAX, SCALE_DOWN_POLL_INTERVAL_MIN,
};

/// Removes members that are silent and no longer in DNS, whenever this member leads.
///
/// A member must be missing from every DNS lookup for `--forget-after`. A lookup that fails, is
/// empty, or lacks this member restarts the timer.
pub(in crate::lifecycle) async fn run(service: Arc<Service>) {
    let Some(directory) = &service.cluster.directory else {
        return;
    };
    let Some(forget_after) = directory.forget_after else {
        return;
    };
    let failures = LogLimit::new(SCALE_DOWN_LOG_INTERVAL);
    let mut gone: BTreeMap<u64, Instant> = BTreeMap::new();
    loop {
        sleep(
            (forget_after / 20).clamp(SCALE_DOWN_POLL_INTERVAL_MIN, SCALE_DOWN_POLL_INTERVAL_MAX),
        )
        .await;
        if !service.node.metrics().is_leader.load(Ordering::Relaxed) {
            gone.clear();
            continue;
        }
        let started = Instant::now();
        let found = missing(&service, directory).await;
        let found = found.unwrap_or_else(|error| {
            if failures.pass().is_some() {
                tracing::warn!("cannot tell which members were scaled down: {error}");
            }
            Vec::new()
        });
        gone.retain(|id, _| found.contains(id));
        for id in found {
            gone.entry(id).or_insert(started);
        }
        let due = gone
            .iter()
            .find(|(_, since)| since.elapsed() >= forget_after);
        let Some(id) = due.map(|(id, _)| *id) else {
            continue;
        };
        tracing::warn!(
            "removing member {id:x}: it has been silent and not in DNS for {forget_after:?} \
             (--forget-after)"
        );
        let own = Arc::default();
        let removal = Change::Remove(id);
        if let Err(error) = service.change_for(&own, removal).await {
            tracing::warn!("member {id:x} was not removed: {error}");
            // The removal is retried after another `--forget-after` period.
            gone.remove(&id);
        }
    }
}

/// Removes this member from its cluster before it stops, if it has just been told to retire.
/// Without its vote, the remaining members may lack the quorum to remove it later.
pub(crate) async fn leave_if_retired(service: &Service) {
    let retired_at = *service.lifecycle.retired_at.lock();
    if retired_at.is_none_or(|at| at.elapsed() > RETIREMENT_PERIOD) {
        return;
    }
    let node = &service.node;
    node.avoid_leading();
    service.send_away().await;
    let mut last = ApiError::Timeout;
    let ask = async {
        // Retry the removal, because the cluster makes one membership change at a time, and only if
        // it keeps a quorum.
        while let Err(error) = service
            .change_for(&Arc::default(), Change::Remove(node.member_id()))
            .await
        {
            last = error;
            sleep(RETIREMENT_RETRY_INTERVAL).await;
        }
    };
    let has_left = tokio::select! {
        () = node.until(|| node.is_removed()) => true,
        asked = timeout(RETIREMENT_TIMEOUT, ask) => asked.is_ok(),
    };
    if has_left {
        tracing::info!("this member has left its cluster");
    } else {
        tracing::warn!("this member stops without having left its cluster: {last}");
    }
}

/// Why DNS does not show which members were scaled down.
#[derive(Debug, thiserror::Error)]
enum ScaleDownError {
    #[error(transparent)]
    Lookup(#[from] LookupError),
    #[error("DNS does not list this member")]
    NotListed,
}

/// Returns the other members that do not answer and are not in DNS.
async fn missing(service: &Service, directory: &Directory) -> Result<Vec<u64>, ScaleDownError> {
    let places = directory.places().await?;
    let members = service.node.members();
    let mut missing = Vec::new();
    let mut lists_this = false;
    for member in members.members() {
        let mut is_there = false;
        for url in &member.peer_urls {
            is_there |= directory.find(&places, url).await?.is_some();
        }
        lists_this |= is_there && member.id == service.identity.member_id;
        for url in &member.peer_urls {
            is_there = is_there
                || peer_client::members(&service.cluster.dialer, url)
                    .await
                    .is_ok();
        }
        if !is_there {
            missing.push(member.id);
        }
    }
    if !lists_this {
        return Err(ScaleDownError::NotListed);
    }
    Ok(missing)
}

/// Waits until the listed nodes show that this member was removed while it was down. A member of
/// the same cluster that has a leader must confirm the removal, and so must half of the voters that
/// this member knows.
pub(in crate::lifecycle) async fn returned_too_late(service: &Service) {
    let Some(directory) = &service.cluster.directory else {
        return std::future::pending().await;
    };
    loop {
        sleep(REMOVAL_POLL_INTERVAL).await;
        if service.node.status().leader != 0 {
            continue;
        }
        let answers = ask_all(directory, &service.cluster.dialer)
            .await
            .unwrap_or_default();
        let mut reports = confirmed(&answers);
        if let Some((place, _)) = reports.find(|(_, report)| {
            report.cluster_id == service.identity.cluster_id
                && report.members.get(service.identity.member_id).is_none()
        }) && is_forgotten(service).await
        {
            tracing::warn!(
                "the member at {place} says that member {:x} was removed from the cluster",
                service.identity.member_id
            );
            return;
        }
    }
}

/// Returns whether at least half of the voters that this member knows have removed it. A single
/// voter that was started with `--force-new-cluster` proves nothing about the others.
async fn is_forgotten(service: &Service) -> bool {
    let members = service.node.members();
    let mut count = 0;
    for voter in members.voters() {
        for url in &voter.peer_urls {
            if let Ok(PeerAnswer::Running(report)) =
                peer_client::members(&service.cluster.dialer, url).await
            {
                let has_this = report.members.get(service.identity.member_id).is_some();
                count += usize::from(report.cluster_id == service.identity.cluster_id && !has_this);
                break;
            }
        }
    }
    count * 2 >= members.voters().count()
}
