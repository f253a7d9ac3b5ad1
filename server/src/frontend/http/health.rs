//! `/health`, with etcd's replies. It checks alarms first, then a read.

use std::sync::Arc;

use hyper::StatusCode;
use varve_engine::mvcc::{MvccError, View};
use varve_types::{AlarmKind, ApiError};

use super::response::{JSON, Reply, ok, reply};
use crate::service::{Service, ask};
use crate::telemetry::logging::JsonObject;
use crate::telemetry::metrics::add;
use crate::tuning::HEALTH_READ_TIMEOUT;

/// Why `/health`, `/livez` or `/readyz` fails.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unhealthy {
    #[error("ALARM {}", kind.name())]
    Alarm { kind: AlarmKind },
    #[error("ALARM CORRUPT:{damage}")]
    Damaged { damage: String },
    #[error("the node has stopped: {failure}")]
    Stopped { failure: String },
    #[error("RAFT NO LEADER")]
    NoLeader,
    #[error("PEER URL:{doubt}")]
    Absent { doubt: String },
    #[error("FILE MISSING:{found}")]
    Vanished { found: String },
    #[error("DISK FULL")]
    DiskFull,
    #[error("REMOVED:{why}")]
    Split { why: String },
    #[error("RAFT LEARNER")]
    AwaitsVote,
    #[error("RANGE ERROR:{0}")]
    ReadIndex(ApiError),
    #[error("RANGE ERROR:context deadline exceeded")]
    ReadTimeout,
    #[error("RANGE ERROR:{0}")]
    Store(MvccError),
    #[error("writes of the log do not complete")]
    DiskStuck,
    #[error("not supported for learner")]
    Learner,
    #[error("alarm activated: CORRUPT")]
    CorruptAlarm,
}

/// Answers 200 if no alarm is active, a read succeeds and no damage was found.
/// `?exclude=` ignores an alarm. `?serializable=true` reads without asking the leader.
pub(super) async fn health(service: &Service, query: &str) -> Reply {
    let has = |wanted: &str| query.split('&').any(|pair| pair == wanted);
    let serializable = has("serializable=true") || has("serializable=1");
    let excluded = |name: &str| has(&format!("exclude={name}"));
    let alarm = [AlarmKind::NoSpace, AlarmKind::Corrupt]
        .into_iter()
        .find(|kind| service.node.members().is_on(*kind) && !excluded(kind.name()));
    let checked = match alarm {
        Some(kind) => Err(Unhealthy::Alarm { kind }),
        None => check(service, serializable).await,
    };
    match checked.and_then(|()| check_damage(service)) {
        Ok(()) => {
            add(&service.metrics.health_success, 1);
            ok(JSON, body(true, ""))
        }
        Err(reason) => {
            add(&service.metrics.health_failures, 1);
            // The log line is rate-limited, because clients repeat health checks.
            if let Some(suppressed) = service.http.health_log.pass() {
                tracing::warn!(suppressed, "/health error: {reason}");
            }
            reply(
                StatusCode::SERVICE_UNAVAILABLE,
                JSON,
                body(false, &reason.to_string()),
            )
        }
    }
}

/// Formats the body with etcd's order of keys and its boolean as a string.
fn body(healthy: bool, reason: &str) -> String {
    let body = JsonObject::of("health", healthy.to_string());
    body.with("reason", reason).to_string()
}

/// Checks that the node has not failed and that a read works.
pub(super) async fn check(service: &Service, serializable: bool) -> Result<(), Unhealthy> {
    if let Some(failure) = service.node.failure() {
        return Err(Unhealthy::Stopped { failure });
    }
    if let Some(why) = service.node.split() {
        return Err(Unhealthy::Split { why });
    }
    let view = if serializable {
        service.node.view()
    } else {
        // Liveness probes must pass, because the open files may be the last copy of the data.
        if let Some(found) = service.node.vanished_file() {
            return Err(Unhealthy::Vanished { found });
        }
        if let Some(doubt) = service
            .cluster
            .presence
            .doubt()
            .filter(|it| it.fails_health)
        {
            return Err(Unhealthy::Absent { doubt: doubt.why });
        }
        let is_out = service.node.is_stuck()
            || service.node.refuses_requests()
            || service.sends_clients_away();
        if is_out && service.node.lacks_space() {
            return Err(Unhealthy::DiskFull);
        }
        // A member that has had a leader waits for a short election, as other reads do.
        if service.lacks_leader() || !service.is_ready() && service.node.status().leader == 0 {
            return Err(Unhealthy::NoLeader);
        }
        if service.node.is_stuck() {
            return Err(Unhealthy::ReadIndex(ApiError::NoLeader));
        }
        match tokio::time::timeout(HEALTH_READ_TIMEOUT, read_index(service)).await {
            // A member that is not a voter yet cannot contribute to a quorum.
            Ok(Ok(_)) if service.node.awaits_vote() => return Err(Unhealthy::AwaitsVote),
            Ok(Ok(view)) => view,
            Ok(Err(error)) => return Err(Unhealthy::ReadIndex(error)),
            Err(_) => return Err(Unhealthy::ReadTimeout),
        }
    };
    view.get(b"health", |_| ())
        .map(drop)
        .map_err(Unhealthy::Store)
}

/// Waits for a view that includes every acknowledged write.
pub(super) async fn read_index(service: &Service) -> Result<Arc<View>, ApiError> {
    let answer = ask(|responder| service.node.read(responder)).await?;
    Ok(answer.view)
}

/// Fails if damage was found in this member's files.
pub(super) fn check_damage(service: &Service) -> Result<(), Unhealthy> {
    match service.node.found_damage() {
        Some(damage) => Err(Unhealthy::Damaged { damage }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_health_body_is_json_with_an_escaped_reason() {
        assert_eq!(body(true, ""), r#"{"health":"true","reason":""}"#);
        assert_eq!(
            body(false, "a \"b\""),
            r#"{"health":"false","reason":"a \"b\""}"#
        );
    }
}
