//! The median of a series with its interval, and the ratio of two series of paired observations.

use serde::Serialize;
use varve_harness::speed_verdict::{Better, SpeedVerdict};

/// Two-sided 99.9 % quantiles of Student's t distribution for 1, 2, 3... degrees of freedom. A
/// result table has about ten confidence intervals, so all of them contain the true value 99 % of
/// the time.
const STUDENT_999: [f64; 30] = [
    636.619, 31.599, 12.924, 8.610, 6.869, 5.959, 5.408, 5.041, 4.781, 4.587, 4.437, 4.318, 4.221,
    4.140, 4.073, 4.015, 3.965, 3.922, 3.883, 3.850, 3.819, 3.792, 3.768, 3.745, 3.725, 3.707,
    3.690, 3.674, 3.659, 3.646,
];
/// Two-sided 95 % quantiles of Student's t distribution for 1, 2, 3... degrees of freedom.
const STUDENT_95: [f64; 30] = [
    12.706, 4.303, 3.182, 2.776, 2.571, 2.447, 2.365, 2.306, 2.262, 2.228, 2.201, 2.179, 2.160,
    2.145, 2.131, 2.120, 2.110, 2.101, 2.093, 2.086, 2.080, 2.074, 2.069, 2.064, 2.060, 2.056,
    2.052, 2.048, 2.045, 2.042,
];
/// Minimum relative difference between two builds' results that is reported as a change. A smaller one does
/// not matter, and the linker's code layout alone can cause it.
const SMALLEST: f64 = 0.01;
/// Outlier threshold for a measurement's distance from the median, as a multiple of the median absolute
/// deviation (or of 1 %, if that is more).
const OUTLIER: f64 = 8.0;

/// The probability that an interval contains the true value.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Confidence {
    /// 95 % confidence, for reporting a single measurement.
    Usual,
    /// 99.9 % confidence, for a table that decides whether builds differ.
    Strict,
}

/// Returns the mean of at least two values, and the margin of its interval by Student's t distribution.
pub(crate) fn mean_with_margin(values: &[f64], confidence: Confidence) -> (f64, f64) {
    let count = values.len() as f64;
    let mean = values.iter().sum::<f64>() / count;
    let squares: f64 = values.iter().map(|value| (value - mean).powi(2)).sum();
    let error = (squares / (count - 1.0) / count).sqrt();
    let quantiles = match confidence {
        Confidence::Usual => STUDENT_95,
        Confidence::Strict => STUDENT_999,
    };
    let freedom = values.len().saturating_sub(1).clamp(1, quantiles.len());
    (mean, quantiles[freedom - 1] * error)
}

/// The ratio of the second to the first value in paired measurements, with its confidence interval.
/// Every command estimates its ratios with this type.
#[derive(Debug, Clone, Copy, Serialize)]
pub(crate) struct Ratio {
    /// The geometric mean, over all pairs of measurements, of the second value divided by the first.
    pub(crate) mean: f64,
    /// The lower bound of the confidence interval of the mean.
    pub(crate) low: f64,
    /// The upper bound of the confidence interval of the mean.
    pub(crate) high: f64,
    /// The index of the pair of measurements whose ratio is farthest from the median, if it is an outlier.
    pub(crate) outlier: Option<usize>,
}

impl Ratio {
    /// Estimates the ratio from pairs that were measured at about the same time, so that a slowdown
    /// of the machine cancels out. It averages logarithms, so that ratios of 2 and 1/2 weigh the
    /// same. A single pair gives no interval.
    pub(crate) fn of(pairs: &[[f64; 2]], confidence: Confidence) -> Self {
        // A phase without any answer counts as one operation, so that the ratio is finite.
        let finite = |value: f64| if value > 0.0 { value } else { 1.0 };
        let logs = pairs
            .iter()
            .map(|[old, new]| (finite(*new) / finite(*old)).ln());
        let logs: Vec<f64> = logs.collect();
        let (mean, margin) = match logs[..] {
            [only] => (only, 0.0),
            _ => mean_with_margin(&logs, confidence),
        };
        Self {
            outlier: outlier(&logs),
            ..Self::around(mean, margin)
        }
    }

    /// Compares two single runs, each given as its rate and its own margin in percent.
    pub(crate) fn of_runs([old, new]: [(f64, f64); 2]) -> Self {
        let single = Self::of(&[[old.0, new.0]], Confidence::Usual);
        Self::around(single.mean.ln(), old.1.hypot(new.1) / 100.0)
    }

    fn around(log: f64, margin: f64) -> Self {
        Self {
            mean: log.exp(),
            low: (log - margin).exp(),
            high: (log + margin).exp(),
            outlier: None,
        }
    }

    pub(crate) fn verdict(&self, better: Better) -> SpeedVerdict {
        SpeedVerdict::of(self.low..=self.high, better, SMALLEST)
    }
}

/// A median with a distribution-free confidence interval, whose bounds are observed values.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub(crate) struct Estimate {
    pub(crate) median: f64,
    pub(crate) low: f64,
    pub(crate) high: f64,
    /// The probability that the estimate's confidence interval contains the true median. It is at least
    /// 95 % from six observations on. With fewer, the interval is their whole range.
    pub(crate) confidence: f64,
}

impl Estimate {
    /// Returns the median of `values` with its confidence interval, or `None` if there are no
    /// values.
    pub(crate) fn of(values: impl IntoIterator<Item = f64>) -> Option<Self> {
        let mut values: Vec<f64> = values.into_iter().collect();
        values.sort_by(f64::total_cmp);
        let last = values.len().checked_sub(1)?;
        // The number of values below the true median is binomial. Its probabilities are kept as
        // logarithms, because those of long series are too small for a float.
        let mut log_exactly = -(values.len() as f64);
        let mut outside = 0;
        let mut at_most = log_exactly.exp2();
        loop {
            log_exactly += ((values.len() - outside) as f64 / (outside + 1) as f64).log2();
            let exactly = log_exactly.exp2();
            if at_most + exactly > 0.025 {
                break;
            }
            at_most += exactly;
            outside += 1;
        }
        Some(Self {
            median: values[last / 2].midpoint(values[last.div_ceil(2)]),
            low: values[outside],
            high: values[last - outside],
            confidence: 1.0 - 2.0 * at_most,
        })
    }
}

/// Returns the median, or 0 if there are no values.
pub(crate) fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    Estimate::of(values).map_or(0.0, |estimate| estimate.median)
}

/// Returns the index of the value that is farthest from the median, if it is an outlier.
fn outlier(values: &[f64]) -> Option<usize> {
    let middle = median(values.iter().copied());
    let distances: Vec<f64> = values.iter().map(|value| (value - middle).abs()).collect();
    let usual = median(distances.iter().copied()).max(SMALLEST);
    let farthest = distances
        .iter()
        .enumerate()
        .max_by(|a, b| a.1.total_cmp(b.1));
    farthest.and_then(|(index, distance)| (*distance > OUTLIER * usual).then_some(index))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    /// Returns pairs whose ratio is `ratio` with noise of `noise` in each.
    fn pairs(random: &mut Random, count: usize, ratio: f64, noise: f64) -> Vec<[f64; 2]> {
        let mut normal = || {
            // The sum of twelve uniform numbers is almost normal, with variance 1.
            let sum: f64 = (0..12)
                .map(|_| random.below(1 << 20) as f64 / f64::from(1 << 20))
                .sum();
            sum - 6.0
        };
        (0..count)
            .map(|_| {
                [
                    1e5 * (1.0 + noise * normal()),
                    1e5 * ratio * (1.0 + noise * normal()),
                ]
            })
            .collect()
    }

    #[test]
    fn equal_builds_are_rarely_judged_different_and_a_slower_build_is_detected() {
        let mut random = Random::new(1);
        let mut count = |ratio, verdict| {
            let trials = (0..1000)
                .map(|_| Ratio::of(&pairs(&mut random, 20, ratio, 0.015), Confidence::Strict));
            trials
                .filter(|change| change.verdict(Better::Higher) == verdict)
                .count()
        };
        assert!(count(1.0, SpeedVerdict::Same) > 990);
        assert!(count(0.95, SpeedVerdict::Worse) > 850);
        assert!(count(1.08, SpeedVerdict::Better) > 990);
    }

    #[test]
    fn the_95_percent_interval_contains_the_true_ratio_19_times_in_20() {
        let mut random = Random::new(3);
        for repeats in [2, 3, 6] {
            let ratios = (0..2000)
                .map(|_| Ratio::of(&pairs(&mut random, repeats, 2.0, 0.05), Confidence::Usual));
            let hits = ratios
                .filter(|it| (it.low..=it.high).contains(&2.0))
                .count();
            assert!((1860..1940).contains(&hits), "{repeats} repeats: {hits}");
        }
        let single = Ratio::of_runs([(100.0, 3.0), (200.0, 4.0)]);
        assert_eq!(
            [single.low, single.mean, single.high].map(|it| (it * 100.0).round()),
            [190.0, 200.0, 210.0]
        );
    }

    #[test]
    fn the_confidence_interval_of_a_median_matches_the_sign_tests_interval() {
        for (count, low, high, percent) in [
            (1, 1.0, 1.0, 0.0),
            (3, 1.0, 3.0, 75.0),
            (6, 1.0, 6.0, 97.0),
            (10, 2.0, 9.0, 98.0),
            (100, 40.0, 61.0, 96.0),
            (2000, 956.0, 1045.0, 95.0),
        ] {
            let found = Estimate::of((1..=count).rev().map(f64::from)).unwrap();
            assert_eq!(found.median, f64::from(count + 1) / 2.0);
            let confidence = (found.confidence * 100.0).round();
            assert_eq!((found.low, found.high, confidence), (low, high, percent));
        }
        assert_eq!(Estimate::of([]), None);
    }

    #[test]
    fn a_pair_of_measurements_with_an_unusual_ratio_is_reported_as_an_outlier() {
        let mut pairs = pairs(&mut Random::new(2), 10, 1.0, 0.01);
        assert_eq!(Ratio::of(&pairs, Confidence::Strict).outlier, None);
        pairs[3][1] /= 2.0;
        assert_eq!(Ratio::of(&pairs, Confidence::Strict).outlier, Some(3));
    }
}
