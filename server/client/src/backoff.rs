//! Exponential backoff.

use std::time::Duration;

/// Exponential backoff between retries: each delay is twice the previous one, up to a maximum.
#[derive(Debug, Clone)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    delay: Duration,
}

impl Backoff {
    /// Creates a backoff whose delay starts at `min` and grows up to `max`.
    pub fn new(min: Duration, max: Duration) -> Self {
        Self {
            min,
            max,
            delay: min,
        }
    }

    /// Returns the next delay without advancing the backoff.
    pub fn delay(&self) -> Duration {
        self.delay
    }

    /// Returns the next delay, and doubles the one after it.
    pub fn advance(&mut self) -> Duration {
        let delay = self.delay;
        self.delay = (2 * delay).min(self.max);
        delay
    }

    /// Returns whether the delay has stopped growing.
    pub fn is_at_max(&self) -> bool {
        self.delay == self.max
    }

    /// Shortens the next delay to at most `limit`. It grows again from there.
    pub fn shorten_to(&mut self, limit: Duration) {
        self.delay = self.delay.min(limit);
    }

    /// Resets the backoff to its minimum delay.
    pub fn reset(&mut self) {
        self.delay = self.min;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_delays_double_up_to_the_maximum() {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
        let delays = [(); 5].map(|()| backoff.advance().as_secs());
        assert_eq!(delays, [1, 2, 4, 5, 5]);
        assert!(backoff.is_at_max());
        backoff.shorten_to(Duration::from_secs(2));
        assert_eq!(backoff.advance().as_secs(), 2);
        assert_eq!(backoff.delay().as_secs(), 4);
        backoff.reset();
        assert_eq!(backoff.delay().as_secs(), 1);
    }
}
