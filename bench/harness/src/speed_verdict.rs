//! Decides whether a new build is better or worse than an old one.
//!
//! `compare-builds` and `.ci/speed` share this rule, and each estimates the ratio from its own runs.

use std::ops::RangeInclusive;

/// The direction in which a figure improves.
#[derive(Debug, Clone, Copy)]
pub enum Better {
    /// For a figure such as a throughput.
    Higher,
    /// For a figure such as a latency or a cost.
    Lower,
}

/// How a figure of the new build compares with that of the old one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SpeedVerdict {
    /// The new build gains more than the tolerance.
    Better,
    /// The new build loses more than the tolerance.
    Worse,
    /// The data do not show a difference beyond the tolerance.
    Same,
}

impl SpeedVerdict {
    /// Judges the plausible `ratios` of the new figure to the old one. A change counts only if all of
    /// them differ from 1 by more than `tolerance`. A ratio that is not a number counts as worse.
    pub fn of(ratios: RangeInclusive<f64>, better: Better, tolerance: f64) -> Self {
        let (low, high) = ratios.into_inner();
        if low.is_nan() || high.is_nan() {
            return Self::Worse;
        }
        let (if_higher, if_lower) = match better {
            Better::Higher => (Self::Better, Self::Worse),
            Better::Lower => (Self::Worse, Self::Better),
        };
        if low > 1.0 + tolerance {
            if_higher
        } else if high < 1.0 - tolerance {
            if_lower
        } else {
            Self::Same
        }
    }
}

/// Returns the order in which the old build (0) and the new one (1) run in a pair of measurements.
/// The order old, new, new, old cancels out a steady drift of the machine's speed.
pub fn order_in_pair(pair: usize) -> [usize; 2] {
    [pair % 2, 1 - pair % 2]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_counts_only_if_its_whole_interval_exceeds_the_tolerance() {
        use SpeedVerdict::{Same, Worse};
        for (ratios, of_a_rate, of_a_cost) in [
            (1.2..=1.3, SpeedVerdict::Better, Worse),
            (0.7..=0.8, Worse, SpeedVerdict::Better),
            (1.05..=1.3, Same, Same),
            (0.7..=0.95, Same, Same),
            (f64::NAN..=f64::NAN, Worse, Worse),
        ] {
            let verdict = |better| SpeedVerdict::of(ratios.clone(), better, 0.1);
            assert_eq!(verdict(Better::Higher), of_a_rate, "{ratios:?}");
            assert_eq!(verdict(Better::Lower), of_a_cost, "{ratios:?}");
        }
    }
}
