//! One member's consensus logic, as a state machine without I/O: it takes inputs and returns
//! outputs.
//!
//! [`replica::Replica`] ties its parts together. Each part owns its state:
//!
//! | part | owns |
//! |---|---|
//! | [`raft_node`] | raft-rs, settings, time, members: what all parts read |
//! | [`admission`] | writes of this member's clients that wait for admission |
//! | [`proposals`] | writes of this member's clients until they are committed |
//! | [`backpressure`] | proposals of other members until the backlog of entries is below its limit |
//! | [`flow_control`] | how many appends may be on their way to each follower |
//! | [`read_index`] | linearizable reads until they may be served |
//! | [`early_commit`] | the durable index that a leader announces, from which followers infer commits |
//! | [`quick_election`] | the election after the leader's process has exited |
//! | [`leadership`] | the members' reports, and the hand-over to a better leader |
//! | [`reconfiguration`], [`promotion`] | changes of the membership, and an operator's choice of the leader |
//! | [`removal`] | which members say that this one was removed |
//! | [`log_writes`] | log writes in flight, and the actions that wait for them |
//! | [`committed`] | committed entries on their way to the applier |
//! | [`deferral`] | whether these entries wait for more, because no client would notice |
//! | [`snapshot_install`] | received snapshots until they are installed |
//! | [`transfers`] | how much of the log other members still need |
//! | [`state_comparison`] | whether the members' states are the same |
//! | [`health`] | whether the log or the store is stalled, and how long log writes take |
//! | [`idle`] | nothing: it decides how long the core may sleep |
//! | [`leases`] | when leases expire, and what a quorum knows of their keep-alives |
//! | [`stopwatch`] | the times of proposals, for reports about slow requests |
//!
//! [`ready`] turns the output of raft-rs into log writes, messages and entries to apply;
//! [`log_release`] drops the log behind a checkpoint; [`peer_message`] decides which messages reach
//! raft-rs, and [`message_check`] refuses those that no member sends. [`read_requests`] has the
//! messages of linearizable reads, and [`summary`] the status of all parts.

mod admission;
mod backpressure;
mod committed;
mod deferral;
pub(crate) mod early_commit;
mod elections;
mod flow_control;
mod health;
mod idle;
pub(crate) mod io;
mod leadership;
pub(crate) mod leases;
mod log_release;
mod log_writes;
mod message_check;
mod peer_message;
mod promotion;
pub(crate) mod proposals;
mod quick_election;
mod raft_logger;
pub(crate) mod raft_node;
mod read_index;
mod read_requests;
pub(crate) mod ready;
pub(crate) mod reconfiguration;
pub(crate) mod removal;
pub(crate) mod replica;
mod snapshot_install;
pub(crate) mod state_comparison;
pub(crate) mod stopwatch;
mod summary;
mod transfers;
