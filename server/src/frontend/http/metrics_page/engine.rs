//! Metrics of the log and the store.

use varve_types::KeyRange;

use super::labels::{each, info};
use crate::config::AutoCompaction;
use crate::service::Service;
use crate::telemetry::metrics::text::{Page, Powers, Samples};
use crate::telemetry::metrics::{ClientCounters, Kind, get};

pub(super) fn storage(page: &mut Page, service: &Service) {
    let backend = service.node.backend();
    let stats = backend.stats();
    let quota = service.node.members().quota().map_or(0, |it| it.bytes);
    let disk = service.identity.disk;
    let fallback = u8::from(service.identity.disk_fallback);
    let settings = each(&service.identity.storage_settings, |(flag, value)| {
        (format!("flag=\"{flag}\",value={value:?}"), true)
    });
    let in_use = service.node.view().bytes_in_use();
    let reported = service.reported_sizes();
    let values = service.node.backend().value_stats();
    let size = reported.file_bytes;
    let has_retention = service.cluster.wishes.auto_compaction != AutoCompaction::Off;
    let quota = if quota == 0 { -1.0 } else { quota as f64 };
    let left = match get(&service.metrics.quota_seconds_left) {
        u64::MAX => "+Inf".to_owned(),
        seconds => seconds.to_string(),
    };
    metrics! { page:
        gauge "etcd_mvcc_db_total_size_in_bytes" = size,
            "Size of the database in bytes, for comparison with the quota. See varve_store_file_bytes.";
        gauge "etcd_debugging_mvcc_db_total_size_in_bytes" = size,
            "Older name of etcd_mvcc_db_total_size_in_bytes.";
        gauge "etcd_mvcc_db_total_size_in_use_in_bytes" = reported.used_bytes,
            "Total size of the underlying database logically in use in bytes.";
        gauge "varve_store_file_bytes" = stats.file_bytes, "Size of the store's file.";
        gauge "varve_store_dead_bytes" = values.dead_bytes,
            "Bytes of overwritten and deleted values awaiting garbage collection.";
        counter "varve_store_moved_bytes_total" = values.moved_bytes,
            "Bytes of values rewritten by garbage collection or a vacuum.";
        counter "varve_store_checkpointed_bytes_total" = values.checkpointed_bytes,
            "Bytes of pages and values written by checkpoints, including the moved values.";
        counter "varve_store_updates_in_place_total" = values.updates_in_place,
            "Puts applied in place, without copying a leaf page.";
        counter "varve_store_deltas_total" = values.deltas,
            "Values that were stored as their difference from a base.";
        counter "varve_store_packed_values_total" = values.packed_values,
            "Values that were compressed alone.";
        gauge "varve_store_base_bytes" = values.base_bytes,
            "Stored bytes of delta compression bases.";
        counter "varve_store_removed_bases_total" = values.removed_bases,
            "Bases that were removed, because no value needed them.";
        gauge "etcd_server_quota_backend_bytes" = quota,
            "Current backend storage quota size in bytes. -1 for none.";
        gauge "varve_quota_used_bytes" = in_use,
            "Bytes that count toward the quota: keys, values and history. Equal on all members.";
        gauge "varve_quota_live_bytes" = service.node.view().live_bytes(),
            "Bytes that count toward the quota, excluding history.";
        gauge "varve_quota_counted_bytes" = service.node.members().counted_bytes(&service.node.view()),
            "Bytes that stop writes at the quota: without history if that is compacted early.";
        counter "varve_early_compactions_total" = service.node.metrics().early_compactions,
            "Compactions that ran early to keep history within the quota.";
        gauge "varve_history_has_retention" = has_retention,
            "1 if this member is set to keep a period or a number of revisions, 0 otherwise.";
        gauge "varve_quota_seconds_left" = left,
            "Seconds until the quota is used up, at the rate of the last 5 minutes.";
        gauge "etcd_mvcc_db_open_read_transactions" = stats.readers,
            "The number of currently open read transactions.";
        gauge "varve_store_readers" = stats.readers, "Open readers of the store.";
        gauge "varve_store_oldest_reader_states" = stats.oldest_reader_states,
            "How many published states the oldest open reader is behind the newest.";
        gauge "varve_store_pinned_bytes" = stats.pinned_bytes,
            "Bytes that cannot be reused until readers close.";
        gauge "varve_store_checkpoint_pending_bytes" = stats.checkpoint_bytes,
            "Bytes that cannot be reused before the next checkpoint.";
        gauge "varve_store_vacuum_in_progress" = backend.vacuums(),
            "1 while free space is returned to the file system, 0 otherwise.";
        gauge "varve_disk_info" = info(format!("disk=\"{disk}\",fallback=\"{fallback}\"")),
            "The disk I/O method in use. fallback is 1 if the system forbids the configured one.";
        gauge "varve_storage_setting_info" = settings,
            "The settings of WAL and store that are in effect, as the labels 'flag' and 'value'.";
    }
}

pub(super) fn log(page: &mut Page, service: &Service) {
    let stats = service.node.wal_stats();
    metrics! { page:
        counter "varve_wal_syncs_total" = stats.syncs, "Synced WAL writes.";
        histogram "etcd_disk_wal_fsync_duration_seconds" = Powers(vec![&stats.sync_us], 1e-6),
            "The latency distributions of fsync called by WAL.";
        histogram "etcd_disk_wal_write_duration_seconds" = Powers(vec![&stats.sync_us], 1e-6),
            "The latency distributions of write called by WAL. Same as fsync: they are one \
             operation.";
        histogram "varve_wal_batch_records" = Powers(vec![&stats.batch_records], 1.0),
            "Records per group commit.";
        histogram "varve_wal_batch_bytes" = Powers(vec![&stats.batch_bytes], 1.0),
            "Bytes per group commit.";
        counter "varve_wal_saved_bytes_total" = service.node.metrics().log_saved_bytes,
            "WAL bytes saved by compression.";
        counter "varve_wal_applied_deltas_total" = service.node.metrics().applied_deltas,
            "Values that were applied from a delta in the WAL.";
        counter "varve_wal_applied_frames_total" = service.node.metrics().applied_frames,
            "Values that were applied from a zstd frame in the WAL.";
        counter "varve_wal_outdated_transactions_total" = service.node.metrics().outdated_transactions,
            "Transactions with compressed values whose compares failed.";
        gauge "varve_wal_segments" = stats.segments, "Number of WAL segments.";
        counter "etcd_disk_wal_write_bytes_total" = stats.end_lsn,
            "Total number of bytes written in WAL.";
        gauge "varve_wal_latched" = stats.latched,
            "1 if a disk error has stopped the WAL, 0 otherwise.";
    }
}

pub(super) fn store(page: &mut Page, service: &Service) {
    let view = service.node.view();
    // Counting the keys takes O(log n) on the B+tree. Errors of the store are reported elsewhere.
    let keys = view.count(KeyRange::From(b""), 0).ok();
    metrics! { page:
        gauge "etcd_debugging_mvcc_keys_total" = keys,
            "Total number of keys.";
        gauge "varve_live_bytes" = view.live_bytes(),
            "Bytes of live keys and values before compression, as the quota counts them.";
        gauge "varve_store_stored_bytes" = view.stored_bytes().ok(),
            "Bytes of keys, values and history after compression. Compare with varve_quota_used_bytes.";
        gauge "etcd_debugging_mvcc_current_revision" = view.revision(),
            "The current revision of store.";
        gauge "etcd_debugging_mvcc_compact_revision" = view.compacted(),
            "The revision of the last compaction in store.";
        gauge "varve_store_compaction_pending" = view.compaction_pending(),
            "1 while compacted history is still stored, 0 otherwise.";
        gauge "etcd_debugging_mvcc_watcher_total" = service.hub.watchers(),
            "Total number of watchers.";
        gauge "etcd_debugging_mvcc_slow_watcher_total" = service.hub.behind(),
            "Total number of unsynced slow watchers.";
        gauge "etcd_debugging_auth_revision" = service.node.auth().revision(),
            "Revision of users and roles.";
        gauge "etcd_debugging_mvcc_pending_events_total" = 0_u64,
            "Total number of pending events to be sent.";
    }
}

/// Adds the operation counters. Each member applies all writes, but serves only the reads of its
/// own clients.
pub(super) fn operations(page: &mut Page, service: &Service, server: &ClientCounters) {
    let replica = service.node.metrics();
    let ranges = server.requests(Kind::Range)
        + server.requests(Kind::SerializableRange)
        + get(&server.read_txn_ranges)
        + get(&replica.store_ranges);
    for (name, total) in [
        ("put", get(&replica.store_puts)),
        ("range", ranges),
        ("txn", get(&replica.store_transactions)),
        ("delete", get(&replica.store_deletions)),
    ] {
        for prefix in ["etcd_mvcc", "etcd_debugging_mvcc"] {
            let help = format!("Total number of {name}s seen by this member.");
            page.counter(&format!("{prefix}_{name}_total"), &help, total);
        }
    }
}

pub(super) fn maintenance(page: &mut Page, service: &Service) {
    let server = &service.metrics;
    let replica = service.node.metrics();
    metrics! { page:
        counter "etcd_debugging_mvcc_total_put_size_in_bytes" = replica.put_bytes,
            "Total size of the keys and values that were put.";
        gauge "etcd_disk_defrag_inflight" = service.node.backend().vacuums(),
            "Whether or not defrag is active on the member. 1 means active, 0 means not.";
        histogram "etcd_disk_backend_snapshot_duration_seconds" =
            Powers(vec![&server.snapshot_ms], 1e-3),
            "Durations of snapshots to clients.";
        histogram "etcd_disk_backend_defrag_duration_seconds" =
            Powers(vec![&replica.vacuum_ms], 1e-3),
            "Durations of requested defragmentations.";
        histogram "etcd_mvcc_hash_duration_seconds" = server.hash_times[0],
            "The latency distribution of storage hash operation.";
        histogram "etcd_mvcc_hash_rev_duration_seconds" = server.hash_times[1],
            "The latency distribution of storage hash by revision operation.";
        counter "etcd_debugging_mvcc_db_compaction_keys_total" = replica.compacted_changes,
            "Total number of db keys compacted.";
        gauge "etcd_debugging_mvcc_db_compaction_last" = replica.last_compaction,
            "The unix time of the last db compaction.";
        histogram "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds" =
            Milliseconds(&replica.compaction_pause),
            "Bucketed histogram of db compaction pause duration.";
        histogram "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds" =
            Milliseconds(&replica.compaction_pause),
            "Same as the db compaction pause duration: both are compacted in the same steps.";
        histogram "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds" =
            Milliseconds(&replica.compaction_duration),
            "Bucketed histogram of db compaction total duration.";
        counter "etcd_debugging_lease_granted_total" = replica.leases_granted,
            "The total number of granted leases.";
        counter "etcd_debugging_lease_revoked_total" =
            get(&replica.leases_revoked) + get(&replica.leases_expired),
            "The total number of revoked leases.";
        counter "etcd_debugging_server_lease_expired_total" = replica.leases_expired_as_leader,
            "The total number of expired leases.";
        histogram "etcd_debugging_lease_ttl_total" = Powers(vec![&replica.lease_ttls], 1.0),
            "Bucketed histogram of lease TTLs.";
    }
}

/// A histogram that etcd shows in milliseconds instead of seconds.
struct Milliseconds<'h>(&'h varve_raft::Histogram);

impl Samples for Milliseconds<'_> {
    fn write(&self, page: &mut Page, name: &str, labels: &str) {
        let (counts, sum_us) = self.0.snapshot();
        let bounds = varve_raft::BUCKET_BOUNDS_US.map(|us| us * 1000);
        page.histogram(name, labels, &bounds, &counts, sum_us * 1000);
    }
}

pub(super) fn scrub(page: &mut Page, service: &Service) {
    // If the node is damaged, report at least one damaged place, because not every engine counts
    // corruption that a request has encountered.
    let is_damaged = service.node.damage().is_some() || service.node.vanished_file().is_some();
    let places = service.node.known_damage().places.max(is_damaged.into());
    metrics! { page:
        gauge "varve_damaged_places" = places,
            "Damaged store pages and WAL record groups.";
    }
    let Some(stats) = service.node.scrub_stats() else {
        return;
    };
    let progress = get(&stats.pass_bytes) as f64 / get(&stats.total_bytes).max(1) as f64;
    let since = stats
        .job()
        .completed()
        .unwrap_or(service.identity.started_at);
    let age = since.elapsed().unwrap_or_default().as_secs();
    metrics! { page:
        counter "varve_scrub_passes_total" = stats.passes,
            "Scrub passes completed since startup.";
        counter "varve_scrub_read_bytes_total" = stats.read_bytes, "Bytes that the scrub has read.";
        counter "varve_scrub_errors_total" = stats.errors,
            "Damaged locations found by the scrub. Each pass counts them again.";
        gauge "varve_scrub_progress_ratio" = progress.min(0.99),
            "Completed fraction of the current scrub pass.";
        gauge "varve_scrub_last_pass_age_seconds" = age,
            "Time since the scrub last completed a pass, or since the start if it never has.";
    }
}
