//! SplitMix64 (Steele, Lea, Flood 2014): fast random numbers that need not be secret.

/// The increment of SplitMix64's state for each random number.
pub const STEP: u64 = 0x9e37_79b9_7f4a_7c15;

/// Advances `state` and returns its random number.
pub fn next(state: &mut u64) -> u64 {
    *state = state.wrapping_add(STEP);
    mix(*state)
}

/// Returns the random number of a state. Different states have different numbers.
pub fn mix(mut z: u64) -> u64 {
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
