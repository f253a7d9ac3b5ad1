//! Finds in etcd's log the changes that no watch shows: keys of the v2 API, and leases that reuse an id.

use varve_types::counted;

use super::directory::{EtcdDir, beside_etcd};
use crate::error::{Result, refuse};
use crate::etcd::wal::Tail;
use crate::import::leases::Leases;

/// A reader of the log of a running etcd.
#[derive(Debug, Default)]
pub struct LogReview {
    /// The index of the last entry that has been reviewed.
    index: Option<u64>,
}

impl LogReview {
    /// Reviews the entries up to `applied` at least. Removes from `leases` those whose time to live may have
    /// changed. Fails if the v2 API has keys.
    pub fn advance(&mut self, dir: &EtcdDir, applied: u64, leases: &mut Leases) -> Result<()> {
        let open = |index| beside_etcd(|| Tail::open_end(&dir.log_dir(), index)).ok();
        let granted = |id, ttl| {
            if leases.get(&id) != Some(&ttl) {
                leases.remove(&id);
            }
        };
        let may_have_keys = if let Some(tail) = self.index.and_then(open) {
            tail.eventless_changes(granted)?
        } else {
            leases.clear();
            true
        };
        // A failure to count the v2 keys is ignored, because `move check` has already reported it.
        if may_have_keys && let Ok(count @ 1..) = dir.v2_keys() {
            refuse!(
                "the v2 API has got {}, which a move cannot carry over: stop etcd, and use `varve import` on \
                 its data directory",
                counted(count, "key")
            );
        }
        self.index = Some(applied);
        Ok(())
    }
}
