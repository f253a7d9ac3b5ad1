//! Threads that wait for the disk, or for a snapshot's receiver.
//!
//! They are apart from the runtime's own pool. `block_in_place` passes a worker's tasks around all
//! threads of that pool, and each of them then keeps about 2 MiB of heap. So that pool follows the memory.

use std::sync::LazyLock;

use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinHandle;

use crate::tuning::MAX_WAITING_THREADS;

/// Only the pool of this runtime is used.
static POOL: LazyLock<Runtime> = LazyLock::new(|| {
    Builder::new_current_thread()
        .max_blocking_threads(MAX_WAITING_THREADS)
        .thread_name("varve-waiter")
        .build()
        .expect("a runtime without drivers needs no resource")
});

/// Like `spawn_blocking`, for work of which many may wait at a time.
pub(crate) fn spawn_waiting<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> JoinHandle<T> {
    let runtime = Handle::current();
    POOL.spawn_blocking(move || {
        let _entered = runtime.enter();
        work()
    })
}
