//! Replays the engine calls of a cache trace from its tape files, and checks every byte of every
//! answer.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use varve_engine::backend::{Read, Snapshot, TreeId};
use varve_engine::layered::LayeredBatch;
use varve_harness::Result;

use super::model::CacheSummary;
use super::tape::{Tape, TapeCall, TapeReader, ValueId};
use crate::commands::engines::replay::ALL;
use crate::commands::engines::replay::playback::{Playback, Schedule, ValuePool};
use crate::commands::engines::replay::upkeep::Maintained;
use crate::commands::engines::timeline::Progress;
use crate::commands::engines::workers::Latencies;
use crate::engines::data::wrong_answer;

const TREE: TreeId = TreeId(1);

pub(in super::super) struct CachePlayer<'t, 'b> {
    folder: &'t Path,
    summary: CacheSummary,
    engine: Maintained<'b>,
    values: ValuePool,
    /// The number of copies of the trace's keys, or `None` if the keys have no prefix.
    copies: Option<u32>,
    /// The copy of the trace's keys on which a replay stopped halfway, if any.
    unfinished: Option<u32>,
}

/// The state of a batch. It takes a snapshot only if it reads, and begins a write only if it writes.
#[derive(Default)]
struct Round<'b> {
    begun: Option<Instant>,
    snapshot: Option<Arc<dyn Snapshot>>,
    batch: Option<LayeredBatch<'b>>,
    put_bytes: u64,
}

impl<'t, 'b> CachePlayer<'t, 'b> {
    /// Returns a player of the tapes in `folder`, for an empty store.
    pub(in super::super) fn new(folder: &'t Path, engine: Maintained<'b>) -> Result<Self> {
        let summary = super::read_summary(folder)?;
        Ok(Self {
            folder,
            values: ValuePool::new(summary.longest_value as usize),
            summary,
            engine,
            copies: None,
            unfinished: None,
        })
    }

    fn open(&self, tape: Tape, copy: u32) -> Result<TapeReader> {
        let prefix = copy.to_be_bytes();
        TapeReader::open(self.folder, tape, self.copies.map_or(&[], |_| &prefix))
    }

    fn bytes(&self, value: ValueId) -> &[u8] {
        self.values.get(value.seed.into(), value.length as usize)
    }

    /// Replays a tape on one copy of the trace's keys, until the tape ends or the measurement is
    /// over.
    fn run(
        &mut self,
        tape: Tape,
        copy: u32,
        progress: &Progress,
        schedule: &mut Schedule,
        latencies: &mut Latencies,
    ) -> Result<()> {
        let mut reader = self.open(tape, copy)?;
        let mut round = Round::default();
        while let Some(call) = reader.next_call()? {
            if round.begun.is_none() && progress.is_over() {
                self.unfinished = Some(copy);
                break;
            }
            if let TapeCall::Time(micros) = call {
                schedule.await_time(Duration::from_micros(micros));
                continue;
            }
            let begun = *round.begun.get_or_insert_with(Instant::now);
            self.make(call, &mut round)?;
            if let TapeCall::EndBatch(requests) = call {
                progress.add(requests, std::mem::take(&mut round).put_bytes);
                if requests > 0 {
                    latencies.record(begun);
                }
            }
        }
        Ok(())
    }

    fn make(&mut self, call: TapeCall<'_>, round: &mut Round<'b>) -> Result<()> {
        let backend = self.engine.backend;
        let failed = self.engine.failed();
        if matches!(call, TapeCall::Put(..) | TapeCall::Delete(..)) && round.batch.is_none() {
            round.batch = Some(backend.begin().map_err(&failed)?);
        }
        match (call, &mut round.batch) {
            (TapeCall::Get(key, expected), _) => {
                let snapshot = round.snapshot.take().map_or_else(|| backend.snapshot(), Ok);
                let snapshot = round.snapshot.insert(snapshot.map_err(failed)?);
                self.check_get(&**snapshot, key, expected)
            }
            (TapeCall::Put(key, value), Some(batch)) => {
                round.put_bytes += key.len() as u64 + u64::from(value.length);
                batch.put(TREE, key, self.bytes(value)).map_err(failed)
            }
            (TapeCall::Delete(key, existed), Some(batch)) => {
                if batch.delete(TREE, key).map_err(failed)? == existed {
                    return Ok(());
                }
                let found = if existed { "nothing" } else { "a value" };
                Err(wrong_answer(format!(
                    "a delete of `{}` finds {found}",
                    key.escape_ascii()
                )))
            }
            (TapeCall::EndBatch(_), batch) => {
                round.snapshot = None;
                let published = batch
                    .take()
                    .map(|it| self.engine.publish(it, round.put_bytes));
                published.unwrap_or(Ok(())).map_err(failed)
            }
            _ => unreachable!("a time is no call, and a write has a batch"),
        }
    }

    fn check_get(&self, state: &dyn Read, key: &[u8], expected: Option<ValueId>) -> Result<()> {
        let found = state.get(TREE, key).map_err(self.engine.failed())?;
        let fault = match (found.as_deref(), expected.map(|it| self.bytes(it))) {
            (found, expected) if found == expected => return Ok(()),
            (None, _) => "nothing, but the key has a value",
            (_, None) => "a value, but the key has none",
            _ => "other bytes than those of the last put",
        };
        Err(wrong_answer(format!(
            "a get of `{}` returns {fault}",
            key.escape_ascii()
        )))
    }
}

impl Playback for CachePlayer<'_, '_> {
    fn fill(&mut self, keys: Option<u32>) -> Result<u32> {
        let per_copy = self
            .summary
            .keys_at_end
            .max(self.summary.keys_at_start)
            .max(1);
        self.copies = keys.map(|keys| u64::from(keys).div_ceil(per_copy).max(1) as u32);
        let tape = self.copies.map_or(Tape::Start, |_| Tape::End);
        let copies = self.copies.unwrap_or(1);
        let unmeasured = &mut Latencies::default();
        for copy in 0..copies {
            self.run(
                tape,
                copy,
                &Progress::default(),
                &mut Schedule::default(),
                unmeasured,
            )?;
        }
        Ok(copies)
    }

    fn live_bytes(&self) -> Result<u64> {
        Ok(self.summary.most_bytes * u64::from(self.copies.unwrap_or(1)))
    }

    fn pass(
        &mut self,
        copy: u32,
        progress: &Progress,
        schedule: &mut Schedule,
        latencies: &mut Latencies,
    ) -> Result<()> {
        if self.copies.is_some() {
            self.run(Tape::Rewind, copy, progress, schedule, latencies)?;
        }
        self.run(Tape::Requests, copy, progress, schedule, latencies)
    }

    /// Reads all entries, so that a lost put is found even if the trace never reads it.
    fn finish(&self) -> Result<Option<u64>> {
        let failed = self.engine.failed();
        let state = self.engine.backend.snapshot().map_err(&failed)?;
        let copies = self.copies.unwrap_or(1);
        for copy in (0..copies).filter(|it| Some(*it) != self.unfinished) {
            let mut reader = self.open(Tape::End, copy)?;
            while let Some(call) = reader.next_call()? {
                if let TapeCall::Put(key, value) = call {
                    self.check_get(&*state, key, Some(value))?;
                }
            }
        }
        let found = state.sums(TREE, ALL).map_err(failed)?.entries;
        let expected = self.summary.keys_at_end * u64::from(copies);
        if self.unfinished.is_none() && found != expected {
            return Err(wrong_answer(format!(
                "the store ends with {found} keys instead of {expected}"
            )));
        }
        Ok(None)
    }
}
