//! Tasks that wait for a rare change of the node, so that an idle node need not poll its own status.

use std::future::poll_fn;
use std::task::{Poll, Waker};

use parking_lot::Mutex;

/// The tasks that have checked the node's state since its last change.
#[derive(Default)]
pub(crate) struct Observers(Mutex<Vec<Waker>>);

impl Observers {
    /// Waits until `is_reached`. Calls it again after each [`Observers::wake`].
    pub(crate) async fn until(&self, is_reached: impl Fn() -> bool) {
        poll_fn(|context| {
            // Register before checking the condition, so that no change is missed.
            self.add(context.waker());
            if is_reached() {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        })
        .await;
    }

    fn add(&self, waker: &Waker) {
        let mut wakers = self.0.lock();
        if !wakers.iter().any(|known| known.will_wake(waker)) {
            wakers.push(waker.clone());
        }
    }

    /// Wakes the tasks to check their conditions again, after a change was published.
    pub(crate) fn wake(&self) {
        let wakers = std::mem::take(&mut *self.0.lock());
        wakers.into_iter().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;
    use std::sync::atomic::AtomicU32;
    use std::sync::atomic::Ordering::Relaxed;
    use std::task::{Context, Wake};

    use super::*;

    #[derive(Default)]
    struct WakeCount(AtomicU32);

    impl Wake for WakeCount {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Relaxed);
        }
    }

    #[test]
    fn a_waiting_async_task_is_woken_once_per_notification_however_often_it_was_polled() {
        let observers = Observers::default();
        let wakes = Arc::<WakeCount>::default();
        let waker = Waker::from(Arc::clone(&wakes));
        let context = &mut Context::from_waker(&waker);
        let mut waiting = pin!(observers.until(|| wakes.0.load(Relaxed) == 2));
        for changes in 1..=2 {
            for _ in 0..3 {
                assert!(waiting.as_mut().poll(context).is_pending());
            }
            observers.wake();
            assert_eq!(wakes.0.load(Relaxed), changes);
        }
        assert!(waiting.poll(context).is_ready());
    }
}
