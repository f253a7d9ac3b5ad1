//! [`Watch`]: follows the changes of a range of keys.
//!
//! A watch is only a position in the history. So it costs the writers no memory, and pins no state. Only
//! while a call waits or reads does it keep a compaction from removing the changes after that position.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use varve_types::{Event, EventRef};

use super::error::Result;
use super::keys::Keys;
use super::revisioned::Db;
use crate::mvcc::{EventLimits, Revision};
use crate::sync::lock;
use crate::threads;

/// The revisions after which the waiting watches of a store will read.
#[derive(Default)]
pub(super) struct Waiting(Mutex<Vec<i64>>);

/// An entry of [`Waiting`], until it is dropped.
struct Wait<'w>(&'w Waiting, i64);

impl Waiting {
    /// Returns the oldest revision that a waiting watch needs.
    pub(super) fn oldest(&self) -> i64 {
        lock(&self.0).iter().copied().min().unwrap_or(i64::MAX)
    }

    fn add(&self, revision: i64) -> Wait<'_> {
        lock(&self.0).push(revision);
        Wait(self, revision)
    }
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        let mut revisions = lock(&self.0.0);
        if let Some(position) = revisions.iter().position(|it| *it == self.1) {
            revisions.swap_remove(position);
        }
    }
}

/// The changes of a range of keys, in the order of their revisions: see [`Db::watch`].
///
/// As an iterator, it waits for the next change without a limit, and ends after an error.
pub struct Watch<'d> {
    db: &'d Db,
    range: Keys,
    /// The first change that was not read yet.
    next: Revision,
    events: VecDeque<Event>,
    has_ended: bool,
}

debug!(Watch<'_>);

impl<'d> Watch<'d> {
    pub(super) fn new(db: &'d Db, range: Keys, revision: i64) -> Self {
        Self {
            db,
            range,
            next: Revision::first_of(revision),
            events: VecDeque::new(),
            has_ended: false,
        }
    }

    /// Returns the next change, or `None` if there is none within `timeout`.
    ///
    /// # Errors
    /// Those of [`Db::watch`].
    pub fn next_within(&mut self, timeout: Duration) -> Result<Option<Event>> {
        self.next_until(threads::now().checked_add(timeout))
    }

    fn next_until(&mut self, deadline: Option<Instant>) -> Result<Option<Event>> {
        if let Some(event) = self.events.pop_front() {
            return Ok(Some(event));
        }
        let db = self.db;
        let mut _wait = db.waiting().add(self.next.main - 1);
        let is_kept = self.next.main >= db.view().compacted();
        // Writes of other keys must not prolong the wait.
        let mut last_in_time = None;
        while self.events.is_empty() {
            let next = self.next.main;
            if deadline.is_some_and(|it| threads::now() >= it)
                && next > *last_in_time.get_or_insert_with(|| db.revision())
            {
                break;
            }
            db.gate().await_batch(deadline, || db.revision() >= next)?;
            self.read(is_kept)?;
            _wait = db.waiting().add(self.next.main - 1);
        }
        Ok(self.events.pop_front())
    }

    /// Reads the next changes. If their history `is_kept`, it does not matter that a compaction has passed them.
    fn read(&mut self, is_kept: bool) -> Result<()> {
        let mut events = VecDeque::new();
        let visit = &mut |event: EventRef<'_>| {
            events.push_back(event.to_owned());
            ControlFlow::Continue(())
        };
        let range = self.range.as_range();
        let limits = EventLimits::default();
        let mut view = self.db.view();
        if is_kept {
            view = view.resumed(self.next.main - 1);
        }
        self.next = view.events(range, self.next, limits, false, visit)?.next;
        self.events = events;
        Ok(())
    }
}

impl Iterator for Watch<'_> {
    type Item = Result<Event>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.has_ended {
            return None;
        }
        let next = self.next_until(None);
        self.has_ended = next.is_err();
        next.transpose()
    }
}

#[cfg(all(test, not(shuttle), not(loom)))]
mod tests {
    use super::*;
    use crate::db::{Options, WriteBatch};

    #[test]
    fn no_compaction_overtakes_a_waiting_watch() {
        let dir = tempfile::tempdir().unwrap();
        let db = Db::open(&dir, Options::default()).unwrap();
        let mut watch = db.watch(Keys::prefix("last"), 0);
        let event = std::thread::scope(|threads| {
            let waiting = threads.spawn(|| watch.next());
            let first = db.put("other", "").unwrap();
            while db.waiting().oldest() != first {
                std::thread::yield_now();
            }
            for _ in 0..300 {
                let mut batch = WriteBatch::new();
                batch.put("other", "").unwrap();
                let pending = [(); 3].map(|()| db.submit(&batch).unwrap());
                let [.., last] = pending.map(|it| it.wait().unwrap().revision);
                db.compact(last).unwrap();
            }
            db.put("last", "").unwrap();
            waiting.join().unwrap()
        });
        assert_eq!(event.unwrap().unwrap().kv.key, b"last");
        assert_eq!(db.waiting().oldest(), i64::MAX);
    }
}
