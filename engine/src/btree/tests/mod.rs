//! Unit tests of the B+tree's pages, free map and reader pins. `engine/tests/btree` tests the whole
//! store.

mod free_map;
mod golden;
mod headers;
#[cfg(loom)]
mod models;
#[cfg(loom)]
mod models_of_updates;
mod pages;
mod readers;

use super::page::{Kind, NewCell, TreePage};
use super::write::try_insert;

/// An empty leaf with a prefix.
fn leaf(prefix: &[u8]) -> TreePage {
    let mut page = TreePage::zeroed();
    page.format(Kind::Leaf, 0);
    page.set_prefix((prefix, &[]));
    page
}

fn insert(page: &mut TreePage, key: &[u8], value: &[u8]) -> bool {
    let cell = NewCell {
        key,
        payload: value,
        overflow: false,
        has_checksum: false,
    };
    match page.find(key) {
        Ok(_) => false,
        Err(index) => try_insert(page, index, &cell),
    }
}
