//! A cache without values or eviction. It turns requests into engine calls with their right answers.
//!
//! Its state is in a temporary B+tree, so the heap does not grow with the number of keys.
//!
//! # Invariants
//! 1. The first request for a key decides whether the key existed before the trace.
//! 2. A key with a deadline has a value, and exactly one entry in [`DEADLINES`].
//! 3. No batch reads a key after changing it. So each get reaches the engine, and not a write buffer.

use std::ops::ControlFlow;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use varve_engine::backend::{Applied, BackendError, Direction, TreeId};
use varve_engine::layered::{LayeredBatch, LayeredStore, Put};
use varve_harness::{Error, Result};

use super::csv::{CacheOp, CacheRequest};
use super::tape::{Tape, TapeCall, TapeWriter, ValueId};
use crate::commands::engines::replay::ALL;

/// The tree that holds the [`KeyState`] of each key.
const KEYS: TreeId = TreeId(1);
/// The tree of the keys that will expire, ordered by deadline and by the number of the request that
/// set it.
const DEADLINES: TreeId = TreeId(2);
/// Number of changes in one batch of the model's store. It bounds the heap.
const CHANGES_PER_BATCH: u64 = 20_000;
/// Size beyond which `append` and `prepend` fail, as in memcached by default.
const MAX_ITEM_BYTES: u32 = 1 << 20;
/// The value size in bytes of an `incr` or `decr` counter, if the trace does not give one.
const COUNTER_BYTES: u32 = 8;

/// Statistics of a cache trace. The field names are those of the JSON.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct CacheSummary {
    pub(super) requests: u64,
    pub(super) seconds: u64,
    pub(super) gets: u64,
    pub(super) hits: u64,
    pub(super) recorded_hits: u64,
    pub(super) expired: u64,
    pub(super) keys_at_start: u64,
    pub(super) keys_at_end: u64,
    /// The bytes of all keys and values after the last request.
    pub(super) bytes_at_end: u64,
    /// An upper bound of the bytes of all keys and values at any time.
    pub(super) most_bytes: u64,
    pub(super) longest_value: u32,
    /// A hash of all calls, by which `--resume` recognizes the trace.
    pub(super) digest: String,
}

#[derive(Debug, Clone, Copy, Default)]
struct KeyState {
    at_start: Option<ValueId>,
    value: Option<ValueId>,
    /// The number of the batch that last changed the key, or 0.
    changed_in: u64,
    /// The key under which this cache key is listed in [`DEADLINES`], if it expires.
    deadline: Option<[u64; 2]>,
}

impl KeyState {
    fn encode(self) -> [[u8; 8]; 5] {
        let [at_start, value] = [self.at_start, self.value].map(ValueId::pack);
        let [time, request] = self.deadline.unwrap_or_default();
        [at_start, value, self.changed_in, time, request].map(u64::to_be_bytes)
    }

    fn decode(bytes: &[u8]) -> Self {
        let [at_start, value, changed_in, time, request] = words(bytes);
        Self {
            at_start: ValueId::unpack(at_start),
            value: ValueId::unpack(value),
            changed_in,
            deadline: (time != 0).then_some([time, request]),
        }
    }
}

fn words<const N: usize>(bytes: &[u8]) -> [u64; N] {
    std::array::from_fn(|at| u64::from_be_bytes(bytes.as_chunks().0[at]))
}

fn entry_bytes(key: &[u8], value: Option<ValueId>) -> u64 {
    value.map_or(0, |it| key.len() as u64 + u64::from(it.length))
}

pub(super) fn failed(error: BackendError) -> Error {
    Error::failed("prepare the trace in --dir", error)
}

pub(super) struct CacheModel<'s> {
    store: &'s LayeredStore,
    batch: Option<LayeredBatch<'s>>,
    changes: u64,
    tape: TapeWriter,
    first_time: Option<Duration>,
    /// The trace's current time, in microseconds since the first request. It never decreases.
    now: u64,
    last_seed: u32,
    summary: CacheSummary,
}

impl<'s> CacheModel<'s> {
    /// Returns a model that keeps its state in an empty `store`, and writes tapes to `folder`.
    pub(super) fn new(store: &'s LayeredStore, folder: &Path) -> Result<Self> {
        Ok(Self {
            store,
            batch: None,
            changes: 0,
            tape: TapeWriter::create(folder, Tape::Requests)?,
            first_time: None,
            now: 0,
            last_seed: 0,
            summary: CacheSummary::default(),
        })
    }

    pub(super) fn apply(&mut self, request: &CacheRequest) -> Result<()> {
        let CacheRequest {
            key,
            operation,
            value_size,
            ..
        } = request;
        self.advance_to(request.time)?;
        self.summary.requests += 1;
        let state = match self.load(key)? {
            Some(state) => state,
            None => self.discover(request)?,
        };
        if !matches!(operation, CacheOp::Set | CacheOp::Delete) {
            if state.changed_in == self.tape.batch {
                self.tape.end_batch()?;
            }
            self.tape.push(TapeCall::Get(key, state.value))?;
        }
        match (operation, state.value) {
            (CacheOp::Get, value) => {
                self.summary.gets += 1;
                self.summary.hits += u64::from(value.is_some());
                self.summary.recorded_hits += u64::from(*value_size > 0);
            }
            (CacheOp::Set, _) | (CacheOp::Add, None) | (CacheOp::Replace, Some(_)) => {
                let state = self.with_ttl(key, state, request.ttl)?;
                self.change(key, state, Some(*value_size))?;
            }
            (CacheOp::Extend, Some(old)) if old.length + value_size <= MAX_ITEM_BYTES => {
                self.change(key, state, Some(old.length + value_size))?;
            }
            (CacheOp::Count, Some(old)) => self.change(key, state, Some(old.length))?,
            (CacheOp::Delete, _) => self.delete(key, state)?,
            (CacheOp::Add | CacheOp::Replace | CacheOp::Extend | CacheOp::Count, _) => {}
        }
        self.tape.requests += 1;
        self.tape.end_unit()
    }

    /// Moves the clock forward, and deletes the keys that have expired.
    fn advance_to(&mut self, time: Duration) -> Result<()> {
        let first = *self.first_time.get_or_insert(time);
        // Round down to whole milliseconds, so that requests in the same millisecond can share a
        // batch.
        let now = time.saturating_sub(first).as_millis() as u64 * 1000;
        if now <= self.now {
            return Ok(());
        }
        self.now = now;
        self.tape.end_batch()?;
        self.tape.push(TapeCall::Time(now))?;
        while let Some(key) = self.next_expired()? {
            let state = self.load(&key)?.expect("a key with a deadline has a state");
            self.delete(&key, state)?;
            self.summary.expired += 1;
            self.tape.end_unit()?;
        }
        Ok(())
    }

    fn next_expired(&mut self) -> Result<Option<Vec<u8>>> {
        let now = self.now;
        let mut expired = None;
        let scanned =
            self.batch()?
                .scan(DEADLINES, ALL, Direction::Forward, &mut |deadline, key| {
                    expired = (words(deadline) <= [now]).then(|| key.to_vec());
                    ControlFlow::Break(())
                });
        scanned.map(|()| expired).map_err(failed)
    }

    /// Infers the state that a key had before the trace from its first request.
    fn discover(&mut self, request: &CacheRequest) -> Result<KeyState> {
        let length = match (request.operation, request.value_size) {
            (CacheOp::Get, 0) | (CacheOp::Set | CacheOp::Add | CacheOp::Delete, _) => None,
            (CacheOp::Count, 0) => Some(COUNTER_BYTES),
            (_, size) => Some(size),
        };
        let value = length.map(|length| self.new_value(length));
        self.summary.bytes_at_end += entry_bytes(&request.key, value);
        self.summary.most_bytes += entry_bytes(&request.key, value);
        let state = KeyState {
            at_start: value,
            value,
            ..KeyState::default()
        };
        self.save(&request.key, state)?;
        Ok(state)
    }

    fn new_value(&mut self, length: u32) -> ValueId {
        self.last_seed = self.last_seed % u32::MAX + 1;
        self.summary.longest_value = self.summary.longest_value.max(length);
        ValueId {
            seed: self.last_seed,
            length,
        }
    }

    /// Replaces the deadline of a key. A TTL of 0 removes it.
    fn with_ttl(&mut self, key: &[u8], state: KeyState, ttl: u32) -> Result<KeyState> {
        let time = self.now + u64::from(ttl) * 1_000_000;
        let deadline = (ttl > 0).then_some([time, self.summary.requests]);
        let [old, new] = [state.deadline, deadline].map(|it| Some(it?.map(u64::to_be_bytes)));
        let batch = self.batch()?;
        if let Some(old) = old {
            batch
                .delete(DEADLINES, old.as_flattened())
                .map_err(failed)?;
        }
        if let Some(new) = new {
            batch
                .put_with(DEADLINES, new.as_flattened(), key, Put::NEAR)
                .map(drop)
                .map_err(failed)?;
        }
        Ok(KeyState { deadline, ..state })
    }

    fn delete(&mut self, key: &[u8], state: KeyState) -> Result<()> {
        let state = self.with_ttl(key, state, 0)?;
        self.change(key, state, None)
    }

    /// Sets a key to a new value of the given length, or deletes the key if there is no length.
    fn change(&mut self, key: &[u8], mut state: KeyState, length: Option<u32>) -> Result<()> {
        let value = length.map(|length| self.new_value(length));
        self.tape.push(transition(key, state.value, value))?;
        self.summary.bytes_at_end -= entry_bytes(key, state.value);
        self.summary.bytes_at_end += entry_bytes(key, value);
        self.summary.most_bytes = self.summary.most_bytes.max(self.summary.bytes_at_end);
        state.value = value;
        state.changed_in = self.tape.batch;
        self.save(key, state)
    }

    fn batch(&mut self) -> Result<&mut LayeredBatch<'s>> {
        let batch = self.batch.take().map_or_else(|| self.store.begin(), Ok);
        Ok(self.batch.insert(batch.map_err(failed)?))
    }

    fn load(&mut self, key: &[u8]) -> Result<Option<KeyState>> {
        let bytes = self.batch()?.get(KEYS, key).map_err(failed)?;
        Ok(bytes.as_deref().map(KeyState::decode))
    }

    fn save(&mut self, key: &[u8], state: KeyState) -> Result<()> {
        let bytes = state.encode();
        self.batch()?
            .put_with(KEYS, key, bytes.as_flattened(), Put::NEAR)
            .map(drop)
            .map_err(failed)?;
        self.changes += 1;
        let is_full = self.changes.is_multiple_of(CHANGES_PER_BATCH);
        if let Some(batch) = self.batch.take_if(|_| is_full) {
            batch.publish(Applied::default()).map_err(failed)?;
        }
        Ok(())
    }

    /// Completes all tapes in `folder`.
    pub(super) fn finish(mut self, folder: &Path) -> Result<CacheSummary> {
        let mut summary = std::mem::take(&mut self.summary);
        summary.seconds = self.now / 1_000_000;
        summary.digest = format!("{:016x}", self.tape.finish()?);
        summary.keys_at_start = self.write_tape(folder, Tape::Start, |it| [None, it.at_start])?;
        summary.keys_at_end = self.write_tape(folder, Tape::End, |it| [None, it.value])?;
        self.write_tape(folder, Tape::Rewind, |it| [it.value, it.at_start])?;
        Ok(summary)
    }

    /// Writes a tape of engine calls that change each key from the first to the second value that
    /// `values` returns. Returns the number of changed keys.
    fn write_tape(
        &mut self,
        folder: &Path,
        tape: Tape,
        values: fn(KeyState) -> [Option<ValueId>; 2],
    ) -> Result<u64> {
        let mut tape = TapeWriter::create(folder, tape)?;
        let mut count = 0;
        let mut written = Ok(());
        let scanned = self
            .batch()?
            .scan(KEYS, ALL, Direction::Forward, &mut |key, state| {
                let [from, to] = values(KeyState::decode(state));
                if from != to && written.is_ok() {
                    count += 1;
                    written = tape
                        .push(transition(key, from, to))
                        .and_then(|()| tape.end_unit());
                }
                ControlFlow::Continue(())
            });
        scanned.map_err(failed)?;
        written?;
        tape.finish()?;
        Ok(count)
    }
}

fn transition(key: &[u8], from: Option<ValueId>, to: Option<ValueId>) -> TapeCall<'_> {
    match to {
        Some(value) => TapeCall::Put(key, value),
        None => TapeCall::Delete(key, from.is_some()),
    }
}

#[cfg(test)]
mod tests {
    use varve_engine::engines::memory::Memory;

    use super::super::csv::CsvReader;
    use super::super::tape::TapeReader;
    use super::*;

    /// Returns the engine calls that the model generates for `requests`, which all use one key.
    /// Each request is written as "time operation size TTL".
    fn calls(requests: &str, tape: Tape) -> String {
        let folder = tempfile::tempdir().unwrap();
        let store = LayeredStore::from(std::sync::Arc::new(Memory::new()));
        let mut model = CacheModel::new(&store, folder.path()).unwrap();
        for request in requests.split(", ") {
            let it: Vec<_> = request.split(' ').collect();
            let line = format!("{},k,1,{},1,{},{}", it[0], it[2], it[1], it[3]);
            let request = CsvReader::new(line.as_bytes(), None).next_request();
            model.apply(&request.unwrap().unwrap()).unwrap();
        }
        model.finish(folder.path()).unwrap();
        let mut reader = TapeReader::open(folder.path(), tape, &[]).unwrap();
        let mut calls = Vec::new();
        while let Some(call) = reader.next_call().unwrap() {
            calls.push(match call {
                TapeCall::Get(_, None) => "miss".into(),
                TapeCall::Get(_, Some(value)) => format!("hit{}", value.length),
                TapeCall::Put(_, value) => format!("put{}", value.length),
                TapeCall::Delete(..) => "delete".into(),
                TapeCall::EndBatch(_) => "|".into(),
                TapeCall::Time(_) => continue,
            });
        }
        calls.join(" ")
    }

    #[test]
    fn the_cache_model_follows_memcacheds_semantics() {
        for (requests, expected) in [
            ("0 get 5 0, 0 gets 0 0", "hit5 hit5 |"),
            ("0 get 0 0, 0 cas 5 0, 0 incr 1 0", "miss miss miss |"),
            ("0 add 5 0, 0 add 6 0", "miss put5 | hit5 |"),
            ("0 set 5 0, 0 replace 6 0", "put5 | hit5 put6 |"),
            ("0 set 5 0, 0 append 2 0", "put5 | hit5 put7 |"),
            ("0 set 5 0, 0 prepend 1048576 0", "put5 | hit5 |"),
            ("0 decr 0 0", "hit8 put8 |"),
            ("0 set 5 0, 0 delete 0 0, 0 get 5 0", "put5 delete | miss |"),
            (
                "7 set 5 2, 8 incr 1 0, 9 get 5 0",
                "put5 | hit5 put5 | delete | miss |",
            ),
            ("0 set 5 2, 1 set 6 0, 9 get 6 0", "put5 | put6 | hit6 |"),
            ("9 set 5 2, 1 get 5 0", "put5 | hit5 |"),
        ] {
            assert_eq!(calls(requests, Tape::Requests), expected, "{requests}");
        }
    }

    #[test]
    fn a_key_whose_first_request_is_a_hit_is_preloaded_before_each_replay() {
        let tapes = |it| [Tape::Start, Tape::End, Tape::Rewind].map(|tape| calls(it, tape));
        assert_eq!(
            tapes("0 get 5 0, 0 set 6 0"),
            ["put5 |", "put6 |", "put5 |"]
        );
        assert_eq!(tapes("0 get 0 0, 0 set 6 0"), ["", "put6 |", "delete |"]);
    }
}
