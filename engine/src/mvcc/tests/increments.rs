//! Incremental snapshots: a chain restores the same store as a full snapshot, and wrong chains are
//! refused.

use std::io::Cursor;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;

use proptest::prelude::*;
use varve_types::{ApiError, Command, DeleteRangeRequest, LeaseGrantRequest, PutRequest};

use super::super::{
    BatchOptions, IncrementSink, LEASED, LEASES, MvccError, SnapshotFileReader, SnapshotFileWriter,
    SnapshotInfo, SnapshotSink, SnapshotSource, TIMES, View, fuzz,
};
use super::commands::{Step, steps};
use super::engines::Engine;
use super::snapshot_files::mutated;
use super::{Bench, put};
use crate::backend::{Direction, TreeId};
use crate::conformance::Random;
use crate::engines::memory::Memory;
use crate::layered::LayeredStore;

fn reader(file: &[u8]) -> SnapshotFileReader<Cursor<&[u8]>> {
    SnapshotFileReader::new(Cursor::new(file), file.len() as u64).unwrap()
}

fn info(file: &[u8]) -> SnapshotInfo {
    reader(file).outline().unwrap().info().unwrap()
}

/// Returns a snapshot file. It is incremental if the file `older` is given as its base.
fn save(bench: &Bench, older: Option<&[u8]>, chunk_bytes: usize) -> Result<Vec<u8>, MvccError> {
    let mut source = match older {
        Some(older) => SnapshotSource::since(bench.view(), &info(older))?,
        None => SnapshotSource::new(bench.view()),
    };
    let mut writer = SnapshotFileWriter::new(Vec::new()).unwrap();
    while let Some(chunk) = source.next_chunk(chunk_bytes)? {
        writer.push(&chunk).unwrap();
    }
    Ok(writer.finish().unwrap().0)
}

fn full(bench: &Bench) -> Vec<u8> {
    save(bench, None, 1 << 16).unwrap()
}

fn since(bench: &Bench, older: &[u8]) -> Vec<u8> {
    save(bench, Some(older), 1 << 16).unwrap()
}

fn restore(
    backend: LayeredStore,
    files: &[impl AsRef<[u8]>],
) -> Result<Bench, Box<dyn std::error::Error>> {
    let mut sink = SnapshotSink::new(backend.clone())?;
    reader(files[0].as_ref()).chunks(|chunk| sink.push(chunk))?;
    sink.finish()?;
    for file in &files[1..] {
        let mut sink = IncrementSink::new(backend.clone())?;
        reader(file.as_ref()).chunks(|chunk| sink.push(chunk))?;
        sink.finish()?;
    }
    Ok(Bench::on(backend))
}

fn entries(view: &View, tree: TreeId) -> Vec<Vec<u8>> {
    let mut entries = Vec::new();
    let all = (Bound::Unbounded, Bound::Unbounded);
    let visit = &mut |key: &[u8], value: &[u8]| {
        entries.push([key, value].concat());
        ControlFlow::Continue(())
    };
    let read = view.read();
    read.scan(tree, all, Direction::Forward, visit).unwrap();
    entries
}

/// Compares everything that members agree on.
fn assert_same(one: &Bench, other: &Bench) {
    let describe = |bench: &Bench| {
        let view = bench.view();
        let oldest = view.compacted().max(1);
        let at = |revision| (view.hash_at(revision).unwrap(), bench.dump(revision));
        (
            SnapshotSource::new(bench.view()).info(),
            (view.lease_hash(), view.bytes_in_use()),
            [LEASES, LEASED].map(|tree| entries(&view, tree)),
            [&b"a"[..], b"raft/auth"].map(|name| view.meta(name).unwrap()),
            (oldest..=view.revision()).map(at).collect::<Vec<_>>(),
            bench.events_from(oldest, true).unwrap(),
        )
    };
    assert_eq!(describe(one), describe(other));
}

/// Applies a command with the timestamp `time`, and changes a record of another layer.
fn apply_at(bench: &mut Bench, command: &Command<'_>, time: i64) {
    let applied = bench.next();
    let options = BatchOptions {
        time: Some(time),
        ..BatchOptions::default()
    };
    let mut txn = bench.store.begin(options).unwrap();
    txn.apply(command).unwrap();
    let revision = txn.revision().to_le_bytes();
    txn.put_meta(b"raft/auth", &revision).unwrap();
    txn.publish(applied).unwrap();
}

proptest! {
    #[test]
    fn an_incremental_snapshot_can_be_restored_up_to_any_of_its_revisions(
        steps in steps(),
        chunk_bytes in 0..300_usize
    ) {
        let mut bench = Bench::new();
        let mut base = full(&Bench::new());
        for (time, step) in (1..).zip(&steps) {
            if let Step::Command(command) = step {
                apply_at(&mut bench, command, time);
            }
            if time == 10 {
                base = full(&bench);
            }
        }
        let file = save(&bench, Some(&base), chunk_bytes).unwrap();
        let source = bench.view();
        for time in (10..steps.len() as i64).step_by(7) {
            let revision = reader(&file).revision_at(time).unwrap();
            prop_assert_eq!(Some(revision), source.revision_at(time).unwrap());
            let backend = LayeredStore::from(Arc::new(Memory::new()));
            restore(backend.clone(), &[&base]).unwrap();
            let mut sink = IncrementSink::new(backend.clone()).unwrap().until(revision);
            reader(&file).chunks(|chunk| sink.push(chunk)).unwrap();
            let info = sink.finish().unwrap();
            prop_assert_eq!((info.revision, info.hash), (revision, source.hash_at(revision).unwrap()));
            Bench::on(backend).store.check().unwrap();
        }
    }

    /// The second member has a different clock, and removes history at other times.
    #[test]
    fn an_incremental_chain_restores_the_same_store_as_a_full_snapshot_on_every_engine(
        steps in steps(),
        chunk_bytes in prop_oneof![Just(0), 1..9000_usize],
        takes_turns in any::<bool>(),
    ) {
        let mut members = [Bench::new(), Bench::new()];
        let mut chain = vec![full(&members[0])];
        for (number, step) in steps.iter().chain([&Step::Publish]).enumerate() {
            let view = members[0].view();
            let time = 100 + number as i64 / 3;
            match step {
                Step::Command(command) => {
                    apply_at(&mut members[0], command, time);
                    apply_at(&mut members[1], command, time - 5);
                }
                Step::Compact(share) => {
                    // The revision is usually not above that of the last snapshot, so most
                    // compactions do not break the chain.
                    let saved = info(&chain[chain.len() - 1]).revision;
                    let revision = saved + (share - 12).max(-2);
                    let _ = members.each_mut().map(|member| member.compact(revision));
                }
                Step::Remove(entries) => {
                    members[0].compact_step(*entries);
                    members[1].compact_step(1000 * (entries % 2));
                }
                Step::Publish | Step::Reopen => {
                    let source = &members[usize::from(takes_turns) * number % 2];
                    let older = &chain[chain.len() - 1];
                    let is_compacted = info(older).revision < view.compacted();
                    match save(source, Some(older), chunk_bytes) {
                        Ok(file) => chain.push(file),
                        Err(error) => {
                            prop_assert!(is_compacted, "{error}");
                            chain = vec![full(source)];
                        }
                    }
                }
            }
        }
        let expected = restore(Arc::new(Memory::new()).into(), &[full(&members[0])]).unwrap();
        for engine in Engine::all() {
            let restored = restore(engine.backend().into(), &chain).unwrap();
            assert_same(&restored, &expected);
            let restored = restored.view();
            let expected = expected.view();
            for revision in expected.compacted().max(1)..=expected.revision() {
                let times = [&restored, &expected].map(|view| view.time_of(revision).unwrap());
                prop_assert!(takes_turns || times[0] == times[1], "{revision}: {times:?}");
            }
        }
    }
}

#[test]
fn the_size_of_an_incremental_snapshot_is_proportional_to_its_changes() {
    let mut bench = Bench::new();
    let value = "v".repeat(1000);
    for number in 0..1000 {
        bench.put(&format!("key{number:03}"), &value);
    }
    let base = full(&bench);
    assert!(since(&bench, &base).len() < 300);
    for number in 0..50 {
        bench.put(&format!("key{:03}", number % 25), &value);
    }
    let puts = since(&bench, &base);
    assert!((50_000..52_000).contains(&puts.len()), "{}", puts.len());
    bench.delete_with(DeleteRangeRequest::new(b"key", b"kez"));
    // The deletion is one revision that spans many chunks. The increment omits the deleted values.
    let deletion = save(&bench, Some(&puts), 4000).unwrap();
    assert!(deletion.len() < 25_000, "{}", deletion.len());
    let mut longest = 0;
    let measure = |chunk: &[u8]| {
        longest = longest.max(chunk.len());
        Ok(())
    };
    reader(&deletion).chunks(measure).unwrap();
    assert!(longest <= 4000, "{longest}");
    let restored = restore(Arc::new(Memory::new()).into(), &[base, puts, deletion]).unwrap();
    assert_eq!(restored.events_from(2, true), bench.events_from(2, true));
}

#[test]
fn saving_an_incremental_snapshot_fails_if_its_base_is_foreign_compacted_or_ahead_of_the_store() {
    let refusal = |bench: &Bench, older: &[u8]| save(bench, Some(older), 100).unwrap_err().api();
    let mut bench = Bench::new();
    let mut other = Bench::new();
    bench.put("a", "1");
    let older = full(&bench);
    assert_eq!(refusal(&other, &older), Some(ApiError::FutureRevision));
    other.put("a", "other");
    assert_eq!(refusal(&other, &older), Some(ApiError::ClusterIdMismatch));
    let lagging = restore(Arc::new(Memory::new()).into(), &[&older]).unwrap();
    bench.done(&Command::LeaseGrant(LeaseGrantRequest { id: 1, ttl: 9 }));
    let leased = since(&bench, &older);
    assert_eq!(refusal(&lagging, &leased), Some(ApiError::FutureRevision));
    bench.put("a", "2");
    bench.compact(2).unwrap();
    bench.compact_fully();
    since(&bench, &older);
    bench.compact(3).unwrap();
    assert_eq!(refusal(&bench, &older), Some(ApiError::Compacted));
}

#[test]
fn an_invalid_chain_of_incremental_snapshots_is_rejected() {
    let mut bench = Bench::new();
    let mut other = Bench::new();
    bench.put("a", "1");
    other.put("a", "other");
    let base = full(&bench);
    let foreign = full(&other);
    bench.put("a", "2");
    let first = since(&bench, &base);
    let idle = since(&bench, &first);
    bench.done(&Command::LeaseGrant(LeaseGrantRequest { id: 1, ttl: 9 }));
    let leased = since(&bench, &idle);
    for (chain, says) in [
        (&[&first][..], "has only the changes after revision 2"),
        (&[&base, &base], "it is a full snapshot"),
        (&[&base, &idle], "missing or out of order"),
        (&[&base, &first, &first], "missing or out of order"),
        (&[&base, &first, &leased, &idle], "older than the file"),
        (&[&foreign, &first], "different clusters or restores"),
    ] {
        let error = restore(Arc::new(Memory::new()).into(), chain)
            .err()
            .unwrap();
        let text = error.to_string();
        assert!(text.contains(says) && !text.contains("damaged"), "{text}");
    }
}

#[test]
fn every_flipped_bit_and_every_truncation_of_an_incremental_snapshot_is_detected() {
    let file = fuzz::seed_increment();
    assert!(fuzz::read_increment(&file));
    for at in 0..file.len() {
        let mut damaged = file.clone();
        damaged[at] ^= 1 << (at % 8);
        assert!(!fuzz::read_increment(&damaged), "byte {at}");
        assert!(!fuzz::read_increment(&file[..at]), "cut at {at}");
        assert!(at < 16 || reader(&file[..at]).outline().is_err(), "{at}");
    }
}

/// The checksums are repaired after each mutation, so that the checks behind them are reached.
#[test]
fn loading_a_mutated_incremental_snapshot_never_panics() {
    let file = fuzz::seed_increment();
    let mut random = Random::new(6);
    let mut loaded = 0;
    for _ in 0..2000 {
        let changed = fuzz::repair(&mutated(&file, &mut random));
        fuzz::read_snapshot(&changed);
        loaded += usize::from(fuzz::read_increment(&changed));
    }
    assert!((5..500).contains(&loaded), "{loaded} changed files load");
}

#[test]
fn an_incremental_snapshot_encodes_to_its_golden_bytes() {
    let mut bench = Bench::new();
    bench.put("a", "1");
    let base = full(&bench);
    bench.done(&Command::LeaseGrant(LeaseGrantRequest { id: 7, ttl: 9 }));
    let leased = PutRequest {
        lease: 7,
        ..put("b", "2")
    };
    apply_at(&mut bench, &Command::Put(leased), 100);
    bench.delete("a");
    let file = since(&bench, &base);
    let hex: String = file.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(hex, GOLDEN.concat());
    let restored = restore(Arc::new(Memory::new()).into(), &[base, file]).unwrap();
    assert_same(&restored, &bench);
    assert_eq!(entries(&restored.view(), TIMES).len(), 1);
}

const GOLDEN: &[&str] = &[
    "76617276736e617001000000ce11d1f2",
    // The base at revision 2, and the snapshot at revision 4.
    "57000000bb5e2361000000000000000000",
    "810200000000000000acbaf1259efa1203f2b155d84c19fbcf",
    "03010000000000000004000000000000000400000000000000ffffffffffffffff",
    "3da47b4c342412a9033dfba3e68cae69",
    // The put and the deletion.
    "35000000f3d6ff7a010000000000000001",
    "030c0700000000000000030000000000016203010732",
    "030c03000000000000000400000000010161",
    // The lease, the time, and two records of META.
    "9d000000ce141e53020000000000000001",
    "04080800000000000000070900000000000000",
    "06080800000000000000036400000000000000",
    "000a496d7663632f7374617465030400000000000000ffffffffffffffff",
    "3da47b4c342412a9033dfba3e68cae699791f5acc6468b16b2d423c42ffb0fbe",
    "9300000000000000a5000000000000000000000000000000",
    "000908726166742f617574680300000000000000",
    // The last chunk, with the number of entries in each tree.
    "45000000f819a3d0030000000000000002",
    "0000000000000000000000000000000002000000000000000100000000000000",
    "000000000000000001000000000000000200000000000000",
];
