//! Decides whether a new build has lost against an old one.
//!
//! The builds run in pairs, and take turns at going first, so that a change of the machine's speed
//! cancels out. A figure's loss is the median over the pairs of a series. A loss counts only if a
//! second series repeats it, because one of thirty figures is often off by chance.
//!
//! The interval of `compare-builds` would not do here: with so few pairs, one disturbed run widens it
//! enough to hide any loss.

use varve_harness::speed_verdict::{Better, SpeedVerdict, order_in_pair};

use crate::Result;

/// The share of its speed that a build may lose, or of its cost that it may add.
const TOLERANCE: f64 = 0.1;
/// The pairs of runs of the first series, and of the one that checks a loss. Both are odd.
const PAIRS: [usize; 2] = [3, 5];

/// One result of a run.
pub(crate) struct Figure {
    pub(crate) name: String,
    pub(crate) value: f64,
    pub(crate) better: Better,
}

/// The medians of one figure in a series.
pub(crate) struct Change {
    pub(crate) name: String,
    pub(crate) old: f64,
    pub(crate) new: f64,
    /// The new figure divided by the old one of the same pair.
    pub(crate) ratio: f64,
    better: Better,
}

impl Change {
    fn loses_more_than(&self, share: f64) -> bool {
        SpeedVerdict::of(self.ratio..=self.ratio, self.better, share) == SpeedVerdict::Worse
    }

    fn is_loss(&self) -> bool {
        self.loses_more_than(TOLERANCE)
    }
}

/// The effect of a figure on the release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    Passed,
    /// A repeated loss that stays within the figure's accepted price.
    Accepted,
    /// A repeated loss that stops the release.
    Lost,
}

/// A figure's change in the first series, and in the second one if the first has shown a loss.
pub(crate) struct Verdict {
    pub(crate) first: Change,
    pub(crate) again: Option<Change>,
}

impl Verdict {
    /// Judges the figure. `price` is the share that it may lose for the sake of safety.
    pub(crate) fn outcome(&self, price: Option<f64>) -> Outcome {
        match (self.again.as_ref().filter(|it| it.is_loss()), price) {
            (None, _) => Outcome::Passed,
            (Some(loss), Some(price)) if !loss.loses_more_than(price + TOLERANCE) => {
                Outcome::Accepted
            }
            _ => Outcome::Lost,
        }
    }
}

/// Compares two builds. `run` measures the old one for 0, and the new one for 1.
pub(crate) fn compare(mut run: impl FnMut(usize) -> Result<Vec<Figure>>) -> Result<Vec<Verdict>> {
    let first = series(PAIRS[0], &mut run)?;
    let has_loss = first.iter().any(Change::is_loss);
    let again = has_loss.then(|| series(PAIRS[1], &mut run)).transpose()?;
    let mut again = again.into_iter().flatten();
    let verdicts = first.into_iter().map(|first| Verdict {
        again: again.next().filter(|_| first.is_loss()),
        first,
    });
    Ok(verdicts.collect())
}

fn series(pairs: usize, run: &mut impl FnMut(usize) -> Result<Vec<Figure>>) -> Result<Vec<Change>> {
    let mut runs = [Vec::new(), Vec::new()];
    for pair in 0..pairs {
        for build in order_in_pair(pair) {
            runs[build].push(run(build)?);
        }
    }
    let [old, new] = &runs;
    let change = |(at, figure): (usize, &Figure)| {
        let ratios = std::iter::zip(old, new).map(|(old, new)| new[at].value / old[at].value);
        Change {
            name: figure.name.clone(),
            old: median(old.iter().map(|run| run[at].value)),
            new: median(new.iter().map(|run| run[at].value)),
            ratio: median(ratios),
            better: figure.better,
        }
    };
    Ok(old[0].iter().enumerate().map(change).collect())
}

fn median(values: impl Iterator<Item = f64>) -> f64 {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a figure stops a release, and the number of runs. `value` gets the build
    /// and the number of the run.
    fn judge(better: Better, value: impl Fn(usize, usize) -> f64) -> (bool, usize) {
        let mut runs = 0;
        let verdicts = compare(|build| {
            runs += 1;
            Ok(vec![Figure {
                name: "figure".into(),
                value: value(build, runs),
                better,
            }])
        });
        (verdicts.unwrap()[0].outcome(None) == Outcome::Lost, runs)
    }

    #[test]
    fn a_steady_loss_of_over_a_tenth_stops_the_release() {
        for (better, new, expected) in [
            (Better::Higher, 89.0, (true, 16)),
            (Better::Higher, 91.0, (false, 6)),
            (Better::Higher, 200.0, (false, 6)),
            (Better::Lower, 111.0, (true, 16)),
            (Better::Lower, 109.0, (false, 6)),
            (Better::Lower, 50.0, (false, 6)),
            (Better::Lower, f64::NAN, (true, 16)),
        ] {
            let found = judge(better, |build, _| [100.0, new][build]);
            assert_eq!(found, expected, "{better:?} {new}");
        }
    }

    #[test]
    fn a_loss_of_over_a_tenth_beyond_its_price_stops_the_release() {
        for (better, new, expected) in [
            (Better::Higher, 95.0, Outcome::Passed),
            (Better::Higher, 71.0, Outcome::Accepted),
            (Better::Higher, 69.0, Outcome::Lost),
            (Better::Lower, 129.0, Outcome::Accepted),
            (Better::Lower, 131.0, Outcome::Lost),
            (Better::Lower, f64::NAN, Outcome::Lost),
        ] {
            let figure = |value| Figure {
                name: String::new(),
                value,
                better,
            };
            let verdicts = compare(|build| Ok(vec![figure([100.0, new][build])]));
            assert_eq!(verdicts.unwrap()[0].outcome(Some(0.2)), expected, "{new}");
        }
    }

    #[test]
    fn a_loss_that_does_not_repeat_passes() {
        let value = |build, run| if build == 1 && run <= 6 { 50.0 } else { 100.0 };
        assert_eq!(judge(Better::Higher, value), (false, 16));
    }

    #[test]
    fn one_disturbed_run_neither_stops_nor_saves_a_release() {
        for disturbed in 1..=16 {
            let machine = |run| if run == disturbed { 0.1 } else { 1.0 };
            assert!(!judge(Better::Higher, |_, run| machine(run)).0);
            assert!(
                judge(Better::Higher, |build, run| [1.0, 0.8][build]
                    * machine(run))
                .0
            );
        }
    }

    #[test]
    fn losses_of_different_figures_in_the_two_series_pass() {
        let mut runs = 0;
        let verdicts = compare(|build| {
            runs += 1;
            let figure = |is_slow: bool| Figure {
                name: String::new(),
                value: if is_slow && build == 1 { 2.0 } else { 1.0 },
                better: Better::Lower,
            };
            Ok(vec![figure(runs <= 6), figure(runs > 6)])
        });
        let passes = |verdict: &Verdict| verdict.outcome(None) == Outcome::Passed;
        assert!(verdicts.unwrap().iter().all(passes));
    }
}
