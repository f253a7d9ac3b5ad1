//! The clients that monitor the members: health probes with a deadline, and a count of elections.

use std::cell::Cell;

use prost::Message;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use varve_etcd_api::{HealthRequest, HealthResponse};
use varve_harness::member::node_name;

use super::journal::HarmKind;
use super::scene::{QUIET_KEY, Reply, Scene, ask};
use crate::drivers::balancer::call_once;
use crate::drivers::etcd::{self, HEALTH_CHECK, RANGE, framed};
use crate::drivers::leader::leading_term;
use crate::tuning::{OUTAGE_POLL_INTERVAL, PROBE_TIMEOUT};

/// The status of a healthy server in `grpc.health.v1`.
const SERVING: u32 = 1;

/// Probes a member with a health check and a serializable read, and records each failure. If a
/// fault has stopped the member, its failures are ignored until it has passed both probes again, as
/// with a startup probe of Kubernetes.
pub(super) async fn probe(scene: &Scene<'_>, member: usize) -> ! {
    let is_stopped = || scene.stopped.borrow().contains(&member);
    let mut has_been_down = false;
    loop {
        let began = Instant::now();
        let read = etcd::range_request(QUIET_KEY.as_bytes(), b"", 0, true);
        let read = ask::<()>(&scene.members[member], PROBE_TIMEOUT, RANGE, read);
        let (health, read) = tokio::join!(check_health(&scene.endpoints[member]), read);
        let has_passed = health.is_ok() && read.is_ok();
        if is_stopped() || has_been_down {
            has_been_down = !has_passed;
        } else {
            for (probe, answer) in [("health check", health), ("serializable read", read)] {
                if let Err(error) = answer {
                    let name = format!("{probe} at {}", node_name(member));
                    scene.journal.note_harm(HarmKind::ProbeFailed, &name, error);
                }
            }
        }
        sleep_until(began + PROBE_TIMEOUT).await;
    }
}

/// Checks a member's health over gRPC as the kubelet does: on a new connection.
async fn check_health(endpoint: &str) -> Reply<()> {
    let call = call_once(endpoint, HEALTH_CHECK, framed(&HealthRequest::default()));
    let answer = timeout(PROBE_TIMEOUT, call).await;
    let answer = answer.map_err(|_| "deadline exceeded")??;
    match HealthResponse::decode(answer).map(|it| it.status) {
        Ok(SERVING) => Ok(()),
        Ok(status) => Err(format!("not serving: status {status}")),
        Err(error) => Err(format!("malformed answer: {error}")),
    }
}

/// Records each election that `member` wins. `newest_term` is the term of the last known leader, or
/// 0 if none is known yet.
pub(super) async fn count_elections(
    scene: &Scene<'_>,
    member: usize,
    newest_term: &Cell<u64>,
) -> ! {
    loop {
        if let Some(term) =
            leading_term(scene.journal.program.target, &scene.endpoints[member]).await
            && term > newest_term.get()
            && newest_term.replace(term) > 0
        {
            let detail = format!("leads in term {term}");
            scene
                .journal
                .note_harm(HarmKind::LeaderChanged, &node_name(member), detail);
        }
        sleep(OUTAGE_POLL_INTERVAL).await;
    }
}
