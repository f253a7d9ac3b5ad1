//! Runs the conformance suite on all built-in engines.

use std::path::Path;
use std::sync::Arc;

use proptest::prelude::*;
use varve_engine::backend::{self, Backend, Options, names};
use varve_engine::btree;
use varve_engine::conformance::{
    KeyShape, Operation, Session, Suite, Traits, check_readers, operations, run_cases,
};
use varve_engine::disk::psync::PsyncDisk;
use varve_engine::disk::{Disk, SimDisk};

fn options() -> Options {
    // Uses a small memory map, because tests open many stores at a time.
    Options {
        btree: btree::Options { map_bytes: 1 << 30 },
        ..Options::default()
    }
}

fn traits(name: &str) -> Traits {
    match name {
        btree::NAME => Traits {
            durable: true,
            max_key_bytes: btree::page::MAX_KEY_BYTES,
        },
        #[cfg(feature = "lmdb")]
        varve_engine::engines::lmdb::NAME => Traits {
            durable: true,
            max_key_bytes: varve_engine::engines::lmdb::MAX_KEY_BYTES,
        },
        #[cfg(feature = "redb")]
        varve_engine::engines::redb::NAME => Traits {
            durable: true,
            max_key_bytes: varve_engine::engines::redb::MAX_KEY_BYTES,
        },
        #[cfg(feature = "fjall")]
        varve_engine::engines::fjall::NAME => Traits {
            durable: true,
            max_key_bytes: varve_engine::engines::fjall::MAX_KEY_BYTES,
        },
        #[cfg(feature = "sqlite")]
        varve_engine::engines::sqlite::NAME => Traits {
            durable: true,
            max_key_bytes: varve_engine::engines::sqlite::MAX_KEY_BYTES,
        },
        _ => Traits {
            durable: false,
            max_key_bytes: usize::MAX,
        },
    }
}

fn open(name: &str, disk: &dyn Disk, dir: &Path) -> backend::Result<Arc<dyn Backend>> {
    disk.create_dir(dir).expect("a directory can be made");
    backend::open(name, disk, dir, &options())
}

/// Runs operations on a new store. The B+tree uses a simulated disk, the engines from
/// other crates a temporary directory.
fn run_new(name: &str, operations: &[Operation]) -> Result<(), String> {
    let temp = tempfile::tempdir().expect("a temporary directory");
    run(name, &SimDisk::new(), temp.path(), operations)
}

fn run(name: &str, disk: &dyn Disk, dir: &Path, operations: &[Operation]) -> Result<(), String> {
    let mut opener = || open(name, disk, dir);
    Session::new(&mut opener, traits(name))?.run(operations)
}

#[test]
fn every_engine_passes_the_hand_written_conformance_cases() {
    for name in names() {
        let temp = tempfile::tempdir().expect("a temporary directory");
        let mut count = 0;
        let mut opener = || {
            count += 1;
            let dir = temp.path().join(format!("store-{count}"));
            open(name, &SimDisk::new(), &dir)
        };
        run_cases(&mut opener, traits(name)).unwrap_or_else(|what| panic!("{name}: {what}"));
    }
}

#[test]
fn parallel_readers_agree_with_the_model_on_every_engine() {
    for name in names() {
        let temp = tempfile::tempdir().expect("a temporary directory");
        let backend = open(name, &PsyncDisk::new(), temp.path()).expect("a new store");
        check_readers(&*backend).unwrap_or_else(|what| panic!("{name}: {what}"));
    }
}

const QUICK_CASES: [&str; 2] = ["kills", "failing-syncs"];

/// Runs the chosen cases of the suite on every engine.
fn run_suite(is_chosen: impl Fn(&str) -> bool) {
    let mut failures = Vec::new();
    for name in names() {
        let Some(suite) = Suite::of(name, traits(name), |dir| open(name, &PsyncDisk::new(), dir))
        else {
            continue;
        };
        let temp = tempfile::tempdir().expect("a temporary directory");
        for case in suite.cases().into_iter().filter(|case| is_chosen(case)) {
            let start = std::time::Instant::now();
            let outcome = suite.check_case(case, temp.path());
            println!("{name}, {case}: {outcome:?} after {:.1?}", start.elapsed());
            failures.extend(outcome.err().map(|what| format!("{name}: {what}")));
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

#[test]
fn every_durable_engine_survives_kills_and_reports_failed_syncs() {
    run_suite(|case| QUICK_CASES.contains(&case));
}

#[test]
#[ignore = "slow"]
fn every_engine_passes_the_rest_of_the_conformance_suite() {
    run_suite(|case| !QUICK_CASES.contains(&case));
}

/// Returns the number of runs for each shape of keys. `VARVE_CONFORMANCE_ROUNDS` raises it for a
/// long run.
fn rounds() -> u64 {
    let rounds = std::env::var("VARVE_CONFORMANCE_ROUNDS").ok();
    rounds.map_or(3, |rounds| rounds.parse().expect("a number"))
}

#[test]
fn random_runs_agree_with_the_model_on_every_engine() {
    let shapes = [
        (KeyShape::Short, 3000, 4000),
        (KeyShape::Path, 4000, 3000),
        (KeyShape::Long { max: 1920 }, 2000, 600),
        (KeyShape::Mixed { max: 1920 }, 3000, 1500),
    ];
    for name in names() {
        for (index, (shape, count, keys)) in shapes.into_iter().enumerate() {
            for round in 0..rounds() {
                let seed = (index as u64) << 32 | round;
                let operations = operations(seed, count, shape, keys, true);
                run_new(name, &operations)
                    .unwrap_or_else(|what| panic!("{name}, {shape:?}, seed {seed}: {what}"));
            }
        }
    }
}

#[test]
fn a_random_run_agrees_with_the_model_on_a_real_disk() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let operations = operations(77, 4000, KeyShape::Mixed { max: 1920 }, 2000, true);
    run(btree::NAME, &PsyncDisk::new(), dir.path(), &operations).expect("engine and model agree");
}

#[test]
fn an_unknown_engine_is_refused_by_name() {
    let refused = open("lsm", &SimDisk::new(), Path::new("/store"));
    let error = refused.err().expect("refused");
    assert_eq!(
        error.to_string(),
        format!(
            "there is no engine \"lsm\": the engines are {}, or name a shared library such as ./mine.so",
            names().join(", ")
        )
    );
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 24,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    /// A seed cannot be shrunk, so proptest shrinks the list of operations.
    #[test]
    fn proptest_operation_sequences_agree_with_the_model_on_every_engine(
        seed in any::<u64>(),
        keep in prop::collection::vec(any::<bool>(), 700),
        shape in 0..4_usize,
    ) {
        let max = 1920;
        let shapes = [
            KeyShape::Short,
            KeyShape::Path,
            KeyShape::Long { max },
            KeyShape::Mixed { max },
        ];
        let all = operations(seed, keep.len(), shapes[shape], 200, true).into_iter();
        let chosen: Vec<_> = all.zip(keep).filter_map(|(op, keep)| keep.then_some(op)).collect();
        for name in names() {
            let outcome = run_new(name, &chosen);
            prop_assert!(outcome.is_ok(), "{name}: {outcome:?}");
        }
    }
}
