//! Writes Varve's packages: for Debian, for Fedora and its relatives, as a tarball, and as a
//! container image.
//!
//! It needs only Rust, and Zig for old distributions and foreign architectures. [`files`] lists the contents, and each format has a module.

mod architecture;
mod archive;
mod build;
mod debian;
mod error;
mod fedora;
mod files;
mod image;
mod libraries;
mod program;
mod release;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::SystemTime;
use std::{env, fs};

use clap::{Parser, ValueEnum};

use crate::architecture::Architecture;
use crate::build::Builder;
use crate::error::Result;
use crate::program::Program;
use crate::release::{Release, VERSION};

/// Writes Varve's packages to target/packages.
#[derive(Debug, Parser)]
struct PackageArgs {
    /// The packages to write.
    #[arg(required = true)]
    formats: Vec<Format>,
    /// The architecture to build for. Without it, that of this machine, or that of `--binaries`.
    #[arg(long, value_name = "NAME")]
    arch: Option<Architecture>,
    /// Folder with the programs `varve`, `varve-etcd` and `varvectl`. Without it, they are built.
    #[arg(long, value_name = "DIR")]
    binaries: Option<PathBuf>,
    /// Build `varve-etcd` with profile-guided optimization. That needs an llvm-profdata of the version that
    /// `rustc -vV` names.
    #[arg(long, value_name = "LLVM_PROFDATA", num_args = 0..=1, require_equals = true, default_missing_value = "llvm-profdata")]
    pgo: Option<PathBuf>,
    /// Folder for the packages.
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,
    /// The busybox that becomes the image's shell. Without it, the one in PATH, if it has the right architecture.
    #[arg(long, value_name = "FILE")]
    busybox: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Format {
    /// For Debian, Ubuntu and their relatives.
    Deb,
    /// For Fedora, RHEL, CentOS and their relatives.
    Rpm,
    /// An archive to unpack anywhere.
    Tar,
    /// A container image for `docker load` and `podman load`.
    Image,
}

fn main() -> ExitCode {
    match write_all(&PackageArgs::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("varve-package: {error}");
            ExitCode::FAILURE
        }
    }
}

fn write_all(options: &PackageArgs) -> Result<()> {
    // This program is in `target/debug` or `target/release`.
    let own = env::current_exe()?;
    let target = own.ancestors().nth(2).ok_or("cannot find target/")?;
    let release = read_or_build(options, target)?;
    let folder = match &options.output {
        Some(folder) => folder.clone(),
        None => target.join("packages"),
    };
    fs::create_dir_all(&folder).map_err(|error| format!("{}: {error}", folder.display()))?;
    let architecture = release.architecture();
    for format in &options.formats {
        let (name, bytes) = match format {
            Format::Deb => (
                format!("varve_{VERSION}_{}.deb", architecture.debian()),
                debian::package(&release)?,
            ),
            Format::Rpm => (
                format!("varve-{VERSION}-1.{}.rpm", architecture.machine()),
                fedora::package(&release)?,
            ),
            Format::Tar => {
                let name = format!("varve-{VERSION}-linux-{}", architecture.debian());
                let files = files::unpacked(&release, &name)?;
                let archive = archive::gzip(&archive::tar(&files, release.time)?)?;
                (format!("{name}.tar.gz"), archive)
            }
            Format::Image => (
                format!("varve-{VERSION}-image-{}.tar", architecture.debian()),
                image::archive(&release, busybox(options, architecture).as_deref())?,
            ),
        };
        let checksum = format!("{}  {name}\n", archive::digest(&bytes));
        write(&folder.join(format!("{name}.sha256")), checksum.as_bytes())?;
        let path = folder.join(name);
        write(&path, &bytes)?;
        println!("{} ({:.1} MB)", path.display(), bytes.len() as f64 / 1e6);
    }
    if let Some(glibc) = release.glibc() {
        println!("The programs need glibc {glibc} or later.");
    }
    Ok(())
}

/// Returns the programs. Fails unless all are for one architecture, which is that of `--arch`.
fn read_or_build(options: &PackageArgs, target: &Path) -> Result<Release> {
    let builder = || {
        let architecture = options.arch.or(Architecture::native());
        let architecture = architecture.ok_or("name the architecture with --arch")?;
        if options.pgo.is_some() && !architecture.is_native() {
            let name = architecture.debian();
            return Err(format!("--pgo runs the programs, so it needs an {name} machine").into());
        }
        Builder::new(target, architecture)
    };
    let binaries = match &options.binaries {
        Some(folder) => folder.clone(),
        None => builder()?.release()?,
    };
    let varve_etcd = match &options.pgo {
        Some(profdata) => builder()?.profile_guided(profdata)?,
        None => binaries.join("varve-etcd"),
    };
    let release = Release {
        varve: Program::read(&binaries.join("varve"))?,
        varve_etcd: Program::read(&varve_etcd)?,
        varvectl: Program::read(&binaries.join("varvectl"))?,
        time: time(),
    };
    let wanted = options.arch.unwrap_or(release.architecture());
    if release.programs().any(|it| it.architecture != wanted) {
        let folder = binaries.display();
        return Err(format!("not all programs in {folder} are for {}", wanted.debian()).into());
    }
    Ok(release)
}

fn write(path: &Path, bytes: &[u8]) -> Result<()> {
    fs::write(path, bytes).map_err(|error| format!("{}: {error}", path.display()).into())
}

/// Returns SOURCE_DATE_EPOCH or the time of the last commit. If neither is available, returns the
/// current time.
fn time() -> u32 {
    let given = env::var("SOURCE_DATE_EPOCH").ok();
    let committed = || {
        let git = Command::new("git")
            .args(["log", "-1", "--format=%ct"])
            .current_dir(files::repository())
            .output();
        String::from_utf8(git.ok()?.stdout).ok()
    };
    let now = || {
        let since = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        u32::try_from(since.as_secs()).unwrap_or(u32::MAX)
    };
    given
        .or_else(committed)
        .and_then(|text| text.trim().parse().ok())
        .unwrap_or_else(now)
}

fn busybox(options: &PackageArgs, architecture: Architecture) -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let mut found = env::split_paths(&path).map(|folder| folder.join("busybox"));
    let fits = |path: &PathBuf| Program::read(path).is_ok_and(|it| it.architecture == architecture);
    let busybox = options.busybox.clone().or_else(|| found.find(fits));
    if busybox.is_none() {
        eprintln!(
            "varve-package: no busybox for {} found, so the image gets no shell. Install it (in Debian: \
             busybox-static), or name one with --busybox.",
            architecture.debian()
        );
    }
    busybox
}
