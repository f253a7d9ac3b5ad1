//! Tries Varve under the system call filter of etcd's unit, for a move without `move prepare`.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::process::geteuid;
use varve_migrate::inquiry::Inquiry;
use varve_migrate::service::Unit;

use super::arguments::HostArgs;
use super::error::{Result, say};
use super::process::Process;
use crate::tuning::INQUIRY_TIMEOUT;

/// Returns why Varve fails in a copy of etcd's unit, if that unit has a filter. Prints a note if it cannot
/// try that.
pub(super) fn problem(host: &HostArgs) -> Result<Option<String>> {
    let dir = host.dir();
    let Some(etcd) = Process::with_file(&dir.database()) else {
        return Ok(None);
    };
    let Some(name) = etcd.unit() else {
        // Without D-Bus, systemd answers only root.
        if !geteuid().is_root() && etcd.has_filter() {
            say!(
                "note: etcd runs under a system call filter, and only root can try Varve under it"
            );
        }
        return Ok(None);
    };
    let unit = Unit(&name);
    if !unit.filters_calls()? {
        return Ok(None);
    }
    let program = etcd.program().read_link()?;
    let own = std::env::current_exe()?;
    if let Some(why) = obstacle(host, &program, &own)? {
        say!(
            "note: unit {name} filters system calls, and Varve was not tried under that filter: {why}"
        );
        return Ok(None);
    }
    // Two trials would use the same directory.
    let turn = File::open(&program)?;
    turn.lock()?;
    let inquiry = Inquiry::without_reload(unit)?.with_program(&program, &own);
    let answer = inquiry.ask(INQUIRY_TIMEOUT);
    dir.remove_trial()?;
    Ok(answer.err().map(|error| error.to_string()))
}

/// Returns why this program, `own`, cannot run in place of etcd's `program`, and what to do.
fn obstacle(host: &HostArgs, program: &Path, own: &Path) -> Result<Option<&'static str>> {
    Ok(if !geteuid().is_root() {
        Some("run the check as root")
    } else if !host.flags.is_empty() {
        Some("put the flags after `--` into the unit, and repeat the check without them")
    } else if own.metadata()?.mode() & 0o005 != 0o005 {
        Some("let all users run this program, with `chmod a+rx`")
    } else if !program.exists() {
        Some("etcd's program was replaced, so restart etcd first")
    } else {
        None
    })
}
