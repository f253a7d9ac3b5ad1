//! Tests with processes of the node. They are one program, so that the tests of all folders wait
//! for their timeouts at the same time. `timing` and `fuzz` need the machine for themselves.

mod articles;
mod cluster;
mod common;
mod http;
mod node;

/// The clusters that run at the same time. They mostly wait for each other's timeouts.
const CLUSTERS_AT_ONCE: usize = 12;
/// A new member reserves two segments. Small ones save space, because the tests start many members.
const WAL_SEGMENT_MIB: u32 = 4;
