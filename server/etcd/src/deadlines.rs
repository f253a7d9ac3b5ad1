//! Waits for the deadlines of a connection's calls.
//!
//! All threads share the runtime's timers, which have one lock. Most calls finish long before their
//! deadline, so they share one timer of their connection. Only a call that outlasts it sets its own.

use std::future::pending;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use crate::tuning::SHARED_TIMER_PERIOD;

/// The timer that the calls of one connection share.
#[derive(Default)]
pub(crate) struct Deadlines {
    is_wanted: Notify,
    has_passed: Notify,
}

/// Returns whether a call has time to wait for the shared timer.
pub(crate) fn is_distant(deadline: Instant) -> bool {
    deadline > Instant::now() + 2 * SHARED_TIMER_PERIOD
}

impl Deadlines {
    /// Waits until a deadline, if there is one.
    pub(crate) async fn reached(&self, deadline: Option<Instant>) {
        let Some(deadline) = deadline else {
            return pending().await;
        };
        if is_distant(deadline) {
            self.shared_timer().await;
        }
        Box::pin(sleep_until(deadline)).await;
    }

    /// Waits until the shared timer fires next, which takes at most [`SHARED_TIMER_PERIOD`].
    pub(crate) async fn shared_timer(&self) {
        let has_passed = self.has_passed.notified();
        self.is_wanted.notify_one();
        has_passed.await;
    }

    /// Runs the shared timer whenever a call waits for it. Never returns.
    pub(crate) async fn run(&self) {
        loop {
            self.is_wanted.notified().await;
            sleep(SHARED_TIMER_PERIOD).await;
            self.has_passed.notify_waiters();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn each_deadline_is_met_exactly_whenever_its_call_began() {
        let deadlines = &Deadlines::default();
        let call = |(begin, time)| async move {
            sleep(SHARED_TIMER_PERIOD / 4 * begin).await;
            let deadline = Instant::now() + SHARED_TIMER_PERIOD / 4 * time;
            deadlines.reached(Some(deadline)).await;
            assert_eq!(Instant::now(), deadline);
        };
        let cases = (0..12)
            .chain([100])
            .flat_map(|begin| (0..20).map(move |time| (begin, time)));
        tokio::select! {
            _ = join_all(cases.map(call)) => {}
            () = deadlines.run() => unreachable!(),
        }
    }
}
