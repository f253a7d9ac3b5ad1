//! An index from keys to their changes in the history, which all lagging watches share.
//!
//! After a restart, thousands of watches resume, and few changes concern each. A watch that has met
//! many changes of other keys asks this index for its next own change. So the history is read once,
//! and no watch waits for another.
//!
//! The index is a cache of *runs*: stretches of the history, each sorted by key. A watch that finds no
//! run reads one from the store. Adjacent runs of similar length are merged, so a history has few
//! runs, in whichever order the watches arrive.
//!
//! A run costs more than a plain scan. So a full cache takes a new one only from a watch that is behind
//! another: a single watch would evict each run before the next watch needs it.
//!
//! Invariants:
//! - A run has every change from its start up to its end. That never changes, so a run is valid for
//!   all views.
//! - The cached runs do not overlap, and together have at most [`MAX_BYTES`].

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use parking_lot::Mutex;
use varve_engine::mvcc::{Revision, View};
use varve_types::KeyRange;

/// Maximum memory of the cached runs. It holds about 250,000 changes of keys with 40 bytes.
const MAX_BYTES: usize = 16 << 20;
/// The least memory with which a run counts. It bounds the number of runs.
const MIN_RUN_BYTES: usize = 16 << 10;
/// The memory at which a run that is read from the store ends.
const READ_RUN_BYTES: usize = 128 << 10;
/// Maximum memory of a merged run. It bounds the time of a merge and of a search.
const MAX_RUN_BYTES: usize = 1 << 20;
/// The memory of a change besides its key.
const CHANGE_BYTES: usize = size_of::<Revision>() + 2 * size_of::<u32>();

/// The keys of all changes from `start` up to `end`.
#[derive(Default)]
struct Run {
    start: Revision,
    end: Revision,
    /// The revision of each change, in order.
    revisions: Vec<Revision>,
    keys: Vec<u8>,
    /// The end of each change's key in `keys`.
    key_ends: Vec<u32>,
    /// The positions of the changes, in the order of their keys.
    by_key: Vec<u32>,
}

impl Run {
    /// Reads the changes from `start` on, at most up to `limit`. The run ends before a change that
    /// cannot be read, so it may be empty.
    fn read(view: &Arc<View>, start: Revision, limit: Revision) -> Self {
        let mut run = Self {
            start,
            end: start,
            ..Self::default()
        };
        let mut is_cut = false;
        let view = view.resumed(start.main - 1);
        let scanned = view.changed_keys(start, &mut |revision, key| {
            is_cut = revision >= limit || run.bytes() >= READ_RUN_BYTES;
            if is_cut {
                run.end = revision.min(limit);
                return ControlFlow::Break(());
            }
            run.push(revision, key);
            run.end = Revision {
                sub: revision.sub + 1,
                ..revision
            };
            ControlFlow::Continue(())
        });
        // The watch's own read reports an error.
        if scanned.is_ok() && !is_cut {
            run.end = (run.end).max(limit.min(Revision::first_of(view.revision() + 1)));
        }
        run.sorted()
    }

    fn push(&mut self, revision: Revision, key: &[u8]) {
        // A run has a few MiB at most.
        self.by_key.push(self.revisions.len() as u32);
        self.revisions.push(revision);
        self.keys.extend_from_slice(key);
        self.key_ends.push(self.keys.len() as u32);
    }

    /// Sorts the changes by key. That takes linear time if two sorted lists follow each other.
    fn sorted(mut self) -> Self {
        let mut by_key = std::mem::take(&mut self.by_key);
        by_key.sort_by_key(|position| self.key(*position));
        self.by_key = by_key;
        self.by_key.shrink_to_fit();
        self.revisions.shrink_to_fit();
        self.keys.shrink_to_fit();
        self.key_ends.shrink_to_fit();
        self
    }

    fn key(&self, position: u32) -> &[u8] {
        let position = position as usize;
        let start = position.checked_sub(1).map_or(0, |it| self.key_ends[it]);
        &self.keys[start as usize..self.key_ends[position] as usize]
    }

    fn bytes(&self) -> usize {
        self.keys.len() + self.revisions.len() * CHANGE_BYTES
    }

    /// Returns whether `later` begins at the end of this run, and the two are worth merging.
    fn merges_with(&self, later: &Self) -> bool {
        let shorter = self.bytes().min(later.bytes());
        let longer = self.bytes().max(later.bytes());
        self.end == later.start
            && shorter + longer <= MAX_RUN_BYTES
            && longer <= MIN_RUN_BYTES.max(2 * shorter)
    }

    fn merged(&self, later: &Self) -> Self {
        let joined = |own: &[u32], others: &[u32], offset: usize| {
            let moved = others.iter().map(|it| it + offset as u32);
            own.iter().copied().chain(moved).collect()
        };
        let run = Self {
            start: self.start,
            end: later.end,
            revisions: [&self.revisions[..], &later.revisions].concat(),
            keys: [&self.keys[..], &later.keys].concat(),
            key_ends: joined(&self.key_ends, &later.key_ends, self.keys.len()),
            by_key: joined(&self.by_key, &later.by_key, self.revisions.len()),
        };
        run.sorted()
    }

    /// Returns the first change of a key in `range` from `from` on.
    fn first_change(&self, range: KeyRange<'_>, from: Revision) -> Option<Revision> {
        let (KeyRange::One(first) | KeyRange::From(first) | KeyRange::Between(first, _)) = range;
        let later = &self.by_key[self.by_key.partition_point(|it| self.key(*it) < first)..];
        let inside = &later[..later.partition_point(|it| range.contains(self.key(*it)))];
        let passed = self.revisions.partition_point(|it| *it < from) as u32;
        // The distance of a passed change wraps around, and so exceeds all others.
        let distance = inside.iter().map(|it| it.wrapping_sub(passed)).min()?;
        let position = passed.checked_add(distance)?;
        Some(self.revisions[position as usize])
    }
}

#[derive(Default)]
struct Cache {
    /// The runs by their start, each with the value of `uses` at its last use.
    runs: BTreeMap<Revision, (Arc<Run>, u64)>,
    bytes: usize,
    uses: u64,
    /// The revision that was last searched in vain.
    last_miss: Revision,
}

/// The result of a search in the [`Cache`].
enum Found {
    Run(Arc<Run>),
    /// A new run is worth reading, at most up to this revision.
    Room(Revision),
    NoRoom,
}

impl Cache {
    /// Returns the run that has the revision `at`.
    fn find(&mut self, at: Revision) -> Found {
        self.uses += 1;
        if let Some((_, (run, used))) = self.runs.range_mut(..=at).next_back()
            && at < run.end
        {
            *used = self.uses;
            return Found::Run(Arc::clone(run));
        }
        let is_ahead = at > std::mem::replace(&mut self.last_miss, at);
        if is_ahead && self.bytes + 2 * READ_RUN_BYTES > MAX_BYTES {
            return Found::NoRoom;
        }
        let next = self.runs.range(at..).next();
        Found::Room(next.map_or(Revision::first_of(i64::MAX), |(start, _)| *start))
    }

    /// Returns the cached runs before and after `run`.
    fn neighbours(&self, run: &Run) -> [Option<Arc<Run>>; 2] {
        let before = self.runs.range(..run.start).next_back();
        let after = self.runs.range(run.end..).next();
        [before, after].map(|it| it.map(|(_, (run, _))| Arc::clone(run)))
    }

    /// Adds a run in place of those that it overlaps, and evicts the least recently used ones.
    fn insert(&mut self, run: Arc<Run>) {
        while let Some((start, (other, _))) = self.runs.range(..run.end).next_back()
            && other.end > run.start
        {
            self.remove(*start);
        }
        self.bytes += run.bytes().max(MIN_RUN_BYTES);
        self.runs.insert(run.start, (run, self.uses));
        while self.bytes > MAX_BYTES
            && let Some((start, _)) = self.runs.iter().min_by_key(|(_, (_, used))| *used)
        {
            self.remove(*start);
        }
    }

    fn remove(&mut self, start: Revision) {
        if let Some((run, _)) = self.runs.remove(&start) {
            self.bytes -= run.bytes().max(MIN_RUN_BYTES);
        }
    }
}

/// The result of [`KeyIndex::skip`].
pub(super) struct Skipped {
    /// The revision at which the watch continues. It has no event before that.
    pub(super) next: Revision,
    /// Whether the change at `next` is known to concern the watch.
    pub(super) is_event: bool,
    /// The number of changes that were read from the store.
    pub(super) scanned: usize,
}

/// Finds the next change of a key range in the history.
#[derive(Default)]
pub(crate) struct KeyIndex(Mutex<Cache>);

impl KeyIndex {
    /// Passes over the changes outside `range` from `from` on, at most up to the end of one run.
    /// Returns `None` if the watch had better scan them.
    pub(super) fn skip(
        &self,
        view: &Arc<View>,
        range: KeyRange<'_>,
        from: Revision,
    ) -> Option<Skipped> {
        let mut scanned = 0;
        let found = self.0.lock().find(from);
        // The store is read without the lock, because it may wait for the disk.
        let run = match found {
            Found::Run(run) => run,
            Found::Room(limit) => {
                let run = Run::read(view, from, limit);
                scanned = run.revisions.len();
                self.keep(run)
            }
            Found::NoRoom => return None,
        };
        let event = run.first_change(range, from);
        Some(Skipped {
            next: event.unwrap_or(run.end),
            is_event: event.is_some(),
            scanned,
        })
    }

    /// Merges a new run with its neighbours, and caches the result.
    fn keep(&self, mut run: Run) -> Arc<Run> {
        if run.start == run.end {
            return Arc::new(run);
        }
        loop {
            let neighbours = self.0.lock().neighbours(&run);
            run = match neighbours {
                [Some(before), _] if before.merges_with(&run) => before.merged(&run),
                [_, Some(after)] if run.merges_with(&after) => run.merged(&after),
                _ => break,
            };
        }
        let run = Arc::new(run);
        self.0.lock().insert(Arc::clone(&run));
        run
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::testing::TestStore;

    /// Returns a store with this many revisions, each of which puts a key of `key_bytes`.
    fn history(revisions: usize, key_bytes: usize) -> TestStore {
        let mut store = TestStore::new();
        let keys = Vec::from_iter((0..revisions).map(|it| format!("{it:0key_bytes$}")));
        store.put_all(&Vec::from_iter(keys.iter().map(String::as_str)));
        store
    }

    /// Passes over the changes from `from` on, until the index has no room. Returns how many were read from
    /// the store.
    fn skip_all(index: &KeyIndex, view: &Arc<View>, from: i64) -> usize {
        let mut next = Revision::first_of(from);
        let mut scanned = 0;
        while next.main <= view.revision()
            && let Some(skipped) = index.skip(view, KeyRange::One(b"none"), next)
        {
            assert!(skipped.next > next);
            next = skipped.next;
            scanned += skipped.scanned;
        }
        scanned
    }

    #[test]
    fn watches_that_arrive_in_any_order_read_the_history_once_and_leave_few_runs() {
        const REVISIONS: i64 = 5000;
        let view = history(REVISIONS as usize, 20).view();
        let orders: [fn(i64) -> i64; 3] =
            [|it| it, |it| REVISIONS - 1 - it, |it| it * 2999 % REVISIONS];
        for order in orders {
            let index = KeyIndex::default();
            let scanned = (0..REVISIONS).map(|it| skip_all(&index, &view, 2 + order(it)));
            assert_eq!(scanned.sum::<usize>(), REVISIONS as usize);
            let runs = index.0.lock().runs.len();
            assert!(runs <= 12, "{runs} runs");
        }
    }

    #[test]
    fn a_full_index_keeps_its_runs_for_a_single_watch_and_evicts_them_for_two() {
        let view = history(MAX_BYTES / 1000 * 5 / 4, 1000).view();
        let index = KeyIndex::default();
        let cached = skip_all(&index, &view, 2) as i64;
        assert!(cached > view.revision() / 2 && cached < view.revision() - 1000);
        assert!(skip_all(&index, &view, 2) < cached as usize / 10);

        let mut next = Revision::first_of(2 + cached);
        while next.main <= view.revision() {
            let skip = || index.skip(&view, KeyRange::One(b"none"), next);
            next = skip().or_else(skip).unwrap().next;
        }
        let cache = index.0.lock();
        let bytes: usize = cache.runs.values().map(|(run, _)| run.bytes()).sum();
        assert!((MAX_BYTES / 2..=MAX_BYTES).contains(&bytes), "{bytes}");
    }
}
