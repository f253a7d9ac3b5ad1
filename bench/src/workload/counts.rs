//! The counters of a load generator thread. Unless single operations are traced, they take little
//! memory, however long the run.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use super::packed::{self, LONGEST};
use super::timeline::Timeline;

/// Maximum number of distinct error messages, and of examples of violations, that are kept.
const EXAMPLES: usize = 16;
/// The message under which errors count once there are [`EXAMPLES`] others.
const OTHER_ERRORS: &str = "other errors";

/// The error message for operations that were still unanswered at the end of the run.
pub(crate) const UNANSWERED: &str = "no answer before the end of the run";

/// The timing and outcome of one completed operation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sample {
    pub(crate) due: Instant,
    pub(crate) latency: Duration,
    pub(crate) is_put: bool,
    pub(crate) is_failed: bool,
}

/// The answers of one member.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MemberCounts {
    /// Latencies, in nanoseconds, of this member's measured operations, including those without an
    /// answer at the end.
    #[serde(with = "packed")]
    pub(crate) latency: Histogram<u64>,
    /// Successful answers in the measured time.
    pub(crate) measured: u64,
    /// Refused and lost operations.
    pub(crate) errors: u64,
    /// Whether the member was the Raft leader, as `[before the load, after the load]`. `None` if that is
    /// unknown.
    pub(crate) leads: Option<[bool; 2]>,
}

/// Counters of one worker, or of several after [`Counts::merge`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Counts {
    /// Latencies, in nanoseconds, of the measured operations, including those without an answer at the end.
    #[serde(with = "packed")]
    pub(crate) latency: Histogram<u64>,
    /// The measured time, if the phase ended early because it had made all its operations.
    pub(crate) time: Option<Duration>,
    /// Successful answers in the measured time.
    pub(crate) measured: u64,
    /// The latencies of the measured answers over time.
    pub(crate) timeline: Timeline,
    /// The latencies and errors of each member, by endpoint index. Unused endpoints at the end have no
    /// element.
    pub(crate) members: Vec<MemberCounts>,
    /// The number of all successful answers, including those during the warm-up and after the measured
    /// time.
    pub(crate) completed: u64,
    /// Those of `completed` that are transactions whose compare has failed, so that they wrote nothing.
    pub(crate) conflicts: u64,
    /// Refused, lost and unanswered operations.
    pub(crate) errors: u64,
    /// Wrong answers: damaged, stale or missing values.
    pub(crate) violations: u64,
    /// The longest stall during the measurement, that is, the longest time without a successful answer.
    pub(crate) longest_pause: Duration,
    /// The CPU time of the generator's threads.
    pub(crate) cpu_time: Duration,
    /// The share of its time in which the generator's busiest thread ran.
    pub(crate) busy_share: f64,
    /// The number of errors by message.
    pub(crate) messages: BTreeMap<String, u64>,
    /// Descriptions of the first wrong answers.
    pub(crate) examples: Vec<String>,
    /// A timing sample for each single operation, or `None` if this load collects only aggregates.
    #[serde(skip)]
    pub(crate) trace: Option<Vec<Sample>>,
}

/// Returns an empty histogram of nanoseconds.
pub(crate) fn latency_histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LONGEST.as_nanos() as u64, 3).expect("constant bounds are valid")
}

impl Counts {
    pub(crate) fn new() -> Self {
        Self {
            latency: latency_histogram(),
            measured: 0,
            time: None,
            timeline: Timeline::default(),
            members: Vec::new(),
            completed: 0,
            conflicts: 0,
            errors: 0,
            violations: 0,
            longest_pause: Duration::ZERO,
            cpu_time: Duration::ZERO,
            busy_share: 0.0,
            messages: BTreeMap::new(),
            examples: Vec::new(),
            trace: None,
        }
    }

    pub(crate) fn conflict_percent(&self) -> f64 {
        100.0 * self.conflicts as f64 / self.completed.max(1) as f64
    }

    /// Adds the counters of another worker, or of another generator.
    pub(crate) fn merge(&mut self, other: Self) {
        self.latency
            .add(other.latency)
            .expect("all histograms have the same bounds");
        self.measured += other.measured;
        self.time = self.time.zip(other.time).map(|(own, other)| own.max(other));
        self.timeline.merge(other.timeline);
        for (index, member) in other.members.into_iter().enumerate() {
            let own = self.member(index);
            own.latency += member.latency;
            own.measured += member.measured;
            own.errors += member.errors;
        }
        self.completed += other.completed;
        self.conflicts += other.conflicts;
        self.errors += other.errors;
        self.violations += other.violations;
        self.cpu_time += other.cpu_time;
        self.busy_share = self.busy_share.max(other.busy_share);
        // Threads run at the same time, so a pause of all threads is at most the shortest of their
        // longest pauses.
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

    /// Returns the counters of the member with this position among the endpoints.
    pub(crate) fn member(&mut self, index: usize) -> &mut MemberCounts {
        while self.members.len() <= index {
            self.members.push(MemberCounts {
                latency: latency_histogram(),
                measured: 0,
                errors: 0,
                leads: None,
            });
        }
        &mut self.members[index]
    }

    /// Returns a quantile of the latency in milliseconds.
    pub(crate) fn millis(&self, quantile: f64) -> f64 {
        self.latency.value_at_quantile(quantile) as f64 / 1e6
    }

    /// Counts failed operations with the same message.
    pub(crate) fn error(&mut self, message: &str, count: u64) {
        self.errors += count;
        if let Some(seen) = self.messages.get_mut(message) {
            *seen += count;
        } else if self.messages.len() < EXAMPLES {
            self.messages.insert(message.to_owned(), count);
        } else {
            *self.messages.entry(OTHER_ERRORS.into()).or_default() += count;
        }
    }

    /// Returns the description of a wrong answer, or else of an error, if there was one.
    pub(crate) fn example_of_trouble(&self) -> Option<&String> {
        let errors = self.messages.keys().filter(|it| *it != OTHER_ERRORS);
        self.examples.iter().chain(errors).next()
    }

    /// Counts a wrong answer.
    pub(crate) fn violation(&mut self, key: u32, what: String) {
        self.wrong(format!("key {key}: {what}"));
    }

    /// Counts a wrong answer that concerns no particular key.
    #[cold]
    pub(crate) fn wrong(&mut self, what: String) {
        self.violations += 1;
        if self.examples.len() < EXAMPLES {
            self.examples.push(what);
        }
    }
}
