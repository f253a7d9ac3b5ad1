//! Calibrates the commands with an engine and a server whose delays, stalls, bytes and wrong answers are known.
//!
//! Counts must be exact. A busy machine only adds to times, so they have lower bounds, except for CPU time.

pub(crate) mod known_engine;
mod known_server;
