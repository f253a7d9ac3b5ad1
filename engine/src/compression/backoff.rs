//! Avoids wasting time on values that do not compress, such as encrypted ones.

use crate::tuning::{COMPRESSION_FAILURES_PER_SKIP, MAX_COMPRESSED_PERCENT, MAX_COMPRESSION_SKIPS};

const SAMPLES: usize = 64;
const SAMPLED_RUNS: usize = 4;
/// The number of distinct byte values from which a sample counts as random. A sample of random
/// bytes has 57 on average, and fewer than 50 once in 1,000 times. Base64 has 41.
const RANDOM_DISTINCT: u8 = 50;

/// Returns whether a sample of `bytes` is as varied as random bytes. Takes constant time.
pub(crate) fn looks_random(bytes: &[u8]) -> bool {
    let step = (bytes.len() / SAMPLES).max(1);
    let mut seen = [0_u8; 256];
    for byte in bytes.iter().step_by(step).take(SAMPLES) {
        seen[usize::from(*byte)] = 1;
    }
    seen.iter().sum::<u8>() >= RANDOM_DISTINCT
}

/// Takes a few short samples from `piece`, which holds many values, and returns whether all of them
/// look random. A single sample across values of different kinds would wrongly look random.
fn all_values_look_random(piece: &[u8]) -> bool {
    let parts = piece.chunks_exact((piece.len() / SAMPLED_RUNS).max(SAMPLES));
    let mut runs = parts.map(|part| &part[(part.len() - SAMPLES) / 2..][..SAMPLES]);
    piece.len() >= SAMPLES && runs.all(looks_random)
}

/// Makes attempts at compression rarer while they fail. One success resets the backoff.
#[derive(Debug, Clone, Default)]
pub struct Backoff {
    /// The failures since the last success.
    failures: u32,
    /// The number of inputs to skip before the next compression attempt.
    skips: u32,
}

impl Backoff {
    /// Returns whether the next input should be left uncompressed without an attempt.
    pub(crate) fn skips(&mut self) -> bool {
        let skips = self.skips > 0;
        self.skips = self.skips.saturating_sub(1);
        skips
    }

    /// Returns whether the caller should try to compress `input`.
    pub fn admits(&mut self, input: &[u8]) -> bool {
        !self.skips() && !all_values_look_random(input)
    }

    /// Records the lengths before and after a compression attempt. Returns whether the attempt
    /// saved enough bytes.
    pub fn judge(&mut self, plain: usize, compressed: usize) -> bool {
        let has_paid = compressed <= plain * MAX_COMPRESSED_PERCENT / 100;
        self.note(has_paid);
        has_paid
    }

    /// Records whether a compression attempt has saved enough bytes.
    pub(crate) fn note(&mut self, has_paid: bool) {
        self.failures = self.failures.saturating_add(1);
        if has_paid {
            self.failures = 0;
        }
        self.skips = (self.failures / COMPRESSION_FAILURES_PER_SKIP).min(MAX_COMPRESSION_SKIPS);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random;

    #[test]
    fn the_incompressibility_heuristic_flags_random_bytes_but_not_random_text() {
        let mut state = 1;
        let mut count_of = |length: usize, symbols: u64| {
            let mut byte = |_| (random::next(&mut state) % symbols) as u8;
            let mut value = || Vec::from_iter((0..length).map(&mut byte));
            (0..1000).filter(|_| looks_random(&value())).count()
        };
        for length in [150, 10_000] {
            assert!(count_of(length, 256) >= 990);
            assert!(count_of(length, 64) <= 5);
        }
    }

    #[test]
    fn compression_is_attempted_unless_all_values_in_the_input_look_random() {
        let mut state = 1;
        let mut admits = |symbols_of: fn(u64) -> u64| {
            let mut byte = |value| (value * 8 + random::next(&mut state) % symbols_of(value)) as u8;
            let piece = Vec::from_iter((0..64_000).map(|at| byte(at / 1000)));
            Backoff::default().admits(&piece)
        };
        assert!(admits(|_| 8), "each value has a few symbols of its own");
        assert!(admits(|value| if value < 32 { 256 } else { 8 }));
        assert!(!admits(|_| 256));
    }

    #[test]
    fn poor_compression_makes_attempts_rare_but_never_stops_them() {
        let mut backoff = Backoff::default();
        let mut attempts_in = |inputs: u32, has_paid: bool| {
            let mut attempts = 0;
            for _ in 0..inputs {
                if !backoff.skips() {
                    backoff.note(has_paid);
                    attempts += 1;
                }
            }
            attempts
        };
        assert_eq!(attempts_in(8, false), 8);
        attempts_in(100_000, false);
        assert_eq!(attempts_in(10 * (MAX_COMPRESSION_SKIPS + 1), false), 10);
        assert!(attempts_in(1000, true) >= 1000 - MAX_COMPRESSION_SKIPS);
    }
}
