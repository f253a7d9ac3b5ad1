//! Polls a connection again at once if it wakes itself.
//!
//! `h2` and hyper wake their own task for each reply. tokio takes that for a yield, and wakes a second thread
//! to steal the task. For a lone request, that wake-up costs about as much as the request.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use crate::tuning::MAX_POLLS_IN_A_ROW;

/// The future is not being polled, so a wake-up goes to its task.
const WAITING: u8 = 0;
const POLLED: u8 = 1;
/// The future was woken during the running poll.
const WOKEN: u8 = 2;

struct Relay {
    state: AtomicU8,
    task: Waker,
}

impl Wake for Relay {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // Each wake-up writes the state, so that the next poll sees all that came before it.
        let next = |state| if state == WAITING { WAITING } else { WOKEN };
        if self.state.update(Ordering::AcqRel, Ordering::Acquire, next) == WAITING {
            self.task.wake_by_ref();
        }
    }
}

/// Runs `future`, which must stay in the calling task. Other tasks get their turn after
/// [`MAX_POLLS_IN_A_ROW`] polls, and whenever the future yields by tokio's means.
pub(crate) async fn repolled<F: Future + ?Sized>(mut future: Pin<&mut F>) -> F::Output {
    let relay = Arc::new(Relay {
        state: AtomicU8::new(WAITING),
        task: poll_fn(|context| Poll::Ready(context.waker().clone())).await,
    });
    let waker = Waker::from(Arc::clone(&relay));
    poll_fn(|task| {
        for _ in 0..MAX_POLLS_IN_A_ROW {
            relay.state.swap(POLLED, Ordering::AcqRel);
            let poll = future.as_mut().poll(&mut Context::from_waker(&waker));
            if relay.state.swap(WAITING, Ordering::AcqRel) != WOKEN || poll.is_ready() {
                return poll;
            }
        }
        task.waker().wake_by_ref();
        Poll::Pending
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::atomic::AtomicUsize;

    use super::*;

    #[derive(Default)]
    struct Counter(AtomicUsize);

    impl Wake for Counter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Polls a future that wakes itself `times` times. Returns the number of its polls, the wake-ups of its
    /// task, and its waker.
    fn poll_once(times: usize) -> (usize, Arc<Counter>, Waker) {
        let mut polls = 0;
        let mut own = Waker::noop().clone();
        let future = pin!(poll_fn(|context| {
            polls += 1;
            own.clone_from(context.waker());
            if polls <= times {
                own.wake_by_ref();
            }
            Poll::<()>::Pending
        }));
        let wakes = Arc::<Counter>::default();
        let task = Waker::from(Arc::clone(&wakes));
        let poll = pin!(repolled(future)).poll(&mut Context::from_waker(&task));
        assert!(poll.is_pending());
        (polls, wakes, own)
    }

    #[test]
    fn only_a_wake_up_between_two_polls_reaches_the_task() {
        let (polls, wakes, own) = poll_once(1);
        assert_eq!((polls, wakes.0.load(Ordering::Relaxed)), (2, 0));
        own.wake();
        assert_eq!(wakes.0.load(Ordering::Relaxed), 1);
    }

    #[test]
    fn a_future_that_always_wakes_itself_lets_other_tasks_run() {
        let (polls, wakes, _) = poll_once(usize::MAX);
        assert_eq!(polls, MAX_POLLS_IN_A_ROW);
        assert_eq!(wakes.0.load(Ordering::Relaxed), 1);
    }
}
