//! Keeps a purge of Debian's etcd from deleting the data, between the switch and the installation of
//! Varve's package. The package runs the same shell functions.

use std::path::Path;
use std::process::Command;

use super::error::say;

const FUNCTIONS: &str = include_str!("../../../packages/system/purge.sh");

/// Makes a purge of Debian's etcd leave `data_dir`, the user and the settings. Only reports a failure,
/// because the switch is decided.
pub(super) fn disarm(data_dir: &Path) {
    if let Err(why) = call("disarm_purge", data_dir) {
        say!(
            "note: install Varve's package before you purge Debian's etcd, which would delete the data: {why}"
        );
    }
}

/// Reverts [`disarm`].
pub(super) fn rearm(data_dir: &Path) {
    if let Err(why) = call("rearm_purge", data_dir) {
        say!("note: a purge of Debian's etcd will leave its data: {why}");
    }
}

/// Calls a shell function if `data_dir` may belong to Debian's etcd. Fails with its error output.
fn call(function: &str, data_dir: &Path) -> Result<(), String> {
    if !Path::new("/var/lib/dpkg").exists() {
        return Ok(());
    }
    let script = format!("{FUNCTIONS}if is_debians \"$1\"; then {function}; fi");
    let mut shell = Command::new("sh");
    shell.args(["-ec", &script, "sh"]).arg(data_dir);
    let output = shell.output().map_err(|error| error.to_string())?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).trim().to_owned());
    }
    Ok(())
}
