//! Carries out the requests of every frontend, and holds the state that all connections share.
//!
//! A request passes the [`Gate`], and gets a handle that enforces its client's permissions
//! (`Guarded`). Writes, ranges and keep-alives then go in batches (`writes`, `reads`, `leases`).
//! Every other request is one method that returns a reply of [`varve_protocol`]. Each watch is a
//! `WatchCursor`.

mod answer;
pub(crate) mod cold;
mod commands;
mod coordination;
mod credentials;
mod cursor;
mod dismissal;
mod gate;
mod guarded;
mod history;
mod leases;
mod loads;
mod local_watch;
mod maintenance;
mod membership;
mod parts;
mod peer;
mod readiness;
mod reads;
mod session;
mod snapshots;
mod state;
mod token_uses;
mod users;
mod writes;

pub(crate) use answer::{Answer, ask, too_long};
pub(crate) use commands::{encoded, propose_own, random_id};
pub use coordination::GivesUp;
pub(crate) use coordination::Queues;
pub use credentials::Credentials;
pub(crate) use cursor::WatchCursor;
pub(crate) use dismissal::{Resumption, dismiss_clients};
pub use gate::Gate;
pub(crate) use guarded::{Guarded, Needs, Patience, recheck_watches};
pub(crate) use loads::Loads;
pub(crate) use local_watch::LocalWatch;
pub use maintenance::space;
pub use parts::{ClusterLinks, HttpSettings, Identity, Lifecycle};
pub use peer::Peer;
pub(crate) use readiness::get_ready;
pub(crate) use reads::{PIECE_BYTES, is_plain_get};
pub use session::{BatchedWrite, Confirmation, RunningBatch, Session};
pub(crate) use snapshots::SnapshotPart;
pub use state::{RequestLimits, Service};
pub(crate) use token_uses::share_tokens;
pub(crate) use writes::{ClientBatch, Committed, ReplyReservation, WriteOutcome, Writes};
