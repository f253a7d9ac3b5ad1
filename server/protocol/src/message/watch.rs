//! Watches.
//!
//! A watch is a stream. All its frames have the request id of the
//! [`crate::opcode::WATCH`] frame that opened it.

use varve_types::{Event, KeyRange};

use crate::WireError;
use varve_types::fields::{messages, nested, variants};

messages! {
    /// Opens a watch.
    WatchRequest<'a>: Copy, Default [
        /// Also send the previous value of each key.
        prev_kv,
        /// Report the progress of an idle watch from time to time.
        progress_notify,
        /// Do not report puts.
        no_put,
        /// Do not report deletions.
        no_delete,
    ] {
        /// First revision to report, or 0 for the next one.
        start_revision: i64,
        /// Bytes of event frames that the node may send before the first
        /// [`WatchCreditRequest`]. 0 turns flow control of this watch off.
        credit: u32,
        /// The watched key, or the start of the watched range.
        key: &'a [u8],
        /// End of the watched range, see [`KeyRange`].
        range_end: &'a [u8],
    }

    /// Cancels a watch. The reply is the watch's last frame.
    WatchCancelRequest: Copy, Default {
        /// Request id of the watch.
        watch: u64,
    }

    /// Grants a watch more flow-control credit. Has no reply.
    WatchCreditRequest: Copy, Default {
        /// Request id of the watch.
        watch: u64,
        /// Additional bytes of event frames (their bodies) that may be sent.
        bytes: u32,
    }
}

impl<'a> WatchRequest<'a> {
    /// Watches the keys of a [`KeyRange`] from the next revision on.
    pub fn new(key: &'a [u8], range_end: &'a [u8]) -> Self {
        Self {
            key,
            range_end,
            ..Self::default()
        }
    }

    /// Returns the watched keys.
    pub fn range(&self) -> KeyRange<'a> {
        KeyRange::new(self.key, self.range_end)
    }
}

/// A frame of a watch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WatchResponse {
    /// The watch is open. The header has the store's revision.
    Created,
    /// Events in the order of their revisions. If the events of a revision do not fit into one
    /// frame, the frame has [`crate::Flags::MORE`], and the next frame continues the revision. That
    /// continuation frame can be empty.
    Events(Vec<Event>),
    /// All events up to the revision in the header have been sent.
    Progress,
    /// The watch was canceled. The frame has [`crate::Flags::END`].
    Canceled(WireError),
}

variants! {
    WatchResponse, "watch response";
    0 => Created,
    1 => Events(events),
    2 => Progress,
    3 => Canceled(error),
}
nested!(WatchResponse, 1);
