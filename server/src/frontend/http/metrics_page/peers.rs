//! Metrics about the other members.

use std::sync::atomic::AtomicU64;

use super::labels::each;
use crate::service::Service;
use crate::telemetry::metrics::text::{Page, Powers, Samples};
use crate::telemetry::metrics::{Peer, Transfers, get};

pub(super) fn peers(page: &mut Page, service: &Service) {
    let all = &service.metrics.peers;
    let members = service.node.members();
    let ids = || members.members().map(|member| member.id);
    let others = ids().filter(|id| *id != service.identity.member_id);
    let peers = each(others, |id| (id, all.of(id)));
    let pair = |id: u64| {
        format!(
            "Local=\"{:x}\",Remote=\"{id:x}\"",
            service.identity.member_id
        )
    };
    let by = |label: &str, value: fn(&Peer) -> &dyn Samples| {
        each(&peers, |(id, it)| {
            (format!("{label}=\"{id:x}\""), value(it))
        })
    };
    // A member that was never reached has no sample, as in etcd.
    let was_met = |peer: &Peer| get(&peer.connections) + get(&peer.disconnects) > 0;
    let met = peers.iter().filter(|(_, peer)| was_met(peer));
    let active = each(met, |(id, peer)| (pair(*id), get(&peer.connections) > 0));
    let received = each(&peers, |(_, peer)| &peer.snapshots_in.times_ms);
    metrics! { page:
        gauge "varve_active_peers" = active.iter().filter(|(_, is_active)| *is_active).count(),
            "Members that this one is connected to.";
        gauge "etcd_network_known_peers" = each(ids(), |id| (pair(id), true)),
            "The current number of known peers.";
        gauge "etcd_network_active_peers" = active,
            "The current number of active peer connections.";
        counter "etcd_network_disconnected_peers_total" =
            each(&peers, |(id, peer)| (pair(*id), &peer.disconnects)),
            "The total number of disconnected peers.";
        counter "etcd_network_peer_sent_bytes_total" = by("To", |it| &it.sent_bytes),
            "The total number of bytes sent to peers.";
        counter "etcd_network_peer_received_bytes_total" = by("From", |it| &it.received_bytes),
            "The total number of bytes received from peers.";
        counter "etcd_network_peer_sent_failures_total" = by("To", |it| &it.send_failures),
            "The total number of send failures from peers.";
        counter "etcd_network_peer_received_failures_total" = by("From", |it| &it.receive_failures),
            "The total number of receive failures from peers.";
        histogram "etcd_network_peer_round_trip_time_seconds" = by("To", |it| &it.round_trips),
            "Round-Trip-Time histogram between peers";
        histogram "etcd_snap_db_save_total_duration_seconds" = Powers(received, 1e-3),
            "The total latency distributions of v3 snapshot save";
        counter "varve_peer_received_bytes_total" = all.total(|peer| &peer.received_bytes),
            "Bytes received from other members.";
        counter "varve_peer_sent_bytes_total" = all.total(|peer| &peer.sent_bytes),
            "Bytes sent to other members.";
        counter "varve_peer_saved_bytes_total" = service.metrics.peer_saved_bytes,
            "Bytes of peer traffic saved by compression.";
        counter "varve_peer_send_failures_total" = all.total(|peer| &peer.send_failures),
            "Messages to other members that were dropped.";
    }
    let outgoing = each(&peers, |(id, peer)| (*id, &peer.snapshots_out));
    snapshots(page, "send", "To", &outgoing);
    let incoming = each(&peers, |(id, peer)| (*id, &peer.snapshots_in));
    snapshots(page, "receive", "From", &incoming);
}

fn snapshots(page: &mut Page, direction: &str, label: &str, peers: &[(u64, &Transfers)]) {
    let label = |id: &u64| format!("{label}=\"{id:x}\"");
    let count = |of: fn(&Transfers) -> &AtomicU64| each(peers, |(id, it)| (label(id), of(it)));
    metrics! { page:
        counter "etcd_network_snapshot_{direction}_success" = count(|it| &it.succeeded),
            "Total number of successful snapshots ({direction}).";
        counter "etcd_network_snapshot_{direction}_failures" = count(|it| &it.failed),
            "Total number of failed snapshots ({direction}).";
        gauge "etcd_network_snapshot_{direction}_inflights_total" = count(|it| &it.open),
            "Number of snapshots in transfer ({direction}).";
        histogram "etcd_network_snapshot_{direction}_total_duration_seconds" =
            each(peers, |(id, it)| (label(id), Powers(vec![&it.times_ms], 1e-3))),
            "Total latency distributions of v3 snapshots";
    }
}
