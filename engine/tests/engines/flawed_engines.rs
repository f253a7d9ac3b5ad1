//! The conformance suite passes a correct engine, and finds each flaw of it without root.

use varve_engine::backend::conformance::check_database;

#[path = "../flawed/mod.rs"]
mod flawed;

fn check<const FLAW: u8>() -> Result<(), String> {
    let folder = tempfile::tempdir().unwrap();
    check_database::<flawed::Log<FLAW>>(folder.path())
}

#[test]
fn a_correct_engine_passes() {
    check::<{ flawed::NONE }>().unwrap();
}

#[test]
fn an_engine_that_writes_only_at_its_close_is_found() {
    let what = check::<{ flawed::WRITES_AT_CLOSE }>().unwrap_err();
    assert!(what.starts_with("after 1 times kill -9: open"), "{what}");
}

#[test]
fn a_sync_that_does_nothing_is_found() {
    let what = check::<{ flawed::EMPTY_SYNC }>().unwrap_err();
    assert!(what.contains("it syncs nothing"), "{what}");
}

#[test]
fn views_that_share_a_cursor_are_found() {
    let what = check::<{ flawed::SHARED_CURSOR }>().unwrap_err();
    assert!(what.starts_with("parallel readers"), "{what}");
}
