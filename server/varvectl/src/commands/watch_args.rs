//! Parses the arguments of a watch. Its keys can also come from the environment.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use clap::Parser;
use varve_migrate::connection::variable;
use varve_protocol::WatchRequest;

use super::selection::prefix_range;
use crate::arguments::WatchTarget;
use crate::go_format::quote;

/// Why the arguments of a watch are invalid.
#[derive(Debug, thiserror::Error)]
pub(super) enum WatchArgsError {
    #[error("ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={}", quote(end.as_bytes()))]
    EndWithoutKey { end: OsString },
    #[error("bad number of arguments (found separator --, but no commands)")]
    NoCommand,
    #[error("bad number of arguments (found conflicting environment key)")]
    ConflictingKeys,
    #[error("bad number of arguments")]
    NoKey,
    #[error("`range_end` and `--prefix` are mutually exclusive")]
    EndWithPrefix,
    #[error("{}", crate::usage::message(.0))]
    Usage(#[from] clap::Error),
}

/// Key and range end from the environment, for keys that a command line cannot contain.
#[derive(Debug, Clone, Default)]
pub(super) struct EnvKeys {
    pub(super) key: Option<OsString>,
    pub(super) range_end: Option<OsString>,
}

impl EnvKeys {
    pub(super) fn read() -> Result<Self, WatchArgsError> {
        let keys = Self {
            key: variable("WATCH_KEY"),
            range_end: variable("WATCH_RANGE_END"),
        };
        match (&keys.key, &keys.range_end) {
            (None, Some(end)) => Err(WatchArgsError::EndWithoutKey { end: end.clone() }),
            _ => Ok(keys),
        }
    }
}

/// A validated watch.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct WatchOp {
    key: Vec<u8>,
    range_end: Vec<u8>,
    rev: i64,
    prev_kv: bool,
    progress_notify: bool,
    /// The command to run for each event, or empty.
    pub(super) command: Vec<OsString>,
}

impl WatchOp {
    /// Validates the arguments. `separator` says whether they contained `--`.
    pub(super) fn new(
        target: WatchTarget,
        separator: bool,
        env: &EnvKeys,
    ) -> Result<Self, WatchArgsError> {
        if separator && target.command.is_empty() {
            return Err(WatchArgsError::NoCommand);
        }
        let keys = match &env.key {
            Some(_) if !target.args.is_empty() => {
                return Err(WatchArgsError::ConflictingKeys);
            }
            Some(key) => [key].into_iter().chain(&env.range_end).cloned().collect(),
            None => target.args,
        };
        let mut keys = keys.into_iter().map(OsString::into_vec);
        let key = keys.next().ok_or(WatchArgsError::NoKey)?;
        // Given three or more positional arguments, etcdctl uses only the first, as the key.
        let range_end = match (keys.next(), keys.next()) {
            (Some(end), None) => Some(end),
            _ => None,
        };
        if range_end.is_some() && target.prefix {
            return Err(WatchArgsError::EndWithPrefix);
        }
        let (key, range_end) = if target.prefix {
            prefix_range(&key)
        } else {
            (key, range_end.unwrap_or_default())
        };
        Ok(Self {
            key,
            range_end,
            rev: target.rev,
            prev_kv: target.prev_kv,
            progress_notify: target.progress_notify,
            command: target.command,
        })
    }

    /// Parses a line of the interactive mode without its first word.
    pub(super) fn from_words(words: Vec<OsString>, env: &EnvKeys) -> Result<Self, WatchArgsError> {
        #[derive(Debug, Parser)]
        #[command(
            no_binary_name = true,
            disable_help_flag = true,
            args_override_self = true
        )]
        struct WatchLine {
            #[command(flatten)]
            target: WatchTarget,
        }
        let separator = words.iter().any(|word| word == "--");
        let line = WatchLine::try_parse_from(words)?;
        Self::new(line.target, separator, env)
    }

    pub(super) fn request(&self) -> WatchRequest<'_> {
        WatchRequest {
            start_revision: self.rev,
            prev_kv: self.prev_kv,
            progress_notify: self.progress_notify,
            ..WatchRequest::new(&self.key, &self.range_end)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn env(key: &str, range_end: &str) -> EnvKeys {
        let set = |text: &str| (!text.is_empty()).then(|| OsString::from(text));
        EnvKeys {
            key: set(key),
            range_end: set(range_end),
        }
    }

    fn op(line: &str, env: &EnvKeys) -> Result<WatchOp, String> {
        let words = line.split_whitespace().map(OsString::from).collect();
        WatchOp::from_words(words, env).map_err(|error| error.to_string())
    }

    fn expected(key: &str, range_end: &str, rev: i64, command: &[&str]) -> WatchOp {
        WatchOp {
            key: key.into(),
            range_end: range_end.into(),
            rev,
            prev_kv: false,
            progress_notify: false,
            command: command.iter().map(OsString::from).collect(),
        }
    }

    #[test]
    fn watch_parses_its_key_range_revision_and_command_from_arguments_and_environment() {
        let none = env("", "");
        let echo = &["echo", "Hello", "World"][..];
        for (line, env, want) in [
            ("foo bar", &none, expected("foo", "bar", 0, &[])),
            ("--rev 1 foo", &none, expected("foo", "", 1, &[])),
            ("foo --rev 1", &none, expected("foo", "", 1, &[])),
            (
                "foo -- echo Hello World",
                &none,
                expected("foo", "", 0, echo),
            ),
            (
                "foo --rev 1 bar -- echo Hello World",
                &none,
                expected("foo", "bar", 1, echo),
            ),
            ("--prefix foo", &none, expected("foo", "fop", 0, &[])),
            ("a b c", &none, expected("a", "", 0, &[])),
            ("", &env("foo", "bar"), expected("foo", "bar", 0, &[])),
            ("--rev 1", &env("foo", ""), expected("foo", "", 1, &[])),
            (
                "--rev 1 -- echo Hello World",
                &env("foo", "bar"),
                expected("foo", "bar", 1, echo),
            ),
            (
                "foo -- echo -- --rev 7",
                &none,
                expected("foo", "", 0, &["echo", "--", "--rev", "7"]),
            ),
        ] {
            assert_eq!(op(line, env), Ok(want), "{line}");
        }
        let prefix_of_all = WatchOp::from_words(vec!["".into(), "--prefix".into()], &none);
        let prefix_of_all = prefix_of_all.map_err(|error| error.to_string());
        assert_eq!(prefix_of_all, Ok(expected("\0", "\0", 0, &[])));
        assert!(op("--rev 5 --prev-kv foo", &none).unwrap().prev_kv);
    }

    #[test]
    fn invalid_watch_arguments_fail_with_the_expected_messages() {
        let none = env("", "");
        for (line, env, message) in [
            ("", &none, "bad number of arguments"),
            ("--rev 1 --prefix", &none, "bad number of arguments"),
            ("-- echo hi", &none, "bad number of arguments"),
            (
                "foo bar --",
                &none,
                "bad number of arguments (found separator --, but no commands)",
            ),
            (
                "foo",
                &env("foo", ""),
                "bad number of arguments (found conflicting environment key)",
            ),
            (
                "foo bar --rev 1 -- echo Hello World",
                &env("foo", ""),
                "bad number of arguments (found conflicting environment key)",
            ),
            (
                "a b --prefix",
                &none,
                "`range_end` and `--prefix` are mutually exclusive",
            ),
            ("a --nope", &none, "unknown flag: --nope"),
        ] {
            assert_eq!(op(line, env), Err(message.to_owned()), "{line}");
        }
    }
}
