//! The record of a run: requests with their answers, watched events, faults, and pauses of writes.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;
use varve_power::Lost;
use varve_raft::simulation::history::{Action, Ledger, Operation, Outcome};

use crate::tuning::MISSED_BEATS_TIMEOUT;

/// The operations, watch events and faults of a run, shared by all its tasks.
#[derive(Default)]
pub(crate) struct RunRecord {
    history: Mutex<OpHistory>,
    pub(crate) ledger: Mutex<Ledger>,
    pub(crate) progress: Mutex<Progress>,
    /// Signals that a fault is about to be injected, so that a client can start a large range deletion just
    /// before.
    pub(crate) fault_is_near: Notify,
}

/// All client operations by their number. A logical clock ticks at each start and completion, so
/// that no two have the same time.
#[derive(Default)]
struct OpHistory {
    operations: Vec<Operation>,
    clock: u64,
}

impl OpHistory {
    fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }
}

/// Faults, and the longest pause between two acknowledged writes during each.
#[derive(Default)]
pub(crate) struct Progress {
    last_write: Option<Instant>,
    last_beat: Option<Instant>,
    /// Total time for which the test process itself was suspended. It does not count as a write stall of the
    /// cluster.
    pub(crate) stopped: Duration,
    /// The name of the latest fault. Write stalls are attributed to it until the next fault begins.
    current: String,
    /// For each fault by name: how often it happened, and the longest pause of writes.
    pub(crate) faults: BTreeMap<String, (u64, Duration)>,
    /// The number of power losses.
    pub(crate) power_losses: u64,
    /// The totals of unsynced bytes and directory changes that the simulated power losses discarded.
    pub(crate) lost: Lost,
}

impl Progress {
    fn beat(&mut self, now: Instant) {
        let missed = self.last_beat.replace(now).map(|last| now - last);
        if let Some(missed) = missed.filter(|missed| *missed > MISSED_BEATS_TIMEOUT) {
            self.stopped += missed;
            self.last_write = Some(now);
        }
    }

    fn note_write(&mut self, now: Instant) {
        self.beat(now);
        if let Some(last) = self.last_write.replace(now)
            && let Some((_, longest)) = self.faults.get_mut(&self.current)
        {
            *longest = (now - last).max(*longest);
        }
    }

    /// Returns the longest write stall, and the name of the fault that caused it.
    pub(crate) fn longest(&self) -> (Duration, &str) {
        let pauses = self
            .faults
            .iter()
            .map(|(name, (_, pause))| (*pause, &**name));
        pauses.max().unwrap_or_default()
    }
}

impl RunRecord {
    /// Records the start of an operation. `action` builds the request from the operation's number.
    pub(crate) fn begin(&self, action: impl FnOnce(u64) -> Action) -> (usize, Action) {
        let mut history = self.history.lock();
        let number = history.operations.len();
        let action = action(number as u64);
        let invoked = history.tick();
        history.operations.push(Operation {
            action: action.clone(),
            invoked,
            returned: None,
            outcome: Outcome::Unknown,
        });
        (number, action)
    }

    /// Records the outcome of an operation. An operation without an answer may take effect at any
    /// later time.
    pub(crate) fn end(&self, number: usize, outcome: Outcome) {
        if matches!(
            outcome,
            Outcome::Put(..) | Outcome::Deleted(..) | Outcome::Swapped(..)
        ) {
            self.progress.lock().note_write(Instant::now());
        }
        let mut history = self.history.lock();
        let now = history.tick();
        let operation = &mut history.operations[number];
        operation.returned = Some(now);
        operation.outcome = outcome;
    }

    /// Records a heartbeat of the test driver, so that its own suspension is not counted as a write
    /// stall.
    pub(crate) fn beat(&self) {
        self.progress.lock().beat(Instant::now());
    }

    /// Records the start of a fault, or of another phase.
    pub(crate) fn note_fault(&self, name: &str) {
        let mut progress = self.progress.lock();
        progress.current = name.to_owned();
        progress.faults.entry(name.to_owned()).or_default().0 += 1;
    }

    /// Records a power loss.
    pub(crate) fn note_power_loss(&self, lost: Lost) {
        let mut progress = self.progress.lock();
        progress.power_losses += 1;
        progress.lost.bytes += lost.bytes;
        progress.lost.names += lost.names;
    }

    /// Takes all operations, after the clients have stopped.
    pub(crate) fn take_operations(&self) -> Vec<Operation> {
        std::mem::take(&mut self.history.lock().operations)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_stalls_are_attributed_to_the_current_fault_unless_the_test_driver_was_suspended() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut progress = Progress {
            current: "kill -9".to_owned(),
            ..Progress::default()
        };
        progress
            .faults
            .insert("kill -9".to_owned(), Default::default());
        for beat in 0..=40 {
            progress.beat(at(beat * 50));
            if [0, 1, 31].contains(&beat) {
                progress.note_write(at(beat * 50));
            }
        }
        assert_eq!(progress.longest(), (Duration::from_millis(1500), "kill -9"));
        // The test driver is suspended for a minute. A client may resume before the heartbeat does.
        progress.note_write(at(62_000));
        assert_eq!(progress.longest().0, Duration::from_millis(1500));
        assert_eq!(progress.stopped, Duration::from_secs(60));
    }
}
