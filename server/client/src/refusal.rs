//! Recognizes the errors that are about the user of a connection.

use varve_protocol::{WireError, opcode};
use varve_types::ApiError;

use crate::error::ClientError;

pub(crate) fn is_expired(error: &WireError) -> bool {
    matches!(
        error.api(),
        Some(ApiError::InvalidAuthToken | ApiError::AuthRevisionOld)
    )
}

/// Returns whether a reply says that the node does not know any more who uses the connection. It
/// has not executed the request.
pub(crate) fn is_logged_out(opcode: u8, error: &WireError) -> bool {
    match opcode {
        opcode::AUTHENTICATE => false,
        // An empty name may also be the one in the request.
        opcode::AUTH_CHANGE | opcode::USER_GET => is_expired(error),
        // Users were not checked yet when the connection was opened.
        _ => is_expired(error) || error.api() == Some(ApiError::UserNameEmpty),
    }
}

/// Returns whether a login has failed for its password or token, so that another attempt is useless.
pub(crate) fn is_refused(error: &ClientError) -> bool {
    error.api() == Some(ApiError::AuthFailed)
        || matches!(error, ClientError::Server(error) if is_expired(error))
}
