//! [`Watch`]: follows the changes of a range of keys.
//!
//! A watch is only a position in the history. So it costs the writers no memory, and pins no state.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use varve_types::{Event, EventRef};

use super::error::Result;
use super::keys::Keys;
use super::revisioned::Db;
use crate::mvcc::{EventLimits, Revision};
use crate::threads;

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
        let db = self.db;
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
            self.read()?;
        }
        Ok(self.events.pop_front())
    }

    fn read(&mut self) -> Result<()> {
        let mut events = VecDeque::new();
        let visit = &mut |event: EventRef<'_>| {
            events.push_back(event.to_owned());
            ControlFlow::Continue(())
        };
        let range = self.range.as_range();
        let limits = EventLimits::default();
        let view = self.db.view();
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
