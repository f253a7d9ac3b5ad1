//! Chooses the separators of a rebuilt branch so that it fits into one page, as the lost one did.
//!
//! The shortest separators may not fit, because they may share a shorter prefix than the lost ones.
//! So each possible prefix is tried, with the shortest separators that begin with it.

use super::orphans::Orphan;
use crate::btree::page::{BODY_BYTES, Kind, SLOT_BYTES, TreePage, common_bytes};

/// Returns a branch of `level` with these children, which are in order and do not overlap.
pub(super) fn branch_of(children: &[&Orphan], level: u8) -> Option<TreePage> {
    // The keys of the inner children lie between two separators, so they have the page's prefix.
    let longest = match children {
        [_, first, .., last, _] => &first.first[..common_bytes(&first.first, &last.last)],
        [_, only, _] => &only.first[..common_bytes(&only.first, &only.last)],
        _ => &[],
    };
    let mut prefixes = (0..=longest.len()).map(|length| &longest[..length]);
    prefixes.find_map(|prefix| with_prefix(children, level, prefix))
}

fn with_prefix(children: &[&Orphan], level: u8, prefix: &[u8]) -> Option<TreePage> {
    let mut page = TreePage::zeroed();
    page.format(Kind::Branch, level);
    page.set_prefix((prefix, &[]));
    for (index, orphan) in children.iter().enumerate() {
        let key = match index.checked_sub(1) {
            Some(before) => separator(&children[before].last, &orphan.first, prefix),
            None => prefix.to_vec(),
        };
        let suffix = key.strip_prefix(prefix)?;
        let payload = orphan.child.encode();
        if page.used() + SLOT_BYTES + 2 + suffix.len() + payload.len() > BODY_BYTES {
            return None;
        }
        page.insert_cell(index, (suffix, &[]), &payload, false);
    }
    page.note_overflow_below();
    Some(page)
}

/// Returns the shortest key with `prefix` that is above `left` and not above `right`. One of the two
/// has that prefix.
fn separator(left: &[u8], right: &[u8], prefix: &[u8]) -> Vec<u8> {
    if right.starts_with(prefix) {
        return right[..prefix.len().max(common_bytes(left, right) + 1)].to_vec();
    }
    match (prefix.len()..left.len()).find(|at| left[*at] < u8::MAX) {
        Some(at) => [&left[..at], &[left[at] + 1]].concat(),
        None => [left, &[0]].concat(),
    }
}
