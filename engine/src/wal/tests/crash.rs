//! Power losses at every operation of a recorded workload.
//!
//! `VARVE_CRASH_STATES` sets the number of crash states (default 300), and `VARVE_SEED` the
//! first seed.

use super::*;
use crate::disk::sim::{Fault, FaultOn};

fn number(name: &str, default: u64) -> u64 {
    std::env::var(name)
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(default)
}

/// The records of an acknowledged group commit, and the disk's operation count at the
/// acknowledgement.
struct Told {
    acknowledged: usize,
    records: Vec<Record>,
}

/// A request to remove the log segments before `lsn`, and the disk's operation count at the time of
/// the request.
struct Released {
    asked: usize,
    lsn: Lsn,
}

struct Workload {
    disk: SimDisk,
    told: Vec<Told>,
    released: Vec<Released>,
}

fn workload(seed: u64, commits: usize) -> Workload {
    let disk = SimDisk::recording();
    let mut rng = Rng::new(seed);
    let (mut wal, ..) = open(&disk).unwrap();
    let mut told = Vec::<Told>::new();
    let mut released = Vec::new();
    let mut group = Group::new();
    while told.len() < commits {
        match rng.below(20) {
            0 => wal.sync_mark().unwrap(),
            1 if told.len() > 4 => {
                let lsn = told[told.len() - 4].records[0].0;
                released.push(Released {
                    asked: disk.op_count(),
                    lsn,
                });
                wal.release(lsn);
            }
            2 => {
                drop(wal);
                (wal, ..) = open(&disk).unwrap();
            }
            _ => {
                group.clear();
                let mut records = Vec::new();
                for _ in 0..=rng.below(4) {
                    let kind = 1 + rng.below(3) as u8;
                    let payload = vec![rng.below(256) as u8; rng.below(5000) as usize];
                    records.push((group.push(kind, &[&payload]).unwrap(), kind, payload));
                }
                let first = wal.commit(&mut group).unwrap().first_lsn;
                for record in &mut records {
                    record.0 += first;
                }
                told.push(Told {
                    acknowledged: disk.op_count(),
                    records,
                });
            }
        }
    }
    Workload {
        disk,
        told,
        released,
    }
}

impl Workload {
    /// Opens the log after a crash. Everything acknowledged and not released must be there, and
    /// nothing that was never committed.
    fn check(&self, prefix: usize, seed: u64) {
        let disk = self.disk.crash(prefix, seed);
        let context = format!("VARVE_SEED={seed} at operation {prefix}");
        let opened = open(&disk);
        let (mut wal, recovered, records) = opened.unwrap_or_else(|e| panic!("{context}: {e}"));
        let kept_from = self
            .released
            .iter()
            .filter(|release| release.asked <= prefix);
        let kept_from = kept_from.map(|release| release.lsn).max().unwrap_or(0);
        let mut expected = self
            .told
            .iter()
            .flat_map(|told| {
                told.records
                    .iter()
                    .map(|record| (told.acknowledged, record))
            })
            .filter(|(_, record)| record.0 >= recovered.start_lsn);
        for found in &records {
            let (_, record) = expected
                .next()
                .unwrap_or_else(|| panic!("{context}: a new record"));
            assert_eq!(
                found, record,
                "{context}: another record than was committed"
            );
        }
        for (acknowledged, record) in expected {
            assert!(
                acknowledged > prefix,
                "{context}: record at lsn {} is lost",
                record.0
            );
        }
        let start = recovered.start_lsn;
        assert!(
            start <= kept_from.max(FIRST_LSN),
            "{context}: {start} is over {kept_from}"
        );
        check_reader(&wal, &records);
        // The log accepts new groups.
        let mut after = records;
        let payload = vec![0xAB; 6000];
        after.push((commit(&mut wal, &[&payload]).first_lsn, 1, payload));
        drop(wal);
        let (_, recovered, records) =
            open(&disk).unwrap_or_else(|e| panic!("{context}, second opening: {e}"));
        assert_eq!(records, after, "{context}, second opening");
        assert_eq!(recovered.truncated_bytes, 0, "{context}");
    }
}

#[test]
fn every_acknowledged_record_survives_a_power_loss_at_every_operation() {
    let budget = number("VARVE_CRASH_STATES", 300);
    let first_seed = number("VARVE_SEED", 0);
    let work = workload(first_seed, 120);
    let operations = work.disk.op_count();
    let seeds = (budget / operations as u64).max(3);
    println!("{operations} operations x {seeds} seeds from VARVE_SEED={first_seed}");
    for prefix in 0..=operations {
        for seed in first_seed..first_seed + seeds {
            work.check(prefix, seed);
        }
    }
}

#[test]
fn a_second_power_loss_during_recovery_loses_nothing() {
    let first_seed = number("VARVE_SEED", 0);
    let work = workload(first_seed + 77, 30);
    let operations = work.disk.op_count();
    let states = number("VARVE_CRASH_STATES", 300) / 100;
    let mut rng = Rng::new(first_seed);
    for _ in 0..states.max(10) {
        let prefix = rng.below(operations as u64 + 1) as usize;
        let seed = rng.next_u64();
        let disk = work.disk.crash(prefix, seed).fork_recording();
        let (wal, _, records) = open(&disk).unwrap();
        drop(wal);
        for again in 0..=disk.op_count() {
            let (_, _, second) = open(&disk.crash(again, seed ^ 5))
                .unwrap_or_else(|e| panic!("seed {seed} at {prefix}, then at {again}: {e}"));
            // Records returned by the first recovery must survive.
            assert_eq!(second, records, "seed {seed} at {prefix}, then at {again}");
        }
    }
}

/// Commits up to `most` random groups, and stops early if the simulated process is killed. Returns
/// all records of the log that were acknowledged.
fn live(disk: &SimDisk, rng: &mut Rng, most: u64) -> Vec<Record> {
    let (mut wal, _, mut records) = match open(disk) {
        Err(_) if disk.fault_count() > 0 => return Vec::new(),
        opened => opened.unwrap(),
    };
    let mut group = Group::new();
    for _ in 0..most {
        group.clear();
        let payload = vec![rng.below(256) as u8; rng.below(20_000) as usize];
        group.push(1, &[&payload]).unwrap();
        let Ok(committed) = wal.commit(&mut group) else {
            break;
        };
        records.push((committed.first_lsn, 1, payload));
        if rng.chance(10) {
            let lsn = records[rng.below(records.len() as u64) as usize].0;
            wal.release(lsn);
        }
    }
    records
}

#[test]
fn a_write_that_completes_after_its_process_was_killed_destroys_no_record() {
    let first_seed = number("VARVE_SEED", 0);
    for seed in first_seed..first_seed + number("VARVE_CRASH_STATES", 300) {
        let disk = SimDisk::new();
        let mut rng = Rng::new(seed);
        disk.inject(Fault {
            on: FaultOn::ProcessEnd,
            after: rng.below(60),
            forever: true,
            path_contains: String::new(),
            errno: libc::EIO,
        });
        let before = live(&disk, &mut rng, 40);
        disk.clear_faults();
        let after = live(&disk, &mut rng, 40);
        let (_, recovered, records) = open(&disk).unwrap();
        let is_kept = |record: &&Record| record.0 >= recovered.start_lsn;
        let expected: Vec<&Record> = after.iter().filter(is_kept).collect();
        assert!(records.iter().eq(expected), "VARVE_SEED={seed}");
        let start = after.first().map_or(0, |first| first.0);
        let is_there = |record: &Record| after.contains(record) || record.0 < start;
        assert!(before.iter().all(is_there), "VARVE_SEED={seed}");
    }
}
