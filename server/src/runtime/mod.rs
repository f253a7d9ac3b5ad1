//! Helpers that reduce the cost of spawning and waking tokio tasks, and threads for work that waits.

pub(crate) mod repoll;
pub(crate) mod task;
pub(crate) mod waiters;
pub(crate) mod wakes;
