//! The storage engines beside the B+tree, and the [`registry`] that opens any engine by its name.

pub(crate) mod adapter;
#[cfg(feature = "fjall")]
pub mod fjall;
pub mod library;
#[cfg(feature = "lmdb")]
pub mod lmdb;
pub mod memory;
pub(crate) mod owner;
#[cfg(feature = "redb")]
pub mod redb;
pub mod registry;
#[cfg(feature = "sqlite")]
pub mod sqlite;

pub(crate) use adapter::database::{Changes, Database, Fallible, View, Wrapped};
pub use owner::engine_of;
pub(crate) use registry::{Options, open_uncompressed};
