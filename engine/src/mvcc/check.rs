//! The store's integrity check.
//!
//! It reads everything and compares the trees with each other. It looks every change up
//! through the same functions that readers use, which also proves that each change is
//! reachable from the newest version of its key. Memory use does not grow with the store.

use std::ops::ControlFlow;

use super::entries::{decode, decode_change, scan};
use super::error::{MvccError, Result};
use super::hash::record_hash;
use super::history::version_at;
use super::keys::Revision;
use super::record::{ChangeKind, LogEntry, VersionRecord, anchor_depth};
use super::state::MvccState;
use super::times::TimeMark;
use super::usage::{entry_bytes, history_after, lease_bytes, leased_bytes};
use super::{DEAD, LATEST, LEASED, LEASES, TIMES, UNDO_LOG, lease};
use crate::backend::{ALL_KEYS, Direction, Read, TreeId};

/// The result of a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MvccReport {
    /// Live keys.
    pub live: u64,
    /// Deleted keys that are not compacted yet.
    pub dead: u64,
    /// Number of key changes in the MVCC history.
    pub changes: u64,
}

/// Checks the integrity of the store whose state record is `state`.
pub(super) fn check(read: &dyn Read, state: &MvccState) -> Result<MvccReport> {
    let check = Check { read, state };
    let mut live_bytes = 0;
    let (live, hash) = check.live_keys(&mut live_bytes)?;
    if hash != state.hash {
        return Err(failed(
            "the hashes of the live keys do not add up to the state hash",
        ));
    }
    let report = MvccReport {
        live,
        dead: check.dead_keys()?,
        changes: check.changes()?,
    };
    check.leases(&mut live_bytes)?;
    if live_bytes != state.usage.live {
        return Err(failed(format!(
            "live keys and leases have {live_bytes} bytes, but {} are counted",
            state.usage.live
        )));
    }
    check.times()?;
    for (tree, entries) in [
        (LATEST, report.live),
        (DEAD, report.dead),
        (UNDO_LOG, report.changes),
    ] {
        let sums = read.sums(tree, ALL_KEYS)?;
        if sums.entries != entries {
            return Err(failed(format!(
                "the sums of tree {} count {} entries, but it has {entries}",
                tree.0, sums.entries
            )));
        }
    }
    Ok(report)
}

/// Called for each entry of a tree.
type EntryRule<'v> = dyn FnMut(&[u8], &[u8]) -> Result<()> + 'v;

fn failed(message: impl Into<String>) -> MvccError {
    MvccError::Check(message.into())
}

/// Returns a closure that reports this entry as corrupt if a condition does not hold.
fn rules_of(tree: TreeId, key: &[u8]) -> impl Fn(bool, &'static str) -> Result<()> {
    move |holds, what| {
        if !holds {
            return Err(MvccError::damaged(tree, key, what));
        }
        Ok(())
    }
}

/// The running hash and size totals that each change stores.
#[derive(Clone, Copy, Default)]
struct RunningSums {
    hash: u128,
    history: u64,
}

impl RunningSums {
    fn after(change: &LogEntry<'_>) -> Self {
        Self {
            hash: change.hash,
            history: change.history,
        }
    }
}

struct Check<'r> {
    read: &'r dyn Read,
    state: &'r MvccState,
}

impl Check<'_> {
    /// Visits all entries of a tree, checks that keys ascend, and returns the number of
    /// entries.
    fn each(&self, tree: TreeId, visit: &mut EntryRule<'_>) -> Result<u64> {
        let mut previous = Vec::new();
        let mut entries = 0;
        let visit = &mut |key: &[u8], value: &[u8]| {
            let rule = rules_of(tree, key);
            rule(entries == 0 || &previous[..] < key, "out of order")?;
            key.clone_into(&mut previous);
            entries += 1;
            visit(key, value).map(ControlFlow::Continue)
        };
        scan(self.read, tree, ALL_KEYS, Direction::Forward, visit)?;
        Ok(entries)
    }

    /// Returns number and hash of the live keys, and adds their size to `bytes_in_use`.
    fn live_keys(&self, bytes_in_use: &mut u64) -> Result<(u64, u128)> {
        let mut hash = 0u128;
        let live = self.each(LATEST, &mut |key, bytes| {
            let rule = rules_of(LATEST, key);
            let record = decode(LATEST, key, bytes)?;
            rule(record.live, "a tombstone in the tree of live keys")?;
            rule(!key.is_empty(), "an empty key")?;
            let own_hash = record_hash(key, &record);
            // Records that earlier builds wrote do not store their hash.
            let fits = record.hash.is_none_or(|hash| hash == own_hash);
            rule(fits, "a stored hash does not match its record")?;
            hash = hash.wrapping_add(own_hash);
            *bytes_in_use += entry_bytes(key.len(), record.value.len());
            let known = record.lease == 0 || lease::has_key(self.read, record.lease, key)?;
            rule(known, "not among the keys of its lease")?;
            let both = self.read.get(DEAD, key)?.is_some();
            rule(!both, "the key is both live and deleted")?;
            self.head(LATEST, key, &record, ChangeKind::Put)
        })?;
        Ok((live, hash))
    }

    /// Checks that each key of a lease is live and names the lease. Adds the size of the leases
    /// to `bytes_in_use`.
    fn leases(&self, bytes_in_use: &mut u64) -> Result<()> {
        let mut hash = 0u128;
        self.each(LEASES, &mut |key, value| {
            hash = hash.wrapping_add(lease::lease_hash(key, value));
            *bytes_in_use += lease_bytes();
            Ok(())
        })?;
        if hash != self.state.lease_hash {
            return Err(failed("the hashes of the leases do not add up"));
        }
        self.each(LEASED, &mut |entry, _| {
            let rule = rules_of(LEASED, entry);
            let (id, key) = lease::split_entry(entry)?;
            *bytes_in_use += leased_bytes(key.len());
            let is_stored = lease::is_stored(self.read, id)?;
            rule(is_stored, "a key of a lease that is gone")?;
            let bytes = self.read.get(LATEST, key)?;
            let record = bytes.as_deref().map(|bytes| decode(LATEST, key, bytes));
            let fits = record.transpose()?.is_some_and(|record| record.lease == id);
            rule(fits, "a key that does not belong to the lease")
        })?;
        Ok(())
    }

    /// Checks that timestamps ascend with revisions.
    fn times(&self) -> Result<()> {
        let mut before = None::<TimeMark>;
        self.each(TIMES, &mut |key, value| {
            let rule = rules_of(TIMES, key);
            let mark = TimeMark::decode(key, value)?;
            let is_known = (2..=self.state.revision).contains(&mark.revision);
            rule(is_known, "a time of an unknown revision")?;
            let ascends = before.replace(mark).is_none_or(|before| {
                before.earliest() <= mark.earliest() && before.time != mark.time
            });
            rule(ascends, "not later than the revision before")
        })?;
        Ok(())
    }

    fn dead_keys(&self) -> Result<u64> {
        self.each(DEAD, &mut |key, bytes| {
            let rule = rules_of(DEAD, key);
            let record = decode(DEAD, key, bytes)?;
            rule(!record.live, "a live record in the tree of deleted keys")?;
            let logged = self
                .read
                .get(UNDO_LOG, &record.modified.log_key())?
                .is_some();
            rule(logged, "a tombstone without its change in the log")?;
            self.head(DEAD, key, &record, ChangeKind::Delete)
        })
    }

    /// Checks the newest version of a key and its entry in UNDO_LOG.
    fn head(
        &self,
        tree: TreeId,
        key: &[u8],
        record: &VersionRecord<'_>,
        kind: ChangeKind,
    ) -> Result<()> {
        let rule = rules_of(tree, key);
        let modified = record.modified;
        let is_known = modified.main <= self.state.revision;
        rule(is_known, "newer than the store's revision")?;
        self.marks(tree, key, record)?;
        if modified.main < self.state.compacted.max(2) {
            return Ok(());
        }
        let bytes = self.read.get(UNDO_LOG, &modified.log_key())?;
        rule(
            bytes.is_some(),
            "the last change of the key is missing from the log",
        )?;
        let change = decode_change(modified, bytes.as_deref().unwrap_or_default())?;
        let is_its_own = change.key == key && change.kind == kind;
        rule(
            is_its_own,
            "the log entry of its last change belongs to another key",
        )
    }

    fn marks(&self, tree: TreeId, key: &[u8], record: &VersionRecord<'_>) -> Result<()> {
        let rule = rules_of(tree, key);
        rule(record.depth >= 1, "depth 0")?;
        if record.live {
            let created = 2..=record.modified.main;
            rule(created.contains(&record.create), "create revision")?;
            rule(record.version >= 1, "version below 1")?;
        }
        let anchors = record.anchors();
        rule(anchors.is_some(), "invalid anchors")?;
        for (level, anchor) in anchors.unwrap_or_default().as_slice().iter().enumerate() {
            if anchor.main <= self.state.compacted {
                continue;
            }
            let bytes = self.read.get(UNDO_LOG, &anchor.log_key())?;
            let change = bytes.as_deref().and_then(LogEntry::decode);
            let depth = change
                .filter(|change| change.key == key)
                .and_then(|change| change.replaced())
                .map(|replaced| replaced.map_or(0, |record| record.depth) + 1);
            let right = depth == Some(anchor_depth(record.depth, level));
            rule(right, "an anchor names the wrong version")?;
        }
        Ok(())
    }

    /// Checks all changes: revisions have no gaps, the store's hash and size after each change
    /// follow from those before it, and each change is reachable from the newest version of its
    /// key.
    fn changes(&self) -> Result<u64> {
        let mut previous: Option<(Revision, RunningSums)> = None;
        let mut compacted = self.state.usage.compacted;
        let entries = self.each(UNDO_LOG, &mut |log_key, bytes| {
            let rule = rules_of(UNDO_LOG, log_key);
            let revision = Revision::from_log_key(log_key);
            rule(revision.is_some(), "not a revision")?;
            let revision = revision.unwrap_or_default();
            let change = decode_change(revision, bytes)?;
            // Gaps are allowed up to the compacted revision, because an imported store has them
            // until that history is removed.
            let is_compacted = revision.main <= self.state.compacted;
            let follows = match previous {
                None => revision.sub == 0 || is_compacted,
                Some(_) if is_compacted => true,
                Some((before, _)) if before.main == revision.main => {
                    before.sub.checked_add(1) == Some(revision.sub)
                }
                Some((before, _)) => {
                    revision.sub == 0 && revision.main - 1 <= before.main.max(self.state.compacted)
                }
            };
            rule(follows, "a revision is missing before it")?;
            if !is_compacted {
                // Revision 1 is the empty store, so the totals before the first change are 0.
                let first = (revision == Revision::first_of(2)).then_some(RunningSums::default());
                let before = previous.map(|(_, sums)| sums).or(first);
                self.change(revision, log_key, &change, before)?;
            } else {
                compacted = change.history;
            }
            previous = Some((revision, RunningSums::after(&change)));
            Ok(())
        })?;
        let (last, sums) = previous.unwrap_or((Revision::first_of(1), RunningSums::default()));
        let usage = self.state.usage;
        if last.main != self.state.revision || sums.hash != self.state.hash {
            return Err(failed(format!(
                "the log ends at revision {}, the store is at {}, or their hashes differ",
                last.main, self.state.revision
            )));
        }
        if (sums.history, compacted) != (usage.history, usage.compacted) {
            return Err(failed(format!(
                "the log counts {} bytes of history, {compacted} of them compacted, but the store \
                 {} and {}",
                sums.history, usage.history, usage.compacted
            )));
        }
        Ok(entries)
    }

    fn change(
        &self,
        revision: Revision,
        log_key: &[u8],
        change: &LogEntry<'_>,
        sums_before: Option<RunningSums>,
    ) -> Result<()> {
        let rule = rules_of(UNDO_LOG, log_key);
        let replaced = change.replaced();
        rule(replaced.is_some(), "not a record")?;
        let replaced = replaced.flatten();
        let version = version_at(self.read, change.key, revision, true)?;
        let new = version.as_ref().and_then(|version| version.record());
        // Finding no version at all means that the key's tombstone is missing.
        let reached = new.is_some_and(|new| new.modified == revision);
        rule(reached, "not reachable from the newest version of the key")?;
        let Some(new) = new else { return Ok(()) };
        let is_same_kind = new.live == (change.kind == ChangeKind::Put);
        rule(
            is_same_kind,
            "a put where a deletion belongs, or the reverse",
        )?;
        self.marks(UNDO_LOG, change.key, &new)?;
        let depth = replaced.map_or(0, |record| record.depth) + 1;
        rule(new.depth == depth, "the depth is not one more than before")?;
        if let Some(replaced) = &replaced {
            rule(replaced.modified < revision, "it replaces a newer version")?;
        }
        let live_before = replaced.filter(|record| record.live);
        if new.live {
            let (create, version) = live_before.map_or((revision.main, 1), |live_before| {
                (live_before.create, live_before.version + 1)
            });
            // A put of the v2 API can recreate the key, which restarts its version at 1.
            let is_new = (new.create, new.version) == (revision.main, 1);
            let marks = is_new || (new.create, new.version) == (create, version);
            rule(
                marks,
                "create revision or version does not follow from the version before",
            )?;
        } else {
            let existed = live_before.is_some();
            rule(existed, "it deletes a key that did not exist")?;
        }
        match sums_before {
            Some(before) => sums_follow(log_key, change, before, &new, live_before.as_ref()),
            None => Ok(()),
        }
    }
}

/// Checks that the running hash and size totals of a change follow from those before it. The change
/// wrote `new` in place of `old`, if the key was live.
fn sums_follow(
    log_key: &[u8],
    change: &LogEntry<'_>,
    before: RunningSums,
    new: &VersionRecord<'_>,
    old: Option<&VersionRecord<'_>>,
) -> Result<()> {
    let rule = rules_of(UNDO_LOG, log_key);
    let gone = old.map_or(0, |old| record_hash(change.key, old));
    let added = record_hash(change.key, new);
    let fits = before.hash.wrapping_add(added).wrapping_sub(gone) == change.hash;
    rule(fits, "the state hash does not follow from the one before")?;
    rule(
        history_after(before.history, change, old) == change.history,
        "the bytes of history do not follow from those before",
    )
}
