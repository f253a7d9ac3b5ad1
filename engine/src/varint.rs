//! Variable-length integers (LEB128): 7 bits in each byte, least significant first.

/// Maximum length of a `u64` in LEB128.
const MAX_BYTES: usize = 10;

/// Appends `value`.
#[inline]
pub(crate) fn put(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Takes an integer off the front of `input`. Returns `None` if there is no valid one.
#[inline(always)]
pub(crate) fn take(input: &mut &[u8]) -> Option<u64> {
    let (value, rest) = match *input {
        [low @ ..0x80, rest @ ..] => (u64::from(*low), rest),
        [low, high @ ..0x80, rest @ ..] => (u64::from(low & 0x7f) | u64::from(*high) << 7, rest),
        // Most revisions have three bytes.
        [low, middle, high @ ..0x80, rest @ ..] => {
            let lower = u64::from(low & 0x7f) | u64::from(middle & 0x7f) << 7;
            (lower | u64::from(*high) << 14, rest)
        }
        _ => return take_long(input),
    };
    *input = rest;
    Some(value)
}

fn take_long(input: &mut &[u8]) -> Option<u64> {
    let mut value = 0u64;
    for (at, byte) in input.iter().enumerate().take(MAX_BYTES) {
        let bits = u64::from(byte & 0x7f);
        let shifted = bits << (7 * at);
        if shifted >> (7 * at) != bits {
            return None;
        }
        value |= shifted;
        if *byte < 0x80 {
            *input = &input[at + 1..];
            return Some(value);
        }
    }
    None
}

/// Takes a non-negative `i64`.
#[inline]
pub(crate) fn take_i64(input: &mut &[u8]) -> Option<i64> {
    i64::try_from(take(input)?).ok()
}

/// Takes a `u32`.
#[inline]
pub(crate) fn take_u32(input: &mut &[u8]) -> Option<u32> {
    u32::try_from(take(input)?).ok()
}

/// Takes a length.
#[inline]
pub(crate) fn take_usize(input: &mut &[u8]) -> Option<usize> {
    usize::try_from(take(input)?).ok()
}

/// Takes `length` bytes off the front of `input`.
#[inline]
pub(crate) fn take_bytes<'a>(input: &mut &'a [u8], length: usize) -> Option<&'a [u8]> {
    let (bytes, rest) = input.split_at_checked(length)?;
    *input = rest;
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn varints_round_trip_and_truncated_or_overflowing_ones_are_rejected() {
        for value in [0, 1, 127, 128, 300, 1 << 35, u64::MAX - 1, u64::MAX] {
            let mut out = Vec::new();
            put(&mut out, value);
            out.push(9);
            let mut input = &out[..];
            assert_eq!(take(&mut input), Some(value));
            assert_eq!(input, [9]);
        }
        assert_eq!(take(&mut &[][..]), None);
        assert_eq!(take(&mut &[0x80, 0x80][..]), None);
        assert_eq!(take(&mut &[0xff; 11][..]), None);
        let mut over = [0xff; 10];
        over[9] = 0x02;
        assert_eq!(take(&mut &over[..]), None);
    }
}
