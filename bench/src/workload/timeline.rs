//! Latencies for each kind of operation and each interval of the measured time.
//!
//! Recording an answer costs one comparison and one increment in a histogram. At the end of each
//! interval the histogram is serialized to a compact form. All other figures are computed after the
//! phase.

use std::time::{Duration, Instant, SystemTime};

use hdrhistogram::Histogram;
use hdrhistogram::serialization::V2DeflateSerializer;
use hdrhistogram::serialization::interval_log::IntervalLogWriterBuilder;
use serde::{Deserialize, Serialize};

use super::counts::latency_histogram;
use super::description::Class;
use super::pace::TimeWindow;
use super::packed::Packed;
use crate::tuning::COUNTED_INTERVAL;

/// Maximum number of intervals in a timeline of unknown length. At this number, adjacent intervals
/// are merged in pairs.
const MAX_COUNTED_INTERVALS: u32 = 200;

/// The latencies of one kind of operation in one interval on one thread.
#[derive(Debug, Serialize, Deserialize)]
struct ThreadLatencies {
    class: Class,
    interval: u32,
    packed: Packed,
}

/// The latencies of a phase.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Timeline {
    start: Option<SystemTime>,
    pub(crate) step: Duration,
    intervals: u32,
    parts: Vec<ThreadLatencies>,
    /// The waiting times of operations that had no answer by the end of the last interval.
    overdue: Vec<(Class, Packed)>,
}

impl Timeline {
    /// Adds the latencies of another thread.
    pub(super) fn merge(&mut self, mut other: Self) {
        if self.step < other.step {
            std::mem::swap(self, &mut other);
        }
        while other.intervals > 0 && other.step < self.step {
            other.coarsen();
        }
        self.intervals = self.intervals.max(other.intervals);
        self.parts.extend(other.parts);
        self.overdue.extend(other.overdue);
    }

    /// Halves the resolution by merging adjacent intervals in pairs.
    fn coarsen(&mut self) {
        self.step *= 2;
        self.intervals = self.intervals.div_ceil(2);
        self.parts.iter_mut().for_each(|part| part.interval /= 2);
    }

    /// Returns the classes that have operations.
    pub(crate) fn classes(&self) -> impl Iterator<Item = Class> {
        let has_answers = |class| self.parts.iter().any(|part| part.class == class);
        Class::ALL
            .into_iter()
            .filter(move |class| has_answers(*class) || self.overdue(*class).next().is_some())
    }

    /// Returns the waiting times of the operations that were still unanswered after the last
    /// interval.
    pub(crate) fn overdue(&self, class: Class) -> impl Iterator<Item = Histogram<u64>> {
        self.overdue
            .iter()
            .filter(move |it| it.0 == class)
            .map(|it| it.1.unpack())
    }

    /// Returns a histogram for each interval, also for those without an answer.
    pub(crate) fn histograms(&self, class: Class) -> impl Iterator<Item = Histogram<u64>> {
        (0..self.intervals).map(move |interval| {
            let mut all = latency_histogram();
            let is_wanted =
                |part: &&ThreadLatencies| part.class == class && part.interval == interval;
            for part in self.parts.iter().filter(is_wanted) {
                all += part.packed.unpack();
            }
            all
        })
    }

    /// Returns the interval log of HdrHistogram. Its values are nanoseconds, as its viewers expect. The last
    /// interval also has the overdue operations.
    pub(crate) fn log(&self, class: Class) -> Vec<u8> {
        let mut log = Vec::new();
        let mut serializer = V2DeflateSerializer::new();
        let start = self.start.unwrap_or(SystemTime::UNIX_EPOCH);
        let mut builder = IntervalLogWriterBuilder::new();
        builder.add_comment("[Histogram log format version 1.3]");
        builder.with_start_time(start).with_base_time(start);
        let writer = builder
            .with_max_value_divisor(1e6)
            .begin_log_with(&mut log, &mut serializer);
        let mut writer = writer.expect("a Vec takes all writes");
        for (interval, mut latency) in (0..).zip(self.histograms(class)) {
            if interval + 1 == self.intervals {
                self.overdue(class).for_each(|it| latency += it);
            }
            let written = writer.write_histogram(&latency, self.step * interval, self.step, None);
            written.expect("a Vec takes all writes");
        }
        log
    }
}

/// Fills the timeline of one thread.
#[derive(Debug)]
pub(super) struct Recorder {
    pub(super) window: TimeWindow,
    timeline: Timeline,
    interval: u32,
    interval_end: Instant,
    /// Whether the phase ends after a number of operations, so that its length is not known.
    is_counted: bool,
    open: ByClass,
    overdue: ByClass,
}

/// A histogram for each kind of operation. Each takes 250 KB, so it is made at its first use.
#[derive(Debug, Default)]
struct ByClass([Option<Histogram<u64>>; Class::ALL.len()]);

impl ByClass {
    #[inline]
    fn of(&mut self, class: Class) -> &mut Histogram<u64> {
        self.0[class as usize].get_or_insert_with(latency_histogram)
    }

    /// Empties the histograms, and returns those that had values.
    fn take(&mut self) -> impl Iterator<Item = (Class, Packed)> {
        let all = Class::ALL.into_iter().zip(&mut self.0);
        all.filter_map(|(class, histogram)| {
            let histogram = histogram.as_mut().filter(|it| !it.is_empty())?;
            let packed = Packed::of(histogram);
            histogram.reset();
            Some((class, packed))
        })
    }
}

impl Recorder {
    /// Cuts the window into intervals of about 100 ms, but into at most 1,000.
    pub(super) fn new(window: TimeWindow) -> Self {
        let length = window.stop_at - window.measure_from;
        let intervals = 10 * length.as_secs_f64().round().clamp(1.0, 100.0) as u32;
        let warmup = window
            .measure_from
            .saturating_duration_since(Instant::now());
        let step = length / intervals;
        Self {
            window,
            timeline: Timeline {
                start: Some(SystemTime::now() + warmup),
                step,
                intervals,
                ..Timeline::default()
            },
            interval: 0,
            interval_end: window.measure_from + step,
            open: ByClass::default(),
            overdue: ByClass::default(),
            is_counted: false,
        }
    }

    /// Returns a recorder for a phase that ends after a number of operations. Its intervals grow as
    /// the phase continues, because the duration is unknown.
    pub(super) fn counted(window: TimeWindow) -> Self {
        let mut recorder = Self::new(window);
        recorder.is_counted = true;
        recorder.timeline.step = COUNTED_INTERVAL;
        recorder.timeline.intervals = 1;
        recorder.interval_end = window.measure_from + COUNTED_INTERVAL;
        recorder
    }

    /// Counts operations that had no answer within the window.
    pub(super) fn record_overdue(&mut self, class: Class, nanos: u64, count: u64) {
        self.overdue.of(class).saturating_record_n(nanos, count);
    }

    /// Counts an answer that arrived within the window.
    #[inline]
    pub(super) fn record(&mut self, class: Class, nanos: u64, now: Instant) {
        if now >= self.interval_end {
            self.advance(now);
        }
        self.open.of(class).saturating_record(nanos);
    }

    #[cold]
    fn advance(&mut self, now: Instant) {
        self.pack();
        while now >= self.interval_end {
            if self.is_counted {
                if self.timeline.intervals == MAX_COUNTED_INTERVALS {
                    self.timeline.coarsen();
                    self.interval /= 2;
                }
                self.timeline.intervals += 1;
            } else if self.interval + 1 == self.timeline.intervals {
                break;
            }
            self.interval += 1;
            self.interval_end += self.timeline.step;
        }
    }

    fn pack(&mut self) {
        let interval = self.interval;
        for (class, packed) in self.open.take() {
            self.timeline.parts.push(ThreadLatencies {
                class,
                interval,
                packed,
            });
        }
    }

    pub(super) fn finish(mut self) -> Timeline {
        self.pack();
        self.timeline.overdue = self.overdue.take().collect();
        self.timeline
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;
    use hdrhistogram::serialization::Deserializer;
    use hdrhistogram::serialization::interval_log::{IntervalLogIterator, LogEntry};

    use super::*;

    #[test]
    fn the_histogram_log_merges_all_threads_per_interval_and_shows_a_stall() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let thread = || {
            let measure_from = start;
            let stop_at = at(1000);
            let mut recorder = Recorder::new(TimeWindow {
                measure_from,
                stop_at,
            });
            for (millis, nanos) in [(0, 100), (99, 200), (100, 300), (999, 400)] {
                recorder.record(Class::Read, nanos, at(millis));
                recorder.record(Class::Update, 2000, at(millis));
            }
            recorder.finish()
        };
        let mut timeline = thread();
        let of_other_generator = serde_json::to_string(&thread()).unwrap();
        timeline.merge(serde_json::from_str(&of_other_generator).unwrap());
        assert!(timeline.classes().eq([Class::Read, Class::Update]));
        let log = timeline.log(Class::Read);
        let mut seen = Vec::new();
        for entry in IntervalLogIterator::new(&log) {
            if let LogEntry::Interval(it) = entry.unwrap() {
                let bytes = STANDARD.decode(it.encoded_histogram()).unwrap();
                let read: Histogram<u64> =
                    Deserializer::new().deserialize(&mut &bytes[..]).unwrap();
                seen.push((read.len(), read.max()));
            }
        }
        assert_eq!(
            seen,
            [&[(4, 200), (2, 300)][..], &[(0, 0); 7], &[(2, 400)]].concat()
        );
    }
}
