//! Replays the engine calls of a trace that a node recorded, and checks their answers.
//!
//! A trace has the lengths and counts of all answers, and each is compared at once. It has no
//! values, so a put gets random bytes that are derived from the number of its call. All keys and
//! values that are read go into a digest, which must be the same for all engines.

use std::collections::HashMap;
use std::ops::{Bound, ControlFlow};
use std::sync::Arc;
use std::time::{Duration, Instant};

use varve_engine::backend::{
    self, Bounds, Direction, Keep, MAX_TREES, Read, Snapshot, Sums, TreeId,
};
use varve_engine::layered::{LayeredBatch, Put};
use varve_engine::trace::{BATCH, Call, Trace};
use varve_harness::Result;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::ALL;
use super::playback::{Playback, Schedule, ValuePool};
use super::upkeep::Maintained;
use crate::commands::engines::timeline::Progress;
use crate::commands::engines::workers::Latencies;
use crate::engines::data::wrong_answer;

/// Bytes of keys and values at which a batch is committed while the store is filled for a replay.
const LOAD_BATCH_BYTES: u64 = 4 << 20;

/// A stored entry: its tree, its key and the length of its value.
type Stored = (TreeId, Vec<u8>, usize);

pub(super) struct Player<'t, 'b> {
    trace: &'t Trace,
    engine: Maintained<'b>,
    caller: Caller,
    /// The digest of the answers on the first copy of the trace's keys, or `None` if the keys are
    /// not copied.
    first_digest: Option<u64>,
}

impl Playback for Player<'_, '_> {
    /// Fills the store. If `keys` is given, replays the trace once, and duplicates the resulting
    /// entries under further prefixes.
    fn fill(&mut self, keys: Option<u32>) -> Result<u32> {
        let unmeasured = &Progress::default();
        self.reset(keys.map(|_| 0), unmeasured)?;
        let Some(keys) = keys else {
            return Ok(1);
        };
        let digest = self.play(
            unmeasured,
            &mut Schedule::default(),
            &mut Latencies::default(),
        )?;
        self.first_digest = Some(digest);
        let entries = self.entries()?;
        let copies = keys.div_ceil(entries.len().max(1) as u32).max(1);
        for copy in 1..copies {
            self.add_copy(copy, &entries)?;
        }
        Ok(copies)
    }

    fn live_bytes(&self) -> Result<u64> {
        let state = self
            .engine
            .backend
            .snapshot()
            .map_err(self.engine.failed())?;
        let sums = trees().map(|tree| Ok(state.sums(tree, ALL)?.bytes));
        sums.sum::<backend::Result<u64>>()
            .map_err(self.engine.failed())
    }

    fn pass(
        &mut self,
        copy: u32,
        progress: &Progress,
        schedule: &mut Schedule,
        latencies: &mut Latencies,
    ) -> Result<()> {
        if self.first_digest.is_some() {
            self.reset(Some(copy), progress)?;
        }
        let digest = self.play(progress, schedule, latencies)?;
        if self.first_digest.is_some_and(|first| first != digest) && !progress.is_over() {
            return Err(wrong_answer(format!(
                "copy {copy} has read other bytes than the first"
            )));
        }
        Ok(())
    }

    fn finish(&self) -> Result<Option<u64>> {
        Ok(self.first_digest.or(Some(self.caller.digest)))
    }
}

impl<'t, 'b> Player<'t, 'b> {
    /// Returns a player for an empty store. No value of the trace is longer than `longest`.
    pub(super) fn new(trace: &'t Trace, engine: Maintained<'b>, longest: usize) -> Self {
        let caller = Caller {
            pool: ValuePool::new(longest),
            ..Caller::default()
        };
        Self {
            trace,
            engine,
            caller,
            first_digest: None,
        }
    }

    /// Returns the entries of a store that holds one copy of the trace's keys, without their
    /// prefix.
    fn entries(&self) -> Result<Vec<Stored>> {
        let state = self
            .engine
            .backend
            .snapshot()
            .map_err(self.engine.failed())?;
        let mut entries = Vec::new();
        for tree in trees() {
            let listed = state.peek_scan(tree, ALL, Direction::Forward, &mut |key, value| {
                entries.push((tree, self.caller.keys.plain(key).to_vec(), value.length));
                ControlFlow::Continue(())
            });
            listed.map_err(self.engine.failed())?;
        }
        Ok(entries)
    }

    fn add_copy(&mut self, copy: u32, entries: &[Stored]) -> Result<()> {
        self.caller.keys.select(Some(copy));
        let entries = entries
            .iter()
            .map(|(tree, key, length)| (*tree, &key[..], *length));
        self.load(entries, &Progress::default())
    }

    /// Restores one copy of the trace's keys, or the whole store, to the trace's initial state.
    /// Later calls use that copy.
    fn reset(&mut self, copy: Option<u32>, progress: &Progress) -> Result<()> {
        self.caller.keys.select(copy);
        let mut batch = self.engine.backend.begin().map_err(self.engine.failed())?;
        for tree in trees() {
            let deleted = batch.delete_range(tree, self.caller.keys.bounds(ALL));
            deleted.map_err(self.engine.failed())?;
        }
        self.publish(batch, progress)?;
        let entries = self.trace.calls().map_while(|call| match call {
            Call::Stored { tree, key, length } => Some((tree, key, length)),
            _ => None,
        });
        self.load(entries, progress)
    }

    fn load<'k>(
        &mut self,
        entries: impl Iterator<Item = (TreeId, &'k [u8], usize)>,
        progress: &Progress,
    ) -> Result<()> {
        let backend = self.engine.backend;
        let mut batch = backend.begin().map_err(self.engine.failed())?;
        for (number, (tree, key, length)) in (1..).zip(entries) {
            // Cap the length at the pool's longest value. A value in the history has a header, and
            // so may be longer than any put.
            let length = length.min(self.caller.pool.longest());
            let put = Call::Put {
                tree,
                key,
                length,
                is_near: false,
            };
            self.caller
                .change(&mut batch, number, put)
                .map_err(self.engine.failed())?;
            if self.caller.put_bytes >= LOAD_BATCH_BYTES {
                self.publish(batch, progress)?;
                batch = backend.begin().map_err(self.engine.failed())?;
            }
        }
        self.publish(batch, progress)
    }

    fn publish(&mut self, batch: LayeredBatch<'_>, progress: &Progress) -> Result<()> {
        let put_bytes = std::mem::take(&mut self.caller.put_bytes);
        self.engine
            .publish(batch, put_bytes)
            .map_err(self.engine.failed())?;
        progress.add(0, put_bytes);
        Ok(())
    }

    /// Replays the calls after the initial entries, until the trace or the step ends. Returns the
    /// digest.
    fn play(
        &mut self,
        progress: &Progress,
        schedule: &mut Schedule,
        latencies: &mut Latencies,
    ) -> Result<u64> {
        let backend = self.engine.backend;
        let failed = self.engine.failed();
        let mut snapshots: HashMap<u64, Arc<dyn Snapshot>> = HashMap::new();
        let mut open: Option<(LayeredBatch<'b>, Instant)> = None;
        self.caller.digest = 0;
        for (number, call) in (1..).zip(self.trace.calls()) {
            let mut is_right = true;
            match (call, &mut open) {
                (Call::Stored { .. }, _) => continue,
                (Call::Time(_), _) if progress.is_over() => break,
                (Call::Time(micros), _) => {
                    schedule.await_time(Duration::from_micros(micros));
                    continue;
                }
                (Call::Snapshot(id), _) => {
                    drop(snapshots.insert(id, backend.snapshot().map_err(&failed)?))
                }
                (Call::Release(id), _) => drop(snapshots.remove(&id)),
                (Call::Checkpoint, _) => self.engine.begin_recorded_checkpoint(),
                (Call::Begin, _) => {
                    open = Some((backend.begin().map_err(&failed)?, Instant::now()))
                }
                (Call::Abandon, _) => open = None,
                (Call::Publish, _) => {
                    if let Some((batch, begun)) = open.take() {
                        self.publish(batch, progress)?;
                        latencies.record(begun);
                    }
                }
                (Call::Get { from, .. } | Call::Scan { from, .. } | Call::Sums { from, .. }, _)
                    if from != BATCH =>
                {
                    is_right = self
                        .caller
                        .read(&*snapshots[&from], call)
                        .map_err(&failed)?;
                }
                (_, Some((batch, _))) => {
                    is_right = self.caller.change(batch, number, call).map_err(&failed)?;
                }
                (_, None) => unreachable!("a valid trace changes only open batches"),
            }
            if !is_right {
                return Err(wrong_answer(format!(
                    "call {number} of the trace is {call:?}, but the engine answers otherwise"
                )));
            }
            progress.add(1, 0);
        }
        Ok(self.caller.digest)
    }
}

fn trees() -> impl Iterator<Item = TreeId> {
    (0..MAX_TREES as u8).map(TreeId)
}

/// Adds the prefix of one copy to the trace's keys.
#[derive(Default)]
struct CopyKeys {
    prefix: Vec<u8>,
    /// The exclusive upper bound of the keys under the current prefix, when a trace is replayed under several
    /// key prefixes. Empty if no prefix is used.
    end: Vec<u8>,
    buffers: [Vec<u8>; 2],
}

impl CopyKeys {
    fn select(&mut self, copy: Option<u32>) {
        let prefix = |copy: u32| copy.to_be_bytes().to_vec();
        self.prefix = copy.map(prefix).unwrap_or_default();
        self.end = copy.map(|it| prefix(it + 1)).unwrap_or_default();
    }

    fn plain<'k>(&self, key: &'k [u8]) -> &'k [u8] {
        key.get(self.prefix.len()..).unwrap_or_default()
    }

    fn pair(&mut self, keys: [&[u8]; 2]) -> [&[u8]; 2] {
        for (buffer, key) in self.buffers.iter_mut().zip(keys) {
            buffer.clear();
            buffer.extend_from_slice(&self.prefix);
            buffer.extend_from_slice(key);
        }
        self.buffers.each_ref().map(Vec::as_slice)
    }

    fn one(&mut self, key: &[u8]) -> &[u8] {
        self.pair([key, &[]])[0]
    }

    fn bounds(&mut self, bounds: Bounds<'_>) -> Bounds<'_> {
        self.pair([bounds.0, bounds.1].map(|bound| match bound {
            Bound::Included(key) | Bound::Excluded(key) => key,
            Bound::Unbounded => &[],
        }));
        let [start, end] = self.buffers.each_ref().map(Vec::as_slice);
        let has_prefix = !self.prefix.is_empty();
        let start = match bounds.0 {
            Bound::Unbounded if has_prefix => Bound::Included(start),
            bound => bound.map(|_| start),
        };
        let end = match bounds.1 {
            Bound::Unbounded if has_prefix => Bound::Excluded(&self.end[..]),
            bound => bound.map(|_| end),
        };
        (start, end)
    }
}

/// Executes single engine calls of a trace. Each method returns whether the answer matches the
/// recorded one.
#[derive(Default)]
struct Caller {
    keys: CopyKeys,
    pool: ValuePool,
    digest: u64,
    /// The bytes of the keys and values that were put since the last batch was committed.
    put_bytes: u64,
}

impl Caller {
    fn change(
        &mut self,
        batch: &mut LayeredBatch<'_>,
        number: u64,
        call: Call<'_>,
    ) -> backend::Result<bool> {
        let value = |length| self.pool.get(number, length);
        match call {
            Call::Put {
                tree,
                key,
                length,
                is_near,
            } => {
                self.put_bytes += (key.len() + length) as u64;
                let key = self.keys.one(key);
                if is_near {
                    batch.put_with(tree, key, value(length), Put::NEAR)?;
                } else {
                    batch.put(tree, key, value(length))?;
                }
            }
            Call::PutAndKeep {
                tree,
                key,
                length,
                keep_tree,
                keep_key,
                head_length,
            } => {
                self.put_bytes += (key.len() + length + keep_key.len() + head_length) as u64;
                let [key, keep_key] = self.keys.pair([key, keep_key]);
                let keep = Keep {
                    tree: keep_tree,
                    key: keep_key,
                    head: value(head_length),
                };
                batch.put_with(tree, key, value(length), Put::Keeping(keep))?;
            }
            Call::Delete { tree, key, existed } => {
                return Ok(batch.delete(tree, self.keys.one(key))? == existed);
            }
            Call::DeleteRange {
                tree,
                bounds,
                count,
            } => return Ok(batch.delete_range(tree, self.keys.bounds(bounds))? == count),
            read => return self.read(&**batch, read),
        }
        Ok(true)
    }

    fn read(&mut self, state: &dyn Read, call: Call<'_>) -> backend::Result<bool> {
        let prefix_bytes = self.keys.prefix.len();
        let digest = &mut self.digest;
        let mut note = |bytes: &[u8]| *digest = xxh3_64_with_seed(bytes, *digest);
        let is = |seen: Sums, found: Sums| {
            seen.entries == found.entries
                && seen.bytes.checked_sub(seen.entries * prefix_bytes as u64) == Some(found.bytes)
        };
        match call {
            Call::Get {
                tree,
                key,
                is_peek: true,
                length,
                ..
            } => Ok(state.peek(tree, self.keys.one(key))?.map(|it| it.length) == length),
            Call::Get {
                tree, key, length, ..
            } => {
                let value = state.get(tree, self.keys.one(key))?;
                note(value.as_deref().unwrap_or_default());
                Ok(value.map(|it| it.len()) == length)
            }
            Call::Scan {
                tree,
                bounds,
                direction,
                is_peek,
                is_stopped,
                found,
                ..
            } => {
                let bounds = self.keys.bounds(bounds);
                let mut seen = Sums::default();
                let mut visit = |key: &[u8], value: &[u8], length: usize| {
                    note(key.get(prefix_bytes..).unwrap_or_default());
                    note(value);
                    seen.entries += 1;
                    seen.bytes += (key.len() + length) as u64;
                    if is_stopped && seen.entries >= found.entries {
                        return ControlFlow::Break(());
                    }
                    ControlFlow::Continue(())
                };
                if is_peek {
                    // Hash only the key and the value's length. A peek returns the part of a value
                    // that is stored next to the key, and that part differs between engines.
                    state.peek_scan(tree, bounds, direction, &mut |key, it| {
                        visit(key, &[], it.length)
                    })?;
                } else {
                    state.scan(tree, bounds, direction, &mut |key, it| {
                        visit(key, it, it.len())
                    })?;
                }
                Ok(is(seen, found))
            }
            Call::Sums {
                tree,
                bounds,
                found,
                ..
            } => {
                // The recorded engine counts a compressed value with its plain length.
                let seen = state.sums(tree, self.keys.bounds(bounds))?;
                let bytes = found.bytes.min(seen.bytes);
                Ok(is(seen, found) || is(seen, Sums { bytes, ..found }))
            }
            _ => unreachable!("the call is a read"),
        }
    }
}
