//! The errors of etcd 2's commands, and their exit codes.

use varve_client::V2Error;

use crate::failure::CtlError;

// The exit codes of etcd 2's commands.
pub(super) const EXIT_BAD_ARGS: i32 = 1;

pub(super) const EXIT_BAD_CONNECTION: i32 = 2;

pub(super) const EXIT_SERVER_ERROR: i32 = 4;

pub(super) const EXIT_NOT_HEALTHY: i32 = 5;

/// Converts an error of the v2 API to a failure with this exit code. As in etcdctl, the reasons of
/// `Unavailable` appear twice: in the message, and again as a numbered list.
pub(super) fn failure(code: i32, error: &V2Error) -> CtlError {
    let mut text = format!(" {error}");
    if let V2Error::Unavailable(reasons) = error {
        for (at, reason) in reasons.iter().enumerate() {
            text += &format!("\nerror #{at}: {reason}");
        }
        text.push('\n');
        return CtlError::new(code, text).unanswered();
    }
    CtlError::new(code, text)
}

pub(super) fn server_error(error: V2Error) -> CtlError {
    failure(EXIT_SERVER_ERROR, &error)
}

pub(super) fn bad_args(message: &str) -> CtlError {
    CtlError::new(EXIT_BAD_ARGS, format!(" {message}"))
}
