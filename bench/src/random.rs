//! A pseudo-random number generator, and an integer hash that uses the same mixing function.

use varve_engine::random;

/// Hashes `x` to 64 pseudo-random bits. Distinct inputs give distinct outputs.
pub(crate) fn hash(mut x: u64) -> u64 {
    random::next(&mut x)
}

/// Converts the upper bits of `bits` to a number in `[0, 1)`.
pub(crate) fn fraction(bits: u64) -> f64 {
    (bits >> 11) as f64 / (1_u64 << 53) as f64
}

/// Random numbers from a seed.
#[derive(Debug, Clone)]
pub struct Random(u64);

impl Random {
    /// Starts a sequence. The sequences of different seeds do not overlap in practice.
    pub fn new(seed: u64) -> Self {
        Self(hash(seed))
    }

    /// Returns 64 random bits.
    pub fn next_u64(&mut self) -> u64 {
        random::next(&mut self.0)
    }

    /// Returns a number below `bound`, each with the same probability.
    pub fn below(&mut self, bound: u32) -> u32 {
        (((self.next_u64() >> 32) * u64::from(bound)) >> 32) as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounded_random_numbers_stay_below_their_bound() {
        let mut random = Random::new(3);
        assert!((0..10_000).all(|_| random.below(17) < 17));
        assert!((0..100).map(|_| random.below(17)).any(|n| n == 16));
    }
}
