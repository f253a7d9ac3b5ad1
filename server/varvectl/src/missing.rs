//! The commands and flags of etcd's tools that are refused on purpose.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue};

/// The commands and flags of etcd's tools that are refused, each with advice on what to do instead.
const MISSING: [(&str, &str); 5] = [
    (
        "check v2store",
        "the v2 API has no store of its own, so an upgrade loses none of its keys",
    ),
    (
        "defrag --data-dir",
        "a running node returns its free space by itself, or at once after `defrag --endpoints`",
    ),
    (
        "downgrade",
        "there are no versions of etcd to go back to; see `cluster-version hold`",
    ),
    (
        "hashkv",
        "`snapshot status` prints the hash of a file, and `endpoint hashkv` that of a member",
    ),
    (
        "migrate",
        "a new release upgrades the files at its first start, and `varve import` converts etcd's",
    ),
];

/// Returns the refusal if `error` is about a command or flag of etcd's tools that is left out on purpose.
pub(crate) fn refusal(error: &clap::Error, arguments: &[OsString]) -> Option<String> {
    let unknown = error.get(ContextKind::InvalidSubcommand);
    let ContextValue::String(unknown) = unknown.or(error.get(ContextKind::InvalidArg))? else {
        return None;
    };
    let (words, advice) = MISSING
        .iter()
        .find(|(words, _)| match words.split_once(' ') {
            Some((command, last)) => {
                last == unknown && arguments.iter().any(|word| word == command)
            }
            None => words == unknown,
        })?;
    Some(format!("Varve has no `{words}`: {advice}"))
}

#[cfg(test)]
mod tests {
    use clap::error::ErrorKind;
    use clap::{CommandFactory, Parser};

    use super::*;
    use crate::cli::CtlCli;
    use crate::v2::{self, cli::OldCli};

    /// Returns a description of the problem if a command line has an unknown command or flag that
    /// is not refused on purpose.
    fn problem(words: &[&str]) -> Option<String> {
        let line = ["etcdctl"].iter().chain(words).chain(&["--help"]);
        let arguments: Vec<_> = line.map(OsString::from).collect();
        let error = if v2::is_meant(&arguments) {
            OldCli::try_parse_from(&arguments).err()?
        } else {
            CtlCli::try_parse_from(&arguments).err()?
        };
        let is_unknown = matches!(
            error.kind(),
            ErrorKind::UnknownArgument | ErrorKind::InvalidSubcommand
        );
        (is_unknown && refusal(&error, &arguments).is_none()).then(|| words.join(" "))
    }

    #[test]
    fn every_command_and_flag_of_etcds_tools_is_accepted_or_explicitly_reported_as_unsupported() {
        let table = include_str!("../../testdata/etcdctl-commands.txt");
        let mut problems = Vec::new();
        for line in table.lines().filter(|line| !line.starts_with('#')) {
            let (command, flags) = line.split_once(':').unwrap();
            let command: Vec<_> = command.split_whitespace().collect();
            problems.extend(problem(&command));
            for flag in flags.split_whitespace() {
                problems.extend(problem(&[&command[..], &[flag]].concat()));
            }
        }
        assert_eq!(problems, Vec::<String>::new());
    }

    #[test]
    fn commands_and_flags_that_etcd_lacks_are_reported_as_unknown() {
        for words in [
            &["nonsense"][..],
            &["get", "--data-dir"],
            &["lease", "v2store"],
        ] {
            assert!(problem(words).is_some(), "{words:?}");
        }
        CtlCli::command().debug_assert();
    }
}
