//! Asks systemd and the node which settings the next process of a unit gets.
//!
//! systemd runs a temporary copy of the unit's section `[Service]`, with [`VARIABLE`] set. The node reads
//! its settings as at any start, prints an [`Answer`], and exits. So the answer holds for any form of
//! unit, environment file, wrapper and config file. The unit's own process keeps running.
//! Beside a running etcd, the node first serves from an empty store, under the unit's system call filter.

use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::Signal;
use serde::{Deserialize, Serialize};

use crate::error::{Result, io_failed, refuse};
use crate::service::{Unit, Variables};

/// The environment variable that makes a node answer instead of starting.
pub const VARIABLE: &str = "VARVE_INQUIRY";
/// The beginning of the line with the answer. A wrapper may print other lines.
const MARK: &str = "varve answers: ";
const RUNTIME_UNITS: &str = "/run/systemd/system";

/// The lines that make the copy run its program once, leave the resources of the unit alone, and let a trial
/// node use loopback.
const RUN_ONCE: &str = "\
Type=oneshot
RemainAfterExit=no
Restart=no
RestartForceExitStatus=
WatchdogSec=0
LimitCORE=0
ExecCondition=
ExecStartPre=
ExecStartPost=
ExecStop=
ExecStopPost=
PIDFile=
RuntimeDirectoryPreserve=yes
RemoveIPC=no
KillMode=control-group
StandardInput=null
StandardError=inherit
IPAddressAllow=localhost
SocketBindDeny=
[Unit]
DefaultDependencies=no
FailureAction=none
SuccessAction=none
";

/// The settings of a node, and the state of its files as that node sees them.
#[derive(Debug, Serialize, Deserialize)]
pub struct Answer {
    /// The command line, without the program's name.
    pub arguments: Vec<String>,
    /// The whole environment.
    pub variables: Variables,
    /// The absolute path of `--config-file`.
    pub config_file: Option<PathBuf>,
    /// The absolute path of the data directory.
    pub data_dir: PathBuf,
    /// The absolute path of `--wal-dir`.
    pub wal_dir: Option<PathBuf>,
    /// The value of `--engine`, if the settings have one.
    pub engine: Option<String>,
    /// Whether the data directory has a restored member that has never started.
    pub has_unused_restore: bool,
    /// If etcd runs in the data directory, the reasons why the node could not replace it.
    pub obstacles: Option<Vec<String>>,
}

impl Answer {
    /// Prints the answer for the process that has asked.
    pub fn print(&self) -> std::io::Result<()> {
        writeln!(std::io::stdout(), "{MARK}{}", serde_json::to_string(self)?)
    }
}

/// A question to a unit, which may suppose some changes.
#[derive(Debug)]
pub struct Inquiry<'n> {
    unit: Unit<'n>,
    id: String,
    text: String,
}

impl<'n> Inquiry<'n> {
    /// Prepares the question. Makes systemd load the edits of the unit's files, as the next boot would.
    pub fn new(unit: Unit<'n>) -> Result<Self> {
        Unit::reload_all()?;
        Self::without_reload(unit)
    }

    /// Prepares the question, and leaves pending edits of units unloaded. The copy has them nevertheless.
    pub fn without_reload(unit: Unit<'n>) -> Result<Self> {
        let id = unit.property("Id")?;
        // systemd ignores a section whose name begins with `X-`.
        let text = unit.systemctl("cat")?.replace("[Unit]", "[X-Unit]");
        let mut text = with_names(&text, &id) + "\n\n[Service]\n";
        // With `DynamicUser=`, the unit's name is the default.
        text += &format!("User={}\n", unit.property("User")?);
        Ok(Self { unit, id, text })
    }

    /// Supposes that the unit names the file `other` wherever it names `path`.
    pub fn with_file(mut self, path: &str, other: &Path) -> Self {
        self.text = self.text.replace(path, &other.to_string_lossy());
        self
    }

    /// Supposes that the file `other` has replaced the program at `path`.
    pub fn with_program(mut self, path: &Path, other: &Path) -> Self {
        self.text += &format!(
            "BindReadOnlyPaths=\"{}\":\"{}\"\n",
            other.display(),
            path.display()
        );
        self
    }

    /// Runs the copy of the unit. Fails with the reason if its node does not answer within `limit`.
    pub fn ask(&self, limit: Duration) -> Result<Answer> {
        let folder = Path::new(RUNTIME_UNITS);
        let failed = io_failed("write to", folder);
        // Only root can read the output, which may have secrets.
        let output = tempfile::NamedTempFile::new_in("/run").map_err(&failed)?;
        // With the same instance, the copy has the same specifier `%i`.
        let ending = self.id.find('@').map_or(".service", |at| &self.id[at..]);
        let mut builder = tempfile::Builder::new();
        let file = builder
            .prefix("varve-inquiry-")
            .suffix(ending)
            .tempfile_in(folder);
        let mut file = file.map_err(&failed)?;
        write!(
            file,
            "{}Environment={VARIABLE}=1\nTimeoutSec={}\nStandardOutput=file:{}\n{RUN_ONCE}",
            self.text,
            limit.as_secs(),
            output.path().display()
        )
        .map_err(&failed)?;

        let name = file
            .path()
            .file_name()
            .unwrap_or_default()
            .to_string_lossy();
        let copy = Unit(&name);
        let started = copy.systemctl("start");
        let said = fs::read(output.path()).map_err(io_failed("read", output.path()))?;
        // The paths of credentials have the unit's name.
        let said = String::from_utf8_lossy(&said).replace(&*name, &self.id);
        let answer = self.read(copy, &said);
        if started.is_err() {
            let _ = copy.systemctl("reset-failed");
        }
        answer
    }

    /// Returns the answer in the output of the unit's `copy`, or the reason why there is none.
    fn read(&self, copy: Unit<'_>, said: &str) -> Result<Answer> {
        let name = self.unit.0;
        if let Some((_, rest)) = said.split_once(MARK) {
            let json = rest.lines().next().unwrap_or_default();
            return serde_json::from_str(json).or_else(|error| {
                refuse!("unit {name} runs another release of Varve than this one: {error}")
            });
        }
        for (path, is_needed) in self.unit.environment_files()? {
            if is_needed && !path.contains(['*', '?', '[']) && !Path::new(&path).exists() {
                refuse!("unit {name} cannot start without {path}. Put that file back");
            }
        }
        let advice =
            format!("add the line `SystemCallFilter=@system-service` with `systemctl edit {name}`");
        if copy.property("ExecMainStatus")? == Signal::SYS.as_raw().to_string() {
            refuse!("the system call filter of unit {name} kills Varve: {advice}");
        }
        // With `SystemCallErrorNumber=`, a forbidden call looks like any other failure.
        let hint = if self.unit.filters_calls()? {
            format!("\nIf the unit's system call filter is the cause, {advice}")
        } else {
            String::new()
        };
        match said.trim() {
            "" => refuse!("unit {name} cannot start Varve:\n{}{hint}", copy.journal()),
            said => refuse!("unit {name} cannot start this release of Varve:\n{said}{hint}"),
        }
    }
}

/// Replaces the specifiers for the name of the unit `id`, because its copy has another name.
fn with_names(text: &str, id: &str) -> String {
    let name = id.trim_end_matches(".service");
    let prefix = name.split('@').next().unwrap_or(name);
    let last = prefix.rsplit('-').next().unwrap_or(prefix);
    let names = [("%n", id), ("%N", name), ("%p", prefix), ("%j", last)];
    let replaced = |part: &str| {
        (names.iter()).fold(part.to_owned(), |part, (specifier, name)| {
            part.replace(specifier, name)
        })
    };
    Vec::from_iter(text.split("%%").map(replaced)).join("%%")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_copy_of_a_unit_has_the_specifiers_of_the_original() {
        let text = with_names("/etc/default/%p %N %n %j %i %%p", "my-etcd@a.service");
        assert_eq!(
            text,
            "/etc/default/my-etcd my-etcd@a my-etcd@a.service etcd %i %%p"
        );
    }
}
