//! The write path of a store, as tasks: log, apply, checkpoint.
//!
//! | task | owns | result |
//! |---|---|---|
//! | [`LogWriter`](crate::wal::LogWriter) | the log | A write is durable. [`db`](crate::db) then applies it; a node waits for a quorum first. |
//! | [`Applier`] | the store's writer | A batch is visible to readers, and its writers have their answers. |
//! | [`UpkeepTask`] | the checkpoint schedule | The store is durable, the log before it is released, and free space is returned. |
//! | [`Scrub`] | the progress of the scrub | Damage in store or log is found before a reader needs the data. |
//!
//! A [`Task`] is a plain value. The embedded database and a node run each task on its own
//! thread ([`run`]). The simulation runs the same tasks in virtual time.

mod applier;
mod checkpointer;
mod scrub;
mod truncator;
mod upkeep;

pub use crate::task::{NO_TIMEOUT, Next, Task, run};
pub use crate::tuning::BATCHES_PER_MAINTENANCE_STEP;
pub use applier::{Applier, Machine};
pub use checkpointer::{CheckpointPolicy, Checkpointer, Position};
pub use scrub::Scrub;
pub(crate) use truncator::Truncator;
pub use upkeep::{StoreOwner, UpkeepTask};
