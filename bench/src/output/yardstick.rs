//! The verdict against the 10,000 writes a second that etcd's documentation names.

use std::fmt::{self, Display, Formatter};

use serde::{Deserialize, Serialize};

use crate::output::statistics::Estimate;
use crate::output::table::grouped;

/// The throughput that etcd's documentation names, in writes per second.
pub(crate) const WRITES_PER_SEC: f64 = 10_000.0;

/// A throughput of writes as a multiple of [`WRITES_PER_SEC`]. The field names are those of the JSON.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Yardstick {
    #[serde(rename = "times_etcd_documented")]
    pub(crate) factor: f64,
    #[serde(rename = "times_etcd_documented_interval")]
    pub(crate) interval: [f64; 2],
}

impl Yardstick {
    /// Compares a throughput that has this margin of error.
    pub(crate) fn of(writes_per_sec: f64, margin_percent: f64) -> Self {
        let factor = writes_per_sec / WRITES_PER_SEC;
        let margin = factor * margin_percent / 100.0;
        Self {
            factor,
            interval: [(factor - margin).max(0.0), factor + margin],
        }
    }

    /// Combines repeats: their median, with its confidence interval. Returns
    /// `None` if there is no repeat.
    pub(crate) fn median(repeats: &[Self]) -> Option<Self> {
        if let [only] = repeats {
            return Some(*only);
        }
        let estimate = Estimate::of(repeats.iter().map(|it| it.factor))?;
        Some(Self {
            factor: estimate.median,
            interval: [estimate.low, estimate.high],
        })
    }
}

impl Display for Yardstick {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let [low, high] = self.interval;
        let verdict = if low > 1.0 {
            "beaten"
        } else if high < 1.0 {
            "NOT beaten"
        } else {
            "undecided"
        };
        write!(
            f,
            "{:.2} times ({low:.2}-{high:.2}) the {} writes a second that etcd documents: {verdict}",
            self.factor,
            grouped(WRITES_PER_SEC)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_verdict_follows_from_the_whole_interval() {
        for (rate, margin, figures, verdict) in [
            (12_000.0, 10.0, "1.20 times (1.08-1.32)", ": beaten"),
            (12_000.0, 20.0, "1.20 times (0.96-1.44)", ": undecided"),
            (5_000.0, 200.0, "0.50 times (0.00-1.50)", ": undecided"),
            (5_000.0, 10.0, "0.50 times (0.45-0.55)", ": NOT beaten"),
        ] {
            let line = Yardstick::of(rate, margin).to_string();
            assert!(
                line.starts_with(figures) && line.ends_with(verdict),
                "{line}"
            );
        }
    }

    #[test]
    fn the_interval_of_repeats_is_that_between_them() {
        let repeats = [9_000.0, 30_000.0, 20_000.0].map(|rate| Yardstick::of(rate, 1.0));
        let median = Yardstick::median(&repeats).unwrap();
        assert_eq!((median.factor, median.interval), (2.0, [0.9, 3.0]));
    }
}
