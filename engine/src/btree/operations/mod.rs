//! The implementation of the operations that [`Btree`](super::Btree) offers on an open store.

mod batch;
mod checkpoint;
mod copies;
mod open;
mod recount;
mod snapshot;
mod sweep;
pub(super) mod truncation;
mod warm_up;

pub(super) use self::batch::WriteBatch;
pub(super) use self::checkpoint::checkpoint;
pub(crate) use self::open::LogCoverage;
pub use self::open::Options;
pub(super) use self::open::open;
pub(super) use self::snapshot::BtreeSnapshot;
pub(super) use self::warm_up::WarmUp;
