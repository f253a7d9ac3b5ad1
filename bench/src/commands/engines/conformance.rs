//! The command `conformance`: runs the conformance suite on an engine in a shared library.

use std::path::{Path, PathBuf};

use clap::Args;
use varve_engine::backend::conformance::{Crashes, Traits, check_engine};
use varve_engine::backend::{self, Options, library};
use varve_engine::disk::psync::PsyncDisk;
use varve_harness::files::temporary_folder;
use varve_harness::{Error, Result};

use super::c_engines;
use crate::usage::require;

/// Arguments of `conformance`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ConformanceArgs {
    /// The path of the engine's shared library, or rocksdb, or blobdb.
    engine: String,
    /// Folder for temporary files [default: the system's].
    #[arg(long, value_name = "PATH")]
    dir: Option<PathBuf>,
}

/// Runs all parts, and fails at the first difference.
pub(crate) fn run(args: &ConformanceArgs) -> Result<bool> {
    let rule = "`cargo test` checks the engines in Rust; name a shared library, such as ./mine.so";
    require(!backend::names().contains(&&*args.engine), rule)?;
    let name = c_engines::load(&args.engine)?;
    let open =
        |path: &Path| backend::open_store(name, &PsyncDisk::new(), path, &Options::default());
    // A child process does its work in this call, and ends there.
    let Some(crashes) = Crashes::of(name, open) else {
        return Ok(true);
    };
    let failed = |what| Error::failed(name, what);
    let folder = temporary_folder("varve-conformance-", args.dir.as_deref())?;
    let traits = Traits {
        durable: true,
        max_key_bytes: library::MAX_KEY_BYTES,
    };
    let numbered = |store: u64| open(&folder.path().join(store.to_string()));
    check_engine(numbered, traits).map_err(failed)?;
    println!("passed: named cases, random operations with restarts, parallel readers");
    crashes.check(folder.path()).map_err(failed)?;
    println!("passed: kill -9, failing syncs");
    let disk = temporary_folder("power-", Some(folder.path()))?;
    if varve_power::check_engine(name, disk.path(), open).map_err(failed)? {
        println!("passed: power losses");
    }
    Ok(true)
}
