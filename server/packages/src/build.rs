//! Builds the programs for the packages.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use crate::architecture::Architecture;
use crate::error::Result;
use crate::files;
use crate::program::output;

/// The release of glibc to link with. It is that of RHEL 7, and the oldest that Rust supports.
const GLIBC: &str = "2.17";

const INSTALL_ZIG: &str = "run `pip install cargo-zigbuild ziglang`";

const VARVE_ETCD: [&str; 2] = ["--package=varve-etcd", "--bin=varve-etcd"];

/// The `varve-bench` workloads for profile-guided optimization. The compiler optimizes all code
/// that they miss for size, so they must reach each common path.
const TRAINING: [&str; 6] = [
    "load varve-etcd --nodes 1 --op put,txn,get,range --conns 61 --compact-every 2s",
    "compare varve-etcd --tls --nodes 3 --op put,txn,get --value-size 100-10000 --keys 20000",
    "load varve-etcd --nodes 3 --op txn,get --values objects --keys 20000",
    "load varve-etcd --nodes 3 --op put,get --clients 8 --conns 8 --keys 1000",
    "load varve --nodes 1 --op put,get,list --clients 100 --keys 10000",
    "watch varve-etcd --watchers 100 --keys 10 --rate 3000",
];

/// Builds programs for one architecture.
pub(crate) struct Builder {
    /// Cargo's folder `target`.
    target: PathBuf,
    /// The Rust target triple, if Zig is the C compiler and the linker. Zig can link against any
    /// version of glibc.
    zig_platform: Option<String>,
}

impl Builder {
    /// Creates a builder, which uses Zig if it is installed. Fails if Zig is missing and
    /// `architecture` is not this machine's.
    pub(crate) fn new(target: &Path, architecture: Architecture) -> Result<Self> {
        let has_zig = output(cargo().args(["zigbuild", "--help"])).is_ok();
        if !has_zig && !architecture.is_native() {
            let name = architecture.debian();
            return Err(format!("a build for {name} needs cargo-zigbuild: {INSTALL_ZIG}").into());
        }
        if !has_zig {
            eprintln!(
                "varve-package: cargo-zigbuild is not installed, so the programs will need the glibc of \
                 this machine. For older distributions, {INSTALL_ZIG}."
            );
        }
        let platform = format!("{}-unknown-linux-gnu", architecture.machine());
        Ok(Self {
            target: target.to_owned(),
            zig_platform: has_zig.then_some(platform),
        })
    }

    /// Builds all programs, and returns their folder.
    pub(crate) fn release(&self) -> Result<PathBuf> {
        // Build `varve-etcd` separately. In a single build, `varve` would get the features that
        // `varve-etcd` asks of shared dependencies.
        for programs in [["--bin=varve", "--bin=varvectl"], VARVE_ETCD] {
            run(self.build("release", true).args(programs))?;
        }
        Ok(self.folder("release"))
    }

    /// Builds `varve-etcd` with profiling counters, runs it under load, and rebuilds it with
    /// profile-guided optimization. Returns the program.
    pub(crate) fn profile_guided(&self, profdata: &Path) -> Result<PathBuf> {
        run(Command::new(profdata).args(["merge", "--version"]))?;
        let program = self.folder("pgo").join("varve-etcd");
        let counts = self.folder("pgo").join("counts");
        // Zig cannot link the profiler's runtime, so the instrumented build uses the default
        // linker. Its profile is still valid for the Zig build, because function names do not
        // depend on the linker.
        let generate = format!("-Cprofile-generate={}", counts.display());
        build_with(self.build("pgo", false), &generate)?;
        train(&program, &counts)?;
        let profile = program.with_extension("profdata");
        run(Command::new(profdata)
            .args(["merge", "-o"])
            .args([&profile, &counts]))?;
        let optimize = format!("-Cprofile-use={}", profile.display());
        build_with(self.build("pgo", true), &optimize)?;
        Ok(program)
    }

    /// Returns a build command. Zig links it if it is installed and the program is `for_package`.
    fn build(&self, profile: &str, for_package: bool) -> Command {
        let mut cargo = cargo();
        match &self.zig_platform {
            Some(platform) if for_package => {
                cargo.args(["zigbuild", &format!("--target={platform}.{GLIBC}")])
            }
            Some(platform) => cargo.args(["build", &format!("--target={platform}")]),
            None => cargo.arg("build"),
        };
        // Turn off Cargo's stripping, because Zig's linker would drop the function names together
        // with the debug information. Name each package, because one with settings of its own does
        // not inherit `strip` from the profile.
        if self.zig_platform.is_some() {
            for package in ["varve", "varve-etcd", "varvectl"] {
                let setting = format!("profile.{profile}.package.{package}.strip='none'");
                cargo.args(["--config", &setting]);
            }
        }
        cargo.args(["--profile", profile]);
        cargo
    }

    /// Returns the folder of the programs that were built with `profile`.
    fn folder(&self, profile: &str) -> PathBuf {
        let platform = self.zig_platform.as_deref().unwrap_or_default();
        self.target.join(platform).join(profile)
    }
}

/// Runs a build of `varve-etcd` with one flag for the compiler.
fn build_with(mut build: Command, flag: &str) -> Result<()> {
    run(build.env("CARGO_ENCODED_RUSTFLAGS", flag).args(VARVE_ETCD))
}

/// Runs `program` under each load of [`TRAINING`], and writes its profiling counters to the folder
/// `counts`, which is emptied first.
fn train(program: &Path, counts: &Path) -> Result<()> {
    if counts.exists() {
        fs::remove_dir_all(counts)?;
    }
    for line in TRAINING {
        let mut bench = cargo();
        bench.args(["run", "--release", "--package=varve-bench"]);
        bench.args(["--bin=varve-bench", "--"]);
        bench.args(line.split(' ')).arg("--duration=2s");
        bench.arg("--varve").arg(program);
        bench.arg("--varve-etcd").arg(program);
        run(bench.env("LLVM_PROFILE_FILE", counts.join("%p.profraw")))?;
    }
    Ok(())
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
