//! Builds the programs of other packages for a test. Cargo builds only a package's own programs for
//! its tests, so any other program in the target directory may be missing or stale.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Brings programs of the workspace up to date, in the profile and the target directory of the
/// calling test. Returns their folder. It reuses most of what `cargo test --workspace` has built.
/// It builds nothing if `VARVE_TEST_PROGRAMS_ARE_BUILT` is set, because cargo would wait for any other build.
///
/// # Panics
///
/// Panics if they cannot be built.
pub fn build(programs: &[&str], features: &[&str]) -> PathBuf {
    let test = std::env::current_exe().expect("the path of this test");
    // A test is `TARGET/PROFILE/build/PACKAGE/HASH/out/NAME`, perhaps with a `TRIPLE` after `TARGET`.
    let folder = test.ancestors().nth(5).expect("the folder of a profile");
    if std::env::var_os("VARVE_TEST_PROGRAMS_ARE_BUILT").is_some() {
        return folder.to_owned();
    }
    let profile = folder.file_name().expect("the name of a profile");
    let mut cargo = Command::new(env!("CARGO"));
    // Selecting `--workspace` and an arbitrary test gives the dependencies the same features as in
    // `cargo test --workspace`, so that they are not rebuilt.
    cargo.args(["build", "--quiet", "--workspace", "--test", "refusals"]);
    for program in programs {
        cargo.args(["--bin", program]);
    }
    cargo.args(["--features", &features.join(",")]);
    let mut target = folder.parent().expect("a target directory");
    if let (Some(triple), Some(above)) = (target.file_name(), target.parent())
        && !is_target_directory(target)
        && is_target_directory(above)
    {
        cargo.arg("--target").arg(triple);
        target = above;
    }
    cargo.arg("--target-dir").arg(target);
    if profile != "debug" {
        cargo.arg("--profile").arg(profile);
    }
    for (name, _) in std::env::vars_os() {
        if describes_the_package(&name.to_string_lossy()) {
            cargo.env_remove(name);
        }
    }
    let status = cargo.status().expect("cargo starts");
    assert!(status.success(), "cannot build {programs:?}: {status}");
    folder.to_owned()
}

fn is_target_directory(folder: &Path) -> bool {
    folder.join(".rustc_info.json").exists()
}

/// Returns whether cargo sets this environment variable for a test. Some build scripts run again if
/// such a variable changes.
fn describes_the_package(name: &str) -> bool {
    name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_") || name == "OUT_DIR"
}

/// Compiles the C source of a storage engine to the shared library `NAME.so` in `folder`, and
/// returns its path. The compiler is the one that Rust links with.
///
/// # Panics
///
/// Panics at an error or a warning of the compiler.
pub fn c_engine(folder: &Path, name: &str, text: &str) -> PathBuf {
    let source = folder.join(name).with_extension("c");
    let library = source.with_extension("so");
    let header = include_str!("../../engine/c/varve_engine.h");
    std::fs::write(folder.join("varve_engine.h"), header).expect("a writable folder");
    std::fs::write(&source, text).expect("a writable folder");
    let mut cc = Command::new("cc");
    cc.args(["-O1", "-Wall", "-Werror", "-shared", "-fPIC", "-o"]);
    let status = cc.args([&library, &source]).status();
    assert!(status.expect("a C compiler").success(), "{name}");
    library
}
