//! Checks the guarantees of leases and of the distributed lock, using the replies that their
//! holders get and the store's watch events.

use std::collections::{BTreeMap, BTreeSet};

use super::history::Event as Change;
use super::schedule::{Micros, SECOND};

/// Maximum gap between two answered writes for which a leader still counts as serving.
const SERVES_EVERY_US: Micros = SECOND;

/// The longest that a lease may outlive its time to live if nothing fails.
pub(super) const LATE_US: Micros = SECOND;

/// Safety margin in microseconds: a keep-alive that is sent at least this long before its lease may expire is
/// expected to extend the lease.
const IN_TIME_US: Micros = 300_000;

/// The key prefix under which simulated clients queue for a distributed lock. The rest of a key is the
/// client's lease id in hex.
pub(super) const QUEUE: &[u8] = b"lock/";

/// The key that only the owner of the distributed lock writes. Its value is the owner's fencing token.
pub(super) const GUARDED: &[u8] = b"guarded";

/// Returns whether this key belongs to the distributed lock, so that only the lock's clients write
/// it.
pub(super) fn owns_key(key: &[u8]) -> bool {
    key.starts_with(QUEUE) || key == GUARDED
}

/// A lease, as its holder knows it.
#[derive(Debug, Default)]
pub(super) struct Promise {
    ttl_us: Micros,
    /// The earliest simulated time at which the lease may expire, given the TTLs confirmed to its holder and
    /// the keep-alives sent early enough.
    until: Micros,
    /// The number of the lease's keep-alives that have no answer yet.
    pub(super) open: u32,
    /// The time of the last answer to the lease's grant or to a keep-alive. Unless a keep-alive is pending,
    /// the lease's TTL was not reset after this time.
    renewed: Micros,
    /// Whether the lease's holder asked to revoke it.
    pub(super) is_revoked: bool,
    has_key: bool,
    ended: Option<Micros>,
}

/// The checker's record of all leases and of the distributed lock.
#[derive(Default)]
pub(super) struct Promises {
    pub(super) leases: BTreeMap<i64, Promise>,
    /// The create revisions of the keys that queue for the distributed lock. The lowest one owns the lock.
    queue: BTreeSet<i64>,
    last_token: i64,
    /// The simulated time since which writes have been answered without a leader change or a long pause. The
    /// check for overdue leases counts a TTL from this time at the earliest.
    serves_since: Micros,
    /// The run's count of elected leaders (one per Raft term) as of the last answered write. A rise reveals a
    /// leader change.
    term: u64,
    /// The simulated time at which a client last got the answer to a write.
    served: Micros,
    pub(super) counts: BTreeMap<&'static str, u64>,
}

impl Promises {
    fn count(&mut self, what: &'static str) {
        *self.counts.entry(what).or_default() += 1;
    }

    /// Begins a new lease and returns its id.
    pub(super) fn begin(&mut self, ttl_us: Micros) -> i64 {
        let id = self.leases.len() as i64 + 1;
        let promise = Promise {
            ttl_us,
            ..Promise::default()
        };
        self.leases.insert(id, promise);
        id
    }

    /// Records that a client got the answer to a write. `term` is the number of leaders elected so
    /// far.
    pub(super) fn served(&mut self, now: Micros, term: u64) {
        if term != self.term || now > self.served + SERVES_EVERY_US {
            self.serves_since = now;
            self.term = term;
        }
        self.served = now;
    }

    /// Records that a request sent at time `sent` granted or renewed a lease. Only `percent` of its
    /// time to live is guaranteed, because clocks drift. Fails if the lease had already expired or
    /// been revoked.
    pub(super) fn lives(&mut self, lease: i64, sent: Micros, percent: u64) -> Result<(), String> {
        let Some(promise) = self.leases.get_mut(&lease) else {
            return Err(format!("lease {lease} is unknown"));
        };
        let until = sent + promise.ttl_us * percent / 100;
        promise.until = promise.until.max(until);
        let must_live_until = if promise.is_revoked { sent } else { until };
        match promise.ended.filter(|ended| *ended < must_live_until) {
            None => Ok(()),
            Some(_) => Err(format!(
                "a member renewed lease {lease} at {sent}, but it has ended: {promise:?}"
            )),
        }
    }

    /// Records that a holder sends a keep-alive, in a profile that guarantees leases. If the
    /// keep-alive is sent in time, the lease must not expire, however long the answer takes.
    pub(super) fn asked(&mut self, lease: i64, now: Micros, percent: u64) {
        if let Some(promise) = self.leases.get_mut(&lease)
            && now + IN_TIME_US <= promise.until
        {
            promise.until = promise.until.max(now + promise.ttl_us * percent / 100);
        }
    }

    /// Records that a lease's holder got an answer at `now`, so its earlier requests cannot renew
    /// the lease after that time.
    pub(super) fn answered(&mut self, lease: i64, now: Micros) {
        if let Some(promise) = self.leases.get_mut(&lease) {
            promise.renewed = now;
        }
    }

    /// Notes that a member told the holder that there is no such lease. Fails if the lease should
    /// still exist at `now`.
    pub(super) fn is_gone(&mut self, lease: i64, now: Micros) -> Result<(), String> {
        let promise = self.leases.get(&lease);
        match promise.filter(|promise| !promise.is_revoked && now < promise.until) {
            None => Ok(()),
            Some(promise) => Err(format!("lease {lease} is gone too early: {promise:?}")),
        }
    }

    /// Records a change of a lock client's key. Changes must be passed in revision order. Fails if
    /// a lease expired early, or if a write succeeded without the lock.
    pub(super) fn changed(&mut self, now: Micros, change: &Change) -> Result<(), String> {
        let Change { key, put, .. } = change;
        if let Some(lease) = key.strip_prefix(QUEUE) {
            let lease = std::str::from_utf8(lease).ok();
            let lease = lease.and_then(|lease| i64::from_str_radix(lease, 16).ok());
            let promise = lease.and_then(|lease| self.leases.get_mut(&lease));
            let promise = promise.ok_or("a key of the lock without a lease")?;
            if let Some(put) = put {
                promise.has_key = true;
                self.queue.insert(put.create);
                return Ok(());
            }
            promise.ended = Some(now);
            let is_revoked = promise.is_revoked;
            self.queue.remove(&change.replaced.unwrap_or_default());
            let mechanism = if is_revoked {
                "lease revoked"
            } else {
                "lease expired"
            };
            self.count(mechanism);
            return self.is_gone(lease.unwrap_or_default(), now);
        }
        match put {
            Some(put) if key == GUARDED => self.passed(put.modified, &put.value),
            _ => Ok(()),
        }
    }

    /// Checks a successful write to the key that the lock guards. Fails if its fencing token is not
    /// that of the lock's owner, or is lower than an earlier token.
    fn passed(&mut self, revision: i64, value: &[u8]) -> Result<(), String> {
        let token = value.first_chunk().map(|token| i64::from_be_bytes(*token));
        let token = token.unwrap_or_default();
        if self.queue.first() != Some(&token) || token < self.last_token {
            return Err(format!(
                "a write with token {token} passed at revision {revision}, after one with token {} \
                 and while {:?} wait for the lock",
                self.last_token, self.queue
            ));
        }
        self.last_token = token;
        self.count("guarded write passed");
        Ok(())
    }

    /// Fails if a lease still exists although it should have expired more than `late_us` ago, by
    /// the slowest clock.
    pub(super) fn check_late(
        &self,
        now: Micros,
        drift_percent: u64,
        late_us: Micros,
    ) -> Result<(), String> {
        // If no writes are answered, there may be no working leader.
        let is_served = now <= self.served + SERVES_EVERY_US;
        let late = self.leases.iter().find(|(_, promise)| {
            let since = promise.renewed.max(self.serves_since);
            let ttl = promise.ttl_us * (100 + drift_percent) / 100;
            let lives = promise.has_key && promise.ended.is_none();
            lives && promise.open == 0 && now > since + ttl + late_us
        });
        match late.filter(|_| is_served) {
            None => Ok(()),
            Some((lease, promise)) => {
                Err(format!("lease {lease} has outlived its time: {promise:?}"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::simulation::history::Version;

    fn put(key: &[u8], value: &[u8], create: i64, revision: i64) -> Change {
        let put = Version {
            value: value.to_vec(),
            create,
            modified: revision,
            version: 1,
        };
        Change {
            key: key.to_vec(),
            put: Some(put),
            revision,
            replaced: None,
        }
    }

    fn deleted(key: &[u8], created: i64, revision: i64) -> Change {
        Change {
            key: key.to_vec(),
            put: None,
            revision,
            replaced: Some(created),
        }
    }

    /// Two clients with leases of 2 s that were granted at second 1. The first one has the lock.
    fn two_clients() -> Promises {
        let mut promises = Promises::default();
        for lease in 1..=2 {
            assert_eq!(promises.begin(2 * SECOND), lease);
            promises.lives(lease, SECOND, 100).unwrap();
            promises.answered(lease, SECOND);
            let key = format!("lock/{lease:x}");
            let queued = put(key.as_bytes(), b"", 10 + lease, 10 + lease);
            promises.changed(SECOND, &queued).unwrap();
        }
        promises
    }

    #[test]
    fn the_checker_reports_a_write_by_a_client_that_does_not_hold_the_distributed_lock() {
        let mut promises = two_clients();
        let write = |token: i64, revision| put(GUARDED, &token.to_be_bytes(), 13, revision);
        promises.changed(SECOND, &write(11, 13)).unwrap();
        promises.changed(SECOND, &write(12, 14)).unwrap_err();
        let released = deleted(b"lock/1", 11, 15);
        promises.changed(3 * SECOND, &released).unwrap();
        promises.changed(3 * SECOND, &write(12, 16)).unwrap();
        promises.changed(3 * SECOND, &write(11, 17)).unwrap_err();
    }

    #[test]
    fn the_checker_reports_a_lease_that_expires_early_or_is_renewed_after_expiry() {
        let ended = deleted(b"lock/1", 11, 15);
        two_clients().changed(2 * SECOND, &ended).unwrap_err();
        let mut promises = two_clients();
        promises.is_gone(1, 2 * SECOND).unwrap_err();
        promises.changed(3 * SECOND, &ended).unwrap();
        promises.is_gone(1, 3 * SECOND).unwrap();
        promises.lives(1, 4 * SECOND, 100).unwrap_err();
    }

    #[test]
    fn the_checker_reports_a_lease_that_outlives_its_ttl_under_a_stable_leader() {
        let mut promises = two_clients();
        for second in 1..=5 {
            promises.served(second * SECOND, 1);
        }
        promises.check_late(4 * SECOND, 0, LATE_US).unwrap();
        promises.check_late(5 * SECOND, 0, LATE_US).unwrap_err();
        promises.check_late(5 * SECOND, 50, LATE_US).unwrap();
        promises.served(6 * SECOND, 2);
        promises.check_late(6 * SECOND, 0, LATE_US).unwrap();
    }
}
