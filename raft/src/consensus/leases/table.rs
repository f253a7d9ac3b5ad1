//! All leases with their expiry times, as far as this member knows them.

use std::collections::{BTreeSet, HashMap};

use super::message::LeaseTime;
use varve_engine::mvcc::{LeaseChange, MvccError, View};

/// A lease. Times are ticks of this member's [clock for leases](super::clock).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Lease {
    /// The granted time to live in seconds. 0 if the lease has expired or was revoked, and the last
    /// of its keys are being deleted.
    pub(super) ttl: i64,
    /// The tick at which the lease expires unless it is renewed.
    pub(super) deadline: u64,
    /// The Raft term in which the lease's deadline was set, or 0 if that is unknown, as after a restart.
    pub(super) term: u64,
    /// Whether the lease's deadline is reliable. False if this member may have missed or forgotten a
    /// keep-alive.
    is_known: bool,
    /// The tick at which the lease is next checked for expiry: its key in `LeaseTable::timers`. A
    /// keep-alive does not postpone it.
    timer: u64,
}

/// The length of a tick, and the safety margin for lease deadlines.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct TickUnits {
    /// Microseconds in a tick.
    pub(super) tick_micros: u64,
    /// Safety margin, in ticks, that is added to lease deadlines so that no lease expires early. After a
    /// process pause, a member handles messages before its tick count has caught up.
    pub(super) delay: u64,
}

/// The leases that the leader must check for expiry.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Due {
    /// The leases whose deadline has passed.
    pub(super) over: Vec<i64>,
    /// The ids of the leases that may have expired, but whose deadline was not set in this term. Other
    /// members may know a later one.
    pub(super) unsure: Vec<i64>,
}

/// The leases of this member's store.
#[derive(Debug, Default)]
pub(crate) struct LeaseTable {
    leases: HashMap<i64, Lease>,
    /// The timer queue: the tick at which to check each lease for expiry, and its id.
    timers: BTreeSet<(u64, i64)>,
    /// The ids of the leases whose deadlines must be fetched from the leader, because they are unknown.
    outdated: BTreeSet<i64>,
    pub(super) units: TickUnits,
    /// The ticks by which lease expiry is [delayed](super::clock::LeaseClock::held).
    pub(super) held: u64,
    /// The number of deadlines that this member has got from a leader.
    pub(super) learned: u64,
}

impl LeaseTable {
    /// Returns the leases of a store that another member sent, or that was just opened. Their
    /// deadlines are unknown.
    pub(crate) fn of_store(view: &View) -> Result<Self, MvccError> {
        view.leases().map(Self::of)
    }

    pub(crate) fn of(leases: Vec<LeaseChange>) -> Self {
        let mut table = Self::default();
        for lease in leases {
            table.insert(lease.id, lease.ttl.unwrap_or_default(), 0, 0);
        }
        table
    }

    /// Returns the deadline, as a tick, of a time to live that began during tick `now` or shortly
    /// before.
    pub(super) fn end_of(&self, now: u64, ttl: i64) -> u64 {
        let micros = ttl.max(0).unsigned_abs().saturating_mul(1_000_000);
        let ticks = micros.div_ceil(self.units.tick_micros.max(1));
        now.saturating_add(self.units.delay + ticks)
    }

    /// Converts a rate of `count` per second into a rate per tick, which is at least 1.
    pub(super) fn per_tick(&self, count: u64) -> usize {
        let count = count * self.units.tick_micros / 1_000_000;
        usize::try_from(count).map_or(usize::MAX, |it| it.max(1))
    }

    /// Returns the milliseconds in this number of ticks.
    pub(super) fn millis(&self, ticks: u64) -> u64 {
        ticks.saturating_mul(self.units.tick_micros) / 1000
    }

    /// Returns the ticks in this number of milliseconds, rounded up.
    pub(super) fn ticks_of_millis(&self, millis: u64) -> u64 {
        let micros = millis.saturating_mul(1000);
        micros.div_ceil(self.units.tick_micros.max(1))
    }

    pub(super) fn get(&self, id: i64) -> Option<&Lease> {
        self.leases.get(&id)
    }

    /// Records that a lease was granted or removed at tick `now`.
    pub(super) fn change(&mut self, change: &LeaseChange, now: u64, term: u64) {
        self.remove(change.id);
        if let Some(ttl) = change.ttl {
            let deadline = match ttl {
                0 => now,
                _ => self.end_of(now, ttl),
            };
            self.insert(change.id, ttl, deadline, term);
            if term == 0 {
                self.look_at(change.id, now);
            }
        }
    }

    fn insert(&mut self, id: i64, ttl: i64, deadline: u64, term: u64) {
        let lease = Lease {
            ttl,
            deadline,
            term,
            is_known: term != 0,
            timer: deadline,
        };
        if !lease.is_known && ttl != 0 {
            self.outdated.insert(id);
        }
        self.leases.insert(id, lease);
        self.timers.insert((deadline, id));
    }

    fn remove(&mut self, id: i64) {
        if let Some(lease) = self.leases.remove(&id) {
            self.timers.remove(&(lease.timer, id));
            self.outdated.remove(&id);
        }
    }

    /// Sets the deadline of a lease that has neither expired nor been revoked.
    pub(super) fn set_deadline(&mut self, id: i64, deadline: u64, term: u64) {
        let Some(lease) = self.leases.get_mut(&id).filter(|lease| lease.ttl != 0) else {
            return;
        };
        lease.deadline = deadline;
        lease.term = term;
        lease.is_known = true;
        self.outdated.remove(&id);
        // The expiry check may run before the deadline, but never after it.
        if deadline < lease.timer {
            self.look_at(id, deadline);
        }
    }

    /// Resets a lease to its full time to live and returns that time, or 0 if the lease has expired
    /// or was revoked.
    pub(super) fn renew(&mut self, id: i64, now: u64, term: u64) -> i64 {
        let ttl = self.get(id).map_or(0, |lease| lease.ttl);
        self.set_deadline(id, self.end_of(now, ttl), term);
        ttl
    }

    /// Renews the leases in `ids`, except those that this leader has decided to expire.
    pub(super) fn keep_alive(&mut self, ids: &[i64], now: u64, term: u64) {
        for &id in ids {
            if !self.is_over(id, now, term) {
                self.renew(id, now, term);
            }
        }
    }

    /// Returns whether this leader has decided to expire a lease.
    pub(super) fn is_over(&self, id: i64, now: u64, term: u64) -> bool {
        let lease = self.get(id);
        lease.is_none_or(|lease| lease.ttl == 0 || lease.term == term && self.is_late(lease, now))
    }

    fn is_late(&self, lease: &Lease, now: u64) -> bool {
        lease.deadline.saturating_add(self.held) <= now
    }

    /// Returns a lower bound of a lease's remaining time.
    pub(super) fn time_of(&self, id: i64, now: u64, term: u64) -> LeaseTime {
        match self.get(id) {
            Some(lease) if !self.is_over(id, now, term) => LeaseTime {
                ttl: lease.ttl,
                millis_left: self.millis(lease.deadline.saturating_sub(now + 1)),
            },
            _ => LeaseTime::default(),
        }
    }

    /// Returns an upper bound of a lease's remaining time. The time is unknown if this member may
    /// have missed a keep-alive.
    pub(super) fn known_time(&self, id: i64, now: u64) -> LeaseTime {
        let lease = self.get(id).filter(|lease| lease.is_known);
        lease.map_or_else(LeaseTime::default, |lease| LeaseTime {
            ttl: lease.ttl,
            millis_left: self.millis(lease.deadline.saturating_sub(now)),
        })
    }

    /// Returns an upper bound of a lease's remaining time. The time is unknown if the leader of `term`
    /// has not set the deadline, or if this member may have missed a keep-alive.
    pub(super) fn deadline_set_in(&self, term: u64, id: i64, now: u64) -> LeaseTime {
        match self.get(id) {
            Some(lease) if lease.term == term => self.known_time(id, now),
            _ => LeaseTime::default(),
        }
    }

    /// Adopts the remaining time reported by the leader of `term`. Ignores it if it is unknown, if
    /// it refers to another lease, or if the lease was renewed since the request.
    pub(super) fn learn(&mut self, id: i64, time: LeaseTime, now: u64, term: u64) {
        let fits = time.ttl != 0 && self.get(id).is_some_and(|lease| lease.ttl == time.ttl);
        if fits && self.outdated.contains(&id) {
            // Add the safety margin: the reply may have been queued while this process was paused.
            let at = now + self.units.delay;
            let deadline = at.saturating_add(self.ticks_of_millis(time.millis_left));
            self.set_deadline(id, deadline, term);
            self.learned += 1;
        }
    }

    /// Returns the leases whose deadlines this member should get from the leader.
    pub(super) fn outdated(&self) -> impl Iterator<Item = i64> {
        self.outdated.iter().copied()
    }

    /// Marks all lease deadlines as unknown, except those that were set in the term `except`.
    pub(super) fn doubt_all(&mut self, except: Option<u64>) {
        for (id, lease) in &mut self.leases {
            if lease.ttl != 0 && Some(lease.term) != except {
                lease.is_known = false;
                self.outdated.insert(*id);
            }
        }
    }

    /// Schedules the next expiry check of a lease for tick `at`.
    pub(super) fn look_at(&mut self, id: i64, at: u64) {
        if let Some(lease) = self.leases.get_mut(&id) {
            self.timers.remove(&(lease.timer, id));
            lease.timer = at;
            self.timers.insert((at, id));
        }
    }

    /// Returns the first tick at which a lease can be [due](LeaseTable::due).
    pub(super) fn next_timer(&self) -> Option<u64> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Returns the leases whose deadline has passed or is unknown, and schedules their next check
    /// for `next`. Returns at most `most` leases that have certainly expired. It may return more
    /// with an unknown deadline: after a restart all deadlines are unknown, and the expired leases
    /// are queued behind them.
    pub(super) fn due(&mut self, now: u64, next: u64, term: u64, most: usize) -> Due {
        debug_assert_eq!(self.timers.len(), self.leases.len(), "one timer per lease");
        let mut due = Due::default();
        // The loop also reschedules the timers of renewed leases. Its bound limits that work too,
        // so that a tick stays short.
        for _ in 0..most.saturating_mul(10) {
            if due.over.len() == most || due.unsure.len() == most * 4 {
                break;
            }
            let Some(&(at, id)) = self.timers.first().filter(|(at, _)| *at <= now) else {
                break;
            };
            let Some(lease) = self.leases.get(&id) else {
                self.timers.remove(&(at, id));
                continue;
            };
            if lease.ttl != 0 && !self.is_late(lease, now) && (lease.is_known || lease.term != 0) {
                self.look_at(id, lease.deadline.max(now + 1));
                continue;
            }
            if lease.ttl == 0 || lease.term == term {
                due.over.push(id);
            } else {
                due.unsure.push(id);
            }
            self.look_at(id, next);
        }
        due
    }

    /// Undoes the postponement by [`LeaseTable::due`]: leases whose expiry check it has moved to
    /// tick `next` or earlier are checked again at once.
    pub(super) fn forget_decisions(&mut self, next: u64) {
        let timers = self.timers.range(..=(next, i64::MAX));
        let put_off = timers.filter_map(|&(at, id)| {
            let deadline = self.leases.get(&id)?.deadline;
            (deadline < at).then_some((id, deadline))
        });
        for (id, deadline) in put_off.collect::<Vec<_>>() {
            self.look_at(id, deadline);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn granted(id: i64, ttl: i64) -> LeaseChange {
        LeaseChange { id, ttl: Some(ttl) }
    }

    /// Returns an empty lease table with ticks of 10 ms.
    fn new() -> LeaseTable {
        LeaseTable {
            units: TickUnits {
                tick_micros: 10_000,
                delay: 1,
            },
            ..LeaseTable::default()
        }
    }

    #[test]
    fn a_lease_expiry_decided_in_an_earlier_term_is_rechecked_at_once() {
        let mut table = new();
        table.change(&granted(1, 1), 0, 1);
        table.change(&granted(2, 5), 0, 1);
        assert_eq!(table.due(200, 900, 1, 10).over, [1]);
        assert_eq!(table.due(210, 910, 3, 10).unsure, [0; 0]);
        table.forget_decisions(910);
        assert_eq!(table.due(210, 910, 3, 10).unsure, [1]);
    }

    #[test]
    fn leases_expire_at_their_deadline_unless_renewed() {
        let mut table = new();
        table.change(&granted(1, 2), 0, 1);
        table.change(&granted(2, 2), 0, 1);
        assert_eq!(table.due(200, 300, 1, 10).over, []);
        assert_eq!(table.renew(1, 150, 1), 2);
        assert_eq!(table.renew(3, 150, 1), 0);
        assert_eq!(table.due(201, 300, 1, 10).over, [2]);
        assert_eq!(
            table.due(299, 999, 1, 10).over,
            [],
            "the decision is under way"
        );
        assert_eq!(table.due(300, 999, 1, 10).over, [2], "it was lost");
        table.change(&LeaseChange { id: 2, ttl: None }, 300, 1);
        assert_eq!(table.due(351, 999, 1, 10).over, [1]);
        table.change(&LeaseChange { id: 1, ttl: None }, 400, 1);
        assert!(table.timers.is_empty() && table.leases.is_empty());
    }

    #[test]
    fn a_lease_whose_keys_are_being_deleted_expires_at_once_and_cannot_be_renewed() {
        let mut table = new();
        table.change(&granted(1, 100), 0, 1);
        table.change(&granted(1, 0), 5, 1);
        assert_eq!(table.renew(1, 5, 1), 0);
        assert_eq!(table.due(5, 6, 1, 10).over, [1]);
    }

    #[test]
    fn a_lease_expires_within_two_ticks_although_100_leases_of_an_earlier_term_await_a_recheck() {
        let mut table = new();
        for id in 1..=100 {
            table.change(&granted(id, 1), 0, 1);
        }
        table.change(&granted(101, 1), 1, 2);
        let mut ticks = 0;
        while table.due(200, 300, 2, 10).over != [101] {
            ticks += 1;
        }
        assert_eq!(ticks, 2);
    }
}
