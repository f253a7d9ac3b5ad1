//! Compares the engine with a model: thousands of operations, parallel readers, and crashes.

use varve_engine::backend::conformance::check_database;
use varve_template::Engine;

#[test]
fn passes_the_conformance_suite() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    check_database::<Engine>(folder.path()).expect("a correct engine");
}

#[test]
#[cfg_attr(
    not(feature = "power-loss"),
    ignore = "needs root, and `cargo test --features power-loss`"
)]
fn survives_power_losses() {
    #[cfg(feature = "power-loss")]
    {
        let folder = tempfile::tempdir().expect("a temporary folder");
        varve_power::check_database::<Engine>(folder.path()).expect("a durable engine");
    }
    #[cfg(not(feature = "power-loss"))]
    varve_engine::backend::conformance::skipped("Engine", "power losses", "the feature is off");
}
