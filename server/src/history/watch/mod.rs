//! Watches. [`Hub`] finds the watches that match an event, and wakes their subscribers. The
//! subscribers then read the events from an event source.

mod feed;
mod hub;
mod interest;
mod key_index;
mod quiet;
mod ring;
mod source;

pub(crate) use feed::Feed;
pub(crate) use hub::Hub;
pub(crate) use interest::OwnedRange;
pub(crate) use quiet::QuietReport;
pub(crate) use source::{EventSource, Wanted};

/// An owner of watches, such as a connection, that the hub wakes when they have events.
pub(crate) trait Subscriber: Send + Sync {
    /// Tells the subscriber which of its watches have events to send.
    fn wake(&self, watches: &[u64]);
}
