//! Reads and writes the files of bbolt, the database of etcd.
//!
//! A file consists of pages. Pages 0 and 1 are two copies of the *meta* record, and the valid one
//! with the higher transaction id counts. It names the root page of a B+tree whose entries are
//! buckets. Each bucket is a B+tree, too. A small bucket is stored inline, with its only page
//! inside its entry. A page with a long entry also occupies the following overflow pages. All
//! numbers are little-endian.
//!
//! | part | fields |
//! |---|---|
//! | page header | `id u64, kind u16, count u16, overflow pages u32` |
//! | branch element | `position u32, key length u32, child u64` |
//! | leaf element | `is bucket u32, position u32, key length u32, value length u32` |
//! | bucket | `root page u64, sequence u64`, then the page itself if the root page is 0 |
//! | meta | `magic u32, version u32, page size u32, flags u32, root u64, sequence u64, free list u64, end u64, transaction u64, checksum u64` |
//!
//! Positions count from the start of their element. The checksum is FNV-1a over the fields before it.
//!
//! Source: `internal/common/page.go` and `internal/common/meta.go` of `etcd-io/bbolt`.

mod reader;
mod writer;

pub(crate) use reader::Database;
pub(crate) use writer::{BoltWriter, BucketWriter};

const MAGIC: u32 = 0xed0c_daed;
const VERSION: u32 = 2;

const HEADER_BYTES: usize = 16;
const META_BYTES: usize = 64;
/// Size in bytes of an element header in a bbolt page, the same for branches and leaves.
const ELEMENT_BYTES: usize = 16;
/// Size in bytes of a bbolt bucket header. The page of an inline bucket follows it.
const BUCKET_BYTES: usize = 16;

const BRANCH: u16 = 1;
const LEAF: u16 = 2;
const META: u16 = 4;
const FREE_LIST: u16 = 16;

/// The flag bit of a bbolt leaf element whose value is a bucket.
const IS_BUCKET: u32 = 1;

/// The fields of the meta record that matter here.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Meta {
    page_bytes: u32,
    /// The root page of the tree of buckets.
    root: u64,
    free_list: u64,
    /// The number of pages in use.
    pages: u64,
    transaction: u64,
}

/// Number of bytes at the start of a file that show whether it is a bbolt database.
pub(crate) const START_BYTES: usize = HEADER_BYTES + 4;

/// Returns whether a file that starts with these bytes is a database, intact or not.
pub(crate) fn is_database(start: &[u8]) -> bool {
    u32_at(start, HEADER_BYTES) == Some(MAGIC)
}

fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_le_bytes(bytes.get(at..at + 2)?.try_into().ok()?))
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(bytes.get(at..at + 4)?.try_into().ok()?))
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(bytes.get(at..at + 8)?.try_into().ok()?))
}

fn checksum(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

impl Meta {
    /// Reads the meta record after a page header. Returns `None` if it is missing or corrupt.
    fn decode(bytes: &[u8]) -> Option<Self> {
        let fields = bytes.get(..META_BYTES)?;
        let is_valid = u32_at(fields, 0)? == MAGIC
            && u32_at(fields, 4)? == VERSION
            && u64_at(fields, 56)? == checksum(&fields[..56]);
        is_valid.then_some(Self {
            page_bytes: u32_at(fields, 8)?,
            root: u64_at(fields, 16)?,
            free_list: u64_at(fields, 32)?,
            pages: u64_at(fields, 40)?,
            transaction: u64_at(fields, 48)?,
        })
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(META_BYTES);
        for field in [MAGIC, VERSION, self.page_bytes, 0] {
            out.extend_from_slice(&field.to_le_bytes());
        }
        for field in [self.root, 0, self.free_list, self.pages, self.transaction] {
            out.extend_from_slice(&field.to_le_bytes());
        }
        out.extend_from_slice(&checksum(&out).to_le_bytes());
        out
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};
    use std::path::Path;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_damaged_meta_record_is_refused() {
        let meta = Meta {
            page_bytes: 4096,
            root: 7,
            free_list: 2,
            pages: 9,
            transaction: 1,
        };
        let mut bytes = meta.encode();
        assert_eq!(Meta::decode(&bytes), Some(meta));
        for at in 0..META_BYTES {
            bytes[at] ^= 1;
            assert_eq!(Meta::decode(&bytes), None, "{at}");
            bytes[at] ^= 1;
        }
    }

    fn entries(database: &Database, bucket: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut cursor = database.bucket(bucket).unwrap().unwrap();
        let mut entries = Vec::new();
        while let Some((key, value)) = cursor.entry().unwrap() {
            entries.push((key.to_vec(), value.to_vec()));
            cursor.advance().unwrap();
        }
        entries
    }

    #[test]
    fn buckets_written_to_a_bbolt_file_are_read_back_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        // Enough entries for a tree of three levels. Some values are longer than a page.
        let large: Vec<_> = (0..30_000_u64)
            .map(|number| {
                let length = if number % 1000 == 7 {
                    10_000
                } else {
                    number % 90
                };
                (
                    number.to_be_bytes().to_vec(),
                    vec![number as u8; length as usize],
                )
            })
            .collect();
        let small = vec![(b"a".to_vec(), b"".to_vec())];
        let mut writer = BoltWriter::new(std::fs::File::create(&path).unwrap()).unwrap();
        for (name, content) in [
            ("large", &large),
            ("a small one", &small),
            ("empty", &vec![]),
        ] {
            let mut bucket = writer.bucket(name.as_bytes());
            for (key, value) in content {
                bucket.put(key, value).unwrap();
            }
            bucket.finish().unwrap();
        }
        writer.finish().unwrap();
        let database = Database::open(&path).unwrap();
        assert_eq!(entries(&database, b"large"), large);
        assert_eq!(entries(&database, b"a small one"), small);
        assert_eq!(entries(&database, b"empty"), []);
        assert!(database.bucket(b"missing").unwrap().is_none());
    }

    /// Returns the number of children of each non-root branch, and the total number of entries in
    /// the leaves.
    fn counts(path: &Path) -> (Vec<usize>, usize) {
        let bytes = std::fs::read(path).unwrap();
        let field = |page: usize, at: usize| u16_at(&bytes, page * 4096 + at).unwrap();
        let mut branches = BTreeMap::new();
        let mut children = BTreeSet::new();
        let mut entries = 0;
        let mut page = 3;
        while page * 4096 < bytes.len() {
            let count = usize::from(field(page, 10));
            match field(page, 8) {
                LEAF => entries += count,
                _ => {
                    let child = |number| page * 4096 + HEADER_BYTES + number * ELEMENT_BYTES + 8;
                    let below = (0..count).map(|number| u64_at(&bytes, child(number)).unwrap());
                    children.extend(below);
                    branches.insert(page as u64, count);
                }
            }
            page += 1 + u32_at(&bytes, page * 4096 + 12).unwrap() as usize;
        }
        branches.retain(|page, _| children.contains(page));
        (branches.into_values().collect(), entries)
    }

    proptest! {
        /// bbolt panics when it merges a page whose parent has no other child.
        #[test]
        fn every_branch_page_of_a_written_bbolt_file_has_at_least_two_children(
            count in 0..400_usize,
            key_bytes in 2..1500_usize,
            value_bytes in prop::collection::vec(prop_oneof![Just(0), 0..300_usize, 2000..9000_usize], 1..5),
        ) {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().join("db");
            let mut writer = BoltWriter::new(std::fs::File::create(&path).unwrap()).unwrap();
            let mut bucket = writer.bucket(b"keys");
            let mut content = Vec::new();
            for number in 0..count {
                let mut key = (number as u16).to_be_bytes().to_vec();
                key.resize(key_bytes, b'k');
                let value = vec![b'v'; value_bytes[number % value_bytes.len()]];
                bucket.put(&key, &value).unwrap();
                content.push((key, value));
            }
            bucket.finish().unwrap();
            writer.finish().unwrap();
            let (branches, found) = counts(&path);
            prop_assert!(branches.iter().all(|count| *count >= 2), "{branches:?}");
            // The extra entry is the bucket itself.
            prop_assert_eq!(found, count + 1);
            prop_assert_eq!(entries(&Database::open(&path).unwrap(), b"keys"), content);
        }
    }

    #[test]
    fn under_a_tenth_of_a_written_bbolt_file_is_overhead_at_any_value_size() {
        for size in [1000, 1400, 2048, 3000, 4096, 9000] {
            let mut writer = BoltWriter::new(tempfile::tempfile().unwrap()).unwrap();
            let mut bucket = writer.bucket(b"keys");
            for number in 0..1000_u64 {
                bucket.put(&number.to_be_bytes(), &vec![0; size]).unwrap();
            }
            bucket.finish().unwrap();
            let (_, length) = writer.finish().unwrap();
            let content = 1000 * (ELEMENT_BYTES + 8 + size) as u64;
            assert!(length * 9 / 10 < content, "{size}: {length}");
        }
    }

    #[test]
    fn missing_and_non_bbolt_files_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("db");
        let open = |path: &Path| Database::open(path).unwrap_err().to_string();
        assert!(open(&path).contains("No such file"));
        for content in [&b""[..], b"varvsnap", &[0; 10_000]] {
            std::fs::write(&path, content).unwrap();
            assert!(
                open(&path).contains("no database of etcd"),
                "{}",
                open(&path)
            );
        }
    }
}
