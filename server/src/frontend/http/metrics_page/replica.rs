//! The replica's metrics.

use std::sync::atomic::Ordering;

use varve_protocol::EtcdVersion;
use varve_raft::OPERATIONS;

use crate::VERSION;
use crate::frontend::http::metrics_page::labels::{each, info};
use crate::service::Service;
use crate::telemetry::metrics::ClientCounters;
use crate::telemetry::metrics::text::Page;

/// Adds the metrics that identify this member and its version.
pub(super) fn identity(page: &mut Page, service: &Service) {
    let members = service.node.members();
    let cluster_version = service.identity.etcd_version.series();
    let own_version = members.cluster_version();
    let id = service.identity.member_id;
    let features = each(service.identity.features, |(name, is_on)| {
        (format!("name=\"{name}\",stage=\"ALPHA\""), is_on)
    });
    let alarms = each(members.alarms(), |alarm| {
        let id = alarm.member_id;
        let kind = alarm.kind.name();
        (format!("server_id=\"{id:x}\",alarm_type=\"{kind}\""), true)
    });
    let failed = service.metrics.failed_promotions();
    let failed = each(failed, |(why, count)| (format!("Reason={why:?}"), count));
    metrics! { page:
        gauge "varve_server_version" = info(format!("server_version=\"{VERSION}\"")),
            "The version of Varve, as the label 'server_version'.";
        gauge "varve_cluster_version" = info(format!("cluster_version=\"{own_version}\"")),
            "The cluster version of Varve, as the label 'cluster_version'.";
        gauge "etcd_cluster_version" = info(format!("cluster_version=\"{cluster_version}\"")),
            "Which version is running. 1 for 'cluster_version' label with current cluster version";
        gauge "etcd_server_id" = info(format!("server_id=\"{id:x}\"")),
            "Server or member ID in hexadecimal format. 1 for 'server_id' label with current ID.";
        gauge "etcd_server_feature_enabled" = features,
            "Whether or not a feature is enabled. 1 is enabled, 0 is not.";
        gauge "etcd_debugging_server_alarms" = alarms,
            "Alarms for every member in cluster. 1 for 'server_id' label with current ID.";
        counter "etcd_server_learner_promote_successes" = service.node.metrics().promotions,
            "The total number of successful learner promotions while this member is leader.";
        counter "etcd_server_learner_promote_failures" = failed,
            "The total number of failed learner promotions (likely learner not ready) while this \
             member is leader.";
    }
}

pub(super) fn raft(page: &mut Page, service: &Service) {
    let metrics = service.node.metrics();
    let status = service.node.status();
    let has_leader = metrics.has_leader.load(Ordering::Relaxed);
    let etcd = service.identity.etcd_version;
    availability(page, etcd, has_leader, service.healing(), "catch-up");
    metrics! { page:
        gauge "etcd_server_is_leader" = metrics.is_leader,
            "Whether or not this member is a leader. 1 if is, 0 otherwise.";
        gauge "etcd_server_is_learner" = status.is_learner,
            "Whether or not this member is a learner. 1 if is, 0 otherwise.";
        gauge "varve_damaged_file_sets" = service.lifecycle.damaged_sets,
            "Sets of damaged files in the data directory at startup.";
        counter "etcd_server_leader_changes_seen_total" = metrics.leader_changes,
            "The number of leader changes seen.";
        gauge "etcd_server_proposals_committed_total" = metrics.committed_index,
            "The total number of consensus proposals committed.";
        gauge "etcd_server_proposals_applied_total" = metrics.applied_index,
            "The total number of consensus proposals applied.";
        gauge "etcd_server_proposals_pending" = metrics.proposals_pending,
            "The current number of pending proposals to commit.";
        counter "etcd_server_proposals_failed_total" = metrics.proposals_failed,
            "The total number of failed proposals seen.";
        counter "etcd_server_read_indexes_failed_total" = metrics.reads_failed,
            "The total number of failed read indexes seen.";
        counter "etcd_server_slow_read_indexes_total" = metrics.reads_slow,
            "The total number of pending read indexes not in sync with leader's or timed out read \
             index requests.";
        counter "etcd_server_heartbeat_send_failures_total" = metrics.late_heartbeats,
            "The total number of leader heartbeat send failures (likely overloaded from slow disk).";
        counter "etcd_server_slow_apply_total" = metrics.slow_applies,
            "The total number of slow apply requests (likely overloaded from slow disk).";
        gauge "etcd_server_snapshot_apply_in_progress_total" = metrics.is_installing,
            "1 if the server is applying the incoming snapshot. 0 if none.";
        counter "varve_state_checks_total" = metrics.state_checks,
            "Comparisons of the members' states that this member started as leader.";
        counter "varve_state_mismatches_total" = metrics.state_mismatches,
            "State hash mismatches found. One comparison can count once per peer reply.";
        gauge "varve_alarms" = service.node.members().alarms().count(), "Active alarms.";
        gauge "varve_raft_term" = status.term, "The Raft term.";
        counter "varve_raft_read_rounds_total" = metrics.read_rounds,
            "Rounds of ReadIndex. One round serves all reads that wait for it.";
        counter "varve_raft_quick_reads_total" = metrics.quick_reads,
            "Follower ReadIndex requests that this leader answered without a heartbeat round.";
        counter "varve_raft_early_commits_total" = metrics.early_commits,
            "Times this follower inferred a commit before the leader announced it.";
        counter "varve_raft_proposals_repeated_total" = metrics.proposals_repeated,
            "Proposals lost in a leader change that this member resent to the new leader.";
        counter "varve_raft_quick_elections_total" = metrics.quick_elections,
            "Times this member saw the leader's process go down and skipped the election timeout.";
        counter "varve_raft_hand_overs_total" = metrics.hand_overs,
            "Leadership transfers to a better-suited member that this one started. Its log says \
             why.";
        gauge "varve_raft_isolated" = metrics.is_isolated,
            "1 if this member can reach neither a leader nor a quorum and rejects requests, 0 \
             otherwise.";
        counter "varve_apply_batches_total" = metrics.batches_applied,
            "Batches applied and published.";
        counter "varve_apply_commands_total" = metrics.commands_applied, "Client commands applied.";
        gauge "varve_disk_stuck" = metrics.is_disk_stuck,
            "1 if WAL writes are stalled and this member rejects requests, 0 otherwise.";
        gauge "varve_disk_full" = service.node.lacks_space(),
            "1 if the WAL or the store is out of disk space and writes are rejected, 0 otherwise.";
        counter "varve_disk_stalls_total" = metrics.disk_stalls, "How often the disk got stuck.";
        gauge "varve_wal_waiting_milliseconds" = metrics.log_waits_ms,
            "How long WAL writes have been pending without any completing. 0 if none is pending.";
        counter "varve_snapshots_sent_total" = metrics.snapshots_sent,
            "Snapshots sent to other members.";
        counter "varve_snapshots_failed_total" = metrics.snapshots_failed,
            "Snapshots to other members that failed or were refused.";
        counter "varve_snapshots_resumed_total" = metrics.snapshots_resumed,
            "Snapshots from other members that were resumed after a broken connection.";
        counter "varve_snapshots_received_total" = metrics.snapshots_received,
            "Snapshots installed from other members.";
    }
}

pub(super) fn durations(page: &mut Page, service: &Service, clients: &ClientCounters) {
    let metrics = service.node.metrics();
    let labels =
        |op: &str, success: bool| format!("version=\"v3\",op=\"{op}\",success=\"{success}\"");
    let mut writes = Vec::new();
    for (op, [succeeded, failed]) in OPERATIONS.iter().zip(&metrics.operations) {
        writes.extend([(labels(op, true), succeeded), (labels(op, false), failed)]);
    }
    let ranges = vec![(labels("Range", true), &clients.range_times)];
    metrics! { page:
        histogram "varve_apply_duration_seconds" = metrics.apply_duration,
            "Time to apply one batch.";
        histogram "etcd_disk_backend_commit_duration_seconds" = metrics.checkpoint_duration,
            "The latency distributions of commit called by backend (here: of a checkpoint).";
        histogram "etcd_server_apply_duration_seconds" = writes,
            "Time to apply each write, by its operation.";
        histogram "etcd_server_range_duration_seconds" = ranges,
            "The latency distributions of range requests, excluding single-key reads.";
    }
}

/// Adds the metrics that a node on standby has too.
pub(super) fn availability(
    page: &mut Page,
    etcd: EtcdVersion,
    is_led: bool,
    damaged: Option<u64>,
    waits_for: &str,
) {
    let labels = damaged.map(|id| format!("damaged_id=\"{id:x}\",waits_for=\"{waits_for}\""));
    metrics! { page:
        gauge "etcd_server_version" = info(format!("server_version=\"{etcd}\"")),
            "Which version is running. 1 for 'server_version' label with current version.";
        gauge "etcd_server_has_leader" = is_led,
            "Whether or not a leader exists. 1 is existence, 0 is not.";
        gauge "varve_healing" = vec![(labels.unwrap_or_default(), damaged.is_some())],
            "1 if this member is replacing a damaged one and cannot vote yet. The label damaged_id \
             names the damaged member. waits_for is 'replacement' until the cluster has replaced \
             it, then 'catch-up'.";
    }
}
