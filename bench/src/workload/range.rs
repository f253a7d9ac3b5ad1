//! Checks the keys in the answer to a range.
//!
//! An answer shows the whole store at one revision. So every write that is known to have this
//! revision or an older one must be in it.

use super::choice::KnownKeys;
use super::ledger::Ledger;

/// The state for checking the remaining entries of a range response.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Rest {
    /// The lowest sort position that the next key of the response may have.
    least_place: (u32, u32),
    /// The next known key that the response has not reached yet, or `None` after the last key.
    next: Option<u32>,
    /// The number of entries that may still arrive before the range's limit is reached.
    entries: u32,
}

impl Rest {
    /// Returns the initial state for checking the answer to a range that starts at `key`.
    pub(super) fn new(key: u32, limit: u32, ledger: &Ledger) -> Self {
        Self {
            least_place: ledger.space().place(key),
            next: Some(key),
            entries: limit,
        }
    }

    /// Checks the next key of an answer at `revision`. Returns its number and the least mod
    /// revision that it may have, or `None` for a key that this run did not write. Fails if the key
    /// is out of order or above the limit, or if a key before it is missing.
    pub(super) fn take(
        &mut self,
        key: &[u8],
        revision: i64,
        ledger: &Ledger,
    ) -> Result<Option<(u32, i64)>, String> {
        let entries = self.entries.checked_sub(1);
        self.entries = entries.ok_or("more entries than the limit of the range")?;
        let space = ledger.space();
        let Some(key) = space.number(key) else {
            return Ok(None);
        };
        // Check the order by sort position, because other clients insert keys while the answer
        // arrives.
        let place = space.place(key);
        if place < self.least_place {
            return Err(format!("key {key} is out of order"));
        }
        self.least_place = (place.0, place.1.saturating_add(1));
        let first = std::mem::replace(&mut self.next, space.after(key, ledger.end()));
        check_absent(first, Some(key), revision, ledger)?;
        let known = Some(ledger.known_revision(key)).filter(|known| *known <= revision);
        Ok(ledger.has(key).then_some((key, known.unwrap_or(0))))
    }

    /// Checks the end of an answer. `more` says that the store has more keys.
    pub(super) fn end(&self, more: bool, revision: i64, ledger: &Ledger) -> Result<(), String> {
        match (self.entries, more) {
            (0, true) => Ok(()),
            (left, true) => Err(format!("{left} entries less than the limit of the range")),
            (_, false) => check_absent(self.next, None, revision, ledger),
        }
    }
}

/// Fails if a key from `first` to just before `last` is known to exist at `revision`.
fn check_absent(
    first: Option<u32>,
    last: Option<u32>,
    revision: i64,
    ledger: &Ledger,
) -> Result<(), String> {
    for key in ledger.space().between(first, last, ledger.end()) {
        let known = ledger.known_revision(key);
        if (1..=revision).contains(&known) && !ledger.may_be_deleted(key) {
            return Err(format!(
                "key {key} is missing in a range at revision {revision}; revision {known} of it was acknowledged"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the ledger of keys 0 to 4 at revisions 10 to 14.
    fn ledger() -> Ledger {
        let mut ledger = Ledger::new(5);
        for key in 0..5 {
            ledger.acknowledged(key, 10 + i64::from(key), 1).unwrap();
        }
        ledger
    }

    /// Returns the first problem of an answer to a range from key 1 on with a limit of 3.
    fn problem(keys: &[u32], more: bool, revision: i64) -> Option<String> {
        let ledger = ledger();
        let mut rest = Rest::new(1, 3, &ledger);
        let taken = keys.iter().try_for_each(|key| {
            rest.take(&ledger.space().bytes(*key), revision, &ledger)
                .map(drop)
        });
        taken.and_then(|()| rest.end(more, revision, &ledger)).err()
    }

    #[test]
    fn keys_missing_from_a_range_response_are_detected() {
        assert_eq!(problem(&[1, 2, 3], true, 20), None);
        let gap = problem(&[1, 3, 4], false, 20).unwrap();
        assert!(gap.starts_with("key 2 is missing"), "{gap}");
        let start = problem(&[2, 3, 4], false, 20).unwrap();
        assert!(start.starts_with("key 1 is missing"), "{start}");
        let end = problem(&[1, 2], false, 20).unwrap();
        assert!(end.starts_with("key 3 is missing"), "{end}");
        assert_eq!(problem(&[1, 2], false, 12), None, "3 and 4 are newer");
    }

    #[test]
    fn a_range_response_that_violates_key_order_or_its_limit_is_rejected() {
        assert!(problem(&[1, 1, 2], true, 20).is_some(), "twice");
        assert!(problem(&[0, 1, 2], true, 20).is_some(), "before the start");
        assert!(problem(&[1, 2, 3, 4], false, 20).is_some(), "too many");
        assert!(problem(&[1, 2], true, 20).is_some(), "too few");
        assert!(problem(&[1, 2, 3], false, 20).is_some(), "there is more");
    }

    #[test]
    fn the_range_check_requires_a_known_write_only_if_it_is_not_newer_than_the_response() {
        let ledger = ledger();
        let mut rest = Rest::new(2, 10, &ledger);
        let mut take = |key, revision| rest.take(&ledger.space().bytes(key), revision, &ledger);
        assert_eq!(take(2, 12), Ok(Some((2, 12))));
        assert_eq!(take(3, 12), Ok(Some((3, 0))), "an older version is right");
        assert_eq!(take(8, 12), Ok(None), "another run's");
    }
}
