//! The environment variables of the tools.

use std::ffi::OsString;
use std::fmt::Display;

use varve_client::display::without_secrets;

use super::SettingsError;

/// Returns the value of `VARVECTL_<name>` or `ETCDCTL_<name>`.
pub fn variable(name: &str) -> Option<OsString> {
    ["VARVECTL", "ETCDCTL"]
        .iter()
        .find_map(|prefix| std::env::var_os(format!("{prefix}_{name}")))
        .filter(|value| !value.is_empty())
}

/// Returns the flag's text, or else that of the variable `name`.
pub fn text_or_variable(flag: Option<String>, name: &str) -> Option<String> {
    flag.or_else(|| Some(variable(name)?.to_string_lossy().into_owned()))
}

/// Returns the flag's value, or else parses the variable `name`.
pub fn resolve<T, E: Display>(
    flag: Option<T>,
    name: &str,
    parse: impl Fn(&str) -> Result<T, E>,
) -> Result<Option<T>, SettingsError> {
    let Some(text) = text_or_variable(None, name).filter(|_| flag.is_none()) else {
        return Ok(flag);
    };
    parse(&text).map(Some).map_err(|why| {
        let value = without_secrets(&text);
        SettingsError::Variable {
            name: name.to_owned(),
            why: why.to_string().replace(&text, &value),
            value,
        }
    })
}
