//! Builds the programs for the packages.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use crate::error::Result;
use crate::files;

const VARVE_ETCD: [&str; 2] = ["--package=varve-etcd", "--bin=varve-etcd"];

/// The commands of `varve-bench` from which the compiler learns. It optimizes all other code for size, so
/// they reach each common path.
const TRAINING: [&str; 5] = [
    "load varve-etcd --nodes 1 --op put,txn,get,range --conns 61 --compact-every 2s",
    "compare varve-etcd --tls --nodes 3 --op put,txn,get --value-size 100-10000 --keys 20000",
    "load varve-etcd --nodes 3 --op put,get --clients 8 --conns 8 --keys 1000",
    "load varve --nodes 1 --op put,get,list --clients 100 --keys 10000",
    "watch varve-etcd --watchers 100 --keys 10 --rate 3000",
];

/// Builds the programs into `target/release`.
pub(crate) fn release() -> Result<()> {
    // In one build, `varve` would get the features that `varve-etcd` asks of shared dependencies.
    for programs in [["--bin=varve", "--bin=varvectl"], VARVE_ETCD] {
        run(cargo().args(["build", "--release"]).args(programs))?;
    }
    Ok(())
}

/// Builds `varve-etcd` with counters, runs it under load, and builds it again for the paths that it took.
/// Returns the program.
pub(crate) fn profile_guided(target: &Path, profdata: &Path) -> Result<PathBuf> {
    run(Command::new(profdata).args(["merge", "--version"]))?;
    let program = target.join("pgo/varve-etcd");
    let counts = target.join("pgo/counts");
    build_with(&format!("-Cprofile-generate={}", counts.display()))?;
    if counts.exists() {
        fs::remove_dir_all(&counts)?;
    }
    for line in TRAINING {
        let mut bench = cargo();
        bench.args([
            "run",
            "--release",
            "--package=varve-bench",
            "--bin=varve-bench",
            "--",
        ]);
        bench.args(line.split(' ')).arg("--duration=2s");
        bench
            .arg("--varve")
            .arg(&program)
            .arg("--varve-etcd")
            .arg(&program);
        run(bench.env("LLVM_PROFILE_FILE", counts.join("%p.profraw")))?;
    }
    let profile = target.join("pgo/varve-etcd.profdata");
    run(Command::new(profdata)
        .args(["merge", "-o"])
        .args([&profile, &counts]))?;
    build_with(&format!("-Cprofile-use={}", profile.display()))?;
    Ok(program)
}

fn build_with(flag: &str) -> Result<()> {
    let mut cargo = cargo();
    cargo.env("CARGO_ENCODED_RUSTFLAGS", flag);
    run(cargo.args(["build", "--profile=pgo"]).args(VARVE_ETCD))
}

fn cargo() -> Command {
    let mut cargo = Command::new(env::var_os("CARGO").unwrap_or("cargo".into()));
    cargo.current_dir(files::repository());
    cargo
}

fn run(command: &mut Command) -> Result<()> {
    let status = command.status();
    match status.map_err(|error| format!("cannot run {command:?}: {error}"))? {
        status if status.success() => Ok(()),
        status => Err(format!("{command:?} has failed: {status}").into()),
    }
}
