//! Tries Varve under the system call filter of etcd's unit, for a move without `move prepare`.

use rustix::process::geteuid;
use varve_migrate::inquiry::Inquiry;
use varve_migrate::service::Unit;

use super::arguments::HostArgs;
use super::error::Result;
use super::process::Process;
use crate::tuning::INQUIRY_TIMEOUT;

/// Returns why Varve fails in a copy of etcd's unit, if that unit has a filter. Tries nothing without
/// root, or if Varve will get other flags than the unit has.
pub(super) fn problem(host: &HostArgs) -> Result<Option<String>> {
    let dir = host.dir();
    let can_try = geteuid().is_root() && host.flags.is_empty();
    let Some(etcd) = Process::with_file(&dir.database()).filter(|_| can_try) else {
        return Ok(None);
    };
    let Some(name) = etcd.unit() else {
        return Ok(None);
    };
    let unit = Unit(&name);
    let program = etcd.program().read_link()?;
    // A program that was replaced or removed has no path that the copy of the unit could cover.
    if !unit.filters_calls()? || !program.exists() {
        return Ok(None);
    }
    let inquiry = Inquiry::new(unit)?.with_program(&program, &std::env::current_exe()?);
    let answer = inquiry.ask(INQUIRY_TIMEOUT);
    dir.remove_trial()?;
    Ok(answer.err().map(|error| error.to_string()))
}
