//! The errors of `varve-etcd move`, and the macro that prints its progress messages.

use std::io;

use varve::api::code;
use varve_engine::mvcc::MvccError;
use varve_migrate::MigrateError;
use varve_types::ApiError;

pub(super) type Result<T, E = MoveError> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub(super) enum MoveError {
    #[error("etcd does not answer: {0}")]
    Unreachable(String),
    /// etcd has failed a call with this status.
    #[error("etcd refuses {method}: {message}")]
    Status {
        method: &'static str,
        code: u8,
        message: String,
    },
    /// The local copy of etcd's data cannot catch up, and must start over from a new snapshot.
    #[error("{0}")]
    Outdated(String),
    #[error("{0}")]
    Refused(String),
    #[error("cannot use a file of the move: {0}")]
    File(#[from] io::Error),
    #[error(transparent)]
    Migrate(#[from] MigrateError),
    #[error(transparent)]
    Store(#[from] MvccError),
}

impl MoveError {
    /// Returns whether etcd has answered with this error. etcd's errors can be distinguished only
    /// by their messages.
    pub(super) fn is(&self, error: ApiError) -> bool {
        matches!(self, Self::Status { message, .. } if *message == error.to_string())
    }

    /// Returns the message without the name of etcd, for a call that may have reached Varve.
    pub(super) fn reason(self) -> String {
        match self {
            Self::Unreachable(why) | Self::Status { message: why, .. } => why,
            other => other.to_string(),
        }
    }

    /// Returns whether the same call may succeed later.
    pub(super) fn is_temporary(&self) -> bool {
        const CANCELED: u8 = 1;
        const UNKNOWN: u8 = 2;
        match self {
            Self::Unreachable(_) => true,
            Self::Status { code, .. } => {
                [
                    CANCELED,
                    UNKNOWN,
                    code::DEADLINE_EXCEEDED,
                    code::UNAVAILABLE,
                ]
                .contains(code)
                    || self.is(ApiError::TooManyRequests)
            }
            _ => false,
        }
    }
}

/// Returns from the function with a formatted [`MoveError::Refused`].
macro_rules! refuse {
    ($($text:tt)+) => { return Err($crate::moving::error::MoveError::Refused(format!($($text)+))) };
}

/// Prints a line to standard error. Unlike `eprintln`, it does not panic if the terminal is closed,
/// which would abort the switch to Varve.
macro_rules! say {
    ($($text:tt)+) => {{
        let line = varve_client::display::message(&format!($($text)+)) + "\n";
        let _ = std::io::Write::write_all(&mut std::io::stderr(), line.as_bytes());
    }};
}

pub(super) use {refuse, say};
