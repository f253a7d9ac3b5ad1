//! The counters behind each histogram of a node. The histograms differ only in their bounds.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Counts of values in `N` buckets, and their sum. Many threads update them without a lock.
#[derive(Debug)]
pub struct Buckets<const N: usize> {
    counts: [AtomicU64; N],
    sum: AtomicU64,
}

impl<const N: usize> Default for Buckets<N> {
    fn default() -> Self {
        Self {
            counts: std::array::from_fn(|_| AtomicU64::new(0)),
            sum: AtomicU64::new(0),
        }
    }
}

/// Adds the counter `other` to `total`. Most counters are 0, and cost no atomic addition.
#[inline]
pub fn absorb(total: &AtomicU64, other: &AtomicU64) {
    if let count @ 1.. = other.load(Ordering::Relaxed) {
        total.fetch_add(count, Ordering::Relaxed);
    }
}

impl<const N: usize> Buckets<N> {
    /// Adds the counts of `other`.
    pub fn absorb(&self, other: &Self) {
        for (total, other) in self.counts.iter().zip(&other.counts) {
            absorb(total, other);
        }
        absorb(&self.sum, &other.sum);
    }

    /// Counts a value `times` times. An index beyond the last bucket counts in the last bucket.
    pub(crate) fn add(&self, bucket: usize, value: u64, times: u64) {
        self.counts[bucket.min(N - 1)].fetch_add(times, Ordering::Relaxed);
        self.sum
            .fetch_add(value.saturating_mul(times), Ordering::Relaxed);
    }

    /// Counts a duration `times` times, in microseconds. The buckets have these inclusive upper bounds.
    pub fn add_duration(&self, bounds_us: &[u64], duration: Duration, times: u64) {
        let us = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        self.add(bounds_us.partition_point(|bound| *bound < us), us, times);
    }

    /// Returns the count of each bucket, not cumulated.
    pub fn counts(&self) -> impl Iterator<Item = u64> {
        self.counts
            .iter()
            .map(|count| count.load(Ordering::Relaxed))
    }

    /// Returns the sum of all values.
    pub fn sum(&self) -> u64 {
        self.sum.load(Ordering::Relaxed)
    }
}
