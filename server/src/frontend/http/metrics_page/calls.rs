//! Metrics of requests (as etcd's gRPC server counts them), of health checks, and of the v2 API.

use std::sync::atomic::AtomicU64;

use super::labels::each;
use crate::service::Service;
use crate::telemetry::metrics::text::Page;
use crate::telemetry::metrics::{CODES, ClientCounters, Method, MethodCounters, NodeRequest, get};

/// The gRPC status code `UNAVAILABLE`, returned by a member that cannot serve.
const UNAVAILABLE: usize = 14;

fn labels(method: Method) -> String {
    let (service, name, kind) = method.labels();
    format!("grpc_method=\"{name}\",grpc_service=\"{service}\",grpc_type=\"{kind}\"")
}

pub(super) fn calls(page: &mut Page, service: &Service, metrics: &ClientCounters) {
    let all = || Method::ALL.iter().map(|it| (*it, metrics.calls.of(*it)));
    let count = |counter: fn(Method, &MethodCounters) -> &AtomicU64| {
        each(all(), |(it, counters)| (labels(it), counter(it, counters)))
    };
    let handled = Vec::from_iter(all().flat_map(|(method, counters)| handled(method, counters)));
    let received = count(|method, counters| match method.labels().2 {
        "bidi_stream" => &counters.messages[0],
        _ => &counters.started,
    });
    let sent = count(|method, counters| match method.labels().2 {
        "unary" => &counters.handled[0],
        _ => &counters.messages[1],
    });
    let begun = all().filter(|(_, counters)| get(&counters.started) > 0);
    let times = || each(begun, |(it, _)| (labels(it), metrics.handling_times(it)));
    let durations = [true, false].into_iter().flat_map(|is_success| {
        each(metrics.times_by_type(is_success), |(name, times)| {
            (format!("success=\"{is_success}\",type=\"{name}\""), times)
        })
    });
    let by_type = each([("unary", true), ("stream", false)], |(kind, is_unary)| {
        let labels = format!("type=\"{kind}\",client_api_version=\"unknown\"");
        let methods = all().filter(|(method, _)| method.is_unary() == is_unary);
        (labels, methods.map(|(_, it)| get(&it.started)).sum::<u64>())
    });
    let apis = ["watch", "lease-keepalive"].map(|api| format!("API=\"{api}\",Type=\"receive\""));
    let broken = Vec::from_iter(apis.into_iter().zip(&service.metrics.broken_streams));
    metrics! { page:
        counter "grpc_server_started_total" = count(|_, counters| &counters.started),
            "Total number of RPCs started on the server.";
        counter "grpc_server_handled_total" = handled,
            "Total number of RPCs completed on the server, regardless of success or failure.";
        counter "grpc_server_msg_received_total" = received,
            "Total number of RPC stream messages received on the server.";
        counter "grpc_server_msg_sent_total" = sent,
            "Total number of gRPC stream messages sent by the server.";
        histogram "grpc_server_handling_seconds" = service.http.extensive_metrics.then(times),
            "Histogram of response latency (seconds) of gRPC that had been application-level \
             handled by the server.";
        histogram "etcd_server_request_duration_seconds" = Vec::from_iter(durations),
            "Time to answer a request, by its type and by whether it succeeded.";
        counter "etcd_server_client_requests_total" = by_type,
            "The total number of client requests per client version.";
        counter "etcd_network_server_stream_failures_total" = broken,
            "The total number of stream failures from the local server.";
    }
}

/// Returns the number of finished requests for each status code. Codes that never occurred are
/// omitted, except for `OK` and `UNAVAILABLE`, so that success and failure rates always exist.
fn handled(method: Method, counters: &MethodCounters) -> impl Iterator<Item = (String, u64)> {
    let codes = CODES.iter().zip(&counters.handled).enumerate();
    codes.filter_map(move |(number, (code, count))| {
        let count = get(count);
        let is_shown = count > 0 || matches!(number, 0 | UNAVAILABLE);
        is_shown.then(|| (format!("grpc_code=\"{code}\",{}", labels(method)), count))
    })
}

pub(super) fn checks(page: &mut Page, service: &Service) {
    let checks = service.metrics.checks.all();
    let labels = |(probe, check): &(_, _)| format!("type=\"{probe}\",name=\"{check}\"");
    let outcomes = checks.iter().flat_map(|(check, [_, successes, failures])| {
        [("success", successes), ("error", failures)]
            .map(|(status, count)| (format!("{},status=\"{status}\"", labels(check)), count))
    });
    metrics! { page:
        gauge "etcd_server_healthcheck" = each(&checks, |(it, [last, ..])| (labels(it), last)),
            "The result of each kind of healthcheck.";
        counter "etcd_server_healthchecks_total" = Vec::from_iter(outcomes),
            "The total number of each kind of healthcheck.";
    }
}

/// Adds the metrics for requests to the v2 API.
pub(super) fn nodes(page: &mut Page, service: &Service) {
    let nodes = &service.metrics.nodes;
    let (reads, writes) = NodeRequest::ALL.split_at(1);
    let count = |kinds: &[(NodeRequest, &str)], outcome: usize| {
        each(kinds, |(kind, name)| {
            let action = name.strip_suffix('s').unwrap_or(name);
            (format!("action=\"{action}\""), nodes.get(*kind)[outcome])
        })
    };
    metrics! { page:
        counter "etcd_debugging_store_reads_total" = count(reads, 0),
            "Total number of reads action by (get/getRecursive), local to this member.";
        counter "etcd_debugging_store_reads_failed_total" = count(reads, 1),
            "Failed read actions by (get/getRecursive), local to this member.";
        counter "etcd_debugging_store_writes_total" = count(writes, 0),
            "Total number of writes (e.g. set/compareAndDelete) seen by this member.";
        counter "etcd_debugging_store_writes_failed_total" = count(writes, 1),
            "Failed write actions (e.g. set/compareAndDelete), seen by this member.";
        counter "etcd_debugging_store_watch_requests_total" = nodes.all_waits,
            "Total number of incoming watch requests (new or reestablished).";
        gauge "etcd_debugging_store_watchers" = nodes.waits, "Count of currently active watchers.";
    }
}
