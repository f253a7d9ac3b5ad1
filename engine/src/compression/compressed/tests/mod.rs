mod damage;
mod shared;
mod sweeps;

use std::path::Path;

use super::*;
use crate::backend::{ALL_KEYS, Applied, Keep, Unerased, VacuumExtent};
use crate::btree::{Btree, Options};
use crate::disk::SimDisk;
use crate::disk::sim::Rng;
use crate::engines::memory::Memory;
use crate::layered::{LayeredBatch, LayeredStore};
use crate::threads::lock;
use crate::tuning::MAX_BASE_BYTES;

const NEWEST: TreeId = TreeId(1);
const HISTORY: TreeId = TreeId(3);

/// A storage engine, and the compression layer in front of it.
struct Bench {
    engine: Arc<dyn Backend>,
    store: LayeredStore,
}

impl Bench {
    fn on(engine: Arc<dyn Backend>, compression: Compression) -> Self {
        Self::tagged(engine, compression, None)
    }

    fn tagged(engine: Arc<dyn Backend>, compression: Compression, tag: Option<Tag>) -> Self {
        let store = LayeredStore::tagged(engine.clone(), compression, tag).unwrap();
        Self { engine, store }
    }

    fn layer(&self) -> &CompressedStore {
        self.store.compression().unwrap()
    }

    fn new(compression: Compression) -> Self {
        let options = Options { map_bytes: 1 << 28 };
        let tree = Btree::open(&SimDisk::new(), Path::new("/store"), options);
        Self::on(Arc::new(tree.unwrap()), compression)
    }

    /// Returns a new compression layer on the same engine, with empty caches as after a restart.
    fn reopened(&self) -> Self {
        Self::tagged(
            self.engine.clone(),
            Compression::Dense,
            self.layer().layer.codec.tag,
        )
    }

    fn put(&self, key: &[u8], value: &[u8]) {
        change(&self.store, |batch| batch.put(NEWEST, key, value).unwrap());
    }

    fn get(&self, key: &[u8]) -> Result<Vec<u8>> {
        let snapshot = self.store.snapshot()?;
        Ok(snapshot.get(NEWEST, key)?.unwrap().into_owned())
    }

    fn stored(&self, tree: TreeId, key: &[u8]) -> Vec<u8> {
        let snapshot = self.engine.snapshot().unwrap();
        snapshot.get(tree, key).unwrap().unwrap().into_owned()
    }

    /// Puts two versions, so that the first becomes a base.
    fn put_with_base(&self, key: &[u8], value: &[u8]) {
        self.put(key, value);
        self.put(key, value);
    }

    /// Puts a version, and moves the former one to the entry `kept` of the history.
    fn update(&self, key: &[u8], value: &[u8], kept: &[u8]) {
        let keep = Keep {
            tree: HISTORY,
            key: kept,
            head: b"",
        };
        change(&self.store, |batch| {
            batch
                .put_with(NEWEST, key, value, Put::Keeping(keep))
                .unwrap();
        });
    }

    /// Returns the number of bases, also of shared ones.
    fn bases(&self) -> u64 {
        let bounds = (shared_bases::KEYS.0, Bound::Unbounded);
        let snapshot = self.engine.snapshot().unwrap();
        snapshot.sums(OWN_TREE, bounds).unwrap().entries
    }

    /// Runs a sweep that only removes unused bases.
    fn sweep(&self) {
        self.start_sweep();
        self.finish_vacuum();
    }

    fn start_sweep(&self) {
        lock(&self.layer().sweeps).is_requested = true;
    }

    fn step(&self) {
        change(&self.store, |batch| {
            batch.vacuum_step().unwrap();
        });
    }

    fn finish_vacuum(&self) {
        while self.store.vacuums() {
            self.step();
            self.store.checkpoint().unwrap();
        }
    }

    fn vacuum(&self) {
        self.store.start_vacuum(VacuumExtent::All);
        self.finish_vacuum();
    }
}

fn change(store: &LayeredStore, write: impl FnOnce(&mut LayeredBatch<'_>)) {
    let mut batch = store.begin().unwrap();
    write(&mut batch);
    batch.publish(Applied::default()).unwrap();
}

/// Returns `length` random bytes, each less than `symbols`.
fn noise(length: usize, symbols: u64, seed: u64) -> Vec<u8> {
    let mut rng = Rng::new(seed);
    Vec::from_iter((0..length).map(|_| rng.below(symbols) as u8))
}

/// Returns a value that compresses to half, and resembles only those of its `kind`.
fn object(kind: u64, version: u64) -> Vec<u8> {
    let mut value = noise(1000, 16, kind).repeat(2);
    value[900..908].copy_from_slice(&version.to_le_bytes());
    value
}

#[test]
fn every_value_round_trips_and_a_peek_returns_its_first_bytes() {
    let mut values = vec![vec![], vec![127], vec![128], vec![131; 2000], vec![255]];
    for length in [
        191,
        192,
        1023,
        1024,
        5000,
        MAX_BASE_BYTES,
        MAX_BASE_BYTES + 1,
        MAX_PLAIN_BYTES + 1,
    ] {
        values.extend([
            noise(length, 4, 1),
            noise(length, 256, 1),
            vec![200; length],
        ]);
    }
    for compression in [Compression::Lz4, Compression::Dense] {
        let bench = Bench::new(compression);
        for value in &values {
            bench.put(b"key", value);
            assert!(bench.reopened().get(b"key").unwrap() == *value);
            let snapshot = bench.store.snapshot().unwrap();
            let peeked = snapshot.peek(NEWEST, b"key").unwrap().unwrap();
            assert!(peeked.length == value.len() && value.starts_with(&peeked.bytes));
            let stored = bench.stored(NEWEST, b"key").len();
            assert!(stored <= value.len() + 1 && value.len() <= stored * MAX_RATIO);
        }
    }
}

#[test]
fn lz4_is_used_only_for_long_values_that_shrink_by_at_least_an_eighth() {
    let is_taken = |zeroes, random| {
        let value = [vec![0; zeroes], noise(random, 256, 1)].concat();
        form::lz4(&[], &value).is_some()
    };
    assert!(is_taken(1024, 0) && is_taken(1200, 3800));
    assert!(!is_taken(1023, 0) && !is_taken(400, 3500));
}

#[test]
fn the_stored_length_of_a_value_depends_only_on_the_versions_of_its_key() {
    let lengths_beside = |kind| {
        let bench = Bench::new(Compression::Dense);
        (0..3).for_each(|version| bench.put(b"other", &object(kind, version)));
        [0, 1, 2].map(|version| {
            bench.put(b"key", &object(0, version));
            bench.stored(NEWEST, b"key").len()
        })
    };
    let lengths = lengths_beside(0);
    assert!(lengths[0] > 500 && lengths[2] < 50, "{lengths:?}");
    assert_eq!(lengths, lengths_beside(1));
}

#[test]
fn an_update_finds_the_base_of_its_key_after_a_restart_but_not_after_a_deletion() {
    let bench = Bench::new(Compression::Dense);
    bench.put_with_base(b"key", &object(0, 0));
    let bench = bench.reopened();
    bench.put(b"key", &object(0, 7));
    assert!(bench.stored(NEWEST, b"key").len() < 50);
    assert_eq!(bench.bases(), 1);
    change(&bench.store, |batch| {
        batch.delete(NEWEST, b"key").unwrap();
    });
    bench.put(b"key", &object(0, 7));
    assert!(bench.stored(NEWEST, b"key").len() > 500);
}

#[test]
fn incompressible_values_are_stored_unchanged_and_do_not_mark_the_store_as_compressed() {
    let bench = Bench::new(Compression::Dense);
    for seed in 0..500 {
        let value = [&[1], &noise(1000, [256, 95][seed as usize % 2], seed)[..]].concat();
        bench.put(b"key", &value);
        assert_eq!(bench.stored(NEWEST, b"key"), value);
    }
    assert!(!is_marked(&*bench.engine.snapshot().unwrap()).unwrap());
}

#[test]
fn an_update_of_a_value_that_compresses_badly_alone_is_still_a_delta() {
    let bench = Bench::new(Compression::Dense);
    let lengths = [0, 1, 2].map(|version| {
        bench.put(b"key", &[noise(500, 64, 1), vec![version]].concat());
        bench.stored(NEWEST, b"key").len()
    });
    assert!(lengths[0] == 501 && lengths[2] < 20, "{lengths:?}");
}

#[test]
fn a_value_needs_one_base_however_often_it_is_edited() {
    let bench = Bench::new(Compression::Dense);
    let mut value = object(0, 0);
    for round in 0..200 {
        let at = 50 + round % 19 * 100;
        value[at..at + 100].copy_from_slice(&noise(100, 16, round as u64 + 1));
        bench.put(b"key", &value);
    }
    assert!(bench.bases() > 20);
    bench.sweep();
    assert!(bench.bases() <= 1);
    assert_eq!(bench.reopened().get(b"key").unwrap(), value);
}

#[test]
fn a_shrunken_value_does_not_keep_a_base_of_over_four_times_its_length() {
    let bench = Bench::new(Compression::Dense);
    let long = noise(200_000, 16, 1);
    bench.put(b"key", &long);
    for length in [100_000, 51_000, 49_000] {
        bench.put(b"key", &long[..length]);
        bench.sweep();
        assert_eq!(bench.bases(), u64::from(length > 50_000));
    }
}

#[test]
fn lease_ttls_and_timestamps_are_never_mistaken_for_encoded_values() {
    use crate::mvcc::{LEASES, TIMES};
    for (tree, number) in [(LEASES, 129_i64), (LEASES, 200), (TIMES, 1_800_000_128)] {
        let number = number.to_le_bytes();
        let bench = Bench::new(Compression::Dense);
        bench.put(b"mark", &object(0, 0));
        change(&bench.engine.clone().into(), |batch| {
            batch.put(tree, b"before", &number).unwrap()
        });
        change(&bench.store, |batch| {
            batch.put(tree, b"after", &number).unwrap()
        });
        let read = bench.store.snapshot().unwrap();
        for key in [&b"before"[..], b"after"] {
            assert_eq!(*read.get(tree, key).unwrap().unwrap(), number);
            assert_eq!(bench.stored(tree, key), number);
        }
        bench.store.check().unwrap();
    }
}

#[test]
fn put_and_keep_moves_a_compressed_value_without_re_encoding_it() {
    for compression in [Compression::Lz4, Compression::Dense] {
        let bench = Bench::new(compression);
        let old = object(0, 0).repeat(5);
        bench.put(b"a", &old);
        let stored = bench.stored(NEWEST, b"a");
        for (from, key) in [(b"a", b"b"), (b"b", b"c")] {
            let keep = Keep {
                tree: NEWEST,
                key,
                head: key,
            };
            change(&bench.store, |batch| {
                batch
                    .put_with(NEWEST, from, b"\x82new", Put::Keeping(keep))
                    .unwrap();
            });
            assert_eq!(bench.get(from).unwrap(), b"\x82new");
        }
        bench.vacuum();
        assert_eq!(
            bench.reopened().get(b"c").unwrap(),
            [b"cb", &old[..]].concat()
        );
        let expected = [b"\x82\x01\0c\x82\x01\0b", &stored[..]].concat();
        assert_eq!(bench.stored(NEWEST, b"c"), expected);
    }
}

#[test]
fn compressed_values_delta_bases_and_the_counters_of_bases_encode_to_their_golden_bytes() {
    let bench = Bench::new(Compression::Lz4);
    for (value, stored) in [(&b"abc"[..], &b"abc"[..]), (b"\x80abc", b"\x81\x80abc")] {
        bench.put(b"key", value);
        assert_eq!(bench.stored(NEWEST, b"key"), stored);
    }
    bench.put(b"key", &[7; 2000]);
    let stored = bench.stored(NEWEST, b"key");
    assert_eq!(stored[..3], [128, 0xd0, 0x0f], "form, and 2000 in LEB128");
    assert_eq!(
        lz4_flex::block::decompress(&stored[3..], 2000).unwrap(),
        [7; 2000]
    );

    let bench = Bench::new(Compression::Dense);
    bench.put(b"key", &[7; 2000]);
    let base = bench.stored(NEWEST, b"key");
    assert_eq!(base[..4], [132, 0xd0, 0x0f, 1], "form, length and id");
    let block = lz4_flex::block::decompress(&base[4..], 2000);
    assert_eq!(block.unwrap(), [7; 2000]);
    bench.update(b"key", &[7; 2000], b"former");
    assert_eq!(bench.stored(OWN_TREE, b"f\0\0\0\0\0\0\0\x01"), base);
    let fields = [0xd0, 0x0f, 1, 0xd0, 0x0f];
    // An empty literal, a copy of 2000 bytes, and an empty literal.
    let former = [&[130, 0, 0, 135], &fields[..], &[0, 0xa0, 0x1f, 0]].concat();
    assert_eq!(bench.stored(HISTORY, b"former"), former);
    // A literal of 8 bytes, a copy of 1992, and an empty literal.
    let new = [&[134], &fields[..], &[8], &[7; 8], &[0x90, 0x1f, 0]].concat();
    assert_eq!(bench.stored(NEWEST, b"key"), new);
    let ledger = [2, 0, base.len() as u64, 0].map(u64::to_le_bytes).concat();
    let ledger = [ledger, vec![1]].concat();
    assert_eq!(bench.stored(OWN_TREE, b"compressed values"), ledger);

    let long = noise(5000, 16, 1);
    bench.put(b"long", &long);
    let stored = bench.stored(NEWEST, b"long");
    assert_eq!(stored[..4], [133, 0x88, 0x27, 2]);
    assert_eq!(zstd::decode_all(&stored[4..]).unwrap(), long);
}

#[test]
fn an_encoded_value_with_an_invalid_length_or_header_is_rejected() {
    for bytes in 3..=10 {
        let padded = [&[0xd0, 0x8f], &vec![0x80; bytes - 3][..], &[0]].concat();
        assert_eq!(
            form::split_length(&padded).is_some(),
            bytes <= 4,
            "{bytes} bytes"
        );
    }
    for claim in [
        &[128_u8, 0xff, 0xff, 0xff, 0x7f, 1, 2][..],
        &[131, 0xff, 0xff, 0xff, 0x7f, 1, 0, 0, 0, 0, 0],
        &[128, 5, 0x50, 1, 2, 3, 4, 5],
        &[130, 1],
        &[130, 2, 0, 1],
        &[131],
        &[132],
        &[134, 1, 1],
        &[136],
    ] {
        assert!(form::parse(claim, |_| ()).is_none(), "{claim:?}");
    }
}

#[test]
fn no_change_of_a_stored_form_reaches_another_key_or_causes_a_panic() {
    for seed in fuzz::seeds() {
        assert!(fuzz::read_values(&seed));
        for at in 1..seed.len() {
            fuzz::read_values(&seed[..at]);
            for bit in [1, 0x80] {
                let mut changed = seed.clone();
                changed[at] ^= bit;
                fuzz::read_values(&changed);
            }
        }
    }
}

#[test]
fn the_check_names_the_key_lost_to_a_corrupt_base_and_it_can_be_overwritten() {
    let bench = Bench::new(Compression::Dense);
    bench.put_with_base(b"one", &object(0, 0));
    bench.put_with_base(b"two", &object(0, 0));
    change(&bench.engine.clone().into(), |batch| {
        batch.put(OWN_TREE, &bases::key_of(1), b"\x84bad").unwrap()
    });
    let error = bench.store.check().unwrap_err().to_string();
    for part in ["1 values", "\"one\"", "base 1 is invalid"] {
        assert!(error.contains(part) && !error.contains("two"), "{error}");
    }
    let bench = bench.reopened();
    bench.put(b"one", &object(0, 1));
    bench.store.check().unwrap();
}

#[test]
fn no_value_refers_to_a_cached_base_after_a_check_or_a_read_has_found_damage() {
    let discoveries: [fn(&Bench); 2] = [
        |bench| _ = bench.store.check().unwrap_err(),
        |bench| _ = bench.get(b"cold").unwrap_err(),
    ];
    for discover in discoveries {
        let bench = Bench::on(Arc::new(Memory::new()), Compression::Dense);
        bench.put_with_base(b"cold", &object(0, 0));
        let bench = bench.reopened();
        bench.put_with_base(b"cached", &object(1, 0));
        for key in [1, 2].map(bases::key_of) {
            change(&bench.engine.clone().into(), |batch| {
                batch.put(OWN_TREE, &key, b"\x84bad").unwrap()
            });
        }
        discover(&bench);
        for key in [&b"cached"[..], b"new"] {
            bench.put(key, &object(1, 1));
            assert_eq!(bench.reopened().get(key).unwrap(), object(1, 1));
        }
    }
}

#[test]
fn the_id_of_a_value_in_an_aborted_batch_is_not_reused() {
    let bench = Bench::new(Compression::Dense);
    let mut dropped = bench.store.begin().unwrap();
    dropped.put(NEWEST, b"key", &object(0, 0)).unwrap();
    drop(dropped);
    let plain = noise(2000, 64, 1);
    bench.put_with_base(b"key", &plain);
    assert_eq!(bench.bases(), 1);
    assert_eq!(bench.get(b"key").unwrap(), plain);
}

#[test]
fn a_long_update_is_a_delta_only_in_a_store_without_history() {
    let first = noise(5000, 16, 1);
    let second = [&first[..4000], &noise(1000, 16, 2)].concat();
    for (tag, bases) in [(None, 0), (Some([7; 16]), 1)] {
        let bench = Bench::tagged(
            Bench::new(Compression::None).engine,
            Compression::Dense,
            tag,
        );
        bench.put(b"key", &first);
        bench.put(b"key", &second);
        assert_eq!(bench.bases(), bases);
        assert_eq!(bench.reopened().get(b"key").unwrap(), second);
    }
}
