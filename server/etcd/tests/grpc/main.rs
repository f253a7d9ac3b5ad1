//! etcd's gRPC API, as a client sees it on the wire.

#[path = "../../../tests/common/mod.rs"]
mod common;
#[path = "../../../tests/cluster/network.rs"]
mod network;

mod calls;
mod client;
mod cluster;
mod continuity;
mod credentials;
mod frontends;
mod limits;
mod moving;
mod pages;
mod resume;
mod snapshot;
mod users;
mod watch;

/// How many tests may have a cluster at a time.
const CLUSTERS_AT_ONCE: usize = 12;
/// The size of a log segment in MiB. A new member preallocates two segments, and the tests start
/// many members, so the segments are small.
const WAL_SEGMENT_MIB: u32 = 4;
