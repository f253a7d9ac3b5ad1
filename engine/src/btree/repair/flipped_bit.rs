//! Finds a single flipped bit by the checksum of its page.
//!
//! A CRC is linear, so the difference between the stored and the computed checksum depends only on
//! the flipped bits. In a page, each bit has a difference of its own, and no two flipped bits give
//! one of these. Larger damage to a page of 4 KiB does so once in 131,072 cases, so the caller verifies
//! the result.

use super::survey::read;
use crate::btree::page::{
    CRC_BYTES, PAGE_BYTES, PageNumber, TreePage, checksum, joined, stored_checksum, verify,
};
use crate::disk::File;

/// The polynomial of crc32c, with its bits in reverse order.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// Flips the bit that makes `page` match its checksum. Returns false if there is no such bit.
pub(super) fn correct(page: &mut [u8; PAGE_BYTES]) -> bool {
    let Some(bit) = locate(stored_checksum(page) ^ checksum(page)) else {
        return false;
    };
    page[bit / 8] ^= 1 << (bit % 8);
    true
}

/// Returns leaf `number`, if it has one flipped bit, and the checksums of its entries agree with the
/// correction.
pub(super) fn corrected_leaf(file: &dyn File, number: PageNumber) -> Option<TreePage> {
    let mut bytes = read(file, number)?;
    if !correct(&mut bytes) || verify(&bytes, number).is_err() {
        return None;
    }
    let leaf = TreePage::parse(&bytes);
    let is_intact = |slot| !leaf.entry(slot).is_damaged(&joined(leaf.key_parts(slot)));
    let is_confirmed = leaf.is_leaf() && leaf.is_current() && (0..leaf.count()).all(is_intact);
    is_confirmed.then_some(leaf)
}

fn locate(difference: u32) -> Option<usize> {
    if difference.is_power_of_two() {
        return Some(difference.trailing_zeros() as usize);
    }
    let mut of_bit = 1_u32;
    (8 * CRC_BYTES..8 * PAGE_BYTES).rev().find(|_| {
        of_bit = (of_bit >> 1) ^ ((of_bit & 1) * POLYNOMIAL);
        of_bit == difference
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_flipped_bit_is_corrected_anywhere_and_two_are_left_alone() {
        let mut page: [u8; PAGE_BYTES] = std::array::from_fn(|at| (at * at / 7) as u8);
        let crc = checksum(&page);
        page[..CRC_BYTES].copy_from_slice(&crc.to_le_bytes());
        for bit in (0..64).chain((64..8 * PAGE_BYTES).rev().step_by(37)) {
            let mut damaged = page;
            damaged[bit / 8] ^= 1 << (bit % 8);
            let mut twice = damaged;
            twice[(bit / 8 + 99) % PAGE_BYTES] ^= 4;
            assert!(correct(&mut damaged) && damaged == page, "bit {bit}");
            assert!(!correct(&mut twice), "bit {bit}");
        }
    }
}
