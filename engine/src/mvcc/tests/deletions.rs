//! Large deletions: a store that defers the per-key work returns the same bytes as a store that
//! does it immediately.

use std::borrow::Cow;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use varve_types::{
    Command, CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, NodePut,
    PutRequest, RangeRequest, RequestOp, TxnRequest,
};

use super::engines::Engine;
use super::{Bench, all, copy, put};
use crate::backend::{self, Applied, Bounds, Direction, Read, Snapshot, TreeId, Visitor};
use crate::conformance::Random;
use crate::engines::memory;
use crate::layered::Upkeep;
use crate::mvcc::deletion::KEYS_READ;
use crate::mvcc::deletion::{DeletionLimits, announcement};
use crate::mvcc::error::MvccError;
use crate::mvcc::events::LiveEvents;
use crate::mvcc::keys::STATE;
use crate::mvcc::layers::StoredSnapshot;
use crate::mvcc::options::BatchOptions;
use crate::mvcc::snapshot::ORDER;
use crate::mvcc::state::MvccState;
use crate::mvcc::view::View;
use crate::mvcc::{DEAD, LATEST, META, UNDO_LOG};

const KEYS: usize = 60;
const EVERYTHING: Bounds<'static> = (Bound::Unbounded, Bound::Unbounded);

type Entries = Vec<(Vec<u8>, Vec<u8>)>;

/// Returns the first `most` entries of a scan.
fn entries(
    read: &dyn Read,
    tree: TreeId,
    direction: Direction,
    bounds: Bounds<'_>,
    most: usize,
) -> Entries {
    let mut entries = Vec::new();
    let visit = &mut |key: &[u8], value: &[u8]| {
        entries.push((key.to_vec(), value.to_vec()));
        if entries.len() < most {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    };
    read.scan(tree, bounds, direction, visit).unwrap();
    entries
}

fn assert_same_trees(plain: &dyn Read, late: &dyn Read, random: &mut Random) {
    for tree in ORDER {
        let expected = entries(plain, tree, Direction::Forward, EVERYTHING, usize::MAX);
        assert!(entries(late, tree, Direction::Forward, EVERYTHING, usize::MAX) == expected);
        let mut keys: Vec<_> = expected.into_iter().map(|(key, _)| key).collect();
        keys.extend((0..8).map(|_| [&[0; 7][..], &[1], &key(random)].concat()));
        if matches!(tree, LATEST | DEAD) {
            keys.extend((0..8).map(|_| key(random)));
        }
        let some = keys[random.below(keys.len())].as_slice();
        assert_eq!(
            late.get(tree, some).unwrap(),
            plain.get(tree, some).unwrap()
        );
        let mut ends = [(); 2].map(|()| keys[random.below(keys.len())].as_slice());
        ends.sort_unstable();
        let bounds = ends.map(|key| match random.below(5) {
            0 => Bound::Unbounded,
            1 | 2 => Bound::Included(key),
            _ => Bound::Excluded(key),
        });
        let bounds = bounds.into();
        let most = 1 + random.below(40);
        for direction in [Direction::Forward, Direction::Backward] {
            let [plain, late] =
                [plain, late].map(|read| entries(read, tree, direction, bounds, most));
            assert!(plain == late, "{tree:?} {direction:?} {bounds:?}");
        }
        let [plain, late] = [plain, late].map(|read| read.sums(tree, bounds).unwrap());
        assert_eq!(plain.entries, late.entries, "{tree:?} {bounds:?}");
        assert!(plain.bytes == late.bytes || matches!(tree, DEAD | UNDO_LOG));
    }
}

fn key(random: &mut Random) -> Vec<u8> {
    let ending = ["", "", "", "\0", "/", "/x"][random.below(6)];
    format!("{:02}{ending}", random.below(KEYS)).into_bytes()
}

fn announce(delete: DeleteRangeRequest<'_>) -> Command<'_> {
    Command::Txn(TxnRequest {
        failure: vec![RequestOp::DeleteRange(delete)],
        ..TxnRequest::default()
    })
}

/// Returns a command on the two keys `low` and `high`, where `low <= high`.
fn command<'a>(random: &mut Random, [low, high]: &'a [Vec<u8>; 2], revision: i64) -> Command<'a> {
    let delete = DeleteRangeRequest {
        key: low,
        range_end: [&high[..], &high[..], b"\0", b""][random.below(4)],
        prev_kv: random.below(2) == 0,
        ..DeleteRangeRequest::default()
    };
    let id = 1 + random.below(4) as i64;
    let put = PutRequest {
        key: [low, high][random.below(2)],
        value: &[7; 5000][..[0, 1, 20, 20, 300, 5000][random.below(6)]],
        lease: [0, id][random.below(2)],
        prev_kv: true,
        node: NodePut {
            ttl: i64::from(id == 4),
            ..NodePut::default()
        },
        ..PutRequest::default()
    };
    let put = match put.lease {
        0 => PutRequest {
            node: NodePut::default(),
            ..put
        },
        _ => put,
    };
    match random.below(60) {
        0 | 1 => Command::DeleteRange(delete),
        2..=5 => announce(delete),
        6 => Command::Txn(TxnRequest {
            success: vec![
                RequestOp::DeleteRange(delete),
                RequestOp::Put(PutRequest { key: high, ..put }),
                RequestOp::Range(all()),
                RequestOp::Range(RangeRequest { revision, ..all() }),
            ],
            ..TxnRequest::default()
        }),
        7..=9 => Command::LeaseGrant(LeaseGrantRequest { id: id % 4, ttl: 9 }),
        10 => Command::LeaseRevoke(LeaseRevokeRequest { id }),
        11 => Command::Compaction(CompactionRequest {
            revision: revision - random.below(20) as i64,
            physical: false,
        }),
        _ => Command::Put(put),
    }
}

fn has_pieces(bench: &Bench) -> bool {
    bench.view().state().has_pieces
}

fn tidy(bench: &mut Bench, now: Instant) -> bool {
    let upkeep = &mut Upkeep::default();
    bench.store.tidy(upkeep, now, false).unwrap()
}

/// Writes some deletion pieces (range tombstones) out, and removes no history.
fn sweep(bench: &mut Bench) {
    bench.store.keep_from(0);
    bench.compact_step(4);
    bench.store.keep_from(i64::MAX);
}

/// Removes all compacted history, and checks the stores after each step.
fn remove_history(benches: [&mut Bench; 2], random: &mut Random) {
    for bench in benches {
        while bench.view().compaction_pending() {
            bench.compact_step(1 + random.below(30));
            bench.check();
        }
    }
}

/// Applies some commands to both stores as one batch, which is sometimes dropped.
fn apply_to_both(plain: &mut Bench, late: &mut Bench, random: &mut Random) {
    let applied = [plain.next(), late.next()][0];
    let mut batches =
        [plain, late].map(|bench| bench.store.begin(BatchOptions::default()).unwrap());
    for _ in 0..=random.below(12) {
        let mut keys = [key(random), key(random)];
        keys.sort();
        let command = command(random, &keys, batches[0].revision());
        let [plain, late] = batches.each_mut().map(|txn| txn.apply(&command).unwrap());
        assert!(plain == late, "{command:?}");
    }
    if random.below(20) > 0 {
        let [plain, late] = batches.map(|txn| txn.publish(applied).unwrap());
        assert_eq!(plain.leases, late.leases);
    }
}

/// Applies random batches to a store that defers deletions and to one that does not, and compares
/// their trees. Returns the number of states that had deletion pieces (range tombstones).
fn compare(mut engine: Engine, seed: u64) -> usize {
    println!("seed {seed}");
    let random = &mut Random::new(seed);
    let limits = DeletionLimits {
        piece_keys: 1 + random.below(6) as u32,
        pieces_at_once: random.below(2) as u32,
    };
    let mut plain = Bench::on(Engine::new(memory::NAME).backend());
    let mut late = Bench::on(engine.backend());
    let mut with_pieces = 0;
    for _ in 0..60 {
        late.store.limit_deletions(limits);
        apply_to_both(&mut plain, &mut late, random);
        while late.store.survey_pending() {
            tidy(&mut late, Instant::now());
        }
        match random.below(20) {
            0 | 1 if has_pieces(&late) => sweep(&mut late),
            0..=3 => remove_history([&mut plain, &mut late], random),
            4 => {
                drop(late);
                engine = engine.reopen();
                late = Bench::on(engine.backend());
            }
            _ => {}
        }
        with_pieces += usize::from(has_pieces(&late));
        assert!(!has_pieces(&plain));
        assert_same_trees(plain.view().read(), late.view().read(), random);
    }
    let copied = Engine::new(memory::NAME).backend();
    copy(late.view(), copied.clone().into(), 700).unwrap();
    assert_same_trees(plain.view().read(), &*copied.snapshot().unwrap(), random);
    while has_pieces(&late) {
        sweep(&mut late);
    }
    let stored = engine.backend().snapshot().unwrap();
    assert_same_trees(plain.view().read(), &*stored, random);
    assert_eq!(stored.sums(TreeId(7), EVERYTHING).unwrap().entries, 0);
    with_pieces
}

#[test]
fn a_deferred_deletion_reads_like_an_immediate_one_on_every_engine() {
    let seeds = std::env::var("VARVE_DELETION_SEEDS").map_or(20, |seeds| seeds.parse().unwrap());
    let mut with_pieces = 0;
    for seed in 0..seeds {
        for engine in Engine::all() {
            with_pieces += compare(engine, seed);
        }
    }
    assert!(with_pieces as u64 > 20 * seeds, "{with_pieces}");
}

const MANY: u64 = 5000;

fn filled() -> Bench {
    let mut bench = Bench::new();
    let applied = bench.next();
    let mut txn = bench.store.begin(BatchOptions::default()).unwrap();
    for number in 0..MANY {
        let key = format!("k{number:04}");
        txn.apply(&Command::Put(put(&key, "v"))).unwrap();
    }
    txn.publish(applied).unwrap();
    bench
}

fn deletion(key: &'static str, range_end: &'static str) -> DeleteRangeRequest<'static> {
    DeleteRangeRequest::new(key.as_bytes(), range_end.as_bytes())
}

fn stored_tombstones(bench: &Bench) -> u64 {
    let stored = bench.store.backend().snapshot().unwrap();
    stored.sums(DEAD, EVERYTHING).unwrap().entries
}

#[test]
fn a_range_deletion_prepared_in_advance_touches_few_keys_and_writes_most_tombstones_in_steps() {
    let mut bench = filled();
    let now = Instant::now();
    let delete = Command::DeleteRange(deletion("k", "l"));
    let announced = announcement(&delete, || bench.view()).unwrap();
    assert_eq!(bench.apply(&announced).revision, MANY as i64 + 1);
    while tidy(&mut bench, now) {}
    bench.put("k2000", "replaced");
    bench.put("k3000+", "added");
    bench.delete("k4000");

    KEYS_READ.set(0);
    let applied = bench.next();
    let options = BatchOptions {
        collect_events: true,
        ..BatchOptions::default()
    };
    let mut txn = bench.store.begin(options).unwrap();
    let revision = txn.apply(&delete).unwrap().revision;
    let events = txn.publish(applied).unwrap().events;
    assert_eq!((KEYS_READ.get(), stored_tombstones(&bench)), (0, 1 + 1024));
    assert!(matches!(
        events,
        LiveEvents::ReadFromStore { first, last } if (first, last) == (revision, revision)
    ));
    assert_eq!((bench.dump(0), bench.view().hash()), (String::new(), 0));
    assert_eq!(
        bench.events_from(revision, true).unwrap().len() as u64,
        MANY
    );

    bench.put("k4500", "again");
    assert_eq!(stored_tombstones(&bench), 1 + 1024, "no other key is moved");
    bench.compact_step(1);
    while has_pieces(&bench) {
        let before = stored_tombstones(&bench);
        bench.compact_step(1000);
        assert!(stored_tombstones(&bench) - before < 1000 + 256);
    }
    assert_eq!(stored_tombstones(&bench), MANY);
    assert_eq!(bench.dump(0), "k4500=again");
}

/// Counts the entries that are read.
struct Counting(Arc<dyn Snapshot>, Arc<AtomicU64>);

impl Read for Counting {
    fn get(&self, tree: TreeId, key: &[u8]) -> backend::Result<Option<Cow<'_, [u8]>>> {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.0.get(tree, key)
    }

    fn scan(
        &self,
        tree: TreeId,
        bounds: Bounds<'_>,
        direction: Direction,
        visit: &mut Visitor<'_>,
    ) -> backend::Result<()> {
        self.0.scan(tree, bounds, direction, &mut |key, value| {
            self.1.fetch_add(1, Ordering::Relaxed);
            visit(key, value)
        })
    }
}

impl Snapshot for Counting {
    fn applied(&self) -> Applied {
        self.0.applied()
    }
}

#[test]
fn reading_the_revision_before_a_deferred_deletion_takes_few_lookups_per_key() {
    let mut bench = filled();
    let revision = bench.revision();
    bench.delete_with(deletion("k", "l"));
    let stored = bench.store.backend().snapshot().unwrap();
    let reads = Arc::default();
    let counting = Arc::new(Counting(stored, Arc::clone(&reads)));
    let view = View::new(StoredSnapshot::bare(counting), *bench.view().state());
    let found = view.range(&RangeRequest { revision, ..all() }).unwrap();
    assert_eq!(found.kvs.len() as u64, MANY);
    assert!(reads.swap(0, Ordering::Relaxed) < 5 * MANY);
    assert!(view.get_at(b"k4090", revision, |_| ()).unwrap().is_some());
    assert!(reads.load(Ordering::Relaxed) < 5);
}

#[test]
fn only_large_range_deletions_are_prepared_in_advance_and_an_unused_preparation_expires() {
    let mut bench = filled();
    let now = Instant::now();
    let of = |command: Command<'static>| announcement(&command, || bench.view());
    let nested = |delete| TxnRequest {
        success: vec![RequestOp::Txn(TxnRequest {
            success: vec![RequestOp::DeleteRange(delete)],
            ..TxnRequest::default()
        })],
        ..TxnRequest::default()
    };
    for few in [deletion("k", ""), deletion("k", "k1"), deletion("l", "k")] {
        assert!(of(Command::DeleteRange(few)).is_none());
        assert!(of(Command::Txn(nested(few))).is_none());
    }
    let many = deletion("k", "\0");
    assert_eq!(of(Command::Txn(nested(many))), Some(announce(many)));

    bench.apply(&announce(many));
    while tidy(&mut bench, now) {}
    tidy(&mut bench, now + Duration::from_secs(60));
    KEYS_READ.set(0);
    assert_eq!(bench.delete_with(many).deleted as u64, MANY);
    assert_eq!(KEYS_READ.get(), MANY - 1024);
    while tidy(&mut bench, now) {}
    assert_eq!(stored_tombstones(&bench), MANY);
}

#[test]
fn an_older_release_rejects_the_store_until_deferred_deletions_are_written_out() {
    let mut bench = filled();
    let decoded = |bench: &Bench| {
        let stored = bench.store.backend().snapshot().unwrap();
        MvccState::decode(&stored.get(META, STATE).unwrap().unwrap())
    };
    bench.delete_with(deletion("k", "l"));
    let refused = decoded(&bench);
    assert!(matches!(refused, Err(MvccError::Format { found: 4, .. })));
    while bench.compact_step(1000) {}
    assert_eq!(decoded(&bench).unwrap().revision, bench.revision());
}
