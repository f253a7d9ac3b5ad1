//! Tests that correct storage engines pass the power-loss check, and that a flawed engine fails it.

use varve_engine::backend::Options;
use varve_engine::disk::psync::PsyncDisk;
use varve_engine::engines::registry::open_store;
use varve_engine::layered::LayeredStore;
use varve_power::{check_database, check_engine};

#[path = "../../../engine/tests/flawed/mod.rs"]
mod flawed;

use flawed::Log;

fn report_unless(has_run: bool) {
    if !has_run {
        varve_testing::skip::unsupported("no file system that loses power can be mounted");
    }
}

#[test]
#[ignore = "needs root and FUSE"]
fn the_btree_recovers_after_a_power_loss() {
    let folder = tempfile::tempdir().unwrap();
    let has_run = check_engine("btree", folder.path(), |path| {
        open_store("btree", &PsyncDisk::new(), path, &Options::default())
            .map(LayeredStore::into_engine)
    });
    report_unless(has_run.unwrap());
}

#[test]
#[ignore = "needs root and FUSE"]
fn a_correct_log_based_engine_recovers_after_a_power_loss() {
    let folder = tempfile::tempdir().unwrap();
    let has_run = check_database::<Log<{ flawed::NONE }>>(folder.path());
    report_unless(has_run.unwrap());
}

#[test]
#[ignore = "needs root and FUSE"]
fn power_losses_expose_an_engine_that_syncs_the_wrong_file() {
    let folder = tempfile::tempdir().unwrap();
    match check_database::<Log<{ flawed::SYNCS_ANOTHER_FILE }>>(folder.path()) {
        Ok(has_run) => {
            assert!(!has_run, "the flaw was missed");
            report_unless(has_run);
        }
        Err(what) => assert!(what.contains("times power loss"), "{what}"),
    }
}
