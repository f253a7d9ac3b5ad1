//! The parts that the command lines of all tools share.

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction};
use varve_client::display::{HIDDEN, printable, without_secrets};

/// Parses a boolean as Go does. The error has Go's text.
pub fn parse_bool(text: &str) -> Result<bool, String> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        _ => Err(format!(
            "strconv.ParseBool: parsing {text:?}: invalid syntax"
        )),
    }
}

/// Go's syntax for boolean flags, for `#[arg(...)]`.
pub trait GoFlag: Into<Arg> {
    /// Takes `--x`, `--x=true` or `--x=false`, and has no default.
    fn optional_switch(self) -> Arg {
        self.into()
            .action(ArgAction::Set)
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true")
            .value_parser(parse_bool)
            .value_name("BOOL")
    }

    /// Accepts `--x`, `--x=true` or `--x=false`, and defaults to `is_on`.
    fn switch(self, is_on: bool) -> Arg {
        self.optional_switch()
            .default_value(if is_on { "true" } else { "false" })
            .hide_default_value(!is_on)
    }
}

impl GoFlag for Arg {}

/// Returns the error of a command line. If it would quote a password or a control character, returns
/// a shorter error that does not.
pub fn safe_error(error: clap::Error) -> clap::Error {
    let context = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => text.as_str(),
        _ => "",
    };
    let argument = context(ContextKind::InvalidArg);
    let (given, is_stray) = match error.kind() {
        ErrorKind::UnknownArgument => (argument, true),
        ErrorKind::InvalidSubcommand => (context(ContextKind::InvalidSubcommand), true),
        _ => (context(ContextKind::InvalidValue), false),
    };
    let shown = printable(if is_stray {
        shown_argument(given)
    } else {
        without_secrets(given)
    });
    if shown == given {
        return error;
    }
    let text = if is_stray {
        format!("unexpected argument '{shown}'\n")
    } else {
        format!("invalid value '{shown}' for '{argument}'\n")
    };
    clap::Error::raw(ErrorKind::Format, text)
}

/// Returns an argument that belongs to no flag, for an error. It may be a misplaced `NAME:PASSWORD`.
pub fn shown_argument(argument: &str) -> String {
    match argument.split_once(':') {
        Some((name, rest)) if !rest.starts_with("//") && !argument.starts_with('-') => {
            without_secrets(&format!("{name}:{HIDDEN}"))
        }
        _ => without_secrets(argument),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn booleans_have_gos_spellings() {
        assert_eq!(parse_bool("T"), Ok(true));
        assert_eq!(parse_bool("0"), Ok(false));
        assert!(parse_bool("yes").is_err());
    }
}
