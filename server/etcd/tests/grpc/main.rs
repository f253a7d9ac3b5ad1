//! etcd's gRPC API, as a client sees it on the wire.

#[path = "../../../tests/common/mod.rs"]
mod common;

mod calls;
mod client;
mod cluster;
mod limits;
mod pages;
mod resume;
mod snapshot;
mod users;
mod watch;

/// How many tests may have a cluster at a time.
const CLUSTERS_AT_ONCE: usize = 12;
/// A new member fills two segments with zeroes. At the default size, that is most of a test's work.
const WAL_SEGMENT_MIB: u32 = 4;
