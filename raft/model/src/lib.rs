//! A model of the rules that Varve adds to Raft, checked exhaustively within small bounds.
//!
//! | module | subject |
//! |---|---|
//! | `raft` | elections, replication, crashes and a change of the membership, as in raft-rs |
//! | `proposals` | a lost proposal is sent again, and takes effect at most once |
//! | `reads` | the leader answers a follower's read without a round of heartbeats |
//! | `early_commit` | a follower commits an entry before the leader does |
//! | `state` | the state of the cluster, and how that state models the network |
//! | `properties` | the claims: [`Invariant`] and [`Milestone`] |
//!
//! [`verify`] visits every state of a [`Scenario`]. [`find_violation`] leaves out one [`Guard`] and
//! returns a shortest trace that violates an invariant. That shows that the guard is needed, and
//! that the model can see the failure.
//!
//! `cargo test -p varve-model -- --include-ignored --nocapture` prints all counts and traces.
//!
//! This crate serves only Varve's own programs, so its items may change in any release.
//!
//! # Limits
//! The model shares no code with Varve, so it checks the rules and not their implementation. That
//! is the job of the simulation. It has no time, and says nothing about liveness. It has at most
//! four members, one change of the membership, and one proposal. Each module
//! names its own abstractions. The checker tells states apart by a hash of 64 bits.

mod checker;
mod early_commit;
mod log;
mod members;
mod properties;
mod proposals;
mod raft;
mod reads;
mod scenario;
mod state;

pub use checker::{find_violation, verify};
pub use members::Membership;
pub use properties::{Invariant, Milestone};
pub use scenario::{Guard, Scenario};
