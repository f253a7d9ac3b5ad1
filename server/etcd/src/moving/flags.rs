//! Finds the process of etcd, and reads its settings as the node would.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use varve::config::{self, Called, Config, ConfigError, Invocation};

/// Returns the settings in `flags`, or else those of the process that has locked `database`. Returns `None` if
/// this user or container cannot see that process.
pub(super) fn settings(flags: &[String], database: &Path) -> Option<Result<Config, ConfigError>> {
    let (flags, variables) = if flags.is_empty() {
        of_process(&process_with(database)?)?
    } else {
        (flags.to_vec(), Vec::new())
    };
    match config::load_as(Called::Etcd, &flags, variables.into_iter()) {
        Ok(Invocation::Run(config)) => Some(Ok(*config)),
        Ok(Invocation::Print(_)) => None,
        Err(error) => Some(Err(error)),
    }
}

/// Returns the directory in `/proc` of the process that has this file open, and holds a lock.
fn process_with(file: &Path) -> Option<PathBuf> {
    let id = |path: &Path| path.metadata().ok().map(|it| (it.dev(), it.ino()));
    let wanted = id(file)?;
    let locks = fs::read_to_string("/proc/locks").ok()?;
    let holders = locks
        .lines()
        .filter_map(|line| line.split_whitespace().nth(4));
    holders
        .map(|number| Path::new("/proc").join(number))
        .find(|process| {
            let mut open = fs::read_dir(process.join("fd"))
                .into_iter()
                .flatten()
                .flatten();
            open.any(|entry| id(&entry.path()) == Some(wanted))
        })
}

type Variables = Vec<(String, String)>;

/// Returns the flags and the environment of a process. They name its config file as this process finds it.
fn of_process(process: &Path) -> Option<(Vec<String>, Variables)> {
    let words = |name| -> Option<Vec<String>> {
        let bytes = fs::read(process.join(name)).ok()?;
        let text = String::from_utf8_lossy(&bytes);
        Some(text.split_terminator('\0').map(str::to_owned).collect())
    };
    let mut flags = words("cmdline")?.get(1..)?.to_vec();
    let pair = |word: &String| {
        word.split_once('=')
            .map(|(a, b)| (a.to_owned(), b.to_owned()))
    };
    let variables: Variables = words("environ")?.iter().filter_map(pair).collect();
    if let Some(file) = config_file(&flags, &variables) {
        let base = if file.starts_with('/') { "root" } else { "cwd" };
        flags.push(format!("--config-file={}/{base}/{file}", process.display()));
    }
    Some((flags, variables))
}

fn config_file<'t>(flags: &'t [String], variables: &'t Variables) -> Option<&'t str> {
    let in_flags = flags.iter().enumerate().rev().find_map(|(at, flag)| {
        match flag.trim_start_matches('-').strip_prefix("config-file")? {
            "" => flags.get(at + 1).map(String::as_str),
            rest => rest.strip_prefix('='),
        }
    });
    let variable = variables
        .iter()
        .find(|(name, _)| name == "ETCD_CONFIG_FILE");
    in_flags
        .or(variable.map(|(_, file)| file.as_str()))
        .filter(|file| !file.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_config_file_is_found_in_each_form() {
        let variables = vec![("ETCD_CONFIG_FILE".to_owned(), "b".to_owned())];
        for (line, file) in [
            ("--config-file a", "a"),
            ("-config-file=a", "a"),
            ("--name a", "b"),
        ] {
            let flags: Vec<_> = line.split(' ').map(str::to_owned).collect();
            assert_eq!(config_file(&flags, &variables), Some(file), "{line}");
        }
    }
}
