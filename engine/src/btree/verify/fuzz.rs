//! The body of the fuzz target `page`: decoding must not panic on any bytes, and a page that
//! passes validation must be safe to use.

use std::ops::Bound;

use crate::btree::page::{
    self, FoundMeta, LongValue, Meta, PAGE_BYTES, PageNumber, TreePage, validate,
};

/// Decodes `data` as a page and as a meta page. Returns whether it is a valid page.
pub fn decode(data: &[u8]) -> bool {
    let number = data.get(24..32).and_then(|field| field.try_into().ok());
    let number = number.map_or(0, u64::from_le_bytes);
    let _ = page::decode(data, number);
    let mut bytes = [0; PAGE_BYTES];
    let length = data.len().min(PAGE_BYTES);
    bytes[..length].copy_from_slice(&data[..length]);
    if let FoundMeta::Valid(meta) = Meta::decode(&bytes, PageNumber(bytes[0].into())) {
        assert_eq!(
            Meta::decode(&meta.encode(), meta.page()),
            FoundMeta::Valid(meta)
        );
    }
    // Ignores the checksum, which random bytes never have.
    let mut page = TreePage::parse(&bytes);
    let valid = validate(&page).is_ok();
    if valid {
        exercise(&mut page, &data[..length.min(20)]);
    }
    valid
}

/// Uses a valid page in all the ways that the engine does.
fn exercise(page: &mut TreePage, key: &[u8]) {
    if page.is_branch() {
        let index = page.child_for(key);
        page.child(index);
        page.children_within((Bound::Unbounded, Bound::Excluded(key)));
    } else if page.is_leaf() {
        let found = page.find(key);
        assert!(found.unwrap_or_else(|index| index) <= page.count());
        page.slots_within((Bound::Included(key), Bound::Unbounded));
        let bytes: usize = (0..page.count())
            .map(|index| page.suffix(index).len())
            .sum();
        assert!(bytes <= PAGE_BYTES);
        page.saved_bytes(0..page.count());
        for (_, long) in page.long_values() {
            assert_eq!(
                long.before().len() + long.copied().len(),
                long.beginning.len()
            );
            let mut payload = vec![0; long.encoded_len(&[])];
            long.encode(&[], &mut payload);
            assert_eq!(
                LongValue::decode(&payload, long.checksum.is_some()),
                Some(long)
            );
        }
    } else {
        return;
    }
    page.own_sums();
    let used = page.used();
    let prefix_len = page.prefix_len();
    page.rebuild(prefix_len);
    assert_eq!(page.used(), used);
    page.remove_cells(0..page.count() / 2);
    assert!(page.count() == 0 || validate(page).is_ok());
}
