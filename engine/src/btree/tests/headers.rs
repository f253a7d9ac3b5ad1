//! Tests that a header in a leaf and the rest of its value are verified apart.

use std::path::Path;
use std::sync::Arc;

use crate::backend::{Applied, Backend, BatchHint, Header, Headers, TreeId};
use crate::btree::{Btree, Options};
use crate::disk::{Disk, OpenMode, SimDisk};

const TREE: TreeId = TreeId(1);
const HEADER: &[u8] = b"the header";

#[derive(Debug)]
struct FixedHeaders(Option<u32>);

impl Headers for FixedHeaders {
    fn header(&self, _: TreeId, _: &[u8], _: &[u8]) -> Option<Header> {
        Some(Header {
            bytes: HEADER.len(),
            plain_length: self.0,
        })
    }
}

/// Stores `rest` after a header, and changes the bytes `damaged`. Returns whether a peek and a get succeed.
fn reads(rest: &[u8], plain_length: Option<u32>, damaged: &[u8]) -> (bool, bool) {
    let disk = SimDisk::new();
    let path = Path::new("/store");
    let store = Btree::open(&disk, path, Options::default()).unwrap();
    let value = [HEADER, rest].concat();
    let mut batch = store.begin().unwrap();
    batch.hint(BatchHint::Headers(Arc::new(FixedHeaders(plain_length))));
    batch.put(TREE, b"key", &value).unwrap();
    batch.publish(Applied::default()).unwrap();
    let snapshot = store.snapshot().unwrap();
    assert_eq!(snapshot.get(TREE, b"key").unwrap().unwrap(), value);

    let file = disk.open(path, OpenMode::Existing).unwrap();
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_exact_at(&mut bytes, 0).unwrap();
    let offset = bytes.windows(damaged.len()).position(|it| it == damaged);
    disk.corrupt(path, offset.unwrap() as u64, 1).unwrap();
    (
        snapshot.peek(TREE, b"key").is_ok(),
        snapshot.get(TREE, b"key").is_ok(),
    )
}

#[test]
fn a_peek_fails_only_for_damage_in_the_leaf_and_a_get_for_any() {
    for plain_length in [None, Some(77)] {
        for (length, is_in_leaf) in [(20, true), (200, false), (20_000, false)] {
            let rest = vec![b'r'; length];
            assert_eq!(reads(&rest, plain_length, HEADER), (false, false));
            assert_eq!(reads(&rest, plain_length, &rest), (!is_in_leaf, false));
        }
    }
}
