//! The node as a service of systemd: its unit, its user and its notifications.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, lchown};
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::process::Command;
use std::{fs, io};

use crate::error::{Result, refuse};

/// The user of the packaged service.
const USER: &str = "etcd";
/// The flag of `systemctl` that keeps a job from spreading to the units that require this one.
const ALONE: &str = "--job-mode=ignore-requirements";

/// Environment variables by their names.
pub type Variables = BTreeMap<String, String>;

/// A unit of systemd, by its name.
#[derive(Debug, Clone, Copy)]
pub struct Unit<'n>(pub &'n str);

impl Unit<'_> {
    /// Runs `systemctl` with these words for the unit, and returns its output.
    pub fn systemctl(self, words: &str) -> Result<String> {
        systemctl(words, Some(self.0))
    }

    /// Makes systemd read the files of all units again.
    pub(crate) fn reload_all() -> Result<()> {
        systemctl("daemon-reload", None).map(drop)
    }

    /// Starts, stops or restarts the unit. Units with `Requires=` or `PartOf=` keep running. So do
    /// those with `BindsTo=`, unless the unit stays stopped.
    pub fn change_alone(self, words: &str) -> Result<()> {
        self.systemctl(&format!("{words} {ALONE}")).map(drop)
    }

    /// Returns the value of a property. Several values are on lines of their own.
    pub fn property(self, name: &str) -> Result<String> {
        let shown = self.systemctl(&format!("show --property={name}"))?;
        let values = shown.lines().filter_map(|line| line.split_once('='));
        Ok(Vec::from_iter(values.map(|(_, value)| value)).join("\n"))
    }

    /// Returns the id of the main process, if it runs.
    pub fn process(self) -> Result<Option<u32>> {
        let id = self.property("MainPID")?.parse().ok();
        Ok(id.filter(|id| *id > 0))
    }

    /// Returns the paths of the unit's environment files, which may be patterns. Each comes with whether the
    /// unit needs that file to start.
    pub fn environment_files(self) -> Result<Vec<(String, bool)>> {
        let listed = self.property("EnvironmentFiles")?;
        let files = listed
            .lines()
            .filter_map(|it| it.rsplit_once(" (ignore_errors="));
        Ok(Vec::from_iter(
            files.map(|(path, mode)| (path.to_owned(), mode == "no)")),
        ))
    }

    /// Returns the last lines of the unit's diagnostic log.
    pub fn journal(self) -> String {
        let mut journal = Command::new("journalctl");
        match journal
            .args(["--lines=8", "--output=cat", "--unit", self.0])
            .output()
        {
            Ok(output) => String::from_utf8_lossy(&output.stdout)
                .trim_end()
                .to_owned(),
            Err(error) => format!("cannot run journalctl: {error}"),
        }
    }

    /// Returns whether the unit has a `SystemCallFilter=`.
    pub fn filters_calls(self) -> Result<bool> {
        Ok(!matches!(&*self.property("SystemCallFilter")?, "" | "~"))
    }
}

fn systemctl(words: &str, unit: Option<&str>) -> Result<String> {
    let mut command = Command::new("systemctl");
    match command.args(words.split(' ')).arg("--").args(unit).output() {
        Ok(it) if it.status.success() => Ok(String::from_utf8_lossy(&it.stdout).into_owned()),
        Ok(it) => refuse!(
            "`systemctl {words} {}` has failed: {}",
            unit.unwrap_or_default(),
            String::from_utf8_lossy(&it.stderr).trim()
        ),
        Err(error) => refuse!("cannot run systemctl: {error}"),
    }
}

/// The ids of a user and a group that own files.
#[derive(Debug, Clone, Copy)]
pub struct Owner {
    /// The id of the user.
    pub user: u32,
    /// The id of the group.
    pub group: u32,
}

impl Owner {
    /// Returns the user of the packaged service, if this host has that user.
    pub fn of_service() -> Option<Self> {
        let id = |flag| {
            let output = Command::new("id").args([flag, USER]).output().ok()?;
            String::from_utf8_lossy(&output.stdout).trim().parse().ok()
        };
        Some(Self {
            user: id("-u")?,
            group: id("-g")?,
        })
    }

    pub(crate) fn of(path: &Path) -> io::Result<Self> {
        let metadata = path.metadata()?;
        Ok(Self {
            user: metadata.uid(),
            group: metadata.gid(),
        })
    }

    /// Takes a file, or a directory with all that is in it. Follows no link.
    pub fn take(self, path: &Path) -> io::Result<()> {
        let metadata = path.symlink_metadata()?;
        if metadata.is_dir() {
            for entry in fs::read_dir(path)? {
                self.take(&entry?.path())?;
            }
        }
        // Skip `lchown` if the owner is already right. Root in a container may lack permission for the
        // call even then.
        if metadata.uid() == self.user {
            return Ok(());
        }
        lchown(path, Some(self.user), Some(self.group))
    }
}

/// Sends a state to systemd, as sd_notify(3) does. Returns whether systemd listens to this process.
pub fn notify(state: &str) -> io::Result<bool> {
    match std::env::var_os("NOTIFY_SOCKET") {
        Some(socket) => send(&socket, state).map(|()| true),
        None => Ok(false),
    }
}

/// Sends one datagram. A path that starts with `@` is an abstract socket.
fn send(socket: &OsStr, state: &str) -> io::Result<()> {
    let address = match socket.as_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn notifications_reach_path_and_abstract_sockets() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let abstract_name = format!("varve-test-{}", std::process::id());
        let sockets = [
            UnixDatagram::bind(&path).unwrap(),
            UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&abstract_name).unwrap())
                .unwrap(),
        ];
        let names = [path.into_os_string(), format!("@{abstract_name}").into()];
        for (socket, name) in sockets.iter().zip(names) {
            send(&name, "READY=1").unwrap();
            let mut buffer = [0; 64];
            let read = socket.recv(&mut buffer).unwrap();
            assert_eq!(&buffer[..read], b"READY=1");
        }
        assert!(send(OsStr::new("/no/such/socket"), "READY=1").is_err());
    }
}
