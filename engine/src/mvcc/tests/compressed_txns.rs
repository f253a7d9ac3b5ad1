//! A compressed transaction has the effect and the reply of the plain one, in each kind of store.

use std::mem::ManuallyDrop;

use proptest::collection::vec;
use proptest::prelude::*;
use varve_types::{Compare, CompareResult, CompareTarget, RequestOp, opcode};

use super::*;
use crate::compression::compressed::Compression;
use crate::disk::sim::Rng;
use crate::engines::memory::Memory;
use crate::layered::LayeredStore;
use crate::mvcc::hash::value_hash;
use crate::mvcc::{CompressedValues, LATEST, Published};

fn text(seed: u64, length: usize) -> Vec<u8> {
    let mut rng = Rng::new(seed);
    Vec::from_iter((0..length).map(|_| b'a' + rng.below(16) as u8))
}

/// Returns a value that resembles those of its `kind`.
fn object(kind: u64, version: u8) -> Vec<u8> {
    let mut value = text(kind, 2000);
    value[900] = version;
    value
}

fn update<'a>(key: &'a [u8], revision: i64, value: &'a [u8]) -> TxnRequest<'a> {
    TxnRequest {
        compare: vec![Compare::equal(key, CompareTarget::Mod(revision))],
        success: vec![RequestOp::Put(PutRequest::new(key, value))],
        failure: vec![RequestOp::Range(RangeRequest::key(key))],
    }
}

fn plain_bytes(txn: &TxnRequest<'_>) -> usize {
    let mut plain = Vec::new();
    txn.encode(&mut plain);
    plain.len()
}

/// The circumstances in which a member applies a transaction.
#[derive(Debug, Clone, Copy, Default)]
struct Load {
    is_watched: bool,
    is_busy: bool,
}

const BUSY: Load = Load {
    is_watched: false,
    is_busy: true,
};

impl Bench {
    /// Returns a store in which the key `a` has a plain object at revision 2.
    fn with_object() -> (Self, Arc<dyn Backend>) {
        Self::with_object_on(Engine::new(crate::btree::NAME).backend())
    }

    /// The same on an engine without checksums, whose values [`decay`] can change.
    fn with_frail_object() -> (Self, Arc<dyn Backend>) {
        Self::with_object_on(Arc::new(Memory::new()))
    }

    fn with_object_on(engine: Arc<dyn Backend>) -> (Self, Arc<dyn Backend>) {
        let mut bench = Self::on(engine.clone());
        let value = object(0, 0);
        bench.put_with(PutRequest::new(b"a", &value)).unwrap();
        (bench, engine)
    }

    fn with_deltas(engine: &Arc<dyn Backend>) -> Self {
        Self::on(LayeredStore::new(engine.clone(), Compression::Delta).unwrap())
    }

    fn compress(&self, txn: &TxnRequest<'_>) -> Option<Vec<u8>> {
        self.store.view().compress(txn, plain_bytes(txn))
    }

    fn run(
        &mut self,
        txn: TxnRequest<'_>,
        values: &CompressedValues<'_>,
        load: Load,
    ) -> Result<(Reply, Published)> {
        let applied = self.next();
        let mut batch = self.store.begin(BatchOptions {
            collect_events: load.is_watched,
            ..BatchOptions::default()
        })?;
        if load.is_busy {
            batch.prefer_speed();
        }
        let reply = batch.apply_with(&Command::Txn(txn), values, true)?;
        Ok((reply, batch.publish(applied)?))
    }

    fn run_body(&mut self, body: &[u8], load: Load) -> Result<Reply> {
        let (txn, values) = CompressedValues::split(body).ok_or(ApiError::NotCapable)?;
        Ok(self.run(txn, &values, load)?.0)
    }

    fn update_to(&mut self, value: &[u8], load: Load) {
        let body = self
            .compress(&update(b"a", self.revision(), value))
            .unwrap();
        self.run_body(&body, load).unwrap().result.unwrap();
        assert_eq!(self.value_of_a().unwrap(), value);
    }

    fn value_of_a(&self) -> Result<Vec<u8>> {
        Ok(self
            .store
            .view()
            .get(b"a", |kv| kv.value.to_vec())?
            .unwrap())
    }
}

/// Changes the byte at `offset` of the stored form of `a`. In a shorter one, changes the length of the
/// delta's last copy.
fn decay(engine: &Arc<dyn Backend>, offset: usize) {
    let applied = engine.snapshot().unwrap().applied();
    let mut batch = engine.begin().unwrap();
    let mut record = batch.get(LATEST, b"a").unwrap().unwrap().into_owned();
    let offset = offset.min(record.len() - 2);
    record[offset] ^= 1;
    batch.put(LATEST, b"a", &record).unwrap();
    batch.publish(applied).unwrap();
}

#[test]
fn a_transaction_with_a_delta_has_its_golden_bytes() {
    let value = object(0, 1);
    let txn = update(b"a", 2, &value);
    let (bench, _) = Bench::with_object();
    let body = bench.compress(&txn).unwrap();
    // In a store of one key, the state hash is the hash of its record.
    let former = (bench.store.view().hash() as u64).to_le_bytes();
    // A literal of 27 bytes, a copy of 873, one new byte, a copy of 1099, and an empty literal.
    let delta = [&[27], &value[..27], b"\xd2\x0d\x01\x01\x96\x11\0"].concat();
    let hash = value_hash(&value).to_le_bytes();
    let compressed = [b"\xd0\x0f", &hash[..], &[0], &former, &delta].concat();
    let mut short = txn.clone();
    short.success[0] = RequestOp::Put(PutRequest {
        ignore_value: true,
        ..PutRequest::new(b"a", &compressed)
    });
    let plain = plain_bytes(&txn);
    let mut expected = (plain as u32).to_le_bytes().to_vec();
    short.encode(&mut expected);
    assert_eq!(body, expected);
    assert_eq!(Command::first_key(12, &body), Some(&b"a"[..]));
    let saved = Command::saved_bytes(opcode::COMPRESSED_TXN, &body);
    assert_eq!(saved, plain - body.len());
}

#[test]
fn a_value_stays_whole_unless_the_compares_require_a_similar_version_that_the_proposer_has() {
    let (bench, _) = Bench::with_object();
    let value = object(0, 1);
    let unrelated = object(7, 0);
    let changed = |change: fn(&mut TxnRequest<'_>)| {
        let mut txn = update(b"a", 2, &value);
        change(&mut txn);
        txn
    };
    for txn in [
        update(b"a", 4, &value),
        update(b"a", 0, &value),
        update(b"c", 2, &value),
        update(b"a", 2, &unrelated),
        update(b"a", 2, &value[..1000]),
        changed(|txn| txn.compare.clear()),
        changed(|txn| txn.compare[0].key = b"b"),
        changed(|txn| txn.compare[0].range_end = b"a"),
        changed(|txn| txn.compare[0].result = CompareResult::NotEqual),
        changed(|txn| txn.compare[0].target = CompareTarget::Create(2)),
        changed(|txn| std::mem::swap(&mut txn.success, &mut txn.failure)),
        changed(|txn| {
            let delete = DeleteRangeRequest::new(b"a", b"\0");
            txn.success.insert(0, RequestOp::DeleteRange(delete));
        }),
    ] {
        assert_eq!(bench.compress(&txn), None, "{:?}", txn.compare);
    }
}

#[test]
fn a_busy_store_compresses_no_value_itself_but_keeps_those_short_that_came_compressed() {
    let (_, engine) = Bench::with_object();
    let mut bench = Bench::with_deltas(&engine);
    let before = bench.store.view().stored_bytes().unwrap();
    (1..=10).for_each(|version| bench.update_to(&object(0, version), BUSY));
    let added = bench.store.view().stored_bytes().unwrap() - before;
    assert!(added < 2000, "{added}");
    bench.update_to(&text(1, 20_000), BUSY);
    let unrelated = object(2, 0);
    let creation = update(b"b", 0, &unrelated);
    (bench.run(creation, &CompressedValues::default(), BUSY)).unwrap();
    let stats = bench.store.backend().value_stats();
    let counts = [stats.promoted_values, stats.composed_deltas];
    assert_eq!(
        (counts, stats.adopted_frames, stats.deltas),
        ([1, 10], 1, 10)
    );
    Bench::with_deltas(&engine).store.check().unwrap();
}

#[test]
fn a_damaged_former_version_gives_no_delta_and_no_wrong_value() {
    let value = object(0, 2);
    // A byte of the record's hash and one of its value, if it is plain, and then if it is a delta.
    for (is_delta, offset) in [(false, 8), (false, 1500), (true, 12), (true, 45)] {
        for is_busy in [false, true] {
            let (_, engine) = Bench::with_frail_object();
            let mut bench = Bench::with_deltas(&engine);
            if is_delta {
                bench.update_to(&object(0, 1), Load::default());
            }
            let txn = update(b"a", bench.revision(), &value);
            let body = bench.compress(&txn).unwrap();
            drop(bench);
            decay(&engine, offset);
            let mut bench = ManuallyDrop::new(Bench::with_deltas(&engine));
            assert_eq!(bench.compress(&txn), None);
            let applied = bench.run_body(&body, Load { is_busy, ..BUSY });
            match applied.and_then(|_| bench.value_of_a()) {
                // The new delta has replaced the damaged bytes.
                Ok(found) => assert_eq!(found, value, "byte {offset}"),
                Err(error) => assert!(error.is_damage(), "byte {offset}"),
            }
        }
    }
}

#[test]
fn a_delta_from_a_damaged_version_costs_only_its_key_and_the_member_stays_in_step() {
    for is_delta in [false, true] {
        for is_watched in [false, true] {
            let [(mut healthy, _), (_, engine)] = [(); 2].map(|()| {
                let (_, engine) = Bench::with_frail_object();
                let mut bench = Bench::with_deltas(&engine);
                if is_delta {
                    bench.update_to(&object(0, 1), Load::default());
                }
                (ManuallyDrop::new(bench), engine)
            });
            decay(&engine, 1500);
            let mut damaged = ManuallyDrop::new(Bench::with_deltas(&engine));
            let load = Load { is_watched, ..BUSY };
            for version in 2..4 {
                let value = object(0, version);
                let body = healthy
                    .compress(&update(b"a", healthy.revision(), &value))
                    .unwrap();
                let [one, other] = [&mut *healthy, &mut *damaged].map(|it| {
                    let reply = it.run_body(&body, load).unwrap();
                    (
                        reply,
                        it.store.view().hash(),
                        it.store.view().bytes_in_use(),
                    )
                });
                assert_eq!(one, other);
                damaged.value_of_a().unwrap_err();
                assert!(damaged.store.backend().damage().places > 0);
            }
            damaged.put_with(PutRequest::new(b"a", b"new")).unwrap();
            assert_eq!(damaged.value_of_a().unwrap(), b"new");
            let revision = damaged.revision();
            damaged.compact(revision).unwrap();
            deltas::finish_upkeep(&mut damaged.store);
            damaged.store.view().check().unwrap();
        }
    }
}

#[test]
fn after_a_finding_of_damage_an_update_depends_on_no_older_bytes() {
    for is_delta in [false, true] {
        let (_, engine) = Bench::with_object();
        let mut bench = Bench::with_deltas(&engine);
        if is_delta {
            bench.update_to(&object(0, 1), BUSY);
        }
        let before = bench.store.backend().value_stats();
        bench.store.backend().suspect_damage();
        bench.update_to(&object(0, 2), BUSY);
        assert_eq!(bench.store.backend().value_stats().deltas, before.deltas);
    }
}

#[test]
fn all_stores_refuse_a_changed_body_or_all_give_the_same_value() {
    for value in [object(0, 2), b"frame ".repeat(3000)] {
        let stores = || {
            [false, true].map(|has_deltas| {
                let (mut bench, engine) = Bench::with_object();
                if has_deltas {
                    bench = Bench::with_deltas(&engine);
                }
                bench.update_to(&object(0, 1), BUSY);
                bench
            })
        };
        let body = stores()[0].compress(&update(b"a", 3, &value)).unwrap();
        for at in 0..body.len() {
            let mut changed = body.clone();
            changed[at] ^= 3;
            // A changed hash is stored as it is, so these stores skip the final check.
            let [built, composed] = stores().map(ManuallyDrop::new).map(|mut bench| {
                let reply = bench.run_body(&changed, BUSY);
                let reply = reply.map_err(|error| error.api().expect("no damage"));
                (
                    reply,
                    bench.store.view().hash(),
                    bench.value_of_a().unwrap(),
                )
            });
            assert!(built == composed, "byte {at}");
            assert!(CompressedValues::split(&body[..at]).is_none());
        }
    }
}

#[test]
fn a_delta_is_refused_by_a_member_that_has_another_value_at_the_compared_revision() {
    let value = object(0, 1);
    let body = Bench::with_object().0.compress(&update(b"a", 2, &value));
    let mut other = Bench::on(Arc::new(Memory::new()));
    other
        .put_with(PutRequest::new(b"a", &object(1, 0)))
        .unwrap();
    let reply = other.run_body(&body.unwrap(), BUSY).unwrap();
    assert_eq!(
        (reply.revision, reply.result),
        (2, Err(ApiError::NotCapable))
    );
}

#[test]
fn the_declared_length_and_the_quota_count_plain_bytes() {
    let value = object(0, 1);
    let (mut bench, _) = Bench::with_object();
    let mut body = bench.compress(&update(b"a", 2, &value)).unwrap();
    let (txn, values) = CompressedValues::split(&body).unwrap();
    let mut batch = bench.store.begin(BatchOptions::default()).unwrap();
    batch.limit_bytes(batch.bytes_in_use() + 1999);
    let reply = batch.apply_with(&Command::Txn(txn), &values, true).unwrap();
    assert_eq!(reply.result, Err(ApiError::NoSpace));
    body[..4].copy_from_slice(&1999_u32.to_le_bytes());
    assert!(CompressedValues::split(&body).is_none());
}

/// Returns a store with each kind of compression.
fn all_kinds() -> [Bench; 4] {
    let engine = || Engine::new(crate::btree::NAME).backend();
    [
        Ok(engine().into()),
        LayeredStore::new(engine(), Compression::Lz4),
        LayeredStore::new(engine(), Compression::Dense),
        LayeredStore::new(engine(), Compression::Delta),
    ]
    .map(|backend| Bench::on(backend.unwrap()))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn compression_changes_no_reply_no_event_and_no_version(
        steps in vec((any::<u64>(), any::<[bool; 3]>()), 1..25),
    ) {
        let mut plain = Bench::new();
        let mut members = all_kinds();
        let long_key = [b'k'; 3000];
        let keys = [&b"a"[..], b"b", &long_key];
        for (seed, [is_watched, is_busy, prev_kv]) in steps {
            let mut rng = Rng::new(seed);
            let mut txn = TxnRequest::default();
            let versions = keys.map(|key| {
                let found = plain.store.view().get(key, |kv| (kv.mod_revision, kv.value.to_vec()));
                let (revision, mut value) = found.unwrap().unwrap_or_default();
                let at = rng.below(value.len() as u64 + 1) as usize;
                let edit = text(rng.next_u64(), [0, 9, 9, 400][rng.below(4) as usize]);
                value.splice(at..value.len().min(at + rng.below(200) as usize), edit);
                if value.len() < 1100 || rng.chance(10) {
                    value = text(rng.next_u64(), [1500, 17_000][rng.below(2) as usize]);
                }
                (revision + i64::from(rng.chance(3)), value)
            });
            for (key, (revision, value)) in keys.iter().zip(&versions) {
                txn.compare.push(Compare::equal(key, CompareTarget::Mod(*revision)));
                txn.success.push(RequestOp::Put(PutRequest { prev_kv, ..PutRequest::new(key, value) }));
            }
            let body = members[rng.below(4) as usize].compress(&txn);
            if rng.chance(10) {
                members.iter_mut().chain([&mut plain]).for_each(|it| _ = it.delete("b"));
            }
            let load = Load { is_watched, is_busy };
            let whole = || (txn.clone(), CompressedValues::default());
            let (reply, published) = plain.run(txn.clone(), &whole().1, load).unwrap();
            for member in &mut members {
                let split = |body| CompressedValues::split(body).unwrap();
                let (txn, values) = body.as_deref().map_or_else(whole, split);
                let found = member.run(txn, &values, load).unwrap();
                prop_assert!(found.0 == reply);
                let events = [&found.1, &published].map(|it| format!("{:?}", it.events));
                prop_assert!(events[0] == events[1]);
            }
        }
        let expected = plain.store.view();
        for member in members {
            member.store.check().unwrap();
            let view = member.store.view();
            prop_assert_eq!((view.hash(), view.bytes_in_use()), (expected.hash(), expected.bytes_in_use()));
            for revision in 1..=view.revision() {
                let all = RangeRequest { revision, ..RangeRequest::new(b"\0", b"\0") };
                prop_assert!(view.range(&all).unwrap() == expected.range(&all).unwrap());
            }
        }
    }
}
