//! The node as a service of systemd: its unit, its settings, its user and its notifications.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, lchown};
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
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
        let mut command = Command::new("systemctl");
        match command.args(words.split(' ')).args(["--", self.0]).output() {
            Ok(it) if it.status.success() => Ok(String::from_utf8_lossy(&it.stdout).into_owned()),
            Ok(it) => refuse!(
                "`systemctl {words} {}` has failed: {}",
                self.0,
                String::from_utf8_lossy(&it.stderr).trim()
            ),
            Err(error) => refuse!("cannot run systemctl: {error}"),
        }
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

    /// Returns the variables of the unit itself, and then those of each of its environment files. Later
    /// ones override earlier ones. Fails if the unit cannot start because such a file is missing.
    pub fn layers_of_variables(self) -> Result<Vec<Variables>> {
        let own = words(&self.property("Environment")?);
        let own = own.iter().filter_map(|word| word.split_once('='));
        let mut layers = vec![own.map(|(name, it)| (name.into(), it.into())).collect()];
        for line in self.property("EnvironmentFiles")?.lines() {
            let (path, mode) = line.rsplit_once(" (ignore_errors=").unwrap_or((line, ""));
            match fs::read(path) {
                Ok(bytes) => layers.push(variables_in(&String::from_utf8_lossy(&bytes))),
                Err(error) if mode == "no)" && !path.contains(['*', '?', '[']) => refuse!(
                    "unit {} cannot start without {path}: {error}. Put that file back",
                    self.0
                ),
                Err(_) => {}
            }
        }
        Ok(layers)
    }

    /// Returns the variables that the unit's next process gets.
    pub fn variables(self) -> Result<Variables> {
        let mut all = Variables::from_iter(self.layers_of_variables()?.into_iter().flatten());
        let unset = words(&self.property("UnsetEnvironment")?);
        all.retain(|name, value| {
            !unset.contains(name) && !unset.contains(&format!("{name}={value}"))
        });
        Ok(all)
    }

    /// Returns whether a file of the unit, or one of its environment files, may have changed after `time`.
    /// A removed file shows only in the folder that had it.
    pub fn has_changed_since(self, time: SystemTime) -> Result<bool> {
        let mut paths = vec![format!("/etc/systemd/system/{}.d", self.property("Id")?)];
        for name in ["FragmentPath", "DropInPaths", "EnvironmentFiles"] {
            paths.extend(words(&self.property(name)?));
        }
        // With a pattern, the settings are unknown, so the change of a shared folder must not count.
        let has_pattern = paths.iter().any(|path| path.contains(['*', '?', '[']));
        let levels = if has_pattern { 1 } else { 2 };
        let changed_at = |path: &String| {
            let mut folders = Path::new(path).ancestors().take(levels);
            let metadata = folders.find_map(|it| it.metadata().ok())?;
            let seconds = metadata.ctime().try_into().ok()?;
            Some(UNIX_EPOCH + Duration::new(seconds, metadata.ctime_nsec() as u32))
        };
        Ok(paths.iter().filter_map(changed_at).any(|it| it > time))
    }

    /// Returns those of `calls` that the unit's `SystemCallFilter=` forbids.
    pub fn forbidden_calls<'c>(self, calls: &[&'c str]) -> Result<Vec<&'c str>> {
        let filter = self.property("SystemCallFilter")?;
        let denies = filter.is_empty() || filter.starts_with('~');
        let listed = Vec::from_iter(filter.trim_start_matches('~').split(' '));
        Ok(Vec::from_iter(
            calls
                .iter()
                .copied()
                .filter(|it| listed.contains(it) == denies),
        ))
    }

    /// Returns the value that the unit's next node has for a flag, from its command line, its variables
    /// or its config file.
    pub fn setting(self, flag: &str) -> Result<Option<String>> {
        let start = self.property("ExecStart")?;
        let mut parts = start.split(" ; ");
        let line = parts.find_map(|it| it.strip_prefix("argv[]="));
        Ok(setting(flag, line.unwrap_or_default(), &self.variables()?))
    }
}

/// Returns the value of a flag for a node with this command line and these variables.
pub fn setting(flag: &str, command_line: &str, variables: &Variables) -> Option<String> {
    let mut arguments = Vec::new();
    for word in command_line.split(' ') {
        match word.strip_prefix('$').and_then(|name| variables.get(name)) {
            Some(value) => arguments.extend(words(value)),
            None => arguments.push(variables.iter().fold(word.to_owned(), |word, (name, it)| {
                word.replace(&format!("${{{name}}}"), it)
            })),
        }
    }
    let is_flag = |word: &str| word.starts_with('-') && word.trim_start_matches('-') == flag;
    let given = (0..arguments.len())
        .rev()
        .find_map(|at| match arguments[at].split_once('=') {
            Some((name, value)) => is_flag(name).then(|| value.to_owned()),
            None => arguments
                .get(at + 1)
                .filter(|_| is_flag(&arguments[at]))
                .cloned(),
        });
    let variable = |prefix| {
        let name = format!("{prefix}_{}", flag.to_uppercase().replace('-', "_"));
        variables.get(&name).filter(|it| !it.is_empty()).cloned()
    };
    let in_file = || {
        let path = (flag != "config-file").then(|| setting("config-file", command_line, variables));
        let text = fs::read_to_string(path??).ok()?;
        let mut pairs = text.lines().filter_map(|line| line.split_once(':'));
        let (_, value) = pairs.find(|(key, _)| key.trim().trim_matches('"') == flag)?;
        let value = words(value.trim_end().trim_end_matches(','))
            .into_iter()
            .next();
        value.filter(|it| !it.is_empty() && !it.starts_with('#'))
    };
    (given.or_else(|| variable("VARVE")))
        .or_else(in_file)
        .or_else(|| variable("ETCD"))
}

/// Splits a text at spaces outside of quotes, and removes the quotes and backslashes.
fn words(text: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        match character {
            _ if quote.is_none() && character.is_whitespace() => words.extend(word.take()),
            _ if quote == Some(character) => quote = None,
            '"' | '\'' if quote.is_none() => {
                quote = Some(character);
                word.get_or_insert_default();
            }
            '\\' if quote != Some('\'') => word.get_or_insert_default().extend(characters.next()),
            _ => word.get_or_insert_default().push(character),
        }
    }
    words.extend(word);
    words
}

/// Returns the variables in the text of an environment file.
pub fn variables_in(text: &str) -> Variables {
    let lines = text
        .lines()
        .filter(|it| !it.trim_start().starts_with(['#', ';']));
    let text = Vec::from_iter(lines).join("\n").replace("\\\n", "");
    let mut variables = Variables::new();
    for (name, value) in text.lines().filter_map(|line| line.split_once('=')) {
        let value = value.trim();
        let value = if value.starts_with(['"', '\'']) {
            words(value).concat()
        } else {
            value.to_owned()
        };
        variables.insert(name.trim().to_owned(), value);
    }
    variables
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

    #[test]
    fn an_environment_file_is_read_as_systemd_reads_it() {
        let text = "# A=0\n;B=0\n A = 1 2 \r\nB=\"x y\" # z\nC=a,\\\nb\nD='$\\'\nE=1\nE=\n";
        let variables = variables_in(text);
        assert_eq!(Vec::from_iter(variables.keys()), ["A", "B", "C", "D", "E"]);
        let values = Vec::from_iter(variables.values());
        assert_eq!(values, ["1 2", "x y#z", "a,b", "$\\", ""]);
    }

    #[test]
    fn a_setting_comes_from_flags_then_own_variables_then_the_config_file_then_etcds_variables() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "name: a\ndata-dir: '/file' # here\n").unwrap();
        let config = format!("etcd --config-file {}", file.path().display());
        for (line, variables, expected) in [
            ("etcd $ARGS", "ETCD_DATA_DIR=/etcd", Some("/etcd")),
            ("etcd $ARGS", "ETCD_DATA_DIR=", None),
            (
                "etcd $ARGS",
                "ARGS=-data-dir '/a b'\nVARVE_DATA_DIR=/c",
                Some("/a b"),
            ),
            (
                "etcd --data-dir=/a --data-dir=${TOP}/b",
                "TOP=/c",
                Some("/c/b"),
            ),
            (&config, "ETCD_DATA_DIR=/etcd", Some("/file")),
            (&config, "VARVE_DATA_DIR=/varve", Some("/varve")),
        ] {
            let found = setting("data-dir", line, &variables_in(variables));
            assert_eq!(found.as_deref(), expected, "{line} with {variables}");
        }
    }

    proptest::proptest! {
        #[test]
        fn a_quoted_value_survives_any_lines_before_it(before in "[ -~\n]*", value in "[ -~]*") {
            let quoted = value.replace('\\', "\\\\").replace('"', "\\\"");
            let variables = variables_in(&format!("{before}\n\nNAME=\"{quoted}\"\n"));
            assert_eq!(variables["NAME"], value);
            setting("data-dir", &before, &variables);
        }
    }
}
