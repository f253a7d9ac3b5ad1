//! Keeps the wakes within a task from the runtime.
//!
//! Calls and `h2` wake each other several times for one request. Tokio takes a task that wakes itself for
//! a busy one, and wakes another thread to help. That costs more than the request.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::AcqRel;
use std::task::{Context, Poll, Wake, Waker};

use futures_util::task::AtomicWaker;

/// Maximum number of consecutive polls of a future that wakes itself, before its task yields to the runtime.
const MAX_POLLS: usize = 3;

const SLEEPS: u8 = 0;
const RUNS: u8 = 1;
const WOKEN: u8 = 2;

#[derive(Default)]
struct TaskState {
    state: AtomicU8,
    runtime: AtomicWaker,
}

impl Wake for TaskState {
    fn wake(self: Arc<Self>) {
        if self.state.swap(WOKEN, AcqRel) == SLEEPS {
            self.runtime.wake();
        }
    }
}

/// Runs `work`. If it is woken while it runs, it is polled again at once.
pub(crate) async fn absorbed<T>(work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    let task = Arc::new(TaskState::default());
    let waker = Waker::from(Arc::clone(&task));
    poll_fn(|context| {
        task.runtime.register(context.waker());
        for _ in 0..MAX_POLLS {
            task.state.swap(RUNS, AcqRel);
            let polled = work.as_mut().poll(&mut Context::from_waker(&waker));
            if polled.is_ready() || task.state.swap(SLEEPS, AcqRel) == RUNS {
                return polled;
            }
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_runtime_gets_later_wakes_and_those_of_a_busy_task() {
        for own_wakes in 0..=MAX_POLLS {
            let runtime = Arc::new(TaskState::default());
            let kept = AtomicWaker::new();
            let mut left = 0..own_wakes;
            let work = pin!(absorbed(poll_fn(|context| {
                kept.register(context.waker());
                left.next().inspect(|_| context.waker().wake_by_ref());
                Poll::<()>::Pending
            })));
            let waker = Arc::clone(&runtime).into();
            assert!(work.poll(&mut Context::from_waker(&waker)).is_pending());
            let is_woken = || runtime.state.swap(SLEEPS, AcqRel) == WOKEN;
            assert_eq!(is_woken(), own_wakes == MAX_POLLS);
            kept.wake();
            assert!(is_woken());
        }
    }
}
