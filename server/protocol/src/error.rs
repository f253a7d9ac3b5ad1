//! Framing errors, and errors as they are sent in replies.

use thiserror::Error;
use varve_types::fields::nested;
use varve_types::{ApiError, DecodeError, Reader, put_bytes, put_i64};

/// Bytes that are not a valid frame. The connection must be closed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum FrameError {
    /// The stream does not use this protocol.
    #[error("not a Varve frame: starts with {:#04x} {:#04x}", found[0], found[1])]
    BadMagic {
        /// The two bytes received instead of the magic number. Missing ones are 0.
        found: [u8; 2],
    },
    /// The peer uses another version of the protocol.
    #[error(
        "protocol version {version} is not supported, this side speaks {}",
        crate::VERSION
    )]
    UnsupportedVersion {
        /// The protocol version in the received frame header.
        version: u8,
    },
    /// Undefined flags or reserved bytes are set.
    #[error("reserved bits are set in the frame header (flags {flags:#06x})")]
    ReservedBits {
        /// The flag bits in the received frame header.
        flags: u16,
    },
    /// The body is longer than this side accepts.
    #[error("frame body of {length} bytes is over the limit of {limit} bytes")]
    TooLarge {
        /// The body length in bytes that the frame header announces.
        length: u32,
        /// The maximum accepted body length in bytes.
        limit: usize,
    },
    /// The checksum does not match.
    #[error("frame checksum mismatch: header says {expected:#010x}, bytes give {actual:#010x}")]
    BadChecksum {
        /// Checksum in the header.
        expected: u32,
        /// Checksum of the received bytes.
        actual: u32,
    },
    /// The stream ended inside a frame.
    #[error("connection closed inside a frame ({buffered} bytes of it pending)")]
    Truncated {
        /// Number of bytes of the incomplete frame that were buffered, or were still to be skipped, when the
        /// connection closed.
        buffered: usize,
    },
}

/// A valid frame that is not a valid request.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum RequestError {
    /// The opcode is unknown.
    #[error("unknown opcode {0}")]
    UnknownOpcode(u8),
    /// The body does not match the opcode.
    #[error("opcode {opcode}: {source}")]
    Malformed {
        /// The opcode of the frame whose body could not be decoded.
        opcode: u8,
        /// The decoding error, with its byte offset.
        source: DecodeError,
    },
    /// The frame is a reply, or is meant for the other port (client or peer).
    #[error("opcode {opcode} with flags {flags:#06x} is not a request")]
    NotARequest {
        /// The opcode of the frame that is not a request.
        opcode: u8,
        /// The flag bits in the received frame header.
        flags: u16,
    },
}

impl RequestError {
    /// Returns the equivalent API error, if there is one.
    pub fn api(&self) -> Option<ApiError> {
        match self {
            Self::Malformed { source, .. } => source.api,
            _ => None,
        }
    }
}

/// The meaning of the number in an error reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorCode {
    /// 1 to 999: an error that etcd has too.
    Api(ApiError),
    /// 1000: invalid frame. The connection is closed.
    BadFrame,
    /// 1001: unsupported protocol version. The connection is closed.
    UnsupportedVersion,
    /// 1002: unknown opcode.
    UnknownOpcode,
    /// 1003: invalid body.
    MalformedBody,
    /// 1004: an internal error, described by the text.
    Internal,
    /// 1005: too many requests in flight or open watches on the connection.
    TooManyInFlight,
    /// 1006: the node is shutting down and has not executed the request. Another node
    /// may.
    ShuttingDown,
    /// Any other number, from a newer node.
    Other(u16),
}

impl ErrorCode {
    /// Returns the number on the wire.
    pub fn number(self) -> u16 {
        match self {
            Self::Api(error) => error.number(),
            Self::BadFrame => 1000,
            Self::UnsupportedVersion => 1001,
            Self::UnknownOpcode => 1002,
            Self::MalformedBody => 1003,
            Self::Internal => 1004,
            Self::TooManyInFlight => 1005,
            Self::ShuttingDown => 1006,
            Self::Other(number) => number,
        }
    }

    /// Returns the code that gRPC has for this error.
    pub fn grpc_code(self) -> u8 {
        match self {
            Self::Api(error) => error.grpc_code(),
            Self::ShuttingDown => 14,
            Self::TooManyInFlight => 8,
            Self::MalformedBody => 3,
            _ => 13,
        }
    }

    /// Returns the code for a number.
    pub fn from_number(number: u16) -> Self {
        match number {
            1000 => Self::BadFrame,
            1001 => Self::UnsupportedVersion,
            1002 => Self::UnknownOpcode,
            1003 => Self::MalformedBody,
            1004 => Self::Internal,
            1005 => Self::TooManyInFlight,
            1006 => Self::ShuttingDown,
            _ => ApiError::from_number(number).map_or(Self::Other(number), Self::Api),
        }
    }
}

/// An error as it is sent: the body of a frame with the error flag.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{message}")]
pub struct WireError {
    /// The kind of error.
    pub code: ErrorCode,
    /// The human-readable error message. It matches etcd's wording if etcd has the same error.
    pub message: String,
    /// A number that depends on the code: the compacted revision for `Compacted`,
    /// otherwise 0.
    pub detail: i64,
}

impl WireError {
    /// Creates an error.
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
            detail: 0,
        }
    }

    /// Creates an internal error.
    pub fn internal(message: impl Into<String>) -> Self {
        Self::new(ErrorCode::Internal, message)
    }

    /// Creates the error of a node that shuts down and has not executed the request.
    pub fn shutting_down() -> Self {
        Self::new(ErrorCode::ShuttingDown, ApiError::Stopped.to_string())
    }

    /// Creates the error for a compacted revision. `compact_revision` is the oldest revision that
    /// can still be read.
    pub fn compacted(compact_revision: i64) -> Self {
        Self {
            detail: compact_revision,
            ..ApiError::Compacted.into()
        }
    }

    /// Returns the API error, if it is one.
    pub fn api(&self) -> Option<ApiError> {
        match self.code {
            ErrorCode::Api(error) => Some(error),
            _ => None,
        }
    }

    /// Appends the encoding.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.code.number().to_le_bytes());
        put_i64(out, self.detail);
        put_bytes(out, self.message.as_bytes());
    }

    /// Decodes a value from the front of `reader`.
    pub fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        let number = u16::from_le_bytes([reader.u8("error number")?, reader.u8("error number")?]);
        Ok(Self {
            code: ErrorCode::from_number(number),
            detail: reader.i64("error detail")?,
            message: reader.string("error text")?.to_owned(),
        })
    }
}

nested!(WireError, 2 + 8 + 4);

impl From<ApiError> for WireError {
    fn from(error: ApiError) -> Self {
        Self::new(ErrorCode::Api(error), error.to_string())
    }
}

impl From<&FrameError> for WireError {
    fn from(error: &FrameError) -> Self {
        match error {
            FrameError::TooLarge { .. } => ApiError::RequestTooLarge.into(),
            FrameError::UnsupportedVersion { .. } => {
                Self::new(ErrorCode::UnsupportedVersion, error.to_string())
            }
            _ => Self::new(ErrorCode::BadFrame, error.to_string()),
        }
    }
}

impl From<&RequestError> for WireError {
    fn from(error: &RequestError) -> Self {
        if let Some(error) = error.api() {
            return error.into();
        }
        let code = match error {
            RequestError::UnknownOpcode(_) | RequestError::NotARequest { .. } => {
                ErrorCode::UnknownOpcode
            }
            RequestError::Malformed { .. } => ErrorCode::MalformedBody,
        };
        Self::new(code, error.to_string())
    }
}
