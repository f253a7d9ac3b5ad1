//! Members agree: the same commands give the same replies and hashes on every engine, with and
//! without compression, however far each member's maintenance has progressed.

#[path = "../../src/mvcc/tests/commands.rs"]
#[allow(dead_code)] // only the model tests use this module's queries
mod commands;

use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestError, TestRng, TestRunner};
use tempfile::TempDir;
use varve_engine::backend::Applied;
use varve_engine::btree;
use varve_engine::compression::compressed::Compression;
use varve_engine::disk::{Disk, SimDisk};
use varve_engine::engines::registry;
use varve_engine::layered::LayeredStore;
use varve_engine::mvcc::{
    BatchOptions, CommandLimits, CommandResponse, CompactBudget, DeletionLimits, Reply, Store,
};
use varve_types::{
    ApiError, ClusterVersion, Command, CompactionRequest, RangeRequest, RequestOp, ResponseOp,
    TxnRequest,
};

use commands::Step;

struct Member {
    name: String,
    store: Store,
    /// Whether the member removes history and writes out deferred deletions only when the test says
    /// so.
    is_slow: bool,
    version: ClusterVersion,
    _dir: TempDir,
}

impl Member {
    /// Creates a member. If `compression` is `None`, the member stores values as deltas.
    fn new(engine: &str, compression: Compression, is_slow: bool, limits: CommandLimits) -> Self {
        let disk = SimDisk::new();
        let dir = tempfile::tempdir().unwrap();
        disk.create_dir(dir.path()).unwrap();
        let options = registry::Options {
            btree: btree::Options { map_bytes: 1 << 28 },
            ..registry::Options::default()
        };
        let backend = registry::open(engine, &disk, dir.path(), &options).unwrap();
        let backend = LayeredStore::new(backend, compression);
        let mut store = Store::open(backend.unwrap()).unwrap();
        store.limit_commands(limits);
        store.limit_deletions(DeletionLimits {
            piece_keys: 2,
            pieces_at_once: if is_slow { 0 } else { u32::MAX },
        });
        Self {
            name: format!("{engine}, {compression:?}, slow: {is_slow}"),
            store,
            is_slow,
            version: ClusterVersion::NEWEST,
            _dir: dir,
        }
    }

    /// Applies a command. Returns the reply, and all values that members compare with each other.
    fn apply(&mut self, command: &Command<'_>, upkeep: usize) -> (Reply, [u128; 4]) {
        let mut txn = self.store.begin(BatchOptions::default()).unwrap();
        txn.follow(self.version);
        let reply = txn.apply(command).unwrap();
        let entries = if self.is_slow { upkeep } else { usize::MAX };
        if entries > 0 {
            let bytes = usize::MAX;
            txn.compact_step(CompactBudget { entries, bytes }).unwrap();
        }
        let view = txn.publish(Applied::default()).unwrap().view;
        let used = view.bytes_in_use().into();
        let compacted = view.compacted() as u128;
        (reply, [view.hash(), view.lease_hash(), used, compacted])
    }
}

fn members(limits: CommandLimits) -> Vec<Member> {
    let mut members = Vec::new();
    for (number, engine) in registry::names().into_iter().enumerate() {
        let is_slow = number % 2 == 1;
        members.push(Member::new(engine, Compression::None, is_slow, limits));
        members.push(Member::new(engine, Compression::Lz4, !is_slow, limits));
        members.push(Member::new(engine, Compression::Dense, is_slow, limits));
    }
    members
}

/// The real limits, or limits that a few keys reach.
fn limits() -> impl Strategy<Value = CommandLimits> {
    let low = (1..60_usize, 1..40_000_usize, 1..20_000_usize);
    let low = low.prop_map(|(keys, value_bytes, reply_bytes)| CommandLimits {
        keys,
        value_bytes,
        reply_bytes,
    });
    prop_oneof![1 => Just(CommandLimits::default()), 3 => low]
}

/// A range, its distance from the newest revision, and how often a transaction reads it.
type Reading = (RangeRequest<'static>, i64, usize);

fn run(
    version: ClusterVersion,
    limits: CommandLimits,
    steps: &[Step],
    readings: &[Reading],
) -> Result<(), TestCaseError> {
    let mut members = members(limits);
    members.iter_mut().for_each(|it| it.version = version);
    let mut unlimited = Member::new("memory", Compression::None, false, CommandLimits::default());
    let mut apply = |members: &mut [Member], command: &Command<'_>, upkeep| {
        let first = members[0].apply(command, upkeep);
        // Either a reply is complete, or its command is rejected and has no effect.
        let too_large = [ApiError::TxnReadsTooMuch, ApiError::PreviousValuesTooLarge];
        let is_refused = too_large.iter().any(|error| first.0.result == Err(*error));
        if version == ClusterVersion::NEWEST && !is_refused {
            prop_assert!(unlimited.apply(command, 0) == first, "cut: {command:?}");
        }
        for member in &mut members[1..] {
            let outcome = member.apply(command, upkeep);
            prop_assert!(outcome == first, "{}: {command:?}", member.name);
        }
        Ok(first.0)
    };
    for (step, (range, back, times)) in steps.iter().zip(readings.iter().cycle()) {
        let view = members[0].store.view();
        let newest = view.revision();
        let compacted = view.compacted();
        let upkeep = match step {
            Step::Command(command) => {
                apply(&mut members, command, 0)?;
                continue;
            }
            Step::Compact(share) => {
                let revision = compacted + (newest - compacted) * share / 16;
                let physical = false;
                let command = Command::Compaction(CompactionRequest { revision, physical });
                apply(&mut members, &command, 0)?;
                continue;
            }
            Step::Remove(entries) => *entries,
            Step::Publish | Step::Reopen => 0,
        };
        let range = RangeRequest {
            revision: (newest - back).max(compacted).max(1),
            ..*range
        };
        let command = Command::Txn(TxnRequest {
            success: vec![RequestOp::Range(range); *times],
            ..TxnRequest::default()
        });
        let reply = apply(&mut members, &command, upkeep)?;
        if limits == CommandLimits::default() {
            let outside = ResponseOp::Range(view.range(&range).unwrap());
            let Ok(CommandResponse::Txn(txn)) = reply.result else {
                return Err(TestCaseError::fail(format!("{reply:?}")));
            };
            let is_same = txn.responses == vec![outside; *times];
            prop_assert!(is_same, "a transaction reads other keys: {range:?}");
        }
    }
    for member in members {
        member.store.check().unwrap();
    }
    Ok(())
}

/// Runs the random test. Returns the reason of its first failure.
fn disagreement(version: ClusterVersion) -> Option<String> {
    let seed = std::env::var("VARVE_SEED").map_or(0, |seed| seed.parse::<u64>().unwrap());
    println!("VARVE_SEED={seed}");
    let rng = TestRng::from_seed(RngAlgorithm::ChaCha, &seed.to_le_bytes().repeat(4));
    let config = Config {
        failure_persistence: None,
        max_shrink_iters: 100,
        ..Config::default()
    };
    let readings = prop::collection::vec((commands::range(), 0..12_i64, 1..40_usize), 1..6);
    let cases = (limits(), commands::steps(), readings);
    let outcome = TestRunner::new_with_rng(config, rng).run(&cases, |(limits, steps, readings)| {
        run(version, limits, &steps, &readings)
    });
    outcome.err().map(|error| match error {
        TestError::Fail(reason, (limits, ..)) => format!("{limits:?}: {reason}"),
        TestError::Abort(reason) => panic!("{reason}"),
    })
}

#[test]
fn members_on_every_engine_give_the_same_replies_and_hashes_also_at_the_limits() {
    assert_eq!(disagreement(ClusterVersion::NEWEST), None);
}

#[test]
fn the_agreement_check_catches_that_limits_depend_on_compression_at_cluster_version_2() {
    let found = disagreement(ClusterVersion(2)).unwrap_or_default();
    assert!(found.contains("Lz4"), "{found}");
}

#[cfg(feature = "mutations")]
#[test]
fn the_agreement_check_catches_a_bug_that_wastes_half_of_the_read_limit_of_a_txn() {
    use varve_engine::mutations::{Mutation, switch_on};
    switch_on(Some(Mutation::BudgetHalved));
    let found = disagreement(ClusterVersion::NEWEST).unwrap_or_default();
    assert!(found.contains("TxnReadsTooMuch"), "{found}");
}
