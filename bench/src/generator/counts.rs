//! The counters of a generator thread. Without a trace they take little memory, however long the run.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

/// Only this many different messages and examples are kept.
const EXAMPLES: usize = 16;

/// An operation that has its answer.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sample {
    pub(crate) due: Instant,
    pub(crate) latency: Duration,
    pub(crate) is_put: bool,
    pub(crate) is_failed: bool,
}

/// Counters of one worker, or of several after [`Counts::merge`].
#[derive(Debug)]
pub(crate) struct Counts {
    /// Latencies in nanoseconds of the answers in the measured time.
    pub(crate) latency: Histogram<u64>,
    /// Successful answers in the measured time.
    pub(crate) measured: u64,
    /// The same for each tenth of the measured time.
    pub(crate) tenths: [u64; 10],
    /// All successful answers, including warm-up and end.
    pub(crate) completed: u64,
    /// Refused, lost and unanswered operations.
    pub(crate) errors: u64,
    /// Wrong answers: damaged, stale or missing values.
    pub(crate) violations: u64,
    /// The longest part of the measured time without a successful answer.
    pub(crate) longest_pause: Duration,
    /// The number of errors by message.
    pub(crate) messages: BTreeMap<String, u64>,
    /// The first violations.
    pub(crate) examples: Vec<String>,
    /// Every operation, if the phase is traced.
    pub(crate) trace: Option<Vec<Sample>>,
}

impl Counts {
    pub(crate) fn new() -> Self {
        const LONGEST: Duration = Duration::from_secs(600);
        Self {
            latency: Histogram::new_with_bounds(1, LONGEST.as_nanos() as u64, 3)
                .expect("constant bounds are valid"),
            measured: 0,
            tenths: [0; 10],
            completed: 0,
            errors: 0,
            violations: 0,
            longest_pause: Duration::ZERO,
            messages: BTreeMap::new(),
            examples: Vec::new(),
            trace: None,
        }
    }

    /// Adds the counters of another worker.
    pub(crate) fn merge(&mut self, other: Self) {
        self.latency
            .add(other.latency)
            .expect("all histograms have the same bounds");
        self.measured += other.measured;
        for (mine, theirs) in self.tenths.iter_mut().zip(other.tenths) {
            *mine += theirs;
        }
        self.completed += other.completed;
        self.errors += other.errors;
        self.violations += other.violations;
        // Threads run at the same time, so a pause of all is at most the shortest of theirs.
        self.longest_pause = self.longest_pause.min(other.longest_pause);
        for (message, count) in other.messages {
            *self.messages.entry(message).or_default() += count;
        }
        self.examples.extend(other.examples);
        self.examples.truncate(EXAMPLES);
        if let Some(trace) = &mut self.trace {
            trace.extend(other.trace.into_iter().flatten());
        }
    }

    /// Returns the 95 % margin of the rate in percent, judging from its changes during the run. It
    /// does not cover what stays the same for the whole run, such as the machine's speed that day.
    pub(crate) fn margin_percent(&self) -> f64 {
        /// Quantile of Student's t distribution for nine degrees of freedom.
        const STUDENT_95: f64 = 2.262;
        let tenths = self.tenths.map(|count| count as f64);
        let mean = tenths.iter().sum::<f64>() / 10.0;
        let squares: f64 = tenths.iter().map(|count| (count - mean).powi(2)).sum();
        let error = (squares / 9.0 / 10.0).sqrt();
        STUDENT_95 * error / mean.max(1.0) * 100.0
    }

    /// Counts failed operations with the same message.
    pub(crate) fn error(&mut self, message: &str, count: u64) {
        self.errors += count;
        if let Some(seen) = self.messages.get_mut(message) {
            *seen += count;
        } else if self.messages.len() < EXAMPLES {
            self.messages.insert(message.to_owned(), count);
        } else {
            *self.messages.entry("other errors".into()).or_default() += count;
        }
    }

    /// Counts a wrong answer.
    pub(crate) fn violation(&mut self, key: u32, what: std::fmt::Arguments<'_>) {
        self.violations += 1;
        if self.examples.len() < EXAMPLES {
            self.examples.push(format!("key {key}: {what}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_steady_rate_has_no_margin() {
        let mut counts = Counts::new();
        counts.tenths = [100; 10];
        assert_eq!(counts.margin_percent(), 0.0);
        counts.tenths[..5].fill(110);
        // Half of the time 10 % faster.
        assert!((3.0..4.0).contains(&counts.margin_percent()));
    }
}
