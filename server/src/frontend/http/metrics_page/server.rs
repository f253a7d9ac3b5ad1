//! The counters of the frontends and of the peer port.

use crate::telemetry::metrics::text::Page;
use crate::telemetry::metrics::{ClientCounters, Metrics};

pub(super) fn counters(page: &mut Page, metrics: &Metrics, clients: &ClientCounters) {
    metrics! { page:
        counter "varve_requests_failed_total" = clients.failed,
            "Requests answered with an error.";
        counter "varve_proposals_total" = clients.proposals,
            "Batches of writes proposed by connections.";
        counter "varve_proposed_commands_total" = clients.proposed_commands,
            "Writes in proposed batches.";
        counter "varve_read_batches_total" = clients.read_batches,
            "Batches of linearizable reads from connections.";
        counter "etcd_network_client_grpc_received_bytes_total" = clients.received_bytes,
            "The total number of bytes received from clients.";
        counter "etcd_network_client_grpc_sent_bytes_total" = clients.sent_bytes,
            "The total number of bytes sent to clients.";
        gauge "varve_connections" = metrics.connections,
            "Client connections.";
        counter "varve_connections_refused_total" = metrics.connections_refused,
            "Client connections closed because of --max-connections.";
        counter "varve_connections_stalled_total" = metrics.stalled,
            "Client connections closed under memory pressure because the client stalled while \
             reading a large reply or sending a large request.";
        counter "varve_requests_malformed_total" = metrics.malformed,
            "Malformed frames and requests.";
        gauge "etcd_debugging_mvcc_watch_stream_total" = metrics.watch_streams,
            "Total number of watch streams.";
        counter "etcd_debugging_mvcc_events_total" = clients.events_sent,
            "Total number of events sent by this member.";
        counter "varve_watch_store_reads_total" = metrics.watch_store_reads,
            "Store reads for lagging watches.";
        counter "varve_cold_reads_total" = metrics.cold_reads,
            "Gets whose value was read from disk on a separate thread.";
        counter "etcd_debugging_lease_renewed_total" = metrics.leases_renewed,
            "The number of renewed leases seen by this member.";
        counter "varve_slow_requests_total" = metrics.slow_requests,
            "Requests that took longer than --warning-unary-request-duration. Those that arrived \
             together count once.";
        counter "varve_peer_refused_total" = metrics.peer_refused,
            "Connections refused on the peer port.";
        counter "varve_snapshot_received_bytes_total" = metrics.snapshot_received_bytes,
            "Bytes of snapshots received from other members.";
        counter "varve_snapshot_sent_bytes_total" = metrics.snapshot_sent_bytes,
            "Bytes of snapshots sent to other members.";
        counter "etcd_server_health_success" = metrics.health_success,
            "The total number of successful health checks.";
        counter "etcd_server_health_failures" = metrics.health_failures,
            "The total number of failed health checks.";
    }
}
