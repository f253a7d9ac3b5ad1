//! Parses the command line like Go's flag package. `-name x`, `--name x`, `-name=x` and
//! `--name=x` are equal. A boolean flag needs no value.

use varve_client::display::without_secrets;
use varve_migrate::flags::shown_argument;

use super::error::{conceal, is_secret};
use super::{ConfigError, etcd, values};

/// The parsed command line.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Flags {
    /// Whether the command line asks to print the version (`--version`).
    pub(super) version: bool,
    /// Whether the command line asks to print the help text (`-h` or `--help`).
    pub(super) help: bool,
    /// The path of the config file (`--config-file`).
    pub(super) config_file: Option<String>,
    /// The name and value of each configuration flag, in command-line order.
    pub(super) settings: Vec<(&'static str, String)>,
}

fn boolean(name: &str, text: &str) -> Result<bool, ConfigError> {
    values::boolean(text).map_err(|why| {
        let (text, why) = conceal(name, text, why);
        ConfigError::Flag(format!("invalid boolean value {text:?} for -{name}: {why}"))
    })
}

/// Parses the arguments after the program's name.
pub(super) fn parse(arguments: &[String]) -> Result<Flags, ConfigError> {
    let mut flags = Flags::default();
    let is_switch = |name: &str| match name {
        "version" | "h" | "help" => Some(true),
        "config-file" => Some(false),
        _ => etcd::flag(name).map(etcd::is_switch),
    };
    for (name, value) in split(arguments, is_switch)? {
        match (name, etcd::flag(name)) {
            ("version", _) => flags.version = boolean(name, value)?,
            ("h" | "help", _) => flags.help = boolean(name, value)?,
            (_, Some(flag)) => flags.settings.push((flag, value.to_owned())),
            (_, None) => flags.config_file = Some(value.to_owned()),
        }
    }
    Ok(flags)
}

/// Returns the names and values of the flags. `is_switch` says whether a flag needs no value, and
/// returns `None` for an unknown one.
pub(super) fn split(
    arguments: &[String],
    is_switch: impl Fn(&str) -> Option<bool>,
) -> Result<Vec<(&str, &str)>, ConfigError> {
    let mut flags = Vec::new();
    let mut arguments = arguments.iter();
    while let Some(argument) = arguments.next() {
        let Some(body) = argument.strip_prefix("--").or(argument.strip_prefix('-')) else {
            return Err(stray(argument, flags.last()));
        };
        if body.is_empty() || body.starts_with(['-', '=']) {
            let argument = without_secrets(argument);
            return Err(ConfigError::Flag(format!("bad flag syntax: {argument}")));
        }
        let (name, inline) = match body.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (body, None),
        };
        let refused = |why| ConfigError::Flag(format!("flag {why}: -{}", without_secrets(name)));
        let value = match (is_switch(name), inline) {
            (None, _) => return Err(refused("provided but not defined")),
            (_, Some(value)) => value,
            (Some(true), None) => "true",
            (Some(false), None) => arguments
                .next()
                .ok_or_else(|| refused("needs an argument"))?,
        };
        flags.push((name, value));
    }
    Ok(flags)
}

/// Returns the error for an argument that is no flag, and follows the flag and value in `previous`.
fn stray(argument: &str, previous: Option<&(&str, &str)>) -> ConfigError {
    // The argument may be a part of a password, or the value of a flag that was taken for a value.
    let secret = previous.and_then(|(name, value)| {
        let taken = value.strip_prefix('-').filter(|it| is_secret(it));
        taken.or(is_secret(name).then_some(*name))
    });
    ConfigError::Flag(match secret {
        Some(name) => format!("the argument after the value of -{name} is not a valid flag"),
        None => format!("{:?} is not a valid flag", shown_argument(argument)),
    })
}

/// Returns the error for a flag's value.
pub(super) fn invalid(name: &str, text: &str, why: impl std::fmt::Display) -> ConfigError {
    let (text, why) = conceal(name, text, why);
    ConfigError::Flag(format!("invalid value {text:?} for flag -{name}: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Flags, String> {
        let arguments: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
        parse(&arguments).map_err(|error| error.to_string())
    }

    #[test]
    fn a_flag_takes_one_or_two_dashes_and_a_space_or_an_equals_sign() {
        for line in ["-name x", "--name x", "-name=x", "--name=x"] {
            let flags = parsed(line).unwrap();
            assert_eq!(flags.settings, [("name", "x".to_owned())], "{line}");
        }
        assert_eq!(
            parsed("--data-dir=a=b").unwrap().settings,
            [("data-dir", "a=b".to_owned())]
        );
    }

    #[test]
    fn a_boolean_flag_takes_a_value_only_after_an_equals_sign() {
        for (line, value) in [
            ("--version", true),
            ("-version=1", true),
            ("--version=false", false),
            ("--version=0", false),
        ] {
            assert_eq!(parsed(line).unwrap().version, value, "{line}");
        }
        for (line, text) in [
            ("--strict-reconfig-check --name x", "true"),
            ("--strict-reconfig-check=false --name x", "false"),
        ] {
            let settings = parsed(line).unwrap().settings;
            let expected = [("strict-reconfig-check", text), ("name", "x")];
            assert_eq!(
                settings,
                expected.map(|(name, value)| (name, value.to_owned()))
            );
        }
        assert!(parsed("-h").unwrap().help);
        assert_eq!(
            parsed("--version=maybe").unwrap_err(),
            "invalid boolean value \"maybe\" for -version: parse error"
        );
    }

    #[test]
    fn unknown_and_malformed_flags_are_rejected_with_the_reason() {
        for (line, text) in [
            ("--nosuch", "flag provided but not defined: -nosuch"),
            ("--max-txn-ops", "flag needs an argument: -max-txn-ops"),
            ("positional", "\"positional\" is not a valid flag"),
            ("---name=x", "bad flag syntax: ---name=x"),
            ("--=x", "bad flag syntax: --=x"),
        ] {
            assert_eq!(parsed(line).unwrap_err(), text);
        }
    }
}
