//! The readers that stay in the store's history for longer than one request: watches, and ranges in pages.

pub(crate) mod paging;
pub mod watch;
