//! The state hash as a checksum of the stored entries, for the scrub of engines that have no checksums.

use std::sync::Arc;

use super::entries::decode;
use super::error::MvccError;
use super::hash::record_hash;
use super::layers::StoredSnapshot;
use super::state::MvccState;
use super::{LATEST, LEASES, View, lease};
use crate::backend::{BackendError, Result, Snapshot, TreeId};
use crate::layered::scrub::EntryChecksum;

/// Returns the checksum of the live keys and the leases in a snapshot of a revisioned store.
///
/// # Errors
/// Returns the storage engine's errors, and `Corrupt` if the store's state record is damaged.
pub fn entry_checksum(stored: Arc<dyn Snapshot>) -> Result<EntryChecksum> {
    let snapshot = StoredSnapshot::unverified(stored)?;
    let state = MvccState::load(&*snapshot).map_err(|error| match error {
        MvccError::Backend(error) => error,
        error => BackendError::corrupt("revisions", error.to_string()),
    })?;
    Ok(EntryChecksum {
        entries: View::new(snapshot, state).into_entries(),
        hash,
        sum: state.hash.wrapping_add(state.lease_hash),
    })
}

/// Returns an entry's contribution to the checksum. A corrupt record contributes 0, which makes the
/// sum wrong.
fn hash(tree: TreeId, key: &[u8], value: &[u8]) -> u128 {
    match tree {
        LATEST => decode(tree, key, value).map_or(0, |record| {
            let hash = record_hash(key, &record);
            let fits = record.hash.is_none_or(|stored| stored == hash);
            if fits { hash } else { 0 }
        }),
        LEASES => lease::lease_hash(key, value),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::atomic::Ordering;
    use std::time::Duration;

    use varve_types::{Command, PutRequest};

    use super::*;
    use crate::backend::Applied;
    use crate::disk::SimDisk;
    use crate::engines::memory::Memory;
    use crate::layered::{LayeredStore, Scrubber};
    use crate::mvcc::{BatchOptions, Store};
    use crate::wal::{Identity, Wal, WalConfig};

    #[test]
    fn the_scrub_finds_a_changed_value_in_an_engine_without_checksums() {
        let backend = LayeredStore::from(Arc::new(Memory::new()));
        let mut store = Store::open(backend.clone()).unwrap();
        let mut txn = store.begin(BatchOptions::default()).unwrap();
        for number in 0..1000_u32 {
            let key = number.to_be_bytes();
            let put = PutRequest::new(&key, &[0; 600]);
            txn.apply(&Command::Put(put)).unwrap();
        }
        txn.publish(Applied::default()).unwrap();
        let disk = Arc::new(SimDisk::new());
        let owner = Identity {
            cluster_id: 1,
            member_id: 1,
        };
        let config = WalConfig {
            segment_bytes: 1 << 16,
            ..WalConfig::default()
        };
        let (wal, _) =
            Wal::open(disk, Path::new("/wal"), config, owner, &mut |_, _, _| ()).unwrap();
        let scrubber = Scrubber::new(Duration::from_secs(1)).unwrap();
        let mut scrubber = scrubber.with_checksums(entry_checksum);
        let stats = scrubber.stats();
        let mut damage_after = |passes| {
            while stats.passes.load(Ordering::Relaxed) < passes {
                scrubber.step(&backend, &wal.reader());
            }
            stats.damage().places
        };
        assert_eq!(damage_after(1), 0);
        assert!(stats.read_bytes.load(Ordering::Relaxed) > 600_000);

        let key = &700_u32.to_be_bytes();
        let mut batch = backend.begin().unwrap();
        let mut record = batch.get(LATEST, key).unwrap().unwrap().into_owned();
        record[300] ^= 1;
        batch.put(LATEST, key, &record).unwrap();
        batch.publish(Applied::default()).unwrap();
        assert_eq!(damage_after(2), 1);
    }
}
