//! A histogram that many threads update without a lock.

use std::time::Duration;

use varve_engine::buckets::Buckets;

/// Inclusive upper bounds of the buckets in microseconds. The last bucket has no bound.
pub(crate) const BOUNDS_US: [u64; 20] = [
    50, 100, 150, 200, 300, 500, 750, 1_000, 1_500, 2_000, 3_000, 5_000, 10_000, 20_000, 50_000,
    100_000, 250_000, 1_000_000, 2_500_000, 10_000_000,
];

/// Inclusive upper bounds in microseconds of the buckets of `etcd_server_request_duration_seconds`.
const ETCD_BOUNDS_US: [u64; 14] = [
    1_000, 2_000, 4_000, 8_000, 16_000, 32_000, 64_000, 128_000, 256_000, 512_000, 1_024_000,
    2_048_000, 4_096_000, 8_192_000,
];

/// Upper bounds in microseconds of the buckets in which latencies are recorded. They are the union of Varve's
/// and etcd's bounds, so that one histogram gives exact counts for both.
const FINE_BOUNDS_US: [u64; 32] = [
    50, 100, 150, 200, 300, 500, 750, 1_000, 1_500, 2_000, 3_000, 4_000, 5_000, 8_000, 10_000,
    16_000, 20_000, 32_000, 50_000, 64_000, 100_000, 128_000, 250_000, 256_000, 512_000, 1_000_000,
    1_024_000, 2_048_000, 2_500_000, 4_096_000, 8_192_000, 10_000_000,
];

/// Counts durations by bucket.
#[derive(Debug, Default)]
pub struct Histogram {
    buckets: Buckets<{ FINE_BOUNDS_US.len() + 1 }>,
}

/// A copy of a [`Histogram`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistogramSnapshot {
    /// Counts per bucket, not cumulative. There is one more than there are bounds.
    pub counts: Vec<u64>,
    /// Sum of all durations in microseconds.
    pub sum_us: u64,
}

impl HistogramSnapshot {
    /// Returns the sum of histograms, in the buckets of [`BOUNDS_US`].
    pub(super) fn sum<'h>(parts: impl IntoIterator<Item = &'h Histogram>) -> Self {
        Self::with_bounds(&BOUNDS_US, parts)
    }

    fn with_bounds<'h>(bounds_us: &[u64], parts: impl IntoIterator<Item = &'h Histogram>) -> Self {
        let mut counts = vec![0; bounds_us.len() + 1];
        let mut sum_us = 0_u64;
        for part in parts {
            let fine_bounds = FINE_BOUNDS_US.into_iter().chain([u64::MAX]);
            for (fine, count) in fine_bounds.zip(part.buckets.counts()) {
                counts[bounds_us.partition_point(|bound| *bound < fine)] += count;
            }
            sum_us = sum_us.wrapping_add(part.buckets.sum());
        }
        Self { counts, sum_us }
    }
}

/// A copy of histograms in etcd's buckets for requests.
pub(crate) struct EtcdSnapshot(pub(super) HistogramSnapshot);

impl EtcdSnapshot {
    pub(super) const BOUNDS_US: &[u64] = &ETCD_BOUNDS_US;

    /// Returns the sum of histograms, or `None` if they are empty.
    pub(super) fn sum<'h>(parts: impl IntoIterator<Item = &'h Histogram>) -> Option<Self> {
        let sum = HistogramSnapshot::with_bounds(Self::BOUNDS_US, parts);
        let is_used = sum.counts.iter().any(|count| *count > 0);
        is_used.then_some(Self(sum))
    }
}

impl Histogram {
    /// Counts `count` requests of one batch that all took `duration`.
    pub fn observe(&self, duration: Duration, count: u64) {
        if count > 0 {
            self.buckets.add_duration(&FINE_BOUNDS_US, duration, count);
        }
    }

    /// Adds the counts of `other`.
    pub(super) fn absorb(&self, other: &Self) {
        self.buckets.absorb(&other.buckets);
    }

    /// Returns a copy.
    pub fn snapshot(&self) -> HistogramSnapshot {
        HistogramSnapshot::sum([self])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_histogram_gives_exact_counts_for_both_varves_and_etcds_bucket_bounds() {
        for bounds in [&BOUNDS_US[..], &ETCD_BOUNDS_US] {
            let histogram = Histogram::default();
            for bound in bounds {
                histogram.observe(Duration::from_micros(*bound), 1);
                histogram.observe(Duration::from_micros(bound + 1), 10);
            }
            let mut expected = vec![11; bounds.len() + 1];
            expected[0] = 1;
            expected[bounds.len()] = 10;
            let snapshot = HistogramSnapshot::with_bounds(bounds, [&histogram]);
            assert_eq!(snapshot.counts, expected);
        }
    }

    #[test]
    fn bucket_bounds_are_inclusive() {
        let histogram = Histogram::default();
        histogram.observe(Duration::from_micros(50), 2);
        histogram.observe(Duration::from_micros(51), 1);
        histogram.observe(Duration::from_secs(60), 1);
        histogram.observe(Duration::from_secs(60), 0);
        let snapshot = histogram.snapshot();
        assert_eq!(snapshot.counts[..2], [2, 1]);
        assert_eq!(snapshot.counts.last(), Some(&1));
        assert_eq!(snapshot.sum_us, 100 + 51 + 60_000_000);
    }
}
