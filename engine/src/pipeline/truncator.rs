//! The pace at which files are truncated.
//!
//! Writes wait during a truncation. Truncating 1 MiB takes hardly longer than truncating less, and
//! larger steps free more space per second (`papers/engine.md`). So steps are small and have pauses
//! while writes arrive, and grow while none do.

use std::time::{Duration, Instant};

use super::Position;
use crate::activity::Activity;
use crate::tuning::{
    TRUNCATION_MAX_STEP_BYTES, TRUNCATION_MIN_STEP_BYTES, TRUNCATION_PAUSE_FACTOR,
};

/// Decides how much a truncation step truncates, and when the next one follows.
#[derive(Debug, Default)]
pub(crate) struct Truncator {
    /// The log position and step size in bytes of the previous file truncation step, or `None` if no file is
    /// being shrunk. The step size doubles while the log is idle.
    last: Option<(Position, u64)>,
}

impl Truncator {
    /// Runs one truncation step: calls `truncate` with the maximum bytes to remove, as for
    /// [`Space::truncate_step`](crate::backend::Space::truncate_step). Returns the pause
    /// before the next step, or `None` if there was nothing to truncate.
    ///
    /// # Errors
    /// Returns the errors of `truncate`.
    pub(crate) fn step<E>(
        &mut self,
        position: Position,
        truncate: impl FnOnce(u64) -> Result<bool, E>,
    ) -> Result<Option<Duration>, E> {
        let bytes = match self.last.take() {
            Some((at, bytes))
                if (at.applied, at.log_end) == (position.applied, position.log_end) =>
            {
                TRUNCATION_MAX_STEP_BYTES.min(2 * bytes)
            }
            _ => TRUNCATION_MIN_STEP_BYTES,
        };
        let _busy = Activity::Truncation.begin();
        let started = Instant::now();
        if !truncate(bytes)? {
            return Ok(None);
        }
        self.last = Some((position, bytes));
        Ok(Some(match bytes {
            TRUNCATION_MAX_STEP_BYTES => Duration::ZERO,
            _ => TRUNCATION_PAUSE_FACTOR * started.elapsed(),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_truncation_speeds_up_while_the_store_is_idle_and_slows_down_again_after_a_write() {
        let mut truncator = Truncator::default();
        let mut step = |(applied, log_end)| {
            let mut mib = 0;
            let pause = truncator.step(Position { applied, log_end }, |bytes| {
                mib = bytes >> 20;
                std::thread::sleep(Duration::from_micros(1));
                Ok::<_, ()>(true)
            });
            (mib, pause != Ok(Some(Duration::ZERO)))
        };
        let idle = [(1, 1); 6].map(&mut step);
        assert_eq!(idle.map(|(mib, _)| mib), [1, 2, 4, 8, 16, 16]);
        assert!(idle.iter().all(|(mib, pauses)| *pauses == (*mib < 16)));
        // Growth of the log alone resets the step size. A write appears in the log even while a
        // truncation blocks the applier.
        assert_eq!([(1, 2), (2, 2), (3, 3)].map(step), [(1, true); 3]);
    }
}
