//! Finds the binary to compare, or builds it from a commit.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use varve_harness::files::target_folder;
use varve_harness::{Error, Result};

/// The name of the folder, inside Cargo's target folder, for the binaries that are built from commits.
const FOLDER: &str = "builds";

/// Returns the binary at the path `build`, or builds that commit. A commit is built once.
pub(super) fn resolve(build: &str) -> Result<PathBuf> {
    let path = Path::new(build);
    if path.is_file() {
        return path.canonicalize().map_err(Error::io("find", path));
    }
    let unknown = "is neither a file nor a commit of the repository in the current folder";
    let unknown = |_| Error::Usage(format!("{build:?} {unknown}"));
    let commit = format!("{build}^{{commit}}");
    let commit = run("git rev-parse --verify --quiet", &[&commit]).map_err(unknown)?;
    let top = PathBuf::from(run("git rev-parse --show-toplevel", &[]).map_err(unknown)?);
    let folder = target_folder(&top).join(FOLDER);
    let binary = folder.join(format!("varve-{}", &commit[..12]));
    if binary.is_file() {
        return Ok(binary);
    }
    eprintln!("building {build} ({})", &commit[..12]);
    std::fs::create_dir_all(&folder).map_err(Error::io("create", &folder))?;
    let source = folder.join("source").display().to_string();
    // All commits share one worktree folder, so that a build reuses the objects of the last build.
    // Remove the worktree first, in case a killed run has left it behind.
    let _ = run("git worktree remove --force", &[&source]);
    run("git worktree add --quiet --detach", &[&source, &commit])?;
    let objects = folder.join("target");
    let manifest = format!("--manifest-path={source}/Cargo.toml");
    let target = format!("--target-dir={}", objects.display());
    let built = run("cargo build --release --bin varve", &[&manifest, &target]);
    run("git worktree remove --force", &[&source])?;
    built?;
    let made = objects.join("release/varve");
    std::fs::copy(&made, &binary).map_err(Error::io("copy", &made))?;
    Ok(binary)
}

/// Runs a command line with more arguments, and returns its output. Its errors go to this terminal.
fn run(line: &str, more: &[&str]) -> Result<String> {
    let (program, words) = line.split_once(' ').unwrap_or((line, ""));
    let mut command = Command::new(program);
    command.args(words.split(' ')).args(more);
    let output = command.stderr(Stdio::inherit()).output();
    let output = output.map_err(Error::io("start", Path::new(program)))?;
    if !output.status.success() {
        let what = format!("`{line} {}` failed: {}", more.join(" "), output.status);
        return Err(Error::failed(program, what));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_build_that_is_neither_a_file_nor_a_commit_is_rejected() {
        assert!(resolve("/bin/sh").is_ok());
        let error = resolve("no-such-commit").unwrap_err().to_string();
        assert!(error.contains("neither a file nor a commit"), "{error}");
    }
}
