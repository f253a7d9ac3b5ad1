//! Workloads: the requests that clients send, their times, and the checks of their answers. Nothing
//! here knows a protocol.
//!
//! - [`shape`] has the flags of a load, and [`description`] its mix, which [`properties`] may change.
//! - [`choice`] picks the operations and their [`keys`], and [`pace`] their times. [`open_loop`]
//!   sends calls at a fixed rate while faults are injected.
//! - [`slots`] has the clients of a thread. [`counts`] and [`timeline`] keep their latencies,
//!   partly in [`packed`] form.
//! - [`value`] makes values that prove which write they belong to, and [`ledger`] keeps the newest
//!   known write of each key, in a [`key_table`]. Every answer is checked against both. [`range`]
//!   checks the keys of a long answer, and [`deliveries`] the events of watchers. [`corpus`] has
//!   real values.

pub(crate) mod choice;
pub(crate) mod corpus;
pub(crate) mod counts;
pub(crate) mod deliveries;
pub(crate) mod description;
mod key_ranges;
pub(crate) mod key_table;
pub(crate) mod keys;
pub(crate) mod ledger;
pub(crate) mod open_loop;
pub(crate) mod operation;
pub(crate) mod pace;
mod packed;
pub(crate) mod properties;
mod range;
mod ranks;
pub(crate) mod shape;
pub(crate) mod slots;
pub(crate) mod sweep;
pub(crate) mod timeline;
pub(crate) mod value;
