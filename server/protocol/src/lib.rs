//! The bytes that Varve's nodes and clients exchange, as specified in
//! `server/PROTOCOL.md`. This crate does no I/O and works on buffers only.
//!
//! A [`Decoder`] finds [`Frame`]s in received bytes without copying them.
//! [`Request::from_frame`] decodes a request, and [`decode_reply`] a reply.
//! [`encode_frame`] and [`encode_reply`] write them. [`peer`] has the frames between
//! members.
//!
//! Requests for keys have the encoding of `varve_types`, so a node can write a request's
//! body to its log unchanged.
//!
//! Items that these docs hide serve Varve's other crates, and may change in any release.

mod error;
mod etcd_version;
mod frame;
#[doc(hidden)]
pub mod fuzz;
mod message;
mod needs;
pub mod opcode;
pub mod peer;
mod reply;

pub use error::{ErrorCode, FrameError, RequestError, WireError};
pub use etcd_version::{ETCD_VERSION, EtcdVersion};
pub use frame::{
    DEFAULT_PEER_LIMIT, DEFAULT_REPLY_LIMIT, Decoder, Flags, Frame, FrameHeader, HEADER_SIZE,
    MAGIC, OwnedFrame, REPLY_CHUNK, Step, VERSION, begin_frame, encode_frame, finish_frame,
    first_encoded,
};
pub use message::*;
pub(crate) use reply::encode_snapshot_part;
pub use reply::{
    EventsWriter, RangeWriter, encode_connection_error, encode_error, encode_get_reply,
    encode_put_reply, encode_reply, encode_stream_part, encode_watch,
};
