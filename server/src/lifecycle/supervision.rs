//! Supervises a running node: waits for its promotion to voter, and detects corruption, its removal
//! and failures.

use std::sync::Arc;
use std::time::Instant;

use varve_raft::{Member, NodeHandle};
use varve_types::{ApiError, Command, MemberAttributes};

use super::formation;
use super::node::RunningNode;
use crate::config::{Config, Url};
use crate::runtime::task::boxed;
use crate::service::{Service, encoded, propose_own};
use crate::tuning::{FILE_CHECK_INTERVAL, LEAVE_RETRY_INTERVAL, PUBLISH_RETRY_INTERVAL};

impl Service {
    /// Looks up the files of the log and the store. Returns whether all are in place.
    pub(crate) async fn check_files(&self) -> bool {
        let node = self.node.clone();
        // The task fails only while the runtime shuts down.
        let _ = tokio::task::spawn_blocking(move || node.check_files()).await;
        self.node.vanished_file().is_none()
    }
}

impl RunningNode {
    /// Logs when the replacement of a damaged member is promoted to voter.
    pub(super) fn watch_healing(&mut self, started: Instant) {
        let service = Arc::clone(&self.service);
        let Some(damaged) = service.lifecycle.healed_from else {
            return;
        };
        self.tasks.spawn(boxed(async move {
            service.node.until(|| service.healing().is_none()).await;
            tracing::info!(
                "healed: member {:x} has replaced the damaged member {damaged:x} and votes, \
                 {:.1?} after this start",
                service.identity.member_id,
                started.elapsed()
            );
        }));
    }

    /// Starts to heal a member whose state differs from the majority's. Without
    /// `--auto-heal` the member keeps its alarm and refuses requests.
    pub(super) fn watch_corruption(&mut self) {
        let node = self.node.handle().clone();
        self.tasks.spawn(boxed(async move {
            node.until(|| node.must_heal()).await;
            node.report_damage(
                "its state differs from that of a majority of the members (alarm CORRUPT)"
                    .to_owned(),
            );
        }));
    }

    /// Looks up the files of the log and the store at intervals. Commits alone would miss an older
    /// segment, and any file of an idle member.
    pub(super) fn watch_files(&mut self) {
        let service = Arc::clone(&self.service);
        self.tasks.spawn(boxed(async move {
            loop {
                tokio::time::sleep(FILE_CHECK_INTERVAL).await;
                service.check_files().await;
            }
        }));
    }

    /// Publishes this member's name and client URLs to the cluster. Returns once they are
    /// committed, which also shows that writes work.
    pub async fn publish(handle: NodeHandle, name: String, client_urls: Vec<Url>) {
        let attributes = MemberAttributes {
            member_id: handle.member_id(),
            name,
            client_urls: client_urls.iter().map(Url::to_string).collect(),
        };
        let is_same =
            |it: &Member| it.name == attributes.name && it.client_urls == attributes.client_urls;
        let known = || {
            handle
                .members()
                .get(attributes.member_id)
                .is_some_and(is_same)
        };
        let command = Command::MemberAttributes(attributes.clone());
        let body = encoded(&command);
        // The cluster may already know the name and URLs from before a restart. In that case, this
        // only waits for a leader.
        while !known() || handle.status().leader == 0 {
            if handle.status().leader != 0 {
                match propose_own(&handle, command.opcode(), &body).await {
                    Ok(()) | Err(ApiError::Stopped) => return,
                    Err(error) => tracing::debug!("cannot publish this member yet: {error}"),
                }
            }
            tokio::time::sleep(PUBLISH_RETRY_INTERVAL).await;
        }
    }

    /// Waits until this member is promoted to voter.
    pub async fn promoted(handle: NodeHandle) {
        handle.until(|| !handle.awaits_vote()).await;
    }

    /// Waits until the replica fails, and returns the reason.
    pub async fn failed(handle: NodeHandle) -> String {
        handle.until(|| handle.failure().is_some()).await;
        handle.failure().unwrap_or_default()
    }

    /// Waits until a port, the watches or another task of the node panics, and returns the
    /// reason.
    pub async fn task_panicked(&mut self) -> String {
        while let Some(ended) = self.tasks.join_next().await {
            if let Err(error) = ended
                && error.is_panic()
            {
                return format!("a bug in a port or in the watches: {error}");
            }
        }
        std::future::pending().await
    }

    /// Waits until a file of this member is corrupt or gone, and the other members can continue
    /// without this member. Returns the description. Until then, and with `--auto-heal=false`, the
    /// member serves all intact data.
    pub async fn damaged(service: Arc<Service>, config: &Config) -> String {
        let handle = &service.node;
        if !config.auto_heal {
            handle.until(|| handle.found_damage().is_some()).await;
            handle.avoid_leading();
            return std::future::pending().await;
        }
        let fault = || handle.found_damage().or_else(|| handle.vanished_file());
        let cluster = &service.cluster;
        let mut last = None;
        loop {
            handle.until(|| fault().is_some()).await;
            // A vanished file may return at any time.
            let Some(found) = fault() else { continue };
            if handle.found_damage().is_some() {
                handle.avoid_leading();
            }
            let Err(waits_for) = cluster.leave.try_leave(handle, &cluster.dialer).await else {
                return found;
            };
            if last.as_ref() != Some(&waits_for) {
                tracing::warn!("damage was found, but this member keeps serving: {waits_for}");
                last = Some(waits_for);
            }
            tokio::time::sleep(LEAVE_RETRY_INTERVAL).await;
        }
    }

    /// Waits until this member is removed from the cluster.
    pub async fn removed(handle: NodeHandle) {
        handle.until(|| handle.is_removed()).await;
    }

    /// Waits until other members show that this one was removed while it was down. Needs `--join`.
    pub async fn returned_too_late(service: Arc<Service>) {
        formation::returned_too_late(&service).await;
    }
}
