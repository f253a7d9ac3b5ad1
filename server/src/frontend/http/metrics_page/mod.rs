//! `/metrics`. Metrics that etcd has too use etcd's names, the others start with
//! `varve_`.

use self::labels::each;
use crate::members::StandbyNotice;
use crate::service::Service;
use crate::telemetry::metrics::text::Page;
use crate::telemetry::metrics::{ClientCounters, Kind};

/// Adds metrics to a page: type, name, value and help of each. Name and help are format strings.
macro_rules! metrics {
    ($page:ident: $($kind:ident $name:literal = $value:expr, $help:literal;)+) => {
        $($page.add(format_args!($name), stringify!($kind), format_args!($help), &$value);)+
    };
}

mod calls;
mod engine;
mod jobs;
mod labels;
mod peers;
mod process;
mod replica;
mod server;

/// Renders the page.
pub(super) fn render(service: &Service) -> String {
    let mut page = Page::default();
    let clients = &service.metrics.total();
    replica::identity(&mut page, service);
    replica::raft(&mut page, service);
    replica::durations(&mut page, service, clients);
    engine::storage(&mut page, service);
    engine::log(&mut page, service);
    engine::store(&mut page, service);
    engine::maintenance(&mut page, service);
    engine::scrub(&mut page, service);
    jobs::jobs(&mut page, service);
    server::counters(&mut page, &service.metrics, clients);
    engine::operations(&mut page, service, clients);
    requests(&mut page, service, clients);
    calls::calls(&mut page, service, clients);
    calls::checks(&mut page, service);
    calls::nodes(&mut page, service);
    peers::peers(&mut page, service);
    process::process(&mut page);
    page.finish()
}

/// Renders the page of a node on standby.
pub(super) fn render_standby(notice: &StandbyNotice) -> String {
    let mut page = Page::default();
    let etcd = *notice.etcd_version.lock();
    replica::availability(&mut page, etcd, false, notice.damaged_id(), "replacement");
    page.finish()
}

fn requests(page: &mut Page, service: &Service, clients: &ClientCounters) {
    let metrics = &service.metrics;
    let (used, limit) = service.memory.usage();
    let label = |kind: Kind| format!("kind=\"{}\"", kind.label());
    metrics! { page:
        counter "varve_requests_total" = each(Kind::ALL, |it| (label(it), clients.requests(it))),
            "Received requests by kind.";
        histogram "varve_request_duration_seconds" =
            each(Kind::ALL, |it| (label(it), clients.latency(it))),
            "Time from the arrival of a request to its reply, by kind.";
        counter "varve_audit_lines_dropped_total" = service.audit.as_ref().map(|it| it.dropped()),
            "Audit log lines dropped because the disk was too slow or full.";
        gauge "varve_client_memory_bytes" = used,
            "Memory that client connections hold for large requests and replies.";
        gauge "varve_client_memory_limit_bytes" = limit,
            "Limit of varve_client_memory_bytes, which is half of --client-memory-mib.";
        counter "varve_client_memory_refusals_total" = metrics.memory_refusals,
            "Requests rejected and connections closed at the client memory limit.";
    }
}
