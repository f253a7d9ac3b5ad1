//! Starts and wakes the tasks of tokio at a low cost.

pub(crate) mod task;
pub(crate) mod wakes;
