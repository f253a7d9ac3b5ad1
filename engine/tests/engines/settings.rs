//! The settings of the B+tree.

use std::path::Path;

use varve_engine::backend::{self, Applied, Options, TreeId, ValueStats};
use varve_engine::btree;
use varve_engine::btree::inspect::Inspector;
use varve_engine::conformance::{KeyShape, Session, Traits, operations};
use varve_engine::disk::SimDisk;

const OPTIONS: btree::Options = btree::Options { map_bytes: 1 << 28 };

fn open(name: &str, disk: &SimDisk) -> backend::Result<std::sync::Arc<dyn backend::Backend>> {
    let options = Options {
        btree: OPTIONS,
        ..Options::default()
    };
    backend::open(name, disk, Path::new("/"), &options)
}

#[test]
fn a_store_can_be_reopened_with_different_engine_settings() {
    let names = [
        "btree:inline_bytes=2022",
        "btree:gc_dead_percent=1:gc_pace=1",
        "btree:inline_bytes=300",
        "btree:in_place=false",
        "btree:fill_percent=50",
    ];
    let traits = Traits {
        durable: true,
        max_key_bytes: btree::page::MAX_KEY_BYTES,
    };
    for (seed, shape) in (0..).zip([
        KeyShape::Short,
        KeyShape::Path,
        KeyShape::Mixed { max: 1920 },
    ]) {
        let disk = SimDisk::new();
        let mut names = names.iter().cycle();
        let mut opener = || open(names.next().unwrap(), &disk);
        let mut session = Session::new(&mut opener, traits).unwrap();
        session
            .run(&operations(seed, 3000, shape, 1000, true))
            .unwrap();
    }
}

#[test]
fn engine_settings_control_value_log_gc_inlining_and_in_place_updates() {
    let after_updates = |name| -> ValueStats {
        let store = open(name, &SimDisk::new()).unwrap();
        let mut state = 1;
        for _ in 0..200 {
            let mut batch = store.begin().unwrap();
            for _ in 0..100 {
                let key = varve_engine::random::next(&mut state) % 5000;
                batch.put(TreeId(0), &key.to_be_bytes(), &[7; 500]).unwrap();
            }
            batch.publish(Applied::default()).unwrap();
        }
        store.value_stats()
    };
    let usual = after_updates("btree");
    assert!(after_updates("btree:gc_dead_percent=200").moved_bytes * 2 < usual.moved_bytes);
    assert!(after_updates("btree:gc_pace=1").moved_bytes < usual.moved_bytes);
    assert_eq!(after_updates("btree:inline_bytes=500").dead_bytes, 0);
    assert!(usual.updates_in_place > 0);
    assert_eq!(after_updates("btree:in_place=false").updates_in_place, 0);
}

#[test]
fn ascending_keys_fill_their_leaves_to_the_fill_factor() {
    let keys = Vec::from_iter((0..20_000_u32).map(u32::to_be_bytes));
    let entries = Vec::from_iter(keys.iter().map(|key| (&key[..], &[7; 20][..])));
    for (percent, is_bulk_load) in [(50, false), (70, false), (70, true), (100, false)] {
        let disk = SimDisk::new();
        let path = Path::new("/tree.btree");
        let store = open(&format!("btree:fill_percent={percent}"), &disk).unwrap();
        let mut batch = store.begin().unwrap();
        if is_bulk_load {
            batch.append(TreeId(0), &entries).unwrap();
        } else {
            for (key, value) in &entries {
                batch.put(TreeId(0), key, value).unwrap();
            }
        }
        batch.publish(Applied::default()).unwrap();
        store.checkpoint().unwrap();
        let tree = Inspector::open(&disk, path).unwrap().tree(0).unwrap();
        assert_eq!(tree.found.entries, 20_000);
        let fill = tree.leaf_fill() * 100.0;
        assert!(
            (fill - f64::from(percent)).abs() < 3.0,
            "{fill} for {percent}"
        );
    }
}
