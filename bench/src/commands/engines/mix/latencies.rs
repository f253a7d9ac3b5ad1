//! The latencies of one operation mix: per batch, per kind of operation, and of the workload
//! generator.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::commands::engines::results::OperationLatency;
use crate::commands::engines::workers::Latencies;
use crate::workload::description::Class;

#[derive(Default)]
pub(super) struct StepLatencies {
    pub(super) rounds: Latencies,
    /// The workload generator's CPU time in the rounds of operations in which that time was
    /// measured.
    pub(super) generator_time: Duration,
    /// The number of operations that `generator_time` covers.
    pub(super) generator_operations: u64,
    /// The number of operations of each kind, and the latencies of those that were sampled.
    kinds: BTreeMap<Class, (u64, Latencies)>,
}

impl StepLatencies {
    /// Counts operations, whether they were timed or not.
    pub(super) fn count(&mut self, class: Class, count: u64) {
        self.kinds.entry(class).or_default().0 += count;
    }

    pub(super) fn record(&mut self, class: Class, time: Duration) {
        self.kinds.entry(class).or_default().1.add(time);
    }

    /// Returns the generator's mean CPU time for one operation.
    pub(super) fn generator_us(&self) -> f64 {
        self.generator_time.as_secs_f64() * 1e6 / self.generator_operations.max(1) as f64
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.rounds.merge(other.rounds);
        self.generator_time += other.generator_time;
        self.generator_operations += other.generator_operations;
        for (class, (count, latencies)) in other.kinds {
            let own = self.kinds.entry(class).or_default();
            own.0 += count;
            own.1.merge(latencies);
        }
    }

    /// Returns the figures of each kind of operation that was timed.
    pub(super) fn operations(&self) -> Vec<OperationLatency> {
        let timed = self.kinds.iter().filter(|(_, it)| it.1.count() > 0);
        let figures = timed.map(|(class, (count, latencies))| OperationLatency {
            name: class.name().to_owned(),
            count: *count,
            mean_us: latencies.mean_us(),
            p50_us: latencies.quantile_us(0.5),
            p95_us: latencies.quantile_us(0.95),
            p99_us: latencies.quantile_us(0.99),
            p999_us: latencies.quantile_us(0.999),
            max_us: latencies.quantile_us(1.0),
        });
        figures.collect()
    }
}
