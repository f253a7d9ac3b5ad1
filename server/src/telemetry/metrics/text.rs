//! Prometheus' text format, version 0.0.4.
//!
//! A metrics crate would not help: nearly all values are atomics in other parts of the
//! node, and OpenMetrics writers would rename etcd's counters.

use std::fmt::{Arguments, Display, Write};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use varve_engine::wal;

use super::{BOUNDS_US, EtcdSnapshot, Histogram, HistogramSnapshot};

/// The HTTP content type of the Prometheus text format.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The text of a `/metrics` response that is being built.
#[derive(Debug, Default)]
pub(crate) struct Page {
    text: String,
}

impl Page {
    /// Returns the text.
    pub(crate) fn finish(self) -> String {
        self.text
    }

    /// Starts a metric. Its samples follow.
    pub(crate) fn metric(&mut self, name: &str, kind: &str, help: &str) {
        // Writing to a string cannot fail.
        let _ = write!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}\n");
    }

    /// Adds a metric with its samples, unless the value is missing.
    pub(crate) fn add(
        &mut self,
        name: Arguments,
        kind: &str,
        help: Arguments,
        value: &dyn Samples,
    ) {
        if value.exists() {
            self.metric(&name.to_string(), kind, &help.to_string());
            value.write(self, &name.to_string(), "");
        }
    }

    /// Adds a sample. `labels` is empty or `name="value",...`.
    pub(crate) fn sample(&mut self, name: &str, labels: &str, value: impl Display) {
        let _ = if labels.is_empty() {
            writeln!(self.text, "{name} {value}")
        } else {
            writeln!(self.text, "{name}{{{labels}}} {value}")
        };
    }

    /// Adds a counter without labels.
    pub(crate) fn counter(&mut self, name: &str, help: &str, value: impl Display) {
        self.metric(name, "counter", help);
        self.sample(name, "", value);
    }

    /// Adds the samples of a histogram of the engine, or of the sum of several. Its buckets are
    /// powers of two with exclusive bounds, and `unit` converts them to the metric's unit.
    pub(crate) fn powers(
        &mut self,
        name: &str,
        labels: &str,
        histograms: &[&wal::Histogram],
        unit: f64,
    ) {
        let mut buckets: Vec<(Option<u64>, u64)> = Vec::new();
        for histogram in histograms {
            buckets.resize(histogram.buckets().count(), (None, 0));
            for (sum, (bound, count)) in buckets.iter_mut().zip(histogram.buckets()) {
                *sum = (bound, sum.1 + count);
            }
        }
        let buckets = buckets.into_iter();
        let buckets = buckets.map(|(bound, count)| (bound.map(|it| it as f64 * unit), count));
        let sum: u64 = histograms.iter().map(|histogram| histogram.sum()).sum();
        self.buckets(name, labels, buckets.collect(), sum as f64 * unit);
    }

    /// Adds the samples of a histogram of durations, in seconds. `counts` has one more
    /// element than `bounds_us`.
    pub(crate) fn histogram(
        &mut self,
        name: &str,
        labels: &str,
        bounds_us: &[u64],
        counts: &[u64],
        sum_us: u64,
    ) {
        let bounds = bounds_us.iter().map(|us| Some(*us as f64 / 1e6));
        let buckets = bounds.chain([None]).zip(counts.iter().copied());
        self.buckets(name, labels, buckets.collect(), sum_us as f64 / 1e6);
    }

    fn buckets(&mut self, name: &str, labels: &str, buckets: Vec<(Option<f64>, u64)>, sum: f64) {
        let separator = if labels.is_empty() { "" } else { "," };
        let mut total = 0;
        for (bound, count) in buckets {
            total += count;
            let bound = bound.map_or("+Inf".to_owned(), |bound| bound.to_string());
            let labels = format!("{labels}{separator}le=\"{bound}\"");
            self.sample(&format!("{name}_bucket"), &labels, total);
        }
        self.sample(&format!("{name}_sum"), labels, sum);
        self.sample(&format!("{name}_count"), labels, total);
    }
}

/// The value of a metric.
pub(crate) trait Samples {
    fn write(&self, page: &mut Page, name: &str, labels: &str);

    fn exists(&self) -> bool {
        true
    }
}

/// The sum of histograms of the engine, and their unit; see [`Page::powers`].
pub(crate) struct Powers<'h>(pub(crate) Vec<&'h wal::Histogram>, pub(crate) f64);

impl Samples for u64 {
    fn write(&self, page: &mut Page, name: &str, labels: &str) {
        page.sample(name, labels, self);
    }
}

impl Samples for i64 {
    fn write(&self, page: &mut Page, name: &str, labels: &str) {
        page.sample(name, labels, self);
    }
}

impl Samples for usize {
    fn write(&self, page: &mut Page, name: &str, labels: &str) {
        page.sample(name, labels, self);
    }
}

impl Samples for f64 {
    fn write(&self, page: &mut Page, name: &str, labels: &str) {
        page.sample(name, labels, self);
    }
}

impl Samples for String {
    fn write(&self, page: &mut Page, name: &str, labels: &str) {
        page.sample(name, labels, self);
    }
}

impl Samples for bool {
    fn write(&self, page: &mut Page, name: &str, labels: &str) {
        page.sample(name, labels, u8::from(*self));
    }
}

impl Samples for AtomicBool {
    fn write(&self, page: &mut Page, name: &str, labels: &str) {
        self.load(Ordering::Relaxed).write(page, name, labels);
    }
}

impl Samples for AtomicU64 {
    fn write(&self, page: &mut Page, name: &str, labels: &str) {
        self.load(Ordering::Relaxed).write(page, name, labels);
    }
}

impl Samples for Powers<'_> {
    fn write(&self, page: &mut Page, name: &str, labels: &str) {
        page.powers(name, labels, &self.0, self.1);
    }
}

impl Samples for Histogram {
    fn write(&self, page: &mut Page, name: &str, labels: &str) {
        self.snapshot().write(page, name, labels);
    }
}

impl Samples for HistogramSnapshot {
    fn write(&self, page: &mut Page, name: &str, labels: &str) {
        page.histogram(name, labels, &BOUNDS_US, &self.counts, self.sum_us);
    }
}

impl Samples for EtcdSnapshot {
    fn write(&self, page: &mut Page, name: &str, labels: &str) {
        page.histogram(name, labels, Self::BOUNDS_US, &self.0.counts, self.0.sum_us);
    }
}

impl Samples for varve_raft::Histogram {
    fn write(&self, page: &mut Page, name: &str, labels: &str) {
        let (counts, sum_us) = self.snapshot();
        page.histogram(name, labels, &varve_raft::BUCKET_BOUNDS_US, &counts, sum_us);
    }
}

impl<T: Samples + ?Sized> Samples for &T {
    fn write(&self, page: &mut Page, name: &str, labels: &str) {
        T::write(self, page, name, labels);
    }
}

impl<T: Samples> Samples for Option<T> {
    fn write(&self, page: &mut Page, name: &str, labels: &str) {
        self.iter().for_each(|it| it.write(page, name, labels));
    }

    fn exists(&self) -> bool {
        self.is_some()
    }
}

/// Values with their labels.
impl<T: Samples> Samples for Vec<(String, T)> {
    fn write(&self, page: &mut Page, name: &str, _: &str) {
        for (labels, value) in self {
            value.write(page, name, labels);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gauges_and_histograms_are_written_in_the_prometheus_text_format() {
        let mut page = Page::default();
        page.metric("a", "gauge", "A gauge.");
        page.sample("a", "", 1);
        page.metric("h", "histogram", "Durations.");
        page.histogram("h", "op=\"put\"", &[50, 1_000], &[1, 2, 3], 500_000);
        assert_eq!(
            page.finish(),
            "# HELP a A gauge.\n# TYPE a gauge\na 1\n\
             # HELP h Durations.\n# TYPE h histogram\n\
             h_bucket{op=\"put\",le=\"0.00005\"} 1\n\
             h_bucket{op=\"put\",le=\"0.001\"} 3\n\
             h_bucket{op=\"put\",le=\"+Inf\"} 6\n\
             h_sum{op=\"put\"} 0.5\nh_count{op=\"put\"} 6\n"
        );
    }
}
