//! The tape: an in-memory buffer that puts the recorded calls of all threads into one order.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Instant;

use super::Call;
use crate::sync::lock;
use crate::tuning::TRACE_TIME_STEP;

/// The calls of a trace that is being recorded.
pub(super) struct Tape {
    is_on: AtomicBool,
    started: Instant,
    /// Maximum bytes of recorded calls.
    limit: usize,
    state: Mutex<TapeState>,
    ended: Condvar,
}

#[derive(Default)]
struct TapeState {
    calls: Vec<u8>,
    /// The last timestamp recorded ([`Call::Time`]), in microseconds since the trace began.
    micros: u64,
    /// A seqlock counter, incremented before and after each commit of a batch. It is odd during a commit.
    publications: u64,
    snapshots: u64,
    is_discarded: bool,
}

impl Tape {
    /// Starts an in-memory trace that continues `calls`, up to `limit` bytes.
    pub(super) fn new(calls: Vec<u8>, limit: usize) -> Self {
        Self {
            is_on: AtomicBool::new(true),
            started: Instant::now(),
            limit,
            state: Mutex::new(TapeState {
                calls,
                ..TapeState::default()
            }),
            ended: Condvar::new(),
        }
    }

    pub(super) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    pub(super) fn push(&self, call: Call<'_>) {
        if self.is_on() {
            self.append(&mut lock(&self.state), |out| call.encode(out));
        }
    }

    /// Appends the time and some calls. If the calls do not fit, stops recording without them.
    fn append(&self, state: &mut TapeState, encode: impl FnOnce(&mut Vec<u8>)) {
        if !self.is_on() {
            return;
        }
        let before = state.calls.len();
        let micros = self.started.elapsed().as_micros() as u64;
        if micros >= state.micros + TRACE_TIME_STEP.as_micros() as u64 {
            state.micros = micros;
            Call::Time(micros).encode(&mut state.calls);
        }
        encode(&mut state.calls);
        if state.calls.len() > self.limit {
            state.calls.truncate(before);
            self.turn_off();
        }
    }

    /// Notes that the engine is about to publish a batch. Snapshots are not recorded until
    /// `push_batch` has appended that batch's engine calls to the trace.
    pub(super) fn begin_publication(&self) {
        lock(&self.state).publications += 1;
    }

    /// Appends the engine calls of a batch to the trace. Snapshots are then recorded again, if
    /// `begin_publication` had suspended that.
    pub(super) fn push_batch(&self, calls: &[u8]) {
        let state = &mut *lock(&self.state);
        state.publications = state.publications.next_multiple_of(2);
        if state.calls.len() + calls.len() > self.limit {
            return self.turn_off();
        }
        self.append(state, |out| out.extend_from_slice(calls));
    }

    /// Calls `take`, and records the call as a snapshot. The snapshot gets no number if a batch was
    /// published meanwhile, because its state is then unknown. This way, no reader waits for the
    /// writer.
    pub(super) fn snapshot<T>(&self, take: impl FnOnce() -> T) -> (T, Option<u64>) {
        let before = lock(&self.state).publications;
        let taken = take();
        let state = &mut *lock(&self.state);
        if state.publications != before || before % 2 == 1 {
            return (taken, None);
        }
        state.snapshots += 1;
        let number = state.snapshots;
        self.append(state, |out| Call::Snapshot(number).encode(out));
        (taken, Some(number))
    }

    /// Stops recording and drops the calls if no batch has been published. Returns whether it did.
    pub(super) fn discard_if_unused(&self) -> bool {
        let state = &mut *lock(&self.state);
        state.is_discarded = state.publications == 0 && self.is_on();
        if state.is_discarded {
            self.turn_off();
        }
        state.is_discarded
    }

    /// Stops recording. The caller holds the lock, so that [`Tape::await_end`] cannot miss the
    /// wake-up.
    fn turn_off(&self) {
        self.is_on.store(false, Ordering::Relaxed);
        self.ended.notify_all();
    }

    pub(super) fn end(&self) {
        let _state = lock(&self.state);
        self.turn_off();
    }

    /// Waits until the in-memory trace is full or [ended](Tape::end), and takes its calls unless it
    /// is discarded.
    pub(super) fn await_end(&self) -> Option<Vec<u8>> {
        let state = self.ended.wait_while(lock(&self.state), |_| self.is_on());
        let mut state = state.unwrap_or_else(PoisonError::into_inner);
        let calls = std::mem::take(&mut state.calls);
        (!state.is_discarded).then_some(calls)
    }
}
