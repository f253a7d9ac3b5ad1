//! How fast is the revisioned store on each engine: puts in batches of 1,000, reads at the newest
//! and at an old revision, scans, counts, and the replay of events for a watcher?
//!
//! ```text
//! cargo bench -p varve-bench --bench mvcc
//! cargo bench -p varve-bench --features engines --bench mvcc   # and LMDB, redb and fjall
//! ```

mod support;

use std::hint::black_box;
use std::ops::ControlFlow;

use criterion::{Criterion, criterion_group, criterion_main};
use support::{BATCH, applied, consume, folder, keys, open, pick, value};
use varve_bench::engines::data::Key;
use varve_bench::random::Random;
use varve_engine::backend;
use varve_engine::mvcc::{BatchOptions, CompactBudget, EventLimits, Revision, Store, View};
use varve_types::{Command, DeleteRangeRequest, KeyRange, PutRequest, RangeRequest};

/// Number of times each key is written before the measurement, so that the store has old revisions.
const VERSIONS: usize = 3;

fn put_batch<'k>(
    store: &mut Store,
    keys: impl Iterator<Item = &'k Key>,
    random: &mut Random,
    index: u64,
) {
    let mut batch = store.begin(BatchOptions::default()).expect("begin");
    for key in keys {
        let value = value(random);
        let put = PutRequest::new(key, &value);
        let reply = batch.apply(&Command::Put(put)).expect("apply");
        black_box(reply.result.expect("a put is never refused"));
    }
    black_box(batch.publish(applied(index)).expect("publish"));
}

fn bench_store(criterion: &mut Criterion) {
    let keys = keys();
    for engine in backend::names() {
        let folder = folder();
        let mut store = Store::open(open(engine, folder.path())).expect("open");
        let mut random = Random::new(1);
        let mut index = 0;
        for _ in 0..VERSIONS {
            for batch in keys.chunks(BATCH) {
                index += 1;
                put_batch(&mut store, batch.iter(), &mut random, index);
            }
        }
        store.backend().checkpoint().expect("checkpoint");
        let view = store.view();
        bench_reads(criterion, engine, &view, &keys);
        drop(view);

        support::measure(criterion, ["mvcc/put-1000", engine], BATCH, || {
            index += 1;
            let mut choice = Random::new(index);
            let chosen = (0..BATCH).map(|_| pick(&keys, &mut choice));
            put_batch(&mut store, chosen, &mut random, index);
            if index.is_multiple_of(100) {
                store.backend().checkpoint().expect("checkpoint");
            }
        });

        bench_deleted(criterion, engine, &mut store, &keys);
        store.check().expect("the store is undamaged");
    }
}

/// Measures reads at the revision before a range deletion of all keys: first while the deletion is
/// only a range marker, then after compaction steps have applied it to each key.
fn bench_deleted(criterion: &mut Criterion, engine: &str, store: &mut Store, keys: &[Key]) {
    let old = store.view().revision();
    let as_of = store.view().applied();
    let mut batch = store.begin(BatchOptions::default()).expect("begin");
    let delete = DeleteRangeRequest::new(b"\0", b"\0");
    batch.apply(&Command::DeleteRange(delete)).expect("apply");
    let pieces = batch.publish(as_of).expect("publish").view;
    let mut batch = store.begin(BatchOptions::default()).expect("begin");
    while batch.compact_step(CompactBudget::default()).expect("sweep") {}
    let written = batch.publish(as_of).expect("publish").view;
    let mut random = Random::new(4);
    let mut group = criterion.benchmark_group(format!("mvcc/deleted/{engine}"));
    for (name, view) in [("pieces", pieces), ("written", written)] {
        group.bench_function(format!("get/{name}"), |bencher| {
            bencher.iter(|| visit(&view, pick(keys, &mut random), b"", old, 1));
        });
        group.bench_function(format!("scan/{name}"), |bencher| {
            bencher.iter(|| visit(&view, b"\0", b"\0", old, 0));
        });
        group.bench_function(format!("count/{name}"), |bencher| {
            bencher.iter(|| view.count(KeyRange::From(b"\0"), old).expect("count"));
        });
    }
}

fn bench_reads(criterion: &mut Criterion, name: &str, view: &View, keys: &[Key]) {
    let mut random = Random::new(2);
    let mut measure = |what: &str, elements, body: &mut dyn FnMut(&Key)| {
        let work = || body(pick(keys, &mut random));
        support::measure(criterion, [&format!("mvcc/{what}"), name], elements, work);
    };
    measure("get-latest", 1, &mut |key| {
        let sum = view.get(key, |kv| consume(kv.value)).expect("get");
        black_box(sum.expect("every key exists"));
    });
    // This revision lies halfway through the second round of writes.
    let old = view.revision() / VERSIONS as i64 * 3 / 2;
    measure("get-old", 1, &mut |key| {
        assert_eq!(visit(view, key, b"", old, 1), 1);
    });
    measure("scan-100", 100, &mut |key| {
        black_box(visit(view, key, b"\0", 0, 100));
    });
    measure("scan-100-old", 100, &mut |key| {
        black_box(visit(view, key, b"\0", old, 100));
    });
    measure("count", 1, &mut |key| {
        black_box(view.count(KeyRange::From(key), 0).expect("count"));
    });
    let mut from = Random::new(3);
    measure("replay-1000", 1000, &mut |_| {
        let limits = EventLimits {
            events: 1000,
            bytes: usize::MAX,
            scanned: usize::MAX,
            gap: usize::MAX,
        };
        let from = 2 + i64::from(from.below(view.revision() as u32 - 1001));
        let from = Revision::first_of(from);
        let mut seen = 0;
        view.events(KeyRange::From(b""), from, limits, false, &mut |event| {
            consume(event.kv.value);
            seen += 1;
            ControlFlow::Continue(())
        })
        .expect("replay");
        assert_eq!(seen, 1000);
    });
}

/// Visits up to `limit` keys and returns their number.
fn visit(view: &View, key: &[u8], range_end: &[u8], revision: i64, limit: i64) -> usize {
    let request = RangeRequest {
        key,
        range_end,
        revision,
        limit,
        ..RangeRequest::default()
    };
    let mut seen = 0;
    view.range_with(&request, &mut |kv| {
        consume(kv.value);
        seen += 1;
        ControlFlow::Continue(())
    })
    .expect("range");
    seen
}

criterion_group!(benches, bench_store);
criterion_main!(benches);
