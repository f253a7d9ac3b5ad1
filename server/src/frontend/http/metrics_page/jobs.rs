//! Metrics of background jobs, and of the certificates that an operator must renew.

use std::time::{SystemTime, UNIX_EPOCH};

use varve_engine::job::JobStatus;

use super::labels::each;
use crate::service::Service;
use crate::telemetry::metrics::text::Page;

pub(super) fn jobs(page: &mut Page, service: &Service) {
    let replica = service.node.metrics();
    let mut jobs: Vec<(&str, &JobStatus)> = vec![
        ("checkpoint", &replica.checkpoint_job),
        ("auto_compaction", &service.metrics.auto_compaction),
        ("compaction", &replica.compaction_job),
        ("vacuum", &replica.vacuum_job),
        ("state_comparison", &replica.comparison_job),
    ];
    jobs.extend(service.node.scrub_stats().map(|it| ("scrub", it.job())));
    // The label is `task`, because Prometheus reserves the label `job`.
    let label = |name| format!("task=\"{name}\"");
    let mut certificates = Vec::new();
    for (port, expiry) in service.certificates.expiries() {
        let own = format!("port=\"{port}\"");
        let authority = format!("{own},of=\"authority\"");
        certificates.extend(expiry.own.map(|time| (own, time)));
        certificates.extend(expiry.authority.map(|time| (authority, time)));
    }
    metrics! { page:
        gauge "varve_job_last_completion_timestamp_seconds" =
            each(&jobs, |(name, job)| (label(name), job.completed().map_or(0, unix_seconds))),
            "Unix time at which a background job last completed, or 0 if it never has.";
        gauge "varve_job_overdue_seconds" =
            each(&jobs, |(name, job)| (label(name), job.overdue().as_secs())),
            "Time since a background job should have completed, or 0 if it is on time or has no work.";
        gauge "varve_certificate_expiry_timestamp_seconds" = certificates,
            "Expiry time of a port's certificate, or of its CA with of='authority'.";
    }
}

fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs()
}
