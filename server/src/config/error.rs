//! The errors of the settings, and their exit codes.

use std::fmt::Display;
use std::path::PathBuf;

/// Exit code for an invalid command line.
pub const EXIT_FLAGS: u8 = 2;

/// Exit code of a node that could not start.
pub const EXIT_START: u8 = 1;

/// Why the settings cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// The command line is invalid.
    #[error("{0}")]
    Flag(String),
    /// An environment variable is invalid.
    #[error("invalid value {value:?} for {variable}: {why}")]
    Environment {
        /// The name of the environment variable.
        variable: String,
        /// The invalid value of the environment variable.
        value: String,
        /// The reason why the variable's value is invalid.
        why: String,
    },
    /// The config file cannot be used.
    #[error("config file {}: {why}", path.display())]
    File {
        /// The path of the config file.
        path: PathBuf,
        /// The reason why the config file cannot be used.
        why: String,
    },
    /// The settings contradict each other.
    #[error("{0}")]
    Invalid(String),
}

impl ConfigError {
    pub(super) fn invalid(why: impl Display) -> Self {
        Self::Invalid(why.to_string())
    }

    /// Returns the exit code of the process.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Flag(_) => EXIT_FLAGS,
            _ => EXIT_START,
        }
    }
}
