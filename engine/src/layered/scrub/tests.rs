//! Tests that the scrub rechecks corruption that was found before a restart.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::{EntryChecksum, Scrubber};
use crate::backend::{Applied, TreeId};
use crate::btree::{Btree, Options};
use crate::compression::compressed::Compression;
use crate::disk::{Disk, OpenMode, SimDisk};
use crate::engines::memory::Memory;
use crate::layered::LayeredStore;
use crate::tuning::SCRUB_MIN_STEP_INTERVAL;
use crate::wal::{Group, Identity, Wal, WalConfig};

const STORE: &str = "/store";
const LOG: &str = "/wal";
const SEGMENT: &str = "/wal/0000000000000002.wal";
const DAY: Duration = Duration::from_secs(86_400);

/// A store, a log and their scrubber, which the test drives step by step.
struct Process {
    store: LayeredStore,
    wal: Wal,
    scrubber: Scrubber,
}

impl Process {
    fn start(disk: &SimDisk) -> Self {
        let options = Options { map_bytes: 1 << 26 };
        let store = Btree::open(disk, Path::new(STORE), options).unwrap();
        let config = WalConfig {
            segment_bytes: 64 << 10,
            prepare_in_background: false,
            ..WalConfig::default()
        };
        let identity = Identity {
            cluster_id: 1,
            member_id: 1,
        };
        let disk: Arc<dyn Disk> = Arc::new(disk.clone());
        let log = Path::new(LOG);
        // Like a node, the test replays only the end of the log.
        let visit = &mut |_, _, _: &[u8]| ();
        let opened = Wal::open_from(50 * 4096, disk.clone(), log, config, identity, visit);
        Self {
            store: Arc::new(store).into(),
            wal: opened.unwrap().0,
            scrubber: Scrubber::new(DAY).unwrap().with_bookmark(disk, log),
        }
    }

    fn step(&mut self) -> Duration {
        self.scrubber.step(&self.store, &self.wal.reader())
    }

    /// Runs the scrub to the end of the scrub pass. Returns the longest pause within the pass.
    fn finish_pass(&mut self) -> Duration {
        let mut longest = Duration::ZERO;
        loop {
            let pause = self.step();
            if self.scrubber.stats.passes.load(Relaxed) > 0 {
                return longest;
            }
            longest = longest.max(pause);
        }
    }

    fn damaged_places(&self) -> u64 {
        self.store.damage().and(self.scrubber.stats.damage()).places
    }
}

fn value(number: u32) -> Vec<u8> {
    format!("<{number:06}>").repeat(250).into_bytes()
}

fn filled_disk() -> SimDisk {
    let disk = SimDisk::new();
    let mut process = Process::start(&disk);
    let mut batch = process.store.begin().unwrap();
    for number in 0..1500_u32 {
        let key = number.to_be_bytes();
        batch.put(TreeId(0), &key, &value(number)).unwrap();
    }
    batch.publish(Applied { term: 1, index: 1 }).unwrap();
    process.store.checkpoint().unwrap();
    for number in 0..60 {
        let mut group = Group::new();
        group.push(1, &[&value(number)]).unwrap();
        process.wal.commit(&mut group).unwrap();
    }
    disk
}

/// Flips a bit of a value in a file. A second call repairs it.
fn flip(disk: &SimDisk, path: &str, number: u32) {
    let file = disk.open(Path::new(path), OpenMode::Existing).unwrap();
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_at(&mut bytes, 0).unwrap();
    let start = &value(number)[..16];
    let at = bytes.windows(16).position(|it| it == start).unwrap() + 20;
    file.write_at(&[bytes[at] ^ 1], at as u64).unwrap();
    file.sync().unwrap();
}

#[test]
fn the_first_scrub_step_after_a_power_loss_finds_previously_detected_damage_again() {
    for (path, number) in [(STORE, 700), (SEGMENT, 20)] {
        for is_pass_finished in [false, true] {
            let mut disk = filled_disk();
            flip(&disk, path, number);
            let mut process = Process::start(&disk);
            while process.damaged_places() == 0 {
                process.step();
            }
            for seed in 0..3 {
                if is_pass_finished {
                    process.finish_pass();
                }
                disk = disk.crash_now(seed);
                process = Process::start(&disk);
                assert_eq!(process.scrubber.first_pause(), Duration::ZERO);
                process.step();
                assert_eq!(process.damaged_places(), 1, "{path}");
            }
        }
    }
}

#[test]
fn the_data_before_and_after_known_damage_is_still_scrubbed() {
    let disk = filled_disk();
    flip(&disk, STORE, 700);
    Process::start(&disk).finish_pass();
    flip(&disk, STORE, 100);
    flip(&disk, STORE, 1400);
    flip(&disk, SEGMENT, 20);
    let mut process = Process::start(&disk);
    assert_eq!(process.finish_pass(), SCRUB_MIN_STEP_INTERVAL);
    assert_eq!(process.damaged_places(), 4);
    assert_eq!(process.scrubber.stats.errors.load(Relaxed), 4);
}

#[test]
fn damage_that_a_read_finds_in_scrubbed_data_is_found_again_after_a_restart() {
    let disk = filled_disk();
    let mut process = Process::start(&disk);
    for _ in 0..5 {
        process.step();
    }
    drop(process);
    flip(&disk, STORE, 100);
    let mut process = Process::start(&disk);
    let snapshot = process.store.snapshot().unwrap();
    snapshot.get(TreeId(0), &100_u32.to_be_bytes()).unwrap_err();
    process.step();
    let mut process = Process::start(&disk.crash_now(0));
    assert_eq!(process.finish_pass(), SCRUB_MIN_STEP_INTERVAL);
    assert_eq!(process.damaged_places(), 1);
}

#[test]
fn a_checksum_mismatch_over_all_entries_makes_the_scrub_run_unthrottled_after_a_restart() {
    let disk = filled_disk();
    let mut process = Process::start(&disk);
    process.store = Arc::new(Memory::new()).into();
    process.scrubber = process.scrubber.with_checksums(|entries| {
        let hash = |_, _: &[u8], _: &[u8]| 0;
        let sum = 1;
        Ok(EntryChecksum { entries, hash, sum })
    });
    while process.damaged_places() == 0 {
        process.step();
    }
    let mut process = Process::start(&disk.crash_now(0));
    assert_eq!(process.scrubber.first_pause(), Duration::ZERO);
    let first_bytes = process.scrubber.stats.pass_bytes.load(Relaxed);
    assert_eq!(first_bytes, 0);
    assert_eq!(process.finish_pass(), SCRUB_MIN_STEP_INTERVAL);
}

#[test]
fn a_store_uses_no_older_base_after_a_scrub_of_its_entries_has_found_damage() {
    let put = |store: &LayeredStore, tree, key: &[u8], value: &[u8]| {
        let mut batch = store.begin().unwrap();
        batch.put(TreeId(tree), key, value).unwrap();
        batch.publish(Applied::default()).unwrap();
    };
    let engine = Arc::new(Memory::new());
    let mut process = Process::start(&filled_disk());
    process.store = LayeredStore::new(engine.clone(), Compression::Dense).unwrap();
    (0..2).for_each(|_| put(&process.store, 1, b"key", &value(0)));
    put(
        &engine.clone().into(),
        7,
        b"f\0\0\0\0\0\0\0\x01",
        b"not the first base",
    );
    process.finish_pass();
    assert_eq!(process.damaged_places(), 1);
    put(&process.store, 1, b"key", &value(0));
    let reopened = LayeredStore::new(engine, Compression::Dense).unwrap();
    let snapshot = reopened.snapshot().unwrap();
    assert_eq!(snapshot.get(TreeId(1), b"key").unwrap().unwrap(), value(0));
}

#[test]
fn repaired_damage_is_not_reported_and_causes_only_one_unthrottled_scrub_pass() {
    let disk = filled_disk();
    flip(&disk, STORE, 700);
    Process::start(&disk).finish_pass();
    flip(&disk, STORE, 700);
    Process::start(&disk).step();
    let mut process = Process::start(&disk);
    assert_eq!(process.finish_pass(), SCRUB_MIN_STEP_INTERVAL);
    assert_eq!(process.damaged_places(), 0);
    drop(process);
    let mut process = Process::start(&disk);
    assert!(process.scrubber.first_pause() > Duration::ZERO);
    assert!(process.step() > SCRUB_MIN_STEP_INTERVAL);
}
