//! Upgrades with a power loss at every disk operation.

use std::ops::{Bound, ControlFlow};
use std::path::Path;

use varve_types::{Command, CompactionRequest, DeleteRangeRequest, PutRequest};

use super::store::upgrade_by;
use crate::backend::{Applied, Direction};
use crate::btree;
use crate::disk::{Disk, SimDisk};
use crate::engines::registry;
use crate::layered::LayeredStore;
use crate::mvcc::META;
use crate::mvcc::entries::scan;
use crate::mvcc::keys::STATE;
use crate::mvcc::options::BatchOptions;
use crate::mvcc::store::Store;
use crate::mvcc::upgrade::*;

const DIR: &str = "/data";

fn open(disk: &SimDisk) -> LayeredStore {
    open_with(btree::NAME, disk, Path::new(DIR))
}

fn open_with(engine: &str, disk: &SimDisk, dir: &Path) -> LayeredStore {
    let options = registry::Options {
        btree: btree::Options { map_bytes: 1 << 28 },
        ..registry::Options::default()
    };
    disk.create_dir(dir).unwrap();
    registry::open(engine, disk, dir, &options).unwrap().into()
}

/// Writes short and long values, deletions, and a compaction whose history is still there.
fn fill(store: &mut Store) {
    for index in 1..=120 {
        let key = format!("key{}", index % 7).into_bytes();
        let value = vec![index as u8; if index % 5 == 0 { 3000 } else { 20 }];
        let command = match index {
            100 => Command::Compaction(CompactionRequest {
                revision: 50,
                physical: false,
            }),
            index if index % 11 == 0 => Command::DeleteRange(DeleteRangeRequest::key(&key)),
            _ => Command::Put(PutRequest::new(&key, &value)),
        };
        let mut txn = store.begin(BatchOptions::default()).unwrap();
        txn.apply(&command).unwrap().result.unwrap();
        txn.publish(Applied { term: 1, index }).unwrap();
    }
}

/// Converts a store to format 1.
fn downgrade(backend: &LayeredStore, state: &MvccState) {
    let all = (Bound::Unbounded, Bound::Unbounded);
    let mut batch = backend.begin().unwrap();
    let mut old = Vec::new();
    let visit = &mut |key: &[u8], bytes: &[u8]| {
        let change = LogEntry::decode(bytes).unwrap();
        let rest_at = bytes.len() - change.undo.len() - change.key.len() - 1;
        let bytes = [&bytes[..HISTORY_AT], &bytes[rest_at..]].concat();
        old.push((key.to_vec(), bytes));
        Ok(ControlFlow::Continue(()))
    };
    scan(&*batch, UNDO_LOG, all, Direction::Forward, visit).unwrap();
    for (key, change) in old {
        batch.put(UNDO_LOG, &key, &change).unwrap();
    }
    let mut record = state.encode()[..33].to_vec();
    record[0] = FORMAT;
    batch.put(META, STATE, &record).unwrap();
    batch
        .publish(Applied {
            term: 1,
            index: 120,
        })
        .unwrap();
    backend.checkpoint().unwrap();
}

#[test]
fn a_store_format_upgrade_survives_a_power_loss_at_every_disk_operation() {
    let disk = SimDisk::new();
    let mut store = Store::open(open(&disk)).unwrap();
    fill(&mut store);
    let hash = store.view().hash();
    let in_use = store.view().bytes_in_use();
    downgrade(store.backend(), store.view().state());
    drop(store);

    let recorded = disk.fork_recording();
    let start = recorded.op_count();
    upgrade_by(&open(&recorded), 500).unwrap();
    let mut half_done = 0;
    for prefix in start..=recorded.op_count() {
        for seed in 0..4 {
            let backend = open(&recorded.crash(prefix, seed));
            let state = backend
                .snapshot()
                .unwrap()
                .get(META, STATE)
                .unwrap()
                .unwrap()[0];
            half_done += usize::from(state == 0);
            upgrade_by(&backend, 5000).unwrap();
            let store = Store::open(backend).unwrap();
            store
                .check()
                .unwrap_or_else(|error| panic!("{prefix}, {seed}: {error}"));
            let view = store.view();
            assert_eq!((view.hash(), view.bytes_in_use()), (hash, in_use));
            assert_eq!(view.applied().index, 120);
        }
    }
    assert!(half_done > 10, "{half_done}");
}

#[test]
fn an_upgraded_store_is_the_same_on_every_engine() {
    for engine in registry::names() {
        let folder = tempfile::tempdir().unwrap();
        let backend = open_with(engine, &SimDisk::new(), folder.path());
        let mut store = Store::open(backend.clone()).unwrap();
        fill(&mut store);
        let before = store.view();
        downgrade(&backend, before.state());
        let after = Store::open(backend).unwrap();
        after.check().unwrap();
        let after = after.view();
        assert_eq!(
            (after.hash(), after.bytes_in_use(), after.applied()),
            (before.hash(), before.bytes_in_use(), before.applied())
        );
    }
}

#[test]
fn a_store_of_an_unknown_format_is_rejected_and_left_unchanged() {
    for format in [2, 5, 200] {
        let disk = SimDisk::new();
        let backend = open(&disk);
        let mut batch = backend.begin().unwrap();
        batch.put(META, STATE, &[format; 40]).unwrap();
        batch.publish(Applied::default()).unwrap();
        let error = Store::open(backend.clone()).err().unwrap();
        assert!(matches!(error, MvccError::Format { found, .. } if found == format));
        let text = error.to_string();
        assert!(text.contains(&format!("format {format}")) && !text.contains("damaged"));
        let record = backend
            .snapshot()
            .unwrap()
            .get(META, STATE)
            .unwrap()
            .unwrap()
            .into_owned();
        assert_eq!(record, [format; 40]);
    }
}
