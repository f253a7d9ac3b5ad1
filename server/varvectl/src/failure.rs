//! How a failed command exits, with etcdctl's exit codes and texts.

use std::fmt::Display;

use varve_client::ClientError;
use varve_migrate::connection::SettingsError;
use varve_migrate::new_member::NewMemberError;
use varve_raft::RaftError;
use varve_types::ApiError;

/// Exit code for a failure that has no more specific code.
pub(crate) const EXIT_ERROR: i32 = 1;
/// Exit code when authentication fails, or the request of `lease timetolive`, `lease list` or
/// `lease keep-alive` does.
pub(crate) const EXIT_BAD_CONNECTION: i32 = 2;
/// Exit code when the input of `txn` or `watch -i` is invalid.
pub(crate) const EXIT_INVALID_INPUT: i32 = 3;
/// Exit code when the value of a flag is not supported.
pub(crate) const EXIT_BAD_FEATURE: i32 = 4;
/// Exit code when the server cancels a watch, or a snapshot cannot be downloaded or saved.
pub(crate) const EXIT_INTERRUPTED: i32 = 5;
/// Exit code when writing to standard output, or writing a file of `cert`, fails.
pub(crate) const EXIT_IO: i32 = 6;
/// Exit code when the arguments are invalid.
pub(crate) const EXIT_BAD_ARGS: i32 = 128;

/// The result of a command, or of one of its steps.
pub(crate) type CtlResult<T = ()> = Result<T, CtlError>;

/// Returns from the function with a formatted message and [`EXIT_ERROR`].
macro_rules! bail {
    ($($text:tt)+) => { return Err($crate::failure::failed(format!($($text)+))) };
}

/// Returns from the function with a formatted message and [`EXIT_BAD_ARGS`].
macro_rules! bail_args {
    ($($text:tt)+) => { return Err($crate::failure::CtlError::bad_args(format!($($text)+))) };
}

/// Returns from the function with a formatted message and [`EXIT_INVALID_INPUT`].
macro_rules! bail_input {
    ($($text:tt)+) => { return Err($crate::failure::CtlError::invalid_input(format!($($text)+))) };
}

pub(crate) use {bail, bail_args, bail_input};

/// Returns a failure with [`EXIT_ERROR`].
pub(crate) fn failed(message: impl Display) -> CtlError {
    CtlError::new(EXIT_ERROR, message)
}

/// Fails without a message, for a command that has printed its problems already.
pub(crate) fn exit_unless(is_ok: bool) -> CtlResult {
    is_ok.then_some(()).ok_or(CtlError::silent(EXIT_ERROR))
}

/// The exit code and the error text of a failed command.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", message.as_deref().unwrap_or_default())]
pub(crate) struct CtlError {
    pub(crate) code: i32,
    /// The error message, printed after `Error: `. With `None`, that line is left out.
    pub(crate) message: Option<String>,
    /// Advice for the user, printed before the error message.
    pub(crate) hint: Option<String>,
    /// The cluster did not answer in time, so it may have no leader.
    pub(crate) is_unanswered: bool,
}

impl CtlError {
    pub(crate) fn new(code: i32, message: impl Display) -> Self {
        Self {
            message: Some(message.to_string()),
            ..Self::silent(code)
        }
    }

    pub(crate) fn bad_args(message: impl Display) -> Self {
        Self::new(EXIT_BAD_ARGS, message)
    }

    pub(crate) fn invalid_input(message: impl Display) -> Self {
        Self::new(EXIT_INVALID_INPUT, message)
    }

    pub(crate) fn unsupported(message: impl Display) -> Self {
        Self::new(EXIT_BAD_FEATURE, message)
    }

    /// Creates a failure without a message.
    pub(crate) fn silent(code: i32) -> Self {
        Self {
            code,
            message: None,
            hint: None,
            is_unanswered: false,
        }
    }

    /// Marks this failure as unanswered by the cluster, which a missing leader could explain.
    pub(crate) fn unanswered(self) -> Self {
        Self {
            is_unanswered: true,
            ..self
        }
    }

    /// Prints the failure to standard error.
    pub(crate) fn report(&self) {
        let message = self.message.as_ref().map(|text| format!("Error: {text}"));
        for line in self.hint.iter().chain(&message) {
            crate::output::to_stderr(line);
        }
    }
}

impl From<NewMemberError> for CtlError {
    fn from(error: NewMemberError) -> Self {
        failed(error)
    }
}

impl From<SettingsError> for CtlError {
    fn from(error: SettingsError) -> Self {
        match error {
            SettingsError::Variable { .. } => failed(error),
            _ => Self::bad_args(error),
        }
    }
}

impl From<RaftError> for CtlError {
    fn from(error: RaftError) -> Self {
        failed(error)
    }
}

impl From<ClientError> for CtlError {
    fn from(error: ClientError) -> Self {
        let hint = match &error {
            ClientError::Timeout { cause } => cause.clone(),
            _ => None,
        };
        let code = match error.api() {
            Some(ApiError::AuthFailed) => EXIT_BAD_CONNECTION,
            _ => EXIT_ERROR,
        };
        let is_unanswered = matches!(
            error,
            ClientError::Timeout { .. } | ClientError::ConnectionLost { .. }
        ) || matches!(
            error.api(),
            Some(ApiError::NoLeader | ApiError::Timeout | ApiError::TimeoutLeaderFailure)
        );
        Self {
            hint,
            is_unanswered,
            ..Self::new(code, error)
        }
    }
}
