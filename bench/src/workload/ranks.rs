//! The zipfian distribution, and the distributions of scan and field lengths.

use std::ops::RangeInclusive;

use clap::ValueEnum;

use crate::random::fraction;

/// The usual exponent of the zipfian distribution, as in YCSB.
pub(super) const SKEW: f64 = 0.99;

/// Ranks with a zipfian distribution: rank 0 is the most frequent. The method is that of J. Gray et
/// al., "Quickly Generating Billion-Record Synthetic Databases" (SIGMOD 1994), as in YCSB.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Ranks {
    pub(super) count: u64,
    skew: f64,
    zeta: f64,
    /// The sum of the weights of the two most frequent ranks.
    zeta_of_two: f64,
    eta: f64,
}

impl Ranks {
    pub(super) fn new(count: u64, skew: f64) -> Self {
        // The formulas divide by `1 - skew`, so avoid a skew of exactly 1.
        let skew = if (skew - 1.0).abs() < 1e-6 {
            1.0 - 1e-6
        } else {
            skew
        };
        let zeta_of_two = 1.0 + 0.5_f64.powf(skew);
        let zeta = zeta(count, skew);
        let others = 1.0 - (2.0 / count as f64).powf(1.0 - skew);
        Self {
            count,
            skew,
            zeta,
            zeta_of_two,
            eta: others / (1.0 - zeta_of_two / zeta),
        }
    }

    /// Returns the rank for these random bits.
    pub(super) fn of(&self, bits: u64) -> u64 {
        let chance = fraction(bits);
        let place = chance * self.zeta;
        if place < self.zeta_of_two {
            return u64::from(place >= 1.0).min(self.count - 1);
        }
        let share = (self.eta * chance - self.eta + 1.0).powf(1.0 / (1.0 - self.skew));
        ((self.count as f64 * share) as u64).min(self.count - 1)
    }
}

/// Returns the sum of `1 / rank^skew` for ranks from 1 to `count`. The first ranks are added, and the
/// others are integrated with the corrections of Euler and Maclaurin.
fn zeta(count: u64, skew: f64) -> f64 {
    const ADDED: u64 = 16;
    let added = (1..=count.min(ADDED)).map(|rank| (rank as f64).powf(-skew));
    let integral = |rank: u64| {
        let rank = rank as f64;
        let corrections = rank.powf(-skew) / 2.0 - skew / 12.0 * rank.powf(-skew - 1.0);
        rank.powf(1.0 - skew) / (1.0 - skew) + corrections
    };
    added.sum::<f64>() + integral(count.max(ADDED)) - integral(ADDED)
}

/// The choice of the length of a scan or a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum LengthDistribution {
    /// Always the greatest length.
    Constant,
    Uniform,
    /// Mostly short lengths.
    Zipfian,
}

/// Chooses lengths in a range.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Lengths {
    distribution: LengthDistribution,
    least: u32,
    ranks: Ranks,
}

impl Lengths {
    pub(super) fn new(distribution: LengthDistribution, range: RangeInclusive<u32>) -> Self {
        let (least, most) = range.into_inner();
        let ranks = Ranks::new(u64::from(most.saturating_sub(least)) + 1, SKEW);
        Self {
            distribution,
            least,
            ranks,
        }
    }

    /// Returns the length for these random bits.
    pub(super) fn of(&self, bits: u64) -> u32 {
        let more = match self.distribution {
            LengthDistribution::Constant => self.ranks.count - 1,
            LengthDistribution::Uniform => bits % self.ranks.count,
            LengthDistribution::Zipfian => self.ranks.of(bits),
        };
        self.least + more as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::hash;

    #[test]
    fn the_zeta_approximation_matches_the_direct_sum_and_ycsbs_constant() {
        for count in [1, 2, 15, 16, 17, 5_000] {
            let sum: f64 = (1..=count).map(|rank| (rank as f64).powf(-SKEW)).sum();
            assert!((zeta(count, SKEW) - sum).abs() < 1e-6, "{count}");
        }
        // YCSB's constant.
        assert!((zeta(10_000_000_000, SKEW) - 26.469_028_201_783_02).abs() < 1e-6);
    }

    #[test]
    fn the_top_ranks_are_drawn_with_their_zipfian_probability_at_any_skew() {
        for skew in [0.0, 0.5, 0.99, 1.0, 1.2, 3.0] {
            let weight = |count| (1..=count).map(|it| f64::from(it).powf(-skew)).sum::<f64>();
            let ranks = Ranks::new(1000, skew);
            let seen = (0..20_000).filter(|it| ranks.of(hash(*it)) < 100).count();
            let error = seen as f64 / 20_000.0 - weight(100) / weight(1000);
            assert!(error.abs() < 0.02, "{skew}: {error}");
        }
    }
}
