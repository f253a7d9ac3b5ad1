//! Keeps old revisions readable for paginated range reads.
//!
//! A large range is answered in chunks, and many clients also split it into requests with a limit,
//! all at the revision of the first reply. Such a revision stays readable for its reader when it is
//! compacted, as long as the reader makes progress. Each reader holds it for itself: a reply with
//! its [`ReplyProgress`], and a client between two pages with a [`Bookmark`].
//!
//! Each page also tells the number of keys up to the end of the range. Counting them at an old revision
//! takes a scan, so the bookmark keeps that number for the next page.

use std::collections::HashMap;
use std::ops::ControlFlow;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use varve_engine::mvcc::{MvccError, RangeCursor, RangeEnd, RangeLimits, View};
use varve_types::{KeyRange, KeyValueRef, RangeRequest, SortOrder, SortTarget};

use crate::tuning::HISTORY_READER_TIMEOUT;

/// Maximum number of bookmarks, each of which keeps a revision readable between two pages of a paginated
/// range read. A reader without one fails if its revision is compacted.
const MAX_BOOKMARKS: usize = 1024;
/// Maximum combined length in bytes of key and range end for which a paginated read is protected from
/// compaction. It bounds the memory for tracking such reads.
const MAX_KEY_BYTES: usize = 2 * (varve_types::MAX_LONG_KEY_BYTES + 1);

/// The progress of one range reply that is sent in chunks.
#[derive(Default)]
pub(crate) struct ReplyProgress {
    pub(crate) cursor: RangeCursor,
    /// The revision at which the range is read. 0 before reading begins.
    revision: i64,
    /// The highest key that was sent.
    reached: Vec<u8>,
    /// When this range scan last made progress. Until the scan ends or is idle for too long, its revision
    /// stays readable despite compaction.
    read_at: Option<Arc<Mutex<Instant>>>,
}

/// A position between two pages of a paginated range read, shared by the clients that have reached
/// it.
#[derive(Debug)]
struct Bookmark {
    /// The start key of the earliest known page of this paginated range read. Later pages begin after it.
    start: Vec<u8>,
    /// The highest key that was sent. The next page begins right after it.
    reached: Vec<u8>,
    /// The page size in keys of this paginated range read. It helps to tell this reader's next request from
    /// those of other readers of the same range.
    limit: i64,
    /// The number of keys in the range after `reached`, if it is known.
    keys_left: Option<i64>,
    readers: usize,
    read_at: Instant,
}

impl Bookmark {
    /// Returns whether a page that begins at `key` is this paginated read's next page, or repeats
    /// an earlier one. A page that skips keys belongs to another reader.
    fn covers(&self, key: &[u8]) -> bool {
        key > &self.start[..] && key <= &KeyRange::prefix_end(&self.reached)[..]
    }

    /// Returns the number of keys in the range from `key` on, if `key` is `reached` or its successor.
    fn count_from(&self, key: &[u8]) -> Option<i64> {
        match key.strip_prefix(&self.reached[..])? {
            [] => Some(self.keys_left? + 1),
            [0] => self.keys_left,
            _ => None,
        }
    }
}

/// Returns the number of keys in the range after the page that answers `request`, if it follows from the `end`.
fn keys_left(request: &RangeRequest<'_>, end: RangeEnd) -> Option<i64> {
    let filters = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    let is_ascending =
        request.sort_target == SortTarget::Key && request.sort_order != SortOrder::Descend;
    (end.more && is_ascending && filters == [0; 4]).then(|| end.count - request.limit)
}

#[derive(Debug, Default)]
struct Readers {
    /// The positions of paginated range reads that are between two pages, by revision and range end.
    bookmarks: HashMap<(i64, Vec<u8>), Vec<Bookmark>>,
    bookmark_count: usize,
    replies: Vec<(i64, Weak<Mutex<Instant>>)>,
}

/// Tracks the paginated range reads of this member's clients, and the old revisions that they need.
#[derive(Debug, Default)]
pub struct Paging {
    readers: Mutex<Readers>,
}

impl Readers {
    /// Forgets readers that have finished, or made no progress for the time `patience`.
    fn expire(&mut self, now: Instant, patience: Duration) {
        let is_recent = |read_at| now.saturating_duration_since(read_at) < patience;
        self.bookmarks.retain(|_, marks| {
            marks.retain(|mark| is_recent(mark.read_at));
            !marks.is_empty()
        });
        self.bookmark_count = self.bookmarks.values().map(Vec::len).sum();
        let replies = &mut self.replies;
        replies.retain(|(_, at)| at.upgrade().is_some_and(|at| is_recent(*at.lock())));
    }
}

impl Paging {
    /// Updates the bookmark of a paginated range read after one page, whose last key is `reached`.
    /// Removes the bookmark if that page was the last.
    fn turn(&self, request: &RangeRequest<'_>, reached: Vec<u8>, page: RangeEnd, now: Instant) {
        let more = page.more;
        let key = request.key;
        let end = request.range_end;
        if request.revision <= 0 || end.is_empty() || key.len() + end.len() > MAX_KEY_BYTES {
            return;
        }
        let mut readers = self.readers.lock();
        let id = (request.revision, end.to_vec());
        if more && readers.bookmark_count >= MAX_BOOKMARKS {
            readers.expire(now, HISTORY_READER_TIMEOUT);
        }
        let mut marks = readers.bookmarks.remove(&id).unwrap_or_default();
        let others = readers.bookmark_count - marks.len();
        let rank = |mark: &Bookmark| (key <= &mark.reached[..], mark.limit != request.limit);
        let covering = marks.iter_mut().filter(|mark| mark.covers(key));
        let (start, read_at) = match covering.min_by_key(|mark| rank(mark)) {
            Some(own) if key > &own.reached[..] => {
                own.readers -= usize::from(own.limit == request.limit);
                (own.start.clone(), now)
            }
            // Requesting the same page again does not count as progress.
            Some(later) => (later.start.clone(), later.read_at),
            None => (key.to_vec(), now),
        };
        marks.retain(|mark| mark.readers > 0);
        let has_room = others + marks.len() < MAX_BOOKMARKS;
        match marks
            .iter_mut()
            .find(|mark| mark.reached == reached && mark.limit == request.limit)
        {
            Some(same) if more => {
                same.readers += 1;
                same.keys_left = same.keys_left.or(keys_left(request, page));
                same.read_at = same.read_at.max(read_at);
                same.start = start.min(std::mem::take(&mut same.start));
            }
            None if more && has_room => marks.push(Bookmark {
                start,
                reached,
                limit: request.limit,
                keys_left: keys_left(request, page),
                readers: 1,
                read_at,
            }),
            _ => {}
        }
        readers.bookmark_count = others + marks.len();
        if !marks.is_empty() {
            readers.bookmarks.insert(id, marks);
        }
    }

    /// Returns whether `request` continues a range that this member has begun to answer.
    fn continues(&self, request: &RangeRequest<'_>) -> bool {
        let readers = self.readers.lock();
        let id = (request.revision, request.range_end.to_vec());
        let mut marks = readers.bookmarks.get(&id).into_iter().flatten();
        marks.any(|mark| mark.covers(request.key))
    }

    /// Returns the number of keys in the range of `request`, if it follows from an earlier page.
    fn known_count(&self, request: &RangeRequest<'_>) -> Option<i64> {
        if request.revision <= 0 || request.range_end.is_empty() {
            return None;
        }
        let readers = self.readers.lock();
        let id = (request.revision, request.range_end.to_vec());
        let marks = readers.bookmarks.get(&id)?;
        marks.iter().find_map(|mark| mark.count_from(request.key))
    }

    /// Keeps the revision of an incomplete reply readable despite compaction.
    fn hold(&self, position: &mut ReplyProgress, now: Instant) {
        match &position.read_at {
            Some(read_at) if Arc::weak_count(read_at) > 0 => *read_at.lock() = now,
            _ => {
                let read_at = position.read_at.insert(Arc::new(Mutex::new(now)));
                let mut readers = self.readers.lock();
                if readers.replies.len() == readers.replies.capacity() {
                    readers.expire(now, HISTORY_READER_TIMEOUT);
                }
                readers
                    .replies
                    .push((position.revision, Arc::downgrade(read_at)));
            }
        }
    }

    /// Calls `visit` with the next keys of a range until it breaks or the step reaches its scan
    /// limit. Returns `None` if more keys remain. All steps read the same revision, each from the
    /// newest `view`, even if the view is compacted beyond that revision.
    pub(crate) fn step(
        &self,
        view: &Arc<View>,
        request: &RangeRequest<'_>,
        position: &mut ReplyProgress,
        visit: &mut dyn FnMut(KeyValueRef<'_>) -> ControlFlow<()>,
    ) -> Result<Option<RangeEnd>, MvccError> {
        let is_new = position.revision == 0;
        let mut request = *request;
        if !is_new {
            request.revision = position.revision;
        } else if let Some(count) = self.known_count(&request) {
            position.cursor = RangeCursor::with_count(count);
        }
        let is_compacted = (1..view.compacted()).contains(&request.revision);
        let resumed = if is_compacted && (!is_new || self.continues(&request)) {
            &view.resumed(request.revision)
        } else {
            view
        };
        let cursor = &mut position.cursor;
        let reached = &mut position.reached;
        let visit = &mut |kv: KeyValueRef<'_>| {
            if request.limit > 0 && !request.range_end.is_empty() && kv.key > &reached[..] {
                kv.key.clone_into(reached);
            }
            visit(kv)
        };
        let end = resumed.range_step(&request, cursor, RangeLimits::default(), visit)?;
        if end.is_none() && request.revision <= 0 {
            request.revision = view.revision();
        }
        position.revision = request.revision;
        match end {
            None => self.hold(position, Instant::now()),
            Some(end) if request.revision > 0 && !request.count_only => {
                let reached = std::mem::take(&mut position.reached);
                self.turn(&request, reached, end, Instant::now());
                position.read_at = None;
            }
            Some(_) => position.read_at = None,
        }
        Ok(end)
    }

    /// Returns the oldest revision in use, or `i64::MAX`. Forgets readers that made no progress for
    /// the time `patience`.
    pub(crate) fn oldest(&self, now: Instant, patience: Duration) -> i64 {
        let mut readers = self.readers.lock();
        readers.expire(now, patience);
        let paged = readers.bookmarks.keys().map(|(revision, _)| *revision);
        let replies = readers.replies.iter().map(|(revision, _)| *revision);
        paged.chain(replies).min().unwrap_or(i64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use varve_engine::conformance::Random;

    use super::*;
    use crate::history::testing::TestStore;

    fn page(key: &'static [u8], revision: i64) -> RangeRequest<'static> {
        RangeRequest {
            key,
            range_end: b"z",
            revision,
            ..RangeRequest::default()
        }
    }

    /// Reads one page of a paginated range, which returns only its first key.
    fn read(paging: &Paging, key: &'static [u8], revision: i64, more: bool, now: Instant) {
        let end = RangeEnd { more, count: 0 };
        paging.turn(&page(key, revision), key.to_vec(), end, now);
    }

    /// Returns the keys of the reply to `request`, and its end.
    fn answer(
        paging: &Paging,
        view: &Arc<View>,
        request: &RangeRequest<'_>,
    ) -> (Vec<Vec<u8>>, RangeEnd) {
        let mut keys = Vec::new();
        let mut position = ReplyProgress::default();
        loop {
            let visit = &mut |kv: KeyValueRef<'_>| {
                keys.push(kv.key.to_vec());
                ControlFlow::Break(())
            };
            if let Some(end) = paging.step(view, request, &mut position, visit).unwrap() {
                return (keys, end);
            }
        }
    }

    #[test]
    fn a_kept_count_equals_a_new_one_across_writes_and_compactions() {
        let mut kept = 0;
        for seed in 0..40 {
            let mut random = Random::new(seed);
            let mut store = TestStore::new();
            let write = |store: &mut TestStore, random: &mut Random| {
                let keys = [(); 12].map(|()| format!("k{}", random.below(200)));
                store.put_all(&keys.each_ref().map(String::as_str));
                store.delete(&keys[0], &format!("{}5", keys[0]));
            };
            (0..10).for_each(|_| write(&mut store, &mut random));
            let old = store.view();
            let paging = Paging::default();
            let mut key = b"k".to_vec();
            loop {
                write(&mut store, &mut random);
                store.compact(old.revision() - random.below(40) as i64);
                store.prune();
                let order = [SortOrder::None, SortOrder::Ascend, SortOrder::Descend];
                let request = RangeRequest {
                    key: &key,
                    limit: 2 + random.below(6) as i64,
                    min_mod_revision: if random.below(8) == 0 { 60 } else { 0 },
                    sort_order: order[random.below(21) / 10],
                    ..page(b"", old.revision())
                };
                kept += usize::from(paging.known_count(&request).is_some());
                let (keys, end) = answer(&paging, &store.view(), &request);
                let expected = old.range(&request).unwrap();
                assert_eq!(
                    (end.count, end.more),
                    (expected.count, expected.more),
                    "seed {seed}"
                );
                assert!(
                    keys.iter().eq(expected.kvs.iter().map(|kv| &kv.key)),
                    "seed {seed}"
                );
                let Some(last) = keys.last().filter(|_| end.more) else {
                    break;
                };
                let suffixes: [&[u8]; 4] = [b"", b"\0", b"\0", b"3"];
                key = [last, suffixes[random.below(4)]].concat();
            }
        }
        assert!(kept > 100, "{kept}");
    }

    #[test]
    fn only_a_later_page_of_the_same_range_and_revision_continues_a_paged_read() {
        let paging = Paging::default();
        let now = Instant::now();
        read(&paging, b"a", 0, true, now);
        assert_eq!(
            paging.oldest(now, HISTORY_READER_TIMEOUT),
            i64::MAX,
            "the newest revision needs no care"
        );
        read(&paging, b"c", 7, true, now);
        read(&paging, b"a", 9, true, now);
        assert_eq!(paging.oldest(now, HISTORY_READER_TIMEOUT), 7);
        assert!(paging.continues(&page(b"d", 7)));
        for new in [
            page(b"c", 7),
            page(b"e", 7),
            page(b"d", 8),
            RangeRequest {
                range_end: b"y",
                ..page(b"d", 7)
            },
        ] {
            assert!(!paging.continues(&new), "{new:?}");
        }
        read(&paging, b"d", 7, false, now);
        assert!(!paging.continues(&page(b"e", 7)));
        assert_eq!(paging.oldest(now, HISTORY_READER_TIMEOUT), 9);
    }

    #[test]
    fn a_paged_read_stops_retaining_its_revision_after_the_reader_timeout() {
        let paging = Paging::default();
        let now = Instant::now();
        read(&paging, b"a", 7, true, now);
        assert_eq!(
            paging.oldest(now + HISTORY_READER_TIMEOUT, HISTORY_READER_TIMEOUT),
            i64::MAX
        );
        assert!(!paging.continues(&page(b"b", 7)));
    }

    #[test]
    fn a_paged_read_retains_its_revision_only_while_it_advances() {
        let paging = Paging::default();
        let mut now = Instant::now();
        read(&paging, b"a", 7, true, now);
        for (key, oldest) in [(b"b", 7), (b"c", 7), (b"c", i64::MAX)] {
            now += HISTORY_READER_TIMEOUT;
            read(&paging, key, 7, true, now);
            assert_eq!(
                paging.oldest(now, HISTORY_READER_TIMEOUT),
                oldest,
                "{key:?}"
            );
        }
    }

    #[test]
    fn a_revision_is_retained_until_its_last_paginated_reader_finishes() {
        let paging = Paging::default();
        let now = Instant::now();
        for _ in 0..2 {
            read(&paging, b"a", 7, true, now);
        }
        let passes_by = RangeRequest {
            limit: 9,
            ..page(b"b", 7)
        };
        paging.turn(&passes_by, b"c".to_vec(), RangeEnd::default(), now);
        for is_last in [false, true] {
            assert!(paging.continues(&page(b"b", 7)));
            read(&paging, b"b", 7, true, now);
            read(&paging, b"c", 7, false, now);
            assert_eq!(paging.oldest(now, HISTORY_READER_TIMEOUT) == 7, !is_last);
        }

        let [first, mut second] = [(); 2].map(|()| {
            let mut reply = ReplyProgress {
                revision: 7,
                ..ReplyProgress::default()
            };
            paging.hold(&mut reply, now);
            reply
        });
        drop(first);
        assert_eq!(paging.oldest(now, HISTORY_READER_TIMEOUT), 7);
        assert_eq!(
            paging.oldest(now + HISTORY_READER_TIMEOUT, HISTORY_READER_TIMEOUT),
            i64::MAX
        );
        paging.hold(&mut second, now + HISTORY_READER_TIMEOUT);
        assert_eq!(
            paging.oldest(now + HISTORY_READER_TIMEOUT, HISTORY_READER_TIMEOUT),
            7
        );
        drop(second);
        assert_eq!(
            paging.oldest(now + HISTORY_READER_TIMEOUT, HISTORY_READER_TIMEOUT),
            i64::MAX
        );
    }
}
