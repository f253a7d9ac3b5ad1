//! Recognizes authentication errors in replies.

use varve_protocol::{WireError, opcode};
use varve_types::ApiError;

use crate::error::ClientError;

pub(crate) fn is_expired(error: &WireError) -> bool {
    matches!(
        error.api(),
        Some(ApiError::InvalidAuthToken | ApiError::AuthRevisionOld)
    )
}

/// Returns whether a reply says that the connection's login is invalid or missing. The node has not
/// executed the request.
pub(crate) fn is_logged_out(opcode: u8, error: &WireError) -> bool {
    match opcode {
        opcode::AUTHENTICATE => false,
        // For these requests, the error about an empty user name may refer to the name in the
        // request instead of the login.
        opcode::AUTH_CHANGE | opcode::USER_GET => is_expired(error),
        // `UserNameEmpty` means that the connection has no login, because authentication was still
        // disabled when it was opened.
        _ => is_expired(error) || error.api() == Some(ApiError::UserNameEmpty),
    }
}

/// Returns whether a login has failed because of its password or token, so that a retry is useless.
pub(crate) fn is_refused(error: &ClientError) -> bool {
    error.api() == Some(ApiError::AuthFailed)
        || matches!(error, ClientError::Server(error) if is_expired(error))
}
