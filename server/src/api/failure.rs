//! Errors with the codes of gRPC.

use varve_protocol::WireError;
use varve_types::ApiError;

use crate::memory::NO_ROOM_FOR_REPLY;

/// The gRPC status codes.
pub mod code {
    pub const CANCELED: u8 = 1;
    pub const UNKNOWN: u8 = 2;
    pub const INVALID_ARGUMENT: u8 = 3;
    pub const DEADLINE_EXCEEDED: u8 = 4;
    pub const NOT_FOUND: u8 = 5;
    pub const RESOURCE_EXHAUSTED: u8 = 8;
    pub const FAILED_PRECONDITION: u8 = 9;
    pub const UNIMPLEMENTED: u8 = 12;
    pub const INTERNAL: u8 = 13;
    pub const UNAVAILABLE: u8 = 14;
}

/// An error with its gRPC status code.
#[derive(Debug)]
pub struct Failure {
    pub code: u8,
    pub message: String,
}

impl Failure {
    pub fn new(code: u8, message: impl Into<String>) -> Self {
        let message = message.into();
        Self { code, message }
    }

    /// Returns whether this failure is `error`, with or without an explanation.
    pub fn is(&self, error: ApiError) -> bool {
        self.message.starts_with(&error.to_string())
    }

    /// Returns the error for a reply that does not fit into the client memory budget.
    pub fn no_room(is_write: bool) -> Self {
        if is_write {
            return Self::new(code::INTERNAL, NO_ROOM_FOR_REPLY);
        }
        ApiError::TooManyRequests.into()
    }
}

impl From<ApiError> for Failure {
    fn from(error: ApiError) -> Self {
        WireError::from(error).into()
    }
}

impl From<WireError> for Failure {
    fn from(error: WireError) -> Self {
        match error.api() {
            // This is the status code of etcd 3.5, after which its clients try another member.
            Some(ApiError::NotSupportedForLearner) => Self::new(code::UNAVAILABLE, error.message),
            _ => Self::new(error.code.grpc_code(), error.message),
        }
    }
}
