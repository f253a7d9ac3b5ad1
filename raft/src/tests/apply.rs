//! How the state machine applies log entries in batches.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use varve_engine::btree::{Btree, Options};
use varve_engine::disk::SimDisk;
use varve_engine::engines::memory::Memory;
use varve_engine::mvcc::{CommandResponse, Store};
use varve_types::{
    ApiError, Command, LeaseGrantRequest, MAX_REPLY_BYTES, PutRequest, Quota, RangeRequest,
    RequestOp, ResponseOp, TxnRequest,
};

use super::{membership, wal};
use crate::consensus::io::{ApplyJob, EntryData, ToApply};
use crate::log::entry;
use crate::node::metrics::Metrics;
use crate::node::state_machine::StateMachine;
use crate::responder::{Replies, Responder};
use crate::tuning::MAX_APPLY_BATCH_ENTRIES;

/// Returns a responder that records the number of keys in each answer.
fn count_keys(keys: &Arc<Mutex<Vec<usize>>>) -> Responder<Replies> {
    let keys = Arc::clone(keys);
    Responder::new(move |answer: Result<Replies, ApiError>| {
        for reply in answer.unwrap().replies {
            if let Ok(CommandResponse::Txn(txn)) = reply.result
                && let Some(ResponseOp::Range(range)) = txn.responses.last()
            {
                keys.lock().unwrap().push(range.kvs.len());
            }
        }
    })
}

fn data_of(index: u64, command: &Command<'_>) -> Bytes {
    let mut body = Vec::new();
    let mut commands = Vec::new();
    command.encode_body(&mut body);
    entry::push_command(&mut commands, command.opcode(), &body);
    let proposals = [(&commands[..], 1)];
    entry::encode(2, index, proposals.into_iter(), commands.len())
}

fn to_apply(index: u64, command: &Command<'_>, keys: &Arc<Mutex<Vec<usize>>>) -> ApplyJob {
    ApplyJob::Entry(ToApply {
        index,
        term: 1,
        data: EntryData::Here(data_of(index, command)),
        responders: vec![Some(count_keys(keys))],
        stages: None,
        change: None,
    })
}

fn machine(store: Store) -> StateMachine {
    counting_machine(store, Arc::default())
}

fn counting_machine(store: Store, metrics: Arc<Metrics>) -> StateMachine {
    let reader = wal(&SimDisk::new()).reader();
    let members = Arc::new(Arc::new(membership()).into());
    let auth = Arc::default();
    StateMachine::new(store, members, reader, Box::new(()), auth, metrics)
}

#[test]
fn a_compaction_to_fit_the_quota_is_not_counted_in_the_metrics_if_its_apply_batch_fails() {
    let metrics = Arc::<Metrics>::default();
    let store = Store::open(Arc::new(Memory::new())).unwrap();
    let mut machine = counting_machine(store, Arc::clone(&metrics));
    let keys = Arc::default();
    let quota = Command::Quota(Quota {
        bytes: 20_000 | Quota::GIVES_WAY,
        member_id: 1,
    });
    let put = Command::Put(PutRequest::new(b"k", &[7; 3000]));
    let mut jobs = VecDeque::from([to_apply(1, &quota, &keys)]);
    machine
        .apply_up_to(MAX_APPLY_BATCH_ENTRIES, &mut jobs, 1)
        .unwrap();
    let compactions = || metrics.early_compactions.load(Ordering::Relaxed);
    let mut index = 1;
    while machine.view().compacted() <= 0 {
        index += 1;
        jobs.push_back(to_apply(index, &put, &keys));
        jobs.push_back(ApplyJob::Entry(ToApply {
            index: index + 1,
            term: 1,
            data: EntryData::At(u64::MAX / 2), // cannot be read
            responders: Vec::new(),
            stages: None,
            change: None,
        }));
        assert!(
            machine
                .apply_up_to(MAX_APPLY_BATCH_ENTRIES, &mut jobs, 1)
                .is_err()
        );
        assert_eq!(compactions(), 0);
        jobs.pop_back();
        machine
            .apply_up_to(MAX_APPLY_BATCH_ENTRIES, &mut jobs, 1)
            .unwrap();
    }
    assert_eq!(compactions(), 1);
}

#[test]
fn an_apply_batch_takes_no_more_entries_once_its_replies_exceed_the_byte_limit() {
    let store = Store::open(Arc::new(Memory::new())).unwrap();
    let mut machine = machine(store);
    let keys = Arc::default();
    let value = vec![7; MAX_REPLY_BYTES / 64];
    let mut entries = VecDeque::new();
    let mut index = 0;
    for number in 0..12 {
        index += 1;
        let put = PutRequest {
            key: &[b'k', number],
            value: &value,
            ..PutRequest::default()
        };
        entries.push_back(to_apply(index, &Command::Put(put), &keys));
    }
    // The reply to each of these transactions takes 3/16 of the maximum reply size.
    for number in 0..10 {
        index += 1;
        let range = RangeRequest {
            key: b"k",
            range_end: b"l",
            ..RangeRequest::default()
        };
        let put = PutRequest {
            key: &[b'x', number],
            ..PutRequest::default()
        };
        let txn = TxnRequest {
            success: vec![RequestOp::Put(put), RequestOp::Range(range)],
            ..TxnRequest::default()
        };
        entries.push_back(to_apply(index, &Command::Txn(txn), &keys));
    }
    let mut batches = Vec::new();
    while !entries.is_empty() {
        let batch = machine
            .apply_up_to(MAX_APPLY_BATCH_ENTRIES, &mut entries, 1)
            .unwrap();
        assert_eq!(machine.view().applied().index, batch.index);
        batches.push((batch.index, keys.lock().unwrap().len()));
    }
    // A batch ends when its answers exceed half of the allowed size: after three of them. They are
    // sent before the next batch begins.
    assert_eq!(batches, [(15, 3), (18, 6), (21, 9), (22, 10)]);
    assert_eq!(*keys.lock().unwrap(), [12; 10]);
}

#[test]
fn an_apply_batch_that_failed_on_a_full_disk_can_be_retried_and_answers_each_proposal_once() {
    let disk = SimDisk::new();
    let path = std::path::Path::new("/store");
    let options = Options { map_bytes: 1 << 26 };
    let backend = Arc::new(Btree::open(&disk, path, options).unwrap());
    let store = Store::open(backend).unwrap();
    let metrics = Arc::<Metrics>::default();
    let mut machine = counting_machine(store, Arc::clone(&metrics));
    let keys: Arc<Mutex<Vec<usize>>> = Arc::default();
    let grant = Command::LeaseGrant(LeaseGrantRequest { id: 1, ttl: 5 });
    let mut entries = VecDeque::from([to_apply(1, &grant, &keys)]);
    for index in 2..=21 {
        let key = [b'k', index as u8];
        let put = PutRequest {
            key: &key,
            value: &vec![7; 100_000],
            ..PutRequest::default()
        };
        let range = RangeRequest {
            key: &key,
            ..RangeRequest::default()
        };
        let txn = TxnRequest {
            success: vec![RequestOp::Put(put), RequestOp::Range(range)],
            ..TxnRequest::default()
        };
        entries.push_back(to_apply(index, &Command::Txn(txn), &keys));
    }
    disk.set_capacity(Some(disk.used_bytes() + (1 << 20)));
    for _ in 0..3 {
        let Err(error) = machine.apply_up_to(MAX_APPLY_BATCH_ENTRIES, &mut entries, 1) else {
            panic!("two megabytes fit into one");
        };
        assert!(error.is_no_space(), "{error}");
        assert_eq!((entries.len(), machine.view().revision()), (21, 1));
        assert_eq!(*keys.lock().unwrap(), [0; 0]);
    }
    disk.set_capacity(None);
    let batch = machine
        .apply_up_to(MAX_APPLY_BATCH_ENTRIES, &mut entries, 1)
        .unwrap();
    assert_eq!((batch.index, entries.len()), (21, 0));
    assert_eq!(metrics.leases_granted.load(Ordering::Relaxed), 1);
    assert_eq!(machine.view().revision(), 21);
    assert_eq!(*keys.lock().unwrap(), [1; 20]);
}

#[test]
fn each_revision_gets_its_entrys_timestamp_even_in_a_shared_batch_or_a_replay() {
    for replayed in [0, 4] {
        let mut machine = machine(Store::open(Arc::new(Memory::new())).unwrap());
        machine.tell_time(Arc::new(|| 9000), replayed);
        let put = Command::Put(PutRequest::new(b"a", b""));
        let times = [100, 100, 103, 104];
        let entries = (1..).zip(times).map(|(index, time)| {
            ApplyJob::Entry(ToApply {
                index,
                term: 1,
                data: EntryData::Here(entry::with_time(&data_of(index, &put), time).unwrap()),
                responders: Vec::new(),
                stages: None,
                change: None,
            })
        });
        let mut jobs: VecDeque<_> = entries.collect();
        machine
            .apply_up_to(MAX_APPLY_BATCH_ENTRIES, &mut jobs, 1)
            .unwrap();
        let stored = [2, 3, 4, 5].map(|revision| machine.view().time_of(revision).unwrap());
        assert_eq!(stored, times.map(Some));
    }
}
