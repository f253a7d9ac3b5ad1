//! Limits log lines about errors that a client can repeat at will.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Allows one log line per interval and counts the suppressed ones. Clones share the limit.
#[derive(Debug, Clone)]
pub struct LogLimit {
    interval: Duration,
    state: Arc<Mutex<SuppressedLines>>,
}

#[derive(Debug, Default)]
struct SuppressedLines {
    last: Option<Instant>,
    suppressed: u64,
}

impl LogLimit {
    /// Allows one line per `interval`.
    pub fn new(interval: Duration) -> Self {
        Self {
            interval,
            state: Arc::default(),
        }
    }

    /// Returns `None` if the line must be suppressed. Otherwise returns how many lines
    /// were suppressed before it.
    pub fn pass(&self) -> Option<u64> {
        let mut state = self.state.lock();
        if state.last.is_some_and(|at| at.elapsed() < self.interval) {
            state.suppressed += 1;
            return None;
        }
        state.last = Some(Instant::now());
        Some(std::mem::take(&mut state.suppressed))
    }
}

/// A rate limiter for log lines that say what the node is waiting for. It allows a line when the
/// reason changes, and otherwise every 30 seconds.
#[derive(Default)]
pub(crate) struct WaitLog(Option<(String, Instant)>);

impl WaitLog {
    pub(crate) fn pass(&mut self, reason: &str) -> bool {
        self.0
            .take_if(|(last, at)| last != reason || at.elapsed().as_secs() >= 30);
        let is_due = self.0.is_none();
        self.0.get_or_insert((reason.to_owned(), Instant::now()));
        is_due
    }
}

/// Allows one log line per text, such as a name that clients send.
#[derive(Debug, Default)]
pub(crate) struct OncePerText(Mutex<BTreeSet<String>>);

impl OncePerText {
    /// Maximum number of distinct texts that are logged, so that clients cannot fill the memory or the log.
    const MAX_TEXTS: usize = 100;
    /// Maximum length in bytes of a text that is logged. A host name has at most 253 bytes.
    const MAX_BYTES: usize = 300;

    /// Returns whether this text is new and may be logged.
    pub(crate) fn pass(&self, text: &str) -> bool {
        let mut seen = self.0.lock();
        let has_room = text.len() <= Self::MAX_BYTES && seen.len() < Self::MAX_TEXTS;
        has_room && seen.insert(text.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_limited_message_is_logged_at_most_once_per_interval() {
        let limit = LogLimit::new(Duration::from_secs(3600));
        assert_eq!(limit.pass(), Some(0));
        assert_eq!(limit.pass(), None);
        let limit = LogLimit::new(Duration::ZERO);
        assert_eq!(limit.pass(), Some(0));
        assert_eq!(limit.pass(), Some(0));
    }

    #[test]
    fn each_text_is_logged_once_up_to_a_limit_of_distinct_texts() {
        let limit = OncePerText::default();
        assert!(limit.pass("a") && limit.pass("b") && !limit.pass("a"));
        assert!(!limit.pass(&"a".repeat(1000)));
        let logged = (0..1000).filter(|number| limit.pass(&number.to_string()));
        assert_eq!(logged.count(), OncePerText::MAX_TEXTS - 2);
    }
}
