//! Replication for Varve: one member of a Raft cluster.
//!
//! A program that runs a member works with five types:
//!
//! - [`Config`] holds the member's settings, such as its data directory and the cluster to form
//!   or to join.
//! - [`Node`] opens the data directory, recovers, and runs the member's threads until it is
//!   shut down or dropped.
//! - [`NodeHandle`] is what client connections use: they propose writes, ask for linearizable
//!   reads and change the membership. It is cheap to clone.
//! - [`Responder`] takes the answer to one of these requests. No request blocks its caller.
//! - [`Transport`] carries messages to other members. The program implements it, and passes the
//!   messages that it receives to [`NodeHandle::peer_messages`].
//!
//! The crate opens no sockets, and its interface has no types of raft-rs.
//!
//! Items that these docs hide serve Varve's other crates, and may change in any release.
//!
//! # Source
//!
//! Each module imports only those below it.
//!
//! | module | subject |
//! |---|---|
//! | `simulation` | deterministic simulation: the same node in virtual time, with faults |
//! | `node` | the threads and the handle; the way in for readers |
//! | `consensus` | elections, commits, reads and membership changes as a plain value around raft-rs |
//! | `snapshot` | sending a store to a member that lags, and loading one |
//! | `data_dir` | a member's files: creation, crash recovery and healing |
//! | `wire` | the bytes of the messages between members |
//! | `log` | Raft entries in the engine's write-ahead log |
//! | `config`, `transport`, `responder`, `status` | the types that a program and its node exchange |
//! | `error` | the errors of a node |
//! | `membership` | the members and their addresses, and changes to them |
//! | `auth` | users and roles, and what they allow |
//! | `v2_prefix` | the key prefix of the v2 API |
//! | `paths` | names in a data directory |
//! | `tuning` | timeouts, intervals and thresholds |

mod auth;
mod config;
mod consensus;
mod data_dir;
mod error;
#[doc(hidden)]
pub mod fuzz;
mod log;
mod membership;
mod node;
mod paths;
mod responder;
#[cfg(feature = "simulation")]
#[doc(hidden)]
pub mod simulation;
mod snapshot;
mod status;
#[cfg(any(test, feature = "simulation"))]
#[path = "../tests/node/common/stores.rs"]
#[allow(unreachable_pub)]
mod test_stores;
#[cfg(test)]
mod tests;
mod transport;
mod tuning;
#[doc(hidden)]
pub mod v2_prefix;
mod wire;

#[doc(hidden)]
pub use auth::{Auth, GUEST, ROOT, Role, User};
pub use config::{CheckOthers, CheckRestored, Config, Joining, StoreOpener};
#[doc(hidden)]
pub use consensus::leases::LeaseTime;
#[doc(hidden)]
pub use consensus::proposals::MAX_PROPOSAL_BYTES;
#[doc(hidden)]
pub use data_dir::REMOVED_HINT;
#[doc(hidden)]
pub use data_dir::earlier_peers::{EarlierPeers, peers_of_earlier_release};
#[doc(hidden)]
pub use data_dir::heal::{
    Damaged, Healing, engine_of, had_member, healed_from, set_aside, set_removed_aside,
};
#[doc(hidden)]
pub use data_dir::layout;
#[doc(hidden)]
pub use data_dir::member_file::MEMBER_FILE;
#[doc(hidden)]
pub use data_dir::meta::{
    DATA_ID_RECORD, as_backup, auth as stored_auth, cluster_version_in, is_auth_record,
    members as stored_members,
};
pub use error::{RaftError, is_damaged_store};
#[doc(hidden)]
pub use log::entry::push_command;
#[doc(hidden)]
pub use log::inspect;
pub use membership::change::Change;
#[doc(hidden)]
pub use membership::identity;
pub use membership::initial_cluster::{InitialCluster, InitialClusterError, parse_urls};
#[doc(hidden)]
pub use membership::limits::{MAX_NAME_BYTES, MAX_URL_BYTES, fitting_urls};
pub use membership::{Member, Membership};
pub use node::Node;
#[doc(hidden)]
pub use node::clock::wall_clock;
#[doc(hidden)]
pub use node::core_task::CoreTask;
pub use node::handle::{BorrowedAuth, NodeHandle};
#[doc(hidden)]
pub use node::metrics::{BUCKET_BOUNDS_US, Histogram, Metrics, OPERATIONS};
#[doc(hidden)]
pub use node::offline::{open_stopped, recover_stopped, salvage_stopped};
#[doc(hidden)]
pub use node::shared::WakeCore;
#[doc(hidden)]
pub use node::snapshot_receiver::SnapshotReceiver;
#[doc(hidden)]
pub use node::watchers::{WatchProbe, Watchers};
pub use responder::{Proposal, ReadView, Replies, Responder, Stages};
#[doc(hidden)]
pub use snapshot::restore::{
    Loaded, Restored, load_increment_until, load_snapshot, open_store_to_restore, restore,
    restore_with,
};
pub use status::Status;
pub use transport::{
    NoTransport, SnapshotAnnouncement, SnapshotOutcome, SnapshotStream, Transport,
};
#[doc(hidden)]
pub use tuning::{MAX_SPIN_YIELD, SPIN_BEFORE_SLEEP};
