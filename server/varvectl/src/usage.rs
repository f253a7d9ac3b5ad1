//! Errors for an invalid command line, in the words of etcdctl's flag library.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::called::Called;
use crate::failure::{CtlResult, failed};
use crate::go_format::quote;
use crate::output::to_stdout;

/// Prints the help text if it was asked for. Otherwise returns the error.
pub(crate) fn explain(error: &clap::Error) -> CtlResult {
    match error.kind() {
        ErrorKind::DisplayHelp
        | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
        | ErrorKind::DisplayVersion => to_stdout(error.render().to_string().as_bytes()),
        _ => Err(failed(message(error))),
    }
}

/// Returns whether the error is about an unknown command that directly follows `--user NAME`.
pub(crate) fn may_quote_password(error: &clap::Error, arguments: &[OsString]) -> bool {
    let Some(ContextValue::String(command)) = error.get(ContextKind::InvalidSubcommand) else {
        return false;
    };
    let words = Vec::from_iter(arguments.iter().map(|it| it.to_string_lossy()));
    let before = words
        .split(|word| word == command)
        .next()
        .unwrap_or_default();
    let [.., flag, name] = before else {
        return false;
    };
    let (flag, name) = name.split_once('=').unwrap_or((flag, name));
    matches!(flag, "--user" | "--username" | "-u") && !name.contains(':')
}

/// Returns the text after `Error: `.
pub(crate) fn message(error: &clap::Error) -> String {
    let context = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => Some(text.as_str()),
        _ => None,
    };
    // clap names an argument together with its value, as in `--limit <LIMIT>`.
    let flag = context(ContextKind::InvalidArg)
        .and_then(|arg| arg.split([' ', '=', '[']).next())
        .unwrap_or_default();
    let value = context(ContextKind::InvalidValue).unwrap_or_default();
    match error.kind() {
        ErrorKind::UnknownArgument if flag.starts_with("--") => format!("unknown flag: {flag}"),
        ErrorKind::UnknownArgument if flag.starts_with('-') => format!(
            "unknown shorthand flag: '{}' in {flag}",
            flag.chars().nth(1).unwrap_or('-')
        ),
        ErrorKind::InvalidSubcommand => {
            let command = context(ContextKind::InvalidSubcommand).unwrap_or_default();
            let program = Called::now().name();
            format!(
                "unknown command {} for \"{program}\"\nRun '{program} --help' for usage.",
                quote(command.as_bytes())
            )
        }
        ErrorKind::InvalidValue if value.is_empty() => format!("flag needs an argument: {flag}"),
        ErrorKind::ValueValidation => {
            let reason = std::error::Error::source(error).map(ToString::to_string);
            format!(
                "invalid argument {} for {} flag: {}",
                quote(value.as_bytes()),
                quote(flag.as_bytes()),
                reason.unwrap_or_default()
            )
        }
        _ => {
            let text = error.render().to_string();
            let text = text.strip_prefix("error: ").unwrap_or(&text);
            text.trim_end().to_owned()
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::cli::CtlCli;

    fn fails(args: &[&str]) -> String {
        let args = ["varvectl"].iter().chain(args);
        message(&CtlCli::try_parse_from(args).unwrap_err())
    }

    #[test]
    fn usage_errors_have_etcdctls_messages() {
        assert_eq!(fails(&["get", "--badflag"]), "unknown flag: --badflag");
        assert_eq!(
            fails(&["get", "--badflag=3", "a"]),
            "unknown flag: --badflag"
        );
        assert_eq!(
            fails(&["get", "-x", "a"]),
            "unknown shorthand flag: 'x' in -x"
        );
        assert_eq!(
            fails(&["get", "a", "--limit", "x"]),
            "invalid argument \"x\" for \"--limit\" flag: strconv.ParseInt: parsing \"x\": invalid syntax"
        );
        assert_eq!(
            fails(&["get", "a", "--command-timeout", "5"]),
            "invalid argument \"5\" for \"--command-timeout\" flag: time: missing unit in duration \"5\""
        );
        assert_eq!(
            fails(&["get", "a", "--limit"]),
            "flag needs an argument: --limit"
        );
        assert_eq!(
            fails(&["nonsense"]),
            "unknown command \"nonsense\" for \"varvectl\"\nRun 'varvectl --help' for usage."
        );
    }

    #[test]
    fn command_lines_that_etcdctl_accepts_are_accepted() {
        for args in [
            &["get", "a", "b", "c", "--rev", "-5", "--prefix=false"][..],
            &["get", "k", "--auth-jwt-token", "-kQ"],
            &["get", "k", "--user", "-me", "--password", "--Q"],
            &["user", "add", "me", "--new-user-password", "-Q"],
            &["make-mirror", "b:1", "--dest-password", "-Q"],
            &["snapshot", "restore", "f", "--initial-cluster-token", "-Q"],
            &["compact", "5"],
            &["comp", "--physical=true", "5"],
            &["endp", "stat", "--cluster"],
            &["endpoint", "--cluster", "health", "extra"],
            &["defrag", "--cluster", "extra"],
            &["member", "list", "--hex"],
            &[
                "--endpoints",
                "a:1,b:2",
                "put",
                "--prev-kv",
                "k",
                "--",
                "-v",
            ],
            &["put", "k", "v", "--limit-is-no-flag"][..3],
            &["get", "k", "-w", "json", "-w=table", "--write-out=fields"],
            &["get", "k", "--limit=1", "--limit=2"],
            &[
                "watch", "foo", "--rev", "1", "bar", "--", "echo", "--", "-x",
            ],
        ] {
            let args: Vec<_> = ["varvectl"].iter().chain(args).collect();
            CtlCli::try_parse_from(&args).unwrap_or_else(|error| panic!("{args:?}: {error}"));
        }
    }
}
