//! History without a retention gives way if it fills a disk that is smaller than the quota.
//!
//! Compacted history cannot be recovered, so it goes only if writes are about to stop. Another program
//! that fills the disk for a moment costs none.

use std::collections::VecDeque;
use std::sync::Arc;

use tokio::task::spawn_blocking;

use super::auto_compaction::compact;
use crate::service::Service;
use crate::telemetry::log_limit::LogLimit;
use crate::tuning::{
    DISK_ROOM_LEAST_BYTES, DISK_ROOM_MOST_BYTES, DISK_ROOM_POLL_INTERVAL, DISK_ROOM_POLLS_AHEAD,
    DISK_ROOM_POLLS_REMEMBERED, HISTORY_KEPT_ON_TIGHT_DISK_BYTES, MAINTENANCE_WARNING_INTERVAL,
};

/// Compacts the oldest quarter of the history whenever this member's disk is short of room.
pub(super) async fn keep(service: &Arc<Service>) {
    let notices = LogLimit::new(MAINTENANCE_WARNING_INTERVAL);
    let mut room = Room::default();
    let mut in_use = service.node.view().bytes_in_use();
    loop {
        tokio::time::sleep(DISK_ROOM_POLL_INTERVAL).await;
        let view = service.node.view();
        let before = std::mem::replace(&mut in_use, view.bytes_in_use());
        let history = in_use.saturating_sub(view.live_bytes());
        let is_compacting = view.compaction_pending();
        drop(view);
        let gives_way = service.node.members().history_gives_way();
        if history <= HISTORY_KEPT_ON_TIGHT_DISK_BYTES || !gives_way {
            room = Room::default();
            continue;
        }
        let backend = service.node.backend();
        // The disk may hang.
        let measured = spawn_blocking(move || (backend.free_bytes(), backend.stats())).await;
        let Ok((free, stats)) = measured else {
            continue;
        };
        room.note_capacity(free.saturating_add(stats.file_bytes));
        if is_compacting || !room.is_short(stats.used_bytes, in_use.saturating_sub(before)) {
            continue;
        }
        let here = Arc::clone(service);
        let found = spawn_blocking(move || revision_that_keeps(&here, history - history / 4)).await;
        if let Ok(Some(revision)) = found
            && compact(service, revision).await
        {
            in_use = service.node.view().bytes_in_use();
            if notices.pass().is_some() {
                tracing::warn!("compacted old history, because the disk is short of room");
            }
        }
    }
}

/// Returns the revision at which a compaction keeps `bytes` of history, unless it would remove nothing.
fn revision_that_keeps(service: &Service, bytes: u64) -> Option<i64> {
    let view = service.node.view();
    let first = view.compacted().max(1) + 1;
    // An error of the store is reported elsewhere.
    let found = view.oldest_within(first, bytes).ok()?;
    // The newest revision keeps the values that it has replaced, in case that was a mistake.
    Some(found.min(view.revision() - 1)).filter(|revision| *revision >= first)
}

/// The bytes that the disk had for the store at the last polls: its file, and the free space.
#[derive(Default)]
struct Room {
    capacities: VecDeque<u64>,
}

impl Room {
    fn note_capacity(&mut self, bytes: u64) {
        if self.capacities.len() == DISK_ROOM_POLLS_REMEMBERED {
            self.capacities.pop_front();
        }
        self.capacities.push_back(bytes);
    }

    /// Returns whether a store of `used` bytes, which grows by `growth` for each poll, is about to fill
    /// even the largest recent capacity.
    fn is_short(&self, used: u64, growth: u64) -> bool {
        let ahead = growth.saturating_mul(DISK_ROOM_POLLS_AHEAD);
        let needed = (DISK_ROOM_LEAST_BYTES.saturating_add(ahead)).min(DISK_ROOM_MOST_BYTES);
        let capacity = self.capacities.iter().max();
        capacity.is_some_and(|capacity| capacity.saturating_sub(used) < needed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_room_that_a_store_needs_depends_on_its_growth() {
        let mut room = Room::default();
        room.note_capacity(1000 * MIB);
        assert!(!room.is_short(800 * MIB, 100));
        assert!(room.is_short(800 * MIB, 20 * MIB));
        assert!(!room.is_short(700 * MIB, 500 * MIB));
        assert!(room.is_short(950 * MIB, 0));
    }

    #[test]
    fn space_that_another_program_takes_counts_only_once_it_stays_taken() {
        let mut room = Room::default();
        room.note_capacity(1000 * MIB);
        for _ in 0..DISK_ROOM_POLLS_REMEMBERED {
            assert!(!room.is_short(500 * MIB, 20 * MIB));
            room.note_capacity(500 * MIB);
        }
        assert!(room.is_short(500 * MIB, 0));
    }
}
