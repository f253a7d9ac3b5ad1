//! Reads that need the disk. A page fault on a socket thread would stall all its connections.

use std::ops::ControlFlow;

use tokio::task::block_in_place;
use varve_engine::backend::Direction;
use varve_engine::mvcc::View;
use varve_types::{KeyRange, RangeRequest};

use super::Service;
use crate::runtime::waiters::spawn_waiting;
use crate::telemetry::metrics::add;
use crate::tuning::{SHORT_SCAN_BYTES, SHORT_SCAN_KEYS};

/// Returns whether the request reads one key that should be [fetched](Service::fetch) from disk
/// first.
#[inline]
pub(crate) fn is_cold_get(view: &View, request: &RangeRequest<'_>) -> bool {
    request.range_end.is_empty()
        && !request.keys_only
        && !request.count_only
        && view.may_wait(Some(request.key))
}

/// Runs a step of a scan. If the step may block on the disk, the thread's other tasks move to
/// another thread.
pub(super) fn scan<T>(view: &View, step: impl FnOnce() -> T) -> T {
    if view.may_wait(None) {
        block_in_place(step)
    } else {
        step()
    }
}

/// Returns whether a scan of `range` is short enough to run inline on a network thread. Handing
/// that thread's other tasks to another thread may spawn a thread, which takes longer than such a
/// scan and retains memory.
pub(super) fn is_short_scan(view: &View, range: KeyRange<'_>) -> bool {
    let mut keys = 0;
    let mut bytes = 0;
    // A store is assumed to need disk reads until many gets have hit the cache. A range with one
    // key is exempt, because most lock queues hold only the key that was just written.
    let mut is_short = !view.may_wait(None) || view.count(range, 0).is_ok_and(|keys| keys <= 1);
    if is_short {
        // This trial scan ignores errors, because the caller's own scan reports them.
        let _ = view.scan(range, 0, Direction::Forward, &mut |kv| {
            keys += 1;
            bytes += kv.key.len() + kv.value.len();
            is_short = keys <= SHORT_SCAN_KEYS && bytes <= SHORT_SCAN_BYTES;
            if is_short {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        });
    }
    is_short
}

impl Service {
    /// Loads the value of a key into memory, on another thread. Errors are ignored, because the
    /// later read reports them.
    pub(crate) async fn fetch(&self, key: Vec<u8>) {
        add(&self.metrics.cold_reads, 1);
        let permit = self.memory.cold_reads.wait(1).await;
        let view = self.node.view();
        let _ = spawn_waiting(move || (view.fetch(&key), permit)).await;
    }
}
