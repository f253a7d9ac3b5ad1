//! The replica's metrics.

use varve_protocol::ETCD_VERSION;
use varve_raft::OPERATIONS;

use super::{flag, load, replica_times, server_times};
use crate::VERSION;
use crate::http::ETCD_CLUSTER_VERSION;
use crate::metrics::text::Page;
use crate::service::Service;

/// Which member of which version this is.
pub(super) fn identity(page: &mut Page, service: &Service) {
    let members = service.node.members();
    let cluster_version = ETCD_CLUSTER_VERSION.rsplit_once('.');
    let cluster_version = cluster_version.map_or(ETCD_CLUSTER_VERSION, |(minor, _)| minor);
    for (name, help, labels) in [
        (
            "etcd_server_version",
            "Which version is running. 1 for 'server_version' label with current version.",
            format!("server_version=\"{ETCD_VERSION}\""),
        ),
        (
            "varve_server_version",
            "The version of Varve, as the label 'server_version'.",
            format!("server_version=\"{VERSION}\""),
        ),
        (
            "varve_cluster_version",
            "The cluster version of Varve, as the label 'cluster_version'.",
            format!("cluster_version=\"{}\"", members.cluster_version()),
        ),
        (
            "etcd_cluster_version",
            "Which version is running. 1 for 'cluster_version' label with current cluster version",
            format!("cluster_version=\"{cluster_version}\""),
        ),
        (
            "etcd_server_id",
            "Server or member ID in hexadecimal format. 1 for 'server_id' label with current ID.",
            format!("server_id=\"{:x}\"", service.member_id),
        ),
    ] {
        page.family(name, "gauge", help, [(labels, 1)]);
    }
    page.family(
        "etcd_server_feature_enabled",
        "gauge",
        "Whether or not a feature is enabled. 1 is enabled, 0 is not.",
        service.features.iter().map(|(name, is_on)| {
            let labels = format!("name=\"{name}\",stage=\"ALPHA\"");
            (labels, u8::from(*is_on))
        }),
    );
    page.family(
        "etcd_debugging_server_alarms",
        "gauge",
        "Alarms for every member in cluster. 1 for 'server_id' label with current ID.",
        members.alarms().map(|alarm| {
            let (id, kind) = (alarm.member_id, alarm.kind.name());
            (format!("server_id=\"{id:x}\",alarm_type=\"{kind}\""), 1)
        }),
    );
    let failed = service.metrics.failed_promotions();
    metrics! { page:
        counter "etcd_server_learner_promote_successes" = load(&service.node.metrics().promotions),
            "The total number of successful learner promotions while this member is leader.";
    }
    page.family(
        "etcd_server_learner_promote_failures",
        "counter",
        "The total number of failed learner promotions (likely learner not ready) while this \
         member is leader.",
        failed
            .iter()
            .map(|(reason, count)| (format!("Reason={reason:?}"), count)),
    );
}

pub(super) fn raft(page: &mut Page, service: &Service) {
    let metrics = service.node.metrics();
    let status = service.node.status();
    metrics! { page:
        gauge "etcd_server_has_leader" = flag(&metrics.has_leader),
            "Whether or not a leader exists. 1 is existence, 0 is not.";
        gauge "etcd_server_is_leader" = flag(&metrics.is_leader),
            "Whether or not this member is a leader. 1 if is, 0 otherwise.";
        gauge "etcd_server_is_learner" = u8::from(status.is_learner),
            "Whether or not this member is a learner. 1 if is, 0 otherwise.";
    }
    crate::http::standby::healing(page, service.healing(), "catch-up");
    metrics! { page:
        gauge "varve_damaged_file_sets" = service.damaged_sets,
            "Sets of damaged files in the data directory at the start.";
        counter "etcd_server_leader_changes_seen_total" = load(&metrics.leader_changes),
            "The number of leader changes seen.";
        gauge "etcd_server_proposals_committed_total" = load(&metrics.committed_index),
            "The total number of consensus proposals committed.";
        gauge "etcd_server_proposals_applied_total" = load(&metrics.applied_index),
            "The total number of consensus proposals applied.";
        gauge "etcd_server_proposals_pending" = load(&metrics.proposals_pending),
            "The current number of pending proposals to commit.";
        counter "etcd_server_proposals_failed_total" = load(&metrics.proposals_failed),
            "The total number of failed proposals seen.";
        counter "etcd_server_read_indexes_failed_total" = load(&metrics.reads_failed),
            "The total number of failed read indexes seen.";
        counter "etcd_server_slow_read_indexes_total" = load(&metrics.reads_slow),
            "The total number of pending read indexes not in sync with leader's or timed out read \
             index requests.";
        counter "etcd_server_heartbeat_send_failures_total" = load(&metrics.late_heartbeats),
            "The total number of leader heartbeat send failures (likely overloaded from slow disk).";
        counter "etcd_server_slow_apply_total" = load(&metrics.slow_applies),
            "The total number of slow apply requests (likely overloaded from slow disk).";
        gauge "etcd_server_snapshot_apply_in_progress_total" = flag(&metrics.is_installing),
            "1 if the server is applying the incoming snapshot. 0 if none.";
        counter "varve_state_checks_total" = load(&metrics.state_checks),
            "Comparisons of the members' states that this member started as leader.";
        counter "varve_state_mismatches_total" = load(&metrics.state_mismatches),
            "Comparisons that found different states.";
        gauge "varve_alarms" = service.node.members().alarms().count(), "Active alarms.";
    }
    page.gauge("varve_raft_term", "The Raft term.", status.term);
    metrics! { page:
        counter "varve_raft_read_rounds_total" = load(&metrics.read_rounds),
            "Rounds of ReadIndex. One round serves all reads that wait for it.";
        counter "varve_apply_batches_total" = load(&metrics.batches_applied),
            "Batches applied and published.";
        counter "varve_apply_commands_total" = load(&metrics.commands_applied),
            "Client commands applied.";
        gauge "varve_disk_stuck" = flag(&metrics.is_disk_stuck),
            "1 if writes of the log do not complete, 0 otherwise. Such a member refuses requests.";
        gauge "varve_disk_full" = u8::from(service.node.lacks_space()),
            "1 if the log or the store waits for disk space, 0 otherwise. Such a member refuses \
             writes.";
        counter "varve_disk_stalls_total" = load(&metrics.disk_stalls),
            "How often the disk got stuck.";
        gauge "varve_wal_waiting_milliseconds" = load(&metrics.log_waits_ms),
            "Time since a pending write of the log last completed.";
    }
    metrics! { page:
        counter "varve_snapshots_sent_total" = load(&metrics.snapshots_sent),
            "Snapshots sent to other members.";
        counter "varve_snapshots_failed_total" = load(&metrics.snapshots_failed),
            "Snapshots to other members that failed or were refused.";
        counter "varve_snapshots_resumed_total" = load(&metrics.snapshots_resumed),
            "Snapshots from other members that were resumed after a broken connection.";
        counter "varve_snapshots_received_total" = load(&metrics.snapshots_received),
            "Snapshots installed from other members.";
    }
}

pub(super) fn durations(page: &mut Page, service: &Service) {
    let metrics = service.node.metrics();
    for (name, help, histogram) in [
        (
            "varve_apply_duration_seconds",
            "Time to apply one batch.",
            &metrics.apply_duration,
        ),
        (
            "etcd_disk_backend_commit_duration_seconds",
            "The latency distributions of commit called by backend (here: of a checkpoint).",
            &metrics.checkpoint_duration,
        ),
    ] {
        page.metric(name, "histogram", help);
        replica_times(page, name, "", histogram);
    }
    let name = "etcd_server_apply_duration_seconds";
    let help = "Time to apply each write, by its operation.";
    page.metric(name, "histogram", help);
    for (operation, histograms) in OPERATIONS.iter().zip(&metrics.operations) {
        for (is_success, histogram) in [true, false].into_iter().zip(histograms) {
            let labels = format!("version=\"v3\",op=\"{operation}\",success=\"{is_success}\"");
            replica_times(page, name, &labels, histogram);
        }
    }
    let name = "etcd_server_range_duration_seconds";
    let help = "The latency distributions of ranges, without those of a single key.";
    page.metric(name, "histogram", help);
    let labels = "version=\"v3\",op=\"Range\",success=\"true\"";
    server_times(page, name, labels, &service.metrics.range_times);
}
