//! Checks and times the events of all watchers.
//!
//! - Watcher `n` watches key `n % keys`, and put `n` writes it.
//! - Each put has its own revision, and the value begins with the number of the put.
//! - The revisions of a watcher's events must increase. So a watcher has received every event once
//!   if it has as many events as its key has puts.

use std::time::Instant;

use hdrhistogram::Histogram;

use super::counts::Counts;
use crate::workload::value;

/// The measurements of the watch events at one put rate.
pub(crate) struct Tally {
    pub(crate) puts: u64,
    /// The counts and latencies of the received watch events. Latency runs from the time at which the put
    /// was due.
    pub(crate) events: Counts,
    /// For each put, the latency until its event had reached the last of its watchers.
    pub(crate) last: Histogram<u64>,
    /// The arrival of the newest event.
    pub(crate) newest: Instant,
}

impl Tally {
    fn new() -> Self {
        let events = Counts::new();
        Self {
            puts: 0,
            last: events.latency.clone(),
            events,
            newest: Instant::now(),
        }
    }
}

#[derive(Clone, Default)]
struct WatcherTally {
    /// The revision of the watcher's newest event.
    revision: i64,
    /// The number of events that the watcher has received in revision order.
    events: usize,
}

struct Put {
    due: Instant,
    /// The put's revision, or 0 until its answer or its first event arrives.
    revision: i64,
    /// The number of watchers that have not received the put's event.
    waiting: usize,
    /// The value that was put. Empty once every watcher has the event.
    value: Vec<u8>,
}

impl Put {
    /// Records the put's revision. Fails if a different revision was already seen for this put.
    fn confirm(&mut self, revision: i64) -> Result<(), String> {
        if self.revision == 0 {
            self.revision = revision;
        }
        match self.revision {
            known if known == revision => Ok(()),
            known => Err(format!("revision {revision} instead of {known}")),
        }
    }
}

/// The state of all watchers and puts, against which each event is checked.
pub(crate) struct Deliveries {
    keys: usize,
    value_size: usize,
    watchers: Vec<WatcherTally>,
    puts: Vec<Put>,
    /// The number of puts that have no answer yet.
    pub(crate) unanswered: usize,
    /// The number of puts whose event has not reached every watcher.
    pub(crate) undelivered: usize,
    pub(crate) tally: Tally,
}

impl Deliveries {
    pub(crate) fn new(watchers: usize, keys: usize, value_size: usize) -> Self {
        Self {
            keys,
            value_size,
            watchers: vec![WatcherTally::default(); watchers],
            puts: Vec::new(),
            unanswered: 0,
            undelivered: 0,
            tally: Tally::new(),
        }
    }

    /// Starts the next put. Returns its number, key and value.
    pub(crate) fn put(&mut self, due: Instant) -> (usize, u32, &[u8]) {
        let number = self.puts.len();
        let key = number % self.keys;
        let mut value = Vec::with_capacity(self.value_size);
        value::fill(&mut value, self.value_size, key as u32, number as u64);
        self.puts.push(Put {
            due,
            revision: 0,
            waiting: (self.watchers.len() - key).div_ceil(self.keys),
            value,
        });
        self.unanswered += 1;
        self.undelivered += 1;
        self.tally.puts += 1;
        (number, key as u32, &self.puts[number].value)
    }

    /// Handles the answer to a put.
    pub(crate) fn answer(&mut self, number: usize, revision: i64) {
        self.unanswered -= 1;
        let checked = match self.puts.get_mut(number) {
            Some(put) => put.confirm(revision),
            None => Err(format!("an answer to put {number}, which was not sent")),
        };
        self.judge(number, checked);
    }

    /// Handles an event that a watcher got at `now`.
    pub(crate) fn event(&mut self, watcher: usize, revision: i64, value: &[u8], now: Instant) {
        self.tally.newest = now;
        let checked = self.check(watcher, revision, value, now);
        self.judge(
            watcher,
            checked.map_err(|what| format!("watcher {watcher}: {what}")),
        );
    }

    fn check(
        &mut self,
        number: usize,
        revision: i64,
        value: &[u8],
        now: Instant,
    ) -> Result<(), String> {
        let watcher = self.watchers.get_mut(number).ok_or("does not exist")?;
        if revision == watcher.revision {
            return Err(format!("revision {revision} came twice"));
        }
        if revision < watcher.revision {
            return Err(format!("revision {revision} after {}", watcher.revision));
        }
        let position = value::sequence_of(value);
        let position = position.map_or(usize::MAX, |position| position as usize);
        let put = self.puts.get_mut(position);
        let put =
            put.filter(|put| put.value == value && position % self.keys == number % self.keys);
        let put = put.ok_or_else(|| format!("revision {revision} has the value of no put"))?;
        put.confirm(revision)?;
        watcher.revision = revision;
        watcher.events += 1;
        self.tally.events.completed += 1;
        let latency = now.saturating_duration_since(put.due).as_nanos() as u64;
        let latency = latency.max(1);
        self.tally.events.latency.saturating_record(latency);
        put.waiting -= 1;
        if put.waiting == 0 {
            put.value = Vec::new();
            self.undelivered -= 1;
            self.tally.last.saturating_record(latency);
        }
        Ok(())
    }

    fn judge(&mut self, number: usize, checked: Result<(), String>) {
        if let Err(what) = checked {
            let key = (number % self.keys) as u32;
            self.tally.events.violation(key, what);
        }
    }

    /// Counts the missing events, and returns the tally since the last call.
    pub(crate) fn finish(&mut self) -> Tally {
        for number in 0..self.watchers.len() {
            let key = number % self.keys;
            let events = self.watchers[number].events;
            let puts = self.puts.len().saturating_sub(key).div_ceil(self.keys);
            if events < puts {
                let what = format!("watcher {number}: {events} of {puts} events came in order");
                self.judge(number, Err(what));
            }
        }
        std::mem::replace(&mut self.tally, Tally::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends six puts to two keys with two watchers each. Watcher 2 gets the events in `order`, and
    /// the other watchers get their events correctly. Returns the violations.
    fn violations(order: &[usize]) -> Vec<String> {
        let mut deliveries = Deliveries::new(4, 2, 24);
        let now = Instant::now();
        let values: Vec<_> = (0..6).map(|_| deliveries.put(now).2.to_vec()).collect();
        let revision = |put: usize| 10 + put as i64;
        for put in 0..6 {
            deliveries.answer(put, revision(put));
        }
        for watcher in 0..4 {
            let own: Vec<_> = (watcher % 2..6).step_by(2).collect();
            let order = if watcher == 2 { order } else { &own };
            for put in order {
                deliveries.event(watcher, revision(*put), &values[*put], now);
            }
        }
        assert_eq!(deliveries.unanswered, 0);
        let tally = deliveries.finish();
        assert_eq!(
            tally.events.violations as usize,
            tally.events.examples.len()
        );
        assert_eq!(deliveries.undelivered == 0, tally.last.len() == 6);
        tally.events.examples
    }

    #[test]
    fn missing_duplicated_reordered_and_unexpected_watch_events_are_detected() {
        assert_eq!(violations(&[0, 2, 4]), [""; 0]);
        let missing = "key 0: watcher 2: 2 of 3 events came in order";
        assert_eq!(violations(&[0, 2]), [missing]);
        assert_eq!(violations(&[0, 4]), [missing]);
        let doubled = "key 0: watcher 2: revision 12 came twice";
        assert_eq!(violations(&[0, 2, 2, 4]), [doubled]);
        let late = "key 0: watcher 2: revision 12 after 14";
        assert_eq!(violations(&[0, 4, 2]), [late, missing]);
        let foreign = "key 0: watcher 2: revision 11 has the value of no put";
        assert_eq!(violations(&[0, 1, 2, 4]), [foreign]);
    }

    #[test]
    fn events_with_wrong_values_or_revisions_are_detected() {
        let mut deliveries = Deliveries::new(2, 1, 24);
        let now = Instant::now();
        let mut value = deliveries.put(now).2.to_vec();
        deliveries.answer(0, 5);
        deliveries.event(0, 6, &value, now);
        value[20] ^= 1;
        deliveries.event(1, 5, &value, now);
        deliveries.event(1, 5, b"", now);
        assert_eq!(deliveries.finish().events.violations, 5);
    }
}
