//! The bytes in use of a published state and of an open transaction, and the automatic compaction
//! of history to stay within the quota.

use super::compaction::compact;
use super::entry_rules::EntryRules;
use super::error::Result;
use super::store::WriteTxn;
use super::view::View;

impl View {
    /// Returns the bytes in use, as members count them for the quota: keys and values with all
    /// history that is not compacted. Equal on all members, unlike the size of their files.
    pub fn bytes_in_use(&self) -> u64 {
        self.state().usage.total()
    }

    /// Returns the part of [`View::bytes_in_use`] that no compaction frees: keys with their newest
    /// values, and leases.
    pub fn live_bytes(&self) -> u64 {
        self.state().usage.live
    }

    /// Returns the oldest revision, at or after `revision`, that is followed by at most `bytes` of
    /// stored history, whether compacted or not.
    ///
    /// # Errors
    /// Those [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn oldest_within(&self, revision: i64, bytes: u64) -> Result<i64> {
        let usage = self.state().usage;
        usage.first_within(self.read(), revision..=self.revision(), bytes)
    }
}

impl WriteTxn<'_> {
    /// Returns the live bytes after the last command: see [`View::live_bytes`].
    pub fn live_bytes(&self) -> u64 {
        self.writer.state.usage.live
    }

    /// Compacts the oldest history if `quota` is nearly used. Returns whether it did. All members
    /// must call it after the same commands, and [follow](WriteTxn::follow) the same version.
    ///
    /// The newest revision keeps the values that it replaced, unless they exceed the quota.
    ///
    /// # Errors
    /// Those [of the store](crate::mvcc::MvccError#errors-of-the-store).
    pub fn give_way(&mut self, quota: u64) -> Result<bool> {
        let read = &*self.writer.batch;
        let state = &mut self.writer.state;
        let allowed = allowed_history(quota, state.usage.live, self.writer.rules);
        if state.usage.readable() <= allowed {
            return Ok(false);
        }
        let before = state.compacted;
        // Revision 1 is the empty store.
        let older = before.max(1) + 1..=state.revision - 1;
        if !older.is_empty() {
            // An extra sixteenth is compacted, so that the next commands need not search again.
            let kept = allowed - allowed / 16;
            let revision = state.usage.first_within(read, older, kept)?;
            compact(read, state, revision)?;
        }
        if state.usage.total() > quota && state.compacted < state.revision {
            compact(read, state, state.revision)?;
        }
        Ok(state.compacted > before)
    }
}

/// Returns the bytes of history that may stay beside `live` bytes. Together they may fill nine tenths
/// of `quota`, and history may always take half of the room that the live bytes leave.
fn allowed_history(quota: u64, live: u64, rules: EntryRules) -> u64 {
    let half_of_room = quota.saturating_sub(live) / 2;
    if !rules.keeps_long_history {
        return half_of_room;
    }
    half_of_room.max((quota - quota / 10).saturating_sub(live))
}
