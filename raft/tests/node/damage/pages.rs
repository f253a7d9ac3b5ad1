//! Sorts the pages of a store's last checkpoint by their kind, and damages them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use varve_engine::btree::inspect::{Inspector, Payload};
use varve_engine::btree::page::PAGE_BYTES;
use varve_engine::disk::frozen::FrozenDisk;

const PAGE: u64 = PAGE_BYTES as u64;

/// The offsets at which a meta page names the first page of each chain.
const CHAINS: [(&str, u64); 3] = [
    ("free map", 56),
    ("table of segments", 256),
    ("second copies", 488),
];

pub(super) type Kinds = BTreeMap<String, BTreeSet<u64>>;

/// Returns the pages of each kind. `trees` are the names of the trees.
pub(super) fn kinds(path: &Path, trees: [&str; 8]) -> Kinds {
    let file = File::open(path).unwrap();
    let word = |offset| {
        let mut bytes = [0; 8];
        file.read_exact_at(&mut bytes, offset).unwrap();
        u64::from_le_bytes(bytes)
    };
    let mut kinds = Kinds::from([("meta page".to_owned(), [0, 1].into())]);
    let mut add = |kind: &str, page| kinds.entry(kind.to_owned()).or_default().insert(page);
    for (kind, offset) in CHAINS {
        let mut page = word(offset);
        while page != 0 {
            add(kind, page);
            page = word(page * PAGE + 32);
        }
    }
    add("free map", word(word(56) * PAGE + 40));
    let inspector = Inspector::open(&FrozenDisk, path).unwrap();
    for (tree, name) in (0..).zip(trees) {
        let mut left = Vec::from_iter(Some(word(64 + 24 * tree)).filter(|root| *root != 0));
        while let Some(number) = left.pop() {
            let page = inspector.page(number).unwrap();
            match page.header.level {
                0 => add(&format!("leaf of {name}"), number),
                _ => add("branch", number),
            };
            for (_, payload) in page.slots {
                match payload {
                    Payload::Child { page, .. } => left.push(page),
                    Payload::Run { page, .. } if name == "META" => drop(add("run of META", page)),
                    Payload::Run { page, .. } => drop(add("values", page)),
                    Payload::Inline(_) => {}
                }
            }
        }
    }
    kinds
}

pub(super) fn flip(path: &Path, page: u64, bit: usize) {
    let file = File::options().read(true).write(true).open(path).unwrap();
    let offset = page * PAGE + bit as u64 / 8;
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[byte[0] ^ 1 << (bit % 8)], offset)
        .unwrap();
}

/// Flips a bit near the end of each stored copy of `value`.
pub(super) fn flip_within(path: &Path, value: &[u8]) {
    let end = &value[value.len() - 32..];
    let mut bytes = std::fs::read(path).unwrap();
    let mut copies = 0;
    while let Some(at) = bytes.windows(end.len()).position(|it| it == end) {
        bytes[at] ^= 1;
        copies += 1;
    }
    assert!(copies > 0);
    std::fs::write(path, bytes).unwrap();
}

pub(super) fn zero(path: &Path, page: u64) {
    let file = File::options().write(true).open(path).unwrap();
    file.write_all_at(&[0; PAGE_BYTES], page * PAGE).unwrap();
}

/// Returns the leaf with the lowest keys of `tree`.
pub(super) fn first_leaf(path: &Path, tree: usize) -> u64 {
    let inspector = Inspector::open(&FrozenDisk, path).unwrap();
    let mut number = inspector.tree(tree).unwrap().root;
    while let Payload::Child { page, .. } = inspector.page(number).unwrap().slots[0].1 {
        number = page;
    }
    number
}
