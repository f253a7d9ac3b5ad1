//! Stores the timestamps of revisions (time marks), and tolerates a clock that is occasionally
//! wrong.
//!
//! If the leader's time is far before the newest mark, either that time or the marks are wrong. New
//! revisions then have no time, until the clock has run for as long as the contradicting marks
//! span, or for `CLOCK_TRUST_SECONDS` if that is shorter. From then on the clock is trusted, and
//! those marks are dropped. So a single write with a clock that is a year ahead, or back in 1970,
//! loses only the timestamp of that write.

use std::ops::Bound;

use super::{TimeMark, last_revision_until, mark_key, newest_mark};
use crate::backend::Read;
use crate::mvcc::TIMES;
use crate::mvcc::damage::unless_damaged;
use crate::mvcc::error::Result;
use crate::mvcc::layers::StoredBatch;
use crate::tuning::{CLOCK_SKEW_SECONDS, CLOCK_TRUST_SECONDS};

/// The in-memory state that decides which timestamps are stored for new revisions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(in crate::mvcc) struct Dating {
    /// The newest timestamp stored for a revision, in seconds since 1970, or 0 if there is none. It is
    /// negated if later revisions have an unknown time.
    newest: i64,
    /// The leader's time when its clock was first found far behind the newest stored timestamp.
    behind_since: Option<i64>,
}

impl Dating {
    /// Continues after the newest stored mark, if that can be read.
    pub(in crate::mvcc) fn of(read: &dyn Read) -> Result<Self> {
        let newest = unless_damaged(newest_mark(read, i64::MAX))?;
        Ok(Self::after(newest.flatten()))
    }

    pub(in crate::mvcc) fn after(newest: Option<TimeMark>) -> Self {
        Self {
            newest: newest.map_or(0, |mark| mark.time),
            behind_since: None,
        }
    }

    fn newest_second(self) -> i64 {
        self.newest.saturating_abs()
    }

    fn is_far_behind(self, time: i64) -> bool {
        time < self.newest_second() - CLOCK_SKEW_SECONDS
    }

    /// Stores `mark` if its second differs from that of the newest stored mark. A slightly earlier
    /// time is treated as the newest second.
    fn add(&mut self, batch: &mut StoredBatch<'_>, mark: TimeMark) -> Result<()> {
        let time = mark.time.max(self.newest_second());
        self.behind_since = None;
        self.store(batch, TimeMark { time, ..mark })
    }

    /// Notes that the revisions from `revision` on have no time.
    fn add_unknown(&mut self, batch: &mut StoredBatch<'_>, revision: i64) -> Result<()> {
        let time = -self.newest_second();
        self.store(batch, TimeMark { revision, time })
    }

    fn store(&mut self, batch: &mut StoredBatch<'_>, mark: TimeMark) -> Result<()> {
        if mark.time != self.newest {
            mark.store(batch)?;
            self.newest = mark.time;
        }
        Ok(())
    }

    /// Replaces the time marks from `revision` on by an unknown time.
    fn forget_from(&mut self, batch: &mut StoredBatch<'_>, revision: i64) -> Result<()> {
        let first = mark_key(revision);
        batch.delete_range(TIMES, (Bound::Included(&first), Bound::Unbounded))?;
        *self = Self::after(newest_mark(&**batch, revision)?);
        self.add_unknown(batch, revision)
    }
}

/// Returns the first stored time mark that is later than the new `mark`, or `mark` itself if there
/// is none.
fn first_contradiction(batch: &dyn Read, mark: TimeMark) -> Result<TimeMark> {
    let revision = last_revision_until(batch, mark.revision - 1, mark.time)? + 1;
    let found = newest_mark(batch, revision)?;
    Ok(found.filter(|it| it.revision == revision).unwrap_or(mark))
}

/// Records the time of the revisions from `mark`'s revision on. A member's own clock is ignored if
/// it is far behind, because earlier releases cannot read the mark for an unknown time.
pub(in crate::mvcc) fn date(
    dating: &mut Dating,
    batch: &mut StoredBatch<'_>,
    mark: TimeMark,
    is_of_leader: bool,
) -> Result<()> {
    if dating.is_far_behind(mark.time) {
        if !is_of_leader {
            return Ok(());
        }
        let first = first_contradiction(&**batch, mark)?;
        let contradicted_for = dating.newest_second() - first.earliest();
        let since = dating
            .behind_since
            .map_or(mark.time, |it| it.min(mark.time));
        dating.behind_since = Some(since);
        if mark.time.saturating_sub(since) < contradicted_for.min(CLOCK_TRUST_SECONDS) {
            return dating.add_unknown(batch, mark.revision);
        }
        dating.forget_from(batch, first.revision)?;
    }
    dating.add(batch, mark)
}

/// Copies a time mark from another store, which has already decided whether to trust the clock.
pub(in crate::mvcc) fn copy_mark(
    dating: &mut Dating,
    batch: &mut StoredBatch<'_>,
    mark: TimeMark,
) -> Result<()> {
    if mark.known_time().is_none() {
        return dating.add_unknown(batch, mark.revision);
    }
    if dating.is_far_behind(mark.time) {
        let first = first_contradiction(&**batch, mark)?;
        dating.forget_from(batch, first.revision)?;
    }
    dating.add(batch, mark)
}
