//! Storage engines, behind the trait [`Backend`].
//!
//! A store is an ordered map of byte strings, divided into [`MAX_TREES`] numbered trees. It
//! has one writer and any number of readers:
//!
//! - A reader takes a [`Snapshot`], which never changes.
//! - The writer collects changes in a [`Batch`]. *Publishing* the batch makes all of it
//!   visible to new snapshots, without a sync.
//! - A *checkpoint* makes the newest published state durable. After a crash the store is at
//!   or after its last checkpoint. The log replays the rest, because each batch stores the
//!   log position that it belongs to ([`Applied`]).
//!
//! There are two ways to a new engine. The short one is [`Database`], with six methods: it suits
//! every database that has snapshots and atomic writes. The other one is [`Backend`] itself, with
//! eleven methods, for engines that want to do more or copy less:
//!
//! | trait | required methods |
//! |---|---|
//! | [`Backend`] | `name`, `snapshot`, `begin`, `checkpoint`, `durable` |
//! | [`Read`] | `get`, `scan` |
//! | [`Snapshot`] | `applied` |
//! | [`Batch`] | `put`, `delete`, `publish` |
//!
//! An engine that returns disk space or finds damage also implements [`Space`], [`Scrub`] or
//! [`BatchUpkeep`]. An engine in C or C++ is a shared library with the methods of a [`Database`].
//!
//! `ENGINES.md` is the guide to writing one.

mod damage;
pub(crate) mod error;
pub(crate) mod held;
mod hints;
mod maintenance;
pub(crate) mod names;
mod released;
mod settings;
mod traits;
mod types;

pub use damage::Damage;
pub(crate) use damage::DamageLog;
pub use error::{BackendError, Result};
pub use hints::{BatchHint, Placement, StoreHint};
pub use maintenance::{BatchUpkeep, CheckpointReason, Scrub, ScrubStep, Space};
pub use names::names;
pub use released::*;
pub use settings::Settings;
pub(crate) use traits::first_key;
pub use traits::{Backend, Batch, Read, Snapshot};
pub(crate) use types::{ALL_KEYS, PackedEntries, break_if, break_on_error, successor};
pub use types::{
    Applied, Bounds, CheckReport, Direction, Entry, Header, Headers, Keep, KeySpan, ListVisitor,
    Listed, MAX_TREES, Peek, PeekVisitor, Stats, Sums, TreeId, Unerased, VacuumExtent, ValueStats,
    Version, Visitor, is_empty,
};
