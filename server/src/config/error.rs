//! The errors of the settings, and their exit codes.

use std::fmt::Display;
use std::path::PathBuf;

use varve_client::display::{HIDDEN, message, without_secrets};

/// Exit code for an invalid command line.
pub(crate) const EXIT_FLAGS: u8 = 2;

/// Exit code of a node that could not start.
pub(crate) const EXIT_START: u8 = 1;

/// Why the settings cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The command line is invalid.
    #[error("{}", message(.0))]
    Flag(String),
    /// An environment variable is invalid.
    #[error("invalid value {value:?} for {variable}: {}", message(why))]
    Environment {
        /// The name of the environment variable.
        variable: String,
        /// The invalid value of the environment variable, without secrets.
        value: String,
        /// The reason why the variable's value is invalid.
        why: String,
    },
    /// The config file cannot be used.
    #[error("{}", message(&format!("config file {}: {why}", path.display())))]
    File {
        /// The path of the config file.
        path: PathBuf,
        /// The reason why the config file cannot be used.
        why: String,
    },
    /// The settings contradict each other.
    #[error("{}", message(.0))]
    Invalid(String),
}

impl ConfigError {
    pub(super) fn invalid(why: impl Display) -> Self {
        Self::Invalid(why.to_string())
    }

    /// Returns the exit code of the process.
    pub(crate) fn exit_code(&self) -> u8 {
        match self {
            Self::Flag(_) => EXIT_FLAGS,
            _ => EXIT_START,
        }
    }
}

/// Returns whether the value of a flag may be a secret as a whole.
pub(super) fn is_secret(flag: &str) -> bool {
    let endings = ["-password", "-user", "auth-token", "discovery-token"];
    endings.iter().any(|ending| flag.ends_with(ending))
}

/// Returns the invalid value of a flag and the reason for its refusal, both without secrets.
pub(super) fn conceal(flag: &str, text: &str, why: impl Display) -> (String, String) {
    if is_secret(flag) {
        return (HIDDEN.to_owned(), why.to_string());
    }
    let value = without_secrets(text);
    let why = why.to_string().replace(text, &value);
    (value, why)
}
