//! Traces: the calls that a store makes to its storage engine, with sizes and times but without values.
//!
//! A [`Recorder`] stands in front of an engine and collects the [`Call`]s in memory. At its end it may
//! hide the keys, and writes a file. [`Trace`] reads that file, and `varve-bench replay` plays it on
//! any engine. `FORMAT.md` has the bytes.
//!
//! # Invariants
//! 1. A trace begins with all entries of the store. Played in order on these, each read gets the
//!    recorded answer.
//! 2. Recording changes no answer of the engine, and makes no call wait for a disk. Only its start
//!    does, for the list of the entries.
//! 3. With hidden keys, their text is never written to a file.

mod call;
mod file;
mod hide;
mod recorder;
mod tape;
#[cfg(test)]
mod tests;
mod wrappers;

pub use call::{BATCH, Call, MAX_VALUE_BYTES};
pub use file::{MAX_TRACE_BYTES, Trace, TraceError};
pub use recorder::{Recorder, TraceOptions};
