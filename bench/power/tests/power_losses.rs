//! Power losses tell correct engines from flawed ones. Skipped on machines that allow no mount.

use varve_engine::backend::{Options, open_store};
use varve_engine::disk::psync::PsyncDisk;
use varve_power::{check_database, check_engine};

#[path = "../../../engine/tests/flawed/mod.rs"]
mod flawed;

use flawed::Log;

#[test]
fn the_btree_survives() {
    let folder = tempfile::tempdir().unwrap();
    check_engine("btree", folder.path(), |path| {
        open_store("btree", &PsyncDisk::new(), path, &Options::default())
    })
    .unwrap();
}

#[test]
fn a_correct_log_survives() {
    let folder = tempfile::tempdir().unwrap();
    check_database::<Log<{ flawed::NONE }>>(folder.path()).unwrap();
}

#[test]
fn a_sync_of_another_file_is_found() {
    let folder = tempfile::tempdir().unwrap();
    match check_database::<Log<{ flawed::SYNCS_ANOTHER_FILE }>>(folder.path()) {
        Ok(has_run) => assert!(!has_run, "the flaw was missed"),
        Err(what) => assert!(what.contains("times power loss"), "{what}"),
    }
}
