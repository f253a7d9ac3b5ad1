//! The clock of the continuous backup: the wall clock, with temporary jumps filtered out.

use std::time::{Duration, Instant, UNIX_EPOCH};

use crate::output::note;
use crate::tuning::{BACKUP_CLOCK_JUMP, BACKUP_CLOCK_TRUST_TIME};

pub(super) struct SteadyClock {
    /// The last trusted reading of the wall clock.
    believed: Duration,
    /// When the last trusted reading was taken, by the monotonic clock.
    read_at: Instant,
    jumped_at: Option<Instant>,
}

fn wall_time() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

impl SteadyClock {
    pub(super) fn new() -> Self {
        Self {
            believed: wall_time(),
            read_at: Instant::now(),
            jumped_at: None,
        }
    }

    /// Returns the time since 1970.
    pub(super) fn now(&mut self) -> Duration {
        self.steadied(wall_time(), Instant::now())
    }

    pub(super) fn second(&mut self) -> i64 {
        self.now().as_secs() as i64
    }

    fn steadied(&mut self, wall: Duration, now: Instant) -> Duration {
        let steady = self.believed + (now - self.read_at);
        let jump = wall.abs_diff(steady);
        if jump > BACKUP_CLOCK_JUMP {
            let jumped_at = *self.jumped_at.get_or_insert_with(|| {
                note!(
                    "warning: the clock has jumped by {} s; files get the new time if it holds for {} s",
                    jump.as_secs(),
                    BACKUP_CLOCK_TRUST_TIME.as_secs()
                );
                now
            });
            if now - jumped_at < BACKUP_CLOCK_TRUST_TIME {
                return steady;
            }
        }
        self.believed = wall;
        self.read_at = now;
        self.jumped_at = None;
        wall
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backup_clock_follows_a_wall_clock_jump_only_after_the_jump_has_lasted_a_minute() {
        let mut clock = SteadyClock::new();
        clock.believed = Duration::from_secs(1000);
        let start = clock.read_at;
        let mut read = |wall, passed| {
            let now = start + Duration::from_secs(passed);
            clock.steadied(Duration::from_secs(wall), now).as_secs()
        };
        assert_eq!(read(1011, 10), 1011, "a small correction");
        assert_eq!([read(9000, 20), read(9050, 70)], [1021, 1071]);
        assert_eq!(read(1081, 80), 1081);
        assert_eq!([read(500, 90), read(559, 149)], [1091, 1150]);
        assert_eq!([read(560, 150), read(561, 151)], [560, 561]);
    }
}
