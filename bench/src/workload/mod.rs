//! Workloads: the requests that clients send, their times, and the checks of their answers. Nothing
//! here knows a protocol.
//!
//! - [`shape`] has the flags of a load, [`choice`] picks its operations and keys, and [`pace`] their
//!   times.
//! - [`slots`] has the clients of a thread. [`counts`] and [`timeline`] keep their latencies.
//! - [`value`] makes values that prove which write they belong to, and [`ledger`] keeps the newest
//!   known write of each key. Every answer is checked against both. [`range`] checks the keys of a
//!   long answer, and [`deliveries`] the events of watchers.

pub(crate) mod choice;
pub(crate) mod counts;
pub(crate) mod deliveries;
mod key_ranges;
pub(crate) mod ledger;
pub(crate) mod operation;
pub(crate) mod pace;
mod range;
pub(crate) mod shape;
pub(crate) mod slots;
pub(crate) mod timeline;
pub(crate) mod value;
