//! The crc32c of short inputs. The crate's code first aligns its input, which takes longer than the
//! checksum of a key.
#![allow(unsafe_code)] // calls a function that needs an extension of the instruction set

#[inline]
pub(super) fn crc32c(bytes: &[u8]) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if std::arch::is_x86_feature_detected!("sse4.2") {
        // SAFETY: the processor has the extension.
        return unsafe { with_sse42(bytes) };
    }
    crc32c::crc32c(bytes)
}

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "sse4.2")]
fn with_sse42(bytes: &[u8]) -> u32 {
    use std::arch::x86_64::{_mm_crc32_u8, _mm_crc32_u32, _mm_crc32_u64};

    let (words, mut rest) = bytes.as_chunks();
    let mut crc = u64::from(u32::MAX);
    for word in words {
        crc = _mm_crc32_u64(crc, u64::from_le_bytes(*word));
    }
    let mut crc = crc as u32;
    if let Some((half, after)) = rest.split_first_chunk() {
        crc = _mm_crc32_u32(crc, u32::from_le_bytes(*half));
        rest = after;
    }
    for byte in rest {
        crc = _mm_crc32_u8(crc, *byte);
    }
    !crc
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_short_crc_equals_that_of_the_crate_at_each_length() {
        let bytes = Vec::from_iter(0..=u8::MAX);
        for start in 0..=bytes.len() {
            let part = &bytes[start..];
            assert_eq!(super::crc32c(part), crc32c::crc32c(part));
        }
    }
}
