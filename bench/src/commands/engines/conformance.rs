//! The command `conformance`: runs the conformance suite on an engine in a shared library.

use std::path::{Path, PathBuf};
use std::time::Instant;

use clap::Args;
use varve_engine::backend::conformance::{Suite, Traits};
use varve_engine::backend::{self, Options};
use varve_engine::disk::psync::PsyncDisk;
use varve_engine::engines::library;
use varve_engine::engines::registry;
use varve_harness::files::temporary_folder;
use varve_harness::{Error, Result};

use crate::engines::c_engines;
use crate::usage::require;

/// The name of the power-loss test case, which runs last and needs root.
const POWER_LOSSES: &str = "power-losses";

/// Arguments of `conformance`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ConformanceArgs {
    /// The path of the engine's shared library, or rocksdb, or blobdb.
    engine: String,
    /// Run only these cases, such as the one that has failed [default: all].
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    case: Vec<String>,
    /// Folder for temporary files [default: the system's].
    #[arg(long, value_name = "PATH")]
    dir: Option<PathBuf>,
}

/// Runs the conformance cases, and fails at the first violation.
pub(crate) fn run(args: &ConformanceArgs) -> Result<bool> {
    let rule = "`cargo test` checks the engines in Rust; name a shared library, such as ./mine.so";
    require(!backend::names().contains(&&*args.engine), rule)?;
    let name = c_engines::load(&args.engine)?;
    let open = |path: &Path| {
        registry::open_uncompressed(name, &PsyncDisk::new(), path, &Options::default())
    };
    let traits = Traits {
        durable: true,
        max_key_bytes: library::MAX_KEY_BYTES,
    };
    // The suite reruns this command in child processes. In such a child, `Suite::of` runs the
    // child's task and never returns.
    let Some(suite) = Suite::of(name, traits, open) else {
        return Ok(true);
    };
    let folder = temporary_folder("varve-conformance-", args.dir.as_deref())?;
    for case in chosen_cases(&suite, &args.case)? {
        let start = Instant::now();
        let has_run = if case == POWER_LOSSES {
            let disk = temporary_folder("power-", Some(folder.path()))?;
            varve_power::check_engine(name, disk.path(), open)
                .map_err(|what| format!("{case}: {what}"))
        } else {
            suite.check_case(case, folder.path()).map(|()| true)
        };
        if has_run.map_err(|what| Error::failed(name, what))? {
            println!("passed: {case} ({:.1} s)", start.elapsed().as_secs_f64());
        }
    }
    Ok(true)
}

/// Returns the cases with these `names`, or all if there are none. Fails at an unknown name.
fn chosen_cases(suite: &Suite<'_>, names: &[String]) -> Result<Vec<&'static str>> {
    let mut cases = suite.cases();
    cases.push(POWER_LOSSES);
    if let Some(unknown) = names.iter().find(|name| !cases.contains(&name.as_str())) {
        let known = cases.join(", ");
        return Err(Error::Usage(format!(
            "there is no case {unknown:?}: the cases are {known}"
        )));
    }
    cases.retain(|case| names.is_empty() || names.iter().any(|name| name == case));
    Ok(cases)
}
