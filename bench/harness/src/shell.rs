//! Runs system commands such as `ip` and `mount`.

use std::path::Path;
use std::process::{Command, Stdio};

/// Builds a command by splitting `line` at single spaces. Each of `paths` is appended as one
/// argument.
fn command(line: &str, paths: &[&Path]) -> Command {
    let mut words = line.split(' ');
    let mut command = Command::new(words.next().unwrap_or_default());
    command.args(words).args(paths).stdin(Stdio::null());
    command
}

/// Runs a command line that ends with `paths`. Fails with the command's own error output.
pub(crate) async fn run(line: &str, paths: &[&Path]) -> Result<(), String> {
    let output = tokio::process::Command::from(command(line, paths))
        .output()
        .await
        .map_err(|error| format!("{line}: {error}"))?;
    if output.status.success() {
        Ok(())
    } else {
        Err(format!(
            "{line}: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        ))
    }
}

/// Runs a command line from a destructor: blocks, prints nothing, and returns whether it succeeded.
pub(crate) fn run_blocking(line: &str, paths: &[&Path]) -> bool {
    let output = command(line, paths).output();
    output.is_ok_and(|output| output.status.success())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_with_a_space_is_passed_as_one_argument() {
        assert!(run_blocking("test -n", &[Path::new("a -a -z b")]));
    }
}
