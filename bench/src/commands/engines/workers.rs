//! Threads that share the operations of a step, and their latencies.

use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use varve_harness::{Error, Result};

/// Hands out ranges of operation indexes to worker threads, until none is left or the time limit
/// expires. The ranges that were handed out have no gaps.
pub(super) struct StepQueue {
    next: AtomicUsize,
    total: usize,
    piece: usize,
    deadline: Option<Instant>,
}

impl StepQueue {
    pub(super) fn new(total: usize, piece: usize, time: Option<Duration>) -> Self {
        Self {
            next: AtomicUsize::new(0),
            total,
            piece,
            deadline: time.and_then(|time| Instant::now().checked_add(time)),
        }
    }

    /// Returns the next range of operation indexes. The first range is handed out even after the
    /// time limit.
    pub(super) fn take(&self) -> Option<Range<usize>> {
        if self.deadline.is_some_and(|end| Instant::now() >= end) && self.taken() > 0 {
            return None;
        }
        let start = self.next.fetch_add(self.piece, Ordering::Relaxed);
        (start < self.total).then(|| start..self.total.min(start + self.piece))
    }

    pub(super) fn taken(&self) -> usize {
        self.next.load(Ordering::Relaxed).min(self.total)
    }
}

/// The times of operations, in nanoseconds.
pub(super) struct Latencies(Histogram<u64>);

impl Default for Latencies {
    fn default() -> Self {
        const HOUR: u64 = 3_600_000_000_000;
        Self(Histogram::new_with_max(HOUR, 2).expect("the bounds are valid"))
    }
}

impl Latencies {
    /// Records the latency of an operation that finishes now.
    pub(super) fn record(&mut self, start: Instant) {
        self.add(start.elapsed());
    }

    pub(super) fn add(&mut self, time: Duration) {
        self.0.saturating_record(time.as_nanos() as u64);
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.0 += other.0;
    }

    pub(super) fn count(&self) -> u64 {
        self.0.len()
    }

    pub(super) fn mean_us(&self) -> f64 {
        self.0.mean() / 1e3
    }

    pub(super) fn quantile_us(&self, share: f64) -> f64 {
        self.0.value_at_quantile(share) as f64 / 1e3
    }

    pub(super) fn percentiles_us(&self) -> [f64; 4] {
        [0.5, 0.99, 0.999, 1.0].map(|share| self.quantile_us(share))
    }

    /// Runs `work` in each of `threads` threads, and merges their latencies into `self`.
    pub(super) fn collect(
        &mut self,
        threads: usize,
        work: impl Fn(&mut Self) -> Result<()> + Sync,
    ) -> Result<()> {
        let all = on_threads(threads, || {
            let mut own = Self::default();
            work(&mut own).map(|()| own)
        });
        all?.into_iter().for_each(|own| self.merge(own));
        Ok(())
    }
}

/// Runs `work` in each of `threads` threads, and returns their results.
pub(super) fn on_threads<T: Send>(
    threads: usize,
    work: impl Fn() -> Result<T> + Sync,
) -> Result<Vec<T>> {
    std::thread::scope(|scope| {
        let spawn = |_| std::thread::Builder::new().spawn_scoped(scope, &work);
        let workers: std::io::Result<Vec<_>> = (0..threads).map(spawn).collect();
        let workers = workers.map_err(Error::io("start", Path::new("a thread")))?;
        let joined = workers.into_iter().map(|worker| worker.join());
        joined
            .map(|it| it.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_work_queue_stops_after_the_last_operation_or_at_its_time_limit() {
        let pieces = |time| {
            let queue = StepQueue::new(25, 10, time);
            let ends = std::iter::from_fn(|| queue.take()).map(|it| (it.start, it.end));
            (ends.collect::<Vec<_>>(), queue.taken())
        };
        assert_eq!(pieces(None), (vec![(0, 10), (10, 20), (20, 25)], 25));
        assert_eq!(pieces(Some(Duration::ZERO)), (vec![(0, 10)], 10));
    }
}
