//! The pace of operations: one after each answer, or at a steady rate.
//!
//! A client that waits for answers sends less while the server is slow, so the slow moments are
//! measured with the fewest operations (coordinated omission: G. Tene, "How NOT to measure
//! latency", 2013). At a steady rate each operation has a due time. Its latency counts from then,
//! even if no client was free to send it.

use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use tokio::io::unix::AsyncFd;

/// The measured part of a phase.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TimeWindow {
    /// The end of the warm-up.
    pub(crate) measure_from: Instant,
    /// The end of the measurement. No operation starts later.
    pub(crate) stop_at: Instant,
}

/// The due times of the operations of one connection.
pub(crate) enum OpPace {
    /// Each operation is due as soon as a client is free.
    Closed,
    /// Operations are due at a steady rate.
    Open(Schedule),
}

impl OpPace {
    /// Returns the due time of the next operation, or `None` if that is later than `now`. Also
    /// returns a time once the phase is over, so that the connection notices the end.
    pub(crate) fn due(&self, now: Instant) -> Option<Instant> {
        match self {
            Self::Closed => Some(now),
            Self::Open(schedule) => {
                let is_due = schedule.next.min(schedule.end) <= now;
                is_due.then_some(schedule.next)
            }
        }
    }

    /// Moves on to the next operation.
    pub(crate) fn issued(&mut self) {
        if let Self::Open(schedule) = self {
            schedule.next += schedule.interval;
        }
    }

    /// Returns the operations that were due in `window` but were not issued, in at most 100 groups.
    /// Each group is given as its middle due time and its number of operations.
    pub(crate) fn backlog(&self, window: TimeWindow) -> Vec<(Instant, u64)> {
        let Self::Open(Schedule { next, interval, .. }) = *self else {
            return Vec::new();
        };
        let due_before = |end: Instant| {
            end.saturating_duration_since(next)
                .div_duration_f64(interval)
                .ceil() as u64
        };
        let first = due_before(window.measure_from);
        let end = due_before(window.stop_at);
        let size = end.saturating_sub(first).div_ceil(100).max(1);
        let group = |start: u64| {
            let count = size.min(end - start);
            (next + interval.mul_f64((start + count / 2) as f64), count)
        };
        (first..end).step_by(size as usize).map(group).collect()
    }

    /// Waits until the next operation is due, or until the phase ends. Cancel-safe.
    pub(crate) async fn wait(&mut self) -> Result<(), String> {
        match self {
            Self::Closed => std::future::pending().await,
            Self::Open(schedule) => {
                let until = schedule.next.min(schedule.end);
                let waited = schedule.timer.sleep_until(until).await;
                waited.map_err(|error| format!("timer: {error}"))
            }
        }
    }
}

/// The schedule of an open-loop load: operations are due at equal intervals.
pub(crate) struct Schedule {
    next: Instant,
    interval: Duration,
    end: Instant,
    timer: Timer,
}

impl Schedule {
    /// Returns the request schedule of connection `number`. The connections' schedules are
    /// staggered, and together reach `rate` operations a second.
    pub(crate) fn new(
        rate: f64,
        number: usize,
        connections: usize,
        start: Instant,
        window: TimeWindow,
    ) -> std::io::Result<Self> {
        let turn = Duration::from_secs_f64(1.0 / rate);
        Ok(Self {
            next: start + turn.mul_f64(number as f64),
            interval: turn.mul_f64(connections as f64),
            end: window.stop_at,
            timer: Timer::new()?,
        })
    }
}

/// A timer with nanosecond resolution. The timers of tokio have only millisecond resolution.
struct Timer(AsyncFd<OwnedFd>);

impl Timer {
    #[allow(unsafe_code)]
    fn new() -> std::io::Result<Self> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags)?;
        // SAFETY: an `OwnedFd` is open, and the `AsyncFd` that owns it neither replaces nor
        // closes it before its own end.
        Ok(Self(unsafe { AsyncFd::register(timer) }?))
    }

    async fn sleep_until(&mut self, until: Instant) -> std::io::Result<()> {
        loop {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(());
            }
            let once = Itimerspec {
                it_interval: Timespec::default(),
                it_value: Timespec {
                    tv_sec: left.as_secs() as i64,
                    tv_nsec: left.subsec_nanos().into(),
                },
            };
            timerfd_settime(self.0.get_ref(), TimerfdTimerFlags::empty(), &once)?;
            self.0.readable().await?.clear_ready();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window(start: Instant, seconds: u64) -> TimeWindow {
        TimeWindow {
            measure_from: start,
            stop_at: start + Duration::from_secs(seconds),
        }
    }

    #[tokio::test]
    async fn at_a_fixed_rate_connections_send_at_staggered_times_and_skip_no_overdue_operation() {
        let start = Instant::now();
        let window = window(start, 100);
        let mut second = OpPace::Open(Schedule::new(10.0, 1, 4, start, window).unwrap());
        let at = |millis| start + Duration::from_millis(millis);
        assert_eq!(second.due(at(99)), None);
        assert_eq!(second.due(at(100)), Some(at(100)));
        second.issued();
        assert_eq!(second.due(at(499)), None);
        // Two operations are due by now, each at its own time.
        assert_eq!(second.due(at(1_000)), Some(at(500)));
        second.issued();
        assert_eq!(second.due(at(1_000)), Some(at(900)));
        second.issued();
        assert_eq!(second.due(at(1_000)), None);
        assert_eq!(OpPace::Closed.due(at(7)), Some(at(7)));
    }

    #[tokio::test]
    async fn a_wait_lasts_until_the_next_operation_is_due_or_the_phase_ends() {
        let start = Instant::now();
        let mut often =
            OpPace::Open(Schedule::new(100.0, 3, 4, start, window(start, 100)).unwrap());
        often.wait().await.unwrap();
        assert!(start.elapsed() >= Duration::from_millis(30));
        assert!(often.due(Instant::now()).is_some());
        let mut seldom = OpPace::Open(Schedule::new(0.001, 1, 4, start, window(start, 0)).unwrap());
        seldom.wait().await.unwrap();
        assert!(seldom.due(Instant::now()).is_some());
    }
}
