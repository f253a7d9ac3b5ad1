//! Exchanges with the other members which tokens are in use.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use varve_client::boot_clock;

use super::Service;
use crate::members::peer_client;
use crate::tuning::{TOKEN_QUERY_INTERVAL_MIN, TOKEN_SHARE_INTERVAL_MIN};

impl Service {
    /// Asks the other members which tokens are in use there, until `is_enough` returns true.
    /// Concurrent callers share a poll only if it began after their call, because an earlier poll
    /// may have missed a new token.
    pub(super) async fn learn_uses(&self, is_enough: impl Fn() -> bool) {
        let uses = &self.login.tokens.uses;
        let called = Instant::now();
        let mut asked = uses.asked.lock().await;
        if asked.is_some_and(|began| began > called) || is_enough() {
            return;
        }
        if let Some(began) = *asked {
            tokio::time::sleep(TOKEN_QUERY_INTERVAL_MIN.saturating_sub(began.elapsed())).await;
        }
        let began = Instant::now();
        let now = boot_clock();
        let members = self.node.members();
        let mut asking = FuturesUnordered::new();
        for member in members
            .members()
            .filter(|it| it.id != self.identity.member_id)
        {
            asking.push(peer_client::token_uses(
                &self.cluster.dialer,
                &member.peer_urls,
            ));
        }
        while let Some(list) = asking.next().await {
            // An error counts as an empty list: the member may be down, or may run a release
            // without such lists.
            uses.learn(&list.unwrap_or_default(), Duration::ZERO, now);
            if is_enough() {
                return;
            }
        }
        // Removes the expired tokens, even if there are no other members.
        uses.learn("", Duration::ZERO, now);
        *asked = Some(began);
    }
}

/// Periodically fetches the token uses of the other members, in case one of them fails, and saves
/// the uses to the file.
pub(crate) async fn share_tokens(service: Arc<Service>) {
    let uses = &service.login.tokens.uses;
    loop {
        tokio::time::sleep((uses.ttl / 10).max(TOKEN_SHARE_INTERVAL_MIN)).await;
        if service.node.auth().is_enabled() {
            service.learn_uses(|| false).await;
            let here = Arc::clone(&service);
            // Save on a blocking thread, because the disk may hang.
            let _ = tokio::task::spawn_blocking(move || here.login.save()).await;
        }
    }
}
